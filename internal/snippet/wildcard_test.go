package snippet_test

import (
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/snippet"
)

const wildcardTarget = "k3.b6tk3kfkxn4hnxvvwmrgjm4jwa.dkim.p-dns.test."

// withDKIMWildcard returns setup data whose pool requires *._domainkey, after applying edit to it.
func withDKIMWildcard(edit func(*api.Setup, *api.Record)) api.Setup {
	s := cnameSetup()
	r := api.Record{
		Name: "*._domainkey.globex.example", RelativeName: "*._domainkey", Type: "CNAME",
		Value: wildcardTarget, TTL: 3600, Purpose: api.PurposeWildcard, Status: api.RecordUnknown,
	}
	edit(&s, &r)
	s.Domain.Records = append(s.Domain.Records, r)
	return s
}

func markMissing(_ *api.Setup, r *api.Record) { r.Status, r.Fix = api.RecordMissing, api.FixAdd }

func markNameTaken(s *api.Setup, r *api.Record) { markWrong(api.FixOther, "wildcard-conflict")(s, r) }

func markWrong(fix api.RecordFix, code string) func(*api.Setup, *api.Record) {
	return func(_ *api.Setup, r *api.Record) {
		m := i18n.NewMessage(code, "type", r.Type, "name", r.RelativeName, "value", strings.TrimSuffix(r.Value, "."))
		r.Status = api.RecordIncorrect
		r.Fix = fix
		r.Advice = m.Text
		r.AdviceData = &api.AdviceData{MessageCode: m.Code, MessageArgs: m.Values}
	}
}

func withPreflightRecords(records ...string) func(*api.Setup, *api.Record) {
	return func(s *api.Setup, _ *api.Record) { s.Preflight = &api.DNSPreflight{DKIMWildcardRecords: records} }
}

// snippetCreatesWildcard reports whether a reader of the snippet would create the wildcard record.
func snippetCreatesWildcard(t *testing.T, format, text string) bool {
	t.Helper()
	found := false
	switch format {
	case "text":
		return strings.Contains(text, "Name: *._domainkey\n")
	case "zone":
		parser := dns.NewZoneParser(strings.NewReader(text), "", "")
		for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
			found = found || strings.HasPrefix(rr.Header().Name, "*")
		}
		if err := parser.Err(); err != nil {
			t.Fatal(err)
		}
	default:
		for _, resource := range parseTerraform(t, text) {
			found = found || strings.HasPrefix(resource["name"].AsString(), "*")
		}
	}
	return found
}

func TestSnippetAddsWildcardOnlyIfNameIsFree(t *testing.T) {
	tests := []struct {
		name      string
		edit      func(*api.Setup, *api.Record)
		diagnosis string // empty if the snippet must contain the record
	}{
		{"missing", markMissing, ""},
		{"preflight found nothing", withPreflightRecords(), ""},
		{"preflight found the required record", withPreflightRecords("CNAME " + wildcardTarget), ""},
		{"preflight found another record", withPreflightRecords(`TXT "v=DKIM1; p="`), "already a record"},
		{"nothing known", func(*api.Setup, *api.Record) {}, "could not check"},
		{"taken", markNameTaken, "delete it and add this one"},
		{"taken while unverified", markWrong(api.FixOther, "wildcard-in-use"), "Leave it as it is"},
		{"old value", markWrong(api.FixValue, "value-outdated"), "Change it to"},
		{"replaced since it was found", func(s *api.Setup, r *api.Record) {
			markNameTaken(s, r)
			r.Status = api.RecordFound
		}, "already a record"},
	}
	for _, tt := range tests {
		for _, format := range api.SnippetFormats {
			got, err := snippet.Render(withDKIMWildcard(tt.edit), format, snippet.Options{})
			if err != nil {
				t.Fatal(err)
			}
			if has, want := snippetCreatesWildcard(t, format, got), tt.diagnosis == ""; has != want {
				t.Errorf("%s: %s snippet creates the wildcard = %t, want %t:\n%s", tt.name, format, has, want, got)
			}
			for _, want := range []string{tt.diagnosis, "a key of any name", "acme3._domainkey"} {
				if !strings.Contains(got, want) {
					t.Errorf("%s: %s snippet lacks %q:\n%s", tt.name, format, want, got)
				}
			}
		}
	}
}
