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
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// A mail server whose keys stay on the nodes has messages signed, and gets no private key in any way.
func TestNodesSignForMailServersWithoutKeys(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	other := h.AddDelegatedDomain("globex", "send.other.example")
	reads := h.Tokens["signer"]
	h.Tokens["keyless"] = h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme", RemoteSigningOnly: true})
	h.Tokens["signer"] = reads
	for _, path := range []string{"/v1/dkim/customer.example", "/v1/dkim/" + d.Domain + "/" + d.Keys[0].Selector, "/v1/tenants/acme/dkim/customer.example"} {
		for range 2 { // the second reply is one that is kept
			if a := h.As("keyless", "GET", path, ""); a.Code != http.StatusOK || strings.Contains(a.Body.String(), "PRIVATE") || !strings.Contains(a.Body.String(), d.Keys[0].Selector) {
				t.Errorf("%s: %d %s", path, a.Code, a.Body)
			}
		}
	}
	if len(h.KeyReads) > 0 {
		t.Errorf("these keys are said to have left: %v", h.KeyReads)
	}

	digest := sha256.Sum256([]byte("a message"))
	question := api.SignRequest{From: "customer.example", Domain: d.Domain, Selector: d.Keys[0].Selector, Digest: digest[:]}
	signs := func(token string, change func(*api.SignRequest)) servertest.Response {
		q := question
		change(&q)
		return h.As(token, "POST", "/v1/signatures", servertest.MustJSON(t, q))
	}
	same := func(*api.SignRequest) {}
	a := signs("keyless", same)
	var out api.SignResponse
	if err := json.Unmarshal(a.Body.Bytes(), &out); err != nil || a.Code != http.StatusOK {
		t.Fatal(a.Code, a.Body, err)
	}
	document := servertest.Decode[api.VaultSigningReply](h, h.As("keyless", "GET", "/v1/dkim/customer.example", ""))
	public, err := base64.StdEncoding.DecodeString(document.Data.Selectors[0].PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.ParsePKIXPublicKey(public)
	if err != nil {
		t.Fatal(err)
	}
	if err := rsa.VerifyPKCS1v15(key.(*rsa.PublicKey), crypto.SHA256, digest[:], out.Signature); err != nil {
		t.Error(err)
	}

	for name, c := range map[string]struct {
		token  string
		change func(*api.SignRequest)
		want   int
	}{
		"another tenant's key": {"keyless", func(q *api.SignRequest) {
			q.From, q.Domain, q.Selector = other.Domain, other.Domain, other.Keys[0].Selector
		}, http.StatusConflict},
		"another tenant's selector": {"keyless", func(q *api.SignRequest) { q.Domain, q.Selector = other.Domain, other.Keys[0].Selector }, http.StatusConflict},
		"the next key":              {"keyless", func(q *api.SignRequest) { q.Selector = d.Keys[1].Selector }, http.StatusConflict},
		"no such key":               {"keyless", func(q *api.SignRequest) { q.Selector = "x" }, http.StatusConflict},
		"a whole message":           {"keyless", func(q *api.SignRequest) { q.Digest = []byte("From: a@customer.example") }, http.StatusUnprocessableEntity},
		"no domain":                 {"keyless", func(q *api.SignRequest) { q.From = "a b" }, http.StatusUnprocessableEntity},
		"a token that reads keys":   {"signer", same, http.StatusForbidden},
		"an application":            {"app", same, http.StatusForbidden},
	} {
		if a := signs(c.token, c.change); a.Code != c.want {
			t.Errorf("%s: %d %s", name, a.Code, a.Body)
		}
	}
	if list := servertest.Decode[api.SignatureCountList](h, h.MustDo(http.StatusOK, "GET", "/v1/tokens/any/signatures", "")); len(list.Items) != 1 || list.Items[0].Domain != d.Domain || list.Items[0].Signatures != 1 {
		t.Errorf("signed is %+v", list)
	}
	h.Lag = 9 * time.Second
	if a := signs("keyless", same); a.Code != http.StatusOK {
		t.Errorf("during an election: %d %s", a.Code, a.Body)
	}
	h.Lag = 11 * time.Second
	if a := signs("keyless", same); a.Code != http.StatusServiceUnavailable {
		t.Errorf("cut off: %d %s", a.Code, a.Body)
	}
	h.Lag = 0
	limited := h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme", RemoteSigningOnly: true, MaxSignaturesPerMinute: 2})
	h.Tokens["limited"], h.Tokens["signer"] = limited, reads
	for i, want := range []int{http.StatusOK, http.StatusOK, http.StatusTooManyRequests} {
		if a := signs("limited", same); a.Code != want {
			t.Errorf("message %d of this minute: %d %s", i+1, a.Code, a.Body)
		}
	}
	h.SetTime(h.Now.Add(time.Minute))
	if a := signs("limited", same); a.Code != http.StatusOK {
		t.Errorf("in the next minute: %d %s", a.Code, a.Body)
	}
	if a := h.As("keyless", "POST", "/v1/signers/mx/in-use", `{"items":[]}`); a.Code != http.StatusForbidden {
		t.Errorf("who has no keys says that it signs: %d %s", a.Code, a.Body)
	}

	// Whoever holds back the end of a request gains nothing.
	revoke := func() {
		h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+servertest.Decode[api.Token](h, h.As("keyless", "GET", "/v1/tokens/self", "")).ID, "")
	}
	late := servertest.NewRequest("POST", "/v1/signatures", "")
	late.Header.Set("Authorization", "Bearer "+h.Tokens["keyless"])
	late.Header.Set("Content-Type", "application/json")
	late.Body = io.NopCloser(io.MultiReader(lateReader(revoke), strings.NewReader(servertest.MustJSON(t, question))))
	if a := h.Send(late); a.Code != http.StatusUnauthorized {
		t.Errorf("a token that was revoked during the request: %d %s", a.Code, a.Body)
	}
	if a := signs("keyless", same); a.Code != http.StatusUnauthorized {
		t.Errorf("a revoked token: %d %s", a.Code, a.Body)
	}
}

// lateReader reads nothing, when something has happened.
type lateReader func()

func (r lateReader) Read([]byte) (int, error) {
	r()
	return 0, io.EOF
}
