package zone

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/testenv"
	"authd/test/testnet"
	"authd/zone/dnsdata"
)

// defaultZoneSeed is a seed whose zones trigger every rule in toleratedDifferences.
const defaultZoneSeed = 106

// These set the size of the differential test.
const (
	numZoneSets       = 6
	queriesPerZoneSet = 4000
)

// TestDifferentialAgainstKnotAndNSD loads the same zones into authd, Knot and NSD, and sends all
// three the same queries. Every difference must be explained by one of toleratedDifferences, and
// every rule must explain at least one difference.
func TestDifferentialAgainstKnotAndNSD(t *testing.T) {
	testnet.RequirePrograms(t, "knotd", "nsd")
	c := &differentialRun{ruleHits: make([]int, len(toleratedDifferences))}
	first := testenv.Get(t, defaultZoneSeed)
	for seed := first; seed < first+numZoneSets; seed++ {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { c.run(newRandomZoneSet(t, seed)) })
	}
	if c.numCompared < 2*20000 {
		t.Errorf("compared %d replies, want at least 40000", c.numCompared)
	}
	for i, rule := range toleratedDifferences {
		if c.ruleHits[i] == 0 && first == defaultZoneSeed { // other seeds need not trigger every rule
			t.Errorf("rule %q matched no difference; remove it", rule.name)
		}
		t.Logf("%6d %s (%s)", c.ruleHits[i], rule.name, rule.rationale)
	}
}

// A differentialRun accumulates the results of the differential test over all zone sets.
type differentialRun struct {
	numCompared int
	ruleHits    []int // parallel to toleratedDifferences
}

// run compares the servers' replies for one set of zones.
func (c *differentialRun) run(zs *randomZoneSet) {
	dir := zs.TempDir()
	peers := []*thirdPartyServer{zs.startKnot(dir), zs.startNSD(dir)}
	for _, p := range peers {
		p.waitUntilServing(zs)
	}
	responder := NewResponder(zs.index, "")
	unexplained := 0
	for range queriesPerZoneSet {
		q := zs.randomQuery()
		ours := summarizeReply(zs.T, responder.Reply(nil, q.packet, q.tcp))
		for _, p := range peers {
			theirs := summarizeReply(zs.T, p.query(q))
			c.numCompared++
			d := &replyDiff{
				zones:           zs,
				query:           q,
				otherServerName: p.name,
				ours:            ours.clone(),
				theirs:          theirs,
				requeryOverTCP: func(ours bool) *replySummary {
					q := q
					q.tcp = true
					if ours {
						return summarizeReply(zs.T, responder.Reply(nil, q.packet, true))
					}
					return summarizeReply(zs.T, p.query(q))
				},
			}
			if remaining := removeToleratedDifferences(d, c.ruleHits); remaining != "" {
				unexplained++
				if unexplained <= 10 {
					zs.Errorf("%s: %s\nauthd replied\n%s%s differs; peer replied\n%safter applying the rules\n%s%s",
						p.name, q, ours, remaining, theirs, d.ours, d.theirs)
				}
			}
		}
	}
	if unexplained > 0 {
		zs.Errorf("%d replies have unexplained differences, want 0", unexplained)
	}
}

// A thirdPartyServer is a running third-party name server to compare with.
type thirdPartyServer struct {
	*testing.T
	name   string
	addr   string
	udp    net.Conn
	tcp    net.Conn
	log    *logBuffer
	exited chan struct{}
}

// A logBuffer collects a server's output, and can be read while the server runs.
type logBuffer struct {
	mu   sync.Mutex // guards text
	text []byte
}

func (lb *logBuffer) Write(b []byte) (int, error) {
	lb.mu.Lock()
	defer lb.mu.Unlock()
	lb.text = append(lb.text, b...)
	return len(b), nil
}

func (lb *logBuffer) String() string {
	lb.mu.Lock()
	defer lb.mu.Unlock()
	return string(lb.text)
}

// Timeouts for the third-party servers.
const (
	thirdPartyStartTimeout = 3 * time.Minute
	thirdPartyReplyTimeout = 20 * time.Second
)

