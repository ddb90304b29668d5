package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// mailCustomer sends mail from a name, and has a domain here that signs it.
type mailCustomer struct {
	from, domain, mode string
	rotate             []string // how its key is replaced: options of "authd rotate"
	id                 string
}

// waysToRotate are those of "authd rotate".
var waysToRotate = [][]string{
	{"--reason", "planned"},
	{"--emergency", "--reason", "lab", "--old", "retire"},
	{"--emergency", "--reason", "lab", "--old", "revoke"},
	{"--emergency", "--reason", "lab", "--old", "revoke_when_switched"},
}

// mailCustomers are some for each way to rotate, in both modes.
func mailCustomers(rounds int) (all []*mailCustomer) {
	for i := range rounds * len(waysToRotate) {
		c := &mailCustomer{from: fmt.Sprintf("shop%d.test", i), mode: "cname", rotate: waysToRotate[i%len(waysToRotate)]}
		c.domain = c.from
		if (i+i/len(waysToRotate))%2 == 0 {
			c.domain, c.mode = "send."+c.from, "delegated"
		}
		all = append(all, c)
	}
	return all
}

// mailLab is a platform with four mail servers, each configured as docs/signing.md says.
type mailLab struct {
	*world
	inbox     *inbox
	customers []*mailCustomer
	senders   []*sender
	took      map[string][]time.Duration // from "authd rotate" to the first message with the next key
	revoked   map[string]bool            // keys whose end did not wait for the mail servers: "selector.domain"

	team, teamID string // a domain of another tenant, below a customer's name
}

// TestMailIsAlwaysSigned sends mail through the agent's milter and Debian's rspamd, OpenDKIM and Exim while customers come, keys change,
// and nodes are away. No message arrives without a signature that another implementation verifies.
//
//	AUTHD_LAB_MAIL=5000 go test ./internal/e2e -run MailIsAlwaysSigned -v -timeout 1h
func TestMailIsAlwaysSigned(t *testing.T) {
	if !requirePython(t) || !requireMailServers(t) {
		return
	}
	l := enterLab(t)
	if l == nil {
		return
	}
	messages, _ := strconv.Atoi(os.Getenv("AUTHD_LAB_MAIL")) // otherwise few
	m := startMailLab(l, mailCustomers(1+messages/500), (*mailLab).allMailServers)
	m.waitsForDNS(m.customers[0])
	m.strangers()
	for _, c := range m.customers {
		m.verifyDomain(c.id, "verified")
		m.all(func(s *sender) error { return s.send(c.from) })
	}
	m.checks()
	m.suspends()
	m.replacesTokens() // the old tokens hold up no emergency
	m.nextKeysReady(3 * time.Hour)
	for _, c := range m.customers {
		m.rotates(c)
	}
	m.kill(1)
	m.everybodySends()
	for m.sent() < messages {
		m.everybodySends()
	}
	m.allAway()
	m.holdEnds()
	m.damagesKeys()
	m.loseTokens()
	m.judge()
}

// startMailLab starts the platform and some mail servers. The customers exist, and their records are in their DNS, but nobody has checked
// them yet.
func startMailLab(l *lab, customers []*mailCustomer, start func(*mailLab) []*mailHost) *mailLab {
	l.Helper()
	var names []string
	for _, c := range customers {
		names = append(names, strings.TrimSuffix(c.from, ".test"))
	}
	l.Setenv("AUTHD_LAB_PRIMES", l.write("primes", primes(l, 10+len(customers))))
	l.Setenv("AUTHD_LAB_CLOCK", filepath.Join(l.dir, "clock"))
	m := &mailLab{world: startWorld(l.startDev(l.build("lab")), names...), customers: customers, took: map[string][]time.Duration{}, revoked: map[string]bool{}}
	m.unbound(rootHints, "cache-max-ttl: 0", "cache-max-negative-ttl: 0", "infra-host-ttl: 2")
	m.serveWithResolver()
	m.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)

	m.must("pool", "set", "default", "--algorithm", "rsa2048,ed25519")
	m.inbox = l.startInbox()
	l.run("ip", "addr", "add", elsewhere+"/32", "dev", "lo")
	for _, h := range start(m) {
		m.senders = append(m.senders, &sender{mailHost: h, inbox: m.inbox})
	}

	records := map[string]string{}
	for _, c := range customers {
		d := m.add(c.domain, c.mode)
		c.id, records[c.from+"."] = d.ID, d.customerRecords()
	}
	records[customers[1].from+"."] += m.addTeam(customers[1].from)
	m.customerZones(records)
	return m
}

