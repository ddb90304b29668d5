package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/internal/cli"
	"authd/keys/keystest"
)

// startFakeResolver serves records, a map from owner name to type and data, until the test ends. It
// follows CNAME records, and returns its UDP address.
func startFakeResolver(t *testing.T, records map[string]string) (address string) {
	t.Helper()
	packets, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{PacketConn: packets, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.RecursionAvailable = true
		for name := q.Question[0].Name; records[name] != ""; {
			rr, err := dns.NewRR(name + " 60 " + records[name])
			if err != nil {
				panic(err)
			}
			m.Answer = append(m.Answer, rr)
			name = strings.TrimPrefix(records[name], "CNAME ")
		}
		_ = w.WriteMsg(m)
	})}
	go func() { _ = s.ActivateAndServe() }()
	t.Cleanup(func() { _ = s.Shutdown() })
	return packets.LocalAddr().String()
}

func TestSurveyClassifiesCustomers(t *testing.T) {
	dir := t.TempDir()
	writeFile := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	txt := func(pair int) string {
		payload := keystest.Pair(pair).Payload()
		return fmt.Sprintf("TXT %q %q", payload[:200], payload[200:])
	}
	key := writeFile("keys/acme/mk1.private", string(keystest.Pair(0).PKCS8()))
	example, err := os.ReadFile("../../testdata/survey.csv") // the example that README.md links to
	if err != nil {
		t.Fatal(err)
	}
	list := writeFile("customers.csv", string(example)+"initech,,mk1\n")
	resolverAddr := startFakeResolver(t, map[string]string{
		"mk1._domainkey.acme.example.":  "CNAME mk1.acme.dkim.mailer.test.",
		"mk1.acme.dkim.mailer.test.":    txt(0),
		"mk1._domainkey.hooli.example.": txt(1),
	})
	survey := func(args ...string) (code int, out, errOut string) {
		var stdout, stderr strings.Builder
		code = cli.Run(t.Context(), append([]string{"survey", list, "--resolver", resolverAddr}, args...), strings.NewReader(""), &stdout, &stderr)
		return code, stdout.String(), stderr.String()
	}
	written := filepath.Join(dir, "import.csv")
	code, out, errOut := survey("--key-dir", filepath.Join(dir, "keys"), "--write-import-file", written, "--target-pattern", "{selector}.{tenant}.dkim.mailer.test")
	const want = `DKIM setup of 3 customers:

      1  with one CNAME: the customer must add a second one before a rotation (acme.example)
      1  with a key in a TXT record: the customer must edit DNS if the key is compromised (hooli.example)
      1  without a key that receivers can use (wonka.example)

`
	if code != cli.ExitPartial || !strings.HasPrefix(out, want) || !strings.Contains(errOut, "line 5: domain: missing\n") {
		t.Errorf("survey: exit status %d, stdout:\n%s\nstderr:\n%s\nwant status %d, an error for line 5, and stdout starting with:\n%s", code, out, errOut, cli.ExitPartial, want)
	}
	text, err := os.ReadFile(written)
	if want := "tenant,domain,mode,cname_targets,key_file,selector\nacme,acme.example,cname,mk1=mk1.acme.dkim.mailer.test;mk1-2," + key + ",mk1\n"; err != nil || string(text) != want {
		t.Errorf("survey wrote %q, %v, want %q", text, err, want)
	}

	// Without --target-pattern, the survey writes no names from DNS, and warns about that.
	bare := filepath.Join(dir, "bare.csv")
	_, out, _ = survey("--key-dir", filepath.Join(dir, "keys"), "--write-import-file", bare)
	if !strings.Contains(out, "omits CNAME targets of 1 customer (acme.example)") {
		t.Errorf("survey without --target-pattern printed %q, want a warning about acme.example", out)
	}
	if text, err := os.ReadFile(bare); err != nil || strings.Contains(string(text), "mailer.test") {
		t.Errorf("survey without --target-pattern wrote %q, %v, want no targets", text, err)
	}

	// The survey must not overwrite its own input.
	if code, _, errOut := survey("--key-dir", dir, "--write-import-file", list); code != cli.ExitFailure || !strings.Contains(errOut, "already exists") {
		t.Errorf("survey --write-import-file onto its input: exit status %d, stderr %q; want %d and an error that the file exists", code, errOut, cli.ExitFailure)
	}
	if code, out, _ := survey("-o", "json"); code != cli.ExitPartial || !strings.Contains(out, `"cname_target": "mk1.acme.dkim.mailer.test"`) {
		t.Errorf("survey -o json: exit status %d, want %d and the CNAME target in cname_target\n%s", code, cli.ExitPartial, out)
	}
	if code, _, errOut := survey("--resolver", "nowhere"); code != cli.ExitUsage || !strings.Contains(errOut, "192.0.2.53") {
		t.Errorf("survey with an invalid resolver: exit status %d, stderr %q; want %d and an example address", code, errOut, cli.ExitUsage)
	}
}

