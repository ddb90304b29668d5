package signing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/auditlog"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
)

// vaultDoc is what the clients read: vaultrs (KumoMTA) fails on a missing member,
// so that the test decodes into pointers.
type vaultDoc struct {
	RequestID     *string `json:"request_id"`
	LeaseID       *string `json:"lease_id"`
	LeaseDuration *int    `json:"lease_duration"`
	Renewable     *bool   `json:"renewable"`
	Data          struct {
		Stage string `json:"stage"`
	} `json:"data"`
	Errors []string `json:"errors"`
}

// vault asks as Vault's clients do: the token in their header.
func (h *house) vault(method, path string) (int, vaultDoc) {
	h.Helper()
	r := servertest.NewRequest(method, path, "")
	r.Header.Set("X-Vault-Token", h.Tokens["signer"])
	r.Header.Set("X-Vault-Request", "true")
	a := h.Send(r)
	var doc vaultDoc
	if err := json.Unmarshal(a.Body.Bytes(), &doc); err != nil {
		h.Fatalf("%s %s: %s: %v", method, path, a.Body, err)
	}
	return a.Code, doc
}

func TestKVVersion1HasEveryMemberThatClientsNeed(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	first := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", "")).Data
	ids := map[string]bool{}
	for _, path := range []string{"/v1/dkim/send.customer.example", "/v1/dkim/send.customer.example/" + first.Selector, "/v1/dkim//send.customer.example/" + first.Selector} {
		r := servertest.NewRequest("GET", path, "")
		r.Header.Set("X-Vault-Token", h.Tokens["signer"])
		a := h.Send(r)
		var doc struct {
			RequestID     *string `json:"request_id"`
			LeaseID       *string `json:"lease_id"`
			LeaseDuration *int    `json:"lease_duration"`
			Renewable     *bool   `json:"renewable"`
			Data          struct{ Key, Selector string }
		}
		if err := json.Unmarshal(a.Body.Bytes(), &doc); err != nil || a.Code != http.StatusOK {
			t.Fatalf("%s: %d, %v", path, a.Code, err)
		}
		if doc.RequestID == nil || len(*doc.RequestID) != 36 || ids[*doc.RequestID] || doc.LeaseID == nil || doc.LeaseDuration == nil || doc.Renewable == nil {
			t.Fatalf("%s: a member is missing, or the request ID is not new: %s", path, a.Body)
		}
		ids[*doc.RequestID] = true
		if doc.Data.Key != string(first.Key) || doc.Data.Selector != first.Selector {
			t.Errorf("%s: another key", path)
		}
	}
}

// TestVaultErrorsHaveVaultsShape: never 5xx for what is not there.
func TestVaultErrorsHaveVaultsShape(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	standby := servertest.SelectorsByStage(d)["standby"][0]
	for path, want := range map[string]int{
		"/v1/dkim/nobody.example": 404, "/v1/dkim/No_Such..name": 404, "/v1/dkim/nobody.example/s1": 404,
		"/v1/dkim/send.customer.example/nope":       404,
		"/v1/dkim/send.customer.example/" + standby: 404, // it does not sign yet
		"/v1/dkim/send.customer.example/a/b":        404,
	} {
		status, doc := h.vault("GET", path)
		if status != want || doc.Errors == nil {
			t.Errorf("%s: %d %v, want %d", path, status, doc.Errors, want)
		}
	}
	if status, doc := h.vault("PUT", "/v1/dkim/send.customer.example"); status != http.StatusMethodNotAllowed || len(doc.Errors) != 1 {
		t.Errorf("a write: %d %v", status, doc.Errors)
	}
	r := servertest.NewRequest("GET", "/v1/dkim/send.customer.example", "")
	r.Header.Set("X-Vault-Token", "s.wrong")
	if a := h.Send(r); a.Code != http.StatusForbidden || !strings.Contains(a.Body.String(), `{"errors":["permission denied"]}`) {
		t.Errorf("another's token: %d %s", a.Code, a.Body)
	}
	if a := h.As("read", "GET", "/v1/dkim/send.customer.example", ""); a.Code != http.StatusForbidden || !strings.Contains(a.Body.String(), `"errors":[`) {
		t.Errorf("a scope that may not: %d %s", a.Code, a.Body)
	}
}

