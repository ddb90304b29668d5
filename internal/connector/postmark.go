package connector

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"authd/api"
)

// postmark is an account at Postmark. It makes a key for each domain, and signs when it has found the key's record. If somebody has it
// make another key, the old one signs until Postmark has found the record of the new one.
//
// The connector adds domains, and changes nothing else there. So it may also work for a domain that somebody added before.
type postmark struct {
	base   string
	token  func() (string, error) // read for each call, so a new token needs no restart
	client *http.Client
	ids    map[string]int64 // Postmark's numbers of the domains; nil: not known
}

var postmarkKind = vendorKind{open: openPostmark, pace: 200 * time.Millisecond, oldSigns: true}

func openPostmark(o *accountConfig) (vendor, error) {
	for key, set := range map[string]bool{"region": o.Region != "", "bounce_host": o.BounceHost, "adopt": len(o.Adopt) > 0} {
		if set {
			return nil, fmt.Errorf("%s: Postmark has no use for it: leave it out", key)
		}
	}
	p := &postmark{base: "https://api.postmarkapp.com", token: func() (string, error) { return accountKey(o.AccountKeyFile) }, client: &http.Client{}}
	if o.Endpoint != "" {
		p.base = strings.TrimRight(o.Endpoint, "/")
	}
	if _, err := p.token(); err != nil {
		return nil, keyFileError(err)
	}
	return p, nil
}

// account finds out whether the token works. Postmark has no call that says how the account stands.
func (p *postmark) account(ctx context.Context) error {
	err := p.call(ctx, http.MethodGet, "/domains?count=1&offset=0", nil, nil)
	if errors.Is(err, errRefused) {
		return &accountError{api.AccountSuspended, strings.TrimPrefix(err.Error(), errRefused.Error()+": ")}
	}
	return err
}

func (p *postmark) list(ctx context.Context, from string) (page []listedAtVendor, next string, err error) {
	const most = 500 // that Postmark gives at once
	var got struct {
		Domains []struct {
			ID           int64
			Name         string
			DKIMVerified bool
		}
	}
	skip, _ := strconv.Atoi(from) // it was made here
	if err := p.call(ctx, http.MethodGet, fmt.Sprintf("/domains?count=%d&offset=%d", most, skip), nil, &got); err != nil {
		return nil, "", err
	}
	if p.ids == nil {
		p.ids = map[string]int64{}
	}
	for _, d := range got.Domains {
		name := strings.ToLower(d.Name)
		p.ids[name] = d.ID
		page = append(page, listedAtVendor{name, d.DKIMVerified})
	}
	if len(page) == most {
		next = strconv.Itoa(skip + most)
	}
	return page, next, nil
}

// path is that of a domain. The API finds domains by number alone.
func (p *postmark) path(ctx context.Context, domain string) (string, error) {
	if p.ids == nil {
		for from, first := "", true; first || from != ""; first = false {
			var err error
			if _, from, err = p.list(ctx, from); err != nil {
				p.ids = nil
				return "", err
			}
		}
	}
	id, ok := p.ids[domain]
	if !ok {
		return "", errUnknown
	}
	return fmt.Sprintf("/domains/%d", id), nil
}

// postmarkDomain is what Postmark says of a domain, and which records it wants.
type postmarkDomain struct {
	ID                                    int64
	DKIMVerified                          bool
	DKIMHost, DKIMTextValue               string // of the key that signs
	DKIMPendingHost, DKIMPendingTextValue string // of a key whose record Postmark has not found yet
	DKIMRevokedHost, DKIMRevokedTextValue string // of the key before
	SafeToRemoveRevokedKeyFromDNS         any    // the documentation has a boolean, and Postmark's own client a text
	ReturnPathDomain                      string
	ReturnPathDomainCNAMEValue            string
	ReturnPathDomainVerified              bool
}

