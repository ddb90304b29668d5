package cli

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
)

// An empty --notify-addresses clears the secondary's NOTIFY addresses. Omitting the flag leaves them
// unchanged.
func TestEmptyNotifyFlagClearsAddresses(t *testing.T) {
	for _, tt := range []struct {
		flags   []string
		wantSet bool
		want    []string
	}{
		{nil, false, nil},
		{[]string{"--notify-addresses", ""}, true, nil},
		{[]string{"--notify-addresses", "203.0.113.98,203.0.113.99"}, true, []string{"203.0.113.98", "203.0.113.99"}},
	} {
		var cli rootCmd
		parser, err := kong.New(&cli, kong.Name("authd"), kong.Bind(&cmdenv.Env{Ctx: t.Context()}))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := parser.Parse(append([]string{"nameserver", "set", "company1", "198.51.100.53"}, tt.flags...)); err != nil {
			t.Fatal(err)
		}
		spec, err := cli.Nameserver.Set.secondarySpec()
		if err != nil || (spec.NotifyAddresses != nil) != tt.wantSet || tt.wantSet && !slices.Equal(*spec.NotifyAddresses, tt.want) {
			t.Errorf("secondarySpec() with %q = %+v, %v, want Notify %q (set: %t)", tt.flags, spec, err, tt.want, tt.wantSet)
		}
	}
}

// During a DNSSEC key rollover, the operator needs to see the parent's DS records: the old key may
// be removed two days after only the new DS record remains.
func TestParentCheckPrintsDSRecords(t *testing.T) {
	for want, servers := range map[string][]api.ParentServerAnswer{
		"":                              {{}, {Error: "no reply"}},
		"DS at the parent: 2 13 2 BB\n": {{DSRecords: []string{"2 13 2 BB"}}, {DSRecords: []string{"2 13 2 BB"}}},
		"DS at the parent: 2 13 2 BB, or 1 13 2 AA\n": {{DSRecords: []string{"2 13 2 BB"}}, {DSRecords: []string{"1 13 2 AA"}}},
		"DS at the parent: 1 13 2 AA and 2 13 2 BB\n": {{DSRecords: []string{"1 13 2 AA", "2 13 2 BB"}}},
	} {
		var out bytes.Buffer
		printParentZoneCheck(&out, api.ParentDelegationCheck{Zone: "p-dns.test", Status: "match", ParentServers: servers})
		if !strings.Contains(out.String(), want) || strings.Contains(out.String(), "DS at") != (want != "") {
			t.Errorf("printParentZoneCheck printed:\n%s\nwant DS line %q", &out, want)
		}
	}
}

func TestNameServerAddAndSetReportTheirAction(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, tt := range []struct{ verb, want string }{{"add", "secondary backup1 added"}, {"set", "secondary backup1 updated"}} {
		if out := run(ExitOK, "nameserver", tt.verb, "backup1", "203.0.113.53"); !strings.HasPrefix(out, tt.want) {
			t.Errorf("authd nameserver %s printed %q, want it to begin with %q", tt.verb, out, tt.want)
		}
	}
}
