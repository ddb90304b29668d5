package testnet

import (
	"fmt"
	"io"
	"maps"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// startTimeout is how long to wait for a server to start answering. It allows for a heavily loaded
// machine.
const startTimeout = 3 * time.Minute

// A Knot is a running Knot DNS server.
type Knot struct {
	*Process
	lab            *Lab
	name           string
	zoneFileByApex map[string]string // zone file names by apex
	// Addresses lists the addresses on which it listens.
	Addresses []string

	// controlMu serializes calls to knotc. The control socket has a short backlog, and knotc fails
	// instead of waiting when it is full.
	controlMu sync.Mutex
}

// StartKnot starts Knot on port 53 of the given addresses, and waits until it serves its zones.
// zones maps each apex to the text of a zone file, to which an SOA record is added. A zone with
// empty text fails to load and is answered with SERVFAIL. Knot signs the zones listed in signed.
func (l *Lab) StartKnot(name string, addresses []string, zones map[string]string, signed ...string) *Knot {
	l.Helper()
	k := &Knot{lab: l, name: name, zoneFileByApex: map[string]string{}, Addresses: addresses}
	dir := filepath.Join(l.Dir, name)
	var conf strings.Builder
	fmt.Fprintf(&conf, "server:\n  rundir: %s\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n", dir)
	for _, a := range addresses {
		fmt.Fprintf(&conf, "  listen: %s@53\n", a)
	}
	fmt.Fprintf(&conf,
		"control:\n  listen: knot.sock\ndatabase:\n  storage: %s\nlog:\n  - target: stderr\n    any: warning\n", dir)
	conf.WriteString("policy:\n  - id: one-key\n    algorithm: ecdsap256sha256\n    single-type-signing: on\n")
	fmt.Fprintf(&conf,
		"template:\n  - id: default\n    storage: %s\n    zonefile-sync: -1\n    journal-content: none\nzone:\n", dir)
	for i, apex := range slices.Sorted(maps.Keys(zones)) {
		k.zoneFileByApex[apex] = fmt.Sprintf("%d.zone", i)
		fmt.Fprintf(&conf, "  - domain: %s\n    file: %s\n", apex, k.zoneFileByApex[apex])
		if slices.Contains(signed, apex) {
			conf.WriteString("    dnssec-signing: on\n    dnssec-policy: one-key\n")
		}
		k.writeZoneFile(apex, zones[apex])
	}
	k.Process = l.Start(name,
		exec.Command(l.ProgramPath("knotd"), "-c", l.WriteFile(filepath.Join(name, "knot.conf"), conf.String())))
	for apex, text := range zones {
		if text == "" {
			continue
		}
		l.Eventually(startTimeout, name+" answering for "+apex, func() error {
			if !k.IsRunning() {
				return fmt.Errorf("process exited: %w", ErrStopWaiting)
			}
			r, err := Query(addresses[0]+":53", apex, dns.TypeSOA)
			if err == nil && (r.Rcode != dns.RcodeSuccess || len(r.Answer) == 0) {
				err = fmt.Errorf("got RCODE %s", dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}
	return k
}

// writeZoneFile writes the file of a zone, with a serial based on the current time so that Knot
// sees a new version. A zone that is already signed begins with its own SOA record.
func (k *Knot) writeZoneFile(apex, text string) {
	if text == "" {
		return
	}
	if first, _, _ := strings.Cut(text, "\n"); !strings.Contains(first, " SOA ") {
		serial := time.Now().UnixNano() / 1e6 % (1 << 31)
		text = fmt.Sprintf("@ SOA ns.invalid. hostmaster.invalid. %d 3600 600 86400 300\n%s", serial, text)
	}
	k.lab.WriteFile(filepath.Join(k.name, k.zoneFileByApex[apex]), "$TTL 3600\n$ORIGIN "+apex+"\n"+text)
}

// UpdateZone replaces the text of the zone at apex and reloads it. It is safe for concurrent use.
func (k *Knot) UpdateZone(apex, text string) error {
	k.controlMu.Lock()
	defer k.controlMu.Unlock()
	k.writeZoneFile(apex, text)
	out, err := exec.Command(k.lab.ProgramPath("knotc"), "-b", "-s",
		filepath.Join(k.lab.Dir, k.name, "knot.sock"), "zone-reload", apex).CombinedOutput()
	if err != nil {
		return fmt.Errorf("reloading %s: %w: %s", apex, err, out)
	}
	return nil
}

// UnboundTCPLimit is a line for the server clause of Unbound's configuration. By default, Unbound
// accepts ten TCP connections. Once half are in use, it closes a new one after 300 ms, even while
// it resolves that connection's query. A busy machine needs longer.
const UnboundTCPLimit = "incoming-num-tcp: 200"

// An Unbound is a running Unbound resolver.
type Unbound struct {
	*Process
	control string
}

// StartUnbound starts Unbound on port 53 of address, with the given root hints. anchor is the
// DNSKEY record to use as the trust anchor; if it is empty, DNSSEC validation is off. The extra
// lines are added to the server clause.
func (l *Lab) StartUnbound(address, hints, anchor string, extra ...string) *Unbound {
	l.Helper()
	u := &Unbound{control: filepath.Join(l.Dir, "unbound.sock")}
	// Run a copy, which the distribution's AppArmor profile does not confine to /etc/unbound.
	binary := filepath.Join(l.Dir, "unbound")
	l.Run("cp", l.ProgramPath("unbound"), binary)
	modules := `module-config: "iterator"`
	if anchor != "" {
		modules = fmt.Sprintf("module-config: \"validator iterator\"\n  trust-anchor: %q",
			strings.ReplaceAll(anchor, "\t", " "))
	}
	conf := fmt.Sprintf(`server:
  interface: %s@53
  access-control: 0.0.0.0/0 allow
  username: ""
  chroot: ""
  directory: %q
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  do-ip6: no
  local-zone: "test." nodefault
  ede: yes
  val-log-level: 2
  root-hints: %q
  %s
  %s
  %s
remote-control:
  control-enable: yes
  control-use-cert: no
  control-interface: %q
`, address, l.Dir, l.WriteFile("root.hints", hints), modules, UnboundTCPLimit,
		strings.Join(extra, "\n  "), u.control)
	u.Process = l.Start("unbound", exec.Command(binary, "-d", "-c", l.WriteFile("unbound.conf", conf)))
	l.Eventually(startTimeout, "unbound answering", func() error {
		if !u.IsRunning() {
			return fmt.Errorf("process exited: %w", ErrStopWaiting)
		}
		// Unbound answers for localhost itself (RFC 6761, section 6.3), so this sends no queries
		// upstream.
		_, err := Query(address+":53", "localhost.", dns.TypeA)
		return err
	})
	return u
}

// FlushZone removes the records at and below apex from the resolver's cache, as if their TTLs had
// expired.
func (u *Unbound) FlushZone(apex string) error { return u.sendCommand("flush_zone " + apex) }

// FlushServers makes the resolver forget which name servers were silent or lame.
func (u *Unbound) FlushServers() error { return u.sendCommand("flush_infra all") }

// SetValidationTime makes the resolver validate signatures as of the given time. The zero time
// restores the real clock.
func (u *Unbound) SetValidationTime(at time.Time) error {
	date := "0"
	if !at.IsZero() {
		date = at.UTC().Format("20060102150405")
	}
	return u.sendCommand("set_option val-override-date: " + date)
}

func (u *Unbound) sendCommand(command string) error {
	c, err := net.Dial("unix", u.control)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := fmt.Fprintf(c, "UBCT1 %s\n", command); err != nil {
		return err
	}
	reply, err := io.ReadAll(c)
	if err == nil && !strings.HasPrefix(string(reply), "ok") {
		err = fmt.Errorf("%s: %s", command, reply)
	}
	return err
}

// Query sends one query to server over UDP, and retries over TCP if the reply is truncated.
func Query(server, name string, qtype uint16) (*dns.Msg, error) {
	m := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype)
	m.SetEdns0(1232, false)
	c := dns.Client{Timeout: 30 * time.Second, UDPSize: 1232}
	r, _, err := c.Exchange(m, server)
	if err == nil && r.Truncated {
		c.Net = "tcp"
		r, _, err = c.Exchange(m, server)
	}
	return r, err
}
