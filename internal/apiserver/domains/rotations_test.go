package domains_test

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/keys"
)

func TestBulkEmergencyTracksProgressAndStandbys(t *testing.T) {
	h := newFixture(t)
	var domainIDs []string
	for i := range 6 {
		d := h.AddDomain("acme", fmt.Sprintf("c%d.customer.example", i), []api.DomainMode{api.ModeCNAME, api.ModeDelegated}[i%2])
		domainIDs = append(domainIDs, d.ID)
		h.ConfirmStandbys(d.ID)
	}
	h.AddDomain("globex", "other.example", api.ModeCNAME)
	body := `{"scope":{"tenant":"acme"},"emergency":true,"old_key_action":"revoke","reason":"leaked"}`
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", body))
	if r.State != api.RotationRunning || r.TotalDomains != 6 || r.DoneDomains != 0 || r.OldKeyAction != api.OldKeyRevokeOnActivation || r.Reason != "leaked" || r.EstimatedCompletionAt == nil {
		t.Fatalf("new rotation = %+v, want it running with 0 of 6 done, action revoke, its reason and an ETA", r)
	}
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.State != api.RotationDone || r.SwitchedDomains != 6 || r.DoneDomains != 6 || r.StandbyRefill.RefilledDomains != 0 || r.StandbyRefill.SwitchedDomains != 6 || r.EstimatedCompletionAt != nil {
		t.Fatalf("rotation = %+v, want it done with 6 switched, 0 of 6 standbys refilled and no ETA", r)
	}
	for _, id := range domainIDs {
		h.PublishStandby(id)
	}
	r = h.GetRotation(r.ID)
	if r.StandbyRefill != (api.StandbyRefillProgress{RefilledDomains: 6, SwitchedDomains: 6}) {
		t.Errorf("standby progress = %+v, want 6 of 6", r.StandbyRefill)
	}
	firstPage := servertest.Decode[api.RotationOutcomeList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations/"+r.ID+"/domains?limit=4", ""))
	secondPage := servertest.Decode[api.RotationOutcomeList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations/"+r.ID+"/domains?limit=4&cursor="+firstPage.NextCursor, ""))
	if len(firstPage.Items) != 4 || len(secondPage.Items) != 2 || secondPage.NextCursor != "" || secondPage.Items[1].Outcome != api.OutcomeSwitched || secondPage.Items[0].Tenant != "acme" {
		t.Errorf("outcome pages = %+v and %+v, want 4 and 2 switched domains of acme", firstPage, secondPage)
	}
	list := servertest.Decode[domains.BulkRotationList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations", ""))
	if len(list.Items) != 1 || list.Items[0].ID != r.ID {
		t.Errorf("rotations = %+v, want only %s", list, r.ID)
	}
}

func TestBulkRotationReportsWaitingDomains(t *testing.T) {
	h := newFixture(t)
	a := h.AddDomain("acme", "a.customer.example", api.ModeDelegated)
	b := h.AddDomain("acme", "b.example", api.ModeCNAME)
	h.ConfirmStandbys(b.ID)
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"domains":["a.customer.example","`+b.ID+`"]},"reason":"plain"}`))
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.WaitingDomains != 2 || r.State != api.RotationRunning || r.EstimatedCompletionAt == nil || r.EstimatedCompletionAt.Unix() < h.ClusterTime+86400 || r.ListedDomainCount != 2 {
		t.Fatalf("rotation = %+v, want it running with 2 waiting domains and an ETA at least a day ahead", r)
	}
	outcomes := map[string]api.RotationOutcome{}
	for _, o := range servertest.Decode[api.RotationOutcomeList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations/"+r.ID+"/domains?outcome=waiting", "")).Items {
		outcomes[o.DomainID] = o
	}
	if o := outcomes[a.ID]; !strings.Contains(o.WaitingFor, "confirm") || o.WaitEndsAt != nil {
		t.Errorf("outcome with an unconfirmed standby = %+v, want a wait for confirmation without a ready time", o)
	}
	if o := outcomes[b.ID]; !strings.Contains(o.WaitingFor, "activation_margin") || o.WaitEndsAt == nil || o.WaitEndsAt.Unix() != h.ClusterTime+86400 {
		t.Errorf("outcome with a confirmed standby = %+v, want a wait of one day for activation_margin", o)
	}
	// A rollback cancels the switches that are still pending.
	h.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID+"?reason=changed+our+mind", `{"state":"rolled_back"}`)
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.State != api.RotationDone || r.Direction != api.DirectionRollback || r.RolledBackDomains != 2 || r.WaitingDomains != 0 {
		t.Errorf("rotation after rollback = %+v, want it done with 2 rolled back and none waiting", r)
	}
}

// A bulk emergency reports in aggregate what an emergency rotation of each domain would report.
func TestBulkEmergencyReportsMailAtRisk(t *testing.T) {
	for action, want := range map[string]struct {
		fragment string
		delay    int64
	}{
		"revoke":               {"mail in transit that was signed with the old keys of 3 domains fails DKIM", 0},
		"revoke_when_switched": {"the pool's emergency_revoke_timeout", int64(keys.DefaultPolicy().EmergencyTimeout.Seconds())},
		"retire":               {"still passes DKIM until the retire period ends", int64((keys.DefaultPolicy().SignerCacheTTL + keys.DefaultPolicy().RetireInterval) / time.Second)},
	} {
		h := newFixture(t)
		for i := range 3 {
			h.ConfirmStandbys(h.AddDomain("acme", fmt.Sprintf("c%d.customer.example", i), api.ModeDelegated).ID)
		}
		h.RotationSignersResult = keyusage.RotationSigners{ScannedAt: time.Unix(h.ClusterTime, 500), OnOldKeys: []keyusage.Signer{{TokenID: "mta-1"}}, UnreportedNodes: []string{"node-2"}}
		r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"emergency":true,"old_key_action":"`+action+`","canary_percentages":[34,100],"reason":"leaked"}`))
		if r.ExposureEndsAt != nil || !strings.HasPrefix(r.MailAtRisk, "no mail fails DKIM, because no domain has switched keys. 3 domains still sign with an old key") {
			t.Errorf("%s: at the start, exposure ends at %v with mail at risk %q, want no end and 3 unswitched domains", action, r.ExposureEndsAt, r.MailAtRisk)
		}
		h.AdvanceRotations()
		r = h.GetRotation(r.ID)
		if r.ExposureEndsAt != nil || !strings.Contains(r.MailAtRisk, "1 domain still signs with an old key") {
			t.Errorf("%s: between stages, exposure ends at %v with mail at risk %q, want no end and 1 unswitched domain", action, r.ExposureEndsAt, r.MailAtRisk)
		}
		h.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID, `{"state":"running"}`)
		h.AdvanceRotations()
		r = h.GetRotation(r.ID)
		if r.ExposureEndsAt == nil || r.ExposureEndsAt.Unix() != h.ClusterTime+want.delay+keys.TTLLong || !strings.Contains(r.MailAtRisk, want.fragment) || strings.Contains(r.MailAtRisk, "Until") {
			t.Errorf("%s: at the end, exposure ends at %v with mail at risk %q, want %d s from now and %q", action, r.ExposureEndsAt, r.MailAtRisk, want.delay+keys.TTLLong, want.fragment)
		}
		if len(r.SignersOnOldKey) != 1 || r.SignersCheckedAt == nil || r.SignersCheckedAt.Unix() != h.ClusterTime || len(r.UnreachableNodes) != 1 || r.StandbyRefill.SwitchedDomains != 3 {
			t.Errorf("%s: signers on old keys = %v at %v, unreachable nodes = %v, standbys = %+v, want 1 signer now, 1 node and 3 standbys", action, r.SignersOnOldKey, r.SignersCheckedAt, r.UnreachableNodes, r.StandbyRefill)
		}
		h.RotationSignersResult.ScannedAt = time.Time{}
		r = h.GetRotation(r.ID)
		if r.SignersOnOldKey != nil || r.SignersCheckedAt != nil {
			t.Errorf("%s: without a scan, signers on old keys = %v at %v, want nil", action, r.SignersOnOldKey, r.SignersCheckedAt)
		}
	}
	h := newFixture(t)
	h.ConfirmStandbys(h.AddDomain("acme", "a.customer.example", api.ModeDelegated).ID)
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true}}`))
	if r.MailAtRisk != "" || r.ExposureEndsAt != nil || r.SignersOnOldKey != nil {
		t.Errorf("planned rotation = %+v, want no mail at risk, exposure or signers", r)
	}
}

func TestStoreLeakRotationReportsETA(t *testing.T) {
	h := newFixture(t)
	const n = 22
	for i := range n {
		h.ConfirmStandbys(h.AddDomain("acme", fmt.Sprintf("c%d.customer.example", i), api.ModeDelegated).ID)
	}
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"emergency":true,"compromise_scope":"all_keys","old_key_action":"revoke","reason":"leaked"}`))
	if want := r.StartedAt.Unix() + keys.UniqueSelectorPublishInterval; r.EstimatedCompletionAt == nil || r.EstimatedCompletionAt.Unix() < want || r.EstimatedCompletionAt.Unix() > want+2 {
		// Generating 22 keys takes about a second.
		t.Errorf("ETA = %v, want about Unix time %d", r.EstimatedCompletionAt, want)
	}
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.WaitingDomains != n || r.EstimatedCompletionAt == nil {
		t.Errorf("rotation = %+v, want %d waiting domains and an ETA", r, n)
	}
}

