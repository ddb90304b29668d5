package mail

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestMistakesStopOnlyFailingMail has each customer in testdata/mistakes.txt edit their DNS, and
// then undo that, first with requested checks and then with scheduled ones. After each step, mail
// goes through Postfix and the milter to a receiver, which consists of Unbound, dkimpy and pyspf.
//
// The milter must sign every message. The sender request must approve exactly the mail whose
// aligned signature verifies, and a customer whose signature fails must be told.
func TestMistakesStopOnlyFailingMail(t *testing.T) {
	testnet.RequirePrograms(t, "nft", "/usr/lib/python3/dist-packages/spf.py")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	m := startMistakeLab(l, readMistakes(l, testenv.IsLong()))
	m.judge(mistakeStep{name: "at first"}, m.rows)

	var together, alone []*mistake
	for _, r := range m.rows {
		if r.edit == "break-resolver" {
			alone = append(alone, r)
		} else {
			together = append(together, r)
		}
	}
	for _, rows := range [][]*mistake{together, alone} {
		m.publish(rows, true)
		m.requestChecks(rows)
		m.awaitInnerDomains(rows)
		m.judge(mistakeStep{name: "after the edit", isEdited: true}, rows)
		m.publish(rows, false)
		m.requestChecks(rows)
		m.awaitInnerDomains(rows)
		m.judge(mistakeStep{name: "after the repair"}, rows)
	}
	if l.Failed() {
		return
	}

	// One check sees a failure, and the next confirms it, but at most 20 failures an hour.
	m.publish(together, true)
	for range 2 + len(together)/20 {
		m.awaitScheduledChecks(time.Hour)
	}
	m.judge(mistakeStep{name: "hours after the edit", isEdited: true, isScheduled: true}, together)
	m.awaitScheduledChecks(24 * time.Hour)
	m.judge(mistakeStep{name: "a day after the edit", isEdited: true, isScheduled: true, isSecondDay: true}, together)
	m.publish(together, false)
	m.awaitScheduledChecks(time.Hour)
	m.judge(mistakeStep{name: "an hour after the repair", isScheduled: true}, together)

	m.publish(alone, true)
	m.awaitScheduledChecks(time.Hour)
	m.awaitScheduledChecks(time.Hour)
	m.judge(mistakeStep{name: "hours after the edit", isEdited: true, isScheduled: true}, alone)
}

// A mistake is a row of testdata/mistakes.txt, with what the test knows about that customer.
type mistake struct {
	name, before, edit string
	wantVerdict        string // of the receiver, after the edit
	exception          string // "silent", "unowned" or ""

	from     string            // the domain of the From address
	domains  []string          // IDs; the customer has records for the first, and the last signs
	servers  [2]string         // the addresses of the customer's name servers
	backends [2]*testbed.Relay // what answers there
	good     customerDNS
	current  customerDNS

	bounceHost string // the last that authd offered
	message    []byte // the last that the milter signed
}

func (r *mistake) apex() string { return r.name + ".test." }

// A customerDNS is the state of one customer's DNS.
type customerDNS struct {
	records        string    // with a label before each that authd asked for
	ttl            int       // in seconds, or 0 if answers expire between two steps
	servers        [2]string // how each name server behaves; the second may be ""
	hasDS          bool
	isExpired      bool
	breaksResolver bool // the nodes' second resolver is broken
}

// readMistakes returns the rows with a star, or all rows.
func readMistakes(l *testnet.Lab, all bool) (rows []*mistake) {
	l.Helper()
	text, err := os.ReadFile("../../../testdata/mistakes.txt")
	if err != nil {
		l.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if line[0] == '#' || line[0] != '*' && !all {
			continue
		}
		columns := strings.Split(line[1:], "|")
		if len(columns) != 4 {
			l.Fatalf("got %d columns, want 4: %s", len(columns), line)
		}
		for i := range columns {
			columns[i] = strings.TrimSpace(columns[i])
		}
		r := &mistake{name: columns[0], before: columns[1], edit: columns[2]}
		r.wantVerdict, r.exception, _ = strings.Cut(columns[3], " ")
		rows = append(rows, r)
	}
	return rows
}

