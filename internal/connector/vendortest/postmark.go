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

// Postmark is a fake Postmark account. It generates a key for each domain, and signs with it once
// the key's record is in DNS.
//
// It is based on the pages "Domains API" and "Overview" (error codes) of postmarkapp.com/developer,
// the support article "How do I manage domains using the API?", and the recorded replies in the
// tests of the clients postmark-gem and postmarker.
type Postmark struct {
	Service

	// KeyBits is the size of new keys. Postmark uses 1024.
	KeyBits int
	// RevokedKeyRetention is how long the record of a replaced key is still needed. It is not
	// documented; the support articles say "a few days".
	RevokedKeyRetention time.Duration
	// NotFoundStatus is the HTTP status for an unknown ID. The list of error codes says 422, but
	// the list of statuses says 404.
	NotFoundStatus int

	token                  string
	lookupTXT, lookupCNAME LookupFunc
	domains                map[int]*postmarkDomain
	lastDomainID           int // the most recently assigned domain ID
}

type postmarkDomain struct {
	id               int
	name             string
	returnPath       string
	returnPathFound  bool
	dkimEverVerified bool // a key record has been found; never reset

	pendingKey, activeKey, revokedKey *dkimKey // each may be nil
	revokedAt                         time.Time
}

// NewPostmark returns an account without domains. The function cname must return the target of the
// CNAME record at exactly the given name. Whether Postmark follows a chain of CNAME records is not
// documented, so a return path must point to Postmark directly.
func NewPostmark(token string, txt, cname LookupFunc) *Postmark {
	return &Postmark{
		Service: newService(), KeyBits: 1024, RevokedKeyRetention: 7 * 24 * time.Hour, NotFoundStatus: http.StatusUnprocessableEntity,
		token: token, lookupTXT: txt, lookupCNAME: cname, domains: map[int]*postmarkDomain{}, lastDomainID: 36734,
	}
}

// ServeHTTP implements [http.Handler].
func (p *Postmark) ServeHTTP(w http.ResponseWriter, r *http.Request) { p.serve(w, r, p.handle) }

// Send implements [Vendor]. The domain itself must be verified, because it is not documented
// whether verification covers subdomains.
func (p *Postmark) Send(from string, message []byte) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.findDomain(from)
	if p.faults.AccountClosed || d == nil || !d.dkimEverVerified {
		return nil, fmt.Errorf("postmark: the From address is not a Sender Signature on your account: %s", from)
	}
	return d.activeKey.sign(d.name, message)
}

// AddDomain simulates a user adding a domain in Postmark's web interface. The return path may be
// empty.
func (p *Postmark) AddDomain(domain, returnPath string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.newDomain(domain, returnPath)
}

// RotateKey simulates a user requesting a new key in Postmark's web interface. The new key signs
// once its record has been found.
func (p *Postmark) RotateKey(domain string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.startRotation(p.findDomain(domain))
}

// VerifyAll simulates Postmark's background check of all pending records, which happens within 48
// hours.
func (p *Postmark) VerifyAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.domains {
		p.verifyKey(d)
		p.verifyReturnPath(d)
	}
}

func (p *Postmark) handle(r *http.Request, faults Faults) reply {
	path := strings.Split(strings.Trim(strings.ToLower(r.URL.Path), "/"), "/") // the documentation has both verifyDkim and verifydkim
	switch {
	case faults.Down:
		return postmarkError(http.StatusInternalServerError, 101, "An internal error occurred.")
	case faults.RateLimited:
		return reply{status: http.StatusTooManyRequests} // the body is not documented
	case faults.AccountClosed || r.Header.Get("X-Postmark-Account-Token") != p.token:
		return postmarkError(http.StatusUnauthorized, 10, "No Account token, or not a valid one.")
	case r.Header.Get("Accept") != "application/json":
		return reply{status: http.StatusUnsupportedMediaType}
	case path[0] != "domains" || len(path) > 3:
		return reply{status: http.StatusNotFound}
	case len(path) == 1 && r.Method == http.MethodGet:
		return p.listDomains(r)
	case len(path) == 1 && r.Method == http.MethodPost:
		return p.createDomain(r)
	case len(path) == 1:
		return reply{status: http.StatusNotFound}
	}
	id, err := strconv.Atoi(path[1])
	d := p.domains[id]
	if err != nil || d == nil {
		return postmarkError(p.NotFoundStatus, 510, "This domain was not found.")
	}
	return p.handleDomain(r, d, strings.Join(path[2:], ""))
}

