package domains_test

import (
	"crypto/sha256"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/keys"
)

var (
	aliasSeen  = state.SeenRecord{Status: state.Found, Proves: true}
	pastedSeen = state.SeenRecord{Status: state.Found, Proves: true, Key: 1, Sum: 1}
)

func TestDomainOffersKeysToPasteAndSaysWhatTheNextOneWaitsFor(t *testing.T) {
	h := newHouse(t)
	h.ChecksDNS(true)
	d := h.Claim("acme", "customer.example", "cname")
	if r := d.Records[0]; r.Text != d.Keys[0].Public || strings.ReplaceAll(strings.Trim(r.TextQuoted, `"`), `" "`, "") != r.Text || strings.Count(r.TextQuoted, `"`) != 4 {
		t.Errorf("the key to paste: %+v", r)
	}
	if d.Records[2].Text != "" || d.NeedsRecord != nil {
		t.Errorf("there is no third key yet, and the domain is %s: %+v, %+v", d.State, d.Records[2], d.NeedsRecord)
	}
	h.Saw("customer.example", pastedSeen)
	d = servertest.Read[api.Domain](h, h.Must(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
	if d.NeedsRecord != nil || d.State != "verified" {
		t.Errorf("the customer has added the first record a moment ago, and the domain is %s and asks for %+v", d.State, d.NeedsRecord)
	}
	h.Later(70 * 24 * time.Hour)
	h.Saw("customer.example", pastedSeen, state.SeenRecord{Status: state.Wrong})
	d = servertest.Read[api.Domain](h, h.Must(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
	want := []string{"k2._domainkey.customer.example", "k3._domainkey.customer.example"}
	if d.NeedsRecord == nil || !slices.Equal(d.NeedsRecord.Records, want) || d.NeedsRecord.DueAt == nil || !d.UsableForSigning {
		t.Errorf("needs %+v, usable %t", d.NeedsRecord, d.UsableForSigning)
	}
	last := d.Records[len(d.Records)-2:]
	if last[0].Purpose != "mx" || last[0].Value != "10 mx1.p-dns.test." || last[1].Purpose != "spf" ||
		last[1].Value != `"v=spf1 include:default.spf.p-dns.test ~all"` || last[1].Name != "k-bounce.customer.example" {
		t.Errorf("for the bounce host: %+v", last)
	}
	a := h.Ask("POST", "/v1/domains/customer.example/rotate", `{}`)
	if a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "before its customer adds the DNS record k2._domainkey.customer.example or k3.") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

func TestKeyThatReplacedAStolenOneInItsPlaceIsUnverifiableForAWhile(t *testing.T) {
	h := newHouse(t)
	h.ChecksDNS(true)
	h.Claim("acme", "customer.example", "cname")
	h.Saw("customer.example", aliasSeen)
	document := func() api.Signing {
		t.Helper()
		return servertest.Read[api.Secret](h, h.As("signer", "GET", "/v1/dkim/customer.example", "")).Data
	}
	if s := document(); s.Unverifiable || !s.DKIMAligns || s.SPFAligns || !strings.HasSuffix(s.Bounce, ".bounce.p-dns.test") {
		t.Errorf("before: %+v", s)
	}
	h.Must(http.StatusOK, "POST", "/v1/domains/customer.example/rotate", `{"emergency":true,"reason":"stolen"}`)
	id := h.Named("customer.example").ID
	made, err := h.NextKeys(t.Context(), fairqueue.Flow{}, id, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		t.Fatal(err)
	}
	old := document().Selector
	h.Apply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}, Material: &made[0]})
	if s := document(); !s.Unverifiable || s.DKIMAligns || s.Selector != old || !strings.Contains(made[0].Payload, "p="+s.Selectors[0].PublicKey) {
		t.Errorf("the new key at the old selector: unverifiable %t, selector %s", s.Unverifiable, s.Selector)
	}
	h.Apply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, Key: made[0].ID}})
	h.Later(time.Hour)
	if !document().Unverifiable {
		t.Error("an hour later, mail servers may still sign with the old key")
	}
	h.Later(48 * time.Hour)
	if s := document(); s.Unverifiable || !s.DKIMAligns {
		t.Error("two days later, receivers cannot verify it yet")
	}
}

// The last DNS check found the record of the next key, and the customer has removed it since.
func TestRotationByHandChecksTheNextKeysRecord(t *testing.T) {
	h := newHouse(t)
	h.ChecksDNS(true)
	d := h.Claim("acme", "customer.example", "cname")
	h.Saw("customer.example", aliasSeen, aliasSeen, aliasSeen)
	h.Confirm(d.ID)
	h.Later(3 * time.Hour)
	a := h.Ask("POST", "/v1/domains/customer.example/rotate", `{}`)
	if a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "k2._domainkey.customer.example of the next key is not in the customer's DNS any more") || len(h.Soon) != 1 {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.DNS.Err = errors.New("no answer in time")
	h.Must(http.StatusOK, "POST", "/v1/domains/customer.example/rotate", `{}`)
}

