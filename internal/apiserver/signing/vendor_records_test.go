package signing_test

import (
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
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
	"authd/keys"
	"authd/keys/keystest"
)

const atPostmark = "/v1/signers/postmark/"

// postmarkWants is what Postmark's connector sends for a domain: a key under a selector of a day, and the host for bounces.
func postmarkWants(day int) string {
	return fmt.Sprintf(`{"items":[{"name":"202612%02d093000pm._domainkey","type":"TXT","value":%q},{"name":"pm-bounces","type":"CNAME","value":"pm.mtasv.net."}]}`,
		day, postmarkKey())
}

// postmarkKey is a key as Postmark has it: short, and without a version.
var postmarkKey = sync.OnceValue(func() string {
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		panic(err)
	}
	der, _ := x509.MarshalPKIXPublicKey(&key.PublicKey) // RSA always works
	return "k=rsa;p=" + base64.StdEncoding.EncodeToString(der)
})

func (h *house) extraRecords(domain string) (list []string) {
	h.Helper()
	for _, r := range servertest.Decode[api.RecordList](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+domain+"/records", "")).Items {
		list = append(list, r.Name+" "+r.Type)
	}
	return list
}

func TestMailVendorPublishesItsRecordsAndNothingElse(t *testing.T) {
	h := newHouse(t)
	const domain = "mail.customer.example"
	h.AddDelegatedDomain("acme", domain)
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+domain+"/records/www/A", `{"values":["192.0.2.1"]}`)
	path := atPostmark + "records/" + domain
	for range 2 {
		if a := h.As("vendor", "PUT", path, postmarkWants(23)); a.Code != http.StatusNoContent {
			t.Fatal(a.Body)
		}
	}
	want := "20261223093000pm._domainkey TXT, pm-bounces CNAME, www A"
	if got := strings.Join(h.extraRecords(domain), ", "); got != want {
		t.Errorf("the domain has %s, want %s", got, want)
	}
	events := h.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000", "").Body.String()
	if n := strings.Count(events, `20261223093000pm`); n != 1 {
		t.Errorf("%d events tell of the key: %s", n, events)
	}

	key := keystest.Pair(61).Payload()
	for what, item := range map[string]string{
		"a selector of authd's kind":  `{"name":"k1._domainkey","type":"TXT","value":"` + key + `"}`,
		"another name":                `{"name":"www","type":"A","value":"192.0.2.9"}`,
		"another type":                `{"name":"20261224093000pm._domainkey","type":"CNAME","value":"x.example."}`,
		"another host for bounces":    `{"name":"pm-bounces","type":"CNAME","value":"thief.example."}`,
		"no key":                      `{"name":"20261224093000pm._domainkey","type":"TXT","value":"hello"}`,
		"a name above, by a dot":      `{"name":"20261224093000pm._domainkey.","type":"TXT","value":"` + key + `"}`,
		"somebody else's, taken away": `{"name":"www","type":"A"}`,
	} {
		if a := h.As("vendor", "PUT", path, `{"items":[`+item+`]}`); a.Code != http.StatusForbidden && a.Code != http.StatusUnprocessableEntity {
			t.Errorf("%s: %d %s", what, a.Code, a.Body)
		}
	}
	if got := strings.Join(h.extraRecords(domain), ", "); got != want {
		t.Errorf("afterwards, the domain has %s, want %s", got, want)
	}

	const without = `{"items":[{"name":"20261223093000pm._domainkey","type":"TXT"}]}`
	if a := h.As("vendor", "PUT", path, without); a.Code != http.StatusForbidden {
		t.Errorf("the vendor removes the last key: %d %s", a.Code, a.Body)
	}
	h.As("vendor", "PUT", path, postmarkWants(24))
	h.As("vendor", "PUT", path, without)
	if got := strings.Join(h.extraRecords(domain), ", "); got != "20261224093000pm._domainkey TXT, pm-bounces CNAME, www A" {
		t.Errorf("without the old key, the domain has %s", got)
	}
}

