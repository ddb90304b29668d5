package vendortest

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Mailgun is a fake Mailgun account. It signs with keys that the platform imports. If several keys
// of a domain are active, it uses them in rotation.
//
// It is based on the pages "Domains", "Domain Keys", "DKIM Security" and "API Response Codes" of
// documentation.mailgun.com, the client mailgun-go v5, the recorded replies in the tests of
// mailgun-ruby, and the older github.com/mailgun/documentation.
type Mailgun struct {
	Service

	apiKey    string
	lookupTXT LookupFunc
	domains   []*mailgunDomain // oldest first
}

type mailgunDomain struct {
	name          string
	created       time.Time
	dkimAuthority *mailgunDomain // the domain whose keys sign: this one or a parent
	state         string         // unverified or active
	spfValidity   string         // unknown, valid or invalid, as of the last check
	keys          []*mailgunKey
	numSigned     int // number of messages signed
}

type mailgunKey struct {
	dkimKey
	active         bool
	recordValidity string // unknown, valid or invalid, as of the last check
}

// These limits apply to each domain. How Mailgun rejects a request that exceeds them is not
// documented.
const (
	mailgunMaxKeys       = 5
	mailgunMaxActiveKeys = 3
)

// NewMailgun returns an account without domains that accepts the given API key and resolves TXT
// records with txt.
func NewMailgun(key string, txt LookupFunc) *Mailgun {
	return &Mailgun{Service: newService(), apiKey: key, lookupTXT: txt}
}

// ServeHTTP implements [http.Handler].
func (m *Mailgun) ServeHTTP(w http.ResponseWriter, r *http.Request) { m.serve(w, r, m.handle) }

// Send implements [Vendor]. If no key is both active and valid, the message is sent unsigned. That
// is not documented; Mailgun might reject it instead.
func (m *Mailgun) Send(from string, message []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d := m.findDomain(from)
	if m.faults.AccountClosed || d == nil || d.state != "active" {
		return nil, fmt.Errorf("mailgun: the domain %s is not allowed to send", from)
	}
	var usable []*mailgunKey
	for _, k := range d.dkimAuthority.keys {
		if k.active && k.recordValidity == "valid" {
			usable = append(usable, k)
		}
	}
	if len(usable) == 0 {
		return message, nil
	}
	d.numSigned++
	return usable[d.numSigned%len(usable)].sign(d.dkimAuthority.name, message)
}

func (m *Mailgun) handle(r *http.Request, faults Faults) reply {
	user, key, _ := r.BasicAuth()
	switch {
	case faults.Down:
		return mailgunReply(http.StatusInternalServerError, "Internal Server Error")
	case faults.RateLimited:
		return mailgunReply(http.StatusTooManyRequests, "Too many requests")
	case faults.AccountClosed || user != "api" || key != m.apiKey:
		return mailgunReply(http.StatusUnauthorized, "Forbidden")
	}
	if err := r.ParseMultipartForm(1 << 20); err != nil && !errors.Is(err, http.ErrNotMultipart) {
		return mailgunReply(http.StatusBadRequest, err.Error())
	}
	if strings.HasPrefix(r.URL.Path, "/v1/dkim/keys") {
		return m.handleKeys(r)
	}
	request, names := routePattern(r, 2, 4)
	switch request {
	case "GET /v4/domains":
		return m.listDomains(r.Form)
	case "POST /v4/domains":
		return m.createDomain(r.Form)
	}
	if len(names) == 0 || m.findDomain(names[0]) == nil {
		return mailgunReply(http.StatusNotFound, "Domain not found")
	}
	return m.handleDomain(request, m.findDomain(names[0]), names[1:], r.Form)
}

