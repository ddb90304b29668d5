package dnsprobe

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/testnet"
	"authd/zone/dnsdata"
)

// A lab runs real DNS servers (Knot and Unbound) on loopback addresses, all on the same port.
type lab struct {
	testing.TB
	dir  string
	port int
}

// newLab returns a lab whose port is free on all the given addresses.
func newLab(t testing.TB, addresses ...string) *lab {
	t.Helper()
	testnet.RequirePrograms(t, "knotd", "unbound")
	l := &lab{TB: t, dir: t.TempDir()}
	for range 50 {
		l.port = freePort(addresses)
		if l.port > 0 {
			return l
		}
	}
	t.Fatal("no port is free on all addresses")
	return nil
}

// freePort returns a port that is free for UDP and TCP on all addresses, or 0 if the attempt fails.
func freePort(addresses []string) (port int) {
	for _, a := range addresses {
		stream, err := net.Listen("tcp", net.JoinHostPort(a, strconv.Itoa(port)))
		if err != nil {
			return 0
		}
		defer stream.Close()
		port = stream.Addr().(*net.TCPAddr).Port
		packets, err := net.ListenPacket("udp", stream.Addr().String())
		if err != nil {
			return 0
		}
		defer packets.Close()
	}
	return port
}

// startServer runs program until the test ends, and waits until it answers for names.
func (l *lab) startServer(address, conf, program string, arguments []string, names ...string) {
	l.Helper()
	file, err := testnet.FindProgram(program)
	if err != nil {
		l.Fatal(err)
	}
	dir := filepath.Join(l.dir, address)
	if program == "unbound" { // run a copy, which AppArmor does not confine to /etc/unbound
		text, err := os.ReadFile(file)
		if err != nil {
			l.Fatal(err)
		}
		file = filepath.Join(dir, program)
		l.writeFile(address, program, string(text))
	}
	l.writeFile(address, "conf", conf)
	var log bytes.Buffer
	c := exec.Command(file, append(arguments, "-c", filepath.Join(dir, "conf"))...)
	c.Stdout, c.Stderr = &log, &log
	c.SysProcAttr = testnet.EndWithParent(syscall.SIGKILL)
	if err := c.Start(); err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() {
		_ = c.Process.Kill() // fails only if the process has already exited
		_ = c.Wait()
		if l.Failed() {
			l.Logf("%s at %s: %s", program, address, log.String())
		}
	})
	for _, name := range names {
		for deadline := time.Now().Add(3 * time.Minute); l.lookup(address, name, dns.TypeSOA) == nil; time.Sleep(20 * time.Millisecond) {
			if time.Now().After(deadline) {
				l.Fatalf("%s at %s does not answer for %s", program, address, name)
			}
		}
	}
}

func (l *lab) writeFile(address, name, text string) {
	l.Helper()
	if err := os.MkdirAll(filepath.Join(l.dir, address), 0o755); err != nil {
		l.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(l.dir, address, name), []byte(text), 0o755); err != nil {
		l.Fatal(err)
	}
}

func (l *lab) hostPort(address string) string { return net.JoinHostPort(address, strconv.Itoa(l.port)) }

// lookup returns the answer section of the server's response, or nil if the query fails.
func (l *lab) lookup(address, name string, qtype uint16) []dns.RR {
	m := new(dns.Msg)
	m.SetQuestion(name, qtype)
	client := dns.Client{Timeout: 30 * time.Second}
	r, _, err := client.Exchange(m, l.hostPort(address))
	if err != nil || r.Rcode != dns.RcodeSuccess {
		return nil
	}
	return r.Answer
}

// startKnot serves zones, a map from apex to records, at the given addresses. Knot signs the zone
// named by signed, if any.
func (l *lab) startKnot(addresses []string, signed string, zones map[string]string) {
	l.Helper()
	dir := filepath.Join(l.dir, addresses[0])
	var conf strings.Builder
	fmt.Fprintf(&conf,
		"server:\n  rundir: %q\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n  listen: [ ", dir)
	for i, a := range addresses {
		conf.WriteString(strings.Repeat(", ", min(i, 1)) + fmt.Sprintf("%s@%d", a, l.port))
	}
	fmt.Fprintf(&conf, " ]\ndatabase:\n  storage: %q\nlog:\n  - target: stderr\n    any: warning\n", dir)
	fmt.Fprintf(&conf, "template:\n  - id: default\n    storage: %q\n    zonefile-sync: -1\nzone:\n", dir)
	var names []string
	for apex, records := range zones {
		l.writeFile(addresses[0], apex+"zone",
			"$TTL 300\n$ORIGIN "+apex+"\n@ SOA ns.nic.test. mail.nic.test. 1 3600 600 86400 60\n"+records)
		fmt.Fprintf(&conf, "  - domain: %q\n    file: %q\n", apex, apex+"zone")
		if apex == signed {
			conf.WriteString("    dnssec-signing: on\n")
		}
		names = append(names, apex)
	}
	l.startServer(addresses[0], conf.String(), "knotd", nil, names...)
}

