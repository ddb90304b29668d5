package mail

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
	"authd/zone"
)

const (
	cachingResolverAddress = "192.0.2.101"
	// The guide's mail servers send from these addresses.
	sharedAddress, dedicatedAddress = "192.0.2.25", "203.0.113.25"
	// Mail to slowRecipient stays in the queue until the test releases it.
	slowRecipient = "slow@receiver.example"
)

// TestPoolMoveWithPostfix follows the guide's move between pools for a delegated and a CNAME
// customer. At each address, one Postfix signs with the milter and another with OpenDKIM's key
// files. After each step, pyspf and dkimpy judge new mail through a caching Unbound and one without
// a cache. The long size also leaves out each wait.
func TestPoolMoveWithPostfix(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/lib/python3/dist-packages/spf.py")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	m := startPoolMoveLab(l)
	if harm := m.move("dedicated", ""); harm != "" {
		t.Errorf("following the guide did harm:\n%s", harm)
	}
	for i, wait := range []string{"Wait", "Wait until _ has delivered its queue"}[:testenv.Size(0, 2)] {
		harm := m.move(fmt.Sprint("hasty", i), wait)
		if !strings.Contains(harm, "SPF is softfail") {
			t.Errorf("harm without the step %q = %q, want SPF to fail", wait, harm)
		}
		t.Logf("without the step %q:\n%s", wait, harm)
	}

	// The guide's other way into a pool is a domain below a delegated one, without a DNS edit.
	const nested = "news.send.shop0.test"
	m.CLI("domain", "add", nested, "--tenant", "acme", "--pool", "dedicated", "--mode", "delegated", "--wait")
	m.WaitForActiveKey(nested)
	m.Eventually(testbed.Timeout, nested+" to be ready", func() error {
		if out, err := m.TryCLI(1, "domain", "verify", nested); err != nil {
			return errors.New(out)
		}
		return nil
	})
}

type poolMoveLab struct {
	*mailLab
	resolver      *testnet.Unbound
	servers       map[string][]*testbed.MailHost // by sending address
	addressOfPool map[string]string              // where the application sends; sharedAddress by default
	firstAnswers  map[*mailCustomer]api.Sender
	queued        []movedMessage
	numMessages   int
	harm          string
}

// A movedMessage is the input of judgeMovedMailScript.
type movedMessage struct {
	ID, Domain, LinkHost   string
	Client, MailFrom, Text string // as the receiver saw them
}

func startPoolMoveLab(l *testnet.Lab) *poolMoveLab {
	m := &poolMoveLab{
		mailLab: startMailLab(l, newMailCustomers(1)[:2], func(*mailLab) []*testbed.MailHost { return nil }),
		servers: map[string][]*testbed.MailHost{},
	}
	for _, address := range []string{sharedAddress, dedicatedAddress, cachingResolverAddress, strangerAddress} {
		m.Run("ip", "addr", "add", address+"/32", "dev", "lo")
	}
	m.CLI("pool", "set", "default", "--spf", "ip4:"+sharedAddress, "--tracking", "192.0.2.80")
	for _, c := range m.customers {
		m.VerifyDomain(c.domainID, api.DomainVerified)
	}
	for i, address := range []string{sharedAddress, dedicatedAddress} {
		m.servers[address] = []*testbed.MailHost{
			testbed.StartMailHost(m.Cluster, "milter", fmt.Sprint("127.0.0.", 51+i)),
			testbed.StartMailHost(m.Cluster, "opendkim", fmt.Sprint("127.0.0.", 53+i)),
		}
		for _, h := range m.servers[address] {
			h.Shell("postconf smtp_bind_address=" + address +
				" 'smtpd_recipient_restrictions=check_recipient_access inline:{" + slowRecipient + "=HOLD}'")
			h.RestartPostfix()
		}
	}
	receiveBounces(m.mxHost())
	m.CLI("record", "set", "mx1.p-dns.test", "A", m.mxHost().Address)
	dir := filepath.Dir(m.WriteFile("caching/root.hints", testbed.RootHints))
	m.resolver = (&testnet.Lab{T: l.T, Dir: dir}).StartUnbound(cachingResolverAddress, testbed.RootHints, "")
	return m
}

