package signing_test

import (
	"net/http"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// The test also checks that a cached key is not served once it may no longer sign.
func TestKeyIsDecryptedOnce(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	get := func() api.VaultSigningReply {
		t.Helper()
		return servertest.Decode[api.VaultSigningReply](env,
			env.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", ""))
	}
	first := get()
	for range 2 {
		again := get()
		if again.Data.PrivateKey != first.Data.PrivateKey || again.Data.Selectors[0] != first.Data.Selectors[0] {
			t.Error("cached key differs from the first reply")
		}
	}
	if env.NumKeyOpens != 1 {
		t.Errorf("got %d decryptions, want 1", env.NumKeyOpens)
	}

	env.rotate(d)
	if after := get(); after.Data.PrivateKey == first.Data.PrivateKey || env.NumKeyOpens != 2 {
		t.Errorf("after rotation: old key served = %t with %d decryptions, want false with 2",
			after.Data.PrivateKey == first.Data.PrivateKey, env.NumKeyOpens)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	if resp := env.Do("GET", "/v1/dkim/send.customer.example", ""); resp.Code != http.StatusNotFound {
		t.Errorf("GET of a suspended tenant's key = %d, want 404", resp.Code)
	}
}