// startUnbound starts a validating resolver whose trust anchor is the key of the zone signed,
// fetched from signedAt. The stubs map gives the server address for each zone.
func (l *lab) startUnbound(address, signedAt, signed string, stubs map[string]string) {
	l.Helper()
	var anchors strings.Builder
	for _, r := range l.lookup(signedAt, signed, dns.TypeDNSKEY) {
		fmt.Fprintf(&anchors, "  trust-anchor: %q\n", strings.ReplaceAll(r.String(), "\t", " "))
	}
	if anchors.Len() == 0 {
		l.Fatalf("zone %s has no DNSKEY records", signed)
	}
	conf := fmt.Sprintf("server:\n  interface: %s@%d\n  username: \"\"\n  chroot: \"\"\n  directory: %q\n  pidfile: \"\"\n  use-syslog: no\n  do-daemonize: no\n"+
		"  do-not-query-localhost: no\n  local-zone: \"test.\" nodefault\n%sremote-control:\n  control-enable: no\n",
		address, l.port, filepath.Join(l.dir, address), anchors.String())
	for apex, addr := range stubs {
		conf += fmt.Sprintf("stub-zone:\n  name: %q\n  stub-addr: %s@%d\n", apex, addr, l.port)
	}
	l.startServer(address, conf, "unbound", []string{"-d"}, signed)
}

// startTCPProxy forwards TCP connections from one address to another. It does not serve UDP.
func (l *lab) startTCPProxy(from, to string) {
	l.Helper()
	listener, err := net.Listen("tcp", l.hostPort(from))
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { listener.Close() })
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				server, err := net.Dial("tcp", l.hostPort(to))
				if err != nil {
					return
				}
				defer server.Close()
				go io.Copy(server, client)
				io.Copy(client, server)
			}()
		}
	}()
}

// The test zone is signed and has five servers. One is outdated, one answers only over TCP, and one
// is down.
func TestProberAgainstKnotAndUnbound(t *testing.T) {
	l := newLab(t, "127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5", "127.0.0.6", "127.0.0.7")
	apex := "@ NS a.nic.test.\n@ NS b.nic.test.\n@ NS c.nic.test.\n@ NS old.nic.test.\n@ NS gone.nic.test.\n"
	const delegations = "send NS x.nic.test.\nsend DS 4711 13 2 0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\n" +
		"plain NS x.nic.test.\ndept NS a.nic.test.\ndept NS b.nic.test.\n"
	const names = "k2._domainkey CNAME k2.other.test.\n*.wild CNAME w.p-dns.test.\nmoved DNAME new.other.test.\n" +
		`long TXT "v=DKIM1; k=rsa; p=MIIB" "IjAN\"\\\200"` + "\nlong TXT second\n"
	l.startKnot([]string{"127.0.0.2", "127.0.0.3"}, "customer.test.", map[string]string{
		"customer.test.":      apex + delegations + names + "k1._domainkey CNAME k1.p-dns.test.\n",
		"dept.customer.test.": "@ NS a.nic.test.\nk1._domainkey CNAME k1.p-dns.test.\n",
	})
	l.startKnot([]string{"127.0.0.5"}, "",
		map[string]string{"customer.test.": apex + delegations + names + "k1._domainkey CNAME k1.old.test.\n"})
	l.startKnot([]string{"127.0.0.6"}, "", map[string]string{
		"other.test.":          "@ NS x.nic.test.\nk2 CNAME k2.p-dns.test.\nk1.new TXT here\n",
		"send.customer.test.":  "@ NS x.nic.test.\nk1._domainkey TXT there\n",
		"plain.customer.test.": "@ NS x.nic.test.\nk1._domainkey TXT there\n",
		"nic.test.":            "@ NS x.nic.test.\na A 127.0.0.2\nb A 127.0.0.3\nc A 127.0.0.4\nold A 127.0.0.5\nx A 127.0.0.6\ngone A 127.0.0.7\n",
		"old.test.":            "@ NS x.nic.test.\nk1 TXT stranger\n",
	})
	l.startTCPProxy("127.0.0.4", "127.0.0.2")
	l.startUnbound("127.0.0.1", "127.0.0.2", "customer.test.", map[string]string{
		"customer.test.":       "127.0.0.2",
		"send.customer.test.":  "127.0.0.6",
		"plain.customer.test.": "127.0.0.6",
		"other.test.":          "127.0.0.6",
		"nic.test.":            "127.0.0.6",
		"old.test.":            "127.0.0.6",
	})
	newProber := func(resolver string) *Prober {
		p, err := New(Config{
			Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(l.hostPort(resolver))},
			Timeout:         maxTimeout,
			ServerPort:      uint16(l.port),
			AllowedNetworks: loopbackNetworks,
			DNSSECTestName:  mustName("customer.test"),
		})
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	p := newProber("127.0.0.1")
	l.checkTraces(p)
	l.checkZoneCuts(p)
	l.checkDNSSECValidation(p)
	p = newProber("127.0.0.2")
	if validates, err := p.ProbeResolvers(t.Context()); validates || err != nil {
		t.Errorf("ProbeResolvers() = %t, %v for a non-validating server, want false, nil", validates, err)
	}
	p = newProber("127.0.0.6")
	if validates, err := p.ProbeResolvers(t.Context()); validates || !strings.Contains(fmt.Sprint(err), "127.0.0.6") {
		t.Errorf("ProbeResolvers() = %t, %v for a server that refuses, want false and its address", validates, err)
	}
}