// allMailServers starts those of docs/signing.md.
func (m *mailLab) allMailServers() []*mailHost {
	m.Helper()
	exim := m.newMailHost("exim", "127.0.0.53", "Debian-exim")
	exim.startExim()
	return append(m.allMilters(), exim)
}

// allMilters starts Postfix with each of its milters.
func (m *mailLab) allMilters() []*mailHost {
	m.Helper()
	rspamd := m.newMailHost("rspamd", "127.0.0.51", "authd-dns-agent", "_rspamd", "postfix", "postdrop")
	rspamd.startRspamd()
	opendkim := m.newMailHost("opendkim", "127.0.0.52", "opendkim", "postfix", "postdrop")
	opendkim.startOpenDKIM()
	return append([]*mailHost{rspamd, opendkim}, m.postfixAlone()...)
}

// postfixAlone starts Postfix, whose mail the agent signs itself.
func (m *mailLab) postfixAlone() []*mailHost {
	m.Helper()
	milter := m.newMailHost("milter", "127.0.0.54", "authd-dns-agent", "postfix", "postdrop")
	milter.startMilter()
	return []*mailHost{milter}
}

// all does something with each mail server at the same time.
func (m *mailLab) all(do func(s *sender) error) {
	m.Helper()
	failed := make([]error, len(m.senders))
	var done sync.WaitGroup
	for i, s := range m.senders {
		done.Go(func() { failed[i] = do(s) })
	}
	done.Wait()
	for i, err := range failed {
		if err != nil {
			m.Errorf("%s: %v", m.senders[i].name, err)
		}
	}
	if m.Failed() {
		m.FailNow()
	}
}

// everybodySends sends one message of each customer through each mail server.
func (m *mailLab) everybodySends() {
	m.Helper()
	for _, c := range m.customers {
		m.all(func(s *sender) error { return s.send(c.from) })
	}
}

// sent counts the messages.
func (m *mailLab) sent() (n int) {
	for _, s := range m.senders {
		n += len(s.sent)
	}
	return n
}

// waitsForDNS sends mail of a customer whose records nobody has seen. All mail servers delay it.
func (m *mailLab) waitsForDNS(c *mailCustomer) {
	m.Helper()
	m.eventually(labStart, "mail servers that answer", func() error {
		for _, s := range m.senders {
			if err := s.try(c.from); !isLater(err) {
				return fmt.Errorf("%s says %v", s.name, err)
			}
		}
		return nil
	})
}

// nextKeysReady lets the time pass after which all receivers can see the next keys. passed is how long that is since the
// lab began.
func (m *mailLab) nextKeysReady(passed time.Duration) {
	m.Helper()
	for _, c := range m.customers {
		m.eventually(labSettle, "the next key of "+c.domain, func() error {
			for _, k := range m.domain(2, c.domain).Keys {
				if k.Stage == "standby" && k.ReadyAt != "" {
					return nil
				}
			}
			return errors.New("no node is known to answer it")
		})
	}
	m.passes(passed)
}

// passes sets how much time has passed since the lab began, for all nodes.
func (m *mailLab) passes(passed time.Duration) {
	m.Helper()
	m.write("clock", fmt.Sprint(int(passed.Seconds())))
}

