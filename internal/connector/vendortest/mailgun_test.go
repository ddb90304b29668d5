package vendortest

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"net/url"
	"testing"
	"time"
)

func callMailgun(t *testing.T, m *Mailgun, method, path string, fields ...string) (int, map[string]any) {
	t.Helper()
	form := url.Values{}
	for i := 0; i < len(fields); i += 2 {
		form.Set(fields[i], fields[i+1])
	}
	return callVendor(t, m, method, path, form.Encode(),
		"Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("api:secret")), "Content-Type", "application/x-www-form-urlencoded")
}

// newKey returns a private key in PEM-encoded PKCS #1, and the text of its record.
func newKey(t *testing.T, bits int) (string, string) {
	t.Helper()
	private, err := rsa.GenerateKey(rand.Reader, bits)
	if err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(private)})
	return string(text), "v=DKIM1; k=rsa; p=" + (&dkimKey{private: private}).publicKey()
}

func TestMailgunAlternatesActiveKeys(t *testing.T) {
	clk := newFakeClock()
	txt := fakeDNS{"shop.test": {"v=spf1 include:mailgun.org ~all", "other=1"}}
	m := NewMailgun("secret", txt.lookup)
	m.Now = clk.now
	expect := func(want int, method, path string, fields ...string) map[string]any {
		t.Helper()
		status, got := callMailgun(t, m, method, path, fields...)
		if status != want {
			t.Fatalf("%s %s = %d, %v; want status %d", method, path, status, got, want)
		}
		clk.advance(time.Minute)
		return got
	}
	state := func() any {
		t.Helper()
		return expect(200, "PUT", "/v4/domains/shop.test/verify")["domain"].(map[string]any)["state"]
	}

	expect(200, "POST", "/v4/domains", "name", "shop.test", "force_dkim_authority", "true")
	for _, selector := range []string{"a1", "a2"} {
		key, record := newKey(t, 2048)
		expect(400, "POST", "/v1/dkim/keys", "signing_domain", "shop.test", "selector", selector, "pem", key)
		txt[selector+"._domainkey.shop.test"] = []string{record}
		expect(200, "POST", "/v1/dkim/keys", "signing_domain", "shop.test", "selector", selector, "pem", key)
		delete(txt, selector+"._domainkey.shop.test")
		expect(400, "PUT", "/v4/domains/shop.test/keys/"+selector+"/activate")
		txt[selector+"._domainkey.shop.test"] = []string{record}
		expect(200, "PUT", "/v4/domains/shop.test/keys/"+selector+"/activate")
	}
	if s := state(); s != "unverified" {
		t.Errorf("state while Mailgun's own key has no record = %v, want unverified", s)
	}
	if _, err := m.Send("shop.test", []byte(testMessage)); err == nil {
		t.Error("Send for an unverified domain succeeded, want an error")
	}
	expect(200, "PUT", "/v4/domains/shop.test/keys/mx/deactivate")
	if s := state(); s != "active" {
		t.Fatalf("state after deactivating Mailgun's key = %v, want active", s)
	}
	a := sendAndVerify(t, m, "shop.test", txt.lookup)
	b := sendAndVerify(t, m, "shop.test", txt.lookup)
	if a == b {
		t.Errorf("both messages were signed with %s, want the two active keys to alternate", a)
	}
	expect(200, "PUT", "/v4/domains/shop.test/keys/a1/deactivate")
	for range 3 {
		if s := sendAndVerify(t, m, "shop.test", txt.lookup); s != "a2" {
			t.Errorf("selector after deactivating a1 = %s, want a2", s)
		}
	}
	expect(200, "DELETE", "/v1/dkim/keys?signing_domain=shop.test&selector=a1")
	if got := expect(200, "GET", "/v4/domains/shop.test/keys")["items"].([]any); len(got) != 2 {
		t.Errorf("the domain has %d keys, want Mailgun's and a2: %v", len(got), got)
	}
}

