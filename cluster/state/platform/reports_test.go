package platform

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestReportsHostHasItsRecords(t *testing.T) {
	w := newWorld(t)
	const host = "reports.p-dns.test"
	chosen := w.z.Settings()
	chosen.DMARCReportHost = name(host)
	w.MustApply(chosen)
	mx := func(servers ...string) (text string) {
		for _, s := range servers {
			text += fmt.Sprintf("\n%s MX %q", host, "\x00\x0a"+string(name(s+".p-dns.test")))
		}
		return text
	}
	const all = `*._report._dmarc.` + host + ` TXT "\bv=DMARC1"` + "\n" + `_dmarc.` + host + ` TXT "5v=DMARC1; p=none; rua=mailto:dmarc@` + host + `"`
	if got := w.recordsAt(host); got != all+mx("ns1", "ns2") {
		t.Errorf("it has\n%s", got)
	}
	w.MustApply(PutNameServer{Label: "ns3", Addresses: addresses("203.0.113.53")})
	if got := w.recordsAt(host); got != all+mx("ns1", "ns2", "ns3") {
		t.Errorf("with another name server:\n%s", got)
	}
	// A policy that sends reports there needs no record of its own: it would hide the wildcard from others.
	reported := spec()
	reported.DMARC = "v=DMARC1; p=none; rua=mailto:a@" + host
	w.MustApply(PutPool{ID: "default", Spec: reported})
	w.MustApply(records{name("p-dns.test"), []zone.RRset{{Owner: name(host), Type: zone.TypeMX, TTL: 300, Data: [][]byte{append([]byte{0, 5}, name("mx.example")...)}}}})
	if got := w.recordsAt(host); got != all+"\n"+host+` MX "\x00\x05\x02mx\aexample\x00"` {
		t.Errorf("an operator's MX record:\n%s", got)
	}
	w.check()
}

func TestPolicyStaysWhereCustomersLeadTheirs(t *testing.T) {
	w := newWorld(t)
	chosen := w.z.Settings()
	const policy = `_dmarc.reports.p-dns.test TXT "5v=DMARC1; p=none; rua=mailto:dmarc@reports.p-dns.test"`
	first := ""
	for _, host := range []string{"reports.p-dns.test", "others.p-dns.test", "reports.p-dns.test", ""} {
		if chosen.DMARCReportHost = ""; host != "" {
			chosen.DMARCReportHost = name(host)
		}
		w.MustApply(chosen)
		got := w.recordsAt("reports.p-dns.test")
		if first == "" {
			first = got
		}
		if want := map[bool]string{true: first, false: policy}[host == "reports.p-dns.test"]; got != want || !strings.Contains(got, policy) {
			t.Errorf("when reports go to %q, there is\n%s", host, got)
		}
	}
	w.check()
	w.MustApply(records{name("p-dns.test"), []zone.RRset{{Owner: name("_dmarc.reports.p-dns.test"), Type: zone.TypeTXT}}})
	if got := w.recordsAt("reports.p-dns.test"); got != "" {
		t.Errorf("an operator deleted it, and there is\n%s", got)
	}
}

func TestRefusedReportsHostChangesNoRecord(t *testing.T) {
	w := newWorld(t)
	chosen := w.z.Settings()
	chosen.DMARCReportHost = name("reports.p-dns.test")
	w.MustApply(chosen)
	w.MustApply(records{name("p-dns.test"), []zone.RRset{{Owner: name("others.p-dns.test"), Type: zone.TypeNS, TTL: 300, Data: [][]byte{[]byte(name("ns.example"))}}}})
	chosen.DMARCReportHost = name("others.p-dns.test")
	w.MustReject(chosen, apply.KindInvalid, "reports", "delegation")
	if p, _ := w.z.ZoneByApex(name("p-dns.test")); len(p.Records) != 1 {
		t.Errorf("the operator has %d records", len(p.Records))
	}
}

func TestNoReportsWithoutMailServer(t *testing.T) {
	w := newWorld(t)
	if policy, address := w.z.SharedDMARCPolicy(); policy != "" || address != "" {
		t.Errorf("without a host: %q, %q", policy, address)
	}
	chosen := w.z.Settings()
	chosen.DMARCReportHost = name("reports.p-dns.test")
	w.MustApply(chosen)
	if policy, address := w.z.SharedDMARCPolicy(); policy != name("_dmarc.reports.p-dns.test") || address != "dmarc@reports.p-dns.test" {
		t.Errorf("with a host: %q, %q", policy, address)
	}
	for label, address := range map[string]string{"face1": "203.0.113.1", "face2": "203.0.113.2"} {
		w.MustApply(secondaryOf(label, address))
		w.MustApply(RecordSecondaryStatus{Name: label, Listed: new(true)})
	}
	chosen.HiddenNodes = true
	w.MustApply(chosen)
	if policy, address := w.z.SharedDMARCPolicy(); policy != "" || address != "" {
		t.Errorf("with hidden nodes: %q, %q", policy, address)
	}
	w.MustApply(records{name("p-dns.test"), []zone.RRset{{Owner: name("reports.p-dns.test"), Type: zone.TypeMX, TTL: 300, Data: [][]byte{append([]byte{0, 5}, name("mx.example")...)}}}})
	if policy, _ := w.z.SharedDMARCPolicy(); policy == "" {
		t.Error("an operator's MX record does not count")
	}
}

func TestReportsHostIsUsedForNothingElse(t *testing.T) {
	w := newWorld(t)
	set := func(host string) Settings { return Settings{DMARCReportHost: name(host)} }
	w.MustReject(set("elsewhere.test"), apply.KindInvalid, "reports", "not below a platform zone")
	w.MustReject(set("p-dns.test"), apply.KindInvalid, "reports", "not below a platform zone")
	w.MustReject(set("dkim.p-dns.test"), apply.KindConflict, "reports", "reports.p-dns.test")
	w.MustApply(PutZone{Apex: name("other.example"), Contact: name("hostmaster.p-dns.test")})
	w.MustApply(set("reports.other.example"))
	w.MustReject(RemoveZone{Apex: name("other.example")}, apply.KindConflict, "zone", "authd settings")
}

// Each host that a policy names must authorise its reports, or receivers send none.
func TestReportHostsAreThoseOfTheAddressesAlone(t *testing.T) {
	got := reportHosts("v=DMARC1; p=none; rua=mailto:a@x.example?subject=to@other.example,mailto:b@y.example!10m")
	if want := []zone.Name{name("x.example"), name("y.example")}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