// These are the addresses of the servers in a mistakeLab.
const (
	mistakeTLDAddress      = "192.0.2.40"
	currentZonesAddress    = "192.0.2.41"
	signedZonesAddress     = "192.0.2.42"
	staleZonesAddress      = "192.0.2.43"
	vendorZonesAddress     = "192.0.2.44"
	receiverAddress        = "192.0.2.101" // the receiver's resolver
	secondResolverAddress  = "192.0.2.102" // the nodes' second resolver, which is a relay
	brokenResolverAddress  = "192.0.2.103"
	firstCustomerNSAddress = 110 // the last byte; each row has two addresses
)

// A mistakeLab is a mail platform whose customers each have their own name servers. The top-level
// domain test is signed, and all resolvers validate.
type mistakeLab struct {
	*testbed.Internet
	rows                 []*mistake
	sender               *mailSender
	tld, current, signed *testnet.Knot
	resolver, receiver   *testnet.Unbound
	secondResolver       *testbed.Relay
}

// startMistakeLab returns once all customers have signed up and can send.
func startMistakeLab(l *testnet.Lab, rows []*mistake) *mistakeLab {
	l.Helper()
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_CLOCK", l.WriteFile("clock", "0"))
	m := &mistakeLab{Internet: testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab"))), rows: rows}
	m.startResolvers()
	m.RestartWithResolver(secondResolverAddress + ":53")
	m.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)

	zones, vendorZones := map[string]string{}, map[string]string{}
	for i, r := range rows {
		for j := range r.servers {
			r.servers[j] = fmt.Sprintf("192.0.2.%d", firstCustomerNSAddress+2*i+j)
			r.backends[j] = testbed.StartRelay(m.Lab, currentZonesAddress+":53", r.servers[j])
		}
		m.signUp(r)
		zones[r.apex()] = r.zoneFile()
		if strings.Contains(r.edit, "{vendor}") {
			vendorZones["send."+r.apex()] = "@ NS old." + r.apex() + "\n"
			vendorZones["_domainkey."+r.apex()] = "@ NS old." + r.apex() + "\n"
		}
	}
	m.current = l.StartKnot("current", []string{currentZonesAddress}, zones)
	l.StartKnot("stale", []string{staleZonesAddress}, zones)
	l.StartKnot("vendor", []string{vendorZonesAddress}, vendorZones)
	signedZones := map[string]string{}
	var apexes []string
	for _, r := range rows {
		if r.isEverSigned() {
			signedZones[r.apex()] = r.zoneFile()
			apexes = append(apexes, r.apex())
		}
	}
	m.signed = l.StartKnot("signed", []string{signedZonesAddress}, signedZones, apexes...)
	m.publish(rows, false)
	if err := m.resolver.FlushZone("."); err != nil { // the nodes have asked for zones that did not exist yet
		m.Fatal(err)
	}

	inbox := testbed.StartInbox(l, testbed.InboxAddress) // see [mistakeLab.receive]
	host := testbed.StartMailHost(m.Cluster, "milter", "127.0.0.54")
	m.sender = &mailSender{MailHost: host, inbox: inbox}

	m.requestChecks(rows)
	for _, r := range rows {
		if r.before == "inner" {
			r.from = "news.send." + r.from
			r.domains = append(r.domains, m.addDomainOf(r, "delegated").ID)
			m.VerifyDomain(r.domains[1], api.DomainVerified)
		}
	}
	skipTimeAndWait(m.Cluster, 10*time.Minute) // the first key in a signed zone waits for cached denials
	for _, r := range rows {
		m.Eventually(testbed.Timeout, r.name+" to send", func() error {
			if s := m.getSender(r); s.Action != api.ActionSend || s.ReturnPathDomain == nil {
				return fmt.Errorf("sender = %+v, problem = %+v", s, s.Problem)
			}
			return nil
		})
		m.WaitForStandby(r.domains[len(r.domains)-1])
		m.labelActiveKey(r)
	}
	return m
}

// labelActiveKey gives the label "dkim1:" to the record of the active key. A new domain may begin
// to sign with either selector, but testdata/mistakes.txt uses that label for the one that signs.
func (m *mistakeLab) labelActiveKey(r *mistake) {
	m.Helper()
	active := m.KeysInStage(1, r.domains[len(r.domains)-1], api.KeyActive)[0]
	if strings.Contains(r.good.records, "dkim2: "+active.Selector+".") {
		r.good.records = strings.NewReplacer("dkim1:", "dkim2:", "dkim2:", "dkim1:").Replace(r.good.records)
		r.current = r.good
	}
}

