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

func TestKeyRollbackWithinWindow(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		t.Run(string(mode), func(t *testing.T) {
			env := newTestEnv(t)
			d := env.AddDomain("acme", "send.customer.example", mode)
			old := servertest.SelectorsByStage(d)[api.KeyActive][0]
			next := servertest.SelectorsByStage(d)[api.KeyStandby][0]
			env.ConfirmStandbys(d.ID)
			env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"expected_selector":"`+old+`"}`)
			body := `{"rollback":true,"expected_selector":"` + next + `","reason":"signers were not ready"}`
			rolledBack := servertest.Decode[api.RotateResponse](env, env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body))
			got := servertest.SelectorsByStage(rolledBack.Domain)
			if got[api.KeyActive][0] != old || got[api.KeyRetired][0] != next || !slices.Equal(rolledBack.ActiveSelectors, []string{old}) || !slices.Equal(rolledBack.PreviousSelectors, []string{next}) {
				t.Fatalf("after rollback: stages %v, active %v, previous %v; want active %s and previous %s", got, rolledBack.ActiveSelectors, rolledBack.PreviousSelectors, old, next)
			}
			before := env.EncodedState()
			env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body)
			if string(before) != string(env.EncodedState()) {
				t.Error("repeating the rollback changed the state")
			}
			if resp := env.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"rollback":true}`); resp.Code != http.StatusConflict || !strings.Contains(resp.Problem.Detail, "cannot be rolled back") {
				t.Errorf("rollback of a rollback = %d %s, want 409", resp.Code, resp.Body)
			}
		})
	}
}

// A compromised key store revokes the standby key, and the response states when the next key will
// sign. With fixed slots, the old record must first expire from caches.
func TestStoreCompromiseRevokesStandbyKey(t *testing.T) {
	for mode, wait := range map[api.DomainMode]int64{api.ModeDelegated: keys.UniqueSelectorPublishInterval, api.ModeCNAME: keys.TTLShort + keys.TTLOverrunMargin} {
		t.Run(string(mode), func(t *testing.T) {
			env := newTestEnv(t)
			d := env.AddDomain("acme", "send.customer.example", mode)
			old := servertest.SelectorsByStage(d)[api.KeyActive][0]
			standby := servertest.SelectorsByStage(d)[api.KeyStandby][0]
			env.ConfirmStandbys(d.ID)
			body := `{"emergency":true,"compromise_scope":"all_keys","old_key_action":"revoke","expected_selector":"` + old + `","reason":"a backup was public"}`
			r := env.EmergencyRotate(d.ID, body)
			e, byStage := r.Emergency, servertest.SelectorsByStage(r.Domain)
			if byStage[api.KeyActive][0] != old || byStage[api.KeyRevoked][0] != standby || strings.Join(e.AlsoRevokedSelectors, " ") != standby {
				t.Fatalf("stages = %v, emergency = %+v; want %s still active and %s revoked", byStage, e, old, standby)
			}
			if e.SwitchAt != nil || e.EstimatedSwitchAt == nil || e.EstimatedSwitchAt.Unix() != env.ClusterTime+wait || e.ExposureEndsAt != nil {
				t.Errorf("SwitchAt = %v, EstimatedSwitchAt = %v; want nil and %d s from now, and no end of exposure", e.SwitchAt, e.EstimatedSwitchAt, wait)
			}
			env.PublishStandby(d.ID)
			env.ConfirmStandbys(d.ID)
			e = env.EmergencyRotate(d.ID, body).Emergency
			if len(e.AlsoRevokedSelectors) != 0 || e.SwitchAt == nil || e.SwitchAt.Unix() != env.ClusterTime+wait || e.ExposureEndsAt.Unix() != env.ClusterTime+wait+keys.TTLLong {
				t.Errorf("repeated emergency = %+v, want no further revocation, a ready time and the end of exposure", e)
			}
		})
	}
}