// checkTraces traces names in the lab and expects one view from each of the three servers with UDP.
func (l *lab) checkTraces(p *Prober) {
	const numAnswering = 3
	fromAll := func(view string) []string { return slices.Repeat([]string{view}, numAnswering) }
	want := []struct {
		question string
		views    []string
	}{
		{"TXT k1._domainkey.customer.test",
			[]string{"k1.old.test. → records TXT \"stranger\"", "k1.p-dns.test. → ours", "k1.p-dns.test. → ours"}},
		{"TXT k2._domainkey.customer.test", fromAll("k2.other.test. → k2.p-dns.test. → ours")},
		{"TXT k1.wild.customer.test", fromAll("w.p-dns.test. → ours (synthesized)")},
		{"TXT k1.moved.customer.test", fromAll("k1.new.other.test. → records TXT \"here\" (synthesized)")},
		{"TXT long.customer.test", fromAll(`records TXT "second" TXT "v=DKIM1; k=rsa; p=MIIB" "IjAN\"\\\200"`)},
		{"TXT no.customer.test", fromAll("NXDOMAIN")},
		{"MX long.customer.test", fromAll("no data")},
		{"NS send.customer.test", fromAll("records NS x.nic.test.")},
		{"DS send.customer.test",
			fromAll("records DS 4711 13 2 0123456789ABCDEF0123456789ABCDEF0123456789ABCDEF0123456789ABCDEF")},
		{"DS plain.customer.test", fromAll("no data")},
		{"TXT k1._domainkey.send.customer.test", []string{"records TXT \"there\""}},
	}
	r := TraceRequest{UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")}, DetectWildcards: true}
	for _, w := range want {
		r.Questions = append(r.Questions, mustQuestion(w.question))
	}
	for i, got := range mustTrace(l, p, r) {
		if !slices.Equal(got.viewSummaries(), want[i].views) {
			l.Errorf("Trace(%s) views = %q (failures %q), want %q",
				want[i].question, got.viewSummaries(), got.ServerFailures, want[i].views)
		}
		namesGone := strings.Contains(fmt.Sprint(got.ServerFailures), "gone.nic.test./127.0.0.7: ")
		if len(want[i].views) == numAnswering && (len(got.ServerFailures) != 2 || !namesGone) {
			l.Errorf("Trace(%s) failures = %q, want c and gone", want[i].question, got.ServerFailures)
		}
		if v := got.Views; len(v) > 0 && v[0].TTL != 300 && v[0].TTL != 60 {
			l.Errorf("Trace(%s) TTL = %d, want 300 or 60", want[i].question, v[0].TTL)
		}
	}
}

func (l *lab) checkZoneCuts(p *Prober) {
	for name, want := range map[string][]dnsdata.Name{
		"k1._domainkey.send.customer.test": {mustName("send.customer.test")},
		"send.customer.test":               {mustName("send.customer.test")},
		"k1._domainkey.dept.customer.test": {mustName("dept.customer.test")}, // hosted on the parent's servers
		"k1._domainkey.customer.test":      nil,
		"a.b.wild.customer.test":           nil,
	} {
		got, err := p.ZoneCuts(l.Context(), Requester{}, mustName(name), mustName("customer.test"))
		if err != nil || !slices.Equal(got, want) {
			l.Errorf("ZoneCuts(%s) = %q, %v, want %q, nil", name, got, err, want)
		}
	}
}

func (l *lab) checkDNSSECValidation(p *Prober) {
	if validates, err := p.ProbeResolvers(l.Context()); !validates || err != nil {
		l.Errorf("ProbeResolvers() = %t, %v, want true, nil", validates, err)
	}
	for text, want := range map[string]bool{
		"TXT k1._domainkey.send.customer.test":  true, // its DS record is stale
		"TXT k1._domainkey.plain.customer.test": false,
		"DS send.customer.test":                 true,
		"DS plain.customer.test":                false,
		"TXT long.customer.test":                false,
		"TXT no.customer.test":                  false,
	} {
		if bogus, err := p.IsBogus(l.Context(), mustQuestion(text)); bogus != want || err != nil {
			l.Errorf("IsBogus(%s) = %t, %v, want %t, nil", text, bogus, err, want)
		}
	}
}
