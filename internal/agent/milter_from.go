package agent

import (
	"regexp"
	"strings"
	"unicode/utf8"

	"golang.org/x/net/idna"
)

// maxTenantFromFieldBytes limits a tenant's From: field. Mail servers break lines of more than 998
// bytes after the milter has seen them, and a break inside the address would shorten its domain.
const maxTenantFromFieldBytes = 900

// The grammar of a tenant's From: field is a subset of the mailbox of RFC 5322, section 3.4. It
// leaves out the forms on which parsers disagree: lists, groups, routes, quoted local parts, domain
// literals, nested comments, and comments or white space in or after the address.
const (
	// displayNameCharExpr is atext, a dot, white space, or a non-ASCII character in any encoding.
	displayNameCharExpr   = `[^\x00-\x08\x0a-\x1f\x7f()<>\[\]:;@\\,"]`
	quotedDisplayNameExpr = `"(?:[^\x00-\x08\x0a-\x1f\x7f"\\]|\\[ -~])*"`
	// localPartAtomExpr lacks % and !, which some mail servers rewrite as routes.
	localPartAtomExpr = "[\\pL\\pM\\pN#$&'*+/=?^_`{|}~-]+"
	domainLabelExpr   = `[\pL\pM\pN_-]+`
)

var (
	displayNamePattern = regexp.MustCompile(`^(?:` + displayNameCharExpr + `|` + quotedDisplayNameExpr + `|\(` +
		displayNameCharExpr + `*\))*$`)
	addressPattern = regexp.MustCompile(`^` + localPartAtomExpr + `(?:\.` + localPartAtomExpr + `)*@` +
		domainLabelExpr + `(?:\.` + domainLabelExpr + `)*$`)
	encodedWordPattern = regexp.MustCompile(`=\?[\w*-]+\?[BbQq]\?[^?"\\<>() \t]*\?=`)
)

// tenantAuthor returns the From: address of a message from a tenant's login. A tenant may craft a
// header in which the milter finds one address and a receiver another, so only unambiguous forms
// pass.
func (h *mailHeader) tenantAuthor() (localPart, domain string, rejection *smtpRejection) {
	from, rejection := h.fromField()
	if rejection != nil {
		return "", "", rejection
	}
	if h.hasStrayLineBreak {
		return "", "", rejectContent("A header field contains a bare CR or LF. End each line with CRLF.")
	}
	localPart, domain, ok := parseMailbox(from)
	if !ok {
		return "", "", &smtpRejection{`5.6.0 From: must be one plain address with an optional name, ` +
			`such as "Doe, Jane" <jane@customer.example>. ` +
			"Quote a name that has punctuation, and put no second address in it."}
	}
	return localPart, domain, nil
}

// parseMailbox returns the address in the unfolded value of a From: field, with its domain in
// ASCII. It reports false unless the value has the form "address" or "name <address>".
func parseMailbox(from string) (localPart, domain string, ok bool) {
	if len(from) > maxTenantFromFieldBytes {
		return "", "", false
	}
	address := strings.Trim(from, " \t")
	if i := strings.LastIndexByte(address, '<'); i >= 0 {
		if !isDisplayName(address[:i]) || !strings.HasSuffix(address, ">") {
			return "", "", false
		}
		address = address[i+1 : len(address)-1]
	}
	// Some parsers decode encoded words in an address, although RFC 2047, section 5, forbids them.
	if !addressPattern.MatchString(address) || strings.Contains(address, "=?") {
		return "", "", false
	}
	if domain, ok = envelopeDomain(address); !ok {
		return "", "", false
	}
	// Receivers differ in how they map compatibility characters, such as full-width letters.
	localPart, written, _ := strings.Cut(address, "@")
	if utf8.RuneCountInString(written) != len(written) {
		if canonical, err := idna.ToUnicode(domain); err != nil || canonical != strings.ToLower(written) {
			return "", "", false
		}
	}
	return localPart, domain, true
}

// isDisplayName reports whether parsers agree that name is a display name and where it ends.
func isDisplayName(name string) bool {
	// A parser that overlooks quotes or escapes must not find an address in the name.
	if strings.Contains(name, "@") && strings.ContainsAny(name, `<>\`) {
		return false
	}
	// Some parsers let a malformed encoded word run over quotes and brackets. The replacement keeps
	// the last byte of each word, which could also begin the next one.
	if strings.Contains(encodedWordPattern.ReplaceAllString(name, "="), "=?") {
		return false
	}
	return displayNamePattern.MatchString(name)
}

// hasStrayLineBreak reports whether a field's value has a CR or LF that is not part of a fold. Some
// receivers begin a new field there, which could be a second From:.
func hasStrayLineBreak(value string) bool {
	for {
		i := strings.IndexAny(value, "\r\n")
		if i < 0 {
			return false
		}
		value = strings.TrimPrefix(value[i:], "\r")
		if !strings.HasPrefix(value, "\n ") && !strings.HasPrefix(value, "\n\t") {
			return true
		}
		value = value[1:]
	}
}