func TestMailgunRejectsInvalidRequests(t *testing.T) {
	txt := fakeDNS{}
	m := NewMailgun("secret", txt.lookup)
	key, record := newKey(t, 2048)
	long, longRecord := newKey(t, 3072)
	txt["long._domainkey.shop.test"] = []string{longRecord}
	for _, selector := range []string{"a", "a.b", "c", "d", "e", "f"} {
		txt[selector+"._domainkey.shop.test"] = []string{record}
	}
	for _, tt := range []struct {
		status       int
		method, path string
		fields       []string
	}{
		{200, "POST", "/v4/domains", []string{"name", "shop.test"}},
		{400, "POST", "/v4/domains", []string{"name", "shop.test"}},
		{400, "POST", "/v4/domains", []string{"name", "new.test", "selector", "a"}},
		{400, "POST", "/v4/domains", []string{"name", "new.test", "dkim_selector", "a.b"}},
		{404, "GET", "/v4/domains/new.test", nil},
		{404, "POST", "/v1/dkim/keys", []string{"signing_domain", "new.test", "selector", "a", "pem", key}},
		{400, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "a", "pem", "MII"}},
		{400, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "long", "pem", long}},
		{200, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "a.b", "pem", key}},
		{400, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "a.b", "pem", key}},
		{200, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "c", "pem", key}},
		{200, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "d", "pem", key}},
		{200, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "e", "pem", key}},
		{400, "POST", "/v1/dkim/keys", []string{"signing_domain", "shop.test", "selector", "f", "pem", key}},
		{404, "PUT", "/v4/domains/shop.test/keys/f/activate", nil},
		{404, "DELETE", "/v1/dkim/keys?signing_domain=shop.test&selector=f", nil},
		{404, "POST", "/v4/domains/shop.test/verify", nil},
	} {
		if status, got := callMailgun(t, m, tt.method, tt.path, tt.fields...); status != tt.status {
			t.Errorf("%s %s %.60v = %d, %v; want status %d", tt.method, tt.path, tt.fields, status, got, tt.status)
		}
	}
	if status, _ := callVendor(t, m, "GET", "/v4/domains", ""); status != 401 {
		t.Errorf("status without an API key = %d, want 401", status)
	}
}

func TestMailgunSubdomainInheritsParentKeys(t *testing.T) {
	m := NewMailgun("secret", fakeDNS{}.lookup)
	for _, name := range []string{"shop.test", "news.shop.test"} {
		callMailgun(t, m, "POST", "/v4/domains", "name", name)
	}
	for i, self := range []string{"", "true"} {
		if self != "" {
			callMailgun(t, m, "PUT", "/v3/domains/news.shop.test/dkim_authority", "self", self)
		}
		_, got := callMailgun(t, m, "GET", "/v4/domains/news.shop.test")
		dkim := got["sending_dns_records"].([]any)[1].(map[string]any)["name"]
		if want := []string{"mx._domainkey.shop.test", "mx._domainkey.news.shop.test"}[i]; dkim != want {
			t.Errorf("self=%q: DKIM record name = %v, want %s", self, dkim, want)
		}
	}
}

func TestMailgunPaginatesKeys(t *testing.T) {
	m := NewMailgun("secret", fakeDNS{}.lookup)
	for i := range 25 {
		callMailgun(t, m, "POST", "/v4/domains", "name", fmt.Sprintf("shop%d.test", i))
	}
	total, next := 0, "/v1/dkim/keys?limit=10"
	for page := range 4 {
		_, got := callMailgun(t, m, "GET", next)
		n := len(got["items"].([]any))
		if want := []int{10, 10, 5, 0}[page]; n != want {
			t.Errorf("page %d has %d keys, want %d", page, n, want)
		}
		total = total + n
		next = got["paging"].(map[string]any)["next"].(string)
	}
	if total != 25 {
		t.Errorf("listed %d keys in total, want 25", total)
	}
}
