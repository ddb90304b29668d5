package domains_test

import (
	"net/http"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

func TestWildcardInFromDomains(t *testing.T) {
	env := servertest.New(t)
	d := env.AddDomain("acme", "xn--bcher-kva.example", api.ModeCNAME)
	for _, tt := range []struct {
		role, entry string
		want        int
	}{
		{"app", "*.xn--bcher-kva.example", http.StatusForbidden},
		{"admin", "*", http.StatusUnprocessableEntity},
		{"admin", "*.", http.StatusUnprocessableEntity},
		{"admin", "*.example", http.StatusUnprocessableEntity},
		{"admin", "*.other.example", http.StatusUnprocessableEntity},
		{"admin", "*.*.bücher.example", http.StatusUnprocessableEntity},
		{"admin", "a*.bücher.example", http.StatusUnprocessableEntity},
		{"admin", " *.Bücher.example. ", http.StatusOK},
		{"app", "*.xn--bcher-kva.example", http.StatusOK}, // It is listed by now.
	} {
		resp := env.DoAs(tt.role, "PUT", "/v1/domains/"+d.ID+"/from-domains", `{"from_domains":["`+tt.entry+`"]}`)
		if resp.Code != tt.want {
			t.Errorf("%s lists %q: status = %d (%s), want %d", tt.role, tt.entry, resp.Code, resp.Problem.Detail, tt.want)
		}
	}
	if got := env.GetDomainAs("app", d.ID).FromDomains; !slices.Equal(got, []string{"*.xn--bcher-kva.example"}) {
		t.Errorf("from_domains = %q, want the wildcard in ASCII", got)
	}
}

// A wildcard above an imported domain widens its signing scope, as any name there does.
func TestImportedKeySignsBelowWildcard(t *testing.T) {
	env := servertest.New(t)
	env.SetDNSVerification(true)
	env.MustImport(api.ImportItem{
		Tenant: "acme", Domain: "mail.corp.example", Mode: api.ModeCNAME, Pool: "default",
		FromDomains:  []string{"*.corp.example"},
		ExistingKeys: []api.ExistingPrivateKey{{PrivateKey: api.SecretString(keystest.Pair(0).PKCS8()), Selector: "old"}},
	})
	if got := env.GetSender("app", "acme", "app1.corp.example"); got.Action != api.ActionSend {
		t.Errorf("action for app1.corp.example = %s (%+v), want send", got.Action, got.Problem)
	}
}