// startResolvers starts the signed top-level domain, and the resolvers that trust its key.
func (m *mistakeLab) startResolvers() {
	m.Helper()
	m.tld = m.StartKnot("signed-tld", []string{mistakeTLDAddress},
		map[string]string{"test.": m.tldZoneFile()}, "test.")
	m.TLDs[0].Forward(mistakeTLDAddress + ":53")
	anchor := m.zoneKey(mistakeTLDAddress, "test.").String()
	start := func(address, anchor string, extra ...string) *testnet.Unbound {
		own := &testnet.Lab{T: m.T, Dir: filepath.Dir(m.WriteFile(address+"/root.hints", ""))}
		return own.StartUnbound(address, testbed.RootHints, anchor, append(extra, "outgoing-interface: "+address)...)
	}
	host, _, _ := net.SplitHostPort(testbed.ResolverAddress)
	m.resolver = start(host, anchor)
	m.receiver = start(receiverAddress, anchor, "cache-max-ttl: 0", "cache-max-negative-ttl: 0")
	start(brokenResolverAddress, ". DS 1 13 2 "+unmatchedDigest)
	m.secondResolver = testbed.StartRelay(m.Lab, testbed.ResolverAddress, secondResolverAddress)
}

// unmatchedDigest is the digest of a DS record that matches no key.
const unmatchedDigest = "0000000000000000000000000000000000000000000000000000000000000000"

// zoneKey returns the only key of a zone that the server at address signs.
func (m *mistakeLab) zoneKey(address, apex string) *dns.DNSKEY {
	m.Helper()
	reply, err := testnet.Query(address+":53", apex, dns.TypeDNSKEY)
	if err != nil || len(reply.Answer) != 1 {
		m.Fatalf("DNSKEY of %s = %v, %v; want one record", apex, reply, err)
	}
	return reply.Answer[0].(*dns.DNSKEY)
}

// signUp adds the tenant and the domain of r, and sets r.good to a zone with the required records.
func (m *mistakeLab) signUp(r *mistake) {
	m.Helper()
	r.from = r.name + ".test"
	m.Request(1, "POST", "/v1/tenants", map[string]any{"id": r.name}, nil)
	mode := "cname"
	if strings.HasPrefix(r.name, "ns-") {
		mode = "delegated"
	}
	d := m.addDomainOf(r, mode)
	r.domains = []string{d.ID}
	z := customerDNS{records: "@ MX 10 ns1\n_dmarc TXT \"v=DMARC1; p=reject\"\n", servers: [2]string{"current"}}
	counts := map[api.RecordPurpose]int{}
	for _, record := range d.Records {
		counts[record.Purpose]++
		z.records += fmt.Sprintf("%s%d: %s %s %s\n",
			record.Purpose, counts[record.Purpose], dns.Fqdn(record.Name), record.Type, dns.Fqdn(record.Value))
	}
	r.good = m.runCommands(z, r.before)
	r.current = r.good
}

func (m *mistakeLab) addDomainOf(r *mistake, mode string) (d api.Domain) {
	m.Helper()
	request := map[string]any{"tenant": r.name, "from": r.from, "mode": mode}
	m.Request(1, "POST", "/v1/domains?wait=propagated", request, &d)
	return d
}

// runCommands returns z after the commands in a column of the table.
func (m *mistakeLab) runCommands(z customerDNS, commands string) customerDNS {
	m.Helper()
	commands = strings.NewReplacer("{lame}", mistakeTLDAddress, "{vendor}", vendorZonesAddress,
		"{digest}", unmatchedDigest, `\n`, "\n").Replace(commands)
	for command := range strings.SplitSeq(commands, " && ") {
		old := z
		verb, arg, _ := strings.Cut(command, " ")
		switch verb {
		case "", "inner":
			continue
		case "add":
			z.records += arg + "\n"
		case "delete":
			z.records = regexp.MustCompile(".*"+arg+".*\n").ReplaceAllString(z.records, "")
		case "replace":
			pattern, text, _ := strings.Cut(arg, " => ")
			z.records = regexp.MustCompile("(?m)"+pattern).ReplaceAllString(z.records, text)
		case "flatten":
			z.records = regexp.MustCompile(".*"+arg+".*\n").ReplaceAllStringFunc(z.records, m.flatten)
		case "policy":
			z.records = strings.Replace(z.records, "p=reject", "p=reject; "+arg, 1)
		case "ttl":
			z.ttl, _ = strconv.Atoi(arg)
		case "ns1":
			z.servers[0] = arg
		case "ns2":
			z.servers[1] = arg
		case "anchor":
			z.hasDS = true
		case "expire":
			z.isExpired = true
		case "break-resolver":
			z.breaksResolver = true
		}
		if z == old {
			m.Fatalf("the command %q changes nothing in:\n%s", command, z.records)
		}
	}
	return z
}