func (m *Mailgun) handleDomain(request string, d *mailgunDomain, selector []string, form url.Values) reply {
	switch request {
	case "GET /v4/domains/*":
		return reply{status: http.StatusOK, body: d.details("")}
	case "PUT /v4/domains/*/verify":
		m.verifyDomain(d)
		return reply{status: http.StatusOK, body: d.details("Domain DNS records have been updated")}
	case "DELETE /v3/domains/*":
		m.domains = slices.DeleteFunc(m.domains, func(other *mailgunDomain) bool { return other == d })
		return mailgunReply(http.StatusOK, "Domain will be deleted in the background")
	case "PUT /v3/domains/*/dkim_authority":
		old := d.dkimAuthority
		d.dkimAuthority = m.findDKIMAuthority(d, form.Get("self") == "true")
		return reply{status: http.StatusOK, body: map[string]any{
			"message": "Domain DKIM authority has been changed", "changed": old != d.dkimAuthority, "sending_dns_records": d.recordsJSON()}}
	case "GET /v4/domains/*/keys":
		items := []any{}
		for _, k := range d.keys {
			items = append(items, k.details(d))
		}
		return reply{status: http.StatusOK, body: map[string]any{"items": items, "paging": nil}}
	case "PUT /v4/domains/*/keys/*/activate", "PUT /v4/domains/*/keys/*/deactivate":
		return m.setKeyActive(d, selector[0], strings.HasSuffix(request, "/activate"))
	}
	return mailgunReply(http.StatusNotFound, "not found")
}

// listDomains returns a page of domains, newest first.
func (m *Mailgun) listDomains(form url.Values) reply {
	limit := parseIntOrDefault(form.Get("limit"), "100")
	skip := parseIntOrDefault(form.Get("skip"), "0")
	if limit < 1 || limit > 1000 || skip < 0 {
		return mailgunReply(http.StatusBadRequest, "limit must be from 1 to 1000, and skip from 0")
	}
	items := []any{}
	for _, d := range slices.Backward(m.domains) {
		items = append(items, d.summary())
	}
	page := items[min(skip, len(items)):min(skip+limit, len(items))]
	return reply{status: http.StatusOK, body: map[string]any{"total_count": len(items), "items": page}}
}

// parseIntOrDefault parses text, or fallback if text is empty. It returns -1 if that is not a
// number.
func parseIntOrDefault(text, fallback string) int {
	n, err := strconv.Atoi(cmp.Or(text, fallback))
	if err != nil {
		return -1
	}
	return n
}

var (
	mailgunDomainFields = []string{"name", "archive_to", "dkim_host_name", "dkim_key_size", "dkim_selector", "encrypt_incoming_message",
		"force_dkim_authority", "force_root_dkim_host", "ips", "message_ttl", "pool_id", "require_tls", "skip_verification", "smtp_password",
		"spam_action", "use_automatic_sender_security", "web_prefix", "web_scheme", "webhooks_redact_pii", "wildcard"}
	mailgunAtom    = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
	mailgunDotAtom = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)
)

// createDomain creates a domain with an active key that Mailgun generates. The platform has no
// record for that key.
func (m *Mailgun) createDomain(form url.Values) reply {
	name := strings.ToLower(form.Get("name"))
	selector := cmp.Or(form.Get("dkim_selector"), "mx")
	for field := range form {
		if !slices.Contains(mailgunDomainFields, field) {
			return mailgunReply(http.StatusBadRequest, "unknown parameter "+field) // not documented
		}
	}
	switch {
	case !hostNamePattern.MatchString(name) || !mailgunAtom.MatchString(selector):
		return mailgunReply(http.StatusBadRequest, "name or dkim_selector is not valid")
	case m.findDomain(name) != nil:
		return mailgunReply(http.StatusBadRequest, "This domain name is already taken")
	case form.Get("use_automatic_sender_security") == "true":
		return mailgunReply(http.StatusNotImplemented, "this fake does not support Automatic Sender Security")
	}
	d := &mailgunDomain{name: name, created: m.Now(), state: "unverified", spfValidity: "unknown"}
	d.keys = []*mailgunKey{{dkimKey: dkimKey{selector: selector, bits: 1024}, active: true, recordValidity: "unknown"}}
	d.dkimAuthority = m.findDKIMAuthority(d, form.Get("force_dkim_authority") == "true")
	m.domains = append(m.domains, d)
	return reply{status: http.StatusOK, body: d.details("Domain DNS records have been created")}
}