func (zs *randomZoneSet) startKnot(dir string) *thirdPartyServer {
	serverDir := filepath.Join(dir, "knot")
	addr, address, port := freeLoopbackAddr(zs.T)
	var conf strings.Builder
	fmt.Fprintf(&conf, "server:\n  rundir: %q\n  listen: \"%s@%s\"\n  udp-max-payload: 1232\n  background-workers: 1\n  udp-workers: 1\n  tcp-workers: 1\n", serverDir, address, port)
	fmt.Fprintf(&conf, "log:\n  - target: stderr\n    any: warning\ndatabase:\n  storage: %q\n", serverDir)
	fmt.Fprintf(&conf, "template:\n  - id: default\n    storage: %q\n    semantic-checks: off\n    journal-content: none\n    zonefile-sync: -1\nzone:\n", serverDir)
	for i, z := range zs.zones {
		fmt.Fprintf(&conf, "  - domain: %q\n    file: \"%d.zone\"\n", z.apex, i)
	}
	zs.writeZones(serverDir, conf.String())
	return zs.startThirdPartyServer("knotd", addr, "-c", filepath.Join(serverDir, "conf"))
}

func (zs *randomZoneSet) startNSD(dir string) *thirdPartyServer {
	serverDir := filepath.Join(dir, "nsd")
	addr, address, port := freeLoopbackAddr(zs.T)
	var conf strings.Builder
	fmt.Fprintf(&conf, "server:\n  ip-address: %s@%s\n  zonesdir: %q\n  username: \"\"\n  pidfile: %q\n  xfrdfile: %q\n  zonelistfile: %q\n  xfrdir: %q\n",
		address, port, serverDir, filepath.Join(serverDir, "pid"),
		filepath.Join(serverDir, "xfrd"), filepath.Join(serverDir, "list"), serverDir)
	conf.WriteString("  server-count: 1\n  minimal-responses: yes\n  refuse-any: no\n  ipv4-edns-size: 1232\n  rrl-ratelimit: 0\n  hide-version: yes\nremote-control:\n  control-enable: no\n")
	for i, z := range zs.zones {
		fmt.Fprintf(&conf, "zone:\n  name: %q\n  zonefile: \"%d.zone\"\n", z.apex, i)
	}
	zs.writeZones(serverDir, conf.String())
	return zs.startThirdPartyServer("nsd", addr, "-d", "-c", filepath.Join(serverDir, "conf"))
}

func (zs *randomZoneSet) writeZones(serverDir, conf string) {
	if err := os.Mkdir(serverDir, 0o755); err != nil {
		zs.Fatal(err)
	}
	files := map[string]string{"conf": conf}
	for i, z := range zs.zones {
		files[fmt.Sprintf("%d.zone", i)] = z.zoneFile()
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(serverDir, name), []byte(text), 0o644); err != nil {
			zs.Fatal(err)
		}
	}
}

// freeLoopbackAddr returns a random loopback address with a port that is free for UDP and TCP.
// Other tests are unlikely to use the same address, so the port stays free.
func freeLoopbackAddr(t *testing.T) (addr, address, port string) {
	t.Helper()
	for range 50 {
		l, err := net.Listen("tcp", fmt.Sprintf("127.%d.%d.%d:0", 1+rand.N(254), rand.N(256), 1+rand.N(254)))
		if err != nil {
			t.Fatal(err)
		}
		p, err := net.ListenPacket("udp", l.Addr().String())
		l.Close()
		if err != nil {
			continue
		}
		p.Close()
		addr = l.Addr().String()
		address, port, _ = net.SplitHostPort(addr)
		return addr, address, port
	}
	t.Fatal("no free port on loopback")
	return "", "", ""
}

