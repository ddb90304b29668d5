package signing_test

import (
	"errors"
	"net/http"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// TestKeyIsOpenedOnceAndEachReleaseWrittenDown, and what may not sign any more is not given
// because it was open.
func TestKeyIsOpenedOnceAndEachReleaseWrittenDown(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	get := func() api.VaultSigningReply {
		t.Helper()
		return servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", ""))
	}
	first := get()
	for range 2 {
		if again := get(); again.Data.Key != first.Data.Key || again.Data.Selectors[0] != first.Data.Selectors[0] {
			t.Error("an open key differs")
		}
	}
	if h.NumKeyOpens != 1 || len(h.KeyReads) != 3 || len(h.KeyUsageLog) != 3 {
		t.Errorf("opened %d times, written down %d times, noted %d times", h.NumKeyOpens, len(h.KeyReads), len(h.KeyUsageLog))
	}
	h.KeyReadErr = errors.New("disk full")
	if a := h.Do("GET", "/v1/dkim/send.customer.example", ""); a.Code == http.StatusOK {
		t.Error("an open key leaves though that cannot be written down")
	}
	h.KeyReadErr = nil

	h.ConfirmStandbys(d.ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	if after := get(); after.Data.Key == first.Data.Key || h.NumKeyOpens != 2 {
		t.Errorf("after a rotation the old key is given: %t; opened %d times", after.Data.Key == first.Data.Key, h.NumKeyOpens)
	}
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/"+first.Data.Selector+"/revoke", `{"reason":"leaked"}`)
	if a := h.Do("GET", "/v1/dkim/send.customer.example/"+first.Data.Selector, ""); a.Code != http.StatusNotFound {
		t.Errorf("a revoked key is given: %d", a.Code)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	if a := h.Do("GET", "/v1/dkim/send.customer.example", ""); a.Code != http.StatusNotFound {
		t.Errorf("a suspended tenant's key is given: %d", a.Code)
	}
}
