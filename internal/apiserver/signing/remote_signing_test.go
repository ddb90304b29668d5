package signing_test

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/state/accounts"
)

// A mail server with a remote-signing token can have messages signed, but cannot obtain a private
// key by any route.
func TestNodesSignForMailServersWithoutKeys(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "customer.example")
	other := env.AddDelegatedDomain("globex", "send.other.example")
	signerToken := env.Tokens["signer"]
	env.Tokens["keyless"] = env.AddToken(accounts.AccessToken{
		Role:              accounts.RoleSigner,
		Tenant:            "acme",
		RemoteSigningOnly: true,
	})
	env.Tokens["signer"] = signerToken
	for _, path := range []string{"/v1/dkim/customer.example", "/v1/dkim/customer.example?tenant=acme"} {
		for range 2 {
			// The second reply could come from the cache.
			resp := env.DoAs("keyless", "GET", path, "")
			if resp.Code != http.StatusOK {
				t.Errorf("GET %s = %d %s, want 200", path, resp.Code, resp.Body)
			}
			if strings.Contains(resp.Body.String(), "PRIVATE") {
				t.Errorf("GET %s = %d %s, want no private key", path, resp.Code, resp.Body)
			}
			if !strings.Contains(resp.Body.String(), d.Keys[0].Selector) {
				t.Errorf("GET %s = %d %s, want the selector", path, resp.Code, resp.Body)
			}
		}
	}
	if strings.Contains(env.LogBuffer.String(), "private key delivered") {
		t.Errorf("log = %s, want no delivery", env.LogBuffer)
	}

	env.RunKeyJobs()
	fingerprint := func(d api.Domain, slot int) string {
		return env.StoredDomain(d.ID).Rings[0].Slots[slot].Key.Fingerprint()
	}
	digest := sha256.Sum256([]byte("a message"))
	signReq := api.SignRequest{
		FromDomain:    "customer.example",
		SigningDomain: d.Name,
		Fingerprint:   fingerprint(d, 0),
		Digest:        digest[:],
	}
	sign := func(token string, change func(*api.SignRequest)) servertest.Response {
		q := signReq
		change(&q)
		return env.DoAs(token, "POST", "/v1/signatures", servertest.MustJSON(t, q))
	}
	unchanged := func(*api.SignRequest) {}
	resp := sign("keyless", unchanged)
	var out api.SignResponse
	if err := json.Unmarshal(resp.Body.Bytes(), &out); err != nil || resp.Code != http.StatusOK {
		t.Fatalf("POST /v1/signatures = %d %s (decode error: %v), want 200 with a signature", resp.Code, resp.Body, err)
	}
	document := servertest.Decode[api.VaultSigningReply](env,
		env.DoAs("keyless", "GET", "/v1/dkim/customer.example", ""))
	public, err := base64.StdEncoding.DecodeString(document.Data.Selectors[0].PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.ParsePKIXPublicKey(public)
	if err != nil {
		t.Fatal(err)
	}
	if err := rsa.VerifyPKCS1v15(key.(*rsa.PublicKey), crypto.SHA256, digest[:], out.Signature); err != nil {
		t.Errorf("VerifyPKCS1v15: %v", err)
	}

	for name, c := range map[string]struct {
		token  string
		change func(*api.SignRequest)
		want   int
	}{
		"another tenant's key": {"keyless", func(q *api.SignRequest) {
			q.FromDomain = other.Name
			q.SigningDomain = other.Name
			q.Fingerprint = fingerprint(other, 0)
		}, http.StatusConflict},
		"another tenant's selector": {"keyless", func(q *api.SignRequest) { q.SigningDomain, q.Fingerprint = other.Name, fingerprint(other, 0) }, http.StatusConflict},
		"a standby key": {"keyless",
			func(q *api.SignRequest) { q.Fingerprint = fingerprint(d, 1) }, http.StatusConflict},
		"no such key": {"keyless", func(q *api.SignRequest) { q.Fingerprint = "x" }, http.StatusConflict},
		"a whole message": {"keyless",
			func(q *api.SignRequest) { q.Digest = []byte("From: a@customer.example") }, http.StatusUnprocessableEntity},
		"an invalid domain": {"keyless",
			func(q *api.SignRequest) { q.FromDomain = "a b" }, http.StatusUnprocessableEntity},
		"a token that reads keys": {"signer", unchanged, http.StatusForbidden},
		"an application":          {"app", unchanged, http.StatusForbidden},
	} {
		if resp := sign(c.token, c.change); resp.Code != c.want {
			t.Errorf("%s: POST /v1/signatures = %d %s, want %d", name, resp.Code, resp.Body, c.want)
		}
	}
	env.Lag = 9 * time.Second
	if resp := sign("keyless", unchanged); resp.Code != http.StatusOK {
		t.Errorf("signing with a lag of 9s = %d %s, want 200", resp.Code, resp.Body)
	}
	env.Lag = 11 * time.Second
	if resp := sign("keyless", unchanged); resp.Code != http.StatusServiceUnavailable {
		t.Errorf("signing with a lag of 11s = %d %s, want 503", resp.Code, resp.Body)
	}
	env.Lag = 0
	limited := env.AddToken(accounts.AccessToken{
		Role:                   accounts.RoleSigner,
		Tenant:                 "acme",
		RemoteSigningOnly:      true,
		MaxSignaturesPerMinute: 2,
	})
	env.Tokens["limited"] = limited
	env.Tokens["signer"] = signerToken
	for i, want := range []int{http.StatusOK, http.StatusOK, http.StatusTooManyRequests} {
		if resp := sign("limited", unchanged); resp.Code != want {
			t.Errorf("signature %d of this minute = %d %s, want %d", i+1, resp.Code, resp.Body, want)
		}
	}
	env.SetTime(env.Now.Add(time.Minute))
	if resp := sign("limited", unchanged); resp.Code != http.StatusOK {
		t.Errorf("signing in the next minute = %d %s, want 200", resp.Code, resp.Body)
	}

	// A message that was under way during a rotation is still signed.
	env.rotate(d)
	for age, want := range map[time.Duration]int{
		9 * time.Minute:  http.StatusOK,
		11 * time.Minute: http.StatusConflict,
	} {
		env.SetTime(time.Unix(env.State().Time(), 0).Add(age))
		if resp := sign("keyless", unchanged); resp.Code != want {
			t.Errorf("signing %s after a rotation = %d %s, want %d", age, resp.Code, resp.Body, want)
		}
	}

	// An attacker cannot outlast a revocation by delaying the request body.
	revoke := func() {
		env.MustDo(http.StatusNoContent, "DELETE",
			"/v1/tokens/"+servertest.Decode[api.Token](env, env.DoAs("keyless", "GET", "/v1/tokens/self", "")).ID, "")
	}
	slowReq := servertest.NewRequest("POST", "/v1/signatures", "")
	slowReq.Header.Set("Authorization", "Bearer "+env.Tokens["keyless"])
	slowReq.Header.Set("Content-Type", "application/json")
	slowReq.Body = io.NopCloser(io.MultiReader(callbackReader(revoke),
		strings.NewReader(servertest.MustJSON(t, signReq))))
	if resp := env.Send(slowReq); resp.Code != http.StatusUnauthorized {
		t.Errorf("signing with a token revoked during the request = %d %s, want 401", resp.Code, resp.Body)
	}
	if resp := sign("keyless", unchanged); resp.Code != http.StatusUnauthorized {
		t.Errorf("signing with a revoked token = %d %s, want 401", resp.Code, resp.Body)
	}
}