// findDKIMAuthority returns the domain whose keys sign for d. That is a parent domain if the
// account has one and self is false, and otherwise d.
func (m *Mailgun) findDKIMAuthority(d *mailgunDomain, self bool) *mailgunDomain {
	for _, parent := range m.domains {
		if !self && strings.HasSuffix(d.name, "."+parent.name) {
			return parent.dkimAuthority
		}
	}
	return d
}

// handleKeys handles the requests under /v1/dkim/keys, which name the domain in a form field.
func (m *Mailgun) handleKeys(r *http.Request) reply {
	d := m.findDomain(r.Form.Get("signing_domain"))
	selector := r.Form.Get("selector")
	switch {
	case r.Method == http.MethodGet:
		return m.listKeys(r.Form)
	case d == nil:
		return mailgunReply(http.StatusNotFound, "Domain not found")
	case r.Method == http.MethodPost:
		return m.importKey(d, selector, r.Form)
	case r.Method == http.MethodDelete && d.findKey(selector) != nil:
		d.keys = slices.DeleteFunc(d.keys, func(k *mailgunKey) bool { return k.selector == selector })
		return mailgunReply(http.StatusOK, "success")
	}
	return mailgunReply(http.StatusNotFound, "domain key not found")
}

// listKeys returns a page of keys, ten by default. Even the last page links to a next one.
func (m *Mailgun) listKeys(form url.Values) reply {
	limit := parseIntOrDefault(form.Get("limit"), "10")
	offset := parseIntOrDefault(form.Get("page"), "0")
	if limit < 1 || limit > 100 || offset < 0 {
		return mailgunReply(http.StatusBadRequest, "limit must be from 1 to 100, and page from a link")
	}
	items := []any{}
	for _, d := range m.domains {
		for _, k := range d.keys {
			if (form.Get("signing_domain") == "" || form.Get("signing_domain") == d.name) && (form.Get("selector") == "" || form.Get("selector") == k.selector) {
				items = append(items, k.details(d))
			}
		}
	}
	form.Set("page", strconv.Itoa(offset+limit))
	return reply{status: http.StatusOK, body: map[string]any{
		"items":  items[min(offset, len(items)):min(offset+limit, len(items))],
		"paging": map[string]any{"first": "/v1/dkim/keys", "next": "/v1/dkim/keys?" + form.Encode()}}}
}

// importKey adds a key to d, unless its record is missing from DNS. Only the older documentation
// mentions that requirement.
func (m *Mailgun) importKey(d *mailgunDomain, selector string, form url.Values) reply {
	block, _ := pem.Decode([]byte(form.Get("pem")))
	switch {
	case block == nil || block.Type != "RSA PRIVATE KEY":
		return mailgunReply(http.StatusBadRequest, "pem must be an RSA private key in PKCS #1")
	case !mailgunDotAtom.MatchString(selector) || d.findKey(selector) != nil:
		return mailgunReply(http.StatusBadRequest, "selector is not valid, or is in use")
	case len(d.keys) >= mailgunMaxKeys:
		return mailgunReply(http.StatusBadRequest, "the domain has too many keys")
	}
	private, err := x509.ParsePKCS1PrivateKey(block.Bytes)
	if err != nil || private.N.BitLen() != 1024 && private.N.BitLen() != 2048 {
		return mailgunReply(http.StatusBadRequest, "pem must be an RSA key of 1024 or 2048 bits")
	}
	k := &mailgunKey{dkimKey: dkimKey{selector: selector, private: private}}
	m.checkKeyRecord(d, k)
	if k.recordValidity != "valid" {
		return mailgunReply(http.StatusBadRequest, "the key does not match its DNS record")
	}
	d.keys = append(d.keys, k)
	return reply{status: http.StatusOK, body: k.details(d)}
}

