package cli

import (
	"testing"

	"authd/api"
	"authd/zone"
)

func TestDKIMRecordComparisonIgnoresFormatting(t *testing.T) {
	for _, tt := range []struct {
		old, new string
		want     bool
	}{
		{"k=rsa; p=MIIB Ij", "v=DKIM1; k=rsa; p=MIIBIj", true},
		{"v=DKIM1; p=AAAA", "v=DKIM1; p=BBBB", false},
		{"v=DKIM1; p=AAAA", "v=DKIM1; p=", false}, // mail signed with the old key would fail
		{"v=DKIM1; p=", "v=DKIM1; p=BBBB", true},  // authd already publishes the next key
		{zone.NoRecords, "v=DKIM1; p=BBBB", true},
		{zone.NoRecords, "REFUSED", false},
		{"v=DKIM1; p=AAAA", zone.NoRecords, false},
		{"v=spf1 -all", zone.NoRecords, false},
		{"v=spf1 -all", "v=spf1 ~all", false},
	} {
		if got := isCompatibleDKIMRecord(tt.old, tt.new); got != tt.want {
			t.Errorf("isCompatibleDKIMRecord(%q, %q) = %t, want %t", tt.old, tt.new, got, tt.want)
		}
	}
}

func TestParseNameServerAddresses(t *testing.T) {
	for in, want := range map[string]string{
		"192.0.2.53": "192.0.2.53:53", "192.0.2.53:5300": "192.0.2.53:5300", "2001:db8::53": "[2001:db8::53]:53",
		"[2001:db8::53]:5300": "[2001:db8::53]:5300", "ns1.old.test": "ns1.old.test:53",
		"": "", "https://ns1.old.test": "", "one two": "",
	} {
		if got, err := addDefaultDNSPort(in); got != want || (err == nil) != (want != "") {
			t.Errorf("addDefaultDNSPort(%q) = %q, %v, want %q (with an error if empty)", in, got, err, want)
		}
	}
	for in, want := range map[string]string{
		"unix:/var/lib/authd-dns/api.sock":                "127.0.0.1:53",
		"https://192.0.2.11:8301,https://192.0.2.12:8301": "192.0.2.11:53",
		"node.p-dns.test:8301":                            "node.p-dns.test:53",
		"https://[2001:db8::1]:8301":                      "[2001:db8::1]:53",
		"://":                                             "",
	} {
		if got, err := dnsAddrFromAPIAddr(in); got != want || (err == nil) != (want != "") {
			t.Errorf("dnsAddrFromAPIAddr(%q) = %q, %v, want %q (with an error if empty)", in, got, err, want)
		}
	}
}

func TestTargetQuestions(t *testing.T) {
	list, err := questionsForCNAMETargets(&api.CNAMETargets{
		DKIM:     []string{"s1.old.test", "s2.old.test"},
		Bounce:   "b.old.test",
		Tracking: "c.old.test",
	})
	if err != nil || len(list) != 6 {
		t.Errorf("questionsForCNAMETargets(2 keys, bounce, click) = %v, %v, want 6 questions", list, err)
	}
	if list, err := questionsForCNAMETargets(nil); list != nil || err != nil {
		t.Errorf("questionsForCNAMETargets(nil) = %v, %v, want nil, nil", list, err)
	}
	if _, err := questionsForCNAMETargets(&api.CNAMETargets{DKIM: []string{"s1..old.test"}}); err == nil {
		t.Error("questionsForCNAMETargets with an invalid name succeeded, want an error")
	}
}
