package connector

import (
	"bytes"
	"context"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
)

// mailgun is one account at Mailgun, in one region. A domain there can have several keys, and the old one signs until
// Mailgun has found the record of the new one.
type mailgun struct {
	base   string
	key    func() (string, error) // read for each call, so a new key needs no restart
	client *http.Client
}

const (
	// mailgunMark is the selector of the key that Mailgun makes with a new domain. That key never signs: it says that authd
	// made the domain.
	mailgunMark = "made-by-authd"
	// mailgunKeys is how many keys a domain can have. Mailgun's Go client says five, and its older documents say three.
	mailgunKeys = 3
)

var mailgunKind = vendorKind{open: openMailgun, pace: 200 * time.Millisecond, oldSigns: true}

// mailgunAPIs maps each region to the URL of its API.
var mailgunAPIs = map[string]string{"us": "https://api.mailgun.net", "eu": "https://api.eu.mailgun.net"}

func openMailgun(o *accountConfig) (vendor, error) {
	base, ok := mailgunAPIs[o.Region]
	if !ok {
		return nil, fmt.Errorf("region: %q: want us or eu, where your domains at Mailgun are", o.Region)
	}
	if o.BounceHost {
		return nil, errors.New("bounce_host: the connector cannot set it at Mailgun: leave it out")
	}
	if len(o.Adopt) > 0 {
		return nil, errors.New("adopt: the connector cannot take over domains at Mailgun: leave it out")
	}
	if o.Endpoint != "" {
		base = strings.TrimRight(o.Endpoint, "/")
	}
	key := func() (string, error) { return accountKey(o.AccountKeyFile) }
	if _, err := key(); err != nil {
		return nil, keyFileError(err)
	}
	return &mailgun{base, key, &http.Client{}}, nil
}

// account finds out whether the API key works. Mailgun has no call that says how the account stands.
func (m *mailgun) account(ctx context.Context) error {
	err := m.call(ctx, http.MethodGet, "/v4/domains?limit=1", nil, nil)
	if errors.Is(err, errRefused) {
		return &accountError{api.AccountMissingPermission, strings.TrimPrefix(err.Error(), errRefused.Error()+": ")}
	}
	return err
}

func (m *mailgun) list(ctx context.Context, from string) (page []listedAtVendor, next string, err error) {
	const most = 1000 // that Mailgun gives at once
	var got struct {
		Items []struct {
			Name  string `json:"name"`
			State string `json:"state"`
		} `json:"items"`
	}
	skip, _ := strconv.Atoi(from) // it was made here
	if err := m.call(ctx, http.MethodGet, fmt.Sprintf("/v4/domains?limit=%d&skip=%d", most, skip), nil, &got); err != nil {
		return nil, "", err
	}
	for _, one := range got.Items {
		page = append(page, listedAtVendor{one.Name, one.State == "active"})
	}
	if len(page) == most {
		next = strconv.Itoa(skip + most)
	}
	return page, next, nil
}

// mailgunRecord is a record that Mailgun wants to see in DNS.
type mailgunRecord struct {
	Active bool   `json:"is_active"` // Mailgun signs with the key in this record
	Name   string `json:"name"`
	Valid  string `json:"valid"`
	Value  string `json:"value"`
}

type mailgunKey struct {
	Selector string        `json:"selector"`
	Record   mailgunRecord `json:"dns_record"`
}

// is says whether Mailgun has this key, and not an older one with the same selector.
func (one mailgunKey) is(k api.SigningKey) bool {
	return one.Selector == k.Selector && (one.Record.Value == "" || strings.Contains(one.Record.Value, "p="+k.PublicKey))
}

func (m *mailgun) read(ctx context.Context, domain string, k api.SigningKey) (have atVendor, err error) {
	at := mailgunPath(domain)
	var d struct {
		Domain struct {
			State string `json:"state"` // active, unverified or disabled
		} `json:"domain"`
		Records []mailgunRecord `json:"sending_dns_records"`
	}
	if err := m.call(ctx, http.MethodGet, at, nil, &d); err != nil {
		return have, err
	}
	keys, err := m.keys(ctx, domain)
	if err != nil {
		return have, err
	}
	have.ours = slices.ContainsFunc(keys, func(one mailgunKey) bool { return one.Selector == mailgunMark })
	have.selector = mailgunMark
	i := slices.IndexFunc(keys, func(one mailgunKey) bool { return one.is(k) })
	if !have.ours || i < 0 {
		return have, nil
	}
	have.selector, have.exact = k.Selector, keys[i].Record.Value != ""
	if !keys[i].Record.Active || d.Domain.State != "active" {
		if err := m.call(ctx, http.MethodPut, at+"/verify", nil, &d); err != nil {
			return have, err
		}
	}
	if !keys[i].Record.Active {
		var now struct {
			Active bool `json:"active"`
		}
		err := m.call(ctx, http.MethodPut, at+"/keys/"+url.PathEscape(k.Selector)+"/activate", nil, &now)
		if err == nil && !now.Active {
			err = fmt.Errorf("%w: its record is not valid", errRefused)
		}
		if errors.Is(err, errRefused) || errors.Is(err, errUnknown) {
			have.reason = fmt.Sprintf("Mailgun does not sign with the key %s yet: %v", k.Selector, err)
			return have, nil
		}
		if err != nil {
			return have, err
		}
	}
	changed := !keys[i].Record.Active
	for _, old := range keys {
		if old.Record.Active && old.Selector != k.Selector {
			if err := m.call(ctx, http.MethodPut, at+"/keys/"+url.PathEscape(old.Selector)+"/deactivate", nil, nil); err != nil {
				return have, err
			}
			changed = true
		}
	}
	if changed && d.Domain.State != "active" { // it looked for the record of the key that it made, which has none
		if err := m.call(ctx, http.MethodPut, at+"/verify", nil, &d); err != nil {
			return have, err
		}
	}
	have.signs = true
	if d.Domain.State != "active" {
		have.limited, have.reason = true, "Mailgun says that the domain is "+d.Domain.State
		for _, r := range d.Records {
			if r.Valid != "valid" && strings.HasPrefix(r.Value, "v=spf1") {
				have.reason += fmt.Sprintf(", and wants a TXT record %s with %s", r.Name, r.Value)
			}
		}
	}
	return have, nil
}