func TestRotationSaysWhatCustomersHaveToDo(t *testing.T) {
	h := newHouse(t)
	h.ChecksDNS(true)
	for _, name := range []string{"one.example", "two.example"} {
		h.Claim("acme", name, "cname")
	}
	two := pastedSeen
	two.Key, two.Sum = 2, 2
	h.Saw("one.example", pastedSeen)
	h.Saw("two.example", pastedSeen, two)
	h.Later(2 * time.Hour)
	h.Confirm(h.Named("two.example").ID.String())
	h.Later(2 * time.Hour)
	r := servertest.Read[api.FleetRotation](h, h.Must(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"old":"revoke","reason":"stolen"}`))
	h.AdvanceRotations()
	if r = h.Rotation(r.ID); r.State != "running" || r.NeedsRecord != 1 || r.Pasted != 1 || r.ExposureEndsAt != nil || !strings.Contains(r.MailAtRisk, "as TXT records") {
		t.Errorf("%+v", r)
	}
	for _, o := range servertest.Read[api.FleetOutcomeList](h, h.Must(http.StatusOK, "GET", "/v1/rotations/"+r.ID+"/domains", "")).Items {
		waits, record := "customer_record_missing", "k2._domainkey.one.example"
		if o.Domain == "two.example" {
			waits, record = "customer_record_still_there", "k1._domainkey.two.example"
		}
		if o.WaitsFor != waits || len(o.Records) == 0 || o.Records[0] != record || o.SPFAligns == nil || *o.SPFAligns {
			t.Errorf("%+v", o)
		}
	}
	d := servertest.Read[api.Domain](h, h.Must(http.StatusOK, "GET", "/v1/domains/two.example", ""))
	if r := d.Records[0]; !r.SafeToRemove || r.AdviceData == nil || r.AdviceData.Code != "key-old" || d.Records[1].SafeToRemove {
		t.Errorf("the stolen key's record: %+v", r)
	}
}

func TestPlatformsOwnDomainSignsAllMailOfAPool(t *testing.T) {
	h := newHouse(t)
	h.Live("acme", "send.customer.example")
	set := func(domain string) api.Pool {
		t.Helper()
		p := servertest.Read[api.Pool](h, h.Must(http.StatusOK, "GET", "/v1/pools/default", ""))
		p.AlsoSigns = domain
		return servertest.Read[api.Pool](h, h.Must(http.StatusOK, "PATCH", "/v1/pools/default", servertest.JSONText(t, p.PoolSpec)))
	}
	domains := func(scope string) (list []string) {
		t.Helper()
		for _, s := range servertest.Read[api.Secret](h, h.As(scope, "GET", "/v1/dkim/send.customer.example", "")).Data.Selectors {
			list = append(list, s.Domain)
		}
		return list
	}
	if a := h.Ask("PATCH", "/v1/pools/default", `{"also_signs":"platform.example"}`); a.Code != http.StatusUnprocessableEntity {
		t.Errorf("also_signs with an unknown domain = %d %s, want 422", a.Code, a.Body)
	}
	if got := domains("signer"); !slices.Equal(got, []string{"send.customer.example"}) {
		t.Errorf("without the platform's domain: %s", got)
	}
	h.Claim("globex", "platform.example", "cname")
	if p := set("platform.example"); slices.ContainsFunc(p.Warnings, func(w string) bool { return strings.Contains(w, "also_signs") }) {
		t.Errorf("%s", p.Warnings)
	}
	if got := domains("signer"); !slices.Equal(got, []string{"send.customer.example", "platform.example"}) {
		t.Errorf("mail is signed by %s", got)
	}
	if got := domains("tenant:acme"); !slices.Equal(got, []string{"send.customer.example"}) {
		t.Errorf("a tenant's token gets keys of %s", got)
	}
	// The pool's mail servers sign as the platform, and those of a single tenant do not.
	platform := h.Named("platform.example")
	digest := sha256.Sum256([]byte("a message"))
	asPlatform := api.ToSign{From: "send.customer.example", Domain: "platform.example", Selector: platform.Selector(platform.Ring().Signing()[0]), Digest: digest[:]}
	for _, also := range []bool{false, true} {
		token := accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"default"}, ChecksFrom: true}
		if !also {
			token.Tenant = "acme"
		}
		h.Tokens["limited"] = h.Grant(token)
		token.WithoutKeys = true
		h.Tokens["keyless"] = h.Grant(token)
		feed := h.As("limited", "GET", "/v1/dkim/changes", "").Body.String()
		if got := slices.Contains(domains("limited"), "platform.example"); got != also || strings.Contains(feed, "platform.example") != also {
			t.Errorf("for the whole pool is %v: the token gets the platform's key: %v, and hears %s", also, got, feed)
		}
		if a := h.As("keyless", "POST", "/v1/signatures", servertest.JSONText(t, asPlatform)); (a.Code == http.StatusOK) != also {
			t.Errorf("for the whole pool is %v: a node signs: %d %s", also, a.Code, a.Body)
		}
	}
	if a := h.Ask("PATCH", "/v1/pools/default", `{"also_signs":"no name"}`); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "also_signs" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// A stranger can upload the public key of somebody else's mail, and end it here.
func TestNobodyDeletesAKeyBeforeTheDomainIsProven(t *testing.T) {
	for proven, want := range map[bool]string{false: "", true: "type-text"} { // there is a CNAME too, so authd asks for another
		h := newHouse(t)
		h.ChecksDNS(true)
		h.Claim("acme", "customer.example", "cname")
		ended := state.SeenRecord{Status: state.Found, Key: 99, Sum: 1}
		h.Saw("customer.example", ended, state.SeenRecord{Status: state.Found, Proves: proven})
		d := servertest.Read[api.Domain](h, h.Must(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
		got := ""
		if r := d.Records[0]; r.AdviceData != nil {
			got = r.AdviceData.Code
		}
		if got != want || d.Records[0].SafeToRemove != proven || (d.VerifiedAt != nil) != proven {
			t.Errorf("proven %t: the advice is %q, want %q: %+v", proven, got, want, d.Records[0])
		}
	}
}
