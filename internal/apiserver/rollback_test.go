package apiserver_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
)

func TestRollbackWithinItsWindow(t *testing.T) {
	for _, mode := range []string{"delegated", "cname"} {
		t.Run(mode, func(t *testing.T) {
			h := newHouse(t)
			d := h.AddDomain("acme", "send.customer.example", mode)
			old, next := servertest.SelectorsByStage(d)["active"][0], servertest.SelectorsByStage(d)["standby"][0]
			h.ConfirmStandbys(d.ID)
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"from":"`+old+`"}`)
			body := `{"back":true,"from":"` + next + `","reason":"signers were not ready"}`
			back := servertest.Decode[api.RotateResponse](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body))
			got := servertest.SelectorsByStage(back.Domain)
			if got["active"][0] != old || got["retired"][0] != next || !slices.Equal(back.ActiveSelectors, []string{old}) || !slices.Equal(back.PreviousSelectors, []string{next}) {
				t.Fatalf("%v: signs %v, before %v", got, back.ActiveSelectors, back.PreviousSelectors)
			}
			before := h.Snapshot()
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body)
			if string(before) != string(h.Snapshot()) {
				t.Error("the second time changed something")
			}
			if a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"back":true}`); a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "nothing to go back to") {
				t.Errorf("back and forth: %d %s", a.Code, a.Body)
			}
		})
	}
}

// TestStoreLeakedRevokesTheStandbyAndSaysWhenTheNextKeySigns also in slots, where
// a name has to leave caches first.
func TestStoreLeakedRevokesTheStandbyAndSaysWhenTheNextKeySigns(t *testing.T) {
	for mode, wait := range map[string]int64{"delegated": keys.UniquePublishInterval, "cname": keys.TTLShort + keys.TTLOverrunMargin} {
		t.Run(mode, func(t *testing.T) {
			h := newHouse(t)
			d := h.AddDomain("acme", "send.customer.example", mode)
			old, standby := servertest.SelectorsByStage(d)["active"][0], servertest.SelectorsByStage(d)["standby"][0]
			h.ConfirmStandbys(d.ID)
			body := `{"emergency":true,"compromised":"store","old":"revoke","from":"` + old + `","reason":"a backup was public"}`
			r := h.EmergencyRotate(d.ID, body)
			e, by := r.Emergency, servertest.SelectorsByStage(r.Domain)
			if by["active"][0] != old || by["revoked"][0] != standby || strings.Join(e.Revoked, " ") != standby {
				t.Fatalf("%v, %+v", by, e)
			}
			if e.ReadyAt != nil || e.ExpectedAt == nil || e.ExpectedAt.Unix() != h.ClusterTime+wait || e.ExposureEndsAt != nil {
				t.Errorf("ready at %v, expected at %v", e.ReadyAt, e.ExpectedAt)
			}
			h.PublishStandby(d.ID)
			h.ConfirmStandbys(d.ID)
			e = h.EmergencyRotate(d.ID, body).Emergency
			if len(e.Revoked) != 0 || e.ReadyAt == nil || e.ReadyAt.Unix() != h.ClusterTime+wait || e.ExposureEndsAt.Unix() != h.ClusterTime+wait+keys.TTLLong {
				t.Errorf("asked again: %+v", e)
			}
		})
	}
}