// flatten returns copies of the records that authd serves at the target of a labeled alias.
func (m *mistakeLab) flatten(line string) (records string) {
	m.Helper()
	fields := strings.Fields(line)
	name, target := fields[1], fields[3]
	for _, qtype := range []uint16{dns.TypeTXT, dns.TypeMX, dns.TypeA} {
		reply, err := testnet.Query(m.DNSAddr(1), target, qtype)
		if err != nil {
			m.Fatal(err)
		}
		for _, rr := range reply.Answer {
			data := strings.TrimPrefix(rr.String(), rr.Header().String())
			records += fmt.Sprintf("%s %s %s\n", name, dns.TypeToString[qtype], data)
		}
	}
	return records
}

func (r *mistake) isEverSigned() bool { return strings.Contains(r.before+r.edit, "signed") }

// delegation returns the records that the customer's zone shares with its parent.
func (r *mistake) delegation() (text string) {
	for i, behavior := range r.good.servers {
		if behavior != "" {
			text += fmt.Sprintf("%[1]s NS ns%[2]d.%[1]s\nns%[2]d.%[1]s A %[3]s\n", r.apex(), i+1, r.servers[i])
		}
	}
	return text
}

var recordLabelPattern = regexp.MustCompile(`(?m)^\w+: `)

// zoneFile returns the customer's current zone.
func (r *mistake) zoneFile() string {
	const shortTTL = 300
	ttl := max(r.current.ttl, shortTTL)
	serial := time.Now().UnixMilli() % (1 << 31)
	return fmt.Sprintf("@ %[1]d SOA ns1 hostmaster %[2]d 3600 600 86400 %[1]d\n$TTL %[1]d\n", ttl, serial) +
		r.delegation() + recordLabelPattern.ReplaceAllString(r.current.records, "")
}

// tldZoneFile returns the zone test, which delegates the platform's zone and those of the customers
// who have signed up.
func (m *mistakeLab) tldZoneFile() string {
	text := "@ NS a.nic\na.nic A 192.0.2.11\n" + testbed.NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"}) +
		testbed.AddressRecords("ns1.p-dns", 31) + testbed.AddressRecords("ns2.p-dns", 32)
	for _, r := range m.rows {
		if r.current.isExpired {
			continue
		}
		text += r.delegation()
		if r.current.hasDS {
			text += m.zoneKey(signedZonesAddress, r.apex()).ToDS(dns.SHA256).String() + "\n"
		}
	}
	return text
}

// publish makes the edits of rows, or undoes them. Answers with short TTLs then expire at the nodes'
// resolver.
func (m *mistakeLab) publish(rows []*mistake, isEdited bool) {
	m.Helper()
	backends := map[string]string{
		"signed":   signedZonesAddress + ":53",
		"stale":    staleZonesAddress + ":53",
		"refusing": vendorZonesAddress + ":53",
		"current":  currentZonesAddress + ":53",
		"blocking": currentZonesAddress + ":53",
		"silent":   currentZonesAddress + ":53",
	}
	resolver, _, _ := net.SplitHostPort(testbed.ResolverAddress)
	firewall := "flush ruleset; add table ip lab; add chain ip lab in { type filter hook input priority 0; }"
	m.secondResolver.Forward(testbed.ResolverAddress)
	var err error
	for _, r := range rows {
		old := r.current
		r.current = r.good
		if isEdited {
			r.current = m.runCommands(r.good, r.edit)
		}
		if r.current.records != old.records {
			err = errors.Join(err, m.current.UpdateZone(r.apex(), r.zoneFile()))
			if r.isEverSigned() {
				err = errors.Join(err, m.signed.UpdateZone(r.apex(), r.zoneFile()))
			}
		}
		for i, behavior := range r.current.servers {
			r.backends[i].Forward(backends[behavior])
			rule := "; add rule ip lab in ip daddr " + r.servers[i] + " th dport 53"
			switch behavior {
			case "silent":
				firewall += rule + " drop"
			case "blocking":
				firewall += fmt.Sprintf("%s ip saddr != { %s, %s } drop", rule, resolver, receiverAddress)
			}
		}
		if r.current.breaksResolver {
			m.secondResolver.Forward(brokenResolverAddress + ":53")
		}
	}
	m.Run("nft", firewall)
	err = errors.Join(err, m.tld.UpdateZone("test.", m.tldZoneFile()),
		m.resolver.FlushServers(), m.receiver.FlushServers(), m.receiver.FlushZone("."))
	for _, r := range rows {
		if r.current.ttl == 0 {
			err = errors.Join(err, m.resolver.FlushZone(r.apex()))
		}
	}
	if err != nil {
		m.Fatal(err)
	}
}