func (p *Postmark) handleDomain(r *http.Request, d *postmarkDomain, action string) reply {
	switch r.Method + " " + action {
	case "GET ":
	case "PUT ":
		return p.editDomain(r, d)
	case "DELETE ":
		delete(p.domains, d.id)
		return reply{status: http.StatusOK, body: map[string]any{"ErrorCode": 0, "Message": "Domain " + d.name + " removed."}}
	case "PUT verifydkim":
		p.verifyKey(d)
	case "PUT verifyreturnpath":
		p.verifyReturnPath(d)
	case "POST rotatedkim":
		if d.pendingKey != nil {
			return postmarkError(http.StatusUnprocessableEntity, 505, "This DKIM is already being renewed.")
		}
		p.startRotation(d)
		return reply{status: http.StatusOK, body: p.keyDetails(d)}
	default:
		return reply{status: http.StatusNotFound}
	}
	return reply{status: http.StatusOK, body: p.details(d)}
}

// listDomains returns a page of domains sorted by name, so adding a domain shifts later pages. The
// real order is not documented.
func (p *Postmark) listDomains(r *http.Request) reply {
	count, err := strconv.Atoi(r.URL.Query().Get("count"))
	offset, offsetErr := strconv.Atoi(r.URL.Query().Get("offset"))
	if err != nil || offsetErr != nil || count < 1 || count > 500 || offset < 0 {
		return postmarkError(http.StatusUnprocessableEntity, 500, "'count' (1 to 500) and 'offset' are required.")
	}
	domains := make([]*postmarkDomain, 0, len(p.domains))
	for _, d := range p.domains {
		domains = append(domains, d)
	}
	slices.SortFunc(domains, func(a, b *postmarkDomain) int { return cmp.Compare(a.name, b.name) })
	page := []any{}
	for _, d := range domains[min(offset, len(domains)):min(offset+count, len(domains))] {
		page = append(page, postmarkSummary(d))
	}
	return reply{status: http.StatusOK, body: map[string]any{"TotalCount": len(domains), "Domains": page}}
}

func (p *Postmark) createDomain(r *http.Request) reply {
	fields, errReply := decodePostmarkFields(r, "Name", "ReturnPathDomain")
	if errReply != nil {
		return *errReply
	}
	name := strings.ToLower(fields["Name"])
	switch {
	case name == "":
		return postmarkError(http.StatusUnprocessableEntity, 514, "Name is a required field to create a Domain.")
	case len(name) > 255:
		return postmarkError(http.StatusUnprocessableEntity, 515, "Name field must be less than or equal to 255 characters.")
	case !hostNamePattern.MatchString(name):
		return postmarkError(http.StatusUnprocessableEntity, 516, "Name format is invalid.")
	case p.findDomain(name) != nil:
		return postmarkError(http.StatusUnprocessableEntity, 512, "Domain already exists.")
	case !isReturnPath(fields["ReturnPathDomain"], name):
		return postmarkError(http.StatusUnprocessableEntity, 522, "ReturnPathDomain must be a subdomain of the domain.")
	}
	return reply{status: http.StatusOK, body: p.details(p.newDomain(name, fields["ReturnPathDomain"]))}
}

func (p *Postmark) editDomain(r *http.Request, d *postmarkDomain) reply {
	fields, errReply := decodePostmarkFields(r, "ReturnPathDomain")
	if errReply != nil {
		return *errReply
	}
	returnPath, ok := fields["ReturnPathDomain"]
	if !ok {
		return postmarkError(http.StatusUnprocessableEntity, 511, "Invalid fields supplied.")
	}
	if !isReturnPath(returnPath, d.name) {
		return postmarkError(http.StatusUnprocessableEntity, 522, "ReturnPathDomain must be a subdomain of the domain.")
	}
	if !strings.EqualFold(returnPath, d.returnPath) {
		d.returnPath = strings.ToLower(returnPath)
		d.returnPathFound = false
	}
	return reply{status: http.StatusOK, body: p.details(d)}
}

func isReturnPath(host, domain string) bool {
	host = strings.ToLower(host)
	return host == "" || hostNamePattern.MatchString(host) && strings.HasSuffix(host, "."+domain)
}

