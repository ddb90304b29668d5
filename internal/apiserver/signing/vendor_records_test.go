package signing_test

import (
	"cmp"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
	"authd/keys"
	"authd/keys/keystest"
)

const postmarkPath = "/v1/signers/postmark/"

// newPostmarkEnv returns an environment whose default pool has two Postmark accounts. The vendor
// token is for the first.
func newPostmarkEnv(t *testing.T) *testEnv {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"transports":["smtp","postmark","second"]}`)
	env.DoAs("vendor", "POST", postmarkPath+"key-usage", `{"items":[],"vendor_account_status":{"kind":"postmark"}}`)
	return env
}

// doAsSecondAccount sends a request with a token of the second Postmark account.
func (env *testEnv) doAsSecondAccount(method, path, body string) int {
	first := env.TokensByScope["vendor"]
	defer func() { env.TokensByScope["vendor"] = first }()
	env.AddToken(accounts.AccessToken{Scope: accounts.ScopeVendor, Vendor: "postmark", Transport: "second"})
	return env.DoAs("vendor", method, "/v1/signers/second/"+path, body).Code
}

// postmarkRecordsBody returns the request body that Postmark's connector sends for a domain: a key
// whose selector contains the given day, and the bounce host.
func postmarkRecordsBody(day int) string {
	return fmt.Sprintf(`{"items":[{"name":"202612%02d093000pm._domainkey","type":"TXT","value":%q},{"name":"pm-bounces","type":"CNAME","value":"pm.mtasv.net."}]}`,
		day, postmarkKey())
}

// postmarkKey returns a key record in Postmark's style, with 1,024 bits and no v= tag.
var postmarkKey = sync.OnceValue(func() string {
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		panic(err)
	}
	der, _ := x509.MarshalPKIXPublicKey(&key.PublicKey) // cannot fail for an RSA key
	return "k=rsa;p=" + base64.StdEncoding.EncodeToString(der)
})

func (env *testEnv) listRecords(domain string) (list []string) {
	env.Helper()
	for _, k := range env.GetDomainAs("admin", domain).ExternalKeys {
		list = append(list, k.Selector+"._domainkey TXT")
	}
	for _, r := range servertest.Decode[api.RecordList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains/"+domain+"/records", "")).Items {
		list = append(list, r.Name+" "+r.Type)
	}
	return list
}

func TestVendorCanPublishOnlyDocumentedRecords(t *testing.T) {
	env := newPostmarkEnv(t)
	const domain = "mail.customer.example"
	env.AddDelegatedDomain("acme", domain)
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+domain+"/records", servertest.RecordPatch("www/A", `{"values":["192.0.2.1"]}`))
	path := postmarkPath + "records/" + domain
	for range 2 {
		if resp := env.DoAs("vendor", "PUT", path, postmarkRecordsBody(23)); resp.Code != http.StatusNoContent {
			t.Fatalf("PUT %s = %d %s, want 204", path, resp.Code, resp.Body)
		}
	}
	want := "20261223093000pm._domainkey TXT, pm-bounces CNAME, www A"
	if got := strings.Join(env.listRecords(domain), ", "); got != want {
		t.Errorf("records = %s, want %s", got, want)
	}
	events := env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000", "").Body.String()
	if n := strings.Count(events, `20261223093000pm`); n != 1 {
		t.Errorf("audit log mentions the key %d times, want once: %s", n, events)
	}

	key := keystest.Pair(61).Payload()
	for name, item := range map[string]string{
		"an authd-style selector":   `{"name":"k1._domainkey","type":"TXT","value":"` + key + `"}`,
		"another name":              `{"name":"www","type":"A","value":"192.0.2.9"}`,
		"another type":              `{"name":"20261224093000pm._domainkey","type":"CNAME","value":"x.example."}`,
		"another bounce host":       `{"name":"pm-bounces","type":"CNAME","value":"thief.example."}`,
		"an invalid key":            `{"name":"20261224093000pm._domainkey","type":"TXT","value":"hello"}`,
		"an absolute name":          `{"name":"20261224093000pm._domainkey.","type":"TXT","value":"` + key + `"}`,
		"removal of another record": `{"name":"www","type":"A"}`,
	} {
		if resp := env.DoAs("vendor", "PUT", path, `{"items":[`+item+`]}`); resp.Code != http.StatusForbidden && resp.Code != http.StatusUnprocessableEntity {
			t.Errorf("%s: PUT = %d %s, want 403 or 422", name, resp.Code, resp.Body)
		}
	}
	if got := strings.Join(env.listRecords(domain), ", "); got != want {
		t.Errorf("records after rejected requests = %s, want %s", got, want)
	}

	const removeKey = `{"items":[{"name":"20261223093000pm._domainkey","type":"TXT"}]}`
	if resp := env.DoAs("vendor", "PUT", path, removeKey); resp.Code != http.StatusForbidden {
		t.Errorf("removing the last key = %d %s, want 403", resp.Code, resp.Body)
	}
	env.DoAs("vendor", "PUT", path, postmarkRecordsBody(24))
	env.DoAs("vendor", "PUT", path, removeKey)
	if got := strings.Join(env.listRecords(domain), ", "); got != "20261224093000pm._domainkey TXT, pm-bounces CNAME, www A" {
		t.Errorf("records after replacing the key = %s, want the new key, pm-bounces and www", got)
	}
}

func TestVendorCannotPublishUnusableKey(t *testing.T) {
	env := newPostmarkEnv(t)
	env.AddDelegatedDomain("acme", "mail.customer.example")
	for name, tt := range map[string]struct {
		value string
		want  int
	}{
		"strict":      {"t=s;" + postmarkKey(), http.StatusNoContent},
		"testing":     {"t=s:y;" + postmarkKey(), http.StatusUnprocessableEntity},
		"Ed25519":     {"k=ed25519;p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=", http.StatusUnprocessableEntity},
		"bare base64": {strings.TrimPrefix(postmarkKey(), "k=rsa;p="), http.StatusUnprocessableEntity},
		"quoted":      {`"` + postmarkKey() + `"`, http.StatusUnprocessableEntity},
	} {
		body := fmt.Sprintf(`{"items":[{"name":"20261223093000pm._domainkey","type":"TXT","value":%q}]}`, tt.value)
		if resp := env.DoAs("vendor", "PUT", postmarkPath+"records/mail.customer.example", body); resp.Code != tt.want {
			t.Errorf("%s: PUT = %d %s, want %d", name, resp.Code, resp.Body, tt.want)
		}
	}
}

// checkNoWildcardAlternative checks that TXT keys are offered only while the
// pool's vendor does not need the wildcard.
func (env *testEnv) checkNoWildcardAlternative(d api.Domain) {
	env.Helper()
	for _, vendor := range []string{"", "postmark"} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", fmt.Sprintf(`{"transports":[%q]}`, cmp.Or(vendor, "smtp")))
		alternatives := 0
		for _, r := range servertest.Decode[api.Domain](env, env.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"?include_public_keys=true", "")).Records {
			if r.AlternativeTXTValue != "" {
				alternatives++
			}
		}
		text := env.Do("GET", "/v1/domains/"+d.ID+"/record-snippet?txt_keys=true", "")
		if vendor != "" && (alternatives > 0 || text.Problem.Field != "txt_keys") {
			env.Errorf("%d TXT alternatives with vendor %s, snippet = %d %s; want none and a rejection", alternatives, vendor, text.Code, text.Body)
		}
		if vendor == "" && (alternatives == 0 || text.Code != http.StatusOK) {
			env.Errorf("%d TXT alternatives without a vendor, snippet = %d %s; want some and 200", alternatives, text.Code, text.Body)
		}
	}
}

// The vendor chooses its own selector, so customers in CNAME mode add a wildcard that answers every
// selector with one key.
func TestVendorKeyIsServedThroughWildcard(t *testing.T) {
	env := newPostmarkEnv(t)
	env.SetDNSVerification(true)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"wildcard":true}`)
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"shop@customer.example"}`))
	path := postmarkPath + "records/customer.example"
	put := func(code int, body, message string) {
		t.Helper()
		if resp := env.DoAs("vendor", "PUT", path, body); resp.Code != code || !strings.Contains(resp.Problem.Detail, message) {
			t.Errorf("PUT records = %d %s, want %d and %q", resp.Code, resp.Body, code, message)
		}
	}
	env.SetCustomerRecords(d, "*")
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
	wantRecord := func(step string, want api.RecordStatus) {
		t.Helper()
		env.AdvanceTime(time.Minute)
		result := servertest.Decode[api.VerificationResult](env, env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", ""))
		if got := result.Domain.Records[5]; got.Status != want {
			t.Errorf("%s: %s is %s, want %s", step, got.Name, got.Status, want)
		}
	}
	wantKey := func(step, want string) {
		t.Helper()
		if got := env.lookupWildcardKey(d); got != want {
			t.Errorf("%s: wildcard serves %q, want %q", step, got, want)
		}
	}
	env.checkNoWildcardAlternative(d)
	put(http.StatusNoContent, postmarkRecordsBody(23), "")
	wantKey("first key", postmarkKey())
	wantRecord("no record", api.RecordMissing)
	const named = "20261223093000pm._domainkey.customer.example"
	env.DNS.CNAMEs[named] = d.Records[5].Value
	wantRecord("CNAME at the selector", api.RecordFound)
	env.SetCustomerRecords(d, "")
	env.DNS.CNAMEs[named] = d.Records[0].Value
	wantRecord("wildcard hidden by another record", "incorrect")
	delete(env.DNS.CNAMEs, named)
	wantRecord("wildcard", api.RecordFound)

	next := keystest.Pair(61).Payload()
	twoKeys := strings.Replace(postmarkRecordsBody(23), `]}`, `,{"name":"20261224093000pm._domainkey","type":"TXT","value":"`+next+`"}]}`, 1)
	put(http.StatusNoContent, twoKeys, "")
	wantKey("the vendor still lists the first key", postmarkKey())

	rotate := "/v1/domains/" + d.ID + "/rotate"
	env.MustDo(http.StatusUnprocessableEntity, "POST", rotate, `{"emergency":true,"reason":"stolen"}`)
	e := servertest.Decode[api.RotateResponse](env, env.MustDo(http.StatusOK, "POST", rotate, `{"emergency":true,"reason":"stolen","expected_selector":"20261223093000pm"}`)).Emergency
	if !strings.Contains(e.ExternalKeyRemedy, "at mail vendor postmark") || e.ExposureEndsAt == nil {
		t.Errorf("emergency = %+v, want a remedy that names the vendor, and an end time", e)
	}
	put(http.StatusConflict, postmarkRecordsBody(23), "was revoked")
	wantKey("emergency", keys.RevokedPayload(keys.RSA2048))
	wantWarning := func(want string) {
		t.Helper()
		if got := env.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "").Body.String(); !strings.Contains(got, want) {
			t.Errorf("domain = %s, want the warning %q", got, want)
		}
	}
	wantWarning("cached the compromised key 20261223093000pm")
	env.DNS.TXT = func(name string) []string { return map[string][]string{named: {postmarkKey()}}[name] }
	wantRecord("pasted key", api.RecordFound)
	wantWarning("Delete the TXT record " + named)
	put(http.StatusConflict, twoKeys, "must delete it first")

	env.DNS.TXT = nil
	wantRecord("pasted key deleted", api.RecordFound)
	put(http.StatusNoContent, twoKeys, "")
	wantKey("second key", next)
	if h := env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`).Header(); !strings.Contains(fmt.Sprint(h), "mail vendor postmark") {
		t.Errorf("headers of the suspension = %v, want a warning that names the vendor", h)
	}
	env.DoAs("vendor", "POST", postmarkPath+"key-usage", `{"items":[],"vendor_account_status":{"kind":"postmark"}}`)
	env.MustDo(http.StatusNoContent, "DELETE", path, "")
	wantKey("vendor deleted", keys.RevokedPayload(keys.RSA2048))
}

