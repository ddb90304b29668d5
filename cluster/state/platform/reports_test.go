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
	chosen.Reports = name(host)
	w.Must(chosen)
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
	w.Must(PutNameServer{Label: "ns3", Addresses: addresses("203.0.113.53")})
	if got := w.recordsAt(host); got != all+mx("ns1", "ns2", "ns3") {
		t.Errorf("with another name server:\n%s", got)
	}
	// A policy that sends reports there needs no record of its own: it would hide the wildcard from others.
	reported := spec()
	reported.DMARC = "v=DMARC1; p=none; rua=mailto:a@" + host
	w.Must(PutPool{ID: "default", Spec: reported})
	w.Must(records{name("p-dns.test"), []zone.RRset{{Owner: name(host), Type: zone.TypeMX, TTL: 300, Data: [][]byte{append([]byte{0, 5}, name("mx.example")...)}}}})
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
		if chosen.Reports = ""; host != "" {
			chosen.Reports = name(host)
		}
		w.Must(chosen)
		got := w.recordsAt("reports.p-dns.test")
		if first == "" {
			first = got
		}
		if want := map[bool]string{true: first, false: policy}[host == "reports.p-dns.test"]; got != want || !strings.Contains(got, policy) {
			t.Errorf("when reports go to %q, there is\n%s", host, got)
		}
	}
	w.check()
	w.Must(records{name("p-dns.test"), []zone.RRset{{Owner: name("_dmarc.reports.p-dns.test"), Type: zone.TypeTXT}}})
	if got := w.recordsAt("reports.p-dns.test"); got != "" {
		t.Errorf("an operator deleted it, and there is\n%s", got)
	}
}

func TestRefusedReportsHostChangesNoRecord(t *testing.T) {
	w := newWorld(t)
	chosen := w.z.Settings()
	chosen.Reports = name("reports.p-dns.test")
	w.Must(chosen)
	w.Must(records{name("p-dns.test"), []zone.RRset{{Owner: name("others.p-dns.test"), Type: zone.TypeNS, TTL: 300, Data: [][]byte{[]byte(name("ns.example"))}}}})
	chosen.Reports = name("others.p-dns.test")
	w.Refuse(chosen, apply.KindInvalid, "reports", "delegation")
	if p, _ := w.z.Platform(name("p-dns.test")); len(p.Records) != 1 {
		t.Errorf("the operator has %d records", len(p.Records))
	}
}

func TestNoReportsWithoutMailServer(t *testing.T) {
	w := newWorld(t)
	if policy, address := w.z.ReportsPolicy(); policy != "" || address != "" {
		t.Errorf("without a host: %q, %q", policy, address)
	}
	chosen := w.z.Settings()
	chosen.Reports = name("reports.p-dns.test")
	w.Must(chosen)
	if policy, address := w.z.ReportsPolicy(); policy != name("_dmarc.reports.p-dns.test") || address != "dmarc@reports.p-dns.test" {
		t.Errorf("with a host: %q, %q", policy, address)
	}
	for label, address := range map[string]string{"face1": "203.0.113.1", "face2": "203.0.113.2"} {
		w.Must(secondaryOf(label, address))
		w.Must(NoteSecondary{Name: label, Listed: new(true)})
	}
	chosen.HiddenNodes = true
	w.Must(chosen)
	if policy, address := w.z.ReportsPolicy(); policy != "" || address != "" {
		t.Errorf("with hidden nodes: %q, %q", policy, address)
	}
	w.Must(records{name("p-dns.test"), []zone.RRset{{Owner: name("reports.p-dns.test"), Type: zone.TypeMX, TTL: 300, Data: [][]byte{append([]byte{0, 5}, name("mx.example")...)}}}})
	if policy, _ := w.z.ReportsPolicy(); policy == "" {
		t.Error("an operator's MX record does not count")
	}
}

func TestReportsHostIsUsedForNothingElse(t *testing.T) {
	w := newWorld(t)
	set := func(host string) Settings { return Settings{Reports: name(host)} }
	w.Refuse(set("elsewhere.test"), apply.KindInvalid, "reports", "not below a platform zone")
	w.Refuse(set("p-dns.test"), apply.KindInvalid, "reports", "not below a platform zone")
	w.Refuse(set("dkim.p-dns.test"), apply.KindConflict, "reports", "reports.p-dns.test")
	w.Must(PutPlatform{Apex: name("other.example"), Contact: name("hostmaster.p-dns.test")})
	w.Must(set("reports.other.example"))
	w.Refuse(DropPlatform{Apex: name("other.example")}, apply.KindConflict, "zone", "authd settings")
}

// Each host that a policy names must authorise its reports, or receivers send none.
func TestReportHostsAreThoseOfTheAddressesAlone(t *testing.T) {
	got := reportHosts("v=DMARC1; p=none; rua=mailto:a@x.example?subject=to@other.example,mailto:b@y.example!10m")
	if want := []zone.Name{name("x.example"), name("y.example")}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