// nothingElse checks that nobody is told to add other records in place of the wildcard, if the pool's mail vendor needs that.
func (h *house) nothingElse(d api.Domain) {
	h.Helper()
	const asked = `{"tenant":"acme","from":"other.example","names":{"dkim":["s1","s2"]}}`
	for _, vendor := range []string{"postmark", ""} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", fmt.Sprintf(`{"vendor":%q}`, vendor))
		others := 0
		for _, r := range servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"?keys=true", "")).Records {
			if r.TXTValue != "" {
				others++
			}
		}
		text, chosen := h.Do("GET", "/v1/domains/"+d.ID+"/snippet?paste=true", ""), h.Do("POST", "/v1/domains", asked)
		if vendor != "" && (others > 0 || text.Problem.Field != "paste" || chosen.Problem.Field != "names.dkim") {
			h.Errorf("%d records can be others at %s. To paste: %d %s. Chosen selectors: %d %s", others, vendor, text.Code, text.Body, chosen.Code, chosen.Body)
		}
		if vendor == "" && (others == 0 || text.Code != http.StatusOK || chosen.Problem.Field == "names.dkim") {
			h.Errorf("without a vendor, %d records can be others. To paste: %d %s. Chosen selectors: %d %s", others, text.Code, text.Body, chosen.Code, chosen.Body)
		}
	}
}

