package signing_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
)

// feedReader is a program that follows the feed as docs/signing.md says.
type feedReader struct {
	*house
	token    string
	after    string
	known    map[string]api.FromDomainKeys // by tenant and From: domain
	complete bool
}

func (h *house) feedReader(access accounts.AccessToken) *feedReader {
	h.Helper()
	return &feedReader{house: h, token: h.AddToken(access), known: map[string]api.FromDomainKeys{}}
}

// read reads one part, and waits for nothing.
func (f *feedReader) read(limit int) api.SigningChanges {
	f.Helper()
	a := f.asked(f.after, fmt.Sprintf("wait=0&limit=%d", limit))
	if a.Code != http.StatusOK {
		f.Fatalf("%d %s", a.Code, a.Body)
	}
	part := servertest.Decode[api.SigningChanges](f.house, a)
	if part.First {
		f.known = map[string]api.FromDomainKeys{}
	}
	for _, i := range part.Items {
		f.known[i.Tenant+" "+i.From] = i
		if len(i.Selectors) == 0 && i.NoKey == "" {
			delete(f.known, i.Tenant+" "+i.From)
		}
	}
	f.after, f.complete = part.Next, part.Complete
	return part
}

func (f *feedReader) asked(after, query string) servertest.Response {
	f.Helper()
	r := servertest.NewRequest("GET", signing.FeedPath+"?"+query+"&after="+url.QueryEscape(after), "")
	r.Header.Set("Authorization", "Bearer "+f.token)
	return f.Send(r)
}

const (
	otherSigns    = "mail.other.example: mail.other.example"
	customerSigns = "send.customer.example: send.customer.example"
)

// catchUp reads until there is nothing new, and gives what signs: "tenant from: domain domain". In a house, each domain signs
// for the registered name above it too; that is checked here.
func (f *feedReader) catchUp() (signed []string) {
	f.Helper()
	for parts := 0; ; parts++ {
		before := f.after
		if part := f.read(1); part.Next == before {
			break
		}
		if parts > 1000 {
			f.Fatal("the feed never ends")
		}
	}
	for _, key := range slices.Sorted(maps.Keys(f.known)) {
		if f.known[key].NoKey != "" {
			continue
		}
		text := strings.TrimSpace(key) + ":"
		for _, s := range f.known[key].Selectors {
			text += " " + s.Domain
		}
		if strings.Count(f.known[key].From, ".") > 1 {
			signed = append(signed, text)
		} else if below := f.known[f.known[key].Tenant+" "+f.known[key].Domain]; !slices.Equal(below.Selectors, f.known[key].Selectors) {
			f.Errorf("%s, and below it signs %+v", text, below)
		}
	}
	return signed
}

func (f *feedReader) want(when string, want ...string) {
	f.Helper()
	if got := f.catchUp(); !slices.Equal(got, want) || !f.complete {
		f.Errorf("%s: %q, want %q", when, got, want)
	}
}

// What a program knows that follows is what the documents with the keys say, after whatever happens.
func TestFollowersKnowWhatSigns(t *testing.T) {
	h := newHouse(t)
	acme := h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("globex", "mail.other.example")
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	f.want("the first list", otherSigns, customerSigns)

	h.AddDelegatedDomain("acme", "news.third.example")
	f.want("a new domain", otherSigns, "news.third.example: news.third.example", customerSigns)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	f.want("a tenant is suspended", otherSigns)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)
	f.want("it is not any more", otherSigns, "news.third.example: news.third.example", customerSigns)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"also_signs":"mail.other.example","dkim":{"algorithms":["rsa2048"],"period":"2160h"}}`)
	f.want("the platform signs too", otherSigns, "news.third.example: news.third.example mail.other.example", customerSigns+" mail.other.example")
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/news.third.example", "")
	f.want("a domain leaves", otherSigns, customerSigns+" mail.other.example")

	old := f.known[" send.customer.example"].Selectors[0].Selector
	h.ConfirmStandbys(acme.ID)
	h.AdvanceTime(24 * time.Hour)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+acme.ID+"/rotate", "{}")
	f.catchUp()
	now := f.known[" send.customer.example"].Selectors[0].Selector
	if doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", "")); now == old || doc.Data.Selector != now {
		t.Errorf("after a rotation %s signs, the feed says %s, before it was %s", doc.Data.Selector, now, old)
	}
}

// A mail vendor may go on with the key before only after a planned rotation, also hours later.
func TestVendorsNeverGoOnWithAStolenKey(t *testing.T) {
	for body, may := range map[string]bool{
		`{}`: true,
		`{"emergency":true,"reason":"stolen","old":"retire"}`:                       false,
		`{"emergency":true,"reason":"stolen","old":"revoke_when_switched"}`:         false,
		`{"emergency":true,"reason":"stolen","old":"retire","compromised":"store"}`: false,
	} {
		for _, mode := range []string{"cname", "delegated"} {
			t.Run(mode+" "+body, func(t *testing.T) {
				h := newHouse(t)
				d := h.AddDomain("acme", "send.customer.example", mode)
				f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
				h.ConfirmStandbys(d.ID)
				h.AdvanceTime(24 * time.Hour)
				old := servertest.SelectorsByStage(d)["active"][0]
				f.catchUp()
				sum := f.known[" send.customer.example"].Selectors[0].Checksum
				if doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", "")).Data; api.KeyChecksum(doc.Selectors[0].PublicKey) != sum {
					t.Errorf("the feed says the sum %s of %+v", sum, doc.Selectors[0])
				}
				h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body)
				if strings.Contains(body, "store") {
					h.PublishStandby(d.ID)
					h.ConfirmStandbys(d.ID)
					h.AdvanceTime(24 * time.Hour)
					h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body)
				}
				for range 2 {
					f.catchUp()
					fed := f.known[" send.customer.example"]
					doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", "")).Data
					if doc.Selector == old || fed.Selectors[0].Selector != doc.Selector {
						t.Fatalf("%s signs, the feed says %+v, before it was %s", doc.Selector, fed.Selectors, old)
					}
					if listed := slices.Equal(doc.Replaced, []string{sum}); listed != may || !slices.Equal(doc.Replaced, fed.Replaced) {
						t.Errorf("a vendor may go on with %v, and with %v says the feed; the old key is %s", doc.Replaced, fed.Replaced, sum)
					}
					h.AdvanceTime(8 * time.Hour)
				}
				h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"emergency":true,"reason":"stolen too","old":"retire","from":"`+old+`"}`)
				if f.catchUp(); len(f.known[" send.customer.example"].Replaced) > 0 {
					t.Error("a vendor may go on with a key that was stolen after its replacement")
				}
			})
		}
	}
}

