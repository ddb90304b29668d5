package vendortest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Postmark makes a key of its own for each domain, and signs with it once its record is in DNS.
//
// Sources: the pages "Domains API" and "Overview" (error codes) of postmarkapp.com/developer, the support article
// "How do I manage domains using the API?", and the recorded replies in the tests of the clients postmark-gem and postmarker.
type Postmark struct {
	Service

	// Bits is the length of new keys. Postmark's have 1024.
	KeyBits int
	// Keep is how long the record of a replaced key is still needed. Not documented: the support articles say "a few days".
	RevokedKeyRetention time.Duration
	// NotFound is the status for an unknown ID. The list of error codes says 422, the list of statuses says 404.
	NotFoundStatus int

	token      string
	txt, cname LookupFunc
	domains    map[int]*postmarkDomain
	last       int // the ID that was given last
}

type postmarkDomain struct {
	id              int
	name            string
	returnPath      string
	returnPathFound bool
	verified        bool // a key was found once. This never becomes false again

	pending, active, revoked *dkimKey // each may be nil
	revokedAt                time.Time
}

// NewPostmark gives a Postmark account without domains. cname gives the target of the CNAME record at a name itself.
// Whether Postmark follows more than one CNAME record is not documented, so a return path must point to it directly.
func NewPostmark(token string, txt, cname LookupFunc) *Postmark {
	return &Postmark{
		Service: newService(), KeyBits: 1024, RevokedKeyRetention: 7 * 24 * time.Hour, NotFoundStatus: http.StatusUnprocessableEntity,
		token: token, txt: txt, cname: cname, domains: map[int]*postmarkDomain{}, last: 36734,
	}
}

// ServeHTTP implements http.Handler.
func (p *Postmark) ServeHTTP(w http.ResponseWriter, r *http.Request) { p.serve(w, r, p.answer) }

// Send implements Vendor. The domain itself must be verified: whether that covers its subdomains is not documented.
func (p *Postmark) Send(from string, message []byte) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.named(from)
	if p.trouble.AccountClosed || d == nil || !d.verified {
		return nil, fmt.Errorf("postmark: the From address is not a Sender Signature on your account: %s", from)
	}
	return d.active.sign(d.name, message)
}

// Exists says that somebody added a domain on Postmark's pages, with a return path or "".
func (p *Postmark) AddDomain(domain, returnPath string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.add(domain, returnPath)
}

// RotateByItself says that somebody asked for a new key on Postmark's pages. The new key signs after its record was found.
func (p *Postmark) RotateKey(domain string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rotate(p.named(domain))
}

// CheckByItself looks for all records that Postmark waits for. Postmark does so within 48 hours, without a request.
func (p *Postmark) VerifyAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.domains {
		p.verifyKey(d)
		p.verifyReturnPath(d)
	}
}

func (p *Postmark) answer(r *http.Request, t Faults) reply {
	path := strings.Split(strings.Trim(strings.ToLower(r.URL.Path), "/"), "/") // the pages write verifyDkim and verifydkim
	switch {
	case t.Down:
		return postmarkError(http.StatusInternalServerError, 101, "An internal error occurred.")
	case t.RateLimited:
		return reply{status: http.StatusTooManyRequests} // its body is not documented
	case t.AccountClosed || r.Header.Get("X-Postmark-Account-Token") != p.token:
		return postmarkError(http.StatusUnauthorized, 10, "No Account token, or not a valid one.")
	case r.Header.Get("Accept") != "application/json":
		return reply{status: http.StatusUnsupportedMediaType}
	case path[0] != "domains" || len(path) > 3:
		return reply{status: http.StatusNotFound}
	case len(path) == 1 && r.Method == http.MethodGet:
		return p.list(r)
	case len(path) == 1 && r.Method == http.MethodPost:
		return p.create(r)
	case len(path) == 1:
		return reply{status: http.StatusNotFound}
	}
	id, err := strconv.Atoi(path[1])
	d := p.domains[id]
	if err != nil || d == nil {
		return postmarkError(p.NotFoundStatus, 510, "This domain was not found.")
	}
	return p.one(r, d, strings.Join(path[2:], ""))
}