// rotates replaces a customer's key while mail is sent, and notes when each mail server signs with the next one.
func (m *mailLab) rotates(c *mailCustomer) {
	m.Helper()
	before := m.inbox.keysOf(c.from)
	for key := range before {
		m.revoked[key] = slices.Contains(c.rotate, "revoke")
	}
	var began time.Time
	var rotating sync.WaitGroup
	rotating.Go(func() {
		time.Sleep(100 * time.Millisecond) // mail flows
		for end := time.Now().Add(labSettle); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			began = time.Now()
			said, err := m.cli(2, append([]string{"rotate", c.domain}, c.rotate...)...)
			m.Logf("%s %v: %v\n%s", c.domain, c.rotate, err, said)
			if err == nil {
				return
			} // otherwise the nodes have not noticed yet that time has passed
		}
	})
	changed := make([]time.Time, len(m.senders))
	m.all(func(s *sender) (err error) {
		changed[slices.Index(m.senders, s)], err = s.until(c.from, func(r received) bool {
			return slices.ContainsFunc(r.keys, func(key string) bool { return !before[key] })
		})
		return err
	})
	rotating.Wait()
	for i, s := range m.senders {
		m.took[s.name] = append(m.took[s.name], changed[i].Sub(began))
	}
	if !slices.Contains(c.rotate, "revoke_when_switched") {
		return
	}
	m.eventually(labSettle, "the old key revoked, because all mail servers have the next one", func() error {
		for _, k := range m.domain(2, c.domain).Keys {
			if before[k.Selector+"."+c.domain] && k.Stage != "revoked" {
				return fmt.Errorf("%s is %s", k.Selector, k.Stage)
			}
		}
		return nil
	})
}

// allAway kills all nodes. Mail is signed with the keys that the agents have, also from a name that nobody used before.
func (m *mailLab) allAway() {
	m.Helper()
	m.killAll(2, 3)
	m.everybodySends()
	m.all(func(s *sender) error { return s.try("new." + m.customers[1].from) })
	m.all(func(s *sender) error { return s.says("stranger.test", isLater) }) // this customer may be new
	for i := 1; i <= labNodes; i++ {
		m.serve(i)
	}
}

// signatures is how many each mail server adds: OpenDKIM signs with RSA alone, the others with Ed25519 too.
var signatures = map[string]int{"rspamd": 2, "opendkim": 1, "exim": 2, "milter": 2}

// judge waits for all messages, and says what was wrong with them.
func (m *mailLab) judge() {
	m.Helper()
	for _, s := range m.senders {
		for _, id := range s.sent {
			m.eventually(labSettle, "the message "+id, func() error {
				if _, ok := m.inbox.find(id); !ok {
					return errors.New("it has not arrived")
				}
				return nil
			})
		}
	}
	m.inbox.judging.Wait()
	for _, s := range m.senders {
		for _, id := range s.never {
			if r, ok := m.inbox.find(id); ok {
				m.Errorf("%s of a suspended tenant arrived, signed with %v", id, r.keys)
			}
		}
	}
	var table strings.Builder
	fmt.Fprintf(&table, "| Mail server | Messages | Unsigned or invalid | Signed with a key just revoked | Delayed | Next key: median | Longest |\n|---|---|---|---|---|---|---|\n")
	for _, s := range m.senders {
		bad, revoked := 0, 0
		for _, id := range s.sent {
			r, _ := m.inbox.find(id)
			switch {
			case r.err == nil && len(r.keys) != signatures[s.name]:
				bad++
				m.Errorf("%s is signed with %v", id, r.keys)
			case r.err == nil:
			case m.justRevoked(r):
				revoked++
			default:
				bad++
				m.Errorf("%s, signed with %v: %v", id, r.keys, r.err)
			}
		}
		if last, _ := m.inbox.find(s.sent[len(s.sent)-1]); len(last.keys) == 1 { // the second verifier knows RSA alone
			if err := m.verify(s.name, last.text); err != nil {
				m.Error(err)
			}
		}
		took := m.took[s.name]
		slices.Sort(took)
		fmt.Fprintf(&table, "| %s | %d | %d | %d | %d | %.2f s | %.2f s |\n", s.name, len(s.sent), bad, revoked, s.delayed, took[len(took)/2].Seconds(), took[len(took)-1].Seconds())
	}
	m.Logf("%d messages, %d rotations\n%s", m.sent(), len(m.customers), table.String())
}

// justRevoked says whether a message was signed with a key in the moment after an operator had revoked it, without waiting
// for the mail servers. Receivers that had the key in their caches accept it. The inbox has no cache.
func (m *mailLab) justRevoked(r received) bool {
	return len(r.keys) > 0 && m.revoked[r.keys[0]] && strings.HasSuffix(r.err.Error(), "key revoked")
}
