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

// TestOtherProgramsGoOnWithAnExport exports a customer of each kind. Knot then answers as the nodes do, and OpenDKIM signs.
func TestOtherProgramsGoOnWithAnExport(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	c := l.startDev(l.build(""))
	c.platform("default")
	c.addReady("send.one.test", "delegated", "default")
	c.addReady("two.test", "cname", "default")
	dir := filepath.Join(l.dir, "export")
	if out, err := c.cli(1, "export", dir); err != nil || !strings.Contains(out, "2 zone files written") {
		t.Fatalf("%v\n%s", err, out)
	}
	if out, err := c.cli(1, "export", dir); err == nil || !strings.Contains(out, "is not empty") {
		t.Errorf("the same directory again: %v\n%s", err, out)
	}
	onlyForTheUser(t, dir)

	records, err := c.cli(1, "show", "two.test", "--records", "zone")
	if err != nil {
		t.Fatalf("%v\n%s", err, records)
	}
	l.write("export/zones/two.test.zone", "$ORIGIN two.test.\n"+soa+"@ NS ns.invalid.\n"+records) // the customer's own
	zones, questions := exportedZones(t, dir)
	other := l.knotWith(dir, zones)
	if err := answeredAlike(c.dns(1), other, questions); err != nil {
		t.Error(err)
	}
	for _, from := range []string{"send.one.test", "two.test"} {
		message := l.signedByOpenDKIM(dir, from)
		found, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{LookupTXT: func(name string) ([]string, error) { return textsAt(other, name) }})
		if err != nil || len(found) != 1 || found[0].Err != nil || found[0].Domain != from {
			t.Errorf("mail from %s: %+v, %v\n%s", from, found, err, message)
		}
	}
}

// knotWith starts Knot with the zone files as they are, and gives its address.
func (l *lab) knotWith(dir string, zones []string) (address string) {
	l.Helper()
	const at = "127.0.0.60"
	config := fmt.Sprintf("server:\n  rundir: %[1]s\n  listen: %[2]s@53\ndatabase:\n  storage: %[1]s\ntemplate:\n  - id: default\n    storage: %[3]s\n    zonefile-sync: -1\nzone:\n",
		l.dir, at, filepath.Join(dir, "zones"))
	for _, apex := range zones {
		config += fmt.Sprintf("  - domain: %s\n    file: %[1]s.zone\n", apex)
	}
	l.start("knot", exec.Command(l.program("knotd"), "-c", l.write("knot.conf", config)))
	for _, apex := range zones {
		l.eventually(labSettle, "Knot answering for "+apex, func() error {
			r, err := ask("udp", at+":53", apex, dns.TypeSOA)
			if err == nil && len(r.Answer) == 0 {
				err = fmt.Errorf("it answers %s", dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}
	return at + ":53"
}

// textsAt are the TXT records to which a name leads at one server.
func textsAt(server, name string) (all []string, err error) {
	for aliases := 0; len(all) == 0 && aliases < 4; aliases++ {
		r, err := ask("udp", server, name, dns.TypeTXT)
		if err != nil {
			return nil, err
		}
		for _, rr := range r.Answer {
			switch rr := rr.(type) {
			case *dns.TXT:
				all = append(all, strings.Join(rr.Txt, ""))
			case *dns.CNAME:
				name = rr.Target
			}
		}
	}
	return all, nil
}

// onlyForTheUser checks that nobody else can read the files.
func onlyForTheUser(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil && info.Mode()&0o077 != 0 {
			t.Errorf("%s has the mode %s", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// exportedZones are the zones with files, and a question for each record and for names that are not there.
func exportedZones(t *testing.T, dir string) (zones []string, questions map[question]bool) {
	t.Helper()
	questions = map[question]bool{}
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
			continue // no node answers it
		}
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			questions[question{fields[0], dns.StringToType[fields[3]]}] = true
			questions[question{fields[0], dns.TypeSRV}], questions[question{"made-up." + fields[0], dns.TypeTXT}] = true, true
		}
	}
	if len(questions) < 50 {
		t.Fatalf("only %d questions from %v", len(questions), paths)
	}
	return zones, questions
}

var (
	tableSetting = regexp.MustCompile(`(?m)^ +((?:Key|Signing)Table .*)`)
	// insertedHeader is how opendkim -t shows the header that it adds.
	insertedHeader = regexp.MustCompile(`(?s)hname='(DKIM-Signature)' hvalue='([^']*)'`)
)

// signedByOpenDKIM signs a message as README.txt says. The directories above those of a test are open to others.
func (l *lab) signedByOpenDKIM(dir, from string) []byte {
	l.Helper()
	guide, err := os.ReadFile(filepath.Join(dir, "README.txt"))
	if err != nil {
		l.Fatal(err)
	}
	config := "Mode s\nRequireSafeKeys no\n"
	for _, line := range tableSetting.FindAllStringSubmatch(string(guide), -1) {
		config += line[1] + "\n"
	}
	message := fmt.Sprintf("From: hello@%s\r\nTo: somebody@receiver.test\r\nSubject: News\r\n\r\nGood news!\r\n", from)
	out := l.run("opendkim", "-x", l.write("opendkim.conf", config), "-vvv", "-t", l.write("message", message))
	header := insertedHeader.FindStringSubmatch(out)
	if header == nil {
		l.Fatalf("no signature:\n%s", out)
	}
	return []byte(header[1] + ": " + strings.ReplaceAll(header[2], "\n", "\r\n") + "\r\n" + message)
}