// startThirdPartyServer runs a name server until the test ends.
func (zs *randomZoneSet) startThirdPartyServer(program, addr string, arguments ...string) *thirdPartyServer {
	p := &thirdPartyServer{T: zs.T, name: program, addr: addr, log: &logBuffer{}, exited: make(chan struct{})}
	file, err := testnet.FindProgram(program)
	if err != nil {
		zs.Fatal(err)
	}
	c := exec.Command(file, arguments...)
	c.Stdout, c.Stderr = p.log, p.log
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := c.Start(); err != nil {
		zs.Fatal(err)
	}
	go func() {
		_ = c.Wait() // the exit status is irrelevant
		close(p.exited)
	}()
	zs.Cleanup(func() {
		_ = syscall.Kill(-c.Process.Pid, syscall.SIGTERM) // signal the whole process group
		select {
		case <-p.exited:
		case <-time.After(5 * time.Second):
			_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
			<-p.exited
		}
	})
	return p
}

// waitUntilServing waits until the server is authoritative for every zone.
func (p *thirdPartyServer) waitUntilServing(zs *randomZoneSet) {
	p.Helper()
	var err error
	if p.udp, err = net.Dial("udp", p.addr); err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { p.udp.Close() })
	deadline := time.Now().Add(thirdPartyStartTimeout)
	for _, z := range zs.zones {
		for !p.servesZone(z.apex) {
			select {
			case <-p.exited:
				p.Fatalf("%s exited: %s", p.name, p.log)
			case <-time.After(20 * time.Millisecond):
			}
			if time.Now().After(deadline) {
				p.Fatalf("%s does not serve %s: %s", p.name, z.apex, p.log)
			}
		}
	}
	if p.tcp, err = net.Dial("tcp", p.addr); err != nil {
		p.Fatal(err)
	}
	if log := p.log.String(); strings.Contains(log, "error") {
		p.Fatalf("%s logged errors while loading the zones: %s", p.name, log)
	}
}

func (p *thirdPartyServer) servesZone(apex dnsdata.Name) bool {
	packet := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, apex...)
	packet = append(packet, 0, byte(dnsdata.TypeSOA), 0, classIN)
	buf := make([]byte, 65535)
	if _, err := p.udp.Write(packet); err != nil {
		return false // not listening yet
	}
	_ = p.udp.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
	n, err := p.udp.Read(buf)
	return err == nil && n > 12 && bytes.Equal(buf[12:12+len(apex)], []byte(apex)) &&
		buf[3]&15 == 0 && buf[2]&flagAA != 0
}

// query sends q to the server and returns its reply.
func (p *thirdPartyServer) query(q differentialQuery) []byte {
	p.Helper()
	buf := make([]byte, 65535)
	if q.tcp {
		return p.queryTCP(q, buf)
	}
	for attempt := range 3 {
		if _, err := p.udp.Write(q.packet); err != nil {
			p.Fatalf("%s: %v: %s", p.name, err, p.log)
		}
		_ = p.udp.SetReadDeadline(time.Now().Add(thirdPartyReplyTimeout))
		for {
			n, err := p.udp.Read(buf)
			if err != nil {
				if attempt == 2 {
					p.Fatalf("%s does not answer %s: %v: %s", p.name, q, err, p.log)
				}
				break
			}
			if n >= 12 && bytes.Equal(buf[:2], q.packet[:2]) &&
				(n < 12+len(q.name) || bytes.Equal(buf[12:12+len(q.name)], q.packet[12:12+len(q.name)])) {
				return buf[:n]
			}
		}
	}
	return nil
}

// queryTCP sends q over the existing TCP connection, and reconnects if the server has closed it.
func (p *thirdPartyServer) queryTCP(q differentialQuery, buf []byte) []byte {
	p.Helper()
	message := binary.BigEndian.AppendUint16(nil, uint16(len(q.packet)))
	message = append(message, q.packet...)
	var err error
	for range 2 {
		_ = p.tcp.SetDeadline(time.Now().Add(thirdPartyReplyTimeout))
		if _, err = p.tcp.Write(message); err == nil {
			if _, err = io.ReadFull(p.tcp, buf[:2]); err == nil {
				n := int(binary.BigEndian.Uint16(buf))
				if _, err = io.ReadFull(p.tcp, buf[:n]); err == nil {
					return buf[:n]
				}
			}
		}
		p.tcp.Close()
		if p.tcp, err = net.Dial("tcp", p.addr); err != nil {
			break
		}
	}
	p.Fatalf("%s does not answer %s: %v: %s", p.name, q, err, p.log)
	return nil
}

