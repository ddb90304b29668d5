package domains_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

func (h *fixture) signingDocument(from string) api.SigningDocument {
	h.Helper()
	return servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from, "")).Data
}

// The refusal of an unlisted name says which request lists it, and who may send that.
func TestUnlistedNameWaitsUntilListed(t *testing.T) {
	for _, tt := range []struct {
		domain     string
		mode       api.DomainMode
		from       string
		needsAdmin bool
	}{
		{"corp.example", api.ModeCNAME, "news.corp.example", false},
		{"send.corp.example", api.ModeDelegated, "corp.example", false},
		{"send.corp.example", api.ModeCNAME, "corp.example", true},
		{"promo.corp.example", api.ModeDelegated, "corp.example", true},
		{"send.promo.corp.example", api.ModeDelegated, "corp.example", true},
	} {
		h := newFixture(t)
		h.AddDomain("acme", tt.domain, tt.mode)
		doc := h.signingDocument(tt.from)
		request := regexp.MustCompile(`PUT (\S+)`).FindStringSubmatch(doc.NoKeyReason)
		if len(doc.Selectors) > 0 || request == nil {
			t.Fatalf("%+v: document = %+v, want no key, and a request", tt, doc)
		}
		sender := servertest.Decode[api.Sender](t, h.DoAs("app", "GET", "/v1/tenants/acme/senders/"+tt.from, ""))
		for _, text := range []string{doc.NoKeyReason, sender.Problem.Text()} {
			if !strings.Contains(text, request[0]) || strings.Contains(text, "an admin") != tt.needsAdmin {
				t.Errorf("%+v: refusal = %q, want it to say who can send %s", tt, text, request[0])
			}
		}
		body := fmt.Sprintf(`{"from_domains":[%q]}`, tt.from)
		if resp := h.DoAs("app", "PUT", request[1], body); (resp.Code == http.StatusForbidden) != tt.needsAdmin {
			t.Errorf("%+v: the application's request = %d %s", tt, resp.Code, resp.Body)
		}
		if tt.needsAdmin {
			h.MustDo(http.StatusOK, "PUT", request[1], body)
		}
		if doc := h.signingDocument(tt.from); len(doc.Selectors) == 0 {
			t.Errorf("%+v: document once listed = %+v, want a key", tt, doc)
		}
		body = fmt.Sprintf(`{"from_domains":["more.%s",%q]}`, tt.domain, tt.from)
		if resp := h.DoAs("app", "PUT", request[1], body); resp.Code != http.StatusOK {
			t.Errorf("%+v: keeping the name = %d %s, want 200", tt, resp.Code, resp.Body)
		}
	}
}

func TestImportListsFromNames(t *testing.T) {
	for fields, signed := range map[string][]string{
		`"signing_scope":"corp.example"`:                                        {"corp.example"},
		`"from_domains":["corp.example","x.mail.corp.example"]`:                 {"corp.example", "x.mail.corp.example"},
		`"from_domains":["x.mail.corp.example"],"signing_scope":"corp.example"`: {"x.mail.corp.example"},
	} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.MustDo(http.StatusOK, "POST", "/v1/import", fmt.Sprintf(`{"items":[{"tenant":"acme",%s,
			"domain":"mail.corp.example","existing_keys":[{"selector":"s1","private_key":%q}]}]}`,
			fields, keystest.Pair(61).PKCS8()))
		for _, from := range []string{"corp.example", "x.mail.corp.example"} {
			if got, want := len(h.signingDocument(from).Selectors) > 0, slices.Contains(signed, from); got != want {
				t.Errorf("import with %s signs %s: %t, want %t", fields, from, got, want)
			}
		}
	}
}
