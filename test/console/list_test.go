package console

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/web/webui/webuitest"
	"authd/state/health"
)

// addDomainsOfEachStatus adds domains that are named after their condition.
func (env *testEnv) addDomainsOfEachStatus() {
	env.Helper()
	env.AddDomain("acme", "ready.example", api.ModeCNAME)
	deleted := env.AddDomain("acme", "deleted.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleted.ID, "")
	broken := env.AddSigningDomain("broken.example", api.ModeCNAME)
	env.FinishSweeps()
	env.AdvanceTime(time.Minute)
	env.SetCustomerRecords(broken, "_domainkey")
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+broken.ID+"/verify", "")
	env.AddDomain("globex", "new.example", api.ModeCNAME)
	env.ObserveRecords(env.AddDomain("globex", "waiting.example", api.ModeCNAME), health.Good)
}

func TestListFiltersByStatus(t *testing.T) {
	env := newTestEnv(t)
	env.addDomainsOfEachStatus()
	for query, want := range map[string]string{
		"status=ready":                         "ready",
		"status=waiting":                       "deleted waiting",
		"status=needs_operator":                "",
		"status=needs_customer":                "broken new",
		"status=needs_customer&state=verified": "broken",
		"status=needs_customer&tenant=globex":  "new",
		"status=ready&state=pending":           "",
		"state=pending":                        "new",
		"state=pending&pool=both":              "",
		"problem=record_missing":               "broken new",
		"problem=key_not_ready":                "waiting",
	} {
		var names []string
		for cursor := ""; ; {
			page := servertest.Decode[api.DomainList](env,
				env.MustDo(http.StatusOK, "GET", "/v1/domains?limit=1&"+query+cursor, ""))
			for _, d := range page.Items {
				names = append(names, strings.TrimSuffix(d.Name, ".example"))
			}
			if page.NextCursor == "" {
				break
			}
			cursor = "&cursor=" + page.NextCursor
		}
		if got := strings.Join(names, " "); !sameWords(got, want) {
			t.Errorf("GET /v1/domains?%s = %q, want %q", query, got, want)
		}
	}
	const want = "{5 map[needs_customer:2 needs_operator:0 ready:1 waiting:2] " +
		"map[deleting:1 lost:0 pending:1 verified:3]}"
	if got := fmt.Sprint(servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", "")).Domains); got != want {
		t.Errorf("overview = %s, want %s", got, want)
	}
	if line := `authd_domains_by_status{status="needs_customer"} 2`; !env.HasMetric(line) {
		t.Errorf("the metrics lack %s", line)
	}
	env.MustDo(http.StatusUnprocessableEntity, "GET", "/v1/domains?problem=record_mising", "")
	got := env.Do("GET", "/v1/domains?state=pending&cursor="+request.CursorAfter("12 x"), "")
	if got.Code != http.StatusUnprocessableEntity {
		t.Errorf("GET with an invalid cursor = %d, want 422", got.Code)
	}
}

func sameWords(a, b string) bool {
	return slices.Equal(slices.Sorted(strings.FieldsSeq(a)), slices.Sorted(strings.FieldsSeq(b)))
}

func TestConsoleListsAndExportsDomains(t *testing.T) {
	env := newTestEnv(t)
	env.addDomainsOfEachStatus()
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	const problem = "k1._domainkey.broken.example: We have not found this record."
	for path, wants := range map[string][]string{
		"/":                              {"1 domain needs attention", "Needs customer broken.example " + problem},
		"/dns-failures":                  {"Needs customer " + problem},
		"/domains?status=needs_customer": {"Needs customer " + problem, "new.example", "will be deleted"},
		"/domains/broken.example":        {"Needs customer A problem stops mail", problem, "Add this record"},
		"/domains/waiting.example":       {"Waiting A problem stops mail", "Nobody, until"},
		"/domains/deleted.example":       {"Waiting", "authd domain restore"},
	} {
		text := b.open("GET", path, nil).mainText
		for _, want := range wants {
			if !strings.Contains(text, want) || strings.Contains(text, "ready.example") {
				t.Errorf("%s = %s, want %q and not the ready domain", path, text, want)
			}
		}
	}
	export := b.open("GET", "/domains.csv?status=needs_customer&state=verified", nil).source
	const row = "\nbroken.example,acme,default,cname,verified,needs_customer,"
	if strings.Count(export, "\n") != 2 || !strings.Contains(export, row) || !strings.Contains(export, problem) {
		t.Errorf("CSV = %q, want a header and one row with %q and the problem", export, row)
	}
	b = newBrowser(env)
	b.signIn(env.Tokens["staff"])
	if p := b.open("GET", "/domains", nil); !strings.Contains(p.mainText, "Download") {
		t.Errorf("domain list with role staff = %s, want a download link", p.mainText)
	}
}