func (m *poolMoveLab) mxHost() *testbed.MailHost { return m.servers[sharedAddress][0] }

// move moves the customers from the default pool to a new one, without the step whose action is
// omit. It returns what went wrong.
func (m *poolMoveLab) move(pool, omit string) (harm string) {
	guide := guidetest.Read(m.T, "../../..", "dedicated", pool, "set shop ", "set acme ")
	m.runCommands(append(guide.Preparations(), []string{"domain", "set", "shop.example", "--pool", "default"}))
	m.wait(2 * time.Hour)
	m.addressOfPool = map[string]string{}
	m.firstAnswers = map[*mailCustomer]api.Sender{}
	m.harm = ""
	m.sendAndJudge()

	for _, step := range guide.Steps("Give a customer a dedicated address") {
		switch step.Action {
		case omit:
			continue
		case "Wait":
			m.wait(step.Wait)
		case "Send the mail of _ through _":
			m.addressOfPool[step.Names[0]] = step.Names[1]
		case "Wait until _ has delivered its queue":
			m.deliverQueue(step.Names[0])
		default:
			if len(step.Commands) == 0 {
				m.Fatalf("unknown step %q", step.Text)
			}
			m.runCommands(step.Commands)
		}
		m.sendAndJudge()
	}
	m.deliverQueue(sharedAddress)
	for _, c := range m.customers {
		if a := m.ask(c); m.addressOfPool[*a.Pool] != dedicatedAddress || omit == "" && a.ReturnPathDomain == nil {
			m.Errorf("%s has pool %s and return path %v, want the new server and a return path",
				c.fromDomain, *a.Pool, a.ReturnPathDomain)
		}
	}
	return m.harm
}

// runCommands runs the guide's commands, and those about its domain for each customer.
func (m *poolMoveLab) runCommands(commands [][]string) {
	for _, args := range commands {
		args = append(args, "--wait")
		i := slices.Index(args, "shop.example")
		if i < 0 {
			m.CLI(args...)
			continue
		}
		for _, c := range m.customers {
			args[i] = c.signingDomain
			m.CLI(args...)
		}
	}
}

// wait skips time. Unbound's clock cannot follow, so it forgets all records if those of a pool
// would have expired, and otherwise none.
func (m *poolMoveLab) wait(d time.Duration) {
	m.SkipTime(d)
	if d < zone.TTLMail*time.Second {
		return
	}
	if err := m.resolver.FlushZone("test."); err != nil {
		m.Fatal(err)
	}
	for _, c := range m.customers {
		m.Eventually(testbed.Timeout, "the hosts of "+c.fromDomain, func() error {
			var a api.Sender
			m.Request(1, "GET", "/v1/tenants/acme/senders/"+c.fromDomain, nil, &a)
			if a.ReturnPathDomain == nil || a.TrackingDomain == nil {
				return fmt.Errorf("answer = %+v", a)
			}
			return nil
		})
		m.VerifyDomain(c.domainID, api.DomainVerified) // as the hourly check would
	}
}

func (m *poolMoveLab) ask(c *mailCustomer) (a api.Sender) {
	var d api.Domain
	m.Request(1, "GET", "/v1/domains/"+c.domainID, nil, &d)
	m.Request(1, "GET", "/v1/tenants/acme/senders/"+c.fromDomain, nil, &a)
	if a.Action != api.ActionSend || d.NeedsRepair {
		m.Fatalf("%s: action = %s, needs_repair = %t: %+v", c.fromDomain, a.Action, d.NeedsRepair, d.Problems)
	}
	return a
}

// sendAndJudge sends each customer's mail as the sender request says, and also with the first
// return path, as a client with a fixed MAIL FROM does. The old servers queue a copy of each message.
func (m *poolMoveLab) sendAndJudge() {
	var sent []movedMessage
	for _, c := range m.customers {
		a := m.ask(c)
		first := cmp.Or(m.firstAnswers[c], a)
		m.firstAnswers[c] = first
		address := cmp.Or(m.addressOfPool[*a.Pool], sharedAddress)
		returnPath := cmp.Or(a.ReturnPathDomain, new("bounces.p-dns.test"))
		for _, host := range slices.Compact([]string{*returnPath, *first.ReturnPathDomain}) {
			for _, h := range m.servers[address] {
				sent = append(sent, m.send(h, c, host, testbed.Recipient))
				if address == sharedAddress {
					m.queued = append(m.queued, m.send(h, c, host, slowRecipient))
				}
			}
		}
	}
	m.judge(sent)
}

