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

// prober is a prober that remembers nothing, as after some hours.
func prober() *dnsprobe.Prober {
	p, err := dnsprobe.New(dnsprobe.Config{
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort(resolver + ":53")}, DNSSECTestName: mustName("test"),
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("203.0.113.0/24")},
	})
	if err != nil {
		panic(err)
	}
	return p
}

// check does what the leader does: good news counts at once, and bad news if a second check ten
// minutes later says the same.
func (s *situation) check(n int) (*dnscheck.Report, error) {
	var report *dnscheck.Report
	before := s.domain(n)
	if before.VerifiedAt == 0 {
		defer s.first(before)()
	}
	same, quick := dnscheck.CheckQuick(context.Background(), prober(), s.m, before)
	defer func() {
		// Of several servers, the quick check may have asked the one that has not changed.
		if quick == nil && same && before.State == state.DomainVerified && s.domain(n).State != state.DomainVerified && len(s.outdated) == 0 {
			s.wrong = append(s.wrong, "a quick check saw no change, and the domain is "+s.domain(n).State.String())
		}
	}()
	for range 2 {
		var err error
		s.checks++
		report, err = dnscheck.CheckFull(context.Background(), prober(), s.m, s.domain(n))
		if errors.Is(err, dnscheck.ErrNoResponse) { // perhaps for the moment
			report, err = dnscheck.CheckFull(context.Background(), prober(), s.m, s.domain(n))
		}
		if err != nil {
			return report, err
		}
		c := report.Command()
		if !worse(s.domain(n), c) {
			break
		}
		s.pass(10 * time.Minute)
	}
	if c := report.Command(); s.domain(n).IsChangedByCheck(c, s.at) {
		if r := s.do(c); r != nil {
			return report, errors.New(r.Message)
		}
	}
	return report, nil
}

// first does the first check of a new domain. The full check that follows must confirm it: otherwise the domain
// would have signed for a name that is not its customer's.
func (s *situation) first(d *state.Domain) (compare func()) {
	news, found, err := dnscheck.CheckInitial(context.Background(), prober(), s.m, d)
	return func() {
		is, ok := s.m.Domain(d.ID)
		if err != nil || !found || !ok {
			return
		}
		told := d.Mode == zone.ModeDelegated && d.Name.Parent() == d.RegisteredDomain
		if is.VerifiedAt == 0 || news.ScopeLabels != is.ScopeLabels && (told || news.ScopeLabels != 0) {
			s.wrong = append(s.wrong, fmt.Sprintf("the first check found that %s signs for a name of %d labels. The full check says %s, and %d", d.Name, news.ScopeLabels, is.State, is.ScopeLabels))
		}
	}
}

// worse says whether a check no longer finds what was found.
func worse(d *state.Domain, c state.RecordDNSCheck) bool {
	for i, was := range d.Observed {
		if is := c.Records[i]; was.Status == state.StatusFound && is.Status != state.StatusFound && is.Status != state.StatusUnknown {
			return true
		}
	}
	return false
}

// report checks each domain, and says what authd makes of it.
func (s *situation) report() (string, error) {
	var b strings.Builder
	for n := range s.domains {
		if d := s.domain(n); d != nil && len(s.domains) > 1 {
			fmt.Fprintf(&b, "%s of %s: ", d.Name.Host(), d.Tenant)
		}
		if s.domain(n) == nil {
			b.WriteString("removed\n")
			continue
		}
		r, err := s.check(n)
		if err != nil && !errors.Is(err, dnscheck.ErrNoResponse) {
			fmt.Fprintf(&b, "refused: %s\n", err)
		}
		d := s.domain(n)
		fmt.Fprintf(&b, "%s", d.State)
		if s.m.CanSign(d) {
			fmt.Fprintf(&b, ", signs for %s", d.SigningScope().Host())
		}
		b.WriteString("\n")
		for _, one := range r.Records {
			fmt.Fprintf(&b, "%-22s %s\n", s.short(one.Owner.Host(), d), one.Status())
			if one.Answer != "" && one.Advice.Text != "" {
				fmt.Fprintf(&b, "    is: %s\n", one.Answer)
			}
			if one.Advice.Text != "" {
				fmt.Fprintf(&b, "    %s: %s: %s\n", cmp.Or(string(one.Fix), "do"), one.Advice.Code, one.Advice.Text)
			}
		}
		for _, note := range r.Notes {
			fmt.Fprintf(&b, "note: %s: %s\n", note.Code, note.Text)
		}
		if !s.m.CanSign(d) {
			continue
		}
		s.pass(6 * time.Hour)
		for _, what := range []func(int) (string, error){s.signing, s.planned, s.emergency} {
			line, err := what(n)
			if err != nil {
				return "", err
			}
			b.WriteString(line + "\n")
		}
	}
	s.strangersSignNothing()
	return s.unfill(b.String()), nil
}

