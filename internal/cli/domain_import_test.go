package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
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

func TestImportByIDWarnsOfOmittedHosts(t *testing.T) {
	const id = "b6yt3xw7gq2lhd5ufr4kmz2jce"
	for _, tt := range []struct {
		columns, values string
		want            bool
	}{
		{"id", id, true},
		{"id,mode", id + ",cname", true},
		{"id,tracking_domain", id + ",", true},
		{"id,tracking_domain", id + ",go.news.shop.example", false},
		{"id,return_path_domain", id + ",em.news.shop.example", false},
		{"id,mode", id + ",delegated", false},
		{"mode", "cname", false},
	} {
		file := filepath.Join(t.TempDir(), "customers.csv")
		text := "tenant,domain," + tt.columns + "\nacme,news.shop.example," + tt.values + "\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		run := startAPI(t, servertest.New(t))
		check := func(step, out string, want bool) {
			if strings.Contains(out, "warning: no line has a tracking_domain") != want {
				t.Errorf("%s of %q printed %q, want a warning = %t", step, text, out, want)
			}
		}
		check("dry run", run(ExitOK, "domain", "import", file, "--dry-run"), tt.want)
		check("import", run(ExitOK, "domain", "import", file), tt.want)
		check("repetition", run(ExitOK, "domain", "import", file), false)
	}
}