// A key that has just retired still signs the messages that are under way. A stolen one must not,
// because it leaves DNS within minutes.
func TestNodesRefuseStolenKeyThatJustRetired(t *testing.T) {
	for _, tt := range []struct {
		name                string
		isRotated, isStolen bool
		want                int
	}{
		{"rotation", true, false, http.StatusOK},
		{"theft", false, true, http.StatusConflict},
		{"rotation, then theft", true, true, http.StatusConflict},
	} {
		env := newTestEnv(t)
		d := env.AddDelegatedDomain("acme", "customer.example")
		env.Tokens["keyless"] = env.AddToken(accounts.AccessToken{
			Role:              accounts.RoleSigner,
			Tenant:            "acme",
			RemoteSigningOnly: true,
		})
		env.RunKeyJobs()
		env.AdvanceTime(2 * time.Hour) // the standby key becomes ready
		if tt.isRotated {
			env.rotate(d)
		}
		if tt.isStolen {
			env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"stolen"}`)
			env.RunKeyJobs()
		}
		first := env.StoredDomain(d.ID).Rings[0].Slots[0]
		if first.Stage != keys.Retired {
			t.Fatalf("%s: the first key is %v, want retired", tt.name, first.Stage)
		}
		env.SetTime(time.Unix(env.State().Time(), 0))
		resp := env.DoAs("keyless", "POST", "/v1/signatures", servertest.MustJSON(t, api.SignRequest{
			FromDomain:    d.Name,
			SigningDomain: d.Name,
			Fingerprint:   first.Key.Fingerprint(),
			Digest:        make([]byte, sha256.Size),
		}))
		if resp.Code != tt.want {
			t.Errorf("%s: POST /v1/signatures = %d %s, want %d", tt.name, resp.Code, resp.Body, tt.want)
		}
	}
}

// A callbackReader is an empty reader that calls the function when it is read.
type callbackReader func()

func (r callbackReader) Read([]byte) (int, error) {
	r()
	return 0, io.EOF
}