// A pool asks for the wildcard while its vendor needs it, and stops when the vendor changes.
func TestVendorsWithOwnKeysImplyWildcard(t *testing.T) {
	env := newPostmarkEnv(t)
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"customer.example"}`))
	for _, vendor := range append(state.VendorsWithOwnKeys(), "ses", "smtp") {
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", fmt.Sprintf(`{"transports":[%q]}`, vendor))
		got := slices.ContainsFunc(env.GetDomainAs("admin", d.ID).Records, func(r api.Record) bool { return strings.HasPrefix(r.Name, "*.") })
		if want := slices.Contains(state.VendorsWithOwnKeys(), vendor); got != want {
			t.Errorf("vendor %q: records include the wildcard = %t, want %t", vendor, got, want)
		}
	}
}

// lookupWildcardKey returns the TXT record at the target of d's *._domainkey record.
func (env *testEnv) lookupWildcardKey(d api.Domain) string {
	i := slices.IndexFunc(d.Records, func(r api.Record) bool { return strings.HasPrefix(r.Name, "*.") })
	text, _ := env.DomainByName(d.Domain).Answers.LookupTXT(servertest.MustName(d.Records[i].Value))
	return text
}

// Resend and Brevo have no connector, so an operator imports their 1,024-bit keys as
// docs/how-to/vendors.md describes.
func TestImportVendorKeyForWildcard(t *testing.T) {
	env := newTestEnv(t)
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"shop@customer.example"}`))
	env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"other.example","cname_labels":{"dkim":["s1","s2"]}}`)
	importKey := func(code int, domain, public, selector string) {
		t.Helper()
		env.MustDo(code, "POST", "/v1/domains/"+domain+"/keys", servertest.MustJSON(t, api.ImportKeyRequest{PublicKey: public, Selector: selector}))
	}
	resend := strings.TrimPrefix(postmarkKey(), "k=rsa;")
	brevo := keystest.Pair(61).Payload()
	ownSelector, _, _ := strings.Cut(d.Records[0].Name, ".")
	importKey(http.StatusUnprocessableEntity, d.ID, resend, ownSelector)
	importKey(http.StatusCreated, "other.example", resend, "resend") // two slots are enough
	importKey(http.StatusCreated, d.ID, resend, "resend")
	d = env.GetDomainAs("admin", d.ID) // the key adds the wildcard to the records
	if text := env.lookupWildcardKey(d); text != "v=DKIM1; k=rsa; "+resend {
		t.Errorf("wildcard serves %q, want Resend's key", text)
	}

	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/resend/revoke", `{"reason":"we left Resend"}`)
	importKey(http.StatusCreated, d.ID, brevo, "mail")
	if text := env.lookupWildcardKey(d); text != brevo {
		t.Errorf("wildcard serves %q, want Brevo's key", text)
	}
}

// A vendor looks up a record as soon as authd reports that all nodes serve it, so a repeated
// request must wait too, although it changes nothing.
func TestVendorRecordsWaitForPropagation(t *testing.T) {
	env := newPostmarkEnv(t)
	env.AddDelegatedDomain("acme", "mail.customer.example")
	path := postmarkPath + "records/mail.customer.example"
	env.PropagationErr = errors.New("waiting for node-3")
	for range 2 {
		if resp := env.DoAs("vendor", "PUT", path+"?wait=propagated", postmarkRecordsBody(23)); resp.Code != http.StatusGatewayTimeout {
			t.Errorf("PUT with wait=propagated while node-3 lags = %d, want 504", resp.Code)
		}
	}
	if resp := env.DoAs("vendor", "PUT", path, postmarkRecordsBody(23)); resp.Code != http.StatusNoContent {
		t.Errorf("PUT without waiting = %d %s, want 204", resp.Code, resp.Body)
	}
	env.PropagationErr = nil
	if resp := env.DoAs("vendor", "PUT", path+"?wait=propagated", postmarkRecordsBody(23)); resp.Code != http.StatusNoContent {
		t.Errorf("PUT with wait=propagated after propagation = %d %s, want 204", resp.Code, resp.Body)
	}
}

// A vendor token applies only to the domains in its pools, and must name both a vendor and a
// transport.
func TestVendorTokenIsLimitedToItsPools(t *testing.T) {
	env := newPostmarkEnv(t)
	env.AddDelegatedDomain("acme", "mail.customer.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/mail.customer.example", `{"pool":"both"}`)
	env.AddDomain("acme", "cname.example", api.ModeCNAME)
	for _, domain := range []string{"mail.customer.example", "cname.example", "p-dns.test", "nobodys.example", "www.mail.customer.example"} {
		want := http.StatusNotFound
		if domain == "cname.example" {
			want = http.StatusNoContent
		}
		if resp := env.DoAs("vendor", "PUT", postmarkPath+"records/"+domain, postmarkRecordsBody(23)); resp.Code != want {
			t.Errorf("PUT records of %s = %d %s, want %d", domain, resp.Code, resp.Body, want)
		}
	}
	for _, body := range []string{`{"scope":"vendor:postmark"}`, `{"scope":"vendor:ses","transport":"postmark"}`, `{"scope":"vendor:","transport":"postmark"}`, `{"scope":"vendor","transport":"postmark"}`} {
		if resp := env.Do("POST", "/v1/tokens", body); resp.Code != http.StatusUnprocessableEntity {
			t.Errorf("POST /v1/tokens %s = %d %s, want 422", body, resp.Code, resp.Body)
		}
	}
	created := servertest.Decode[api.CreatedToken](env, env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"scope":"vendor:postmark","transport":"postmark"}`))
	if created.Details.Scope != "vendor:postmark" {
		t.Errorf("created token = %+v, want scope vendor:postmark", created.Details)
	}
}

