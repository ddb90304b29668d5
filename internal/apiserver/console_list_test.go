package apiserver_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
)

// addPendingDomains adds four domains: one that is misconfigured, one that has been pending for
// eight days, one that was just added, and one that is verified.
func (env *testEnv) addPendingDomains() {
	env.Helper()
	env.SetDNSVerification(true)
	env.AddDomain("acme", "slow.example", api.ModeCNAME)
	env.AdvanceTime(8 * 24 * time.Hour)
	env.AddDomain("acme", "new.example", api.ModeCNAME)
	d := env.AddDomain("globex", "wrong.example", api.ModeCNAME)
	env.ConfirmStandbys(d.ID)
	check := state.RecordDNSCheck{ID: env.DomainByName("wrong.example").ID, Records: make([]state.ObservedRecord, env.DomainByName("wrong.example").NumRecordsToCheck()), Misconfiguration: state.MisconfigurationFound}
	for i := range check.Records {
		check.Records[i].Status = state.StatusMissing
	}
	env.MustApply(check)
	env.ObserveRecords(env.AddDomain("globex", "live.example", api.ModeCNAME), state.StatusFound)
}

func TestListFiltersPendingDomains(t *testing.T) {
	env := newTestEnv(t)
	env.addPendingDomains()
	before := "&pending_before=" + env.Now.Add(-7*24*time.Hour).UTC().Format(time.RFC3339)
	for query, want := range map[string]string{
		"state=pending":                           "slow.example new.example wrong.example",
		"misconfigured=true":                      "wrong.example",
		"misconfigured=true&state=pending":        "wrong.example",
		before[1:]:                                "slow.example",
		"state=verified" + before:                 "",
		"state=pending&tenant=globex":             "wrong.example",
		"tenant=acme" + before:                    "slow.example",
		"misconfigured=true&tenant=acme" + before: "",
		"state=pending&pool=another" + before:     "",
		"state=verified&tenant=globex&limit=1":    "live.example",
	} {
		var names []string
		for cursor := ""; ; {
			page := servertest.Decode[api.DomainList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains?limit=1&"+strings.TrimSuffix(query, "&limit=1")+cursor, ""))
			for _, d := range page.Items {
				names = append(names, d.Domain)
			}
			if page.NextCursor == "" {
				break
			}
			cursor = "&cursor=" + page.NextCursor
		}
		if got := strings.Join(names, " "); !sameWords(got, want) || strings.HasPrefix(want, "slow") && !strings.HasPrefix(got, "slow") {
			t.Errorf("GET /v1/domains?%s = %q, want %q", query, got, want)
		}
	}
	if got := servertest.Decode[api.Overview](env, env.Do("GET", "/v1/overview", "")).Domains; got.Misconfigured != 1 || got.StalePending != 1 {
		t.Errorf("domain counts = %+v, want 1 misconfigured and 1 stale pending", got)
	}
	if got := env.Do("GET", "/v1/domains?state=pending&cursor="+request.CursorAfter("12 x"), ""); got.Code != http.StatusUnprocessableEntity {
		t.Errorf("GET with an invalid cursor = %d, want 422", got.Code)
	}
}

func sameWords(a, b string) bool {
	return slices.Equal(slices.Sorted(strings.FieldsSeq(a)), slices.Sorted(strings.FieldsSeq(b)))
}

func TestConsoleListsAndExportsDomains(t *testing.T) {
	env := newTestEnv(t)
	env.addPendingDomains()
	env.AddMailServers()
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	overview := b.open("GET", "/", nil)
	for _, want := range []string{"1 domain needs attention", "1 domain has been pending for over a week", "The setup page shows the details"} {
		if !strings.Contains(overview.mainText, want) {
			t.Errorf("overview does not contain %q: %s", want, overview.mainText)
		}
	}
	const path = "/domains?state=misconfigured"
	list := b.open("GET", path, nil)
	if !strings.Contains(list.mainText, "wrong.example") || strings.Contains(list.mainText, "new.example") {
		t.Errorf("list of misconfigured domains = %s, want only wrong.example", list.mainText)
	}
	env.setLastDNSCheck("wrong.example", false, func(s *leader.DNSCheckStatus) {
		s.Records[0].Fix = dnscheck.FixType
		s.Records[0].Advice = i18n.NewMessage("wrong-type-txt", "type", "CNAME")
	})
	export := b.open("GET", "/domains.csv?state=misconfigured", nil).source
	const advice = "k1._domainkey.wrong.example: This record has the type TXT. 4 more records need a change: "
	if strings.Count(export, "\n") != 2 || !strings.Contains(export, advice) {
		t.Errorf("GET /domains.csv?state=misconfigured = %q, want a header and one row with %q", export, advice)
	}
	file := b.open("GET", "/domains.csv?state=stale_pending", nil)
	if lines := strings.Split(strings.TrimSpace(file.source), "\n"); len(lines) != 2 || !strings.HasPrefix(lines[1], "slow.example,acme,default,cname,pending,no,") {
		t.Errorf("CSV of stale pending domains = %s, want a header and one row for slow.example", file.source)
	}
	b = newBrowser(env)
	b.signIn(env.TokensByScope["read"])
	if p := b.open("GET", "/domains", nil); !strings.Contains(p.mainText, "Download") {
		t.Errorf("domain list with scope read = %s, want a download link", p.mainText)
	}
}

func TestConsoleDomainListFollowsCursor(t *testing.T) {
	env := newTestEnv(t)
	env.AddDomain("acme", "one.example", api.ModeCNAME)
	env.AddDomain("acme", "two.example", api.ModeCNAME)
	first := servertest.Decode[api.DomainList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains?limit=1", ""))
	skipped := first.Items[0].Domain
	remaining := "one.example"
	if skipped == remaining {
		remaining = "two.example"
	}
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	if p := b.open("GET", "/domains?cursor="+first.NextCursor, nil); strings.Contains(p.mainText, skipped) || !strings.Contains(p.mainText, remaining) {
		t.Errorf("second page = %q, want %s and not %s", p.mainText, remaining, skipped)
	}
}
