package e2e_test

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/test/testnet"
)

// A relay listens on port 53 of an address, forwards DNS messages to the real server, and logs each
// query. This yields an exact count of the queries that reach a server, independent of the server's
// or the resolver's own logging.

// A loggedQuery is a DNS query that passed through a relay.
type loggedQuery struct {
	relayName string // name of the relay
	tcp       bool
	name      string
	qtype     uint16
}

func (q loggedQuery) String() string {
	return fmt.Sprintf("%s ← %s %s", q.relayName, q.name, dns.TypeToString[q.qtype])
}

// A dnsRelayBackend holds the address to which a relay forwards queries. A test may change it while
// the relay runs.
type dnsRelayBackend struct{ addr atomic.Pointer[string] }

func newDNSRelayBackend(addr string) *dnsRelayBackend {
	b := new(dnsRelayBackend)
	b.set(addr)
	return b
}

func (b *dnsRelayBackend) set(addr string) { b.addr.Store(&addr) }
func (b *dnsRelayBackend) get() string     { return *b.addr.Load() }

// A queryLog collects the queries that pass through relays.
type queryLog struct {
	mu          sync.Mutex // guards the fields below
	queries     []loggedQuery
	lastQueryAt time.Time
}

func (log *queryLog) record(server string, tcp bool, message []byte) {
	q := loggedQuery{relayName: server, tcp: tcp, name: "?"}
	var m dns.Msg
	if err := m.Unpack(message); err == nil && len(m.Question) == 1 {
		q.name = strings.ToLower(m.Question[0].Name)
		q.qtype = m.Question[0].Qtype
	}
	log.mu.Lock()
	defer log.mu.Unlock()
	log.queries = append(log.queries, q)
	log.lastQueryAt = time.Now()
}

// snapshot returns a copy of the queries logged since the last reset.
func (log *queryLog) snapshot() []loggedQuery {
	log.mu.Lock()
	defer log.mu.Unlock()
	return append([]loggedQuery(nil), log.queries...)
}

func (log *queryLog) reset() {
	log.mu.Lock()
	defer log.mu.Unlock()
	log.queries = nil
}

// waitUntilIdle waits until no query has been logged for idlePeriod, but at most five seconds.
// Resolvers keep sending queries in the background after they have answered.
func (log *queryLog) waitUntilIdle(idlePeriod time.Duration) {
	for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline); time.Sleep(idlePeriod / 10) {
		log.mu.Lock()
		idle := time.Since(log.lastQueryAt) > idlePeriod
		log.mu.Unlock()
		if idle {
			return
		}
	}
}

// startDNSRelay listens on UDP and TCP port 53 of each address, forwards queries to backend, and
// records them in log under name.
func (l *lab) startDNSRelay(log *queryLog, name string, backend *dnsRelayBackend, addresses ...string) {
	l.Helper()
	for _, address := range addresses {
		if strings.Contains(address, ":") {
			// Unlike IPv4 addresses, each IPv6 address must be assigned to lo explicitly.
			l.runProgram("ip", "-6", "addr", "replace", address+"/128", "dev", "lo", "nodad")
		}
		addr := net.JoinHostPort(address, "53")
		pc, err := net.ListenPacket("udp", addr)
		if err != nil {
			l.Fatalf("relay %s: %v", name, err)
		}
		ln, err := net.Listen("tcp", addr)
		if err != nil {
			l.Fatalf("relay %s: %v", name, err)
		}
		l.Cleanup(func() { pc.Close(); ln.Close() })
		go relayUDP(log, name, backend, pc)
		go relayTCP(log, name, backend, ln)
	}
}

func relayUDP(log *queryLog, name string, backend *dnsRelayBackend, pc net.PacketConn) {
	buf := make([]byte, 65535)
	for {
		n, from, err := pc.ReadFrom(buf)
		if err != nil {
			return
		}
		message := append([]byte(nil), buf[:n]...)
		log.record(name, false, message)
		go func() {
			c, err := net.Dial("udp", backend.get())
			if err != nil {
				return
			}
			defer c.Close()
			c.SetDeadline(time.Now().Add(dnsTimeout))
			c.Write(message)
			reply := make([]byte, 65535)
			if n, err := c.Read(reply); err == nil {
				pc.WriteTo(reply[:n], from)
			}
		}()
	}
}

func relayTCP(log *queryLog, name string, backend *dnsRelayBackend, ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			upstream, err := net.Dial("tcp", backend.get())
			if err != nil {
				return
			}
			defer upstream.Close()
			go io.Copy(c, upstream)
			for {
				lengthPrefix := make([]byte, 2)
				if _, err := io.ReadFull(c, lengthPrefix); err != nil {
					return
				}
				message := make([]byte, binary.BigEndian.Uint16(lengthPrefix))
				if _, err := io.ReadFull(c, message); err != nil {
					return
				}
				log.record(name, true, message)
				if _, err := upstream.Write(append(lengthPrefix, message...)); err != nil {
					return
				}
			}
		}()
	}
}