// An attacker with a stolen token can publish or remove keys for only some domains. Operators are
// then alerted, and the other domains are safe until they approve.
func TestVendorKeyChangeLimitRequiresApproval(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	env := newPostmarkEnv(t)
	name := func(i int) string { return fmt.Sprintf("mail.customer%d.example", i) }
	for i := range signing.MinVendorKeyChangeLimit + 3 {
		env.AddDelegatedDomain("acme", name(i))
	}
	put := func(i int) int {
		return env.DoAs("vendor", "PUT", postmarkPath+"records/"+name(i), postmarkRecordsBody(23)).Code
	}
	for i := range signing.MinVendorKeyChangeLimit {
		// These share a registered domain, so they count once.
		subdomain := fmt.Sprintf("shop%d.customer0.example", i)
		env.AddDelegatedDomain("acme", subdomain)
		if resp := env.DoAs("vendor", "PUT", postmarkPath+"records/"+subdomain, postmarkRecordsBody(23)); resp.Code != http.StatusNoContent {
			t.Fatalf("PUT records of %s = %d %s, want 204", subdomain, resp.Code, resp.Body)
		}
	}
	for i := range signing.MinVendorKeyChangeLimit {
		if code := put(i); code != http.StatusNoContent {
			t.Fatalf("PUT key %d = %d, want 204", i, code)
		}
	}
	problem := func() string {
		return servertest.Decode[api.SignerList](env, env.MustDo(http.StatusOK, "GET", "/v1/signers", "")).Vendors[0].AccountStatus.Problem
	}
	if code := put(signing.MinVendorKeyChangeLimit); code != http.StatusConflict || problem() != api.AccountTooManyNewKeys {
		t.Errorf("PUT above the limit = %d with account problem %q, want 409 and too many keys", code, problem())
	}
	report := `{"items":[],"vendor_account_status":{"kind":"postmark"}}`
	env.DoAs("vendor", "POST", postmarkPath+"key-usage", report)
	env.AdvanceTime(2 * signing.VendorKeyChangePeriod)
	if code := put(signing.MinVendorKeyChangeLimit + 1); code != http.StatusConflict || problem() != api.AccountTooManyNewKeys {
		t.Errorf("PUT two days later without approval = %d with account problem %q, want 409 and too many keys", code, problem())
	}
	if code := env.doAsSecondAccount("PUT", "records/"+name(signing.MinVendorKeyChangeLimit), postmarkRecordsBody(23)); code != http.StatusConflict {
		t.Errorf("PUT under another account name = %d, want 409", code)
	}
	env.MustDo(http.StatusNoContent, "POST", postmarkPath+"lift-key-limit", "")
	for i := range 3 {
		if code := put(signing.MinVendorKeyChangeLimit + i); code != http.StatusNoContent || problem() != "" {
			t.Errorf("PUT after approval = %d with account problem %q, want 204 and none", code, problem())
		}
	}
	if resp := env.Do("POST", "/v1/signers/nobody/lift-key-limit", ""); resp.Code != http.StatusNotFound {
		t.Errorf("POST allow for an unknown vendor = %d, want 404", resp.Code)
	}

	// The same limit applies to removals. Each domain gets a second key, because the last one
	// cannot be removed.
	for i := range signing.MinVendorKeyChangeLimit + 1 {
		env.DoAs("vendor", "PUT", postmarkPath+"records/"+name(i), postmarkRecordsBody(24))
	}
	env.AdvanceTime(2 * signing.VendorKeyChangePeriod)
	remove := func(i int) int {
		return env.DoAs("vendor", "PUT", postmarkPath+"records/"+name(i), `{"items":[{"name":"20261223093000pm._domainkey","type":"TXT"}]}`).Code
	}
	for i := range signing.MinVendorKeyChangeLimit {
		if code := remove(i); code != http.StatusNoContent {
			t.Fatalf("removal %d = %d, want 204", i, code)
		}
	}
	if code := remove(signing.MinVendorKeyChangeLimit); code != http.StatusConflict || problem() != api.AccountTooManyNewKeys {
		t.Errorf("removal above the limit = %d with account problem %q, want 409 and too many keys", code, problem())
	}
	if records := env.listRecords(name(signing.MinVendorKeyChangeLimit)); !slices.Contains(records, "20261223093000pm._domainkey TXT") {
		t.Errorf("records after the blocked removal = %q, want the old key to remain", records)
	}
}

