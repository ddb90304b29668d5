package domains_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/health"
)

// pastRotationPeriod is a time after which every key of the fixture's pools is due.
const pastRotationPeriod = 100 * 24 * time.Hour

// lateKeyReasons returns the list of late keys, as the reason for each domain's ID.
func (h *fixture) lateKeyReasons() map[string]string {
	h.Helper()
	list := servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", "/v1/domains?rotation_due=true", ""))
	reasons := map[string]string{}
	for _, d := range list.Items {
		reasons[d.ID] = d.RotationWaitReason
	}
	return reasons
}

// lateKeyReason returns the reason with which d is in the list of late keys.
func (h *fixture) lateKeyReason(d api.Domain) string {
	h.Helper()
	reason, ok := h.lateKeyReasons()[d.ID]
	if !ok {
		h.Fatalf("the list of late keys lacks %s, whose keys are %q", d.Name, h.stages(d.ID))
	}
	return reason
}

// addObserved adds a domain in CNAME mode whose records have the given results, and starts its keys.
// The records are three CNAMEs for each algorithm, and then the hosts.
func (h *fixture) addObserved(pool string, results ...health.Result) api.Domain {
	h.Helper()
	h.SetDNSVerification(true)
	body := `{"tenant":"acme","from":"customer.example","mode":"cname","pool":"` + pool + `"}`
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	h.ObserveRecords(d, health.Good) // a sign-up needs two records
	h.ObserveRecords(d, results...)
	h.runFor(2 * time.Hour)
	return d
}

// rotateUnchecked requests a rotation without the DNS check of the API, and gives it two hours.
func (h *fixture) rotateUnchecked(d api.Domain) {
	h.Helper()
	h.MustApply(state.RequestRotation{Domain: h.StoredDomain(d.ID).ID})
	h.runFor(2 * time.Hour)
}

// Two CNAMEs are enough for a rotation. After one, the next must wait until the old key is revoked.
// The third CNAME would help, but the customer need not act.
func TestLateKeyWaitsForFreeSelector(t *testing.T) {
	h := newFixture(t)
	d := h.addObserved("default", health.Good, health.Good, health.Bad, health.Good)
	h.rotateUnchecked(d)
	if reason, ok := h.lateKeyReasons()[d.ID]; ok {
		t.Fatalf("a key that has just been rotated is late, with the reason %q", reason)
	}
	h.rotateUnchecked(d)
	if got := h.lateKeyReason(d); !strings.Contains(got, "old keys") || strings.Contains(got, "record") {
		t.Errorf("reason = %q, want the old keys, and no record", got)
	}
	h.runFor(23 * 24 * time.Hour)
	h.runFor(2 * time.Hour)
	if reason, ok := h.lateKeyReasons()[d.ID]; ok {
		t.Errorf("after the old key's revocation, the key is still late, with the reason %q", reason)
	}
}

// The customer has added two CNAMEs for RSA, which let that key rotate, but only one for Ed25519.
func TestLateKeyOfSecondAlgorithm(t *testing.T) {
	h := newFixture(t)
	d := h.addObserved("both", health.Good, health.Good, health.Bad, health.Good, health.Bad, health.Bad, health.Good)
	h.runFor(pastRotationPeriod)
	h.wantStages(d.ID, "retired active active")
	if got, want := h.lateKeyReason(d), d.Records[4].Name; !strings.Contains(got, want) {
		t.Errorf("reason = %q, want it to name %s", got, want)
	}
}

// A lost domain keeps its active key, but nothing signs with it.
func TestLateKeysOmitLostDomain(t *testing.T) {
	h := newFixture(t)
	d := h.addObserved("default", health.Good)
	h.ObserveRecords(d, health.Bad)
	h.runFor(pastRotationPeriod)
	h.lateKeyReason(d) // it is verified until the next check
	h.ObserveRecords(d, health.Bad)
	if got := h.GetDomainAs("admin", d.ID).State; got != api.DomainLost {
		t.Fatalf("the domain is %s, want lost", got)
	}
	h.wantStages(d.ID, "active standby")
	if reason, ok := h.lateKeyReasons()[d.ID]; ok {
		t.Errorf("a lost domain is in the list of late keys, with the reason %q", reason)
	}
}

// Only some of the customer's servers have the active key's record, and none has the others. A
// repair of the first would not let the key rotate.
func TestLateKeyBlamesRecordOfNextKey(t *testing.T) {
	h := newFixture(t)
	d := h.addObserved("default", health.Good, health.Bad, health.Bad, health.Good)
	h.ObserveRecords(d, health.Partial, health.Bad, health.Bad, health.Good)
	h.runFor(pastRotationPeriod)
	h.wantStages(d.ID, "active")
	active, next := d.Records[0].Name, d.Records[1].Name
	if got := h.lateKeyReason(d); !strings.Contains(got, next) || strings.Contains(got, active) {
		t.Errorf("reason = %q, want it to name %s, and not %s", got, next, active)
	}
}

// The domain was never imported, so the operator has no old name to point to authd.
func TestLateKeyBlamesTypoWithoutImport(t *testing.T) {
	h := newFixture(t)
	d := h.addObserved("default", health.Good, health.Bad, health.Bad, health.Good)
	stored := h.StoredDomain(d.ID)
	typo := health.Finding{
		Subject: h.State().CheckedRecords(stored)[1].Subject,
		Result:  health.Bad,
		Advice:  health.Advice{Code: "value-without-trailing-dot", Observed: "k2.p-dns.test.customer.example"},
	}
	h.MustApply(state.NewDNSCheck(stored, health.Check{CountsAtOnce: true, Findings: []health.Finding{typo}}))
	h.runFor(pastRotationPeriod)
	if got, want := h.lateKeyReason(d), "Your DNS panel added"; !strings.Contains(got, want) {
		t.Errorf("reason = %q, want it to contain %q", got, want)
	}
}