func TestBulkRotationCanaryPausesAndResumes(t *testing.T) {
	h := newFixture(t)
	for i := range 10 {
		h.ConfirmStandbys(h.AddDomain("acme", fmt.Sprintf("c%d.customer.example", i), api.ModeCNAME).ID)
	}
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"pool":"default"},"drill":true,"old_key_action":"revoke","canary_percentages":[10,50,100],"pause_between_stages":"1h","reason":"exercise"}`))
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.State != api.RotationPaused || r.SwitchedDomains != 1 || r.Canary.CurrentStage != 1 || r.Canary.ResumesAt == nil || r.Canary.ResumesAt.Unix() != h.ClusterTime+3600 || r.OldKeyAction != api.OldKeyRetire {
		t.Fatalf("drill = %+v, want it paused for an hour in stage 1 with 1 switched and action retire", r)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID, `{"state":"running"}`)
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.SwitchedDomains != 5 || r.Canary.CurrentStage != 2 {
		t.Fatalf("resumed drill = %+v, want stage 2 with 5 switched", r)
	}
	h.ClusterTime += 3600
	h.AdvanceRotations()
	r = h.GetRotation(r.ID)
	if r.State != api.RotationDone || r.SwitchedDomains != 10 {
		t.Fatalf("drill after the pause = %+v, want it done with 10 switched", r)
	}
	a := h.Do("PATCH", "/v1/rotations/"+r.ID, `{"state":"aborted"}`)
	if a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "roll it back") {
		t.Errorf("aborting a finished rotation = %d %s, want 409 suggesting a rollback", a.Code, a.Body)
	}
}

func TestBulkRotationHonorsIdempotencyKey(t *testing.T) {
	h := newFixture(t)
	h.ConfirmStandbys(h.AddDomain("acme", "a.example", api.ModeCNAME).ID)
	var ids []string
	for range 2 {
		r := servertest.NewRequest("POST", "/v1/rotations", `{"scope":{"all":true},"emergency":true,"reason":"leaked"}`)
		r.Header.Set("Authorization", "Bearer "+h.TokensByScope["admin"])
		r.Header.Set(state.IdempotencyKeyHeader, "r-1")
		ids = append(ids, servertest.Decode[api.BulkRotation](h, h.Send(r)).ID)
	}
	if ids[0] != ids[1] {
		t.Errorf("rotation IDs = %v, want the same one twice", ids)
	}
}

// The events of a rotation name its only tenant, even after one of its domains has been deleted.
func TestRotationEventsNameTenant(t *testing.T) {
	h := newFixture(t)
	deleted := h.AddDomain("acme", "a.example", api.ModeCNAME)
	h.AddDomain("acme", "b.example", api.ModeCNAME)
	h.AddDomain("globex", "c.example", api.ModeCNAME)
	mixed := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"domains":["b.example","c.example"]},"reason":"plain"}`))
	for _, scope := range []string{`{"domains":["a.example","b.example"]}`, `{"tenant":"acme"}`} {
		own := servertest.Decode[api.BulkRotation](h, h.DoAs("app", "POST", "/v1/rotations", `{"scope":`+scope+`,"emergency":true,"reason":"leaked"}`))
		for _, newState := range []string{"paused", "running", "aborted"} {
			if a := h.DoAs("app", "PATCH", "/v1/rotations/"+own.ID, `{"state":"`+newState+`"}`); a.Code != http.StatusOK {
				t.Fatalf("PATCH to state %s = %d %s, want 200", newState, a.Code, a.Body)
			}
		}
		if scope[2] == 'd' {
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/domains/"+deleted.ID+"?now=true&reason=test", "")
		}
		var eventTypes []string
		for _, e := range servertest.Decode[api.AuditPage](h, h.Do("GET", "/v1/audit?limit=1000", "")).Items {
			if e.Tenant != "acme" {
				continue
			}
			if strings.HasPrefix(e.Type, "rotation.") && strings.Contains(string(e.Data), own.ID) {
				eventTypes = append(eventTypes, e.Type)
			}
			if strings.Contains(string(e.Data), mixed.ID) {
				t.Errorf("event %+v of a rotation across tenants names one", e)
			}
		}
		if len(eventTypes) != 4 || !slices.Equal(eventTypes[1:], []string{"rotation.paused", "rotation.resumed", "rotation.aborted"}) {
			t.Errorf("scope %s: rotation events = %q, want the start, then paused, resumed and aborted", scope, eventTypes)
		}
	}
}