// The vendor chooses its selector. Customers with CNAMEs have a wildcard there, which answers with one key.
func TestTheKeyOfAMailVendorIsBehindTheWildcard(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"wildcard":true}`)
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"shop@customer.example"}`))
	path := atPostmark + "records/customer.example"
	put := func(code int, body, message string) {
		t.Helper()
		if a := h.As("vendor", "PUT", path, body); a.Code != code || !strings.Contains(a.Problem.Detail, message) {
			t.Errorf("%d %s, want %d and %q", a.Code, a.Body, code, message)
		}
	}
	h.SetCustomerRecords(d, "*")
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
	put(http.StatusConflict, postmarkWants(23), "lacks the record *._domainkey.customer.example CNAME k3.")
	// From here on the pool does not ask for the wildcard, like one whose domains are about to move.
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"wildcard":false}`)
	put(http.StatusConflict, postmarkWants(23), "authd pool set default --wildcard")
	h.nothingElse(d)
	h.SetCustomerRecords(d, "")
	h.DNS.Err = errors.New("timeout")
	put(http.StatusConflict, postmarkWants(23), "do not answer")
	h.DNS.Err = nil
	put(http.StatusNoContent, postmarkWants(23), "")
	put(http.StatusNoContent, postmarkWants(23), "")
	vendors := func(stage string) (n int) {
		for _, k := range h.GetDomainAs("admin", d.ID).Keys {
			if k.PublicOnly && k.Slot == "k3" && k.Stage == stage {
				n++
			}
		}
		return n
	}
	if n := vendors("standby"); n != 1 {
		t.Errorf("%d keys of the vendor are behind the wildcard", n)
	}
	id, _ := state.ParseID(d.ID)
	if at, _ := h.State().Domain(id); !slices.ContainsFunc(at.Ring().Keys, func(k keys.Key) bool { return k.Payload == postmarkKey() }) {
		t.Error("the vendor may compare the text of its key, and DNS has another one")
	}
	two := strings.Replace(postmarkWants(23), `{"items":[`, `{"items":[{"name":"20261222093000pm._domainkey","type":"TXT","value":"`+keystest.Pair(61).Payload()+`"},`, 1)
	put(http.StatusNoContent, two, "") // it still names the key that is there
	if n := vendors("standby"); n != 1 {
		t.Errorf("after the vendor made another key, %d are there", n)
	}

	// The key was stolen. Staff delete the domain at the vendor, and the connector adds it again, with another key.
	next := keystest.Pair(61).Payload()
	again, stolen := strings.Replace(postmarkWants(24), postmarkKey(), next, 1), h.ClusterTime
	for h.As("vendor", "PUT", path, again).Code != http.StatusNoContent {
		if text := h.behindWildcard(d); !strings.HasSuffix(text, "p=") || h.ClusterTime-stolen > 2*3600 {
			t.Fatalf("%d seconds after the vendor forgot its key, receivers find %q", h.ClusterTime-stolen, text)
		}
		h.AdvanceTime(time.Minute)
		h.removesRevoked(d)
	}
	if text, minutes := h.behindWildcard(d), (h.ClusterTime-stolen)/60; text != next || minutes != 65 {
		t.Errorf("after %d minutes, receivers find %q. docs/vendors.md says 65", minutes, text)
	}

	h.As("vendor", "POST", atPostmark+"in-use", `{"items":[],"account":{"kind":"postmark"}}`)
	h.MustDo(http.StatusNoContent, "DELETE", path, "")
	if n := vendors("revoked"); n != 1 {
		t.Errorf("after the platform left the vendor, %d keys are revoked", n)
	}
}

// A pool asks for the wildcard while its vendor needs it, and stops when the vendor changes.
func TestVendorsWithOwnKeysImplyWildcard(t *testing.T) {
	h := newHouse(t)
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"customer.example"}`))
	for _, vendor := range append(state.VendorsWithKeys(), "ses", "") {
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", fmt.Sprintf(`{"vendor":%q}`, vendor))
		got := slices.ContainsFunc(h.GetDomainAs("admin", d.ID).Records, func(r api.Record) bool { return strings.HasPrefix(r.Name, "*.") })
		if want := slices.Contains(state.VendorsWithKeys(), vendor); got != want {
			t.Errorf("vendor %q: records include the wildcard = %t, want %t", vendor, got, want)
		}
	}
}

// behindWildcard is the text that receivers find through a customer's *._domainkey.
func (h *house) behindWildcard(d api.Domain) string {
	at := slices.IndexFunc(d.Records, func(r api.Record) bool { return strings.HasPrefix(r.Name, "*.") })
	text, _ := h.DomainByName(d.Domain).Answers.LookupTXT(servertest.MustName(d.Records[at].Value))
	return text
}

// removesRevoked does what the leader does when a revoked key has left all caches.
func (h *house) removesRevoked(d api.Domain) {
	at := h.DomainByName(d.Domain)
	pool, _ := h.State().PlatformConfig().Pool(at.Pool)
	for _, p := range at.Ring().PlannedSteps(pool.Policy) {
		if p.Kind == keys.StepRemove && p.Due <= h.ClusterTime {
			h.MustApply(state.StepKey{Domain: at.ID, Step: p.Step})
		}
	}
}

// Resend and Brevo have no connector. Staff import the key as docs/vendors.md says. It has 1,024 bits.
func TestStaffPutTheKeyOfAMailVendorBehindTheWildcard(t *testing.T) {
	h := newHouse(t)
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"shop@customer.example"}`))
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"other.example","names":{"dkim":["s1","s2"]}}`)
	imports := func(code int, domain, public, selector string) {
		t.Helper()
		h.MustDo(code, "POST", "/v1/domains/"+domain+"/keys", servertest.MustJSON(t, api.ImportedKey{PublicKey: public, Selector: selector}))
	}
	resend, brevo := strings.TrimPrefix(postmarkKey(), "k=rsa;"), keystest.Pair(61).Payload()
	own, _, _ := strings.Cut(d.Records[0].Name, ".")
	imports(http.StatusUnprocessableEntity, d.ID, resend, "resend") // The pool does not ask for the wildcard.
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"wildcard":true}`)
	d = h.GetDomainAs("admin", d.ID)
	imports(http.StatusUnprocessableEntity, d.ID, resend, own)
	imports(http.StatusUnprocessableEntity, "other.example", resend, "resend") // it has no wildcard
	imports(http.StatusCreated, d.ID, resend, "resend")
	if text := h.behindWildcard(d); text != "v=DKIM1; k=rsa; "+resend {
		t.Errorf("receivers find %q for Resend", text)
	}

	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/"+h.DomainByName(d.Domain).Names.DKIM[2]+"/revoke", `{"reason":"we left Resend"}`)
	h.AdvanceTime(65 * time.Minute)
	h.removesRevoked(d)
	imports(http.StatusCreated, d.ID, brevo, "mail")
	if text := h.behindWildcard(d); text != brevo {
		t.Errorf("receivers find %q for Brevo", text)
	}
}

// A vendor looks for a record when authd says that all nodes answer with it. The connector may ask again, and then nothing changes.
func TestRecordsOfAVendorAreServedEverywhere(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "mail.customer.example")
	path := atPostmark + "records/mail.customer.example"
	h.PropagationErr = errors.New("waiting for node-3")
	for range 2 {
		if a := h.As("vendor", "PUT", path+"?wait=served", postmarkWants(23)); a.Code != http.StatusGatewayTimeout {
			t.Errorf("%d, although node-3 lacks the records", a.Code)
		}
	}
	if a := h.As("vendor", "PUT", path, postmarkWants(23)); a.Code != http.StatusNoContent {
		t.Errorf("without waiting: %d %s", a.Code, a.Body)
	}
	h.PropagationErr = nil
	if a := h.As("vendor", "PUT", path+"?wait=served", postmarkWants(23)); a.Code != http.StatusNoContent {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// The token is for the delegated domains of its pools. It reads no private key.
func TestMailVendorsTokenStaysInItsPools(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "mail.customer.example")
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/mail.customer.example", `{"pool":"both"}`)
	h.AddDomain("acme", "cname.example", "cname")
	for _, domain := range []string{"mail.customer.example", "cname.example", "p-dns.test", "nobodys.example", "www.mail.customer.example"} {
		want := http.StatusNotFound
		if domain == "cname.example" {
			want = http.StatusConflict // its customer has no wildcard
		}
		if a := h.As("vendor", "PUT", atPostmark+"records/"+domain, postmarkWants(23)); a.Code != want {
			t.Errorf("%s: %d %s", domain, a.Code, a.Body)
		}
	}
	for _, body := range []string{`{"scope":"vendor:postmark"}`, `{"scope":"vendor:ses","pools":["default"]}`, `{"scope":"vendor:","pools":["default"]}`, `{"scope":"vendor","pools":["default"]}`} {
		if a := h.Do("POST", "/v1/tokens", body); a.Code != http.StatusUnprocessableEntity {
			t.Errorf("%s: %d %s", body, a.Code, a.Body)
		}
	}
	made := servertest.Decode[api.CreatedToken](h, h.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"scope":"vendor:postmark","pools":["default"]}`))
	if made.Details.Scope != "vendor:postmark" {
		t.Errorf("%+v", made.Details)
	}
}