// send submits a message. It retries, because the server defers mail until it has the key.
func (m *poolMoveLab) send(h *testbed.MailHost, c *mailCustomer, returnPath, to string) movedMessage {
	m.numMessages++
	id := fmt.Sprintf("<%d@%s.test>", m.numMessages, h.Software)
	e := envelope{
		client:   testbed.RemoteClient,
		from:     "news@" + c.fromDomain,
		mailFrom: fmt.Sprintf("mailer-b+%d@%s", m.numMessages, returnPath),
		to:       []string{to},
	}
	m.Eventually(testbed.Timeout, h.Software+" to accept mail from "+c.fromDomain, func() error {
		_, err := trySubmit(h, e, id)
		if testbed.IsRejection(err) {
			return errors.Join(err, testnet.ErrStopWaiting)
		}
		return err
	})
	return movedMessage{ID: id, Domain: c.signingDomain, LinkHost: *m.firstAnswers[c].TrackingDomain}
}

// deliverQueue releases the queued mail, which the receiver judges, and then bounces.
func (m *poolMoveLab) deliverQueue(address string) {
	for _, h := range m.servers[address] {
		h.Shell("postsuper -H ALL; postqueue -f")
		h.WaitForEmptyQueue()
	}
	m.judge(m.queued)
	for _, q := range m.queued {
		submit(m.mxHost(), envelope{client: strangerAddress, to: []string{q.MailFrom}}, q.ID)
	}
	m.mxHost().WaitForEmptyQueue()
	for _, q := range m.queued {
		if len(storedBounces(m.mxHost(), q.ID)) == 0 {
			m.harm += "the bounce to " + q.MailFrom + " is lost\n"
		}
	}
	m.queued = nil
}

// judgeMovedMailScript prints what is wrong with the messages on its input. Its arguments are the
// address that bounces must reach, and the resolvers.
const judgeMovedMailScript = `
import functools, json, sys, dkim, dns.resolver, spf
messages = json.load(sys.stdin) or []
for server in sys.argv[2:]:
    resolver = dns.resolver.default_resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers = [server]
    lookup = functools.cache(lambda name, kind: resolver.resolve(name, kind, lifetime=120)[0])
    txt = lambda name, timeout=None: b"".join(lookup(name.decode(), "TXT").strings)
    check_spf = functools.cache(lambda ip, host: spf.check2(ip, "b@" + host, "mx.test", querytime=120)[0])
    for m in messages:
        host = m["MailFrom"].split("@")[1]
        message = dkim.DKIM(m["Text"].encode())
        for what, got, want in [
            ("SPF", check_spf(m["Client"], host), "pass"),
            ("the signer", message.verify(dnsfunc=txt) and message.domain.decode(), m["Domain"]),
            ("the MX host", lookup(lookup(host, "MX").exchange, "A").address, sys.argv[1]),
            ("the link host", lookup(m["LinkHost"], "A").address, "192.0.2.80"),
        ]:
            if got != want:
                print(f"{m['ID']} from {m['Client']} and {host}, at {server}: {what} is {got}, want {want}")
`

// judge waits for the messages, completes them, and adds the receivers' complaints to m.harm.
func (m *poolMoveLab) judge(messages []movedMessage) {
	for i, message := range messages {
		if err := m.inbox.WaitFor(message.ID); err != nil {
			m.Fatal(err)
		}
		r, _ := m.inbox.Lookup(message.ID)
		messages[i].Client = r.Client
		messages[i].MailFrom = r.MailFrom
		messages[i].Text = string(r.Text)
	}
	input, err := json.Marshal(messages)
	if err != nil {
		m.Fatal(err)
	}
	cold, _, _ := strings.Cut(testbed.ResolverAddress, ":")
	cmd := exec.Command(debianPython, "-c", judgeMovedMailScript, m.mxHost().Address, cachingResolverAddress, cold)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		m.Fatalf("judge mail: %v", err)
	}
	m.harm += string(out)
}