func TestConsoleDomainListFollowsCursor(t *testing.T) {
	env := newTestEnv(t)
	env.AddDomain("acme", "one.example", api.ModeCNAME)
	env.AddDomain("acme", "two.example", api.ModeCNAME)
	first := servertest.Decode[api.DomainList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains?limit=1", ""))
	skipped := first.Items[0].Name
	remaining := "one.example"
	if skipped == remaining {
		remaining = "two.example"
	}
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	p := b.open("GET", "/domains?cursor="+first.NextCursor, nil)
	if strings.Contains(p.mainText, skipped) || !strings.Contains(p.mainText, remaining) {
		t.Errorf("second page = %q, want %s and not %s", p.mainText, remaining, skipped)
	}
}

// filterLinks returns the queries of the links in the navigation with the given label.
func (p htmlPage) filterLinks(t *testing.T, label string) (queries []url.Values) {
	for _, nav := range p.elements("nav") {
		if webuitest.Attr(nav, "aria-label") != label {
			continue
		}
		for _, a := range webuitest.FindAll(nav, func(n *html.Node) bool { return n.Data == "a" }) {
			u, err := url.Parse(webuitest.Attr(a, "href"))
			if err != nil {
				t.Fatal(err)
			}
			queries = append(queries, u.Query())
		}
	}
	return queries
}

func TestFiltersCombineAndCanBeRemoved(t *testing.T) {
	env := newTestEnv(t)
	_, rotation := env.addSampleData()
	b := newStaffBrowser(env)
	for _, c := range []struct {
		path, choices string
		filters       []string
	}{
		{"/domains", "States", []string{"tenant=acme", "pool=default", "rotation=" + rotation, "rotation_due=1",
			"problem=record_missing", "status=waiting", "state=verified"}},
		{"/audit", "Event filters", []string{"domain=a.example", "actor=cluster", "type=domain.added", "manual=1",
			"since=2020-01-01", "until=2090-01-01"}},
	} {
		for _, filters := range append(slices.Collect(slices.Chunk(c.filters, 1)), c.filters) {
			query, _ := url.ParseQuery(strings.Join(filters, "&"))
			p := b.open("GET", c.path+"?"+query.Encode(), nil)
			removals := p.filterLinks(t, "Filters in effect")
			for name := range query {
				want := maps.Clone(query)
				want.Del(name)
				if !slices.ContainsFunc(removals, func(q url.Values) bool { return q.Encode() == want.Encode() }) {
					t.Errorf("%s has no link that removes only %s: %v", p.path, name, removals)
				}
			}
			choices := p.filterLinks(t, c.choices)
			if len(choices) < 2 {
				t.Fatalf("%s offers no choices: %s", p.path, p.mainText)
			}
			for _, choice := range choices[1:] { // the first is "All"
				names := maps.Clone(query)
				maps.Copy(names, choice)
				maps.DeleteFunc(names, func(name string, _ []string) bool { return choice.Get(name) == query.Get(name) })
				if len(names) > 1 {
					t.Errorf("%s offers %v, which changes more than one filter", p.path, choice)
				}
			}
		}
	}
}

func TestEmptyListSaysSo(t *testing.T) {
	env := newTestEnv(t)
	b := newStaffBrowser(env)
	pages := append(b.crawl(), b.open("GET", "/check-delegation", nil),
		b.wantText("/audit?domain=unknown.example", "No changes found"))
	for _, p := range pages {
		for _, list := range slices.Concat(p.elements("tbody"), p.elements("ul")) {
			if textContent(list) == "" {
				t.Errorf("%s has an empty %s: %s", p.path, list.Data, p.mainText)
			}
		}
	}
}
