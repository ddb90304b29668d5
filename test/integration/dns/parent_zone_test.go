package dns

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A delegationCheckReply holds the fields that tests use of the response to GET
// /v1/zones/{zone}/delegation.
type delegationCheckReply struct {
	Status      string `json:"status"`
	Detail      string `json:"detail"`
	Differences []struct {
		Kind    string `json:"kind"`
		Name    string `json:"name"`
		Message string `json:"message"`
		Remedy  string `json:"remedy"`
	} `json:"differences"`
}

// TestParentDelegationCheck runs a real parent zone whose delegation of the platform zone is
// correct, has stale glue, lacks a name server, has a DS record, is missing, or is unreachable. The
// API and the CLI must report each case.
func TestParentDelegationCheck(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	w := testbed.StartCluster(l, testbed.Build(l, ""))
	both := testbed.NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"})
	correct := both + testbed.AddressRecords("ns1.p-dns", 31) + testbed.AddressRecords("ns2.p-dns", 32)
	parents := []struct {
		name, delegation string
		status, faults   string
		wantOutput       string // substring of the output of "authd zone check"
	}{
		{"correct", correct, "match", "", "p-dns.test: the delegation in parent zone test is correct"},
		{"stale glue", both + testbed.AddressRecords("ns1.p-dns", 31) + testbed.AddressRecords("ns2.p-dns", 99),
			"mismatch", "wrong_glue ns2.p-dns.test.",
			"ns2.p-dns.test: the parent's glue has 192.0.2.99 2001:db8::99, but authd has 192.0.2.32 2001:db8::32: change its addresses to 192.0.2.32 2001:db8::32"},
		{"missing NS", testbed.NSRecords("p-dns", []string{"ns1.p-dns"}) + testbed.AddressRecords("ns1.p-dns", 31),
			"mismatch", "missing_ns ns2.p-dns.test.",
			"ns2.p-dns.test: this name server is missing from the delegation: add it, with 192.0.2.32 2001:db8::32"},
		{"DS", correct + "p-dns DS 12345 13 2 " + strings.Repeat("ab", 32) + "\n", "mismatch", "wrong_ds p-dns.test.",
			"p-dns.test: the parent has a DS record, but the zone is not signed"},
		{"no delegation", "", "mismatch", "not_delegated p-dns.test.", "the parent does not delegate the zone"},
		{"unreachable", "", "unknown", "", "p-dns.test: the parent zone could not be queried"},
	}
	testbed.StartNameServer(w.Lab, "root", "127.0.0.10:5353", map[string]string{".": testbed.SOA + testbed.RootZone})
	testbed.StartRelay(w.Lab, "127.0.0.10:5353", "192.0.2.10", "2001:db8::10")
	tldBackend := testbed.StartRelay(l, "", "192.0.2.11", "2001:db8::11")
	for i := range 2 {
		testbed.StartRelay(w.Lab, w.DNSAddr(i+1),
			fmt.Sprintf("192.0.2.3%d", i+1), fmt.Sprintf("2001:db8::3%d", i+1))
		w.Request(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i+1), map[string]any{
			"addresses": []string{fmt.Sprintf("192.0.2.3%d", i+1), fmt.Sprintf("2001:db8::3%d", i+1)},
		}, nil)
	}
	testbed.StartResolver(w.Lab)
	w.RestartWithResolver()
	if c := checkParentDelegation(w); c.Status != "not_applicable" || !strings.Contains(c.Detail, "authd dev") {
		t.Errorf("parent check with verification off = %+v, want status not_applicable and a mention of authd dev", c)
	}
	w.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	w.WaitForReplication(1, 2, 3)
	for i, p := range parents {
		addr := fmt.Sprintf("127.0.0.11:%d", 5400+i)
		if p.name != "unreachable" {
			testbed.StartNameServer(w.Lab, "tld-test-"+fmt.Sprint(i), addr, map[string]string{
				"test.": testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n" + p.delegation,
			})
		}
		tldBackend.Forward(addr)
		checkParentDelegation(w) // it may share the leader's periodic check of the previous parent
		c := checkParentDelegation(w)
		var faults []string
		for _, d := range c.Differences {
			faults = append(faults, d.Kind+" "+d.Name)
		}
		if got := strings.Join(slices.Compact(faults), ", "); c.Status != p.status || got != p.faults {
			t.Errorf("%s: parent check = %s, %q, want %s, %q\n%+v", p.name, c.Status, got, p.status, p.faults, c)
		}
		out, err := w.TryCLI(2, "zone", "check")
		if (err == nil) != (p.status == "match") {
			t.Errorf("%s: authd zone check = %v, want success only for a match", p.name, err)
		}
		records := regexp.MustCompile(`\d +IN `).FindAllString(out, -1)
		if !strings.Contains(out, p.wantOutput) || len(records) != 6 {
			t.Errorf("%s: authd zone check does not print all six records and %q", p.name, p.wantOutput)
		}
		t.Logf("%s:\n%s", p.name, out)
	}
}

func checkParentDelegation(w *testbed.Cluster) (c delegationCheckReply) {
	w.Helper()
	w.Request(2, "GET", "/v1/zones/p-dns.test/delegation", nil, &c)
	return c
}