// TestStoreLeakedWhileAKeyIsRetired: that key was in it too, so it is not called one
// that made room, and what is said of exposure and mail is true of it.
func TestStoreLeakedWhileAKeyIsRetired(t *testing.T) {
	for old, c := range map[string]struct {
		revoked int
		exposed int64 // from now on
		message string
	}{
		"revoke":               {2, 3600, "signed before they were retired fails DKIM from now on"},
		"revoke_when_switched": {1, 600 + 3600, "emergency_wait of the pool"},
	} {
		h := newHouse(t)
		d := h.AddDomain("acme", "send.customer.example", "delegated")
		first := servertest.SelectorsByStage(d)["active"][0]
		h.ConfirmStandbys(d.ID)
		h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"from":"`+first+`"}`)
		h.PublishStandby(d.ID)
		h.ConfirmStandbys(d.ID)
		a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"emergency":true,"compromised":"store","old":"`+old+`","from":"`+first+`","reason":"a backup was public"}`)
		if a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "leave from out") {
			t.Errorf("%s: the stolen key that signs now stays: %d %s", old, a.Code, a.Body)
		}
		r := h.EmergencyRotate(d.ID, `{"emergency":true,"compromised":"store","old":"`+old+`","reason":"a backup was public"}`)
		e := r.Emergency
		if len(e.Revoked) != c.revoked || len(e.RevokedForSlot) != 0 || !strings.Contains(e.MailAtRisk, c.message) {
			t.Errorf("%s: %+v", old, e)
		}
		m := h.Replica.State()
		id, err := state.ParseID(d.ID)
		if err != nil {
			t.Fatal(err)
		}
		now, _ := m.Domain(id)
		k, _ := now.Ring().KeyBySelector(first)
		if until := now.Ring().ExposedUntil(k.ID, keys.DefaultPolicy()); until != h.ClusterTime+c.exposed {
			t.Errorf("%s: %s is exposed for %d s more, want %d", old, first, until-h.ClusterTime, c.exposed)
		}
		if a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"back":true}`); a.Code != http.StatusConflict {
			t.Errorf("%s: rolled back onto a key that leaked: %d %s", old, a.Code, a.Body)
		}
	}
}

// TestLeakedStoreTakesEveryAlgorithm, whichever key the caller saw; again for that
// key it does nothing.
func TestLeakedStoreTakesEveryAlgorithm(t *testing.T) {
	h := newHouse(t)
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"cname","names":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`))
	h.ConfirmStandbys(d.ID)
	body := `{"emergency":true,"compromised":"store","old":"revoke","from":"k1","reason":"a backup was public"}`
	e := h.EmergencyRotate(d.ID, body).Emergency
	if strings.Join(e.Old, " ") != "k1 k-ed1" || strings.Join(e.Revoked, " ") != "k2 k-ed2" {
		t.Errorf("%+v", e)
	}
	before := h.Snapshot()
	h.EmergencyRotate(d.ID, body)
	if string(before) != string(h.Snapshot()) {
		t.Error("the second time changed something")
	}
}

// TestLeakedStoreTakesWhatSignsByThen: a schedule rotates while the request is on its
// way, and the key that signs now was in the store as well.
func TestLeakedStoreTakesWhatSignsByThen(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomain("acme", "send.customer.example", "cname")
	h.ConfirmStandbys(d.ID)
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	h.BeforeNextProposal = state.RotateKeys{Domain: id, To: state.RotateToNext}
	e := h.EmergencyRotate(d.ID, `{"emergency":true,"compromised":"store","old":"revoke","reason":"a backup was public"}`).Emergency
	if strings.Join(e.Active, " ") != "k2" || strings.Join(e.Old, " ") != "k2" || e.WaitsFor == "" {
		t.Errorf("%+v", e)
	}
}

