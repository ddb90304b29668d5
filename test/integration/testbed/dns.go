package testbed

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/test/testnet"
)

// SOA is the SOA record of every zone that the lab itself defines, in master file format.
const SOA = "@ SOA ns.invalid. hostmaster.invalid. 1 3600 600 86400 300\n"

// RootZone is the lab's root zone without its SOA record. It delegates two top-level domains.
const RootZone = `@ NS a.root.example.
a.root.example. A 192.0.2.10
a.root.example. AAAA 2001:db8::10
test. NS a.nic.test.
a.nic.test. A 192.0.2.11
a.nic.test. AAAA 2001:db8::11
example. NS a.nic.example.
a.nic.example. A 192.0.2.12
a.nic.example. AAAA 2001:db8::12
`

// RootHints is the root hints file for the lab's resolvers.
const RootHints = `. 3600 NS a.root.example.
a.root.example. 3600 A 192.0.2.10
a.root.example. 3600 AAAA 2001:db8::10
`

// NSRecords returns an NS RRset with a TTL of one day, in zone file format.
func NSRecords(owner string, targets []string) (text string) {
	for _, t := range targets {
		text += fmt.Sprintf("%s 86400 NS %s\n", owner, t)
	}
	return text
}

// AddressRecords returns A and AAAA records for host number n in the lab's networks, in zone
// file format.
func AddressRecords(owner string, n int) string {
	return fmt.Sprintf("%s A 192.0.2.%d\n%s AAAA 2001:db8::%d\n", owner, n, owner, n)
}