// preflight says what there is at the name of the first domain.
func (s *situation) preflight(m state.State) (string, error) {
	d := s.domain(0)
	found, err := dnscheck.Preflight(context.Background(), prober(), m, d.Tenant, d.Name, d.Mode)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "records go to %s at %s\n", found.Zone, strings.Join(found.NameServers, " and "))
	for _, e := range found.Conflicts {
		fmt.Fprintf(&b, "in the way: %s: %s\n", e.Name, strings.Join(e.Records, ", "))
	}
	if len(found.Wildcard) > 0 {
		fmt.Fprintf(&b, "*._domainkey has: %s\n", strings.Join(found.Wildcard, ", "))
	}
	if len(found.CAA) > 0 {
		fmt.Fprintf(&b, "certificates from: %s\n", strings.Join(found.CAA, ", "))
	}
	fmt.Fprintf(&b, "DMARC: %s\n", cmp.Or(found.DMARC, "none"))
	for _, note := range found.Notes {
		fmt.Fprintf(&b, "note: %s: %s\n", note.Code, note.Text)
	}
	return s.unfill(b.String()), nil
}

// strangersSignNothing checks that the tenant "stranger" does not sign for the customer's registered
// domain, whatever the situation.
func (s *situation) strangersSignNothing() {
	for apex := range s.zones {
		d, _ := s.m.SigningDomainFor(mustName(apex), state.TenantSender("stranger"))
		if d != nil && strings.Count(apex, ".") == 2 {
			s.wrong = append(s.wrong, "a takeover: the stranger signs for "+apex)
		}
	}
}

// unfill puts placeholders in place of a domain's own names and keys, the longest first.
func (s *situation) unfill(text string) string {
	all := s.placeholders()
	words := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(len(all[b])-len(all[a]), strings.Compare(a, b))
	})
	for _, word := range words {
		text = strings.ReplaceAll(text, all[word], word)
	}
	return text
}

func (s *situation) short(host string, d *state.Domain) string {
	return strings.TrimSuffix(host, "."+d.RegisteredDomain.Host())
}

// signing says which key signs, and whether receivers can verify it. What authd says of it must be true.
func (s *situation) signing(n int) (string, error) {
	key, text, err := s.verified(n)
	return "signs with " + key + text, err
}

func (s *situation) verified(n int) (selector, text string, err error) {
	d := s.domain(n)
	k, ok := d.Ring().ActiveKey(keys.RSA2048)
	if !ok {
		return "no key", "", nil
	}
	selector = d.Selector(k)
	is, err := s.receivers(selector+"._domainkey."+d.Name.Host(), k.Payload)
	if err != nil {
		return "", "", err
	}
	if d.IsVerifiable() != (is != nobody) {
		s.wrong = append(s.wrong, fmt.Sprintf("authd says that %s is verifiable: %t. It can be verified by %s", selector, d.IsVerifiable(), is))
	}
	if is != everybody {
		text = "; " + is + " can verify that"
	}
	if d.Mode == zone.ModeDelegated {
		selector = fmt.Sprintf("key %d", k.ID)
	}
	return selector, text, nil
}

