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
func (c *checker) attempt(n zone.Name, v dnsprobe.ServerView) bool {
	switch {
	case len(v.Aliases) > 0:
		return slices.ContainsFunc(v.Aliases, c.isOurs)
	case len(v.Records) == 0:
		return false
	}
	switch v.Records[0].Type {
	case zone.TypeMX:
		return c.copied(state.CustomerRecord{Purpose: state.PurposeBounce}, v.Records)
	case zone.TypeTXT:
		return forKey(n) || c.includesOurs(n) || !slices.ContainsFunc(v.Records, func(r dnsprobe.RR) bool { return !c.isOurs(typed(r)) })
	}
	return c.proxied() || c.copied(state.CustomerRecord{Purpose: state.PurposeTracking}, v.Records)
}

// forKey says whether a name is one that only a key has.
func forKey(n zone.Name) bool { return strings.Contains(n.Host(), "._domainkey.") }

// typed is the name that a customer entered as text; empty: the text is no name.
func typed(r dnsprobe.RR) zone.Name {
	return parsed(strings.ToLower(strings.Trim(strings.Join(r.Strings, ""), ` "`)))
}

// isOurs says whether a name is in a zone of the platform, also if a DNS panel added the customer's zone to it.
func (c *checker) isOurs(n zone.Name) bool {
	if n == "" {
		return false
	}
	entered := parsed(strings.TrimSuffix(n.Host(), "."+c.report.Zone.Host()))
	return slices.ContainsFunc(c.ours, func(apex zone.Name) bool { return n.In(apex) || entered.In(apex) })
}

// typedAsText says whether the name of a record has the value of this one or its neighbour as text.
func (c *checker) typedAsText(r *Record) bool {
	return !strings.HasPrefix(r.Answer, "MX ") && slices.ContainsFunc(c.report.Records, func(o Record) bool {
		return o.Owner == r.Owner && strings.Contains(r.Answer, o.asText())
	})
}

func (r *Record) asText() string { return `TXT "` + strings.TrimSuffix(r.Value, ".") }

func (r *Record) hasText() bool { return strings.Contains(r.Answer, r.asText()) }

// proxied says whether the customer's DNS host may answer with a proxy in place of our aliases.
func (c *checker) proxied() bool {
	p := providerOf(c.servers())
	return p != nil && p.ProxiesCNAMEs || c.addressed()
}

// addressed says whether addresses stand at the name of a key: nobody but a proxy puts them there. If a wildcard answers for the key, the
// bounce host must have addresses of its own too: otherwise it may be a wildcard for the customer's web sites.
func (c *checker) addressed() bool {
	var key, keyItself, bounce bool
	for _, r := range c.report.Records {
		for _, v := range c.traces[zone.Question{Name: r.Owner, Type: zone.TypeA}].Views {
			there := v.Outcome == dnsprobe.OutcomeRecords
			key = key || there && r.Purpose == state.PurposeDKIM
			keyItself = keyItself || there && r.Purpose == state.PurposeDKIM && !v.Synthesized
			bounce = bounce || there && r.Purpose == state.PurposeBounce && !v.Synthesized
		}
	}
	return keyItself || key && bounce
}

var escapes = regexp.MustCompile(`(\\[12]\d\d)+`)

// legible has letters in place of the numbers that zone files have beyond ASCII. People look for what they typed.
func legible(text string) string {
	return escapes.ReplaceAllStringFunc(text, func(run string) string {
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