// A replySummary holds the parts of a reply that the servers must agree on, in normalized form.
type replySummary struct {
	header     string // RCODE, flags, ID and echoed question
	opt        string
	truncated  bool
	answer     []string // each section is sorted and in lower case
	authority  []string
	additional []string
}

func summarizeReply(t *testing.T, reply []byte) *replySummary {
	t.Helper()
	var m dns.Msg
	if err := m.Unpack(reply); err != nil {
		t.Fatalf("unpacking %x: %v", reply, err)
	}
	s := &replySummary{truncated: m.Truncated}
	question := []byte{}
	if len(m.Question) == 1 {
		length := dnsdata.NameLength(reply[12:])
		question = reply[12 : 12+length+4]
	}
	rcode := m.Rcode
	for _, rr := range m.Extra {
		if opt, ok := rr.(*dns.OPT); ok {
			rcode = rcode&15 | opt.ExtendedRcode()&^15
			s.opt = fmt.Sprintf("version %d do %t flags %x options %v",
				opt.Version(), opt.Do(), opt.Hdr.Ttl&0x7fff, opt.Option)
		}
	}
	s.header = fmt.Sprintf("%s aa %t rd %t ra %t ad %t cd %t z %t qr %t id %x question %x", dns.RcodeToString[rcode],
		m.Authoritative, m.RecursionDesired, m.RecursionAvailable,
		m.AuthenticatedData, m.CheckingDisabled, m.Zero, m.Response, m.Id, question)
	s.answer = sortedRecordLines(m.Answer)
	s.authority = sortedRecordLines(m.Ns)
	s.additional = sortedRecordLines(m.Extra)
	return s
}

func sortedRecordLines(records []dns.RR) []string {
	var out []string
	for _, rr := range records {
		if rr.Header().Rrtype != dns.TypeOPT {
			out = append(out, strings.ToLower(strings.Join(strings.Fields(rr.String()), " ")))
		}
	}
	slices.Sort(out)
	return out
}

func (s *replySummary) clone() *replySummary {
	c := *s
	return &c // a shallow copy suffices, because rules replace the slices
}

func (s *replySummary) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "  %s tc %t\n  opt %s\n", s.header, s.truncated, s.opt)
	for i, list := range [][]string{s.answer, s.authority, s.additional} {
		for _, line := range list {
			fmt.Fprintf(&b, "  %s %s\n", [...]string{"answer", "authority", "additional"}[i], line)
		}
	}
	return b.String()
}

// firstDifference names the first part in which two replies differ, or returns "" if they are
// equal.
func firstDifference(a, b *replySummary) string {
	switch {
	case a.header != b.header:
		return "head"
	case a.truncated != b.truncated:
		return "TC"
	case a.opt != b.opt:
		return "OPT"
	case !slices.Equal(a.answer, b.answer):
		return "answer"
	case !slices.Equal(a.authority, b.authority):
		return "authority"
	case !slices.Equal(a.additional, b.additional):
		return "additional"
	}
	return ""
}

// A replyDiff holds authd's reply and another server's reply to the same query. Rules edit the
// replies to remove the differences that they explain.
type replyDiff struct {
	zones           *randomZoneSet
	query           differentialQuery
	otherServerName string
	ours, theirs    *replySummary
	// requeryOverTCP repeats the query over TCP, where nothing is truncated, to authd or to the
	// other server.
	requeryOverTCP func(ours bool) *replySummary
}

// A toleratedDifference describes one kind of acceptable difference, in which either both replies
// are correct or the other server's is wrong.
type toleratedDifference struct {
	name      string
	rationale string
	// removeFromReplies removes this kind of difference from the replies, if it is present.
	removeFromReplies func(d *replyDiff)
}

