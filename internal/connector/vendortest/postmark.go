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
	lastID     int // the ID that was given last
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
		token: token, txt: txt, cname: cname, domains: map[int]*postmarkDomain{}, lastID: 36734,
	}
}

// ServeHTTP implements http.Handler.
func (p *Postmark) ServeHTTP(w http.ResponseWriter, r *http.Request) { p.serve(w, r, p.handle) }

// Send implements Vendor. The domain itself must be verified: whether that covers its subdomains is not documented.
func (p *Postmark) Send(from string, message []byte) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.findDomain(from)
	if p.faults.AccountClosed || d == nil || !d.verified {
		return nil, fmt.Errorf("postmark: the From address is not a Sender Signature on your account: %s", from)
	}
	return d.active.sign(d.name, message)
}

// Exists says that somebody added a domain on Postmark's pages, with a return path or "".
func (p *Postmark) AddDomain(domain, returnPath string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.newDomain(domain, returnPath)
}

// RotateByItself says that somebody asked for a new key on Postmark's pages. The new key signs after its record was found.
func (p *Postmark) RotateKey(domain string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.startRotation(p.findDomain(domain))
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

func (p *Postmark) handle(r *http.Request, faults Faults) reply {
	path := strings.Split(strings.Trim(strings.ToLower(r.URL.Path), "/"), "/") // the pages write verifyDkim and verifydkim
	switch {
	case faults.Down:
		return postmarkError(http.StatusInternalServerError, 101, "An internal error occurred.")
	case faults.RateLimited:
		return reply{status: http.StatusTooManyRequests} // its body is not documented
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
		if d.pending != nil {
			return postmarkError(http.StatusUnprocessableEntity, 505, "This DKIM is already being renewed.")
		}
		p.startRotation(d)
		return reply{status: http.StatusOK, body: p.keyDetails(d)}
	default:
		return reply{status: http.StatusNotFound}
	}
	return reply{status: http.StatusOK, body: p.details(d)}
}

// list gives the domains by name, so those on later pages move when a domain is added. The order is not documented.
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
		d.returnPath, d.returnPathFound = strings.ToLower(returnPath), false
	}
	return reply{status: http.StatusOK, body: p.details(d)}
}

func isReturnPath(host, domain string) bool {
	host = strings.ToLower(host)
	return host == "" || hostNamePattern.MatchString(host) && strings.HasSuffix(host, "."+domain)
}

// postmarkFields reads a body. That Postmark refuses unknown names, and names in another case, is not documented.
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
	p.lastID++
	d := &postmarkDomain{id: p.lastID, name: strings.ToLower(name), returnPath: strings.ToLower(returnPath)}
	p.domains[d.id] = d
	p.startRotation(d)
	return d
}

// rotate makes a new key, unless one is waiting for its record. Its selector is the time, and never that of the old key.
func (p *Postmark) startRotation(d *postmarkDomain) {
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
	found := p.resolve(p.txt, "TXT", d.pending.recordName(d.name))
	if len(found) != 1 || strings.ReplaceAll(found[0], " ", "") != postmarkRecordText(d.pending) {
		return
	}
	if d.active != nil {
		d.revoked, d.revokedAt = d.active, p.Now()
	}
	d.active, d.pending, d.verified = d.pending, nil, true
}

const postmarkBounceTarget = "pm.mtasv.net"

// verifyReturnPath also notices that the record is gone. Whether Postmark does is not documented.
func (p *Postmark) verifyReturnPath(d *postmarkDomain) {
	if d.returnPath == "" {
		return
	}
	found := p.resolve(p.cname, "CNAME", d.returnPath)
	d.returnPathFound = len(found) == 1 && strings.EqualFold(strings.TrimSuffix(found[0], "."), postmarkBounceTarget)
}

// postmarkHost and postmarkText are the name and the text of a key's record; "" if there is no such key.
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
		"ID": d.id, "Name": d.name, "SPFVerified": true, "DKIMVerified": d.verified, "WeakDKIM": false,
		"ReturnPathDomainVerified": d.returnPathFound,
	}
}

// keys is the whole reply to a rotation: it has no return path.
func (p *Postmark) keyDetails(d *postmarkDomain) map[string]any {
	status := "Verified"
	if d.pending != nil {
		status = "Pending"
	}
	return map[string]any{
		"ID": d.id, "Name": d.name, "DKIMVerified": d.verified, "WeakDKIM": false, "DKIMUpdateStatus": status,
		"DKIMHost": postmarkRecordName(d.active, d), "DKIMTextValue": postmarkRecordText(d.active),
		"DKIMPendingHost": postmarkRecordName(d.pending, d), "DKIMPendingTextValue": postmarkRecordText(d.pending),
		"DKIMRevokedHost": postmarkRecordName(d.revoked, d), "DKIMRevokedTextValue": postmarkRecordText(d.revoked),
		"SafeToRemoveRevokedKeyFromDNS": d.revoked != nil && p.Now().Sub(d.revokedAt) >= p.RevokedKeyRetention,
	}
}

func (p *Postmark) details(d *postmarkDomain) map[string]any {
	fields := p.keyDetails(d)
	for name, value := range postmarkSummary(d) {
		fields[name] = value
	}
	fields["SPFHost"], fields["SPFTextValue"] = d.name, "v=spf1 a mx include:spf.mtasv.net ~all"
	fields["ReturnPathDomain"], fields["ReturnPathDomainCNAMEValue"] = d.returnPath, postmarkBounceTarget
	return fields
}
