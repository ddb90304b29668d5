package signing_test

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/state/accounts"
)

// The log has one line for each private key that a token has found in a reply, and no other, even
// at the highest level.
func TestEachKeyDeliveryIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	env := newTestEnv(t, func(c *apiserver.Config) {
		c.Logger = slog.New(slog.NewJSONHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))
	})
	env.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"acme","from":"both.example","mode":"cname","pool":"both"}`)
	rotated := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"house"}`)
	env.AddDelegatedDomain("house", "mail.platform.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"mail.platform.example"}`)
	env.addDomainWithImportedKey("acme", "send.one.example", "default", 0)
	env.addDomainWithImportedKey("acme", "send.two.example", "default", 0) // the same key
	env.AddTenantSigners()
	env.Tokens["keyless"] = env.AddToken(accounts.AccessToken{
		Role: accounts.RoleSigner, SignerEnforcesFromDomains: true, RemoteSigningOnly: true,
	})
	env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})

	type line struct {
		Msg, Token, From, Domain, Selector, Fingerprint string
		DomainID                                        string `json:"domain_id"`
	}
	want := map[line]int{}
	fetch := func(role, path string) {
		resp := env.DoAs(role, "GET", path, "")
		if resp.Code != http.StatusOK {
			return
		}
		self := servertest.Decode[struct{ ID string }](env, env.DoAs(role, "GET", "/v1/tokens/self", ""))
		for _, k := range servertest.Decode[api.VaultSigningReply](env, resp).Data.Selectors {
			if k.PrivateKey != "" {
				id := env.DomainByName(k.Domain).ID.String()
				want[line{"private key delivered", self.ID, "192.0.2.1", k.Domain, k.Selector, k.Fingerprint, id}] = 1
			}
		}
	}
	fetchAll := func() {
		for role := range env.Tokens {
			for _, name := range []string{"both", "send.customer", "send.one", "send.two", "unknown"} {
				for _, query := range []string{"", "", "?tenant=acme", "?tenant=globex"} { // once from the cache
					fetch(role, "/v1/dkim/"+name+".example"+query)
				}
			}
		}
	}
	fetchAll()
	before := len(want)
	env.rotate(rotated)
	fetchAll()
	if before == 0 || len(want) == before {
		t.Fatalf("got %d deliveries before a rotation and %d after it, want some and more", before, len(want))
	}

	got := map[line]int{}
	for text := range strings.Lines(log.String()) {
		var l line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			t.Fatal(err)
		}
		got[l]++
	}
	if !maps.Equal(got, want) {
		t.Errorf("logged lines = %v\nwant %v", got, want)
	}
}
