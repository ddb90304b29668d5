package connector

import (
	"crypto"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"hash/crc32"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
)

// A mailgunFake simulates a Mailgun account. It follows the documented rules: a domain exists in
// only one region; it has at most three keys, with distinct selectors; and a key signs only after
// activation, which requires its record in DNS. Records are looked up only on request. It is not
// documented which of two active keys signs, so signAndVerifyMail requires both to verify.
type mailgunFake struct {
	*testing.T
	dns *fakeDNS

	mu                       sync.Mutex
	domains                  map[string]*mailgunFakeDomain // by API host and domain name
	calls                    []string
	maxDomains               int // maximum number of domains
	forcedHTTPStatus         int // if nonzero, the status of every reply
	connectionLossMode       lossMode
	rejectOneKeyIn           int  // if nonzero, one in this many keys is rejected
	ignoresInvalidActivation bool // activating a key without a record succeeds but has no effect
	beforeCall               func()
	connectorAPIKey          string // the API key that the connector sends
}

// rejectsKey reports whether the fake always rejects this key.
func (f *mailgunFake) rejectsKey(domain, selector string) bool {
	return f.rejectOneKeyIn > 0 && crc32.ChecksumIEEE([]byte(domain+selector))%uint32(f.rejectOneKeyIn) == 0
}

type mailgunFakeDomain struct {
	name   string
	active bool
	keys   []*mailgunFakeKey
}

type mailgunFakeKey struct {
	selector            string
	key                 *rsa.PrivateKey
	active, recordValid bool
}

const mailgunEUHost = "api.eu.mailgun.net"

func newMailgunFake(t *testing.T, dns *fakeDNS) *mailgunFake {
	return &mailgunFake{T: t, dns: dns, domains: map[string]*mailgunFakeDomain{}, maxDomains: 1000, connectorAPIKey: "key-1"}
}

// withLock runs fn with the fake locked, so that fn may read or modify it.
func (f *mailgunFake) withLock(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

// readConnectorAPIKey replaces the connector's API key file.
func (f *mailgunFake) readConnectorAPIKey() (string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.connectorAPIKey, nil
}

func (f *mailgunFake) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.beforeCall != nil && (r.URL.Path != "/v4/domains" || r.Method == http.MethodPost) {
		f.beforeCall()
	}
	if f.connectionLossMode == loseAllCalls {
		return nil, errDown
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	user, key, _ := r.BasicAuth()
	switch {
	case f.forcedHTTPStatus != 0:
		http.Error(w, "no JSON", f.forcedHTTPStatus)
	case user != "api" || key != "key-1":
		f.writeError(w, http.StatusUnauthorized, "Forbidden")
	default:
		f.handle(w, r)
	}
	if f.connectionLossMode == loseNextReply {
		f.connectionLossMode = loseAllCalls
		return nil, errDown
	}
	return w.Result(), nil
}

func (f *mailgunFake) writeError(w http.ResponseWriter, status int, reason string) {
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]string{"message": reason})
}