// StartNameServer starts a Knot server on addr (host:port) and waits until it answers for all
// zones. The zones map holds the master file text for each apex. The server also listens on
// moreAddrs.
func StartNameServer(l *testnet.Lab, name, addr string, zones map[string]string, moreAddrs ...string) *testnet.Process {
	l.Helper()
	listen := strings.ReplaceAll(strings.Join(append([]string{addr}, moreAddrs...), ", "), ":", "@")
	dir := filepath.Join(l.Dir, name)
	var conf strings.Builder
	fmt.Fprintf(&conf, "server:\n  rundir: %s\n  listen: [%s]\n"+
		"  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n", dir, listen)
	fmt.Fprintf(&conf, "database:\n  storage: %s\nlog:\n  - target: stderr\n    any: warning\n", dir)
	fmt.Fprintf(&conf,
		"template:\n  - id: default\n    storage: %s\n    zonefile-sync: -1\n    journal-content: none\nzone:\n", dir)
	for apex, text := range zones {
		file := apex + "zone"
		l.WriteFile(filepath.Join(name, file), "$TTL 3600\n$ORIGIN "+apex+"\n"+text)
		fmt.Fprintf(&conf, "  - domain: %s\n    file: %s\n", apex, file)
	}
	p := l.Start(name, exec.Command(l.ProgramPath("knotd"),
		"-c", l.WriteFile(filepath.Join(name, "knot.conf"), conf.String())))
	for apex := range zones {
		l.Eventually(Timeout, name+" to answer for "+apex, func() error {
			if !p.IsRunning() {
				return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
			}
			r, err := Query("udp", addr, apex, dns.TypeSOA)
			if err == nil && (r.Rcode != dns.RcodeSuccess || len(r.Answer) == 0) {
				err = fmt.Errorf("SOA query returned %s, want an answer", dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}
	return p
}

// ResolverAddress is the address of the lab's Unbound resolver.
const ResolverAddress = resolverIP + ":53"

const resolverIP = "192.0.2.100"

// StartResolver starts a resolver with an empty cache. It uses Debian's defaults, except that it
// does not validate DNSSEC (the lab's zones are unsigned), uses [RootHints] and
// [testnet.UnboundTCPLimit], and has no built-in zone for "test." (RFC 6761). The extra lines are
// added to the server clause. Without any, it uses strict QNAME minimization (RFC 9156).
func StartResolver(l *testnet.Lab, extra ...string) *testnet.Process {
	l.Helper()
	if len(extra) == 0 {
		extra = []string{"qname-minimisation: yes", "qname-minimisation-strict: yes"}
	}
	dir, err := os.MkdirTemp(l.Dir, "unbound-")
	if err != nil {
		l.Fatal(err)
	}
	// A copy is not confined to /etc/unbound by the distribution's AppArmor profile.
	binary := filepath.Join(l.Dir, "unbound")
	if _, err := os.Stat(binary); err != nil {
		l.Run("cp", l.ProgramPath("unbound"), binary)
	}
	conf := fmt.Sprintf(`remote-control:
  control-enable: no
server:
  interface: %s@53
  access-control: 0.0.0.0/0 allow
  access-control: ::0/0 allow
  username: ""
  chroot: ""
  directory: %q
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  module-config: "iterator"
  local-zone: "test." nodefault
  root-hints: %q
  %s
  %s
`, resolverIP, dir, l.WriteFile(filepath.Join(filepath.Base(dir), "root.hints"), RootHints),
		testnet.UnboundTCPLimit, strings.Join(extra, "\n  "))
	p := l.Start("unbound",
		exec.Command(binary, "-d", "-c", l.WriteFile(filepath.Join(filepath.Base(dir), "unbound.conf"), conf)))
	l.Eventually(Timeout, "unbound to answer", func() error {
		if !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		// Unbound answers this name itself (RFC 6761, section 6.3), so it sends no upstream query.
		_, err := Query("udp", ResolverAddress, "localhost.", dns.TypeA)
		return err
	})
	return p
}

// QueryTimeout is how long lab tests wait for a DNS response. On a busy machine, a resolver with a
// cold cache may need several seconds.
const QueryTimeout = 30 * time.Second

// Query sends one EDNS query to server and returns the response. Like dig, it sets the RD bit,
// which authoritative servers ignore.
func Query(network, server, name string, qtype uint16) (*dns.Msg, error) {
	m := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype)
	m.SetEdns0(1232, false)
	c := dns.Client{Net: network, Timeout: QueryTimeout, UDPSize: 1232}
	r, _, err := c.Exchange(m, server)
	return r, err
}

// LookupTXT queries the lab's resolver for the TXT records of name. DKIM verifiers use it to find
// keys.
func LookupTXT(name string) ([]string, error) { return LookupTXTAt(ResolverAddress, name) }

// LookupTXTAt is like [LookupTXT], but asks the given server.
func LookupTXTAt(server, name string) ([]string, error) {
	r, err := Query("udp", server, name, dns.TypeTXT)
	if err == nil && r.Truncated {
		r, err = Query("tcp", server, name, dns.TypeTXT)
	}
	if err != nil {
		return nil, err
	}
	if r.Rcode != dns.RcodeSuccess {
		// SERVFAIL is a temporary error, after which receivers retry (RFC 6376, section 6.1.2).
		return nil, &net.DNSError{
			Err:         dns.RcodeToString[r.Rcode],
			Name:        name,
			IsTemporary: r.Rcode == dns.RcodeServerFailure,
			IsNotFound:  r.Rcode == dns.RcodeNameError,
		}
	}
	var texts []string
	for _, rr := range r.Answer {
		if txt, ok := rr.(*dns.TXT); ok {
			texts = append(texts, strings.Join(txt.Txt, ""))
		}
	}
	return texts, nil
}

// FormatRRset formats records as sorted lines that include the TTL, so that equal sets yield
// equal strings. It concatenates the strings of a TXT record, because their boundaries carry no
// meaning (RFC 7208, section 3.3).
func FormatRRset(rrs []dns.RR) string {
	lines := make([]string, 0, len(rrs))
	for _, rr := range rrs {
		h := *rr.Header()
		line := fmt.Sprintf("%s %d %s ", dns.CanonicalName(h.Name), h.Ttl, dns.TypeToString[h.Rrtype])
		if txt, ok := rr.(*dns.TXT); ok {
			line += strings.Join(txt.Txt, "")
		} else {
			line += strings.ToLower(strings.TrimPrefix(rr.String(), h.String()))
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
