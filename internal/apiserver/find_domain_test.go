package apiserver_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// nameSpellings returns the forms in which users type or paste a domain name.
func nameSpellings(name string) []string {
	return []string{name, strings.ToUpper(name), " " + name + ".", "support@" + name,
		"Ada <support@" + name + ">", "https://www." + name + "/contact?from=x"}
}

// foundDomain reports whether the operation resolved its domain, regardless of its outcome.
func foundDomain(resp servertest.Response) bool {
	message := resp.Problem.Detail
	notFound := strings.Contains(message, "domain ") && strings.Contains(message, `" not found`)
	return resp.Code != http.StatusMovedPermanently && resp.Problem.Code != api.CodeAmbiguousDomain &&
		!notFound && !strings.Contains(message, "parsing host name")
}

// pathsRequiringExactName are the paths that only programs call, or whose effect cannot be undone.
// They take the exact name that DNS uses.
var pathsRequiringExactName = []string{"/v1/dkim/", "/v1/tenants/{tenant}/senders/", "/purge"}

// However a domain was added, every operation that takes a domain must find it by every spelling of
// its name.
func TestOperationsAcceptAllDomainSpellings(t *testing.T) {
	testenv.MarkSlow(t)
	addMethods := map[string]struct{ path, body string }{
		"as the customer typed it": {"/v1/domains", `{"tenant":"acme","from":%q}`},
		"with CNAMEs":              {"/v1/domains", `{"tenant":"acme","from":%q,"mode":"cname"}`},
		"delegated": {"/v1/import",
			`{"items":[{"tenant":"acme","domain":%q,"mode":"delegated","allow_apex_delegation":true}]}`},
		"by import": {"/v1/import", `{"items":[{"tenant":"acme","domain":%q,"mode":"cname"}]}`},
	}
	for addMethod, req := range addMethods {
		for _, typed := range []string{"shop.example", "müller.example", "news.shop.example"} {
			env := newTestEnv(t)
			env.SetDNSVerification(true)
			if resp := env.Do("POST", req.path, fmt.Sprintf(req.body, typed)); resp.Code >= 300 {
				t.Fatalf("add %s %s = %d %s, want success", typed, addMethod, resp.Code, resp.Body)
			}
			d := servertest.Decode[api.DomainList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains", "")).Items[0]
			for _, name := range append(nameSpellings(typed), d.Name) {
				query := url.QueryEscape(name)
				found := servertest.Decode[api.DomainList](env,
					env.MustDo(http.StatusOK, "GET", "/v1/domains?q="+query, ""))
				if len(found.Items) != 1 {
					t.Errorf("search for %q found %d domains, want 1", name, len(found.Items))
				}
				if page := servertest.Decode[api.AuditPage](env,
					env.MustDo(http.StatusOK, "GET", "/v1/audit?domain="+query, "")); len(page.Items) == 0 {
					t.Errorf("audit log for %q has no events, want at least one", name)
				}
				if resp := env.Do("POST", "/v1/rotations", servertest.MustJSON(t, api.StartRotationRequest{
					Selection: api.Selection{Domains: []string{name}},
					Reason:    "x",
				})); !foundDomain(resp) {
					t.Errorf("rotation did not find the domain %q: %s", name, resp.Body)
				}
			}
			numCalls := 0
			calls := env.routeCases()
			for _, pattern := range slices.Sorted(maps.Keys(calls)) {
				if !strings.Contains(pattern, "{domain}") ||
					slices.ContainsFunc(pathsRequiringExactName, func(path string) bool { return strings.Contains(pattern, path) }) {
					continue
				}
				for _, name := range append(nameSpellings(typed), d.Name, d.ID) {
					numCalls++
					method, path, body := calls[pattern].buildRequest(strings.Replace(pattern,
						"{domain}", url.PathEscape(name), 1), d, "x")
					if resp := env.callAs("admin", method, path, body); !foundDomain(resp) {
						t.Errorf("%s (added %s as %s): %s with %q = %d %s, want the domain found",
							d.Name, addMethod, typed, pattern, name, resp.Code, resp.Body)
					}
				}
			}
			if numCalls < 72 {
				t.Errorf("made %d calls, want at least 72: 8 spellings for 9 operations", numCalls)
			}
		}
	}
}

func TestNameLookupMatchesOnlyIntendedDomains(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	add := func(body string) api.Domain {
		return servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	}
	typed := add(`{"tenant":"acme","from":"shop.example","mode":"delegated"}`)
	otherTenant := add(`{"tenant":"globex","from":"shop.example","mode":"cname"}`)
	news := add(`{"tenant":"acme","from":"news.shop.example"}`)
	only := add(`{"tenant":"acme","from":"news.only.example","mode":"cname"}`)
	both := add(`{"tenant":"acme","from":"both.example","mode":"delegated"}`)
	exact := add(`{"tenant":"acme","from":"both.example","mode":"cname"}`)
	for _, c := range []struct{ name, want string }{
		{"shop.example", typed.ID + " " + otherTenant.ID}, // another tenant's claim must not hide the customer's domain
		{"send.shop.example", typed.ID},
		{"news.shop.example", news.ID},
		{"other.shop.example", ""},
		{"only.example", ""},
		{"news.only.example", only.ID},
		{"both.example", exact.ID},
		{"send.both.example", both.ID},
		{"example", ""},
		{"co.uk", ""},
	} {
		resp := env.DoAs("app", "GET", "/v1/domains/"+c.name, "")
		found := append([]string{}, resp.Problem.ConflictingDomainIDs...)
		if resp.Code == http.StatusOK {
			found = append(found, servertest.Decode[api.Domain](env, resp).ID)
		}
		want := strings.Fields(c.want)
		slices.Sort(found)
		slices.Sort(want)
		if !slices.Equal(found, want) {
			t.Errorf("found %v for %s, want %v: %s", found, c.name, want, resp.Body)
		}
		for _, id := range resp.Problem.ConflictingDomainIDs {
			if !strings.Contains(resp.Problem.Detail, id) {
				t.Errorf("error detail %q does not mention the candidate %s", resp.Problem.Detail, id)
			}
		}
	}
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+exact.ID, "")
	if resp := env.Do("GET", "/v1/domains/both.example", ""); resp.Problem.Code != api.CodeAmbiguousDomain {
		t.Errorf("GET of a name shared with a domain scheduled for deletion = %d %s, want ambiguous",
			resp.Code, resp.Body)
	}
}

func TestIrreversibleChangesRequireExactName(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	for _, path := range []string{"/v1/domains/a.example", "/v1/domains/www.send.a.example"} {
		env.MustDo(http.StatusOK, "GET", path, "")
		env.MustDo(http.StatusNotFound, "POST", path+"/purge?reason=test", "")
	}
	env.MustDo(http.StatusNoContent, "POST", "/v1/domains/Send.A.example/purge?reason=test", "")
}
