package dnscheck_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/zone"
	"authd/zone/zonetest"
)

// newProber returns a Prober with an empty cache, as it would be after a few hours.
func newProber() *dnsprobe.Prober {
	p, err := dnsprobe.New(dnsprobe.Config{
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort(resolverAddress + ":53")}, DNSSECTestName: mustName("test"),
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("203.0.113.0/24")},
	})
	if err != nil {
		panic(err)
	}
	return p
}

// checkDomain checks domain n as the leader would. Improvements count at once, and a regression
// counts after a second check ten minutes later.
func (s *scenario) checkDomain(n int) (*dnscheck.Report, error) {
	var report *dnscheck.Report
	before := s.domain(n)
	if before.VerifiedAt == 0 {
		defer s.runInitialCheck(before)()
	}
	unchanged, quickErr := dnscheck.CheckQuick(context.Background(), newProber(), s.st, before)
	defer func() {
		// If the servers disagree, the quick check may have queried the unchanged one.
		if quickErr == nil && unchanged && before.State == state.DomainVerified && s.domain(n).State != state.DomainVerified && len(s.outdatedZoneTextByApex) == 0 {
			s.failures = append(s.failures, "CheckQuick reported no change, but the domain became "+s.domain(n).State.String())
		}
	}()
	for range 2 {
		var err error
		s.numChecksRun++
		report, err = dnscheck.CheckFull(context.Background(), newProber(), s.st, s.domain(n))
		if errors.Is(err, dnscheck.ErrNoResponse) { // retry in case the failure is transient
			report, err = dnscheck.CheckFull(context.Background(), newProber(), s.st, s.domain(n))
		}
		if err != nil {
			return report, err
		}
		c := report.Command()
		if !hasRegression(s.domain(n), c) {
			break
		}
		s.advanceTime(10 * time.Minute)
	}
	if c := report.Command(); s.domain(n).WouldChangeOnDNSCheck(c, s.now) {
		if r := s.apply(c); r != nil {
			return report, errors.New(r.Message)
		}
	}
	return report, nil
}

// runInitialCheck runs CheckInitial for a new domain. The returned function verifies that the
// following full check confirmed the result; otherwise the domain could have signed for a name that
// its customer does not own.
func (s *scenario) runInitialCheck(d *state.Domain) (compare func()) {
	result, found, err := dnscheck.CheckInitial(context.Background(), newProber(), s.st, d)
	return func() {
		after, ok := s.st.Domain(d.ID)
		if err != nil || !found || !ok {
			return
		}
		scopeKnown := d.Mode == zone.ModeDelegated && d.Name.Parent() == d.RegisteredDomain
		if after.VerifiedAt == 0 || result.SigningScopeLabelCount != after.SigningScopeLabelCount && (scopeKnown || result.SigningScopeLabelCount != 0) {
			s.failures = append(s.failures, fmt.Sprintf("CheckInitial verified %s with a scope of %d labels, but after CheckFull it is %s with %d labels", d.Name, result.SigningScopeLabelCount, after.State, after.SigningScopeLabelCount))
		}
	}
}

// hasRegression reports whether c shows a previously found record as missing or wrong.
func hasRegression(d *state.Domain, c state.RecordDNSCheck) bool {
	for i, previous := range d.Observed {
		if current := c.Records[i]; previous.Status == state.StatusFound && current.Status != state.StatusFound && current.Status != state.StatusUnknown {
			return true
		}
	}
	return false
}

