package dnscheck_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/testenv"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/health"
	"authd/state/platform"
	"authd/test/testnet"
	"authd/zone"
)

// TestDifferential generates customers' zones, and compares authd's view of them with that of
// Unbound, dkimpy, go-msgauth, pyspf and Mail::DMARC. It checks three properties:
//
//  1. If authd says that mail will pass, it passes.
//  2. If mail passes, authd does not say that it fails, or that a record is malformed.
//  3. Adding authd's records changes no existing answer, unless authd warned about the name.
//
// A zone depends only on the number in its name, which counts up from AUTHD_SEED.
func TestDifferential(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/lib/python3/dist-packages/dkim/__init__.py",
		"/usr/lib/python3/dist-packages/spf.py", "/usr/share/perl5/Mail/DMARC.pm")
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	numZones := testenv.Size(100, 2000)
	w := &differential{Lab: l, counts: map[string]int{}}
	servers := &labServers{lab: l}
	servers.startAuthd()
	first := int(testenv.Get(t, 0))
	const claimWithBounceHost = 118431873 // too rare to leave to chance
	seeds := map[int]bool{claimWithBounceHost: true}
	for seed := first; seed < first+numZones; seed++ {
		seeds[seed] = true
	}
	for _, seed := range slices.Sorted(maps.Keys(seeds)) {
		c := newCustomer(t, seed)
		c.servers = servers
		servers.updateAuthdAnswers(baseState(), c.st, c.deltaFromBase)
		w.customers = append(w.customers, c)
	}
	stop := w.serveZones()
	for _, c := range w.customers {
		c.answersBefore = w.existingAnswers(c)
		w.followInstructions(c)
	}
	stop()
	w.serveZones()
	var messages []message
	for i, c := range w.customers {
		w.storeCheck(c)
		w.compareAnswers(c)
		c.advanceTime(6 * time.Hour) // caches expire
		messages = append(messages, w.signMessages(i)...)
	}
	byCustomer := make([][]message, len(w.customers))
	for _, m := range w.receive(messages) {
		byCustomer[m.Customer] = append(byCustomer[m.Customer], m)
	}
	for i, c := range w.customers {
		w.compareRecords(c, byCustomer[i])
		w.compareNotes(c, byCustomer[i])
		w.compareDecision(c, byCustomer[i])
	}
	for _, name := range slices.Sorted(maps.Keys(w.counts)) {
		t.Logf("%5d %s", w.counts[name], name)
	}
	for _, name := range []string{"mail passes: true", "mail passes: false",
		"DMARC: fail", "SPF: pass", "SPF: neutral", "SPF: permerror", "answers changed after a warning"} {
		if w.counts[name] == 0 {
			t.Errorf("no zone has the outcome %q", name)
		}
	}
}

// A differential holds the state of [TestDifferential].
type differential struct {
	*testnet.Lab
	customers []*customer
	prober    *dnsprobe.Prober
	counts    map[string]int // by outcome
}

// A message is a signed message, with the receivers' results.
type message struct {
	Customer                               int
	From, Signer, Selector, MailFrom, Text string `json:",omitempty"`
	IsActive                               bool   // the key is the one that authd signs with

	DKIM       bool
	SPF, DMARC string
}

func (w *differential) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// failf reports a violated property, with the zone for the first few.
func (w *differential) failf(c *customer, format string, args ...any) {
	w.Helper()
	w.Errorf("%s, From %s: %s", c.host, c.from, fmt.Sprintf(format, args...))
	if w.counts["violations"]++; w.counts["violations"] <= 5 {
		w.Logf("signed: %t, expired: %q, lacks NSEC: %t\n%s%s",
			c.isSigned, c.badSignatures, c.lacksNSEC, c.records, c.keyZone)
	}
}