func TestDeleteVendorRecords(t *testing.T) {
	env := newPostmarkEnv(t)
	const domain = "mail.customer.example"
	env.AddDelegatedDomain("acme", domain)
	path := postmarkPath + "records/" + domain
	env.DoAs("vendor", "PUT", path, postmarkRecordsBody(23))
	report := `{"items":[{"domain":"` + domain + `","selectors":[],"vendor_status":{"state":"ready"}}],"vendor_account_status":{"kind":"postmark"}}`
	env.DoAs("vendor", "POST", postmarkPath+"key-usage", report)
	env.doAsSecondAccount("POST", "key-usage", report)
	env.MustDo(http.StatusNoContent, "DELETE", path, "")
	if got, want := env.listRecords(domain), []string{"pm-bounces CNAME"}; !slices.Equal(got, want) {
		t.Errorf("records after DELETE while another account has the domain = %q, want %q", got, want)
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/signers/second", "")
	env.MustDo(http.StatusNoContent, "DELETE", path, "")
	if got := env.listRecords(domain); len(got) != 0 {
		t.Errorf("records after DELETE = %v, want none", got)
	}
}

// authd's own key does not sign while Postmark sends, so the explanation must not claim that it
// does.
func TestExplainShowsPostmarkSignsWithOwnKey(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "mail.customer.example")
	env.SetTransports("default", "postmark")
	explain := func() string {
		return env.MustDo(http.StatusOK, "GET", "/v1/mail-check/hello@"+d.Domain, "").Body.String()
	}
	if text := explain(); !strings.Contains(text, "no_connector") {
		t.Errorf("explanation without a connector = %s, want no_connector", text)
	}
	env.DoAs("vendor", "POST", postmarkPath+"key-usage", `{"items":[{"domain":"`+d.Domain+`","selectors":[],"vendor_status":{"state":"ready"}}],"vendor_account_status":{"kind":"postmark"}}`)
	if text := explain(); !strings.Contains(text, `"action":"defer"`) {
		t.Errorf("explanation = %s, want defer, because Postmark's own key is not published", text)
	}
}