// TestRotationsThatCannotBeAreRefusedWithTheRemedy: each is a 4xx, names its
// field, says what to do, and changes nothing.
func TestRotationsThatCannotBeAreRefusedWithTheRemedy(t *testing.T) {
	h := newHouse(t)
	suspended := h.AddDomain("globex", "suspended.example", "cname")
	h.ConfirmStandbys(suspended.ID)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	left := h.AddDomain("acme", "left.example", "cname")
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+left.ID, "")
	fresh := h.AddDomain("acme", "fresh.example", "cname")
	old := h.AddDomain("acme", "old.example", "cname")
	h.ConfirmStandbys(old.ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+old.ID+"/rotate", "")
	h.ClusterTime += 2 * 86400
	revoked := h.AddDomain("acme", "revoked.example", "cname")
	h.ConfirmStandbys(revoked.ID)
	h.EmergencyRotate(revoked.ID, `{"emergency":true,"old":"revoke","reason":"leaked"}`)
	before := h.Snapshot()
	for what, c := range map[string]struct {
		path, body     string
		code           int
		field, message string
	}{
		"rotate a suspended":         {suspended.ID + "/rotate", `{}`, 409, "domain", "resume it first"},
		"roll back a suspended":      {suspended.ID + "/rotate", `{"back":true}`, 409, "domain", "resume it first"},
		"rotate a leaving":           {left.ID + "/rotate", `{}`, 409, "domain", "restore it first"},
		"roll back a leaving":        {left.ID + "/rotate", `{"back":true}`, 409, "domain", "restore it first"},
		"rotate an unknown":          {"nobody.example/rotate", `{}`, 404, "domain", "nobody.example"},
		"roll back an unknown":       {"nobody.example/rotate", `{"back":true}`, 404, "domain", "nobody.example"},
		"rotate from no key":         {fresh.ID + "/rotate", `{"from":"nope"}`, 422, "from", `"nope"`},
		"roll back from no key":      {fresh.ID + "/rotate", `{"back":true,"from":"nope"}`, 422, "from", `"nope"`},
		"rotate from the standby":    {fresh.ID + "/rotate", `{"from":"k2"}`, 412, "from", "name the key that signs"},
		"emergency from the standby": {fresh.ID + "/rotate", `{"emergency":true,"from":"k2","reason":"x"}`, 412, "from", "revoke it instead"},
		"rotate too early":           {fresh.ID + "/rotate", `{}`, 409, "key", "not ready"},
		"a leaked store, calmly":     {fresh.ID + "/rotate", `{"compromised":"store"}`, 422, "compromised", "set emergency"},
		"an emergency for no reason": {fresh.ID + "/rotate", `{"emergency":true}`, 422, "reason", "needs a reason"},
		"roll back to no key":        {fresh.ID + "/rotate", `{"back":true}`, 409, "domain", "rotate to the standby"},
		"roll back too late":         {old.ID + "/rotate", `{"back":true}`, 409, "domain", "rollback window of 24h0m0s ended"},
		"roll back to a revoked":     {revoked.ID + "/rotate", `{"back":true}`, 409, "domain", `"k1" is revoked`},
		"roll back in an emergency":  {fresh.ID + "/rotate", `{"back":true,"emergency":true,"reason":"x"}`, 422, "back", "never goes back"},
		"revoke the only one":        {fresh.ID + "/keys/k1/revoke", `{"reason":"x"}`, 409, "selector", "not ready"},
		"revoke by force, why":       {fresh.ID + "/keys/k1/revoke", `{"force":true}`, 422, "reason", "missing"},
	} {
		a := h.Do("POST", "/v1/domains/"+c.path, c.body)
		if a.Code != c.code || a.Problem.Field != c.field || !strings.Contains(a.Problem.Detail, c.message) {
			t.Errorf("%s: %d %s", what, a.Code, a.Body)
		}
	}
	pool := `{"spf":["ip4:192.0.2.0/24"],"mx":[],"dkim":{"algorithms":["rsa2048"],"period":"24h"}}`
	if a := h.Do("PATCH", "/v1/pools/fast", pool); a.Code != http.StatusUnprocessableEntity || !strings.Contains(a.Problem.Detail, "at least") {
		t.Errorf("a period below the bound: %d %s", a.Code, a.Body)
	}
	if string(before) != string(h.Snapshot()) {
		t.Error("a refusal changed something")
	}
	id, _ := state.ParseID(suspended.ID)
	step := state.RotateKeys{Domain: id, To: state.RotateToNext}
	if _, results, _ := h.State().Apply(h.State().Index()+1, []state.Entry{{At: h.ClusterTime, Command: step}}); results[0].Rejection == nil {
		t.Error("the machine rotates what the API refused a moment ago")
	}
}

// TestSecondEmergencyWithoutAStandbyIsTakenAndSaysWhyAndWhen: it is no refusal,
// because the key leaked all the same.
func TestSecondEmergencyWithoutAStandbyIsTakenAndSaysWhyAndWhen(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.ConfirmStandbys(d.ID)
	h.EmergencyRotate(d.ID, `{"emergency":true,"old":"revoke","reason":"leaked"}`)
	e := h.EmergencyRotate(d.ID, `{"emergency":true,"old":"revoke","reason":"leaked again"}`).Emergency
	if !strings.Contains(e.WaitsFor, "published first") || e.ExpectedAt == nil || e.ExpectedAt.Unix() != h.ClusterTime+keys.UniquePublishInterval {
		t.Errorf("%+v", e)
	}
}

// TestRestoreWithNoSlotFreeSaysWhen: its last key was revoked while it left, and what
// the other slots answered is still in caches.
func TestRestoreWithNoSlotFreeSaysWhen(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomain("acme", "send.customer.example", "cname")
	h.ConfirmStandbys(d.ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	h.ClusterTime += 4 * 3600
	h.PublishStandby(d.ID)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/k2/revoke", `{"reason":"leaked"}`)
	free := h.ClusterTime + keys.TTLShort + keys.TTLOverrunMargin
	a := h.Do("POST", "/v1/domains/"+d.ID+"/restore", "")
	if a.Code != http.StatusConflict || a.Problem.ReadyAt == nil || a.Problem.ReadyAt.Unix() != free || !strings.Contains(a.Problem.Detail, "slot") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.ClusterTime = free
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	results, _, err := h.Propose(t.Context(), cluster.Actor{ID: "rotator"}, state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepRemove, Algorithm: keys.RSA2048, KeyID: 3}})
	if err != nil || results[0].Rejection != nil {
		t.Fatal(err, results)
	}
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/restore", "")
}