// serveZones starts one Knot for all zones, and a resolver and a prober with empty caches.
func (w *differential) serveZones() (stop func()) {
	const hints = ". NS ns.test.\nns.test. A " + tldAddress + "\n"
	zones := map[string]string{".": hints + "test. NS ns.test.\nletters.example. NS ns1.letters.test.\n"}
	var tld strings.Builder
	tld.WriteString("@ NS ns\nns A " + tldAddress +
		"\nletters NS ns1.letters\nns1.letters A " + authdServerAddress + "\n")
	tld.WriteString("relay NS ns\n")
	zones["relay.test."] = fmt.Sprintf("@ NS ns.test.\n@ %s\nmore %s\n",
		txt("v=spf1 ip4:192.0.2.0/25 include:more.relay.test -all"), txt("v=spf1 ip4:192.0.2.128/25 -all"))
	for _, c := range w.customers {
		apex := c.apex + "."
		zones[apex] = c.records
		fmt.Fprintln(&tld, apex, "NS ns.test.")
		if c.isSigned {
			zones[apex] = signZone(w.T, apex, c.records, c.badSignatures, c.lacksNSEC)
			key, _ := zoneKey(apex)
			fmt.Fprintln(&tld, key.ToDS(dns.SHA256))
		}
		if c.keyZone != "" {
			zones["_domainkey."+c.host+"."] = c.keyZone
		}
	}
	zones["test."] = signZone(w.T, "test.", tld.String(), "", false)
	knot := w.StartKnot("knot", []string{tldAddress}, zones)
	anchor, _ := zoneKey("test.")
	unbound := w.StartUnbound(resolverAddress, hints, anchor.String())
	var err error
	w.prober, err = dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(resolverAddress + ":53")},
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		Stub:            dnsprobe.Stub{Address: netip.MustParseAddrPort(tldAddress + ":53")}, // only lifts the rate limit
		Timeout:         10 * time.Second,
	})
	w.must(err)
	return func() {
		knot.SignalAndWait(syscall.SIGTERM)
		unbound.SignalAndWait(syscall.SIGTERM)
	}
}

// resolve returns the sorted values that Unbound returns for a name.
func (w *differential) resolve(name string, qtype uint16) (values []string) {
	var reply *dns.Msg
	w.Eventually(time.Minute, "an answer for "+name, func() (err error) {
		client := dns.Client{}
		reply, _, err = client.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype).SetEdns0(1232, false),
			resolverAddress+":53")
		return err
	})
	for _, rr := range reply.Answer {
		if text, ok := rr.(*dns.TXT); ok {
			values = append(values, strings.Join(text.Txt, ""))
		} else if rr.Header().Rrtype == qtype {
			values = append(values, strings.TrimPrefix(rr.String(), rr.Header().String()))
		}
	}
	slices.Sort(values)
	return slices.Compact(values) // Unbound may repeat a record, which means nothing (RFC 2181, section 5)
}

// existingAnswers returns the nonempty answers for names that the customer may be using.
func (w *differential) existingAnswers(c *customer) map[dns.Question]string {
	answers := map[dns.Question]string{}
	names := []string{c.host, "www." + c.host, "unguessable." + c.host,
		"letters-bounce." + c.host, "eu." + c.apex, "www.eu." + c.apex}
	for _, name := range names {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeMX, dns.TypeTXT} {
			if values := w.resolve(name, qtype); len(values) > 0 {
				answers[dns.Question{Name: name, Qtype: qtype}] = fmt.Sprint(values)
			}
		}
	}
	return answers
}

// storeCheck runs a DNS check and applies its result.
func (w *differential) storeCheck(c *customer) {
	var err error
	c.check, err = dnscheck.Check(w.Context(), w.prober, c.st, c.domain(0), state.ID{})
	w.must(err)
	c.check.CountsAtOnce = true
	c.mustApply(state.NewDNSCheck(c.domain(0), c.check))
}

// followInstructions edits the zone as authd says, with some mistakes, and notes the warnings. A
// name for which authd lists copies does not count as warned about, because the customer adds them.
func (w *differential) followInstructions(c *customer) {
	d := c.domain(0)
	w.storeCheck(c)
	for _, p := range c.domain(0).Problems() {
		switch name := p.Args.Values()["name"]; p.Code {
		case "preflight-existing-mx", "preflight-existing-records", "preflight-existing-delegation":
			c.warned = append(c.warned, name)
		case "preflight-wildcard-stops":
			w.counts["zones with records to copy"]++
			c.addCopies(strings.Split(p.Args.Values()["value"], "; "))
		case "preflight-wildcard-hidden":
			c.warned = append(c.warned, name, "*."+name)
		case "preflight-existing-subdomains", "preflight-subdomains-unknown":
			c.warned = append(c.warned, "*."+name)
		}
	}
	style := c.pick("alias", "chain", "wildcard", "flatten", "paste", "paste", "paste")
	if d.Mode == zone.ModeCNAME && (style == "flatten" || style == "paste") {
		// A copy never establishes ownership, so an admin imports this customer's key.
		c.mustApply(state.DeleteDomain{ID: d.ID, Immediate: true})
		c.domains = nil
		w.must(c.addDomain([]string{c.host, "cname", d.Tenant, "pool", d.Pool, "from", c.from, "imports", "key"}))
		var err error
		c.check, err = dnscheck.Check(w.Context(), w.prober, c.st, c.domain(0), state.ID{})
		w.must(err)
	}
	for _, r := range c.recordFindings(c.domain(0), c.check) {
		if r.Advice.Code == "record-answered-by-wildcard" && r.Type != "NS" {
			c.warned = append(c.warned, r.Owner.Host())
		}
		if r.Type == "NS" || slices.Contains(additionAdvice, r.Advice.Code) {
			c.addRecord(r.CustomerRecord, style)
		}
	}
	if d.Mode == zone.ModeDelegated && c.isSigned && c.oneIn(4) {
		c.add(c.host, "DS 1 13 2 "+strings.Repeat("ab", 32))
	}
	if c.isSigned && !c.hasNameInUse {
		c.badSignatures = c.pick("", "", "letters1", "letters2", "letters-bounce", "alias", c.apex)
		c.lacksNSEC = c.oneIn(2)
	}
	// Receivers that do not validate still enforce adkim=s, so such a zone has no single result.
	if c.isSigned && c.badSignatures == "" && c.seed%3 != 0 && !strings.Contains(strings.ToLower(c.records), "adkim") {
		c.badSignatures = "_dmarc"
		if strings.Contains(c.records, "CNAME policy") {
			c.badSignatures = "policy"
		}
	}
}