// A retired key was in the compromised store too. It must not be reported as revoked merely to free
// a slot, and the reported exposure and mail risk must cover it.
func TestStoreCompromiseIncludesRetiredKey(t *testing.T) {
	for oldKeyAction, c := range map[string]struct {
		revoked int
		exposed int64 // remaining exposure, in seconds
		message string
	}{
		"revoke":               {2, 3600, "before their retirement now fails DKIM"},
		"revoke_when_switched": {1, 600 + 3600, "the pool's emergency_revoke_timeout"},
	} {
		env := newTestEnv(t)
		d := env.AddDomain("acme", "send.customer.example", api.ModeDelegated)
		first := servertest.SelectorsByStage(d)[api.KeyActive][0]
		env.ConfirmStandbys(d.ID)
		env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"expected_selector":"`+first+`"}`)
		env.PublishStandby(d.ID)
		env.ConfirmStandbys(d.ID)
		resp := env.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"emergency":true,"compromise_scope":"all_keys","old_key_action":"`+oldKeyAction+`","expected_selector":"`+first+`","reason":"a backup was public"}`)
		if resp.Code != http.StatusConflict || !strings.Contains(resp.Problem.Detail, "omit expected_selector") {
			t.Errorf("%s: emergency from the retired key = %d %s, want 409 because the stolen active key would remain", oldKeyAction, resp.Code, resp.Body)
		}
		r := env.EmergencyRotate(d.ID, `{"emergency":true,"compromise_scope":"all_keys","old_key_action":"`+oldKeyAction+`","reason":"a backup was public"}`)
		e := r.Emergency
		if len(e.AlsoRevokedSelectors) != c.revoked || len(e.RevokedToFreeSelector) != 0 || !strings.Contains(e.MailAtRisk, c.message) {
			t.Errorf("%s: emergency = %+v, want %d revoked keys, none for a slot, and a risk that contains %q", oldKeyAction, e, c.revoked, c.message)
		}
		st := env.Replica.State()
		id, err := state.ParseID(d.ID)
		if err != nil {
			t.Fatal(err)
		}
		domain, _ := st.Domain(id)
		k, _ := domain.Ring().KeyBySelector(first)
		if until := domain.Ring().ExposedUntil(k.ID, keys.DefaultPolicy()); until != env.ClusterTime+c.exposed {
			t.Errorf("%s: %s is exposed for %d s more, want %d", oldKeyAction, first, until-env.ClusterTime, c.exposed)
		}
		if resp := env.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"rollback":true}`); resp.Code != http.StatusConflict {
			t.Errorf("%s: rollback to a compromised key = %d %s, want 409", oldKeyAction, resp.Code, resp.Body)
		}
	}
}

// A store compromise replaces the keys of every algorithm, whichever key the caller names.
// Repeating the request for that key does nothing.
func TestStoreCompromiseCoversAllAlgorithms(t *testing.T) {
	env := newTestEnv(t)
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"cname","cname_labels":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`))
	env.ConfirmStandbys(d.ID)
	body := `{"emergency":true,"compromise_scope":"all_keys","old_key_action":"revoke","expected_selector":"k1","reason":"a backup was public"}`
	e := env.EmergencyRotate(d.ID, body).Emergency
	if strings.Join(e.ReplacedSelectors, " ") != "k1 k-ed1" || strings.Join(e.AlsoRevokedSelectors, " ") != "k2 k-ed2" {
		t.Errorf("emergency = %+v, want old keys k1 and k-ed1, and revoked keys k2 and k-ed2", e)
	}
	before := env.EncodedState()
	env.EmergencyRotate(d.ID, body)
	if string(before) != string(env.EncodedState()) {
		t.Error("repeating the emergency changed the state")
	}
}

// A scheduled rotation commits while the request is in flight. The newly active key was in the
// store too, so it must be replaced.
func TestStoreCompromiseCoversConcurrentlyActivatedKey(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	env.ConfirmStandbys(d.ID)
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	env.CommandBeforeNextProposal = state.RotateKeys{Domain: id, To: state.RotateToNext}
	e := env.EmergencyRotate(d.ID, `{"emergency":true,"compromise_scope":"all_keys","old_key_action":"revoke","reason":"a backup was public"}`).Emergency
	if strings.Join(e.ActiveSelectors, " ") != "k2" || strings.Join(e.ReplacedSelectors, " ") != "k2" || e.WaitingFor == "" {
		t.Errorf("emergency = %+v, want k2 both active and compromised, and a pending switch", e)
	}
}

