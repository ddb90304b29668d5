package signing_test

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
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
	"authd/internal/leader"
)

func TestKeyUsageReportIsRecorded(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.AddDelegatedDomain("globex", "mail.other.example")
	token := env.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme"})
	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"http://127.0.0.1"}, Token: token, SignerName: "mx-1", Transport: env.Handler.InProcessTransport("192.0.2.1:1")})
	if err != nil {
		t.Fatal(err)
	}
	keys, err := c.GetSigningKeys(t.Context(), "send.customer.example")
	if err != nil {
		t.Fatal(err)
	}
	usage, err := c.ReportKeyUsage(t.Context(), api.KeyUsageReport{Items: []api.DomainKeyUsage{
		{Domain: "send.customer.example", Selectors: []string{keys.Selector}},
		{Domain: "mail.other.example", Selectors: []string{"x"}},
		{Domain: "gone.example", Selectors: []string{}},
	}})
	if err != nil || !slices.Equal(usage.UnknownDomains, []string{"mail.other.example", "gone.example"}) {
		t.Errorf("ReportKeyUsage() = %+v, %v, want mail.other.example and gone.example unknown", usage, err)
	}
	if _, err := c.ReportKeyUsage(t.Context(), api.KeyUsageReport{Items: []api.DomainKeyUsage{{Domain: "send.customer.example", Selectors: []string{}}}}); err != nil {
		t.Error(err)
	}
	keyID := d.ID + "/1"
	for i, want := range []string{keyID + " to mx-1", keyID + " to mx-1", keyID + " dropped by mx-1"} {
		if i >= len(env.KeyUsageLog) || !strings.HasPrefix(env.KeyUsageLog[i], want) {
			t.Errorf("key usage log = %q, want prefix %q at index %d", env.KeyUsageLog, want, i)
		}
	}
}

// The list shows each mail server's last request, how current it is, and how many revoked keys it
// still uses.
func TestListSigners(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	f := env.newFeedClient(accounts.AccessToken{Scope: accounts.ScopeSigner, SignerEnforcesFromDomains: true, Note: "outbound"})
	f.read(1)
	if len(env.SyncedAtBySigner) != 1 || slices.Collect(maps.Values(env.SyncedAtBySigner))[0] != 0 {
		t.Errorf("recorded signers during the initial list = %v, want one with sync time 0", env.SyncedAtBySigner)
	}
	f.catchUp()
	syncedAt := slices.Collect(maps.Values(env.SyncedAtBySigner))[0]
	if now := env.Now.Unix(); syncedAt != now {
		t.Errorf("sync time after catching up = %d, want %d", syncedAt, now)
	}
	env.AdvanceTime(time.Hour)
	env.AddDelegatedDomain("acme", "news.customer.example")
	f.read(1)
	if again := slices.Collect(maps.Values(env.SyncedAtBySigner))[0]; again < syncedAt+3600 {
		t.Errorf("sync time after a later change = %d, want at least %d", again, syncedAt+3600)
	}

	now := env.Now.Unix()
	active := slices.Collect(maps.Keys(env.SyncedAtBySigner))[0]
	old := keyusage.Signer{TokenID: "revoked", Name: "mx-2"}
	expired := keyusage.Signer{TokenID: "x", Name: "mx-3"}
	expiredWithOldKey := keyusage.Signer{TokenID: "x", Name: "mx-4"}
	const week = 7 * 24 * 3600
	env.SignerStatuses = []keyusage.SignerStatus{
		{Signer: active, SignerActivity: keyusage.SignerActivity{LastSeenAt: now, KeyChangesSyncedAt: now - 5}}, {Signer: old, SignerActivity: keyusage.SignerActivity{LastSeenAt: now - 600}},
		{Signer: expired, SignerActivity: keyusage.SignerActivity{LastSeenAt: now - week - 1}}, {Signer: expiredWithOldKey, SignerActivity: keyusage.SignerActivity{LastSeenAt: now - week - 1}},
	}
	env.RevokedUses = []leader.RevokedKeyUse{{Signer: old, NumKeys: 3, Since: now - 300}, {Signer: expiredWithOldKey, NumKeys: 1, Since: now - 300}}
	list := servertest.Decode[api.SignerList](env, env.MustDo(http.StatusOK, "GET", "/v1/signers", ""))
	if len(list.Items) != 3 || !list.InvalidKeysKnown {
		t.Fatalf("GET /v1/signers = %+v, want 3 signers and InvalidKeysKnown", list)
	}
	first, second := list.Items[0], list.Items[1]
	if first.TokenNote != "outbound" || !first.TokenValid || first.SyncedAt.Unix() != now-5 || first.InvalidKeyCount != 0 || first.InvalidKeysSince != nil {
		t.Errorf("first signer = %+v, want the valid token outbound, synced 5s ago, with no old keys", first)
	}
	if second.Name != "mx-2" || second.TokenValid || second.SyncedAt != nil || second.InvalidKeyCount != 3 || second.InvalidKeysSince.Unix() != now-300 {
		t.Errorf("second signer = %+v, want mx-2 with an invalid token, never synced, with 3 old keys for 300s", second)
	}
	if resp := env.DoAs("signer", "GET", "/v1/signers", ""); resp.Code != http.StatusForbidden {
		t.Errorf("GET /v1/signers with a signer token = %d, want 403", resp.Code)
	}
}

func TestInvalidKeyUsageReportsAreRejected(t *testing.T) {
	env := newTestEnv(t)
	const path = "/v1/signers/mx-1/key-usage"
	tooMany := strings.TrimSuffix(strings.Repeat(`{"domain":"a.example","selectors":[]},`, 1001), ",")
	for name, c := range map[string]struct {
		path, body, field string
		status            int
	}{
		"a name with a space":    {"/v1/signers/mx%201/key-usage", `{"items":[]}`, "name", http.StatusUnprocessableEntity},
		"an invalid domain name": {path, `{"items":[{"domain":"a..b","selectors":[]}]}`, "items", http.StatusUnprocessableEntity},
		"too many domains":       {path, fmt.Sprintf(`{"items":[%s]}`, tooMany), "items", http.StatusUnprocessableEntity},
		"missing selectors":      {path, `{"items":[{"domain":"a.example"}]}`, "items[0].selectors", http.StatusUnprocessableEntity},
		"invalid JSON":           {path, `{`, "", http.StatusBadRequest},
	} {
		if resp := env.DoAs("signer", "POST", c.path, c.body); resp.Code != c.status || !strings.Contains(resp.Problem.Field, c.field) {
			t.Errorf("%s: POST = %d %s, want %d for the field %q", name, resp.Code, resp.Body, c.status, c.field)
		}
	}
	r := servertest.NewRequest("GET", signing.FeedPath+"?wait=0", "")
	r.Header.Set("Authorization", "Bearer "+env.TokensByScope["signer"])
	r.Header.Set(api.SignerHeader, "mx 1")
	if resp := env.Send(r); resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != api.SignerHeader {
		t.Errorf("GET with a space in the signer name = %d %s, want 422 for the header", resp.Code, resp.Body)
	}
}
