package dnscheck

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// Customers make mistakes with our records. What they made of them is theirs to fix, and never a stranger's record
// that somebody may need.

// attempt says whether an answer at a name is what the customer made of our records. The check says what to change.
func (c *checker) isSetupAttempt(n zone.Name, v dnsprobe.ServerView) bool {
	switch {
	case len(v.Aliases) > 0:
		return slices.ContainsFunc(v.Aliases, c.isPlatformName)
	case len(v.Records) == 0:
		return false
	}
	switch v.Records[0].Type {
	case zone.TypeMX:
		return c.matchesAliasTarget(state.CustomerRecord{Purpose: state.PurposeBounce}, v.Records)
	case zone.TypeTXT:
		return isDomainKeyName(n) || c.includesPoolSPF(n) || !slices.ContainsFunc(v.Records, func(r dnsprobe.RR) bool { return !c.isPlatformName(nameFromTXT(r)) })
	}
	return c.mayBeProxied() || c.matchesAliasTarget(state.CustomerRecord{Purpose: state.PurposeTracking}, v.Records)
}

// forKey says whether a name is one that only a key has.
func isDomainKeyName(n zone.Name) bool { return strings.Contains(n.Host(), "._domainkey.") }

// typed is the name that a customer entered as text; empty: the text is no name.
func nameFromTXT(r dnsprobe.RR) zone.Name {
	return parseNameOrEmpty(strings.ToLower(strings.Trim(strings.Join(r.Strings, ""), ` "`)))
}

// isOurs says whether a name is in a zone of the platform, also if a DNS panel added the customer's zone to it.
func (c *checker) isPlatformName(n zone.Name) bool {
	if n == "" {
		return false
	}
	withoutZone := parseNameOrEmpty(strings.TrimSuffix(n.Host(), "."+c.report.Zone.Host()))
	return slices.ContainsFunc(c.platformZones, func(apex zone.Name) bool { return n.In(apex) || withoutZone.In(apex) })
}

// typedAsText says whether the name of a record has the value of this one or its neighbour as text.
func (c *checker) isEnteredAsTXT(r *Record) bool {
	return !strings.HasPrefix(r.Answer, "MX ") && slices.ContainsFunc(c.report.Records, func(o Record) bool {
		return o.Owner == r.Owner && strings.Contains(r.Answer, o.valueAsTXT())
	})
}

func (r *Record) valueAsTXT() string { return `TXT "` + strings.TrimSuffix(r.Value, ".") }

func (r *Record) answerHasValueAsTXT() bool { return strings.Contains(r.Answer, r.valueAsTXT()) }

// proxied says whether the customer's DNS host may answer with a proxy in place of our aliases.
func (c *checker) mayBeProxied() bool {
	p := detectProvider(c.zoneServers())
	return p != nil && p.ProxiesCNAMEs || c.keyHasProxyAddresses()
}

// addressed says whether addresses stand at the name of a key: nobody but a proxy puts them there. If a wildcard answers for the key, the
// bounce host must have addresses of its own too: otherwise it may be a wildcard for the customer's web sites.
func (c *checker) keyHasProxyAddresses() bool {
	var key, exactKey, bounce bool
	for _, r := range c.report.Records {
		for _, v := range c.traces[zone.Question{Name: r.Owner, Type: zone.TypeA}].Views {
			hasAddresses := v.Outcome == dnsprobe.OutcomeRecords
			key = key || hasAddresses && r.Purpose == state.PurposeDKIM
			exactKey = exactKey || hasAddresses && r.Purpose == state.PurposeDKIM && !v.Synthesized
			bounce = bounce || hasAddresses && r.Purpose == state.PurposeBounce && !v.Synthesized
		}
	}
	return exactKey || key && bounce
}

var decimalEscapes = regexp.MustCompile(`(\\[12]\d\d)+`)

// legible has letters in place of the numbers that zone files have beyond ASCII. People look for what they typed.
func decodeUTF8Escapes(text string) string {
	return decimalEscapes.ReplaceAllStringFunc(text, func(run string) string {
		var raw []byte
		for number := range strings.SplitSeq(run[1:], `\`) {
			n, err := strconv.ParseUint(number, 10, 8)
			if err != nil {
				return run
			}
			raw = append(raw, byte(n))
		}
		if !utf8.Valid(raw) || strings.ContainsFunc(string(raw), func(r rune) bool { return !unicode.IsPrint(r) }) {
			return run
		}
		return string(raw)
	})
}