// Whoever stole the token can publish or remove keys for some domains. Then staff hear of it, and the others are safe until staff say that it was meant.
func TestUnusuallyManyChangesOfKeysWaitForStaff(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	h := newHouse(t)
	name := func(i int) string { return fmt.Sprintf("mail.customer%d.example", i) }
	for i := range signing.UsualKeys + 3 {
		h.AddDelegatedDomain("acme", name(i))
	}
	put := func(i int) int { return h.As("vendor", "PUT", atPostmark+"records/"+name(i), postmarkWants(23)).Code }
	for i := range signing.UsualKeys { // all of one customer, so they count as one
		below := fmt.Sprintf("shop%d.customer0.example", i)
		h.AddDelegatedDomain("acme", below)
		if a := h.As("vendor", "PUT", atPostmark+"records/"+below, postmarkWants(23)); a.Code != http.StatusNoContent {
			t.Fatalf("%s: %d %s", below, a.Code, a.Body)
		}
	}
	for i := range signing.UsualKeys {
		if code := put(i); code != http.StatusNoContent {
			t.Fatalf("key %d: %d", i, code)
		}
	}
	problem := func() string {
		return servertest.Decode[api.SignerList](h, h.MustDo(http.StatusOK, "GET", "/v1/signers", "")).Vendors[0].Account.Problem
	}
	if code := put(signing.UsualKeys); code != http.StatusConflict || problem() != api.AccountTooManyKeys {
		t.Errorf("one more: %d, and the account has the problem %q", code, problem())
	}
	report := `{"items":[],"account":{"kind":"postmark"}}`
	h.As("vendor", "POST", atPostmark+"in-use", report)
	h.AdvanceTime(2 * signing.KeysDay)
	if code := put(signing.UsualKeys + 1); code != http.StatusConflict || problem() != api.AccountTooManyKeys {
		t.Errorf("days later, although nobody allowed it: %d, %q", code, problem())
	}
	if a := h.As("vendor", "PUT", "/v1/signers/other/records/"+name(signing.UsualKeys), postmarkWants(23)); a.Code != http.StatusConflict {
		t.Errorf("under another name: %d", a.Code)
	}
	h.MustDo(http.StatusNoContent, "POST", atPostmark+"allow", "")
	for i := range 3 {
		if code := put(signing.UsualKeys + i); code != http.StatusNoContent || problem() != "" {
			t.Errorf("allowed: %d, %q", code, problem())
		}
	}
	if a := h.Do("POST", "/v1/signers/nobody/allow", ""); a.Code != http.StatusNotFound {
		t.Errorf("a vendor that nobody knows: %d", a.Code)
	}

	// The token removes keys no faster than it adds them. Each domain has a second key, because the last one always stays.
	for i := range signing.UsualKeys + 1 {
		h.As("vendor", "PUT", atPostmark+"records/"+name(i), postmarkWants(24))
	}
	h.AdvanceTime(2 * signing.KeysDay)
	remove := func(i int) int {
		return h.As("vendor", "PUT", atPostmark+"records/"+name(i), `{"items":[{"name":"20261223093000pm._domainkey","type":"TXT"}]}`).Code
	}
	for i := range signing.UsualKeys {
		if code := remove(i); code != http.StatusNoContent {
			t.Fatalf("removal %d: %d", i, code)
		}
	}
	if code := remove(signing.UsualKeys); code != http.StatusConflict || problem() != api.AccountTooManyKeys {
		t.Errorf("one more removal: %d, and the account has the problem %q", code, problem())
	}
	if left := h.extraRecords(name(signing.UsualKeys)); !slices.Contains(left, "20261223093000pm._domainkey TXT") {
		t.Errorf("the removal waits for staff, and the domain has only %q", left)
	}
}