// TestSurveyOutputMatchesDocExample runs the survey command from docs/how-to/script.md on the input
// shown there, and compares the result with the output shown there.
func TestSurveyOutputMatchesDocExample(t *testing.T) {
	page, err := os.ReadFile("../../docs/how-to/script.md")
	if err != nil {
		t.Fatal(err)
	}
	_, step, _ := strings.Cut(string(page), "\n## 1. ")
	step, _, _ = strings.Cut(step, "\n## ")
	var blocks []string // the input file, the command and the output file
	for block := range strings.SplitSeq(step, "\n\n") {
		if text, ok := strings.CutPrefix(block, "    "); ok {
			blocks = append(blocks, strings.ReplaceAll(text, "\n    ", "\n")+"\n")
		}
	}
	if len(blocks) != 3 {
		t.Fatalf("step 1 of docs/how-to/script.md has the code blocks %q, want 3", blocks)
	}
	const keyFiles = "/etc/opendkim/keys"
	dir := t.TempDir()
	t.Chdir(dir)
	txt := func(pair int) string {
		payload := keystest.Pair(pair).Payload()
		return fmt.Sprintf("TXT %q %q", payload[:200], payload[200:])
	}
	resolverAddr := startFakeResolver(t, map[string]string{
		"mk1._domainkey.acme.example.": "CNAME mk1.acme.dkim.mailer.test.", "mk1.acme.dkim.mailer.test.": txt(0),
		"mk2._domainkey.acme.example.": "CNAME mk2.acme.dkim.mailer.test.", "mk2.acme.dkim.mailer.test.": txt(2),
		"mk1._domainkey.hooli.example.": txt(1),
	})
	for name, text := range map[string]string{
		"customers.csv": blocks[0], "acme.private": string(keystest.Pair(0).PKCS8()), "hooli.private": string(keystest.Pair(1).PKCS8()),
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var out, errOut strings.Builder
	command := strings.Fields(strings.NewReplacer(keyFiles, dir, "'", "").Replace(blocks[1]))[1:]
	if code := cli.Run(t.Context(), append(command, "--resolver", resolverAddr), strings.NewReader(""), &out, &errOut); code != 0 {
		t.Fatalf("survey: exit status %d, want 0\n%s%s", code, out.String(), errOut.String())
	}
	for _, want := range []string{"1  with a second key", "replace the other keys of 1 customer (acme.example)"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("survey printed %q, want %q in it", out.String(), want)
		}
	}
	written, err := os.ReadFile("import.csv")
	if got := strings.ReplaceAll(string(written), dir, keyFiles); err != nil || got != blocks[2] {
		t.Errorf("import.csv (read error: %v):\n%s\nwant, as in docs/how-to/script.md:\n%s", err, got, blocks[2])
	}
}