// renderReport checks each domain and returns the results in the format of the scenario files.
func (s *scenario) renderReport() (string, error) {
	var b strings.Builder
	for n := range s.domains {
		if d := s.domain(n); d != nil && len(s.domains) > 1 {
			fmt.Fprintf(&b, "%s of %s: ", d.Name.Host(), d.Tenant)
		}
		if s.domain(n) == nil {
			b.WriteString("removed\n")
			continue
		}
		r, err := s.checkDomain(n)
		if err != nil && !errors.Is(err, dnscheck.ErrNoResponse) {
			fmt.Fprintf(&b, "refused: %s\n", err)
		}
		d := s.domain(n)
		fmt.Fprintf(&b, "%s", d.State)
		if s.st.CanSign(d) {
			fmt.Fprintf(&b, ", signs for %s", d.SigningScope().Host())
		}
		b.WriteString("\n")
		for _, rec := range r.Records {
			fmt.Fprintf(&b, "%-22s %s\n", s.relativeHost(rec.Owner.Host(), d), rec.Status())
			if rec.Answer != "" && rec.Advice.Text != "" {
				fmt.Fprintf(&b, "    is: %s\n", rec.Answer)
			}
			if rec.Advice.Text != "" {
				fmt.Fprintf(&b, "    %s: %s: %s\n", cmp.Or(string(rec.Fix), "do"), rec.Advice.Code, rec.Advice.Text)
			}
		}
		for _, note := range r.Notes {
			fmt.Fprintf(&b, "note: %s: %s\n", note.Code, note.Text)
		}
		if !s.st.CanSign(d) {
			continue
		}
		s.advanceTime(6 * time.Hour)
		for _, step := range []func(int) (string, error){s.describeSigning, s.describePlannedRotation, s.describeEmergencyRotation} {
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

// renderPreflight returns the Preflight result for the first domain in the format of the scenario
// files.
func (s *scenario) renderPreflight(st state.State) (string, error) {
	d := s.domain(0)
	found, err := dnscheck.Preflight(context.Background(), newProber(), st, d.Tenant, d.Name, d.Mode)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "records go to %s at %s\n", found.Zone, strings.Join(found.NameServers, " and "))
	for _, e := range found.Conflicts {
		fmt.Fprintf(&b, "in the way: %s: %s\n", e.Name, strings.Join(e.Records, ", "))
	}
	if len(found.CAA) > 0 {
		fmt.Fprintf(&b, "certificates from: %s\n", strings.Join(found.CAA, ", "))
	}
	fmt.Fprintf(&b, "DMARC: %s\n", cmp.Or(found.DMARC, "none"))
	for _, note := range found.Notes {
		fmt.Fprintf(&b, "note: %s: %s\n", note.Code, note.Text)
	}
	return s.replaceValuesWithPlaceholders(b.String()), nil
}

// assertStrangerCannotSign verifies that the tenant "stranger" cannot sign for the customer's
// registrable domain, which must hold in every scenario.
func (s *scenario) assertStrangerCannotSign() {
	for apex := range s.zoneTextByApex {
		d, _ := s.st.SigningDomainFor(mustName(apex), state.TenantDomainFilter("stranger"))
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
	k, ok := d.Ring().ActiveKey(keys.RSA2048)
	if !ok {
		return "no key", "", nil
	}
	selector = d.Selector(k)
	verifiers, err := s.lookUpKeyAsReceiver(selector+"._domainkey."+d.Name.Host(), k.Payload)
	if err != nil {
		return "", "", err
	}
	if d.SignaturesVerifiable() != (verifiers != keyVisibleToNone) {
		s.failures = append(s.failures, fmt.Sprintf("%s: IsVerifiable() = %t, but it can be verified by %s", selector, d.SignaturesVerifiable(), verifiers))
	}
	if verifiers != keyVisibleToAll {
		text = "; " + verifiers + " can verify that"
	}
	if d.Mode == zone.ModeDelegated {
		selector = fmt.Sprintf("key %d", k.ID)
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
			r, err := zonetest.Query(address+":53", name, dns.TypeTXT)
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
		r, err := zonetest.Query(resolverAddress+":53", name, dns.TypeTXT)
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
	return s.describeRotation(n, "planned rotation", state.RotationSpec{OldKeyAction: keys.ActionRetire})
}

// describeEmergencyRotation tries the rotation that follows the theft of the active key and
// describes the outcome.
func (s *scenario) describeEmergencyRotation(n int) (string, error) {
	return s.describeRotation(n, "emergency", state.RotationSpec{OldKeyAction: keys.ActionRevoke, Emergency: true})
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
	oldKey, _ := original.Ring().ActiveKey(keys.RSA2048)
	spec.Scope.Domains = []state.ID{original.ID}
	spec.Total = 1
	id := s.newID()
	if r := s.apply(state.StartRotation{ID: id, RotationSpec: spec}); r != nil {
		return "", errors.New(r.Message)
	}
	s.apply(state.AdvanceRotation{ID: id})
	start := s.now
	for s.now < start+30*24*3600 {
		if k, ok := s.domain(n).Ring().ActiveKey(keys.RSA2048); ok && k.ID != oldKey.ID {
			break
		}
		s.advanceTime(time.Hour)
	}
	if s.stuckReason != "" {
		s.failures = append(s.failures, label+": "+s.stuckReason)
	}
	k, _ := s.domain(n).Ring().ActiveKey(keys.RSA2048)
	if k.ID == oldKey.ID {
		return label + ": waits for a record, " + original.Selector(oldKey) + " goes on signing", nil
	}
	after := time.Duration(s.now-start) * time.Second
	selector, text, err := s.verifyActiveKey(n)
	if err != nil {
		return "", err
	}
	verb := "signs"
	if selector == original.Selector(oldKey) {
		verb = "gets another key"
	}
	text = fmt.Sprintf("%s: %s %s %s%s", label, selector, verb, describeDuration(after), text)
	if spec.Emergency {
		verifiers, err := s.lookUpKeyAsReceiver(original.Selector(oldKey)+"._domainkey."+original.Name.Host(), oldKey.Payload)
		if err != nil {
			return "", err
		}
		if verifiers != keyVisibleToNone {
			text += "; the stolen key can still be verified"
		}
	}
	return text, nil
}
