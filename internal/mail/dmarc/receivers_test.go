package dmarc

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/rogpeppe/go-internal/txtar"

	"authd/api"
)

var update = flag.Bool("update", false, "rewrite the expected output in testdata/receivers")

// Each file in testdata/receivers holds a report in the format of one real receiver. It starts with
// a description of that format's quirks, followed by the message or file and the expected output. A
// line such as
//
//	@ report.xml | gzip | base64
//
// stands for another section of the same file, encoded by those steps.
func TestReadRealReceiverReports(t *testing.T) {
	names, err := filepath.Glob("testdata/receivers/*.txt")
	if err != nil || len(names) < 20 {
		t.Fatalf("Glob() = %d files, %v, want at least 20", len(names), err)
	}
	for _, name := range names {
		t.Run(strings.TrimSuffix(filepath.Base(name), ".txt"), func(t *testing.T) {
			archive, err := txtar.ParseFile(name)
			if err != nil {
				t.Fatal(err)
			}
			got := formatReport(authenticateAndRead(buildMessageFromArchive(t, archive)))
			last := len(archive.Files) - 1
			if *update {
				if archive.Files[last].Name == "read" {
					archive.Files = archive.Files[:last]
				}
				archive.Files = append(archive.Files, txtar.File{Name: "read", Data: []byte(got)})
				if err := os.WriteFile(name, txtar.Format(archive), 0o600); err != nil {
					t.Fatal(err)
				}
			} else if want := string(archive.Files[last].Data); got != want {
				t.Errorf("got:\n%s\nwant:\n%s", got, want)
			}
		})
	}
}

// authenticateAndRead processes a message as a node does. It first wraps a bare file in a message.
func authenticateAndRead(raw []byte) (api.DMARCReport, error) {
	if detectFormat(raw) != formatUnknown {
		raw = append([]byte("From: a@receiver.example\n\n"), raw...)
	}
	return readFirstReport(Authenticate(context.Background(), raw, fakeLookupTXT), raw, MaxReportSize)
}

// readFirstReport returns the first report in a message, unless more than rows was rejected.
func readFirstReport(sender api.DMARCReportSender, raw []byte, maxSize int) (api.DMARCReport, error) {
	reports, rejected := ReadReports(sender, raw, maxSize)
	for _, err := range rejected {
		if !errors.Is(err, errMalformedRows) {
			return api.DMARCReport{}, err
		}
	}
	return reports[0], nil
}

// buildMessageFromArchive assembles the message or file that a test archive describes.
func buildMessageFromArchive(t testing.TB, archive *txtar.Archive) []byte {
	t.Helper()
	parts := map[string][]byte{}
	for _, f := range archive.Files {
		parts[f.Name] = f.Data
	}
	text, isMessage := parts["message"]
	if !isMessage {
		text = parts["file"]
	}
	var raw []byte
	for line := range bytes.Lines(text) {
		if steps, ok := bytes.CutPrefix(line, []byte("@ ")); ok {
			line = encodePart(t, parts, strings.Split(strings.TrimSpace(string(steps)), " | "))
		}
		raw = append(raw, line...)
	}
	if isMessage {
		raw = bytes.ReplaceAll(raw, []byte("\n"), []byte("\r\n"))
	}
	if signer := strings.TrimSpace(string(parts["signed by"])); signer != "" {
		raw = signMessage(t, raw, signer)
	}
	return raw
}

func encodePart(t testing.TB, parts map[string][]byte, steps []string) []byte {
	t.Helper()
	data, ok := parts[steps[0]]
	if !ok {
		t.Fatalf("unknown section %q", steps[0])
	}
	for _, step := range steps[1:] {
		var out bytes.Buffer
		switch step {
		case "gzip":
			w := gzip.NewWriter(&out)
			w.Write(data)
			w.Close()
		case "zip":
			w := zip.NewWriter(&out)
			f, err := w.Create(steps[0])
			if err != nil {
				t.Fatal(err)
			}
			f.Write(data)
			w.Close()
		case "line":
			fmt.Fprintf(&out, "%s\r\n", data)
		case "latin1":
			for _, c := range string(data) {
				out.WriteByte(byte(c))
			}
		case "utf16":
			out.WriteString("\xff\xfe")
			for _, unit := range utf16.Encode([]rune(string(data))) {
				out.Write([]byte{byte(unit), byte(unit >> 8)})
			}
		case "base64":
			text := base64.StdEncoding.EncodeToString(data)
			for ; len(text) > 76; text = text[76:] {
				out.WriteString(text[:76] + "\n")
			}
			out.WriteString(text + "\n")
		default:
			t.Fatalf("unknown encoding step %q", step)
		}
		data = out.Bytes()
	}
	return data
}

// testKey signs the test messages of all domains.
var testKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

func signMessage(t testing.TB, raw []byte, domain string) []byte {
	t.Helper()
	var out bytes.Buffer
	if err := dkim.Sign(&out, bytes.NewReader(raw), &dkim.SignOptions{
		Domain: domain, Selector: "s1", Signer: testKey,
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	}); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// fakeLookupTXT serves testKey at the selector s1 of every domain, except that silent.example times
// out and gone.example does not exist.
func fakeLookupTXT(_ context.Context, name string) ([]string, error) {
	switch {
	case strings.HasSuffix(name, ".silent.example"):
		return nil, &net.DNSError{Err: "no answer", Name: name, IsTimeout: true}
	case !strings.HasPrefix(name, "s1._domainkey.") || strings.HasSuffix(name, ".gone.example"):
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	public := testKey.Public().(ed25519.PublicKey)
	return []string{"v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(public)}, nil
}

// formatReport formats a report or error like the expected output in the test files.
func formatReport(r api.DMARCReport, err error) string {
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	var b strings.Builder
	proof := "proven"
	if !r.Sender.Authenticated {
		proof = "not proven: " + r.Sender.AuthFailureReason
	}
	fmt.Fprintf(&b, "from %q, %s\n", r.Sender.Address, proof)
	fmt.Fprintf(&b, "report %q, %s to %s\n", r.ID, r.Begin.Format(time.RFC3339), r.End.Format(time.RFC3339))
	fmt.Fprintf(&b, "%d messages of %s\n", r.MessageCount, r.Domain)
	for _, k := range r.Keys {
		fmt.Fprintf(&b, "key %q of %s: %d passed, %d failed\n", k.Selector, k.Domain, k.Passed, k.Failed)
	}
	for _, row := range r.Rows {
		fmt.Fprintf(&b, "%d from %s as %s: dkim %v, spf %v",
			row.MessageCount, row.SourceIP, row.FromDomain, row.DKIMAligns, row.SPFAligns)
		for _, s := range row.DKIMSignatures {
			fmt.Fprintf(&b, "; dkim %s %q %s", s.Domain, s.Selector, s.Result)
		}
		b.WriteByte('\n')
	}
	return b.String()
}
