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
	"authd/internal/dnsprovider"
	"authd/zone"
)

// isSetupAttempt reports whether the answer for n results from the customer's attempt, possibly
// incorrect, to publish authd's records. Nothing else depends on such a record, so a check may
// advise changing it.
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
		return isDomainKeyName(n) || c.mentionsPoolSPF(v.Records) ||
			!slices.ContainsFunc(v.Records, func(r dnsprobe.RR) bool { return !c.isPlatformName(nameFromTXT(r)) })
	}
	return c.mayBeProxied() || c.matchesAliasTarget(state.CustomerRecord{Purpose: state.PurposeTracking}, v.Records)
}

// mentionsPoolSPF reports whether an SPF record among records names the pool's, correctly or not.
func (c *checker) mentionsPoolSPF(records []dnsprobe.RR) bool {
	include, ok := c.st.PlatformConfig().SPFIncludeName(c.domain.Pool)
	return ok && slices.ContainsFunc(joinTXTRecords(records), func(text string) bool {
		return zone.IsSPF(text) && strings.Contains(strings.ToLower(text), include.Host())
	})
}

// isDomainKeyName reports whether n is below a _domainkey label, where only DKIM keys belong.
func isDomainKeyName(n zone.Name) bool { return strings.Contains(n.Host(), "._domainkey.") }

// nameFromTXT parses the text of a TXT record as a domain name. It returns "" if the text is not a
// name.
func nameFromTXT(r dnsprobe.RR) zone.Name {
	return parseNameOrEmpty(strings.ToLower(strings.Trim(strings.Join(r.TXTStrings, ""), ` "`)))
}

// isPlatformName reports whether n is in a platform zone, even if a control panel has appended the
// customer's zone to it.
func (c *checker) isPlatformName(n zone.Name) bool {
	if n == "" {
		return false
	}
	withoutZone := parseNameOrEmpty(strings.TrimSuffix(n.Host(), "."+c.zone.Host()))
	return slices.ContainsFunc(c.platformZones, func(apex zone.Name) bool { return n.In(apex) || withoutZone.In(apex) })
}

// isEnteredAsTXT reports whether the name of r has a TXT record that contains the value of r, or of
// another required record at that name.
func (c *checker) isEnteredAsTXT(r *record) bool {
	if r.Type == "TXT" || strings.HasPrefix(r.answer, "MX ") {
		return false
	}
	return slices.ContainsFunc(c.records, func(o record) bool {
		return o.Owner == r.Owner && strings.Contains(r.answer, o.valueAsTXT())
	})
}

func (r *record) valueAsTXT() string { return `TXT "` + strings.TrimSuffix(r.Value, ".") }

func (r *record) answerHasValueAsTXT() bool { return strings.Contains(r.answer, r.valueAsTXT()) }

// mayBeProxied reports whether the customer's DNS provider may be answering with proxy addresses
// instead of the required aliases.
func (c *checker) mayBeProxied() bool {
	p := dnsprovider.Detect(c.zoneServers())
	return p != nil && p.ProxiesCNAMEs || c.keyHasProxyAddresses()
}

// keyHasProxyAddresses reports whether a DKIM name has A records, which only a proxy would put
// there. If they come from a wildcard, which may be for the customer's websites, the bounce host
// must also have A records of its own.
func (c *checker) keyHasProxyAddresses() bool {
	var key, exactKey, bounce bool
	for _, r := range c.records {
		for _, v := range c.views(r.Owner, zone.TypeA) {
			hasAddresses := v.Outcome == dnsprobe.OutcomeRecords
			key = key || hasAddresses && r.Purpose == state.PurposeDKIM
			exactKey = exactKey || hasAddresses && r.Purpose == state.PurposeDKIM && !v.FromWildcardOrDNAME
			bounce = bounce || hasAddresses && r.Purpose == state.PurposeBounce && !v.FromWildcardOrDNAME
		}
	}
	return exactKey || key && bounce
}

var decimalEscapePattern = regexp.MustCompile(`(\\[12]\d\d)+`)

// decodeUTF8Escapes replaces \DDD escapes that encode printable non-ASCII characters with those
// characters, so that customers recognize what they typed.
func decodeUTF8Escapes(text string) string {
	return decimalEscapePattern.ReplaceAllStringFunc(text, func(run string) string {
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