// decodePostmarkFields decodes a request body, or returns the error reply. It rejects field names
// that are unknown or differ in case, although that is not documented.
func decodePostmarkFields(r *http.Request, allowed ...string) (map[string]string, *reply) {
	if !strings.HasPrefix(r.Header.Get("Content-Type"), "application/json") {
		return nil, &reply{status: http.StatusUnsupportedMediaType}
	}
	var fields map[string]string
	if err := json.NewDecoder(r.Body).Decode(&fields); err != nil {
		errReply := postmarkError(http.StatusUnprocessableEntity, 402, "Invalid JSON.")
		return nil, &errReply
	}
	for name := range fields {
		if !slices.Contains(allowed, name) {
			errReply := postmarkError(http.StatusUnprocessableEntity, 403, "Invalid request field(s): '"+name+"'.")
			return nil, &errReply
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

func (p *Postmark) findDomain(name string) *postmarkDomain {
	for _, d := range p.domains {
		if strings.EqualFold(d.name, name) {
			return d
		}
	}
	return nil
}

func (p *Postmark) newDomain(name, returnPath string) *postmarkDomain {
	p.lastDomainID++
	d := &postmarkDomain{id: p.lastDomainID, name: strings.ToLower(name), returnPath: strings.ToLower(returnPath)}
	p.domains[d.id] = d
	p.startRotation(d)
	return d
}

// startRotation generates a new key, unless one is already pending. Its selector is a timestamp,
// and always differs from that of the active key.
func (p *Postmark) startRotation(d *postmarkDomain) {
	if d.pendingKey != nil {
		return
	}
	at := p.Now().UTC()
	selector := func() string { return at.Format("20060102150405") + "pm" }
	for d.activeKey != nil && selector() <= d.activeKey.selector {
		at = at.Add(time.Second)
	}
	d.pendingKey = &dkimKey{selector: selector(), bits: p.KeyBits}
}

// verifyKey activates the pending key if its record is in DNS. The record must match Postmark's
// text exactly except for spaces, and must be the only TXT record at its name. Whether Postmark is
// that strict is not documented.
func (p *Postmark) verifyKey(d *postmarkDomain) {
	if d.pendingKey == nil {
		return
	}
	found := p.resolve(p.lookupTXT, "TXT", d.pendingKey.recordName(d.name))
	if len(found) != 1 || strings.ReplaceAll(found[0], " ", "") != postmarkRecordText(d.pendingKey) {
		return
	}
	if d.activeKey != nil {
		d.revokedKey, d.revokedAt = d.activeKey, p.Now()
	}
	d.activeKey = d.pendingKey
	d.pendingKey = nil
	d.dkimEverVerified = true
}

const postmarkBounceTarget = "pm.mtasv.net"

// verifyReturnPath checks the CNAME record of the return path. It also notices if the record has
// been removed. Whether Postmark does is not documented.
func (p *Postmark) verifyReturnPath(d *postmarkDomain) {
	if d.returnPath == "" {
		return
	}
	found := p.resolve(p.lookupCNAME, "CNAME", d.returnPath)
	d.returnPathFound = len(found) == 1 && strings.EqualFold(strings.TrimSuffix(found[0], "."), postmarkBounceTarget)
}

// postmarkRecordName returns the name of k's record, or "" if k is nil.
func postmarkRecordName(k *dkimKey, d *postmarkDomain) string {
	if k == nil {
		return ""
	}
	return k.recordName(d.name)
}

func postmarkRecordText(k *dkimKey) string {
	if k == nil {
		return ""
	}
	return "k=rsa;p=" + k.publicKey()
}

func postmarkSummary(d *postmarkDomain) map[string]any {
	return map[string]any{
		"ID": d.id, "Name": d.name, "SPFVerified": true, "DKIMVerified": d.dkimEverVerified, "WeakDKIM": false,
		"ReturnPathDomainVerified": d.returnPathFound,
	}
}

// keyDetails returns the DKIM fields of d. They are the whole reply to a rotation, which omits the
// return path.
func (p *Postmark) keyDetails(d *postmarkDomain) map[string]any {
	status := "Verified"
	if d.pendingKey != nil {
		status = "Pending"
	}
	return map[string]any{
		"ID": d.id, "Name": d.name, "DKIMVerified": d.dkimEverVerified, "WeakDKIM": false, "DKIMUpdateStatus": status,
		"DKIMHost": postmarkRecordName(d.activeKey, d), "DKIMTextValue": postmarkRecordText(d.activeKey),
		"DKIMPendingHost": postmarkRecordName(d.pendingKey, d), "DKIMPendingTextValue": postmarkRecordText(d.pendingKey),
		"DKIMRevokedHost": postmarkRecordName(d.revokedKey, d), "DKIMRevokedTextValue": postmarkRecordText(d.revokedKey),
		"SafeToRemoveRevokedKeyFromDNS": d.revokedKey != nil && p.Now().Sub(d.revokedAt) >= p.RevokedKeyRetention,
	}
}

func (p *Postmark) details(d *postmarkDomain) map[string]any {
	fields := p.keyDetails(d)
	for name, value := range postmarkSummary(d) {
		fields[name] = value
	}
	fields["SPFHost"] = d.name
	fields["SPFTextValue"] = "v=spf1 a mx include:spf.mtasv.net ~all"
	fields["ReturnPathDomain"] = d.returnPath
	fields["ReturnPathDomainCNAMEValue"] = postmarkBounceTarget
	return fields
}