func (f *mailgunFake) handle(w http.ResponseWriter, r *http.Request) {
	const maxFormBytes = 1 << 16
	if r.Method == http.MethodPost {
		if err := r.ParseMultipartForm(maxFormBytes); err != nil {
			f.Errorf("%s %s: parsing form: %v", r.Method, r.URL, err)
		}
	}
	if r.URL.Path == "/v4/domains" && r.Method == http.MethodPost {
		f.calls = append(f.calls, "create "+r.FormValue("name"))
		f.create(w, r)
		return
	}
	if r.URL.Path == "/v4/domains" {
		f.listDomains(w, r)
		return
	}
	if r.URL.Path == "/v1/dkim/keys" {
		d := f.domains[r.URL.Host+" "+r.FormValue("signing_domain")]
		f.calls = append(f.calls, r.Method+" "+r.FormValue("selector"))
		if d == nil {
			f.writeError(w, http.StatusNotFound, "domain not found")
		} else if r.Method == http.MethodDelete {
			d.keys = slices.DeleteFunc(d.keys, func(k *mailgunFakeKey) bool { return k.selector == r.FormValue("selector") })
			_, _ = w.Write([]byte(`{"message": "success"}`))
		} else if f.rejectsKey(d.name, r.FormValue("selector")) {
			f.writeError(w, http.StatusBadRequest, "this key is refused")
		} else if err := d.importKey(r.FormValue("selector"), r.FormValue("pem")); err != nil {
			f.writeError(w, http.StatusBadRequest, err.Error())
		} else {
			_, _ = w.Write([]byte(`{"signing_domain": "` + d.name + `"}`))
		}
		return
	}
	path, ok := strings.CutPrefix(r.URL.Path, "/v4/domains/")
	name, subresource, _ := strings.Cut(path, "/")
	d := f.domains[r.URL.Host+" "+name]
	f.calls = append(f.calls, strings.TrimSpace(r.Method+" "+subresource))
	selector, isKey := strings.CutPrefix(subresource, "keys/")
	selector, action, _ := strings.Cut(selector, "/")
	switch {
	case !ok:
		f.Errorf("request for unknown Mailgun path %s", r.URL)
	case d == nil:
		f.writeError(w, http.StatusNotFound, "domain not found")
	case r.Method == http.MethodGet && subresource == "":
		f.writeDomain(w, d)
	case r.Method == http.MethodPut && subresource == "verify":
		f.verify(d)
		f.writeDomain(w, d)
	case r.Method == http.MethodGet && subresource == "keys":
		f.listKeys(w, d)
	case r.Method == http.MethodPut && isKey && (action == "activate" || action == "deactivate"):
		i := slices.IndexFunc(d.keys, func(k *mailgunFakeKey) bool { return k.selector == selector })
		if i < 0 {
			f.writeError(w, http.StatusNotFound, "key not found")
			return
		}
		if action == "activate" && !d.keys[i].recordValid && !f.ignoresInvalidActivation {
			f.writeError(w, http.StatusBadRequest, "DNS records must be valid")
			return
		}
		d.keys[i].active = action == "activate" && d.keys[i].recordValid
		_ = json.NewEncoder(w).Encode(map[string]any{"authority": name, "selector": selector, "active": d.keys[i].active})
	default:
		f.Errorf("unknown Mailgun call %s %s", r.Method, r.URL)
	}
}

// listDomains writes a page of domains. It is not recorded in calls, because the connector polls it
// all the time.
func (f *mailgunFake) listDomains(w http.ResponseWriter, r *http.Request) {
	var names []string
	for key := range f.domains {
		if name, ok := strings.CutPrefix(key, r.URL.Host+" "); ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	skip, _ := strconv.Atoi(r.FormValue("skip"))
	limit, _ := strconv.Atoi(r.FormValue("limit"))
	items := []any{}
	for _, name := range names[min(skip, len(names)):min(skip+limit, len(names))] {
		state := "unverified"
		if f.domains[r.URL.Host+" "+name].active {
			state = "active"
		}
		items = append(items, map[string]any{"name": name, "state": state})
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"items": items})
}

// create adds a domain with a key that Mailgun generates.
func (f *mailgunFake) create(w http.ResponseWriter, r *http.Request) {
	name := r.FormValue("name")
	selector := r.FormValue("dkim_selector")
	if r.FormValue("force_dkim_authority") != "true" || r.FormValue("use_automatic_sender_security") != "false" {
		f.Errorf("form for %s = %v, want force_dkim_authority on and automatic sender security off", name, r.Form)
	}
	for key := range f.domains {
		if strings.HasSuffix(key, " "+name) {
			f.writeError(w, http.StatusBadRequest, "This domain name is already taken")
			return
		}
	}
	if len(f.domains) >= f.maxDomains {
		f.writeError(w, http.StatusForbidden, "domain limit reached")
		return
	}
	if selector == "" || strings.Contains(selector, ".") {
		f.writeError(w, http.StatusBadRequest, "dkim_selector is no atom")
		return
	}
	d := &mailgunFakeDomain{name: name, keys: []*mailgunFakeKey{{selector: selector, key: parsedKey(f.T, "mailgun", name), active: true}}}
	f.domains[r.URL.Host+" "+name] = d
	f.writeDomain(w, d)
}

// numSigningKeys returns the number of keys that are both active and valid.
func (d *mailgunFakeDomain) numSigningKeys() (n int) {
	for _, k := range d.keys {
		if k.active && k.recordValid {
			n++
		}
	}
	return n
}