// Each impossible rotation must fail with a 4xx status, name the field, suggest a remedy, and
// change nothing.
func TestInvalidRotationsAreRejectedWithRemedy(t *testing.T) {
	env := newTestEnv(t)
	suspended := env.AddDomain("globex", "suspended.example", api.ModeCNAME)
	env.ConfirmStandbys(suspended.ID)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	deleting := env.AddDomain("acme", "left.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleting.ID, "")
	fresh := env.AddDomain("acme", "fresh.example", api.ModeCNAME)
	old := env.AddDomain("acme", "old.example", api.ModeCNAME)
	env.ConfirmStandbys(old.ID)
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+old.ID+"/rotate", "")
	env.ClusterTime += 2 * 86400
	revoked := env.AddDomain("acme", "revoked.example", api.ModeCNAME)
	env.ConfirmStandbys(revoked.ID)
	env.EmergencyRotate(revoked.ID, `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`)
	before := env.EncodedState()
	for name, c := range map[string]struct {
		path, body     string
		code           int
		field, message string
	}{
		"rotate with suspended tenant":        {suspended.ID + "/rotate", `{}`, 409, "domain", "resume it first"},
		"roll back with suspended tenant":     {suspended.ID + "/rotate", `{"rollback":true}`, 409, "domain", "resume it first"},
		"rotate deleting domain":              {deleting.ID + "/rotate", `{}`, 409, "domain", "restore it first"},
		"roll back deleting domain":           {deleting.ID + "/rotate", `{"rollback":true}`, 409, "domain", "restore it first"},
		"rotate unknown domain":               {"nobody.example/rotate", `{}`, 404, "domain", "nobody.example"},
		"roll back unknown domain":            {"nobody.example/rotate", `{"rollback":true}`, 404, "domain", "nobody.example"},
		"rotate from unknown key":             {fresh.ID + "/rotate", `{"expected_selector":"nope"}`, 422, "expected_selector", `"nope"`},
		"roll back from unknown key":          {fresh.ID + "/rotate", `{"rollback":true,"expected_selector":"nope"}`, 422, "expected_selector", `"nope"`},
		"rotate from the standby":             {fresh.ID + "/rotate", `{"expected_selector":"k2"}`, 412, "expected_selector", "specify the active key"},
		"emergency from the standby":          {fresh.ID + "/rotate", `{"emergency":true,"expected_selector":"k2","reason":"x"}`, 412, "expected_selector", "revoke the standby key"},
		"rotate too early":                    {fresh.ID + "/rotate", `{}`, 409, "key", "not ready"},
		"compromised store without emergency": {fresh.ID + "/rotate", `{"compromise_scope":"all_keys"}`, 422, "compromise_scope", "set emergency"},
		"emergency without reason":            {fresh.ID + "/rotate", `{"emergency":true}`, 422, "reason", "requires a reason"},
		"roll back without previous key":      {fresh.ID + "/rotate", `{"rollback":true}`, 409, "domain", "rotate to the standby"},
		"roll back too late":                  {old.ID + "/rotate", `{"rollback":true}`, 409, "domain", "rollback window of 24h0m0s ended"},
		"roll back to revoked key":            {revoked.ID + "/rotate", `{"rollback":true}`, 409, "domain", `"k1" is revoked`},
		"roll back in an emergency":           {fresh.ID + "/rotate", `{"rollback":true,"emergency":true,"reason":"x"}`, 422, "rollback", "cannot roll back"},
		"revoke the only usable key":          {fresh.ID + "/keys/k1/revoke", `{"reason":"x"}`, 409, "selector", "not ready"},
		"forced revocation without reason":    {fresh.ID + "/keys/k1/revoke", `{"force":true}`, 422, "reason", "missing"},
	} {
		resp := env.Do("POST", "/v1/domains/"+c.path, c.body)
		if resp.Code != c.code || resp.Problem.Field != c.field || !strings.Contains(resp.Problem.Detail, c.message) {
			t.Errorf("%s: got %d %s, want %d for field %q, containing %q", name, resp.Code, resp.Body, c.code, c.field, c.message)
		}
	}
	pool := `{"spf":["ip4:192.0.2.0/24"],"mx":[],"dkim":{"algorithms":["rsa2048"],"rotation_period":"24h"}}`
	if resp := env.Do("PATCH", "/v1/pools/fast", pool); resp.Code != http.StatusUnprocessableEntity || !strings.Contains(resp.Problem.Detail, "the minimum is") {
		t.Errorf("pool with a period below the minimum = %d %s, want 422", resp.Code, resp.Body)
	}
	if string(before) != string(env.EncodedState()) {
		t.Error("a rejected request changed the state")
	}
	id, _ := state.ParseID(suspended.ID)
	step := state.RotateKeys{Domain: id, To: state.RotateToNext}
	if _, results, _ := env.State().Apply(env.State().Index()+1, []state.Entry{{At: env.ClusterTime, Command: step}}); results[0].Rejection == nil {
		t.Error("the state machine accepted a rotation for a suspended tenant, want a rejection")
	}
}

// A second emergency is accepted even without a standby key, because the key has leaked regardless.
// The response states why the switch waits and until when.
func TestEmergencyWithoutStandbyIsAccepted(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.ConfirmStandbys(d.ID)
	env.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`)
	e := env.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","reason":"leaked again"}`).Emergency
	if !strings.Contains(e.WaitingFor, "not been published yet") || e.EstimatedSwitchAt == nil || e.EstimatedSwitchAt.Unix() != env.ClusterTime+keys.UniqueSelectorPublishInterval {
		t.Errorf("emergency = %+v, want it to wait for a new key to be published, with an expected time", e)
	}
}

// The domain's last key was revoked while it was scheduled for deletion, and the records of the
// other slots are still cached. The rejected restore must state when a slot becomes free.
func TestRestoredDomainWithoutFreeSlotReportsReadyTime(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	env.ConfirmStandbys(d.ID)
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	env.ClusterTime += 4 * 3600
	env.PublishStandby(d.ID)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/k2/revoke", `{"reason":"leaked"}`)
	freeAt := env.ClusterTime + keys.TTLShort + keys.TTLOverrunMargin
	resp := env.Do("POST", "/v1/domains/"+d.ID+"/restore", "")
	if resp.Code != http.StatusConflict || resp.Problem.RetryAt == nil || resp.Problem.RetryAt.Unix() != freeAt || !strings.Contains(resp.Problem.Detail, "a selector for the next") {
		t.Errorf("restore = %d %s, want 409 about selectors with ready time %d", resp.Code, resp.Body, freeAt)
	}
	env.ClusterTime = freeAt
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	results, _, err := env.Propose(t.Context(), cluster.Actor{ID: "key-rotator"}, state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepDelete, Algorithm: keys.RSA2048, KeyID: 3}})
	if err != nil || results[0].Rejection != nil {
		t.Fatalf("Propose = %v, %v; want success", results, err)
	}
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/restore", "")
}
