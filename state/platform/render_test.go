package platform

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/state/nodes"
	"authd/zone/dnsdata"
)

func TestSetupAndAPIHostsResolveToNodes(t *testing.T) {
	f := newFixture(t)
	s := f.cfg.Settings()
	expect := func(step, owner string, typ dnsdata.Type, want string) {
		t.Helper()
		if got := f.lookup("p-dns.test", owner, typ); got != want {
			t.Errorf("%s: records of %s = %q, want %q", step, owner, got, want)
		}
	}
	expect("without a CA", "api.p-dns.test", dnsdata.TypeA, "")
	s.ACMEDirectoryURL = "https://ca.example/directory"
	f.MustApply(s)
	for _, host := range []string{"setup.p-dns.test", "api.p-dns.test"} {
		expect("with two name servers", host, dnsdata.TypeA, "192.0.2.53 198.51.100.53")
		expect("with two name servers", host, dnsdata.TypeAAAA, "2001:db8::53")
	}
	f.MustApply(PutNameServer{Label: "ns2", Addresses: mustAddresses("192.0.2.53")})
	expect("two name servers with one address", "api.p-dns.test", dnsdata.TypeA, "192.0.2.53")
	f.MustApply(putRecordsCommand{mustName("p-dns.test"), []dnsdata.RRset{
		{Owner: mustName("setup.p-dns.test"), Type: dnsdata.TypeA, TTL: 300, Data: [][]byte{{192, 0, 2, 80}}},
		{Owner: mustName("api.p-dns.test"), Type: dnsdata.TypeTXT, TTL: 300, Data: [][]byte{[]byte("\x04text")}},
	}})
	expect("an operator's address", "setup.p-dns.test", dnsdata.TypeA, "192.0.2.80")
	expect("an operator's address", "setup.p-dns.test", dnsdata.TypeAAAA, "")
	expect("an operator's TXT record", "api.p-dns.test", dnsdata.TypeA, "192.0.2.53")
	f.checkSnapshotRoundTrip()
	s.ACMEDirectoryURL = ""
	f.MustApply(s)
	expect("without a CA again", "api.p-dns.test", dnsdata.TypeA, "")
	expect("without a CA again", "setup.p-dns.test", dnsdata.TypeA, "192.0.2.80")
}

