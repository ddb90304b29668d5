package zones

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"authd/cluster/state/rule"
	"authd/keys"
	"authd/zone"
)

// CheckPace refuses a rotation policy that the keys cannot keep. slots: they are those of domains in CNAME mode.
func (s *PoolSpec) CheckPace(slots bool) *rule.Refusal {
	err := s.Policy.Check(slots)
	if err == nil {
		return nil
	}
	var bad *keys.PolicyError
	if errors.As(err, &bad) {
		return rule.Invalid("dkim."+bad.Field, "%s", bad.Message)
	}
	return rule.Invalid("dkim", "%v", err)
}

// checkSPF allows literal addresses and, if the pool says that it has them, the SPF records of mail vendors. All
// else would cost receivers look-ups, of which they do ten (RFC 7208 section 4.6.4).
func checkSPF(in []string, includes bool) ([]string, *rule.Refusal) {
	if len(in) > MaxSPF {
		return nil, rule.Invalid("spf", "%d mechanisms: at most %d", len(in), MaxSPF)
	}
	out := make([]string, 0, len(in))
	for i, mechanism := range in {
		one, r := checkMechanism(rule.Element("spf", i), mechanism, includes)
		if r != nil {
			return nil, r
		}
		if slices.Contains(out, one) {
			return nil, rule.Invalid(rule.Element("spf", i), "%s is there twice", rule.Quote(mechanism))
		}
		out = append(out, one)
	}
	return out, nil
}

// checkMechanism also gives the mechanism as it is published.
func checkMechanism(field, mechanism string, includes bool) (string, *rule.Refusal) {
	kind, text, _ := strings.Cut(mechanism, ":")
	if includes && kind == "include" {
		n, err := zone.ParseHost(text)
		if err != nil {
			return "", rule.Invalid(field, "%v", err)
		}
		return "include:" + n.Host(), nil
	}
	prefix, err := parsePrefix(text)
	switch {
	case kind != "ip4" && kind != "ip6":
		return "", rule.Invalid(field, "%s: want ip4:ADDRESS[/LENGTH], ip6:ADDRESS[/LENGTH] or, for a mail vendor, include:NAME: other mechanisms cost receivers more look-ups", rule.Quote(mechanism))
	case err != nil || prefix.Addr().Is4() != (kind == "ip4"):
		return "", rule.Invalid(field, "%s: not an address or prefix of that family", rule.Quote(mechanism))
	case prefix != prefix.Masked():
		return "", rule.Invalid(field, "%s: host bits are set: did you mean %s?", rule.Quote(mechanism), prefix.Masked())
	case prefix.Bits() == 0:
		return "", rule.Invalid(field, "%s would let everyone in the world send", rule.Quote(mechanism))
	case prefix.IsSingleIP():
		return kind + ":" + prefix.Addr().String(), nil
	}
	return kind + ":" + prefix.String(), nil
}

func parsePrefix(text string) (netip.Prefix, error) {
	if strings.Contains(text, "/") {
		return netip.ParsePrefix(text)
	}
	a, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Prefix{}, err
	}
	if a.Zone() != "" || a.Is4In6() {
		return netip.Prefix{}, rule.ErrDamaged
	}
	return netip.PrefixFrom(a, a.BitLen()), nil
}

func checkMX(in []zone.MX) ([]zone.MX, *rule.Refusal) {
	if len(in) > maxMX {
		return nil, rule.Invalid("mx", "%d hosts: at most %d", len(in), maxMX)
	}
	for i, mx := range in {
		if mx.Host == zone.Root {
			if len(in) > 1 || mx.Preference != 0 {
				return nil, rule.Invalid(rule.Element("mx", i), "a null MX is written 0 . and stands alone (RFC 7505 section 3)")
			}
			continue
		}
		if r := rule.CheckHost(rule.Element("mx", i)+".host", mx.Host); r != nil {
			return nil, r
		}
		for _, before := range in[:i] {
			if before.Host == mx.Host {
				return nil, rule.Invalid(rule.Element("mx", i)+".host", "%s is there twice", rule.QuoteName(mx.Host))
			}
		}
	}
	out := slices.Clone(in)
	slices.SortFunc(out, func(a, b zone.MX) int {
		if a.Preference != b.Preference {
			return int(a.Preference) - int(b.Preference)
		}
		return strings.Compare(string(a.Host), string(b.Host))
	})
	return out, nil
}

// checkIssuers checks the CAs of a pool and gives them in order.
func checkIssuers(s PoolSpec) ([]string, *rule.Refusal) {
	if len(s.CAA) > 0 && s.ClickCNAME != "" {
		return nil, rule.Invalid("caa", "beside click.cname there is no room for CAA records (RFC 1034 section 3.6.2): publish them at %s, and leave caa empty", rule.QuoteName(s.ClickCNAME))
	}
	if len(s.CAA) > maxIssuers {
		return nil, rule.Invalid("caa", "%d CAs: at most %d", len(s.CAA), maxIssuers)
	}
	out := slices.Clone(s.CAA)
	slices.Sort(out)
	for i, ca := range out {
		if ca == "" || len(ca) > maxIssuerText || !rule.Printable(ca) {
			return nil, rule.Invalid("caa", "%s: want 1 to %d printable ASCII characters", rule.Quote(ca), maxIssuerText)
		}
		if i > 0 && ca == out[i-1] {
			return nil, rule.Invalid("caa", "%s is there twice", rule.Quote(ca))
		}
	}
	return out, nil
}

// NamePattern is how a pool names what customers add. What is empty follows from the brand.
type NamePattern struct {
	// DKIM is a selector with {n} in place of its number, as in "acme{n}".
	DKIM   string `cbor:"1,keyasint,omitempty"`
	Bounce string `cbor:"2,keyasint,omitempty"`
	Click  string `cbor:"3,keyasint,omitempty"`
}

// Selector is the selector with a number.
func (p NamePattern) Selector(brand, number string) string {
	if p.DKIM == "" {
		return brand + number
	}
	return strings.ReplaceAll(p.DKIM, numberMark, number)
}

// numberMark is what stands for the number of a selector in a pattern.
const numberMark = "{n}"

func (p NamePattern) check() *rule.Refusal {
	if p.DKIM != "" {
		if strings.Count(p.DKIM, numberMark) != 1 {
			return rule.Invalid("names.dkim", "%s: want {n} once, where the number of the selector goes, as in acme{n}", rule.Quote(p.DKIM))
		}
		if err := keys.CheckSelector(strings.ReplaceAll(p.DKIM, numberMark, "1")); err != nil {
			return rule.Invalid("names.dkim", "%v", err)
		}
	}
	for _, of := range [...][2]string{{"names.bounce", p.Bounce}, {"names.click", p.Click}} {
		if of[1] != "" && rule.CheckID("", of[1]) != nil {
			return rule.Invalid(of[0], "%s: want one label of a-z, 0-9 and hyphens", rule.Quote(of[1]))
		}
	}
	return nil
}

// UsualSlots is how many target names an algorithm has in mode cname, unless an import has two.
const UsualSlots = 3