// setKeyActive activates or deactivates a key. Activation fails if the key's record is missing. The
// status of that reply is not documented.
func (m *Mailgun) setKeyActive(d *mailgunDomain, selector string, enable bool) reply {
	k := d.findKey(selector)
	message := "domain key deactivated"
	active := 0
	if k == nil {
		return mailgunReply(http.StatusNotFound, "domain key not found")
	}
	if enable {
		for _, other := range d.keys {
			if other.active && other != k {
				active++
			}
		}
		m.checkKeyRecord(d, k)
		if k.recordValidity != "valid" || active >= mailgunMaxActiveKeys {
			return mailgunReply(http.StatusBadRequest, "the DNS records of the key are not valid, or too many keys are active")
		}
		message = "domain key activated"
	}
	k.active = enable
	return reply{status: http.StatusOK, body: map[string]any{"message": message, "authority": d.name, "selector": selector, "active": enable}}
}

func (m *Mailgun) checkKeyRecord(d *mailgunDomain, k *mailgunKey) {
	k.recordValidity = mailgunValidity(k.isPublishedIn(m.resolve(m.lookupTXT, "TXT", k.recordName(d.name))))
}

// verifyDomain activates d if it has Mailgun's SPF record and at least one active key, and all
// active keys have records. Otherwise the domain may no longer send. Whether Mailgun is that strict
// is not documented.
func (m *Mailgun) verifyDomain(d *mailgunDomain) {
	spf := slices.DeleteFunc(slices.Clone(m.resolve(m.lookupTXT, "TXT", d.name)), func(text string) bool { return !strings.HasPrefix(text, "v=spf1 ") })
	d.spfValidity = mailgunValidity(len(spf) == 1 && slices.Contains(strings.Fields(spf[0]), "include:mailgun.org"))
	ready, active := d.spfValidity == "valid", 0
	for _, k := range d.dkimAuthority.keys {
		m.checkKeyRecord(d.dkimAuthority, k)
		if k.active {
			active++
			ready = ready && k.recordValidity == "valid"
		}
	}
	d.state = "unverified"
	if ready && active > 0 {
		d.state = "active"
	}
}

func mailgunValidity(valid bool) string {
	if valid {
		return "valid"
	}
	return "invalid"
}

func mailgunReply(status int, message string) reply {
	return reply{status: status, body: map[string]any{"message": message}}
}

func (m *Mailgun) findDomain(name string) *mailgunDomain {
	for _, d := range m.domains {
		if strings.EqualFold(d.name, name) {
			return d
		}
	}
	return nil
}

func (d *mailgunDomain) findKey(selector string) *mailgunKey {
	for _, k := range d.keys {
		if k.selector == selector {
			return k
		}
	}
	return nil
}

func (k *mailgunKey) details(d *mailgunDomain) map[string]any {
	return map[string]any{"signing_domain": d.name, "selector": k.selector, "dns_record": k.recordJSON(d)}
}

func (k *mailgunKey) recordJSON(d *mailgunDomain) map[string]any {
	return map[string]any{"name": k.recordName(d.name), "record_type": "TXT", "value": "k=rsa; p=" + k.publicKey(), "is_active": k.active, "valid": k.recordValidity, "cached": []string{}}
}

func (d *mailgunDomain) recordsJSON() []any {
	records := []any{map[string]any{"name": d.name, "record_type": "TXT", "value": "v=spf1 include:mailgun.org ~all", "is_active": true, "valid": d.spfValidity, "cached": []string{}}}
	for _, k := range d.dkimAuthority.keys {
		records = append(records, k.recordJSON(d.dkimAuthority))
	}
	return records
}

func (d *mailgunDomain) summary() map[string]any {
	return map[string]any{"name": d.name, "state": d.state, "is_disabled": false, "type": "custom", "created_at": d.created.UTC().Format(http.TimeFormat)}
}

func (d *mailgunDomain) details(message string) map[string]any {
	return map[string]any{"message": message, "domain": d.summary(), "receiving_dns_records": []any{}, "sending_dns_records": d.recordsJSON()}
}