// compareAnswers checks property 3.
func (w *differential) compareAnswers(c *customer) {
	if c.badSignatures == c.apex || c.lacksNSEC {
		return // the customer's own mistake changes answers
	}
	for q, before := range c.answersBefore {
		after := fmt.Sprint(w.resolve(q.Name, q.Qtype))
		covers := func(name string) bool {
			return name == q.Name ||
				name[0] == '*' && strings.HasSuffix(q.Name, name[1:])
		}
		switch {
		case after == before:
			w.counts["answers unchanged"]++
		case slices.ContainsFunc(c.warned, covers):
			w.counts["answers changed after a warning"]++
		default:
			w.failf(c, "%s %s changed from %s to %s without a warning", q.Name, dns.Type(q.Qtype), before, after)
		}
	}
	if slices.ContainsFunc(c.check.Tips,
		func(tip health.Advice) bool { return tip.Code == "preflight-wildcard-stops" }) {
		w.failf(c, "authd still asks for copies: %v", c.check.Tips)
	}
}

// signMessages returns a message for each key of a customer.
func (w *differential) signMessages(customer int) (messages []message) {
	c := w.customers[customer]
	d := c.domain(0)
	for k := range d.Slots() {
		m := message{
			Customer: customer,
			From:     c.from,
			Signer:   c.host,
			Selector: k.Selector,
			MailFrom: "letters-bounce." + c.host,
			IsActive: k.Stage == keys.Active,
		}
		if d.Mode == zone.ModeDelegated {
			m.MailFrom = platform.BounceSubtreeLabel + "." + c.host
		}
		i := 0
		for keystest.Pair(i).Payload() != k.Key.Payload {
			i++
		}
		var signed strings.Builder
		options := &dkim.SignOptions{Domain: m.Signer, Selector: m.Selector, Signer: keystest.Pair(i).Signer()}
		w.must(dkim.Sign(&signed, strings.NewReader("From: orders@"+c.from+"\r\n\r\nHello\r\n"), options))
		m.Text = signed.String()
		messages = append(messages, m)
	}
	return messages
}

// receive returns the messages with the receivers' results. A signature counts only if both
// verifiers accept it.
func (w *differential) receive(messages []message) []message {
	run := func(program string, args ...string) {
		data, err := json.Marshal(messages)
		w.must(err)
		path := w.WriteFile("messages.json", string(data))
		w.Run(program, append(args, path, path)...)
		data, err = os.ReadFile(path)
		w.must(err)
		w.must(json.Unmarshal(data, &messages))
	}
	run("/usr/bin/python3", "testdata/receiver.py", resolverAddress)
	options := &dkim.VerifyOptions{
		LookupTXT: func(name string) ([]string, error) { return w.resolve(name, dns.TypeTXT), nil },
	}
	for i := range messages {
		m := &messages[i]
		results, err := dkim.VerifyWithOptions(strings.NewReader(m.Text), options)
		w.must(err)
		if m.DKIM != (results[0].Err == nil) {
			w.counts["keys that only one verifier accepts"]++
			m.DKIM = false
		}
		m.Text = "" // Perl decodes JSON slowly
	}
	run("/usr/bin/perl", "testdata/receiver.pl", resolverAddress, w.WriteFile("suffixes", "test\n"))
	return messages
}

