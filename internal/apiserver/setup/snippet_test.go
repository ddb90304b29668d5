package setup_test

import (
	"slices"
	"strings"
	"testing"

	"authd/api"
)

// The snippet must contain exactly the records that authd requires.
func TestZoneFileSnippetHasRequiredRecords(t *testing.T) {
	h := newFixture(t)
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		d := h.AddDomain("acme", "send.initech.example", mode)
		text := h.Snippet(d.ID, "zone")
		var got, want []string
		for line := range strings.Lines(text) {
			f := strings.SplitN(strings.Join(strings.Fields(line), " "), " ", 5)
			if len(f) == 5 && !strings.HasPrefix(line, ";") {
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