// toleratedDifferences lists all known differences from Knot and NSD. The rules are applied in
// order.
var toleratedDifferences = []toleratedDifference{
	{"a truncated reply may be partial or empty",
		"RFC 2181 section 9: the client ignores it and retries over TCP", func(d *replyDiff) {
			if d.ours.truncated && d.theirs.truncated && len(d.ours.answer) == 0 {
				d.theirs.answer = nil
				d.theirs.authority = nil
				d.theirs.additional = nil
			}
		}},
	{"only one of the replies is truncated", "RFC 1035 section 4.1.4: compression is optional, and chains end in different places (below)", func(d *replyDiff) {
		if d.ours.truncated && !d.theirs.truncated {
			d.ours = d.requeryOverTCP(true)
		}
		if !d.ours.truncated && d.theirs.truncated {
			d.theirs = d.requeryOverTCP(false)
		}
	}},
	{"peers repeat the records of CNAME loops, and Knot those of a host that is named twice",
		"RFC 2181 section 5: an RRset has no record twice", func(d *replyDiff) {
			d.theirs.answer = slices.Compact(slices.Clone(d.theirs.answer))
			d.theirs.additional = slices.Compact(slices.Clone(d.theirs.additional))
		}},
	{"NSD copies CD into BADVERS",
		"RFC 4035 section 3.1.6: only specified for DNSSEC-aware servers", func(d *replyDiff) {
			if d.otherServerName == "nsd" && strings.HasPrefix(d.theirs.header, "BADSIG ") {
				d.theirs.header = strings.Replace(d.theirs.header, "cd true", "cd false", 1)
			}
		}},
	{"Knot stops following a CNAME at the zone boundary",
		"RFC 1034 section 4.3.2 step 3a: continuing is correct", func(d *replyDiff) {
			inside, next, crossed := d.splitChainAtZone()
			if d.otherServerName == "knotd" && crossed && d.zones.zoneOf(next) != nil &&
				slices.Equal(d.theirs.answer, inside) && len(d.theirs.authority) == 0 && d.theirs.hasRcode("NOERROR") {
				d.ours = d.theirs
			}
		}},
	{"Knot follows a CNAME in the parent of the closest zone",
		"RFC 1034 section 4.3.2 step 3a: back to step 1, and so to the nearest zone", func(d *replyDiff) {
			inside, next, crossed := d.splitChainAtZone()
			z := d.zones.zoneOf(next)
			if d.otherServerName == "knotd" && crossed && z != nil &&
				z.apex.In(d.zones.zoneOf(d.query.name).apex) && containsAll(d.theirs.answer, inside) {
				d.ours = d.theirs
			}
		}},
	{"NSD follows CNAMEs into other tenants' zones",
		"RFC 1034 section 4.3.2 step 3a: authd does not, so that no tenant answers for another", func(d *replyDiff) {
			if d.otherServerName == "nsd" && d.crossesTenants() && len(d.ours.authority) == 0 &&
				d.ours.hasRcode("NOERROR") && containsAll(d.theirs.answer, d.ours.answer) {
				d.theirs = d.ours
			}
		}},
	{"ANY is answered with different subsets",
		"RFC 8482 section 4: any subset, or a synthesized HINFO", func(d *replyDiff) {
			synthesized := slices.ContainsFunc(d.ours.answer, func(line string) bool {
				return strings.HasSuffix(line, `hinfo "rfc8482" ""`)
			})
			if d.query.qtype == dnsdata.TypeANY && synthesized &&
				(len(d.theirs.answer) > 0 || d.theirs.truncated) && d.ours.header == d.theirs.header {
				d.ours = d.theirs
			}
		}},
	{"Knot does not follow a CNAME for types that may coexist with it",
		"RFC 4034 sections 3 and 4: that only matters in signed zones", func(d *replyDiff) {
			signed := d.query.qtype == dnsdata.Type(dns.TypeRRSIG) || d.query.qtype == dnsdata.Type(dns.TypeNSEC)
			if d.otherServerName == "knotd" && signed && d.cnameTarget(d.query.name) != "" &&
				d.theirs.hasRcode("NOERROR") && containsAll(d.ours.answer, d.theirs.answer) {
				d.ours = d.theirs
			}
		}},
	{"Knot looks for DS in the child zone after a CNAME",
		"RFC 4035 section 3.1.4.1: DS belongs to the parent zone", func(d *replyDiff) {
			apex := slices.ContainsFunc(d.cnameChain()[1:], func(n dnsdata.Name) bool {
				z := d.zones.zoneOf(n)
				return z != nil && z.apex == n
			})
			if d.otherServerName == "knotd" && d.query.qtype == dnsdata.TypeDS &&
				apex && containsAll(d.ours.answer, d.theirs.answer) {
				d.ours = d.theirs
			}
		}},
	{"authd adds addresses from other zones and for service targets",
		"RFC 1034 section 4.3.2 step 6: useful local data may be added; RFC 9460 section 4.1", func(d *replyDiff) {
			_, last, _ := d.splitChainAtZone()
			d.ours.additional = d.filterLines(d.ours.additional, func(line string, owner dnsdata.Name) bool {
				return !slices.Contains(d.theirs.additional, line) &&
					(d.query.qtype.HasSVCBLayout() || d.zones.zoneOf(owner) != d.zones.zoneOf(last))
			})
		}},
	{"Knot adds addresses synthesized from a wildcard",
		"RFC 1034 section 4.3.2 step 6: authd only adds exact matches", func(d *replyDiff) {
			if d.otherServerName == "knotd" {
				d.theirs.additional = d.filterLines(d.theirs.additional, func(line string, owner dnsdata.Name) bool {
					return !slices.Contains(d.ours.additional, line) && !slices.Contains(d.zones.ownerNames, owner)
				})
			}
		}},
	{"Knot adds addresses that a zone cut or child zone occludes",
		"RFC 2181 section 6.1: they are not authoritative, and only serve as glue", func(d *replyDiff) {
			if d.otherServerName == "knotd" && len(d.ours.authority) == 0 {
				d.theirs.additional = d.filterLines(d.theirs.additional, func(line string, owner dnsdata.Name) bool {
					hidden := slices.ContainsFunc(d.zones.zoneCuts, func(cut dnsdata.Name) bool { return owner.In(cut) }) ||
						d.zones.isShadowedByChildZone(owner) || d.zones.zoneOf(owner) != d.zones.zoneOf(d.query.name)
					return !slices.Contains(d.ours.additional, line) && hidden
				})
			}
		}},
	{"NSD treats names of the parent zone as existing in the child",
		"RFC 1034 section 4.2: zones share no data; RFC 4592 section 3.3.1", func(d *replyDiff) {
			if d.otherServerName == "nsd" && slices.ContainsFunc(d.cnameChain(), d.zones.isShadowedByChildZone) &&
				len(d.theirs.authority) == 1 && strings.Contains(d.theirs.authority[0], " soa ") {
				d.theirs = d.ours
			}
		}},
	{"NSD with minimal responses only adds addresses to referrals",
		"RFC 1034 section 4.3.2 step 6: useful local data may be added", func(d *replyDiff) {
			if d.otherServerName == "nsd" && len(d.ours.authority) == 0 && len(d.theirs.additional) == 0 {
				d.ours.additional = nil
			}
		}},
}