// importKey validates a PEM private key and adds it to the domain.
func (d *mailgunFakeDomain) importKey(selector, text string) error {
	block, rest := pem.Decode([]byte(text))
	if block == nil || block.Type != "RSA PRIVATE KEY" || len(rest) > 0 {
		return errors.New("want a PEM with an RSA key in PKCS #1")
	}
	key, err := x509.ParsePKCS1PrivateKey(block.Bytes)
	switch {
	case err != nil:
		return err
	case key.N.BitLen() != 1024 && key.N.BitLen() != 2048:
		return errors.New("want 1024 or 2048 bits")
	case slices.ContainsFunc(d.keys, func(k *mailgunFakeKey) bool { return k.selector == selector }):
		return errors.New("the selector is used already")
	case len(d.keys) >= 3:
		return errors.New("a domain has three keys at most")
	}
	d.keys = append(d.keys, &mailgunFakeKey{selector: selector, key: key})
	return nil
}

func (f *mailgunFake) isRecordPublished(d *mailgunFakeDomain, k *mailgunFakeKey) bool {
	texts, err := f.dns.lookupTXT(k.selector + "._domainkey." + d.name)
	return err == nil && strings.HasSuffix(texts[0], "p="+publicKeyText(k.key))
}

const mailgunSPF = "v=spf1 include:mailgun.org ~all"

func (f *mailgunFake) verify(d *mailgunFakeDomain) {
	d.active = false
	for _, k := range d.keys {
		k.recordValid = f.isRecordPublished(d, k)
		d.active = d.active || k.active && k.recordValid
	}
	texts, err := f.dns.lookupTXT(d.name)
	d.active = d.active && err == nil && texts[0] == mailgunSPF
}

func (f *mailgunFake) writeDomain(w http.ResponseWriter, d *mailgunFakeDomain) {
	state, valid := "unverified", "unknown"
	if d.active {
		state, valid = "active", "valid"
	}
	_ = json.NewEncoder(w).Encode(map[string]any{
		"domain":              map[string]any{"name": d.name, "state": state},
		"sending_dns_records": []any{map[string]any{"record_type": "TXT", "name": d.name, "value": mailgunSPF, "valid": valid}},
	})
}

func (f *mailgunFake) listKeys(w http.ResponseWriter, d *mailgunFakeDomain) {
	items := []any{}
	for _, k := range d.keys {
		valid := "unknown"
		if k.recordValid {
			valid = "valid"
		}
		items = append(items, map[string]any{"signing_domain": d.name, "selector": k.selector, "dns_record": map[string]any{
			"is_active": k.active, "valid": valid, "record_type": "TXT", "name": k.selector + "._domainkey." + d.name, "value": "k=rsa; p=" + publicKeyText(k.key),
		}})
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"items": items})
}

// signAndVerifyMail signs a message from domain with each usable key, and checks that it verifies.
// It returns the selectors separated by spaces, or "" if the message is unsigned.
func (f *mailgunFake) signAndVerifyMail(domain string) string {
	f.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	var selectors []string
	d := f.domains[mailgunEUHost+" "+domain]
	if d == nil {
		return ""
	}
	for _, k := range d.keys {
		if !k.active || !k.recordValid {
			continue
		}
		var signed strings.Builder
		o := &dkim.SignOptions{Domain: domain, Selector: k.selector, Signer: k.key, Hash: crypto.SHA256, HeaderKeys: []string{"From", "To"}}
		if err := dkim.Sign(&signed, strings.NewReader("From: a@"+domain+"\r\nTo: b@receiver.example\r\n\r\nhello\r\n"), o); err != nil {
			f.Fatal(err)
		}
		results, err := dkim.VerifyWithOptions(strings.NewReader(signed.String()), &dkim.VerifyOptions{LookupTXT: f.dns.lookupTXT})
		if err != nil || len(results) != 1 || results[0].Err != nil {
			f.Errorf("verifying the signature of %s with %s: %v, %+v; want one valid signature", domain, k.selector, err, results)
		}
		selectors = append(selectors, k.selector)
	}
	return strings.Join(selectors, " ")
}