func (p *postmark) wants(ctx context.Context, domain string) (out wantedByVendor, err error) {
	at, err := p.path(ctx, domain)
	if err != nil {
		return out, err
	}
	var d postmarkDomain
	if err := p.call(ctx, http.MethodGet, at, nil, &d); errors.Is(err, errUnknown) || errors.Is(err, errRefused) { // perhaps somebody deleted it
		p.ids = nil
		_, gone := p.path(ctx, domain)
		return out, cmp.Or(gone, err)
	} else if err != nil {
		return out, err
	}
	return d.wants(domain), nil
}

func (d *postmarkDomain) wants(domain string) (out wantedByVendor) {
	add := func(host, kind, value string) {
		if name, ok := strings.CutSuffix(strings.ToLower(host), "."+domain); ok {
			out.records = append(out.records, api.VendorRecord{Name: name, Type: kind, Value: value})
		}
	}
	if d.DKIMTextValue != "" {
		add(d.DKIMHost, "TXT", d.DKIMTextValue)
	}
	if d.DKIMPendingTextValue != "" {
		add(d.DKIMPendingHost, "TXT", d.DKIMPendingTextValue)
	}
	switch old := d.DKIMRevokedHost; {
	case old == "" || old == d.DKIMHost:
	case strings.EqualFold(fmt.Sprint(d.SafeToRemoveRevokedKeyFromDNS), "true"):
		add(old, "TXT", "")
	case d.DKIMRevokedTextValue != "":
		add(old, "TXT", d.DKIMRevokedTextValue)
	}
	if d.hasOurBounces(domain) {
		add(d.ReturnPathDomain, "CNAME", strings.TrimSuffix(d.ReturnPathDomainCNAMEValue, ".")+".")
		if !d.ReturnPathDomainVerified {
			out.missing = d.ReturnPathDomain
		}
	}
	if d.DKIMPendingHost != "" {
		out.missing = d.DKIMPendingHost
	}
	out.signs = d.DKIMVerified && d.DKIMHost != ""
	return out
}

// postmarkBounces is the host for bounces that Postmark's documentation suggests.
const postmarkBounces = "pm-bounces."

// hasOurBounces says whether bounces go to the host that the connector has set. Somebody else may have chosen another one.
func (d *postmarkDomain) hasOurBounces(domain string) bool {
	return strings.EqualFold(d.ReturnPathDomain, postmarkBounces+domain) && d.ReturnPathDomainCNAMEValue != ""
}

func (p *postmark) add(ctx context.Context, domain string, delegated bool) error {
	var d postmarkDomain
	body := map[string]string{"Name": domain}
	if delegated {
		body["ReturnPathDomain"] = postmarkBounces + domain
	}
	err := p.call(ctx, http.MethodPost, "/domains", body, &d)
	if errors.Is(err, errRefused) {
		p.ids = nil // somebody may have added it since
		if _, there := p.path(ctx, domain); there == nil {
			return errExists
		}
	}
	if err == nil {
		p.ids[domain] = d.ID
	}
	return err
}

func (p *postmark) check(ctx context.Context, domain string) (out wantedByVendor, err error) {
	at, err := p.path(ctx, domain)
	if err != nil {
		return out, err
	}
	var d postmarkDomain
	if err := p.call(ctx, http.MethodPut, at+"/verifyDkim", nil, &d); err != nil {
		return out, err
	}
	if d.hasOurBounces(domain) && !d.ReturnPathDomainVerified {
		if err := p.call(ctx, http.MethodPut, at+"/verifyReturnPath", nil, &d); err != nil {
			return out, err
		}
	}
	return d.wants(domain), nil
}

// call makes one request, and reads the reply into out, unless out is nil.
func (p *postmark) call(ctx context.Context, method, path string, in, out any) error {
	var body bytes.Buffer // it takes all that is written
	if in != nil {
		_ = json.NewEncoder(&body).Encode(in)
	}
	r, err := http.NewRequestWithContext(ctx, method, p.base+path, &body)
	if err != nil {
		return err
	}
	token, err := p.token()
	if err != nil {
		return err
	}
	r.Header.Set("Accept", "application/json")
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("X-Postmark-Account-Token", token)
	reply, err := p.client.Do(r)
	if err != nil {
		return err
	}
	return readReply("Postmark", reply, out)
}