// cnameChain returns the names of the CNAME chain in authd's answer, starting with the query name.
func (d *replyDiff) cnameChain() []dnsdata.Name {
	chain := []dnsdata.Name{d.query.name}
	for {
		target := d.cnameTarget(chain[len(chain)-1])
		if target == "" || slices.Contains(chain, target) {
			return chain
		}
		chain = append(chain, target)
	}
}

// cnameTarget returns the target of n's CNAME record in authd's answer, or "" if there is none.
func (d *replyDiff) cnameTarget(n dnsdata.Name) dnsdata.Name {
	for _, line := range d.ours.answer {
		fields := strings.SplitN(line, " ", 5)
		if owner, err := dnsdata.ParseName(fields[0]); err == nil && owner == n && fields[3] == "cname" {
			target, _ := dnsdata.ParseName(fields[4])
			return target
		}
	}
	return ""
}

// filterLines returns a copy of lines without the records for which drop returns true.
func (d *replyDiff) filterLines(lines []string, drop func(line string, owner dnsdata.Name) bool) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		owner, err := dnsdata.ParseName(line[:strings.IndexByte(line, ' ')])
		return err == nil && drop(line, owner)
	})
}

// isShadowedByChildZone reports whether n lies in a child zone, at or below a name for which the
// parent zone also has data.
func (zs *randomZoneSet) isShadowedByChildZone(n dnsdata.Name) bool {
	inner := zs.zoneOf(n)
	if inner == nil {
		return false
	}
	for _, z := range zs.zones {
		if z.apex == inner.apex || !inner.apex.In(z.apex) {
			continue
		}
		for _, s := range z.rrsets {
			for cur := s.Owner; cur != inner.apex && cur.In(inner.apex); cur = cur.Parent() {
				if n.In(cur) {
					return true
				}
			}
		}
	}
	return false
}

