package setup_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// The snippet must contain exactly the records that authd requires.
func TestZoneFileSnippetHasRequiredRecords(t *testing.T) {
	h := newFixture(t)
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		d := h.AddDomain("acme", "send.initech.example", mode)
		text := servertest.Decode[api.RecordSnippet](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/record-snippet?format=zone", "")).Text
		var got, want []string
		for line := range strings.Lines(text) {
			if f := strings.SplitN(strings.Join(strings.Fields(line), " "), " ", 5); len(f) == 5 && !strings.HasPrefix(line, ";") {
				got = append(got, strings.TrimSuffix(f[0], ".")+" "+f[3]+" "+f[4])
			}
		}
		for _, r := range d.Records {
			want = append(want, r.Name+" "+r.Type+" "+r.Value)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) || len(want) < 2 {
			t.Errorf("%s: snippet has records\n%s\nwant\n%s", mode, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
}

func TestSnippetRequiresDomainAccess(t *testing.T) {
	h := newFixture(t)
	id := h.AddDomain("acme", "send.initech.example", api.ModeDelegated).ID
	for role, status := range map[string]int{"staff": 200, "app": 200, "signer": 403, "backup": 403} {
		if a := h.DoAs(role, "GET", "/v1/domains/"+id+"/record-snippet", ""); a.Code != status {
			t.Errorf("GET snippet as %s = %d %s, want %d", role, a.Code, a.Body, status)
		}
	}
	h.MustDo(http.StatusUnprocessableEntity, "GET", "/v1/domains/"+id+"/record-snippet?format=bind", "")
}

func TestSnippetDefaultsToTenantLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.initech.example", api.ModeDelegated)
	for _, step := range [][3]string{
		{"", "", "Let K send"}, {"", "?language=fr", "Autoriser K"}, {"de", "", "Erlauben Sie K"}, {"de", "?language=en", "Let K send"},
	} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"language":"`+step[0]+`"}`)
		if text := servertest.Decode[api.RecordSnippet](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/record-snippet"+step[1], "")).Text; !strings.HasPrefix(text, step[2]) {
			t.Errorf("snippet with tenant language %q and query %q = %s, want prefix %q", step[0], step[1], text, step[2])
		}
	}
	if a := h.Do("GET", "/v1/domains/"+d.ID+"/record-snippet?language=tlh", ""); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "language" {
		t.Errorf("snippet in an unknown language = %d %s, want 422 for field language", a.Code, a.Body)
	}
}