// compareRecords checks properties 1 and 2 for each key, the bounce host and the DMARC record.
func (w *differential) compareRecords(c *customer, messages []message) {
	for _, m := range messages {
		w.counts[fmt.Sprint("key verifies: ", m.DKIM)]++
		for _, r := range c.recordFindings(c.domain(0), c.check) {
			if (r.Type == "NS" || r.Owner.FirstLabel() == m.Selector) && m.DKIM != (r.Result == health.Good) {
				w.failf(c, "%s has the advice %q, but key %s verifies: %t", r.Owner, r.Advice.Code, m.Selector, m.DKIM)
			}
		}
	}
	m := messages[0]
	w.counts["SPF: "+m.SPF]++
	d, wantSPF := c.domain(0), "pass"
	if d.State == state.DomainPending && !d.Imported {
		wantSPF = "neutral" // a claim must not authorize the pool's servers
	}
	_, found := d.WorkingHostFor(state.PurposeBounce)
	if found && m.SPF != wantSPF || !found && (m.SPF == wantSPF || m.SPF == "pass") {
		w.failf(c, "the bounce host of a %s domain is found: %t, but SPF is %s", d.State, found, m.SPF)
	}
	w.counts["DMARC: "+m.DMARC]++
	hasNote := func(codes ...string) bool {
		return slices.ContainsFunc(allAdvice(c.check), func(n health.Advice) bool { return slices.Contains(codes, n.Code) })
	}
	isBroken := hasNote("dmarc-malformed", "dmarc-multiple-records", "dmarc-name-has-zone-twice")
	if m.DMARC != "none" && (isBroken || hasNote("dmarc-missing")) {
		w.failf(c, "receivers accept the DMARC record, but the notes are %v", c.check.Tips)
	}
	if c.hasDMARCTypo && (hasNote("dmarc-missing") || !isBroken && c.st.Sending().CanSign(c.domain(0))) {
		w.failf(c, "the DMARC record has a mistake, but the notes are %v", c.check.Tips)
	}
}

// compareNotes checks the notes about problems that leave the required records intact.
func (w *differential) compareNotes(c *customer, messages []message) {
	if d := c.domain(0); !d.SignaturesVerifiable() || d.SigningScope().Host() != c.apex {
		return
	}
	expect := func(want bool, code, text string) {
		got := slices.ContainsFunc(c.check.Tips, func(n health.Advice) bool {
			return n.Code == code && strings.Contains(english(n), text)
		})
		if got != want {
			w.failf(c, "notes = %v, want %s about %q: %t", c.check.Tips, code, text, want)
		}
		if want {
			w.counts["note: "+code]++
		}
	}
	for _, m := range messages {
		name := m.Selector + "._domainkey." + c.host
		expect(m.DKIM && strings.Contains(fmt.Sprint(w.resolve(name, dns.TypeTXT)), "; t=y"), "key-testing", name)
	}
	if c.hasCopies {
		expect(c.forgottenCopy != "", "wildcard-stopped", ": "+c.forgottenCopy)
	}
	// Receivers need not read the apex's policy if the signing domain is the From name, and has its own.
	hasOwnPolicy := c.from == c.host && c.host != c.apex && strings.Contains(c.records, "_dmarc."+c.host)
	if name := "_dmarc." + c.apex; !c.hasDMARCTypo && !hasOwnPolicy && strings.Contains(c.records, name) {
		expect(len(w.resolve(name, dns.TypeTXT)) == 0, "dmarc-dnssec-broken", "of "+c.apex)
	}
}

// compareDecision checks properties 1 and 2 for the decision that follows from the stored check.
func (w *differential) compareDecision(c *customer, messages []message) {
	d, from := c.domain(0), mustName(c.from)
	decision := c.st.Sending().Decide(state.SendQuery{Tenant: d.Tenant, From: from}, c.now)
	sends := decision.Action == state.ActionSend
	verifies := slices.ContainsFunc(messages, func(m message) bool { return m.DKIM && (m.IsActive || !sends) })
	aligns := messages[0].DMARC != "fail"
	passes := verifies && aligns
	w.counts[fmt.Sprint("mail passes: ", passes)]++
	keyRecords := slices.DeleteFunc(c.recordFindings(d, c.check), func(f finding) bool {
		return f.Purpose != state.PurposeDKIM || f.Result != health.Good || f.CopyOf != 0
	})
	switch {
	case sends == passes:
	case passes && d.State == state.DomainPending && !d.Imported && len(keyRecords) == 1:
		w.counts["mail would pass, but its key could never rotate"]++
	case passes && !from.In(d.SigningScope()) && (c.keyZone != "" || strings.Contains(c.records, "*._domainkey")):
		// A child zone or a wildcard does not authorize mail from a name above the domain.
		w.counts["mail would pass, but is not authorized"]++
	default:
		w.failf(c, "authd sends: %t, but DKIM verifies: %t and DMARC is %s", sends, verifies, messages[0].DMARC)
	}
}
