package signing_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
	"authd/internal/leader"
)

func TestMailServerSaysWhichKeysItUses(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("globex", "mail.other.example")
	token := h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme"})
	c, err := api.NewClient(api.Config{Nodes: []string{"http://127.0.0.1"}, Token: token, SignerName: "mx-1", Transport: h.Handler.InProcessTransport("192.0.2.1:1")})
	if err != nil {
		t.Fatal(err)
	}
	keys, err := c.SigningKeys(t.Context(), "send.customer.example")
	if err != nil {
		t.Fatal(err)
	}
	noted, err := c.ReportKeyUsage(t.Context(), api.KeyUsageReport{Items: []api.DomainKeyUsage{
		{Domain: "send.customer.example", Selectors: []string{keys.Selector}},
		{Domain: "mail.other.example", Selectors: []string{"x"}},
		{Domain: "gone.example", Selectors: []string{}},
	}})
	if err != nil || !slices.Equal(noted.Unknown, []string{"mail.other.example", "gone.example"}) {
		t.Errorf("%+v %v", noted, err)
	}
	if _, err := c.ReportKeyUsage(t.Context(), api.KeyUsageReport{Items: []api.DomainKeyUsage{{Domain: "send.customer.example", Selectors: []string{}}}}); err != nil {
		t.Error(err)
	}
	of := d.ID + "/1"
	for i, want := range []string{of + " to mx-1", of + " to mx-1", of + " dropped by mx-1"} {
		if i >= len(h.KeyUsageLog) || !strings.HasPrefix(h.KeyUsageLog[i], want) {
			t.Errorf("noted %q, want %q at %d", h.KeyUsageLog, want, i)
		}
	}
}

// The list has each mail server with its last request, the changes that it knows, and the keys that it should not have.
func TestMailServersAreListed(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true, Note: "outbound"})
	f.read(1)
	if len(h.RecordedSigners) != 1 || slices.Collect(maps.Values(h.RecordedSigners))[0] != 0 {
		t.Errorf("before it has the first list: %v", h.RecordedSigners)
	}
	f.catchUp()
	known := slices.Collect(maps.Values(h.RecordedSigners))[0]
	if now := h.Now.Unix(); known != now {
		t.Errorf("it knows the changes until %d, and it is %d", known, now)
	}
	h.AdvanceTime(time.Hour)
	h.AddDelegatedDomain("acme", "news.customer.example")
	f.read(1)
	if again := slices.Collect(maps.Values(h.RecordedSigners))[0]; again < known+3600 {
		t.Errorf("it knew the changes until the last one, an hour after %d, and not until %d", known, again)
	}

	now := h.Now.Unix()
	one := slices.Collect(maps.Keys(h.RecordedSigners))[0]
	old, gone, long := keyusage.Signer{Token: "revoked", Name: "mx-2"}, keyusage.Signer{Token: "x", Name: "mx-3"}, keyusage.Signer{Token: "x", Name: "mx-4"}
	const week = 7 * 24 * 3600
	h.SignerStatuses = []keyusage.SignerStatus{
		{Signer: one, SignerActivity: keyusage.SignerActivity{LastSeenAt: now, SyncedAt: now - 5}}, {Signer: old, SignerActivity: keyusage.SignerActivity{LastSeenAt: now - 600}},
		{Signer: keyusage.Signer{Token: "free", Name: "mx-1", Tenant: "globex"}, SignerActivity: keyusage.SignerActivity{LastSeenAt: now}},
		{Signer: gone, SignerActivity: keyusage.SignerActivity{LastSeenAt: now - week - 1}}, {Signer: long, SignerActivity: keyusage.SignerActivity{LastSeenAt: now - week - 1}},
	}
	h.RevokedUses = []leader.RevokedKeyUse{{Signer: old, NumKeys: 3, Since: now - 300}, {Signer: long, NumKeys: 1, Since: now - 300}}
	list := servertest.Decode[api.SignerList](h, h.MustDo(http.StatusOK, "GET", "/v1/signers", ""))
	if len(list.Items) != 3 || !list.OldKeysKnown {
		t.Fatalf("%+v", list)
	}
	first, second := list.Items[0], list.Items[1]
	if first.TokenNote != "outbound" || !first.TokenValid || first.SyncedAt.Unix() != now-5 || first.OldKeys != 0 || first.OldKeysSince != nil {
		t.Errorf("%+v", first)
	}
	if second.Name != "mx-2" || second.TokenValid || second.SyncedAt != nil || second.OldKeys != 3 || second.OldKeysSince.Unix() != now-300 {
		t.Errorf("%+v", second)
	}
	if a := h.As("signer", "GET", "/v1/signers", ""); a.Code != http.StatusForbidden {
		t.Errorf("a mail server reads the list: %d", a.Code)
	}
}

func TestReportsOfMailServersThatMakeNoSense(t *testing.T) {
	h := newHouse(t)
	const path = "/v1/signers/mx-1/in-use"
	many := strings.TrimSuffix(strings.Repeat(`{"domain":"a.example","selectors":[]},`, 1001), ",")
	for what, c := range map[string]struct {
		path, body, field string
		status            int
	}{
		"a name with a space": {"/v1/signers/mx%201/in-use", `{"items":[]}`, "name", http.StatusUnprocessableEntity},
		"no domain name":      {path, `{"items":[{"domain":"a..b","selectors":[]}]}`, "items", http.StatusUnprocessableEntity},
		"too many domains":    {path, fmt.Sprintf(`{"items":[%s]}`, many), "items", http.StatusUnprocessableEntity},
		"selectors left out":  {path, `{"items":[{"domain":"a.example"}]}`, "items[0].selectors", http.StatusUnprocessableEntity},
		"no JSON":             {path, `{`, "", http.StatusBadRequest},
	} {
		if a := h.As("signer", "POST", c.path, c.body); a.Code != c.status || !strings.Contains(a.Problem.Field, c.field) {
			t.Errorf("%s: %d %s", what, a.Code, a.Body)
		}
	}
	r := servertest.NewRequest("GET", signing.FeedPath+"?wait=0", "")
	r.Header.Set("Authorization", "Bearer "+h.Tokens["signer"])
	r.Header.Set(api.SignerHeader, "mx 1")
	if a := h.Send(r); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != api.SignerHeader {
		t.Errorf("a header with a space: %d %s", a.Code, a.Body)
	}
}

// A tenant's own mail servers are told apart from the platform's, whatever they call themselves.
func TestMailServersOfATenantAreItsOwn(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	r := httptest.NewRequest("GET", "/v1/dkim/send.customer.example", nil)
	r.Header.Set("Authorization", "Bearer "+h.AddToken(accounts.AccessToken{Scope: "tenant:acme"}))
	r.Header.Set(api.SignerHeader, "mx-1")
	who, bad := request.Authenticate(h.State(), r, h.Now)
	if bad != nil || who.Signer.Name != "mx-1" || who.Signer.Tenant != "acme" {
		t.Errorf("%+v %v", who.Signer, bad)
	}
	platform := keyusage.Signer{Token: "kumo", Address: netip.MustParseAddr("10.0.0.7")}
	if shown := who.ViewSigner(platform); shown.Address != "" || shown.Token != "" {
		t.Errorf("a tenant reads %+v", shown)
	}
	if shown := who.ViewSigner(who.Signer); shown.Name != "mx-1" || shown.Token != who.ID {
		t.Errorf("a tenant's own mail server is %+v", shown)
	}
}