func TestRecordsOfAVendorThatWasLeftAreRemoved(t *testing.T) {
	h := newHouse(t)
	const domain = "mail.customer.example"
	h.AddDelegatedDomain("acme", domain)
	path := atPostmark + "records/" + domain
	h.As("vendor", "PUT", path, postmarkWants(23))
	message := `{"items":[{"domain":"` + domain + `","selectors":[],"vendor":{"state":"ready"}}],"account":{"kind":"postmark"}}`
	h.As("vendor", "POST", atPostmark+"in-use", message)
	h.As("vendor", "POST", "/v1/signers/second/in-use", message)
	if a := h.Do("DELETE", path, ""); a.Code != http.StatusConflict {
		t.Errorf("while another account there has the domain: %d", a.Code)
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/signers/second", "")
	h.MustDo(http.StatusNoContent, "DELETE", path, "")
	if got := h.extraRecords(domain); len(got) != 0 {
		t.Errorf("left: %v", got)
	}
}

// authd's own key does not sign while Postmark sends, and nobody may read that it does.
func TestNobodySaysThatAuthdsKeySignsAtPostmark(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "mail.customer.example")
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"vendor":"postmark"}`)
	explained := func() string { return h.MustDo(http.StatusOK, "GET", "/v1/explain/hello@"+d.Domain, "").Body.String() }
	if text := explained(); !strings.Contains(text, "no_connector") {
		t.Errorf("without a connector: %s", text)
	}
	h.As("vendor", "POST", atPostmark+"in-use", `{"items":[{"domain":"`+d.Domain+`","selectors":[],"vendor":{"state":"ready"}}],"account":{"kind":"postmark"}}`)
	if text := explained(); !strings.Contains(text, "with a key of its own") || strings.Contains(text, d.Keys[0].Selector+" signs") || !strings.Contains(text, "postmark signs for "+d.Domain) {
		t.Error(text)
	}
}