func TestListRotationsPagesNewestFirst(t *testing.T) {
	h := newFixture(t)
	h.ConfirmStandbys(h.AddDomain("acme", "a.example", api.ModeCNAME).ID)
	h.ConfirmStandbys(h.AddDomain("globex", "b.example", api.ModeCNAME).ID)
	own := servertest.Decode[api.BulkRotation](h, h.DoAs("app", "POST", "/v1/rotations", `{"scope":{"domains":["a.example"]},"emergency":true,"reason":"leaked"}`))
	other := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"reason":"plain"}`))
	cursor := ""
	mixed := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"domains":["a.example","b.example"]},"reason":"plain"}`))
	for page, want := range []string{mixed.ID, other.ID, own.ID} {
		list := servertest.Decode[domains.BulkRotationList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations?limit=1&cursor="+cursor, ""))
		if len(list.Items) != 1 || list.Items[0].ID != want || (list.Next == "") != (page == 2) {
			t.Errorf("page %d = %+v, want only %s, and a cursor except on the last page", page, list, want)
		}
		cursor = list.Next
	}
}

func TestInvalidBulkRotationsAreRejected(t *testing.T) {
	h := newFixture(t)
	h.ConfirmStandbys(h.AddDomain("acme", "a.example", api.ModeCNAME).ID)
	before := h.EncodedState()
	for name, c := range map[string]struct {
		body           string
		code           int
		field, message string
	}{
		"no scope":                     {`{"reason":"x"}`, 422, "scope", "missing"},
		"an empty scope":               {`{"scope":{}}`, 422, "scope", "the scope is empty"},
		"two scopes":                   {`{"scope":{"all":true,"tenant":"acme"}}`, 422, "scope", "(got 2)"},
		"an unknown tenant":            {`{"scope":{"tenant":"nobody"}}`, 422, "scope.tenant", "tenant \"nobody\" not found"},
		"an unknown pool":              {`{"scope":{"pool":"nothing"}}`, 422, "scope.pool", "pool \"nothing\" not found"},
		"an unknown domain":            {`{"scope":{"domains":["a.example","nobody.example"]}}`, 404, "scope.domains", "domain 2 of the list"},
		"revoke without emergency":     {`{"scope":{"all":true},"old_key_action":"revoke"}`, 422, "old_key_action", "allowed only in an emergency"},
		"store leak without emergency": {`{"scope":{"all":true},"compromise_scope":"all_keys"}`, 422, "compromise_scope", "emergency"},
		"store leak in a drill":        {`{"scope":{"all":true},"drill":true,"compromise_scope":"all_keys","reason":"x"}`, 422, "compromise_scope", "not a drill"},
		"no reason":                    {`{"scope":{"all":true},"emergency":true}`, 422, "reason", "requires a reason"},
		"canary not ending at 100":     {`{"scope":{"all":true},"canary_percentages":[1,10]}`, 422, "canary_percentages", "ending with 100"},
		"decreasing canary":            {`{"scope":{"all":true},"canary_percentages":[10,1,100]}`, 422, "canary_percentages", "must increase"},
		"zero canary stage":            {`{"scope":{"all":true},"canary_percentages":[0,100]}`, 422, "canary_percentages", "not a percentage"},
		"malformed pause":              {`{"scope":{"all":true},"pause_between_stages":"soon"}`, 422, "pause_between_stages", "such as 1h"},
		"excessive pause":              {`{"scope":{"all":true},"pause_between_stages":"9000h"}`, 422, "pause_between_stages", "use 0 to"},
	} {
		if a := h.Do("POST", "/v1/rotations", c.body); a.Code != c.code || a.Problem.Field != c.field || !strings.Contains(a.Problem.Detail, c.message) {
			t.Errorf("%s: POST = %d %s, want %d for field %s with %q", name, a.Code, a.Body, c.code, c.field, c.message)
		}
	}
	for _, path := range []string{"/v1/rotations/nope", "/v1/rotations/" + strings.Repeat("a", 26), "/v1/rotations/nope/domains"} {
		if a := h.Do("GET", path, ""); a.Code != http.StatusNotFound || a.Problem.Field != "id" {
			t.Errorf("GET %s = %d %s, want 404 for field id", path, a.Code, a.Body)
		}
	}
	if string(before) != string(h.EncodedState()) {
		t.Error("a rejected request changed the state")
	}
}

