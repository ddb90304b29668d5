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

// kumo is a mail server.
var kumo = keyusage.SignerAt("kumo", netip.MustParseAddr("192.0.2.7"))

func (h *house) keyPage(token, selector string) (p api.KeyPage) {
	h.Helper()
	r := h.Must(http.StatusOK, "GET", "/v1/domains/"+token+"/keys/"+selector, "")
	if err := json.Unmarshal(r.Body.Bytes(), &p); err != nil {
		h.Fatal(err)
	}
	return p
}

func TestKeyPageSaysWhetherAKeyIsSafeToRevoke(t *testing.T) {
	h := newHouse(t)
	d := h.Live("acme", "send.customer.example")
	by := servertest.Stages(d)
	first, second := by["active"][0], by["standby"][0]
	uses := func(u keyusage.KeyUse) { h.Uses = map[uint32]keyusage.KeyUse{1: u, 2: u} }
	wants := func(selector string, safe bool, why string) {
		t.Helper()
		if p := h.keyPage(d.ID, selector); p.SafeToRevoke != safe || !strings.Contains(p.Why, why) {
			t.Errorf("%s %s: safe %v, %q; want %v, …%s…", p.Stage, selector, p.SafeToRevoke, p.Why, safe, why)
		}
	}
	began := h.At
	uses(keyusage.KeyUse{Since: began})
	wants(first, false, "it signs")
	wants(second, true, "signed nothing")
	h.Confirm(d.ID)
	h.Must(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"from":"`+first+`"}`)
	wants(first, false, "under way until")

	h.At += 17 * 86400
	h.SetTime(time.Unix(h.At, 0))
	uses(keyusage.KeyUse{Since: began, Missing: []string{"node-3"}})
	wants(first, false, "node-3 did not say")
	uses(keyusage.KeyUse{Since: h.At - 3600})
	wants(first, false, "counts queries only since")
	uses(keyusage.KeyUse{Since: began, LastAsked: h.At - 3600, Day: h.At / 86400, Days: [keyusage.AskedDays]uint32{4, 0, 2}, HandedOut: began,
		Signers: []keyusage.SignerSeen{{Signer: kumo, At: began, Later: h.At}, {Signer: keyusage.Signer{Token: "other"}, Later: h.At}}})
	wants(first, false, "it was asked for on")
	p := h.keyPage(d.ID, first)
	if p.Selector != first || p.Stage != "retired" || len(p.Use.Asked) != keyusage.AskedDays || p.Use.Asked[0].Queries != 4 || p.Use.Asked[2].Queries != 2 ||
		p.Use.LastAsked.Unix() != h.At-3600 || p.Use.LastHandedOut.Unix() != began || len(p.Use.Signers) != 1 || p.Use.Signers[0].LaterAt == nil {
		t.Errorf("%+v", p)
	}
	uses(keyusage.KeyUse{Since: began, HandedOut: h.At - 86400})
	wants(first, false, "given to a signer")
	uses(keyusage.KeyUse{Since: began, LastAsked: h.At - 3*86400})
	wants(first, true, "had time to arrive")
	h.Must(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/"+first+"/revoke", `{"reason":"done"}`)
	wants(first, true, "already")
	if r := h.Ask("GET", "/v1/domains/"+d.ID+"/keys/nope", ""); r.Code != http.StatusNotFound {
		t.Errorf("an unknown key: %d", r.Code)
	}
}

func TestSignersAreNotedAndAnEmergencyNamesThoseOnTheOldKey(t *testing.T) {
	h := newHouse(t)
	d := h.Live("acme", "send.customer.example")
	if r := h.As("signer", "GET", "/v1/dkim/send.customer.example", ""); r.Code != http.StatusOK {
		t.Fatalf("%d %s", r.Code, r.Body)
	}
	if len(h.Handed) != 1 || !strings.HasPrefix(h.Handed[0], d.ID+"/1 to ") || !strings.HasSuffix(h.Handed[0], " at 192.0.2.1") {
		t.Errorf("handed out: %q", h.Handed)
	}
	h.Uses = map[uint32]keyusage.KeyUse{1: {Missing: []string{"node-2"}, Signers: []keyusage.SignerSeen{{Signer: kumo, At: h.At - 60}, {Signer: keyusage.Signer{Token: "gone"}, At: h.At - 10*86400}}}}
	h.Confirm(d.ID)
	e := h.Rotate(d.ID, `{"emergency":true,"reason":"leaked"}`).Emergency
	if !slices.Equal(e.SignersOnOld, []api.Signer{{Token: "kumo", Address: "192.0.2.7"}}) || strings.Join(e.SilentNodes, " ") != "node-2" || e.OldBecomes != "revoke_when_switched" {
		t.Errorf("%+v", e)
	}
	if e.ExposureEndsAt == nil || e.ExposureEndsAt.Unix() != h.At+600+3600 || !strings.Contains(e.MailAtRisk, "emergency_wait") {
		t.Errorf("exposed until %v, at risk: %s", e.ExposureEndsAt, e.MailAtRisk)
	}
}

func TestWaitingKeysAreSeenPerKeyAndInTheMetrics(t *testing.T) {
	h := newHouse(t)
	d := h.Live("acme", "send.customer.example")
	id, _ := state.ParseID(d.ID)
	h.Uses = map[uint32]keyusage.KeyUse{2: {}}
	h.Waits = []leader.PropagationWait{{Domain: id, Key: 2, Node: "node-3", Since: h.At - 90, Why: "it cannot be asked"}}
	shown := servertest.Read[api.Domain](h, h.Must(http.StatusOK, "GET", "/v1/domains/"+d.ID, ""))
	for _, k := range shown.Keys {
		want := 0
		if k.Stage == "standby" {
			want = 1
		}
		if len(k.Waiting) != want || want == 1 && (k.Waiting[0].Node != "node-3" || k.Waiting[0].Since.Unix() != h.At-90) {
			t.Errorf("%s %s waits for %+v", k.Stage, k.Selector, k.Waiting)
		}
	}
	if p := h.keyPage(d.ID, servertest.Stages(d)["standby"][0]); len(p.Waiting) != 1 || p.Waiting[0].Why != "it cannot be asked" {
		t.Errorf("%+v", p.Waiting)
	}
	if a := h.As("tenant:acme", "GET", "/v1/domains/"+d.ID, ""); strings.Contains(a.Body.String(), "cannot be asked") || !strings.Contains(a.Body.String(), "does not answer the key yet") {
		t.Errorf("a tenant reads why: %s", a.Body)
	}
	text := h.Ask("GET", "/metrics", "").Body.String()
	for _, want := range []string{"authd_propagation_oldest_seconds 90"} {
		if !strings.Contains(text, want) {
			t.Errorf("metrics lack %s", want)
		}
	}
}

// TestOldKeyAfterAnEmergencySaysWhatItsRevocationWaitsFor, in the list and on its page.
func TestOldKeyAfterAnEmergencySaysWhatItsRevocationWaitsFor(t *testing.T) {
	h := newHouse(t)
	d := h.Live("acme", "send.customer.example")
	old := servertest.Stages(d)["active"][0]
	h.Confirm(d.ID)
	h.Uses = map[uint32]keyusage.KeyUse{1: {
		Missing: []string{"node-2"}, Unsure: true,
		Signers: []keyusage.SignerSeen{{Signer: kumo, At: h.At - 60}, {Signer: keyusage.SignerAt("kumo", netip.MustParseAddr("192.0.2.8")), At: h.At - 60, Later: h.At}},
	}}
	h.Rotate(d.ID, `{"emergency":true,"reason":"leaked"}`)
	shown := servertest.Read[api.Domain](h, h.Must(http.StatusOK, "GET", "/v1/domains/"+d.ID, ""))
	for _, k := range append(shown.Keys, h.keyPage(d.ID, old).Key) {
		if k.Selector != old {
			continue
		}
		if k.Next != "revoke" || k.DueAt == nil || k.DueAt.Unix() != h.At+600 {
			t.Errorf("next %s at %v, want it revoked ten minutes after the switch at the latest", k.Next, k.DueAt)
		}
		if len(k.Waiting) != 3 || k.Waiting[0].Node != "node-2" || k.Waiting[1].Signer == nil || k.Waiting[1].Signer.String() != "kumo at 192.0.2.7" || !strings.Contains(k.Waiting[2].Why, "lost count") {
			t.Errorf("it waits for %+v", k.Waiting)
		}
	}
}