// requestChecks has each customer ask for one check. It repeats a check only if that had no result,
// or found name servers silent that are not, which can happen on a busy machine.
func (m *mistakeLab) requestChecks(rows []*mistake) {
	m.Helper()
	check := func(r *mistake) error {
		reply, err := m.TryRequest(1, "POST", "/v1/domains/"+r.domains[0]+"/verify?wait=propagated", nil)
		if err != nil {
			return err
		}
		var d api.Domain
		if reply.Status != http.StatusOK || json.Unmarshal(reply.Body, &d) != nil {
			return fmt.Errorf("check %s: status %d: %s", r.name, reply.Status, reply.Body)
		}
		answers := !slices.Contains([]string{"silent", "blocking", "refusing"}, r.current.servers[0])
		if answers && (d.HasProblem("nameservers_unreachable") || d.HasProblem("outbound_dns_blocked")) {
			return fmt.Errorf("check %s: problems = %+v", r.name, d.Problems)
		}
		return nil
	}
	m.Eventually(testbed.Timeout, "the requested checks", func() error {
		errs := make([]error, len(rows))
		var g errgroup.Group
		g.SetLimit(8)
		for i, r := range rows {
			g.Go(func() error { errs[i] = check(r); return errs[i] })
		}
		err := g.Wait()
		var failed []*mistake
		for i, r := range rows {
			if errs[i] != nil {
				failed = append(failed, r)
			}
		}
		rows = failed
		return err
	})
}

// awaitInnerDomains waits for the checks that the leader starts when an outer domain changes.
func (m *mistakeLab) awaitInnerDomains(rows []*mistake) {
	m.Helper()
	for _, r := range rows {
		if len(r.domains) == 1 {
			continue
		}
		m.Eventually(testbed.Timeout, "a check of "+r.from, func() error {
			var outer, inner api.Domain
			m.Request(1, "GET", "/v1/domains/"+r.domains[0], nil, &outer)
			m.Request(1, "GET", "/v1/domains/"+r.domains[1], nil, &inner)
			if inner.CanSend != outer.CanSend {
				return fmt.Errorf("can_send = %t, unlike that of %s", inner.CanSend, outer.Name)
			}
			return nil
		})
	}
}

var finishedChecksPattern = regexp.MustCompile(`(?m)^authd_dns_checks_total\{.*\} (\d+)$`)

// awaitScheduledChecks skips time, after which every domain is due, and waits for that many checks.
func (m *mistakeLab) awaitScheduledChecks(d time.Duration) {
	m.Helper()
	count := func() (sum int) {
		for node := 1; node <= testbed.NumNodes; node++ {
			metrics := m.Request(node, "GET", "/metrics", nil, nil).Body
			for _, match := range finishedChecksPattern.FindAllSubmatch(metrics, -1) {
				n, _ := strconv.Atoi(string(match[1]))
				sum += n
			}
		}
		return sum
	}
	want := count()
	for _, r := range m.rows {
		want += len(r.domains)
	}
	m.SkipTime(d + time.Minute)
	skippedAt := time.Now()
	m.Eventually(testbed.Timeout, "the scheduled checks", func() error {
		if got := count(); got < want {
			if time.Since(skippedAt) > time.Minute { // a new leader spreads its checks over an hour
				m.Logf("%d checks are late; skipping another hour", want-got)
				m.SkipTime(time.Hour)
				skippedAt = time.Now()
			}
			time.Sleep(500 * time.Millisecond) // reading all metrics costs more than a check
			return fmt.Errorf("%d checks have not finished", want-got)
		}
		return nil
	})
}

func (m *mistakeLab) getSender(r *mistake) (s api.Sender) {
	m.Helper()
	m.Request(1, "GET", "/v1/tenants/"+r.name+"/senders/"+r.from, nil, &s)
	return s
}