func TestSecondaryCannotUseSetupOrAPIHostName(t *testing.T) {
	f := newFixture(t)
	secret := &nodes.Secret{Name: SecondarySecretName("api"), Sealed: make([]byte, 64)}
	f.MustReject(PutSecondary{Name: "api", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.1")}, Secret: secret},
		apply.KindInvalid, "name", "addresses of the nodes")
}

func TestReportHostRecords(t *testing.T) {
	f := newFixture(t)
	const host = "reports.p-dns.test"
	settings := f.cfg.Settings()
	settings.DMARCReportHost = mustName(host)
	f.MustApply(settings)
	mx := func(servers ...string) (text string) {
		for _, s := range servers {
			text += fmt.Sprintf("\n%s MX %q", host, "\x00\x0a"+string(mustName(s+".p-dns.test")))
		}
		return text
	}
	const txtRecords = `*._report._dmarc.` + host + ` TXT "\tv=DMARC1;"` + "\n" +
		`_dmarc.` + host + ` TXT "5v=DMARC1; p=none; rua=mailto:dmarc@` + host + `"`
	if got := f.recordsAtOrBelow(host); got != txtRecords+mx("ns1", "ns2") {
		t.Errorf("records of the report host:\n%s\nwant:\n%s", got, txtRecords+mx("ns1", "ns2"))
	}
	f.MustApply(PutNameServer{Label: "ns3", Addresses: mustAddresses("203.0.113.53")})
	if got := f.recordsAtOrBelow(host); got != txtRecords+mx("ns1", "ns2", "ns3") {
		t.Errorf("records after adding ns3:\n%s\nwant:\n%s", got, txtRecords+mx("ns1", "ns2", "ns3"))
	}
	// A pool's policy that sends reports there must not add an authorization record, which would
	// shadow the wildcard.
	poolSpec := defaultPoolSpec()
	poolSpec.DMARC = "v=DMARC1; p=none; rua=mailto:a@" + host
	f.MustApply(PutPool{ID: "default", Spec: poolSpec})
	f.MustApply(putRecordsCommand{mustName("p-dns.test"), []dnsdata.RRset{
		{
			Owner: mustName(host),
			Type:  dnsdata.TypeMX,
			TTL:   300,
			Data:  [][]byte{append([]byte{0, 5}, mustName("mx.example")...)},
		},
	}})
	if got := f.recordsAtOrBelow(host); got != txtRecords+"\n"+host+` MX "\x00\x05\x02mx\aexample\x00"` {
		t.Errorf("records after the operator added an MX record:\n%s\nwant the TXT records and only that MX record", got)
	}
	f.checkSnapshotRoundTrip()
}

func TestSharedPolicySurvivesReportHostChange(t *testing.T) {
	f := newFixture(t)
	settings := f.cfg.Settings()
	const policy = `_dmarc.reports.p-dns.test TXT "5v=DMARC1; p=none; rua=mailto:dmarc@reports.p-dns.test"`
	first := ""
	for _, host := range []string{"reports.p-dns.test", "others.p-dns.test", "reports.p-dns.test", ""} {
		settings.DMARCReportHost = ""
		if host != "" {
			settings.DMARCReportHost = mustName(host)
		}
		f.MustApply(settings)
		got := f.recordsAtOrBelow("reports.p-dns.test")
		if first == "" {
			first = got
		}
		want := map[bool]string{true: first, false: policy}[host == "reports.p-dns.test"]
		if got != want || !strings.Contains(got, policy) {
			t.Errorf("with report host %q, records:\n%s\nwant:\n%s", host, got, want)
		}
	}
	f.checkSnapshotRoundTrip()
	f.MustApply(putRecordsCommand{mustName("p-dns.test"),
		[]dnsdata.RRset{{Owner: mustName("_dmarc.reports.p-dns.test"), Type: dnsdata.TypeTXT}}})
	if got := f.recordsAtOrBelow("reports.p-dns.test"); got != "" {
		t.Errorf("records after the operator removed the policy:\n%s\nwant none", got)
	}
}

func TestRejectedReportHostChangesNoRecords(t *testing.T) {
	f := newFixture(t)
	settings := f.cfg.Settings()
	settings.DMARCReportHost = mustName("reports.p-dns.test")
	f.MustApply(settings)
	f.MustApply(putRecordsCommand{mustName("p-dns.test"), []dnsdata.RRset{
		{
			Owner: mustName("others.p-dns.test"),
			Type:  dnsdata.TypeNS,
			TTL:   300,
			Data:  [][]byte{[]byte(mustName("ns.example"))},
		},
	}})
	settings.DMARCReportHost = mustName("others.p-dns.test")
	f.MustReject(settings, apply.KindInvalid, "dmarc_report_host", "delegation")
	if p, _ := f.cfg.ZoneByApex(mustName("p-dns.test")); len(p.Records) != 1 {
		t.Errorf("zone has %d operator RRsets, want 1", len(p.Records))
	}
}

func TestSharedDMARCPolicyRequiresMX(t *testing.T) {
	f := newFixture(t)
	if policy, address := f.cfg.SharedDMARCPolicy(); policy != "" || address != "" {
		t.Errorf("without a report host: SharedDMARCPolicy() = %q, %q, want empty results", policy, address)
	}
	settings := f.cfg.Settings()
	settings.DMARCReportHost = mustName("reports.p-dns.test")
	f.MustApply(settings)
	if policy, address := f.cfg.SharedDMARCPolicy(); policy != mustName("_dmarc.reports.p-dns.test") ||
		address != "dmarc@reports.p-dns.test" {
		t.Errorf("SharedDMARCPolicy() = %q, %q, want _dmarc.reports.p-dns.test and dmarc@reports.p-dns.test",
			policy, address)
	}
	for label, address := range map[string]string{"face1": "203.0.113.1", "face2": "203.0.113.2"} {
		f.MustApply(newPutSecondary(label, address))
		f.MustApply(RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	settings.HideNodesBehindSecondaries = true
	f.MustApply(settings)
	if policy, address := f.cfg.SharedDMARCPolicy(); policy != "" || address != "" {
		t.Errorf("with hidden nodes: SharedDMARCPolicy() = %q, %q, want empty results", policy, address)
	}
	f.MustApply(putRecordsCommand{mustName("p-dns.test"), []dnsdata.RRset{
		{
			Owner: mustName("reports.p-dns.test"),
			Type:  dnsdata.TypeMX,
			TTL:   300,
			Data:  [][]byte{append([]byte{0, 5}, mustName("mx.example")...)},
		},
	}})
	if policy, _ := f.cfg.SharedDMARCPolicy(); policy == "" {
		t.Error("with an operator's MX record: SharedDMARCPolicy() returned no policy, want one")
	}
}

func TestReportHostConflicts(t *testing.T) {
	f := newFixture(t)
	set := func(host string) Settings { return Settings{DMARCReportHost: mustName(host)} }
	f.MustReject(set("elsewhere.test"), apply.KindInvalid, "dmarc_report_host", "not below a platform zone")
	f.MustReject(set("p-dns.test"), apply.KindInvalid, "dmarc_report_host", "not below a platform zone")
	f.MustReject(set("dkim.p-dns.test"), apply.KindConflict, "dmarc_report_host", "reports.p-dns.test")
	f.MustApply(PutZone{Apex: mustName("other.example"), Contact: mustName("hostmaster.p-dns.test")})
	f.MustApply(set("reports.other.example"))
	f.MustReject(RemoveZone{Apex: mustName("other.example")}, apply.KindConflict, "zone", "authd settings")
}

// Each host that a policy names must authorize reports, or receivers send none.
func TestParseReportHostsIgnoresURISuffixes(t *testing.T) {
	got := parseReportHosts("v=DMARC1; p=none; rua=mailto:a@x.example?subject=to@other.example,mailto:b@y.example!10m")
	if want := []dnsdata.Name{mustName("x.example"), mustName("y.example")}; !slices.Equal(got, want) {
		t.Errorf("parseReportHosts() = %v, want %v", got, want)
	}
}

func TestRemoveZoneKeepsDefaultDMARCPolicy(t *testing.T) {
	f := newFixture(t)
	apex := mustName("other.example")
	f.MustApply(PutZone{Apex: apex, Contact: mustName("hostmaster.p-dns.test")})
	settings := f.cfg.Settings()
	settings.DMARCReportHost = mustName("reports.other.example")
	settings = settings.WithDerivedDMARCPolicyName(f.cfg.Settings())
	f.MustApply(settings)
	settings.DMARCReportHost = ""
	f.MustApply(settings)
	f.MustReject(RemoveZone{Apex: apex}, apply.KindConflict, "zone", "_dmarc.reports.other.example")

	f.MustApply(putRecordsCommand{apex, []dnsdata.RRset{{Owner: settings.DMARCPolicyName, Type: dnsdata.TypeTXT}}})
	f.MustApply(RemoveZone{Apex: apex})
}

func TestReportAuthorizationGainsSemicolonAtVersion5(t *testing.T) {
	f := newFixture(t)
	f.Version = 4
	f.MustApply(Settings{DMARCReportHost: mustName("reports.p-dns.test")})
	for _, want := range []string{`TXT "\bv=DMARC1"`, `TXT "\tv=DMARC1;"`} {
		if got := f.recordsAtOrBelow("_report._dmarc.reports.p-dns.test"); !strings.HasSuffix(got, want) {
			t.Errorf("record at storage version %d = %s, want %s", f.Version, got, want)
		}
		f.Version = 5
		if r := f.cfg.RaiseStorageVersion(f); r != nil {
			t.Fatal(r)
		}
	}
}