// TestSelectorDocumentLastsAMomentLongerThanTheSelector: a signer that learnt the
// selector just before a rotation may still fetch its key, and no later.
func TestSelectorDocumentLastsAMomentLongerThanTheSelector(t *testing.T) {
	h := newHouse(t)
	h.AddDomain("acme", "customer.example", "cname")
	h.ConfirmStandbys(h.AddDomain("globex", "customer.test", "cname").ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/customer.test/rotate", "")
	for _, c := range []struct {
		after  int64
		status int
	}{{0, 200}, {14 * 60, 200}, {15 * 60, 404}} {
		h.SetTime(time.Unix(h.ClusterTime+c.after, 0))
		status, doc := h.vault("GET", "/v1/dkim/customer.test/k1")
		if status != c.status || status == http.StatusOK && doc.Data.Stage != "retired" {
			t.Errorf("after %d s: %d %+v", c.after, status, doc.Data.Stage)
		}
	}
	id, _ := state.ParseID(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/customer.test", "")).ID)
	d, _ := h.State().Domain(id)
	if k, ok := d.Ring().ActiveKey(keys.RSA2048); !ok || k.Selector != "k2" {
		t.Errorf("%+v", k)
	}
	if status, _ := h.vault("GET", "/v1/dkim/customer.test/k2"); status != http.StatusOK {
		t.Errorf("the active one: %d", status)
	}
}

// TestEveryReleaseIsNotedBeforeItLeaves: whatever the path, who read which key is
// told once a key; where that cannot be written no key leaves.
func TestEveryReleaseIsNotedBeforeItLeaves(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"both.example","mode":"cname","names":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`)
	paths := map[string]int{"/v1/dkim/both.example": 2, "/v1/dkim/both.example/k1": 1, "/v1/dkim/both.example/k-ed1": 1}
	for path, keys := range paths {
		h.KeyReads = nil
		if status, _ := h.vault("GET", path); status != http.StatusOK || len(h.KeyReads) != keys {
			t.Errorf("%s: %d, %d noted", path, status, len(h.KeyReads))
		}
		for _, r := range h.KeyReads {
			if r.Token == "" || r.Source == "" || r.Domain != "both.example." || r.Selector == "" || r.Key == 0 || len(r.DomainID) != 26 {
				t.Errorf("%s: %+v", path, r)
			}
		}
	}
	for _, path := range []string{"/v1/dkim/both.example/k2", "/v1/dkim/both.example/nope"} {
		h.KeyReads = nil
		h.vault("GET", path)
		if len(h.KeyReads) > 0 {
			t.Errorf("%s: noted %+v", path, h.KeyReads)
		}
	}
	h.KeyReadErr = fmt.Errorf("%w: no space left on device", auditlog.ErrKeyAccessLog)
	for path := range paths {
		r := servertest.NewRequest("GET", path, "")
		r.Header.Set("X-Vault-Token", h.Tokens["signer"])
		a := h.Send(r)
		if a.Code != http.StatusServiceUnavailable || a.Header().Get("Retry-After") == "" || !strings.Contains(a.Body.String(), "ask another node") || strings.Contains(a.Body.String(), "PRIVATE") {
			t.Errorf("%s: %d %s", path, a.Code, a.Body)
		}
	}
}

// A cluster without zones may be about to get its backup. So mail waits, and does not leave without a signature.
func TestMailWaitsForABackup(t *testing.T) {
	h := newHouse(t)
	for _, p := range servertest.Decode[api.PoolList](h, h.MustDo(http.StatusOK, "GET", "/v1/pools", "")).Items {
		h.MustDo(http.StatusNoContent, "DELETE", "/v1/pools/"+p.ID, "")
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/zones/p-dns.test", "")
	if a := h.As("signer", "GET", "/v1/dkim/customer.example", ""); a.Code != http.StatusServiceUnavailable || a.Header().Get("Retry-After") == "" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}
