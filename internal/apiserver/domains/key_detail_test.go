package domains_test

import (
	"encoding/json"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
)

var testMailServer = keyusage.SignerFromAddr("kumo", netip.MustParseAddr("192.0.2.7"))

func (h *fixture) getKeyDetail(domainID, selector string) (p api.KeyDetail) {
	h.Helper()
	r := h.MustDo(http.StatusOK, "GET", "/v1/domains/"+domainID+"/keys/"+selector, "")
	if err := json.Unmarshal(r.Body.Bytes(), &p); err != nil {
		h.Fatal(err)
	}
	return p
}

func TestKeyDetailReportsSafeToRevoke(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	byStage := servertest.SelectorsByStage(d)
	first := byStage[api.KeyActive][0]
	second := byStage[api.KeyStandby][0]
	setUsage := func(u keyusage.KeyReport) { h.KeyReports = map[uint32]keyusage.KeyReport{1: u, 2: u} }
	check := func(selector string, safe bool, reason string) {
		t.Helper()
		if p := h.getKeyDetail(d.ID, selector); p.SafeToRevoke != safe || !strings.Contains(p.SafeToRevokeReason, reason) {
			t.Errorf("%s key %s: safe to revoke = %v, %q, want %v with %q", p.Stage, selector, p.SafeToRevoke, p.SafeToRevokeReason, safe, reason)
		}
	}
	start := h.ClusterTime
	setUsage(keyusage.KeyReport{})
	check(first, false, "the key is active")
	check(second, true, "has not signed any mail")
	h.ConfirmStandbys(d.ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"expected_selector":"`+first+`"}`)
	check(first, false, "in transit until")

	h.ClusterTime += 17 * 86400
	h.SetTime(time.Unix(h.ClusterTime, 0))
	setUsage(keyusage.KeyReport{UnreachableNodes: []string{"node-3"}})
	check(first, false, "node-3 did not report key fetches")
	setUsage(keyusage.KeyReport{LastDeliveryAt: start,
		Signers: []keyusage.SignerFetch{{Signer: testMailServer, FetchedAt: start, NewerKeyFetchedAt: h.ClusterTime}, {Signer: keyusage.Signer{TokenID: "other"}, NewerKeyFetchedAt: h.ClusterTime}}})
	check(first, true, "had time to arrive")
	p := h.getKeyDetail(d.ID, first)
	if p.Selector != first || p.Stage != api.KeyRetired || p.Usage.LastFetchedAt.Unix() != start || len(p.Usage.Signers) != 1 || p.Usage.Signers[0].NewerKeyFetchedAt == nil {
		t.Errorf("key detail = %+v, want retired key %s with one signer", p, first)
	}
	setUsage(keyusage.KeyReport{LastDeliveryAt: h.ClusterTime - 86400})
	check(first, false, "a signer may have fetched the key")
	setUsage(keyusage.KeyReport{})
	check(first, true, "had time to arrive")
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/"+first+"/revoke", `{"reason":"done"}`)
	check(first, true, "already")
	if r := h.Do("GET", "/v1/domains/"+d.ID+"/keys/nope", ""); r.Code != http.StatusNotFound {
		t.Errorf("GET of an unknown key = %d, want 404", r.Code)
	}
}

func TestEmergencyListsSignersOnOldKey(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	if r := h.DoAs("signer", "GET", "/v1/dkim/send.customer.example", ""); r.Code != http.StatusOK {
		t.Fatalf("key fetch = %d %s, want 200", r.Code, r.Body)
	}
	if len(h.KeyUsageLog) != 1 || !strings.HasPrefix(h.KeyUsageLog[0], d.ID+"/1 to ") || !strings.HasSuffix(h.KeyUsageLog[0], " at 192.0.2.1") {
		t.Errorf("recorded deliveries = %q, want one of key 1 to 192.0.2.1", h.KeyUsageLog)
	}
	h.KeyReports = map[uint32]keyusage.KeyReport{1: {UnreachableNodes: []string{"node-2"}, Signers: []keyusage.SignerFetch{{Signer: testMailServer, FetchedAt: h.ClusterTime - 60}, {Signer: keyusage.Signer{TokenID: "gone"}, FetchedAt: h.ClusterTime - 10*86400}}}}
	h.ConfirmStandbys(d.ID)
	e := h.EmergencyRotate(d.ID, `{"emergency":true,"reason":"leaked"}`).Emergency
	if !slices.Equal(e.SignersOnOldKey, []api.Signer{{TokenID: "kumo", Address: "192.0.2.7"}}) || strings.Join(e.UnreachableNodes, " ") != "node-2" || e.OldKeyAction != api.OldKeyRevokeAfterSignersSwitch {
		t.Errorf("emergency = %+v, want signer kumo on the old key, node-2 unreachable and action revoke_when_switched", e)
	}
	if e.ExposureEndsAt == nil || e.ExposureEndsAt.Unix() != h.ClusterTime+600+3600 || !strings.Contains(e.MailAtRisk, "emergency_revoke_timeout") {
		t.Errorf("exposure ends at %v with mail at risk %q, want 70 minutes from now and a mention of emergency_revoke_timeout", e.ExposureEndsAt, e.MailAtRisk)
	}
}

func TestPropagationWaitAppearsInKeyAndMetrics(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	id, _ := state.ParseID(d.ID)
	h.KeyReports = map[uint32]keyusage.KeyReport{2: {}}
	h.PendingPropagations = []leader.PropagationWait{{Domain: id, Key: 2, Node: "node-3", Since: h.ClusterTime - 90, Reason: "it cannot be asked"}}
	got := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, ""))
	for _, k := range got.Keys {
		want := 0
		if k.Stage == api.KeyStandby {
			want = 1
		}
		if len(k.WaitingFor) != want || want == 1 && (k.WaitingFor[0].Node != "node-3" || k.WaitingFor[0].WaitingSince.Unix() != h.ClusterTime-90) {
			t.Errorf("%s key %s waits for %+v, want only the standby to wait, for node-3", k.Stage, k.Selector, k.WaitingFor)
		}
	}
	if p := h.getKeyDetail(d.ID, servertest.SelectorsByStage(d)[api.KeyStandby][0]); len(p.WaitingFor) != 1 || p.WaitingFor[0].Reason != "it cannot be asked" {
		t.Errorf("standby's detail waits for %+v, want one blocker with the leader's reason", p.WaitingFor)
	}
	text := h.Do("GET", "/metrics", "").Body.String()
	for _, want := range []string{"authd_key_propagation_max_wait_seconds 90"} {
		if !strings.Contains(text, want) {
			t.Errorf("metrics do not contain %q", want)
		}
	}
}

// After an emergency rotation, the old key lists what blocks its revocation, both in the domain and
// in the key's detail.
func TestRetiredKeyListsRevocationBlockers(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	old := servertest.SelectorsByStage(d)[api.KeyActive][0]
	h.ConfirmStandbys(d.ID)
	h.KeyReports = map[uint32]keyusage.KeyReport{1: {
		UnreachableNodes: []string{"node-2"}, SignersIncomplete: true,
		Signers: []keyusage.SignerFetch{{Signer: testMailServer, FetchedAt: h.ClusterTime - 60}, {Signer: keyusage.SignerFromAddr("kumo", netip.MustParseAddr("192.0.2.8")), FetchedAt: h.ClusterTime - 60, NewerKeyFetchedAt: h.ClusterTime}},
	}}
	h.EmergencyRotate(d.ID, `{"emergency":true,"reason":"leaked"}`)
	got := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, ""))
	for _, k := range append(got.Keys, h.getKeyDetail(d.ID, old).Key) {
		if k.Selector != old {
			continue
		}
		if k.NextStep != api.StepRevoke || k.NextStepDueAt == nil || k.NextStepDueAt.Unix() != h.ClusterTime+600 {
			t.Errorf("next step = %s at %v, want revoke ten minutes after the switch", k.NextStep, k.NextStepDueAt)
		}
		if len(k.WaitingFor) != 3 || k.WaitingFor[0].Node != "node-2" || k.WaitingFor[1].Signer == nil || k.WaitingFor[1].Signer.String() != "kumo at 192.0.2.7" || !strings.Contains(k.WaitingFor[2].Reason, "lost its record of key fetches") {
			t.Errorf("old key waits for %+v, want node-2, signer kumo at 192.0.2.7 and an incomplete count", k.WaitingFor)
		}
	}
}