// hasRcode reports whether the reply has the given RCODE.
func (s *replySummary) hasRcode(rcode string) bool { return strings.HasPrefix(s.header, rcode+" ") }

// containsAll reports whether list contains every line of part.
func containsAll(list, part []string) bool {
	for _, line := range part {
		if !slices.Contains(list, line) {
			return false
		}
	}
	return true
}

// splitChainAtZone follows the CNAME chain in authd's answer. It returns the records that belong to
// the query name's zone and the last name reached, and reports whether that name is outside the
// zone.
func (d *replyDiff) splitChainAtZone() (inside []string, next dnsdata.Name, crossed bool) {
	cur := d.query.name
	first := d.zones.zoneOf(cur)
	for range 2 * maxCNAMEHops {
		if d.zones.zoneOf(cur) != first {
			return inside, cur, true
		}
		target := dnsdata.Name("")
		for _, line := range d.ours.answer {
			fields := strings.SplitN(line, " ", 5)
			owner, err := dnsdata.ParseName(fields[0])
			if err != nil || slices.Contains(inside, line) {
				continue
			}
			if owner == cur {
				inside = append(inside, line)
			}
			if owner == cur && fields[3] == "cname" {
				target, _ = dnsdata.ParseName(fields[4])
			}
		}
		slices.Sort(inside)
		if target == "" {
			return inside, cur, false
		}
		cur = target
	}
	return inside, cur, false
}

// crossesTenants reports whether the CNAME chain in authd's answer leads from one tenant's zone
// into another's.
func (d *replyDiff) crossesTenants() bool {
	cur, tenant := d.query.name, uint32(0)
	for range 2 * maxCNAMEHops {
		z := d.zones.zoneOf(cur)
		switch {
		case z == nil:
			return false
		case z.tenant != 0 && tenant == 0:
			tenant = z.tenant
		case z.tenant != 0 && z.tenant != tenant:
			return true
		}
		target := d.cnameTarget(cur)
		if target == "" {
			return false
		}
		cur = target
	}
	return false
}

// zoneOf returns the closest zone that contains n, or nil if there is none.
func (zs *randomZoneSet) zoneOf(n dnsdata.Name) *generatedZone {
	var best *generatedZone
	for i := range zs.zones {
		if z := &zs.zones[i]; n.In(z.apex) && (best == nil || len(z.apex) > len(best.apex)) {
			best = z
		}
	}
	return best
}

// removeToleratedDifferences applies the rules until the replies are equal. It returns the part in
// which they still differ, or "". It increments used[i] if rule i changed a reply.
func removeToleratedDifferences(d *replyDiff, used []int) string {
	remaining := firstDifference(d.ours, d.theirs)
	for i, rule := range toleratedDifferences {
		if remaining == "" {
			break
		}
		before := [2]string{d.ours.String(), d.theirs.String()}
		rule.removeFromReplies(d)
		if before != [2]string{d.ours.String(), d.theirs.String()} {
			used[i]++
		}
		remaining = firstDifference(d.ours, d.theirs)
	}
	return remaining
}