// startKnot starts a Knot server on addr (host:port) and waits until it answers for all zones. The
// zones map holds the master file text for each apex. The server also listens on moreAddrs.
func (l *lab) startKnot(name, addr string, zones map[string]string, moreAddrs ...string) *testnet.Process {
	l.Helper()
	listen := strings.ReplaceAll(strings.Join(append([]string{addr}, moreAddrs...), ", "), ":", "@")
	dir := filepath.Join(l.dir, name)
	var conf strings.Builder
	fmt.Fprintf(&conf, "server:\n  rundir: %s\n  listen: [%s]\n  udp-workers: 1\n  tcp-workers: 1\n  background-workers: 1\n", dir, listen)
	fmt.Fprintf(&conf, "database:\n  storage: %s\nlog:\n  - target: stderr\n    any: warning\n", dir)
	fmt.Fprintf(&conf,
		"template:\n  - id: default\n    storage: %s\n    zonefile-sync: -1\n    journal-content: none\nzone:\n", dir)
	for apex, text := range zones {
		file := apex + "zone"
		l.writeFile(filepath.Join(name, file), "$TTL 3600\n$ORIGIN "+apex+"\n"+text)
		fmt.Fprintf(&conf, "  - domain: %s\n    file: %s\n", apex, file)
	}
	p := l.startProcess(name, exec.Command(l.requiredProgramPath("knotd"),
		"-c", l.writeFile(filepath.Join(name, "knot.conf"), conf.String())))
	for apex := range zones {
		l.eventually(labStartTimeout, name+" to answer for "+apex, func() error {
			if !p.IsRunning() {
				return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
			}
			r, err := queryDNS("udp", addr, apex, dns.TypeSOA)
			if err == nil && (r.Rcode != dns.RcodeSuccess || len(r.Answer) == 0) {
				err = fmt.Errorf("SOA query returned %s, want an answer", dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}
	return p
}

// soaRecord is the SOA record of every zone that the lab itself defines, in master file format.
const soaRecord = "@ SOA ns.invalid. hostmaster.invalid. 1 3600 600 86400 300\n"

// resolverAddress is the address of the lab's Unbound resolver.
const resolverAddress = "192.0.2.100:53"

// startUnbound starts a resolver with an empty cache. It uses Debian's defaults, except that it
// does not validate DNSSEC (the lab's zones are unsigned), uses the given root hints, and has no
// built-in zone for "test." (RFC 6761). The extra lines are added to the server clause.
func (l *lab) startUnbound(hints string, extra ...string) *testnet.Process {
	l.Helper()
	dir, err := os.MkdirTemp(l.dir, "unbound-")
	if err != nil {
		l.Fatal(err)
	}
	// A copy is not confined to /etc/unbound by the distribution's AppArmor profile.
	binary := filepath.Join(l.dir, "unbound")
	if _, err := os.Stat(binary); err != nil {
		l.runProgram("cp", l.requiredProgramPath("unbound"), binary)
	}
	host, port, _ := net.SplitHostPort(resolverAddress)
	conf := fmt.Sprintf(`remote-control:
  control-enable: no
server:
  interface: %s@%s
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
`, host, port, dir, l.writeFile(filepath.Join(filepath.Base(dir), "root.hints"), hints), strings.Join(extra, "\n  "))
	p := l.startProcess("unbound",
		exec.Command(binary, "-d", "-c", l.writeFile(filepath.Join(filepath.Base(dir), "unbound.conf"), conf)))
	l.eventually(labStartTimeout, "unbound to answer", func() error {
		if !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		// Unbound answers this name itself (RFC 6761, section 6.3), so it sends no upstream query.
		_, err := queryDNS("udp", resolverAddress, "localhost.", dns.TypeA)
		return err
	})
	return p
}

// dnsTimeout is how long lab tests wait for a DNS response. On a busy machine, a resolver with a
// cold cache may need several seconds.
const dnsTimeout = 30 * time.Second

// queryDNS sends one EDNS query to server and returns the response. Like dig, it sets the RD bit,
// which authoritative servers ignore.
func queryDNS(network, server, name string, qtype uint16) (*dns.Msg, error) {
	m := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype)
	m.SetEdns0(1232, false)
	c := dns.Client{Net: network, Timeout: dnsTimeout, UDPSize: 1232}
	r, _, err := c.Exchange(m, server)
	return r, err
}