func (p *Postmark) one(r *http.Request, d *postmarkDomain, action string) reply {
	switch r.Method + " " + action {
	case "GET ":
	case "PUT ":
		return p.edit(r, d)
	case "DELETE ":
		delete(p.domains, d.id)
		return reply{status: http.StatusOK, body: map[string]any{"ErrorCode": 0, "Message": "Domain " + d.name + " removed."}}
	case "PUT verifydkim":
		p.verifyKey(d)
	case "PUT verifyreturnpath":
		p.verifyReturnPath(d)
	case "POST rotatedkim":
		if d.pending != nil {
			return postmarkError(http.StatusUnprocessableEntity, 505, "This DKIM is already being renewed.")
		}
		p.rotate(d)
		return reply{status: http.StatusOK, body: p.keys(d)}
	default:
		return reply{status: http.StatusNotFound}
	}
	return reply{status: http.StatusOK, body: p.details(d)}
}

// list gives the domains by name, so those on later pages move when a domain is added. The order is not documented.
func (p *Postmark) list(r *http.Request) reply {
	count, err := strconv.Atoi(r.URL.Query().Get("count"))
	offset, err2 := strconv.Atoi(r.URL.Query().Get("offset"))
	if err != nil || err2 != nil || count < 1 || count > 500 || offset < 0 {
		return postmarkError(http.StatusUnprocessableEntity, 500, "'count' (1 to 500) and 'offset' are required.")
	}
	all := make([]*postmarkDomain, 0, len(p.domains))
	for _, d := range p.domains {
		all = append(all, d)
	}
	slices.SortFunc(all, func(a, b *postmarkDomain) int { return cmp.Compare(a.name, b.name) })
	page := []any{}
	for _, d := range all[min(offset, len(all)):min(offset+count, len(all))] {
		page = append(page, summary(d))
	}
	return reply{status: http.StatusOK, body: map[string]any{"TotalCount": len(all), "Domains": page}}
}

func (p *Postmark) create(r *http.Request) reply {
	fields, refused := postmarkFields(r, "Name", "ReturnPathDomain")
	if refused != nil {
		return *refused
	}
	name := strings.ToLower(fields["Name"])
	switch {
	case name == "":
		return postmarkError(http.StatusUnprocessableEntity, 514, "Name is a required field to create a Domain.")
	case len(name) > 255:
		return postmarkError(http.StatusUnprocessableEntity, 515, "Name field must be less than or equal to 255 characters.")
	case !hostName.MatchString(name):
		return postmarkError(http.StatusUnprocessableEntity, 516, "Name format is invalid.")
	case p.named(name) != nil:
		return postmarkError(http.StatusUnprocessableEntity, 512, "Domain already exists.")
	case !isReturnPath(fields["ReturnPathDomain"], name):
		return postmarkError(http.StatusUnprocessableEntity, 522, "ReturnPathDomain must be a subdomain of the domain.")
	}
	return reply{status: http.StatusOK, body: p.details(p.add(name, fields["ReturnPathDomain"]))}
}

func (p *Postmark) edit(r *http.Request, d *postmarkDomain) reply {
	fields, refused := postmarkFields(r, "ReturnPathDomain")
	if refused != nil {
		return *refused
	}
	returnPath, given := fields["ReturnPathDomain"]
	if !given {
		return postmarkError(http.StatusUnprocessableEntity, 511, "Invalid fields supplied.")
	}
	if !isReturnPath(returnPath, d.name) {
		return postmarkError(http.StatusUnprocessableEntity, 522, "ReturnPathDomain must be a subdomain of the domain.")
	}
	if !strings.EqualFold(returnPath, d.returnPath) {
		d.returnPath, d.returnPathFound = strings.ToLower(returnPath), false
	}
	return reply{status: http.StatusOK, body: p.details(d)}
}

func isReturnPath(host, domain string) bool {
	host = strings.ToLower(host)
	return host == "" || hostName.MatchString(host) && strings.HasSuffix(host, "."+domain)
}

// postmarkFields reads a body. That Postmark refuses unknown names, and names in another case, is not documented.
func postmarkFields(r *http.Request, allowed ...string) (map[string]string, *reply) {
	if !strings.HasPrefix(r.Header.Get("Content-Type"), "application/json") {
		return nil, &reply{status: http.StatusUnsupportedMediaType}
	}
	var fields map[string]string
	if err := json.NewDecoder(r.Body).Decode(&fields); err != nil {
		refused := postmarkError(http.StatusUnprocessableEntity, 402, "Invalid JSON.")
		return nil, &refused
	}
	for name := range fields {
		if !slices.Contains(allowed, name) {
			refused := postmarkError(http.StatusUnprocessableEntity, 403, "Invalid request field(s): '"+name+"'.")
			return nil, &refused
		}
	}
	return fields, nil
}

