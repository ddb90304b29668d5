package mailauth

import (
	"errors"
	"net/url"
	"strings"

	"github.com/emersion/go-msgauth/dmarc"
)

// A DMARCRecord is a DMARC Policy Record (RFC 9989, section 4.7). Keywords are in lower case.
type DMARCRecord struct {
	Text string
	// Policy is the effective value of p=. It is empty if the record makes receivers skip DMARC.
	Policy     string
	StrictDKIM bool
	PSD        string   // "y", "n", "u" or ""
	ReportURIs []string // the valid URIs in rua=
	// Malformed is set if a mistake keeps receivers from applying the intended policy.
	Malformed bool
}

// DMARCTags returns the nonempty elements of a DMARC record, with their names in lower case.
func DMARCTags(text string) (tags []Tag) {
	for _, tag := range splitTags(text) {
		if tag != (Tag{}) {
			tags = append(tags, Tag{strings.ToLower(tag.Name), tag.Value})
		}
	}
	return tags
}

// ParseDMARC parses the concatenated strings of a TXT record, and reports whether receivers
// recognize it as a DMARC record. Invalid tags get their default values (RFC 9989, section 4.8).
func ParseDMARC(text string) (r DMARCRecord, ok bool) {
	tags := DMARCTags(text)
	if len(tags) == 0 || tags[0] != (Tag{"v", "DMARC1"}) || !strings.EqualFold(text[:1], "v") {
		return r, false
	}
	r.Text = text
	values := map[string]string{}
	for _, tag := range tags[1:] {
		switch {
		case tag.Name == "rua":
			r.ReportURIs = validURIs(tag.Value)
		case CheckDMARCTag(tag) == nil:
			values[tag.Name] = strings.ToLower(tag.Value)
		case tag.Name == "p", tag.Name == "sp", tag.Name == "np":
			r.Malformed = true
		}
	}
	r.StrictDKIM = values["adkim"] == "s"
	r.PSD = values["psd"]
	hasPolicy := values["p"] != ""
	if r.Malformed || !hasPolicy { // RFC 9989, section 4.10.1
		if len(r.ReportURIs) == 0 {
			r.Malformed = true
			return r, true
		}
		values = map[string]string{"p": "none"}
	}
	r.Policy = values["p"]
	for _, tag := range tags {
		// Receivers skip elements such as "p:reject" and "policy=reject".
		isSkipped := tag.Name == "" || !hasPolicy
		for _, policy := range []string{"quarantine", "reject"} {
			if isSkipped && policy != r.Policy && strings.HasSuffix(strings.ToLower(tag.Value), policy) {
				r.Malformed = true
			}
		}
	}
	return r, true
}

// validURIs returns the absolute URIs in a comma-separated list.
func validURIs(list string) (uris []string) {
	for uri := range strings.SplitSeq(list, ",") {
		uri = strings.Trim(uri, whiteSpace)
		if u, err := url.Parse(uri); err == nil && u.IsAbs() {
			uris = append(uris, uri)
		}
	}
	return uris
}

// CheckDMARCTag returns an error that describes the valid values if receivers would ignore the value
// of tag. It accepts unknown tags, and does not check report addresses.
func CheckDMARCTag(tag Tag) error {
	name, value := tag.Name, strings.ToLower(tag.Value)
	var want string
	switch name {
	case "p", "sp", "np":
		name = "sp" // go-msgauth predates np=, t= and psd=
		want = "none, quarantine or reject"
	case "adkim", "aspf":
		want = "r or s"
	case "pct":
		want = "a number from 0 to 100"
	case "ri":
		want = "a number of seconds"
	case "fo":
		want = "0, 1, d or s, or several of these separated by colons"
	case "t", "psd":
		if value != "y" && value != "n" && (name != "psd" || value != "u") {
			return errors.New("must be y or n")
		}
		return nil
	default:
		return nil
	}
	// go-msgauth gets one tag at a time, because it rejects a whole record for one invalid tag.
	if _, err := dmarc.Parse("v=DMARC1; p=none; " + name + "=" + value); err != nil {
		return errors.New("must be " + want)
	}
	return nil
}

// DMARCRecords returns the DMARC records among the TXT records of one name.
func DMARCRecords(texts []string) (records []DMARCRecord) {
	for _, text := range texts {
		if r, ok := ParseDMARC(text); ok {
			records = append(records, r)
		}
	}
	return records
}

// A DMARCPolicy is the result of policy discovery for an Author Domain.
type DMARCPolicy struct {
	DMARCRecord
	Author    string
	OrgDomain string // the Organizational Domain of Author
	Domain    string // the domain whose record applies, or "" if there is none
}

// maxTreeWalkLabels is the length of the longest ancestor that a DNS Tree Walk queries.
const maxTreeWalkLabels = 7

// DiscoverDMARC performs the DNS Tree Walk for author, a lower-case name without a trailing dot
// (RFC 9989, section 4.10). It calls lookup at most eight times, to get the TXT records at _dmarc
// below a domain, and returns its first error.
func DiscoverDMARC(author string, lookup func(domain string) ([]string, error)) (DMARCPolicy, error) {
	p := DMARCPolicy{Author: author, OrgDomain: author}
	labels := strings.Split(author, ".")
	found := map[string]DMARCRecord{}
	publicSuffix := ""
	for i := 0; i < len(labels); i = max(i+1, len(labels)-maxTreeWalkLabels) {
		domain := strings.Join(labels[i:], ".")
		texts, err := lookup(domain)
		if err != nil {
			return DMARCPolicy{}, err
		}
		records := DMARCRecords(texts)
		if len(records) != 1 {
			continue
		}
		found[domain] = records[0]
		p.OrgDomain = domain
		psd := records[0].PSD
		if psd == "y" && i > 0 {
			publicSuffix = domain
			p.OrgDomain = strings.Join(labels[i-1:], ".")
		}
		if psd == "y" || psd == "n" {
			break
		}
	}
	for _, domain := range []string{author, p.OrgDomain, publicSuffix} {
		if r, ok := found[domain]; ok {
			p.DMARCRecord, p.Domain = r, domain
			break
		}
	}
	return p, nil
}

// AcceptsSigner reports whether a valid DKIM signature of some domain keeps a message from failing
// DMARC. p is the result of [DiscoverDMARC] for the message's From domain, and signer the result
// for the signing domain. If p has no policy, no mail fails.
func (p DMARCPolicy) AcceptsSigner(signer DMARCPolicy) bool {
	isRelaxedMatch := !p.StrictDKIM && p.OrgDomain == signer.OrgDomain
	return p.Policy == "" || p.Author == signer.Author || isRelaxedMatch
}
