package zone

import (
	"fmt"
	"net/url"
	"strings"
)

// A pool can list the CAs that may issue certificates for its tracking hosts. These CAA records
// take precedence over the customer's: a CA first looks for CAA records at the host itself,
// following CNAMEs, and climbs to the parent names in the customer's DNS only if it finds none (RFC
// 8659, section 3).

const (
	maxCAAIssuers      = 8   // per pool, to keep the reply small
	maxCAAIssuerLength = 255 // in bytes, including parameters
)

// renderCAA renders the CAA records of the pool's tracking hosts.
func (p *Pool) renderCAA(plan *PoolPlan) error {
	if len(plan.CAA) > 0 && plan.TrackingCNAME != "" {
		return fmt.Errorf("caa: CAA records cannot coexist with a tracking CNAME (RFC 1034 section 3.6.2)")
	}
	if len(plan.CAA) > maxCAAIssuers {
		return fmt.Errorf("caa: %d CAs exceed the limit of %d", len(plan.CAA), maxCAAIssuers)
	}
	var data [][]byte
	for _, ca := range plan.CAA {
		if ca == "" || len(ca) > maxCAAIssuerLength {
			return fmt.Errorf("caa: CA value has %d bytes, want 1 to %d", len(ca), maxCAAIssuerLength)
		}
		data = append(data, caaIssueData(ca))
	}
	p.trackingCAA = newWireRRset(TypeCAA, TTLTracking, sortRDATA(data))
	return nil
}

// caaIssueData returns the RDATA of a CAA record that authorizes issuer (RFC 8659, section 4.2).
func caaIssueData(issuer string) []byte { return append([]byte("\x00\x05issue"), issuer...) }

// CheckCAAIssuer returns an error unless text is the issuer domain of a CA, optionally followed by
// parameters, as in "ca.example; accounturi=https://ca.example/acct/1". Like [CheckRecord], it is
// for the API only and must not be called by the state machine.
func CheckCAAIssuer(text string) error {
	if err := checkCAAIssuer(text); err != nil {
		return fmt.Errorf("CA %s: %w", quoteInput(text), err)
	}
	return nil
}

func checkCAAIssuer(text string) error {
	for _, c := range text {
		if c < ' ' || c > '~' {
			return fmt.Errorf("invalid character %q: only printable ASCII is allowed", c)
		}
	}
	issuer, rest, hasParams := strings.Cut(text, ";")
	if strings.TrimSpace(issuer) == "" {
		return fmt.Errorf("must begin with the CA's domain, such as letsencrypt.org")
	}
	if strings.ContainsAny(strings.TrimSpace(issuer), ` "`) {
		return fmt.Errorf("specify only the CA's domain, such as letsencrypt.org, not the whole record")
	}
	if err := checkCAA(caaIssueData(text)); err != nil {
		return err
	}
	if !hasParams {
		return nil
	}
	for part := range strings.SplitSeq(rest, ";") {
		name, value, ok := strings.Cut(strings.TrimSpace(part), "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		if !ok || name == "" || value == "" || strings.Contains(value, " ") {
			return fmt.Errorf("parameters must be name=value pairs separated by semicolons (RFC 8659 section 4.2)")
		}
		if u, err := url.Parse(value); name == "accounturi" && (err != nil || u.Scheme == "" || u.Host == "") {
			return fmt.Errorf("accounturi must be the URL of your account at the CA (RFC 8657 section 3)")
		}
	}
	return nil
}
