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
	observedCNAME     = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true}
	observedPastedKey = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: 1, TXTKeyChecksum: 1}
)

func TestPastedKeyDomainReportsNeededRecords(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	if d.Records[0].TXTKey != "" || d.RecordNeededForNextKey != nil {
		t.Errorf("%s domain has first record %+v and needs %+v, want no TXT value and no needed record", d.State, d.Records[0], d.RecordNeededForNextKey)
	}
	h.ObserveDKIMRecords("customer.example", observedPastedKey)
	d = servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
	if d.RecordNeededForNextKey != nil || d.State != api.DomainVerified {
		t.Errorf("after the first record was pasted, domain is %s and needs %+v, want verified and no needed record", d.State, d.RecordNeededForNextKey)
	}
	h.AdvanceTime(70 * 24 * time.Hour)
	h.ObserveDKIMRecords("customer.example", observedPastedKey, state.ObservedRecord{Status: state.StatusWrong})
	d = servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
	want := []string{"k2._domainkey.customer.example", "k3._domainkey.customer.example"}
	if d.RecordNeededForNextKey == nil || !slices.Equal(d.RecordNeededForNextKey.CandidateNames, want) || d.RecordNeededForNextKey.RotationDueAt == nil || !h.CanSend(d) {
		t.Errorf("after 70 days, needed record = %+v, usable = %t, want %q with a due time, and true", d.RecordNeededForNextKey, h.CanSend(d), want)
	}
	a := h.Do("POST", "/v1/domains/customer.example/rotate", `{}`)
	if a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "until the customer adds the DNS record k2._domainkey.customer.example or k3.") {
		t.Errorf("rotate = %d %s, want 409 naming the missing records", a.Code, a.Body)
	}
}

func TestKeyReplacedInSameSlotIsTemporarilyUnverifiable(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.ObserveDKIMRecords("customer.example", observedCNAME)
	document := func() api.SigningDocument {
		t.Helper()
		return servertest.Decode[api.VaultSigningReply](h, h.DoAs("signer", "GET", "/v1/dkim/customer.example", "")).Data
	}
	if s := document(); s.Unverifiable || s.SPFAligns || !strings.HasSuffix(s.BounceHost, ".bounce.p-dns.test") {
		t.Errorf("document before the emergency = %+v, want it verifiable with DKIM but not SPF alignment", s)
	}
	h.MustDo(http.StatusOK, "POST", "/v1/domains/customer.example/rotate", `{"emergency":true,"reason":"stolen"}`)
	id := h.DomainByName("customer.example").ID
	materials, err := h.GenerateNextKeys(t.Context(), fairqueue.Flow{}, id, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		t.Fatal(err)
	}
	old := document().Selector
	h.MustApply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}, Material: &materials[0]})
	if s := document(); !s.Unverifiable || s.Selector != old || !strings.Contains(materials[0].Payload, "p="+s.Selectors[0].PublicKey) {
		t.Errorf("new key has unverifiable = %t and selector %s, want true and %s", s.Unverifiable, s.Selector, old)
	}
	h.MustApply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: materials[0].SealedForKeyID}})
	h.AdvanceTime(time.Hour)
	if !document().Unverifiable {
		t.Error("key is verifiable after an hour, want unverifiable while the old key may be cached")
	}
	h.AdvanceTime(48 * time.Hour)
	if s := document(); s.Unverifiable {
		t.Error("key is unverifiable or unaligned after two days, want verifiable and aligned")
	}
}

// The last DNS check found the standby key's record, but the customer has removed it since.
func TestManualRotationChecksStandbyRecord(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.ObserveDKIMRecords("customer.example", observedCNAME, observedCNAME, observedCNAME)
	h.ConfirmStandbys(d.ID)
	h.AdvanceTime(3 * time.Hour)
	a := h.Do("POST", "/v1/domains/customer.example/rotate", `{}`)
	if a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "the next key's record k2._domainkey.customer.example is missing or incorrect") || len(h.RequestedDNSChecks) != 1 {
		t.Errorf("rotate = %d %s, want 409 naming the missing record, and one requested check", a.Code, a.Body)
	}
	h.DNS.Err = errors.New("no answer in time")
	h.MustDo(http.StatusOK, "POST", "/v1/domains/customer.example/rotate", `{}`)
}