// Anybody may claim the name of the domain that signs all mail. That does not have all mail servers list all domains again.
func TestAClaimOfThePlatformsNameBeginsNoList(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("globex", "mail.other.example")
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"also_signs":"mail.other.example","dkim":{"algorithms":["rsa2048"],"period":"2160h"}}`)
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	f.catchUp()
	h.SetVerification(true)
	claim := h.AddDomain("acme", "mail.other.example", "cname")
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+claim.ID, `{"labels":{"a":"b"}}`)
	if part := f.read(1000); strings.Contains(part.Next, signing.WalkEvent) {
		t.Errorf("after a stranger's change, a list begins: %+v", part)
	}
	f.want("nothing has changed", otherSigns, customerSigns+" mail.other.example")
}

// A domain that signs for the name above it too is told with both names, and both are told when it ends.
func TestFollowersKnowTheNamesAboveADomain(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	d := h.AddDomain("acme", "send.customer.example", "delegated")
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme"})
	f.want("nothing was found")
	finds := func(status state.RecordStatus, elsewhere bool) {
		t.Helper()
		id, err := state.ParseID(d.ID)
		if err != nil {
			t.Fatal(err)
		}
		note := state.RecordDNSCheck{ID: id, Records: []state.ObservedRecord{{Status: status, ProvesOwnership: status == state.StatusFound}}, ScopeLabels: 2, PointsToOtherTenant: elsewhere}
		if results, _, err := h.Propose(context.Background(), cluster.Actor{ID: "test"}, note); err != nil || results[0].Rejection != nil {
			t.Fatal(err, results)
		}
	}
	finds(state.StatusFound, false)
	f.want("verified", customerSigns)
	if _, above := f.known[" customer.example"]; !above || len(f.known) != 2 {
		t.Errorf("verified: %+v", f.known)
	}
	finds(state.StatusMissing, false)
	finds(state.StatusMissing, true)
	f.want("lost")
	f.wantNoKey("lost", map[string]string{"send.customer.example": "delay", "customer.example": "delay"})
}

// wantNoKey checks what a program that follows does with mail From: names that have an item and no key.
func (f *feedReader) wantNoKey(when string, want map[string]string) {
	f.Helper()
	f.catchUp()
	got := map[string]string{}
	for _, i := range f.known {
		if i.NoKey != "" {
			got[i.From] = i.NoKey
		}
	}
	if !maps.Equal(got, want) {
		f.Errorf("%s: %v, want %v", when, got, want)
	}
}

// Programs that write files for mail servers learn from the feed which mail waits, and which mail nobody may sign although a
// name above it signs.
func TestFollowersKnowWhatToDoWithoutAKey(t *testing.T) {
	h := newHouse(t)
	h.AddDomain("globex", "parent.example.test", "cname")
	h.AddDomain("acme", "team.parent.example.test", "cname")
	h.SetVerification(true)
	h.AddDomain("globex", "send.new.example", "delegated")
	early := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	waiting := map[string]string{"send.new.example": "delay", "new.example": "delay"}
	early.wantNoKey("the first list", waiting)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	late := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	bulk := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"both"}, EnforcesFrom: true})
	silenced := maps.Clone(waiting)
	silenced["team.parent.example.test"] = "refuse"
	early.wantNoKey("suspended", silenced)
	late.wantNoKey("the first list after that", silenced)
	bulk.wantNoKey("of another pool", map[string]string{"team.parent.example.test": "refuse"})
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)
	for _, f := range []*feedReader{early, late} {
		f.wantNoKey("resumed", waiting)
	}
	bulk.wantNoKey("of another pool, resumed", map[string]string{})
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	early.wantNoKey("the parent's tenant is suspended", map[string]string{"parent.example.test": "refuse"})
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":false}`)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/send.new.example", "")
	early.wantNoKey("the new customer left", map[string]string{})
}

