// Package mailauth reads DKIM key records and DMARC policy records as mail receivers do, and finds
// the DMARC policy that applies to a name. It sends no queries and verifies no signatures.
//
// Start with [ParseDKIM], [ParseDMARC] and [DiscoverDMARC]. For SPF, package zone checks the syntax,
// and package internal/dnscheck evaluates records.
package mailauth

import "strings"

// whiteSpace lists the characters that may surround tags (RFC 6376, section 2.8).
const whiteSpace = " \t\r\n"

// A Tag is an element of a tag list (RFC 6376, section 3.2). If the element has no equals sign,
// Name is empty and Value is its text.
type Tag struct{ Name, Value string }

// splitTags splits a tag list, which may end with a semicolon. It validates nothing.
func splitTags(text string) (tags []Tag) {
	text = strings.TrimSuffix(strings.Trim(text, whiteSpace), ";")
	if text == "" {
		return nil
	}
	for part := range strings.SplitSeq(text, ";") {
		name, value, ok := strings.Cut(part, "=")
		if !ok {
			name, value = "", part
		}
		tags = append(tags, Tag{strings.Trim(name, whiteSpace), strings.Trim(value, whiteSpace)})
	}
	return tags
}