func postmarkError(status, code int, message string) reply {
	return reply{
		status: status, body: map[string]any{"ErrorCode": code, "Message": message},
		header: map[string]string{"X-PM-ApiErrorCode": strconv.Itoa(code)},
	}
}

func (p *Postmark) named(name string) *postmarkDomain {
	for _, d := range p.domains {
		if strings.EqualFold(d.name, name) {
			return d
		}
	}
	return nil
}

func (p *Postmark) add(name, returnPath string) *postmarkDomain {
	p.last++
	d := &postmarkDomain{id: p.last, name: strings.ToLower(name), returnPath: strings.ToLower(returnPath)}
	p.domains[d.id] = d
	p.rotate(d)
	return d
}

// rotate makes a new key, unless one is waiting for its record. Its selector is the time, and never that of the old key.
func (p *Postmark) rotate(d *postmarkDomain) {
	if d.pending != nil {
		return
	}
	at := p.Now().UTC()
	selector := func() string { return at.Format("20060102150405") + "pm" }
	for d.active != nil && selector() <= d.active.selector {
		at = at.Add(time.Second)
	}
	d.pending = &dkimKey{selector: selector(), bits: p.KeyBits}
}

// verifyKey begins to sign with the new key if its record is in DNS. The record must have exactly Postmark's text, but
// for spaces, and no other TXT record may be there. Whether Postmark is so strict is not documented.
func (p *Postmark) verifyKey(d *postmarkDomain) {
	if d.pending == nil {
		return
	}
	found := p.resolve(p.txt, "TXT", d.pending.host(d.name))
	if len(found) != 1 || strings.ReplaceAll(found[0], " ", "") != postmarkText(d.pending) {
		return
	}
	if d.active != nil {
		d.revoked, d.revokedAt = d.active, p.Now()
	}
	d.active, d.pending, d.verified = d.pending, nil, true
}

const postmarkBounces = "pm.mtasv.net"

// verifyReturnPath also notices that the record is gone. Whether Postmark does is not documented.
func (p *Postmark) verifyReturnPath(d *postmarkDomain) {
	if d.returnPath == "" {
		return
	}
	found := p.resolve(p.cname, "CNAME", d.returnPath)
	d.returnPathFound = len(found) == 1 && strings.EqualFold(strings.TrimSuffix(found[0], "."), postmarkBounces)
}

// postmarkHost and postmarkText are the name and the text of a key's record; "" if there is no such key.
func postmarkHost(k *dkimKey, d *postmarkDomain) string {
	if k == nil {
		return ""
	}
	return k.host(d.name)
}

func postmarkText(k *dkimKey) string {
	if k == nil {
		return ""
	}
	return "k=rsa;p=" + k.public()
}

func summary(d *postmarkDomain) map[string]any {
	return map[string]any{
		"ID": d.id, "Name": d.name, "SPFVerified": true, "DKIMVerified": d.verified, "WeakDKIM": false,
		"ReturnPathDomainVerified": d.returnPathFound,
	}
}

// keys is the whole reply to a rotation: it has no return path.
func (p *Postmark) keys(d *postmarkDomain) map[string]any {
	status := "Verified"
	if d.pending != nil {
		status = "Pending"
	}
	return map[string]any{
		"ID": d.id, "Name": d.name, "DKIMVerified": d.verified, "WeakDKIM": false, "DKIMUpdateStatus": status,
		"DKIMHost": postmarkHost(d.active, d), "DKIMTextValue": postmarkText(d.active),
		"DKIMPendingHost": postmarkHost(d.pending, d), "DKIMPendingTextValue": postmarkText(d.pending),
		"DKIMRevokedHost": postmarkHost(d.revoked, d), "DKIMRevokedTextValue": postmarkText(d.revoked),
		"SafeToRemoveRevokedKeyFromDNS": d.revoked != nil && p.Now().Sub(d.revokedAt) >= p.RevokedKeyRetention,
	}
}

func (p *Postmark) details(d *postmarkDomain) map[string]any {
	all := p.keys(d)
	for name, value := range summary(d) {
		all[name] = value
	}
	all["SPFHost"], all["SPFTextValue"] = d.name, "v=spf1 a mx include:spf.mtasv.net ~all"
	all["ReturnPathDomain"], all["ReturnPathDomainCNAMEValue"] = d.returnPath, postmarkBounces
	return all
}