// A mistakeStep is a moment in the story of all rows.
type mistakeStep struct {
	name        string
	isEdited    bool
	isScheduled bool // nobody has requested a check, and hours have passed
	isSecondDay bool
}

// A mailOutcome is what became of one customer's message.
type mailOutcome struct {
	sender  api.Sender
	domain  api.Domain
	refusal error // why the message was not signed
	receiverVerdict
}

// judge sends a message for each row, and reports the rows in which authd disagrees with the
// receiver. The result of a requested check must be right at once. The leader's own checks may be
// postponed on a busy machine, so they get two more hours, far less than the long TTLs in the table.
func (m *mistakeLab) judge(step mistakeStep, rows []*mistake) {
	m.Helper()
	for extraHours := 0; len(rows) > 0; extraHours++ {
		if extraHours > 0 {
			m.awaitScheduledChecks(time.Hour)
		}
		outcomes := make([]mailOutcome, len(rows))
		for i, r := range rows {
			outcomes[i] = m.send(r)
		}
		var again []*mistake
		for i, verdict := range m.receive(rows) {
			r, o := rows[i], &outcomes[i]
			o.receiverVerdict = verdict
			fault := r.findFault(step, o)
			if fault != "" && step.isScheduled && extraHours < 2 {
				m.Logf("%s %s: waiting another hour: %s", r.name, step.name, fault)
				again = append(again, r)
				continue
			}
			summary := fmt.Sprintf("%-26s %s: receiver %s, request %s, %s",
				r.name, step.name, o.DMARC, o.sender.Action, o.domain.Status)
			for _, p := range o.domain.Problems {
				summary += fmt.Sprintf(" %s:%s", p.Severity, p.Code)
			}
			if fault != "" {
				m.Errorf("%s\n%s", summary, fault)
			} else {
				m.Log(summary)
			}
		}
		rows = again
	}
}

// findFault describes what is wrong with o, or returns "".
func (r *mistake) findFault(step mistakeStep, o *mailOutcome) string {
	want, exception := "dkim", ""
	if step.isEdited {
		want, exception = r.wantVerdict, r.exception
	}
	verifies := o.DMARC == "dkim"
	isApproved := o.sender.Action == api.ActionSend
	isAllowed := verifies && exception != "unowned"
	mayHaveNewKey := step.isScheduled && verifies // authd has switched to a key that receivers find
	switch {
	case o.refusal != nil:
		return "a DNS check has stopped the mail server: " + o.refusal.Error()
	case o.DMARC != want && !mayHaveNewKey:
		return "the table expects the receiver to say " + want
	case isAllowed && !isApproved:
		return "false stop: the signature verifies"
	case !isAllowed && isApproved && (exception != "silent" || step.isSecondDay):
		return "false approval"
	case !isAllowed && o.domain.Status != api.StatusNeedsCustomer:
		return "the customer is not told"
	case verifies && o.sender.ReturnPathDomain != nil && o.BounceSPF != "pass":
		return "the result of SPF for the offered bounce host is " + o.BounceSPF
	}
	return ""
}

// send asks authd about a message of r, and submits it whatever the answer is.
func (m *mistakeLab) send(r *mistake) (o mailOutcome) {
	m.Helper()
	// The milter learns of a change later than the node, so the key request has the last word.
	activeSelector := func() string {
		var keys api.VaultSigningReply
		reply, err := m.TryRequest(1, "GET", "/v1/dkim/"+r.from, nil)
		if err != nil {
			m.Fatal(err)
		}
		if json.Unmarshal(reply.Body, &keys) != nil || len(keys.Data.Selectors) == 0 {
			o.refusal = fmt.Errorf("key request: status %d: %s", reply.Status, reply.Body)
			return ""
		}
		return keys.Data.Selectors[0].Selector
	}
	m.Eventually(testbed.Timeout, "the milter to sign for "+r.from, func() error {
		o = mailOutcome{}
		selector := activeSelector()
		o.sender = m.getSender(r)
		m.Request(1, "GET", "/v1/domains/"+r.domains[len(r.domains)-1], nil, &o.domain)
		if o.sender.ReturnPathDomain != nil {
			r.bounceHost = *o.sender.ReturnPathDomain
		}
		if o.refusal != nil {
			return nil
		}
		err := m.sender.composeAndSend(r.from, func(mailFrom string, text []byte) error {
			return testbed.Submit("127.0.0.1", m.sender.SubmissionAddress(), "", mailFrom, text)
		})
		if err != nil {
			return err
		}
		var received testbed.Message
		m.Eventually(testbed.Timeout, "the message to arrive", func() error {
			var ok bool
			ids := m.sender.acceptedMessageIDs
			if received, ok = m.sender.inbox.Lookup(ids[len(ids)-1]); !ok {
				return errors.New("it is not in the inbox")
			}
			return nil
		})
		r.message = received.Text
		isCurrent := slices.Equal(received.KeyNames, []string{selector + "." + o.domain.Name})
		if !isCurrent || activeSelector() != selector {
			return fmt.Errorf("it is signed by %q, but the active key has changed", received.KeyNames)
		}
		return nil
	})
	return o
}