// about is how long a rotation took. The exact time depends on caches and policies, which have tests of
// their own.
func about(d time.Duration) string {
	switch {
	case d <= 3*time.Hour:
		return "within 3 hours"
	case d <= 30*time.Hour:
		return "within 30 hours"
	}
	return fmt.Sprintf("after %d days", int(d.Hours()/24+0.5))
}

// Who can verify a key.
const (
	nobody    = "nobody"
	somebody  = "not everybody"
	everybody = "everybody"
)

// receivers asks as receivers do, whether a key stands at a name. Their resolvers ask any of the customer's
// name servers. So if some of these do not know the name, some receivers do not find it.
func (s *situation) receivers(name, payload string) (string, error) {
	who := everybody
	for apex := range s.outdated {
		for _, address := range s.servers.addresses[apex] {
			r, err := zonetest.Query(address+":53", name, dns.TypeTXT)
			if err != nil {
				return "", err
			}
			if len(r.Answer) == 0 {
				who = somebody
			}
		}
	}
	for range 50 {
		for _, n := range []string{name, "letters.test.", "letters.example."} {
			if err := s.servers.resolver.FlushZone(n); err != nil {
				return "", err
			}
		}
		r, err := zonetest.Query(resolver+":53", name, dns.TypeTXT)
		if err != nil {
			return "", err
		}
		texts := slices.DeleteFunc(r.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeTXT })
		switch {
		case len(texts) == 1 && strings.Join(texts[0].(*dns.TXT).Txt, "") == payload:
			return who, nil
		case len(texts) > 0 || who == everybody:
			return nobody, nil
		}
	}
	return nobody, nil
}

// planned tries a planned rotation.
func (s *situation) planned(n int) (string, error) {
	return s.rotation(n, "planned rotation", state.RotationSpec{OldKeyAction: keys.ActionRetire})
}

// emergency tries what happens if the key that signs is stolen.
func (s *situation) emergency(n int) (string, error) {
	return s.rotation(n, "emergency", state.RotationSpec{OldKeyAction: keys.ActionRevoke, Emergency: true})
}

// rotation replaces the key that signs, says what came of it within 30 days, and takes it all back.
func (s *situation) rotation(n int, what string, spec state.RotationSpec) (string, error) {
	before, was := *s.life, s.domain(n)
	s.life.changed = state.Delta{}
	defer func() {
		s.servers.publish(s.m, before.m, s.life.changed)
		*s.life = before
	}()
	stolen, _ := was.Ring().ActiveKey(keys.RSA2048)
	spec.Scope.Domains = []state.ID{was.ID}
	spec.Total = 1
	id := s.id()
	if r := s.do(state.StartRotation{ID: id, RotationSpec: spec}); r != nil {
		return "", errors.New(r.Message)
	}
	s.do(state.AdvanceRotation{ID: id})
	begun := s.at
	for s.at < begun+30*24*3600 {
		if k, ok := s.domain(n).Ring().ActiveKey(keys.RSA2048); ok && k.ID != stolen.ID {
			break
		}
		s.pass(time.Hour)
	}
	if s.stuck != "" {
		s.wrong = append(s.wrong, what+": "+s.stuck)
	}
	k, _ := s.domain(n).Ring().ActiveKey(keys.RSA2048)
	if k.ID == stolen.ID {
		return what + ": waits for a record, " + was.Selector(stolen) + " goes on signing", nil
	}
	after := time.Duration(s.at-begun) * time.Second
	selector, text, err := s.verified(n)
	if err != nil {
		return "", err
	}
	does := "signs"
	if selector == was.Selector(stolen) {
		does = "gets another key"
	}
	text = fmt.Sprintf("%s: %s %s %s%s", what, selector, does, about(after), text)
	if spec.Emergency {
		alive, err := s.receivers(was.Selector(stolen)+"._domainkey."+was.Name.Host(), stolen.Payload)
		if err != nil {
			return "", err
		}
		if alive != nobody {
			text += "; the stolen key can still be verified"
		}
	}
	return text, nil
}
