package dnscheck_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/test/testnet"
	"authd/zone"
	"authd/zone/dnsdata"
)

// newProber returns a Prober with an empty cache, as it would be after a few hours.
func newProber() *dnsprobe.Prober { return newProberWith(resolverAddress) }

func newProberWith(resolver string) *dnsprobe.Prober {
	p, err := dnsprobe.New(dnsprobe.Config{
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort(resolver + ":53")}, DNSSECTestName: mustName("test"),
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"),
			netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("203.0.113.0/24")},
		Exchange: exchangeInLab, QueriesPerSecond: math.MaxUint16,
	})
	if err != nil {
		panic(err)
	}
	return p
}

// checkDomain checks domain n as the leader would, and repeats a check that needs confirmation.
func (s *scenario) checkDomain(n int) (check health.Check, err error) {
	wasReady := s.domain(n).Status() == health.Ready
	isGood := dnscheck.CheckQuick(context.Background(), newProber(), s.st, s.domain(n))
	for range 2 {
		s.numChecksRun++
		if check, err = dnscheck.Check(context.Background(), newProber(), s.st, s.domain(n), state.ID{}); err != nil {
			return check, err
		}
		check.MayConfirm = true
		if r := s.apply(state.NewDNSCheck(s.domain(n), check)); r != nil {
			return check, r
		}
		if s.domain(n).Health().UnconfirmedSince() == 0 {
			break
		}
		s.advanceTime(health.ConfirmAfter * time.Second)
	}
	// If the servers disagree, the quick check may have queried the unchanged one.
	if wasReady && isGood && s.domain(n).Status() != health.Ready && len(s.outdatedZoneTextByApex) == 0 {
		s.failures = append(s.failures, fmt.Sprintf("CheckQuick missed %v", s.domain(n).Problems()))
	}
	return check, nil
}

func isPreflight(tip health.Advice) bool { return strings.HasPrefix(tip.Code, "preflight-") }

// renderReport checks each domain and returns the results in the format of the scenario files.
func (s *scenario) renderReport() (string, error) {
	var b strings.Builder
	for n := range s.domains {
		if d := s.domain(n); d != nil && len(s.domains) > 1 {
			fmt.Fprintf(&b, "%s of %s: ", d.Name.Host(), d.Tenant)
		}
		if d := s.domain(n); d == nil || d.State == state.DomainDeleting {
			b.WriteString("removed\n")
			continue
		}
		r, err := s.checkDomain(n)
		if err != nil {
			return "", err
		}
		d := s.domain(n)
		fmt.Fprintf(&b, "%s", d.State)
		if s.st.Sending().CanSign(d) {
			fmt.Fprintf(&b, ", signs for %s", d.SigningScope().Host())
		}
		b.WriteString("\n")
		for _, f := range r.Findings {
			name := s.relativeHost(subjectName(s.st, d, f.Subject).Host(), d)
			switch _, isFrom := f.Subject.FromIndex(); {
			case f.Result == health.Good && !f.Subject.IsRecord():
				continue
			case isFrom:
				name = "From " + name
			case f.Subject == health.Servers:
				name = "name servers"
			case f.Subject == health.Policy:
				name = "DMARC policy"
			}
			result := [...]string{health.Good: "good", health.Partial: "partial", health.Bad: "bad"}[f.Result]
			if f.CopyOf != 0 {
				result += ", a copy"
			}
			fmt.Fprintf(&b, "%-22s %s\n", name, result)
			if f.Advice.Observed != "" {
				fmt.Fprintf(&b, "    is: %s\n", f.Advice.Observed)
			}
			if f.Advice.Code != "" {
				fmt.Fprintf(&b, "    %s: %s\n", f.Advice.Code, english(f.Advice))
			}
		}
		for _, tip := range slices.DeleteFunc(slices.Clone(r.Tips), isPreflight) {
			if tip.Code == dnscheck.CodeOfferAccepted { // authd only stores it, so it has no text
				fmt.Fprintln(&b, "has the offered DMARC record")
				continue
			}
			fmt.Fprintf(&b, "tip: %s: %s\n", tip.Code, english(tip))
		}
		if !s.st.Sending().CanSign(d) {
			continue
		}
		s.advanceTime(6 * time.Hour)
		for _, step := range []func(int) (string, error){s.describeSigning,
			s.describePlannedRotation, s.describeEmergencyRotation} {
			line, err := step(n)
			if err != nil {
				return "", err
			}
			b.WriteString(line + "\n")
		}
	}
	s.assertStrangerCannotSign()
	return s.replaceValuesWithPlaceholders(b.String()), nil
}

