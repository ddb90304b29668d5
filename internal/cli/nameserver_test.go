package cli

import (
	"bytes"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// During a DNSSEC key rollover, the operator needs to see the parent's DS records: the old key may
// be removed two days after only the new DS record remains.
func TestParentCheckPrintsDSRecords(t *testing.T) {
	for want, servers := range map[string][]api.ParentServerAnswer{
		"":                              {{}, {Error: "no reply"}},
		"DS at the parent: 2 13 2 BB\n": {{DSRecords: []string{"2 13 2 BB"}}, {DSRecords: []string{"2 13 2 BB"}}},
		"DS at the parent: 2 13 2 BB, or 1 13 2 AA\n": {{DSRecords: []string{"2 13 2 BB"}},
			{DSRecords: []string{"1 13 2 AA"}}},
		"DS at the parent: 1 13 2 AA and 2 13 2 BB\n": {{DSRecords: []string{"1 13 2 AA", "2 13 2 BB"}}},
	} {
		var out bytes.Buffer
		printParentZoneCheck(&out,
			api.ParentDelegationCheck{Zone: "p-dns.test", Status: "match", ParentServers: servers})
		if !strings.Contains(out.String(), want) || strings.Contains(out.String(), "DS at") != (want != "") {
			t.Errorf("printParentZoneCheck printed:\n%s\nwant DS line %q", &out, want)
		}
	}
}

func TestNameServerAddAndSetReportTheirAction(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, tt := range []struct{ verb, want string }{
		{"add", "secondary backup1 added"},
		{"set", "secondary backup1 updated"},
	} {
		if out := run(ExitOK, "nameserver", tt.verb, "backup1", "203.0.113.53"); !strings.HasPrefix(out, tt.want) {
			t.Errorf("authd nameserver %s printed %q, want it to begin with %q", tt.verb, out, tt.want)
		}
	}
}

func TestNameServerIsServingOnlyIfKnown(t *testing.T) {
	nodes := []api.Member{
		{ID: "node-1", PublishedAddresses: []string{"2001:db8::1"}, Healthy: true, ServesDNS: true},
		{ID: "node-2", PublishedAddresses: []string{"192.0.2.2"}, Healthy: true},
	}
	silent := []api.SecondaryZone{{Zone: "p-dns.test", Problem: "no response"}}
	for want, server := range map[string]api.NameServer{
		"serving":                   {Addresses: []string{"192.0.2.1", "2001:db8::1"}},
		"node-2 answers no queries": {Addresses: []string{"192.0.2.2", "2001:db8::1"}},
		"configured":                {Addresses: []string{"203.0.113.1"}},
		"unconfirmed":               {IsSecondary: true, Zones: silent},
	} {
		server.State = api.SecondaryServing
		var out strings.Builder
		printNameServers(&out, nodes, server)
		wantOutput(t, out.String(), "\t"+want+"\t")
	}
}