func (m *mailgun) create(ctx context.Context, domain string, k api.SigningKey) error {
	err := m.call(ctx, http.MethodPost, "/v4/domains", map[string]string{
		"name": domain, "dkim_selector": mailgunMark, "force_dkim_authority": "true", "use_automatic_sender_security": "false",
	}, nil)
	if errors.Is(err, errRefused) && m.call(ctx, http.MethodGet, mailgunPath(domain), nil, nil) == nil {
		return errExists
	}
	if err != nil {
		return err
	}
	return m.install(ctx, domain, k)
}

func (m *mailgun) install(ctx context.Context, domain string, k api.SigningKey) error {
	text, err := mailgunPEM(k)
	if err != nil {
		return err
	}
	keys, err := m.keys(ctx, domain)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(keys, func(one mailgunKey) bool { return one.is(k) }) {
		signing := 0 // two, if a connector ended before it had deactivated the older key
		for _, old := range keys {
			if old.Record.Active && old.Selector != mailgunMark {
				signing++
			}
		}
		for _, old := range keys {
			unused := old.Selector != mailgunMark && (!old.Record.Active || signing > 1)
			if old.Selector == k.Selector || unused && len(keys) >= mailgunKeys {
				which := url.Values{"signing_domain": {domain}, "selector": {old.Selector}}
				if err := m.call(ctx, http.MethodDelete, "/v1/dkim/keys?"+which.Encode(), nil, nil); err != nil {
					return err
				}
				if old.Record.Active {
					signing--
				}
			}
		}
		form := map[string]string{"signing_domain": domain, "selector": k.Selector, "pem": text}
		if err := m.call(ctx, http.MethodPost, "/v1/dkim/keys", form, nil); err != nil {
			return err
		}
	}
	_, _ = m.read(ctx, domain, k) // the key signs at once if its record is there; otherwise the queue checks again
	return nil
}

func (m *mailgun) bounce(context.Context, string, string) error {
	return fmt.Errorf("%w: the connector cannot set a bounce host at Mailgun", errRefused)
}

func (m *mailgun) keys(ctx context.Context, domain string) ([]mailgunKey, error) {
	var list struct {
		Items []mailgunKey `json:"items"`
	}
	err := m.call(ctx, http.MethodGet, mailgunPath(domain)+"/keys", nil, &list)
	return list.Items, err
}

func mailgunPath(domain string) string { return "/v4/domains/" + url.PathEscape(domain) }

// mailgunPEM is a key as Mailgun takes it: PKCS #1.
func mailgunPEM(k api.SigningKey) (string, error) {
	block, _ := pem.Decode([]byte(k.Key))
	if block == nil {
		return "", fmt.Errorf("%w: authd's key %s is not PEM", errRefused, k.Selector)
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	own, ok := key.(*rsa.PrivateKey)
	if err != nil || !ok {
		return "", fmt.Errorf("%w: Mailgun takes RSA keys, and %s is not one", errRefused, k.Selector)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(own)})), nil
}

// call makes one request, and reads the reply into out, unless out is nil.
func (m *mailgun) call(ctx context.Context, method, path string, form map[string]string, out any) error {
	var body bytes.Buffer // it takes all that is written
	w := multipart.NewWriter(&body)
	for name, value := range form {
		_ = w.WriteField(name, value)
	}
	if form != nil {
		_ = w.Close()
	}
	r, err := http.NewRequestWithContext(ctx, method, m.base+path, &body)
	if err != nil {
		return err
	}
	if form != nil {
		r.Header.Set("Content-Type", w.FormDataContentType())
	}
	key, err := m.key()
	if err != nil {
		return err
	}
	r.SetBasicAuth("api", key)
	reply, err := m.client.Do(r)
	if err != nil {
		return err
	}
	return readReply("Mailgun", reply, out)
}