// renderPreflight returns what the first domain's records would break, as the state stores it.
func (s *scenario) renderPreflight() (string, error) {
	check, err := dnscheck.Check(context.Background(), newProber(), s.st, s.domain(0), state.ID{})
	if err != nil {
		return "", err
	}
	st, _, _ := s.st.Apply(s.st.Index()+1, []state.Entry{{At: s.now, Command: state.NewDNSCheck(s.domain(0), check)}})
	d, _ := st.Domain(s.domains[0])
	var b strings.Builder
	fmt.Fprintf(&b, "records go to %s\n", d.CustomerZoneApex().Host())
	for _, p := range d.Problems() {
		if !isPreflight(p.Advice) {
			continue
		}
		fmt.Fprintf(&b, "tip: %s: %s\n", p.Code, english(p.Advice))
		if records := p.Args.Values()["records"]; records != "" {
			fmt.Fprintf(&b, "    is: %s\n", strings.ReplaceAll(records, "\n", ", "))
		}
	}
	return s.replaceValuesWithPlaceholders(b.String()), nil
}

// activeKey returns the slot of the key that domain n signs with, or an empty one.
func (s *scenario) activeKey(n int) keys.Slot {
	return append(s.domain(n).SigningKeys(), keys.Slot{})[0]
}

// assertStrangerCannotSign verifies that the tenant "stranger" cannot sign for the customer's
// registrable domain, which must hold in every scenario.
func (s *scenario) assertStrangerCannotSign() {
	for apex := range s.zoneTextByApex {
		d := s.st.Sending().ChooseDomain(mustName(apex), state.TenantDomainFilter("stranger")).Signer
		if d != nil && strings.Count(apex, ".") == 2 {
			s.failures = append(s.failures, "domain takeover: tenant stranger can sign for "+apex)
		}
	}
}

// replaceValuesWithPlaceholders replaces the domains' targets and keys in text with their
// placeholders, longest first.
func (s *scenario) replaceValuesWithPlaceholders(text string) string {
	all := s.placeholders()
	words := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(len(all[b])-len(all[a]), strings.Compare(a, b))
	})
	for _, word := range words {
		text = strings.ReplaceAll(text, all[word], word)
	}
	return text
}

func (s *scenario) relativeHost(host string, d *state.Domain) string {
	return strings.TrimSuffix(host, "."+d.RegisteredDomain.Host())
}

// describeSigning describes the active key and whether receivers can verify it. It records a
// failure if authd's own assessment differs.
func (s *scenario) describeSigning(n int) (string, error) {
	key, text, err := s.verifyActiveKey(n)
	return "signs with " + key + text, err
}

func (s *scenario) verifyActiveKey(n int) (selector, text string, err error) {
	d := s.domain(n)
	k := s.activeKey(n)
	if k.Stage != keys.Active {
		return "no key", "", nil
	}
	selector = k.Selector
	verifiers, err := s.lookUpKeyAsReceiver(selector+"._domainkey."+d.Name.Host(), k.Key.Payload)
	if err != nil {
		return "", "", err
	}
	if d.SignaturesVerifiable() != (verifiers != keyVisibleToNone) {
		s.failures = append(s.failures, fmt.Sprintf("%s: IsVerifiable() = %t, but it can be verified by %s",
			selector, d.SignaturesVerifiable(), verifiers))
	}
	if verifiers != keyVisibleToAll {
		text = "; " + verifiers + " can verify that"
	}
	if d.Mode == zone.ModeDelegated {
		selector = "key " + selector[1:2]
	}
	return selector, text, nil
}

// describeDuration rounds the duration of a rotation. The exact time depends on caches and
// policies, which have their own tests.
func describeDuration(d time.Duration) string {
	switch {
	case d <= 3*time.Hour:
		return "within 3 hours"
	case d <= 30*time.Hour:
		return "within 30 hours"
	}
	return fmt.Sprintf("after %d days", int(d.Hours()/24+0.5))
}

// These values describe which receivers can verify a key.
const (
	keyVisibleToNone = "nobody"
	keyVisibleToSome = "not everybody"
	keyVisibleToAll  = "everybody"
)