// Mail servers whose requests name the tenant are told whose mail each From: domain is for, and nobody is told of
// what is not theirs.
func TestFollowersAreToldOfTheirOwnDomainsAlone(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("globex", "mail.other.example")
	all := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner})
	acme := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme"})
	globex := h.feedReader(accounts.AccessToken{Scope: "tenant:globex"})
	bulk := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"both"}, EnforcesFrom: true})
	all.want("all", "acme "+customerSigns, "globex "+otherSigns)
	acme.want("one tenant", customerSigns)
	globex.want("a tenant's own token", otherSigns)
	bulk.want("another pool")

	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/mail.other.example", `{"pool":"both"}`)
	if part := acme.read(10); len(part.Items) > 0 {
		t.Errorf("acme is told of %+v", part.Items)
	}
	bulk.want("a domain came into the pool", otherSigns)
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"tenant":"globex"}`)
	all.want("moved", "globex "+otherSigns, "globex "+customerSigns)
	acme.want("moved away")
	globex.want("moved here", otherSigns, customerSigns)
}

func TestAFollowerWaitsForNews(t *testing.T) {
	h := newHouse(t)
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	f.want("nothing")
	h.OnWaitApplied = func() {
		h.OnWaitApplied = nil
		h.AddDelegatedDomain("acme", "send.customer.example")
	}
	if part := servertest.Decode[api.SigningChanges](h, f.asked(f.after, "wait=20")); len(part.Items) != 2 || part.Items[0].From != "send.customer.example" {
		t.Errorf("%+v", part)
	}
	time.AfterFunc(10*time.Millisecond, h.Handler.CloseStreams)
	if a := f.asked(f.after, "wait=20"); a.Code != http.StatusOK {
		t.Errorf("when the node stops: %d %s", a.Code, a.Body)
	}
}

// A place that this history does not have is never taken for one that it has.
func TestAPlaceInTheFeedThatIsGone(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	f.catchUp()
	number, hash, _ := strings.Cut(f.after, ".")
	other := strings.Map(func(r rune) rune { return map[bool]rune{true: '1', false: '0'}[r == '0'] }, hash)
	for after, status := range map[string]int{
		number + "." + other:             http.StatusGone,
		"1." + hash:                      http.StatusGone,
		"x":                              http.StatusGone,
		number:                           http.StatusGone,
		"0" + f.after:                    http.StatusGone,
		f.after + ".list":                http.StatusGone,
		f.after + ".all." + h.domainID(): http.StatusGone,
		f.after + ".list.x":              http.StatusGone,
	} {
		if a := f.asked(after, "wait=0"); a.Code != status || a.Problem.Field != "after" {
			t.Errorf("%s: %d %s, want %d", after, a.Code, a.Body, status)
		}
	}
	var image strings.Builder
	if err := h.State().WriteSnapshot(&image); err != nil {
		t.Fatal(err)
	}
	if _, err := h.Restore(context.Background(), cluster.Actor{ID: "test"}, strings.NewReader(image.String()), cluster.RestoreOptions{}); err != nil {
		t.Fatal(err)
	}
	if a := f.asked(f.after, "wait=0"); a.Code != http.StatusGone {
		t.Errorf("after a restore: %d %s", a.Code, a.Body)
	}

	c, err := api.NewClient(api.Config{Nodes: []string{"http://127.0.0.1"}, Token: f.token, Transport: h.Handler.InProcessTransport("192.0.2.1:1")})
	if err != nil {
		t.Fatal(err)
	}
	for part, err := range c.FollowSigningChanges(t.Context(), f.after) {
		if err != nil || !part.First || !part.Complete || len(part.Items) != 2 {
			t.Errorf("the client begins anew: %+v %v", part, err)
		}
		break
	}
}

func (h *house) domainID() string {
	for d := range h.State().Domains(state.ID{}) {
		return d.ID.String()
	}
	return ""
}
