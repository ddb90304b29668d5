package dkimdiag

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"
)

// A Receiver holds what the last receiver of a message noted in Authentication-Results fields
// (RFC 8601). Its texts are safe to display, but anybody who has handled the file may have forged them.
type Receiver struct {
	Name    string   `json:"name,omitempty"` // Outlook gives none
	Results []Result `json:"results"`
}

// A Result is one verdict of a [Receiver].
type Result struct {
	Method   string `json:"method"` // dkim, spf or dmarc
	Value    string `json:"value"`  // such as pass
	Comment  string `json:"comment,omitempty"`
	Domain   string `json:"domain,omitempty"`
	Selector string `json:"selector,omitempty"`

	dataPrefix string // the start of the signature's b= tag (RFC 6008)
	isHELO     bool   // SPF was checked only for the mail server's name
}

const (
	maxResults         = 64       // no further field is read after this many
	maxResultsFieldLen = 16 << 10 // in bytes
)

// Verdict returns the result of spf or dmarc, or "" if there is none. A result for MAIL FROM takes
// precedence over one for HELO.
func (r Receiver) Verdict(method string) (value string) {
	for _, result := range r.Results {
		if result.Method == method {
			if value = result.Value; !result.isHELO {
				break
			}
		}
	}
	return value
}

// lastReceiver returns what the last receiver of a message noted in the Authentication-Results
// fields of the header head. It starts at the top field. Some receivers write a field for each
// check, even under several host names, so it also reads the following fields. It stops at a field
// of another receiver, or at one that repeats a check. Such a field comes from a forwarder, even if
// that has the same name.
func lastReceiver(head string) (r Receiver) {
	var hasField, isOtherHop bool
	for header := range headerFields(head) {
		field, value := cutField(header)
		if hasField && strings.EqualFold(field, "Received") {
			isOtherHop = true
		}
		if !strings.EqualFold(field, "Authentication-Results") {
			continue
		}
		name, results := parseResults(value[:min(len(value), maxResultsFieldLen)])
		if !hasField {
			r.Name, hasField = name, true
		}
		isSiblingHost := !isOtherHop && OrganizationalDomain(name) == OrganizationalDomain(r.Name)
		isSameReceiver := name == r.Name || isSiblingHost
		isRepeated := func(next Result) bool {
			return slices.ContainsFunc(r.Results, func(old Result) bool {
				return old.Method == next.Method && (isOtherHop || old.subject() == next.subject())
			})
		}
		if !isSameReceiver || len(r.Results) >= maxResults || slices.ContainsFunc(results, isRepeated) {
			break
		}
		r.Results = append(r.Results, results...)
	}
	return r
}

// subject returns a Result with only the fields that say what r is about: which signature for DKIM,
// and otherwise whether it is about HELO. Two results with the same method and subject are for the
// same check.
func (r Result) subject() Result {
	if r.Method != "dkim" {
		return Result{isHELO: r.isHELO}
	}
	return Result{Domain: r.Domain, Selector: r.Selector, dataPrefix: r.dataPrefix}
}

// OrganizationalDomain returns the registered domain that contains host, or host if there is none.
func OrganizationalDomain(host string) string {
	domain, _ := publicsuffix.EffectiveTLDPlusOne(host)
	return cmp.Or(domain, host)
}

// propertyPattern matches name=value. A method's name may have a version, and a value may be quoted.
var propertyPattern = regexp.MustCompile(`([\w.-]+)(?:\s*/\s*\d+)?\s*=\s*((?:"(?:[^"\\]|\\.)*"|[^\s"])*)`)

// parseResults parses the value of an Authentication-Results field. A strict parser would reject
// Outlook's, which lacks the server's name, and Yahoo's, which has results such as perm_fail.
func parseResults(value string) (name string, results []Result) {
	for isFirst := true; value != ""; isFirst = false {
		var text, comment string
		text, comment, value = cutClause(value)
		if words := strings.Fields(text); isFirst && len(words) > 0 && !strings.Contains(words[0], "=") {
			name = strings.ToLower(Sanitize(words[0]))
		}
		var method string
		props := map[string]string{}
		for _, match := range propertyPattern.FindAllStringSubmatch(text, -1) {
			key := strings.ToLower(match[1])
			method = cmp.Or(method, key)
			props[key] = Sanitize(strings.Trim(match[2], `"`))
		}
		if !slices.Contains([]string{"dkim", "spf", "dmarc"}, method) || props[method] == "" {
			continue
		}
		identity := cmp.Or(props["header.d"], props["header.i"], props["header.from"],
			props["smtp.mailfrom"], props["smtp.helo"])
		if identity == "none" { // Outlook found no signature
			identity = ""
		}
		results = append(results, Result{
			Method:     method,
			Value:      strings.ToLower(props[method]),
			Comment:    cmp.Or(props["reason"], Sanitize(comment)),
			Domain:     strings.ToLower(identity[strings.LastIndexByte(identity, '@')+1:]),
			Selector:   strings.ToLower(props["header.s"]),
			dataPrefix: props["header.b"],
			isHELO:     props["smtp.helo"] != "" && props["smtp.mailfrom"] == "",
		})
	}
	return name, results
}

// cutClause cuts value at the first semicolon outside quotes and comments, which may be nested. It
// separates the comments from the text before that.
func cutClause(value string) (text, comments, rest string) {
	var outside, inside []byte
	var isQuoted, isEscaped bool
	depth := 0
	for i := range len(value) {
		c := value[i]
		switch {
		case isEscaped:
			isEscaped = false
		case c == '\\':
			isEscaped = true
		case c == '"' && depth == 0:
			isQuoted = !isQuoted
		case isQuoted:
		case c == ';' && depth == 0:
			return string(outside), string(inside), value[i+1:]
		case c == '(':
			if depth++; depth == 1 {
				c = ' '
			}
		case c == ')' && depth > 0:
			if depth--; depth == 0 {
				c = ' '
			}
		}
		if depth > 0 {
			inside = append(inside, c)
		} else {
			outside = append(outside, c)
		}
	}
	return string(outside), string(inside), ""
}

// SignaturesOf returns the signatures that r may be about. There can be several, because a receiver
// need not name the selector, or even the domain.
func (m *Message) SignaturesOf(r Result) []Signature {
	var byName, byData []Signature
	for _, s := range m.Signatures {
		// Gmail and Yahoo give the signature's identity, which may be below its domain.
		isBelow := r.Selector != "" && strings.HasSuffix(r.Domain, "."+s.Domain)
		hasDomain := r.Domain == "" || r.Domain == s.Domain || isBelow
		hasSelector := r.Selector == "" || r.Selector == s.Selector
		if r.Method != "dkim" || !hasDomain || !hasSelector {
			continue
		}
		byName = append(byName, s)
		if strings.HasPrefix(s.data, r.dataPrefix) {
			byData = append(byData, s)
		}
	}
	if len(byData) > 0 {
		return byData
	}
	return byName
}
