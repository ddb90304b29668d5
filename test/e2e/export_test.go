package e2e_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"
)

// TestExportWorksWithKnotAndOpenDKIM exports one domain in each mode. With the exported files, Knot
// must give the same answers as the nodes, and OpenDKIM must produce valid signatures.
func TestExportWorksWithKnotAndOpenDKIM(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	c := l.startAuthdDev(l.buildAuthd(""))
	c.createPoolsAndTenant("default")
	c.addDomainWithStandby("send.one.test", "delegated", "default")
	c.addDomainWithStandby("two.test", "cname", "default")
	dir := filepath.Join(l.dir, "export")
	if out, err := c.runCLI(1, "export", dir); err != nil ||
		!strings.Contains(out, "Wrote 2 zone files and the private keys of 2 domains") {
		t.Fatalf("authd export: error = %v, want 2 zone files and 2 domains written:\n%s", err, out)
	}
	if out, err := c.runCLI(1, "export", dir); err == nil || !strings.Contains(out, "is not empty") {
		t.Errorf("second export to the same directory: error = %v, want a rejection:\n%s", err, out)
	}
	checkOwnerOnlyPermissions(t, dir)

	records, err := c.runCLI(1, "domain", "show", "two.test", "--records", "zone")
	if err != nil {
		t.Fatalf("authd domain show: %v\n%s", err, records)
	}
	// This is the customer's own zone.
	l.writeFile("export/zones/two.test.zone", "$ORIGIN two.test.\n"+soaRecord+"@ NS ns.invalid.\n"+records)
	zones, queries := readExportedZones(t, dir)
	knotAddr := l.startKnotWithExport(dir, zones)
	if err := compareReplies(c.dnsAddr(1), knotAddr, queries); err != nil {
		t.Errorf("Knot's answers differ from the node's: %v", err)
	}
	for _, from := range []string{"send.one.test", "two.test"} {
		message := l.signWithOpenDKIM(dir, from)
		results, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{
			LookupTXT: func(name string) ([]string, error) { return lookupTXTFollowingCNAMEs(knotAddr, name) },
		})
		if err != nil || len(results) != 1 {
			t.Fatalf("verifying mail from %s = %+v, %v; want one signature:\n%s", from, results, err, message)
		}
		if results[0].Err != nil || results[0].Domain != from {
			t.Errorf("signature = %+v, want a valid one by %s:\n%s", results[0], from, message)
		}
	}
}

// startKnotWithExport starts Knot on the unmodified zone files in the export directory dir, and
// returns its address.
func (l *lab) startKnotWithExport(dir string, zones []string) (address string) {
	l.Helper()
	const ip = "127.0.0.60"
	config := fmt.Sprintf("server:\n  rundir: %[1]s\n  listen: %[2]s@53\ndatabase:\n  storage: %[1]s\ntemplate:\n  - id: default\n    storage: %[3]s\n    zonefile-sync: -1\nzone:\n",
		l.dir, ip, filepath.Join(dir, "zones"))
	for _, apex := range zones {
		config += fmt.Sprintf("  - domain: %s\n    file: %[1]s.zone\n", apex)
	}
	l.startProcess("knot", exec.Command(l.requiredProgramPath("knotd"), "-c", l.writeFile("knot.conf", config)))
	for _, apex := range zones {
		l.eventually(labSettleTimeout, "Knot to answer for "+apex, func() error {
			r, err := queryDNS("udp", ip+":53", apex, dns.TypeSOA)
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
		r, err := queryDNS("udp", server, name, dns.TypeTXT)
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
	openDKIMTableSettingPattern = regexp.MustCompile(`(?m)^ +((?:Key|Signing)Table .*)`)
	// openDKIMInsertedHeaderPattern matches the header field that "opendkim -t" reports it would
	// add.
	openDKIMInsertedHeaderPattern = regexp.MustCompile(`(?s)hname='(DKIM-Signature)' hvalue='([^']*)'`)
)

// signWithOpenDKIM signs a message with the configuration in the export's README.txt. It turns off
// RequireSafeKeys, because the parents of a test's directory are accessible to other users.
func (l *lab) signWithOpenDKIM(dir, from string) []byte {
	l.Helper()
	guide, err := os.ReadFile(filepath.Join(dir, "README.txt"))
	if err != nil {
		l.Fatal(err)
	}
	config := "Mode s\nRequireSafeKeys no\n"
	for _, line := range openDKIMTableSettingPattern.FindAllStringSubmatch(string(guide), -1) {
		config += line[1] + "\n"
	}
	message := fmt.Sprintf("From: hello@%s\r\nTo: somebody@receiver.test\r\nSubject: News\r\n\r\nGood news!\r\n", from)
	out := l.runProgram("opendkim", "-x", l.writeFile("opendkim.conf", config),
		"-vvv", "-t", l.writeFile("message", message))
	header := openDKIMInsertedHeaderPattern.FindStringSubmatch(out)
	if header == nil {
		l.Fatalf("opendkim added no signature:\n%s", out)
	}
	return []byte(header[1] + ": " + strings.ReplaceAll(header[2], "\n", "\r\n") + "\r\n" + message)
}