// A receiverVerdict is the result of mistakeReceiverScript for one message.
type receiverVerdict struct {
	DMARC     string // as in the column RECEIVER
	BounceSPF string
}

// receive returns the receiver's verdict on the last message of each row.
func (m *mistakeLab) receive(rows []*mistake) (verdicts []receiverVerdict) {
	m.Helper()
	var messages []map[string]any
	for _, r := range rows {
		// If the name servers disagree, mail is good if it passes with some of them.
		attempts := 2
		if r.good.servers[1] == "stale" || strings.Contains(r.edit, "send NS old && add old A {vendor}") {
			attempts = 64
		}
		messages = append(messages,
			map[string]any{"text": r.message, "author": r.from, "bounce_host": r.bounceHost, "attempts": attempts})
	}
	input, err := json.Marshal(messages)
	if err != nil {
		m.Fatal(err)
	}
	cmd := exec.Command(debianPython, "-c", mistakeReceiverScript, receiverAddress)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(input), os.Stderr
	output, err := cmd.Output()
	if err != nil || json.Unmarshal(output, &verdicts) != nil || len(verdicts) != len(rows) {
		m.Fatalf("run the receiver: %v: %s", err, output)
	}
	return verdicts
}

// mistakeReceiverScript evaluates DMARC (RFC 7489, section 6.6) with dkimpy and pyspf, for mail from
// the pool's address. Its argument is the address of a resolver.
const mistakeReceiverScript = `
import base64, concurrent.futures, json, sys, dkim, dns.resolver, spf
resolver = dns.resolver.default_resolver = dns.resolver.Resolver(configure=False)
resolver.nameservers = [sys.argv[1]]
resolver.use_edns(0, 0, 1232)
resolver.timeout, resolver.lifetime = 10, 60
spf.DNSLookup = spf.DNSLookup_dnspython
FAILURES = dns.resolver.NoNameservers, dns.resolver.Timeout

def texts(name):
    try:
        return [b"".join(r.strings) for r in resolver.resolve(name, "TXT")]
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        return []

def organization(name):
    return ".".join(name.split(".")[-2:])

def judge(text, author, bounce_host, attempts):
    try:
        records = texts("_dmarc." + organization(author))
    except FAILURES:
        return {"DMARC": "fail"}
    policies = [t for t in records if t.startswith(b"v=DMARC1;")]
    policy = policies[0] if len(policies) == 1 else b""
    def aligns(name, strict):
        return name == author or strict not in policy and organization(name) == organization(author)
    def verifies():
        try:
            d = dkim.DKIM(base64.b64decode(text))
            ok = d.verify(dnsfunc=lambda name, timeout=None: next(iter(texts(name.decode())), None))
            return ok and aligns(d.domain.decode(), b"adkim=s")
        except (dkim.DKIMException, *FAILURES):
            return False
    def check_spf(name):
        for _ in range(attempts):
            result = spf.check2("198.51.100.0", "bounces@" + name, "mta.test", timeout=60, querytime=60)[0]
            if result == "pass":
                break
        return result
    bounce = check_spf(bounce_host)
    if any(verifies() for _ in range(attempts)):
        verdict = "dkim"
    elif bounce == "pass" and aligns(bounce_host, b"aspf=s"):
        verdict = "spf"
    else:
        verdict = "own-spf" if check_spf(author) == "pass" else "fail"
    return {"DMARC": verdict, "BounceSPF": bounce}

with concurrent.futures.ThreadPoolExecutor(8) as pool:
    json.dump(list(pool.map(lambda m: judge(**m), json.load(sys.stdin))), sys.stdout)
`