func TestBulkRotationReportsCustomerActions(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	for _, name := range []string{"one.example", "two.example"} {
		h.AddDomain("acme", name, api.ModeCNAME)
	}
	secondKey := observedPastedKey
	secondKey.TXTKeyID = 2
	secondKey.TXTKeyChecksum = 2
	h.ObserveDKIMRecords("one.example", observedPastedKey)
	h.ObserveDKIMRecords("two.example", observedPastedKey, secondKey)
	h.AdvanceTime(2 * time.Hour)
	h.ConfirmStandbys(h.DomainByName("two.example").ID.String())
	h.AdvanceTime(2 * time.Hour)
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"old_key_action":"revoke","reason":"stolen"}`))
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.State != api.RotationRunning || r.DomainsNeedingRecord != 1 || r.CompromisedTXTRecords != 1 || r.ExposureEndsAt != nil || !strings.Contains(r.MailAtRisk, "in TXT records") {
		t.Errorf("rotation = %+v, want it running with one needed record, one remaining TXT key and no end of exposure", r)
	}
	for _, o := range servertest.Decode[api.RotationOutcomeList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations/"+r.ID+"/domains", "")).Items {
		wantWait := "customer_record_missing"
		record := "k2._domainkey.one.example"
		if o.Domain == "two.example" {
			wantWait = "customer_record_not_deleted"
			record = "k1._domainkey.two.example"
		}
		if o.WaitingFor != wantWait || len(o.BlockingRecordNames) == 0 || o.BlockingRecordNames[0] != record || o.SPFAligns == nil || *o.SPFAligns {
			t.Errorf("outcome = %+v, want %s for %s without SPF alignment", o, wantWait, record)
		}
	}
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/two.example", ""))
	if r := d.Records[0]; !r.SafeToDelete || r.AdviceData == nil || r.AdviceData.MessageCode != "wrong-type-txt" || d.Records[1].SafeToDelete {
		t.Errorf("stolen key's record = %+v, want it alone safe to remove, with advice wrong-type-txt", r)
	}
}

func TestPlatformDomainCosignsPoolMail(t *testing.T) {
	h := newFixture(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	setCosigner := func(domain string) api.Pool {
		t.Helper()
		p := servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "GET", "/v1/pools/default", ""))
		p.CosigningDomain = domain
		return servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", servertest.MustJSON(t, p.PoolSpec)))
	}
	signingDomains := func(scope string) (list []string) {
		t.Helper()
		for _, s := range servertest.Decode[api.VaultSigningReply](h, h.DoAs(scope, "GET", "/v1/dkim/send.customer.example", "")).Data.Selectors {
			list = append(list, s.Domain)
		}
		return list
	}
	if a := h.Do("PATCH", "/v1/pools/default", `{"cosigning_domain":"platform.example"}`); a.Code != http.StatusUnprocessableEntity {
		t.Errorf("cosigning_domain with an unknown domain = %d %s, want 422", a.Code, a.Body)
	}
	if got := signingDomains("signer"); !slices.Equal(got, []string{"send.customer.example"}) {
		t.Errorf("signing domains without a cosigner = %s, want only send.customer.example", got)
	}
	h.AddDomain("globex", "platform.example", api.ModeCNAME)
	if p := setCosigner("platform.example"); slices.ContainsFunc(p.Warnings, func(w string) bool { return strings.Contains(w, "cosigning_domain") }) {
		t.Errorf("pool warnings = %s, want none about cosigning_domain", p.Warnings)
	}
	if got := signingDomains("signer"); !slices.Equal(got, []string{"send.customer.example", "platform.example"}) {
		t.Errorf("signing domains = %s, want send.customer.example and platform.example", got)
	}
	// Mail servers for the whole pool cosign as the platform, but those of a single tenant do not.
	platform := h.DomainByName("platform.example")
	digest := sha256.Sum256([]byte("a message"))
	asPlatform := api.SignRequest{FromDomain: "send.customer.example", SigningDomain: "platform.example", Selector: platform.Selector(platform.Ring().SigningKeys()[0]), Digest: digest[:]}
	for _, wholePool := range []bool{false, true} {
		token := accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"default"}, SignerEnforcesFromDomains: true}
		if !wholePool {
			token.Tenant = "acme"
		}
		h.TokensByScope["limited"] = h.AddToken(token)
		token.RemoteSigningOnly = true
		h.TokensByScope["keyless"] = h.AddToken(token)
		feed := h.DoAs("limited", "GET", "/v1/dkim/changes", "").Body.String()
		if got := slices.Contains(signingDomains("limited"), "platform.example"); got != wholePool || strings.Contains(feed, "platform.example") != wholePool {
			t.Errorf("token gets the platform's key = %v with feed %s, want the key and a feed entry = %v", got, feed, wholePool)
		}
		if a := h.DoAs("keyless", "POST", "/v1/signatures", servertest.MustJSON(t, asPlatform)); (a.Code == http.StatusOK) != wholePool {
			t.Errorf("remote signing as the platform = %d %s, want success = %v", a.Code, a.Body, wholePool)
		}
	}
	if a := h.Do("PATCH", "/v1/pools/default", `{"cosigning_domain":"no name"}`); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "cosigning_domain" {
		t.Errorf("cosigning_domain with an invalid name = %d %s, want 422", a.Code, a.Body)
	}
}

// An attacker could upload the public key of unrelated mail and revoke it, to make authd advise the
// customer to delete its record.
func TestNoRemovalAdviceForUnprovenDomain(t *testing.T) {
	for proven, want := range map[bool]string{false: "", true: "wrong-type-txt"} {
		// The domain also has a CNAME, so the advice is to replace the TXT record with one.
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.AddDomain("acme", "customer.example", api.ModeCNAME)
		revoked := state.ObservedRecord{Status: state.StatusFound, TXTKeyID: 99, TXTKeyChecksum: 1}
		h.ObserveDKIMRecords("customer.example", revoked, state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: proven})
		d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
		got := ""
		if r := d.Records[0]; r.AdviceData != nil {
			got = r.AdviceData.MessageCode
		}
		if got != want || d.Records[0].SafeToDelete != proven || (d.VerifiedAt != nil) != proven {
			t.Errorf("proven = %t: advice = %q, want %q; record: %+v", proven, got, want, d.Records[0])
		}
	}
}