func TestBulkRotationReportsSkipReasons(t *testing.T) {
	h := newFixture(t)
	h.AddDelegatedDomain("acme", "send.good.example")
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+h.AddDelegatedDomain("acme", "send.left.example").ID, "")
	h.AddDelegatedDomain("globex", "send.stopped.example")
	h.SetDNSVerification(true)
	h.AddDomain("acme", "new.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"reason":"x"}`))
	h.AdvanceRotations()
	got := map[string]string{}
	for _, o := range servertest.Decode[api.RotationOutcomeList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations/"+r.ID+"/domains", "")).Items {
		got[o.Domain] = o.SkipReason
	}
	want := map[string]string{"send.good.example": "", "new.example": "it has no active key yet", "send.left.example": "the domain is scheduled for deletion", "send.stopped.example": "its tenant is suspended"}
	if !maps.Equal(got, want) {
		t.Errorf("skip reasons = %v, want %v", got, want)
	}
}

// A cursor becomes unknown when its rotation is evicted. The list must not start over.
func TestListRotationsRejectsUnknownCursor(t *testing.T) {
	h := newFixture(t)
	resp := h.Do("GET", "/v1/rotations?cursor="+request.CursorAfter(state.ID{1}.String()), "")
	if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "cursor" {
		t.Errorf("list with an unknown cursor = %d %s, want 422 for field cursor", resp.Code, resp.Body)
	}
}
