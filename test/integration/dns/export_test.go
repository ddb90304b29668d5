package dns

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestExportWorksWithKnotAndOpenDKIM exports one domain in each mode. With the exported files, Knot
// must give the same answers as the nodes, and OpenDKIM must produce valid signatures.
func TestExportWorksWithKnotAndOpenDKIM(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	c := testbed.StartCluster(l, testbed.Build(l, ""))
	c.AddPoolsAndTenant("default")
	c.WaitForStandby(c.AddDomain("send.one.test", "delegated").Name)
	c.WaitForStandby(c.AddDomain("two.test", "cname").Name)
	dir := filepath.Join(l.Dir, "export")
	if out, err := c.TryCLI(1, "export", dir); err != nil ||
		!strings.Contains(out, "Wrote 2 zone files and the private keys of 2 domains") {
		t.Fatalf("authd export: error = %v, want 2 zone files and 2 domains written:\n%s", err, out)
	}
	if out, err := c.TryCLI(1, "export", dir); err == nil || !strings.Contains(out, "is not empty") {
		t.Errorf("second export to the same directory: error = %v, want a rejection:\n%s", err, out)
	}
	checkOwnerOnlyPermissions(t, dir)

	records, err := c.TryCLI(1, "domain", "show", "two.test", "--records", "zone")
	if err != nil {
		t.Fatalf("authd domain show: %v\n%s", err, records)
	}
	// This is the customer's own zone.
	l.WriteFile("export/zones/two.test.zone", "$ORIGIN two.test.\n"+testbed.SOA+"@ NS ns.invalid.\n"+records)
	zones, queries := readExportedZones(t, dir)
	knotAddr := startKnotWithExport(l, dir, zones)
	if err := compareReplies(c.DNSAddr(1), knotAddr, queries); err != nil {
		t.Errorf("Knot's answers differ from the node's: %v", err)
	}
	verifier := testbed.NewVerifier(t, testbed.Msgauth, func(name string) ([]string, error) {
		return lookupTXTFollowingCNAMEs(knotAddr, name)
	})
	for from, otherFields := range map[string]string{
		"send.one.test": "",
		"two.test": "To: a@receiver.test\r\nCc: b@receiver.test\r\nReply-To: help@two.test\r\n" +
			"Subject: News\r\nContent-Type: text/plain\r\n",
	} {
		message := signWithOpenDKIM(l, dir, "From: hello@"+from+"\r\n"+otherFields+"\r\nGood news!\r\n")
		if err := verifier.CheckOversigned(message); err != nil {
			t.Errorf("%v\n%s", err, message)
		}
		if signers, err := verifier.Verify(message); err != nil || !slices.Equal(signers, []string{from}) {
			t.Errorf("Verify = %q, %v; want one valid signature, by %s:\n%s", signers, err, from, message)
		}
	}
}

// startKnotWithExport starts Knot on the unmodified zone files in the export directory dir, and
// returns its address.
func startKnotWithExport(l *testnet.Lab, dir string, zones []string) (address string) {
	l.Helper()
	const ip = "127.0.0.60"
	config := fmt.Sprintf("server:\n  rundir: %[1]s\n  listen: %[2]s@53\ndatabase:\n  storage: %[1]s\ntemplate:\n  - id: default\n    storage: %[3]s\n    zonefile-sync: -1\nzone:\n",
		l.Dir, ip, filepath.Join(dir, "zones"))
	for _, apex := range zones {
		config += fmt.Sprintf("  - domain: %s\n    file: %[1]s.zone\n", apex)
	}
	l.Start("knot", exec.Command(l.ProgramPath("knotd"), "-c", l.WriteFile("knot.conf", config)))
	for _, apex := range zones {
		l.Eventually(testbed.Timeout, "Knot to answer for "+apex, func() error {
			r, err := testbed.Query("udp", ip+":53", apex, dns.TypeSOA)
			if err == nil && len(r.Answer) == 0 {
				err = fmt.Errorf("SOA query returned %s without an answer", dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}
	return ip + ":53"
}

// lookupTXTFollowingCNAMEs returns the TXT records for name from a single server, following CNAME
// records for up to four queries.
func lookupTXTFollowingCNAMEs(server, name string) (texts []string, err error) {
	for aliases := 0; len(texts) == 0 && aliases < 4; aliases++ {
		r, err := testbed.Query("udp", server, name, dns.TypeTXT)
		if err != nil {
			return nil, err
		}
		for _, rr := range r.Answer {
			switch rr := rr.(type) {
			case *dns.TXT:
				texts = append(texts, strings.Join(rr.Txt, ""))
			case *dns.CNAME:
				name = rr.Target
			}
		}
	}
	return texts, nil
}

// checkOwnerOnlyPermissions checks that nothing in dir is accessible to the group or to others.
func checkOwnerOnlyPermissions(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil && info.Mode()&0o077 != 0 {
			t.Errorf("%s has mode %s, want no access for group or others", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// readExportedZones returns the apexes of the zone files in dir. It also returns a query for each
// record in them, and queries for types and names that do not exist.
func readExportedZones(t *testing.T, dir string) (zones []string, queries map[dnsQuestion]bool) {
	t.Helper()
	queries = map[dnsQuestion]bool{}
	paths, err := filepath.Glob(filepath.Join(dir, "zones", "*.zone"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		apex := strings.TrimSuffix(filepath.Base(path), ".zone")
		zones = append(zones, apex)
		if apex == "two.test" {
			continue // the nodes do not serve the customer's own zone
		}
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			queries[dnsQuestion{fields[0], dns.StringToType[fields[3]]}] = true
			queries[dnsQuestion{fields[0], dns.TypeSRV}] = true
			queries[dnsQuestion{"made-up." + fields[0], dns.TypeTXT}] = true
		}
	}
	if len(queries) < 50 {
		t.Fatalf("got %d queries from %v, want at least 50", len(queries), paths)
	}
	return zones, queries
}

var (
	openDKIMSettingPattern = regexp.MustCompile(`(?m)^ +(\w+(?:Table|Headers) .*)`)
	// openDKIMInsertedHeaderPattern matches the header field that "opendkim -t" reports it would
	// add.
	openDKIMInsertedHeaderPattern = regexp.MustCompile(`(?s)hname='(DKIM-Signature)' hvalue='([^']*)'`)
)

// signWithOpenDKIM signs a message with the configuration in the export's README.txt. It turns off
// RequireSafeKeys, because the parents of a test's directory are accessible to other users.
func signWithOpenDKIM(l *testnet.Lab, dir, message string) []byte {
	l.Helper()
	guide, err := os.ReadFile(filepath.Join(dir, "README.txt"))
	if err != nil {
		l.Fatal(err)
	}
	config := "Mode s\nRequireSafeKeys no\nOversignHeaders From\n" // Debian's file has the last line
	for _, line := range openDKIMSettingPattern.FindAllStringSubmatch(string(guide), -1) {
		config += line[1] + "\n"
	}
	out := l.Run("opendkim", "-x", l.WriteFile("opendkim.conf", config),
		"-vvv", "-t", l.WriteFile("message", message))
	header := openDKIMInsertedHeaderPattern.FindStringSubmatch(out)
	if header == nil {
		l.Fatalf("opendkim added no signature:\n%s", out)
	}
	return []byte(header[1] + ": " + strings.ReplaceAll(header[2], "\n", "\r\n") + "\r\n" + message)
}