// lookUpKeyAsReceiver resolves name as receivers do and returns which of them find payload there.
// Resolvers may query any of the customer's name servers, so if one of those lacks the name, only
// some receivers find it.
func (s *scenario) lookUpKeyAsReceiver(name, payload string) (string, error) {
	verifiers := keyVisibleToAll
	for apex := range s.outdatedZoneTextByApex {
		for _, address := range s.servers.addressesByApex[apex] {
			r, err := testnet.Query(address+":53", name, dns.TypeTXT)
			if err != nil {
				return "", err
			}
			if len(r.Answer) == 0 {
				verifiers = keyVisibleToSome
			}
		}
	}
	for range 50 {
		for _, n := range []string{name, "letters.test.", "letters.example."} {
			if err := s.servers.resolver.FlushZone(n); err != nil {
				return "", err
			}
		}
		r, err := testnet.Query(resolverAddress+":53", name, dns.TypeTXT)
		for i := 0; i < 3 && errors.Is(err, os.ErrDeadlineExceeded); i++ {
			// Unbound drops an answer that took two seconds, as it may on a busy machine.
			r, err = testnet.Query(resolverAddress+":53", name, dns.TypeTXT)
		}
		if err != nil {
			return "", err
		}
		texts := slices.DeleteFunc(r.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeTXT })
		switch {
		case len(texts) == 1 && strings.Join(texts[0].(*dns.TXT).Txt, "") == payload:
			return verifiers, nil
		case len(texts) > 0 || verifiers == keyVisibleToAll:
			return keyVisibleToNone, nil
		}
	}
	return keyVisibleToNone, nil
}

// describePlannedRotation tries a planned rotation and describes the outcome.
func (s *scenario) describePlannedRotation(n int) (string, error) {
	return s.describeRotation(n, "planned rotation", state.RotationSpec{})
}

// describeEmergencyRotation tries the rotation that follows the theft of the active key and
// describes the outcome.
func (s *scenario) describeEmergencyRotation(n int) (string, error) {
	return s.describeRotation(n, "emergency", state.RotationSpec{StolenKeys: state.StolenSigned})
}

// describeRotation rotates the active key, describes the outcome after at most 30 days, and then
// undoes the rotation.
func (s *scenario) describeRotation(n int, label string, spec state.RotationSpec) (string, error) {
	before, original := *s.simulation, s.domain(n)
	s.simulation.deltaFromBase = state.AnswersDelta{}
	defer func() {
		s.servers.updateAuthdAnswers(s.st, before.st, s.simulation.deltaFromBase)
		*s.simulation = before
	}()
	oldKey := s.activeKey(n)
	spec.Scope.Domains = []state.ID{original.ID}
	if r := s.apply(state.StartRotation{ID: s.newID(), RotationSpec: spec}); r != nil {
		return "", r
	}
	start := s.now
	for k := oldKey; k.Stage != keys.Active || k.Key.Payload == oldKey.Key.Payload; k = s.activeKey(n) {
		if s.now > start+30*24*3600 {
			return label + ": waits for a record while " + cmp.Or(k.Selector, "no key") + " signs", nil
		}
		s.advanceTime(time.Hour)
		if s.now > start+10*24*3600 {
			s.advanceTime(5 * 24 * time.Hour)
		}
	}
	after := time.Duration(s.now-start) * time.Second
	selector, text, err := s.verifyActiveKey(n)
	if err != nil {
		return "", err
	}
	verb := "signs"
	if selector == oldKey.Selector {
		verb = "gets another key"
	}
	text = fmt.Sprintf("%s: %s %s %s%s", label, selector, verb, describeDuration(after), text)
	if spec.StolenKeys != state.StolenNone {
		s.advanceTime(time.Hour)
		verifiers, err := s.lookUpKeyAsReceiver(oldKey.Selector+"._domainkey."+original.Name.Host(), oldKey.Key.Payload)
		if err != nil {
			return "", err
		}
		if verifiers != keyVisibleToNone {
			text += "; the stolen key can still be verified"
		}
	}
	return text, nil
}

// subjectName returns the From name or the owner of the record for which s stands, or else d.Name.
func subjectName(st state.State, d *state.Domain, s health.Subject) dnsdata.Name {
	if i, ok := s.FromIndex(); ok {
		return d.FromNames[i]
	}
	for _, r := range st.CheckedRecords(d) {
		if r.Subject == s {
			return r.Owner
		}
	}
	return d.Name
}
