package dmarc

import (
	"archive/zip"
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/rogpeppe/go-internal/txtar"

	"authd/api"
	"authd/internal/testenv"
)

// reportXMLPrefix and reportXMLSuffix together form a report without rows.
const (
	reportXMLPrefix = "<feedback><report_metadata><org_name>r.example</org_name><report_id>1</report_id><date_range><begin>1764547200</begin><end>1764633599</end></date_range>" +
		"</report_metadata><policy_published><domain>customer.example</domain></policy_published>"
	reportXMLSuffix = "</feedback>"
	oneRowXML       = "<record><row><source_ip>192.0.2.1</source_ip><count>1</count></row></record>"
)

func TestReadRejectsHostileReports(t *testing.T) {
	testenv.MarkSlow(t)
	encode := func(text string, steps ...string) string {
		return string(encodePart(t, map[string][]byte{"x": []byte(text)}, append([]string{"x"}, steps...)))
	}
	encrypted := []byte(encode("<feedback/>", "zip"))
	encrypted[bytes.Index(encrypted, []byte(zipDirectorySignature))+8] |= 1
	for name, c := range map[string]struct{ raw, want string }{
		"decompression bomb": {encode(reportXMLPrefix+strings.Repeat("\x00", MaxReportSize), "gzip"),
			"more than 32 MiB"},
		"bomb of empty deflate blocks": {encode(encode("",
			"gzip")[:10]+strings.Repeat("\x00\x00\x00\xff\xff", 7_000_000), "gzip"), "more than 32 MiB"},
		"too many rows": {encode(reportXMLPrefix+strings.Repeat(oneRowXML, maxRowsPerMessage+1), "zip"),
			"more than 50000 rows"},
		"long text": {reportXMLPrefix + "<x>" + strings.Repeat("y", maxXMLTokenSize+1),
			"more than 64 KiB without a tag"},
		"a long comment": {reportXMLPrefix + "<!--" + strings.Repeat("<", maxXMLTokenSize+1),
			"more than 64 KiB without a tag"},
		"too many tags": {encode(reportXMLPrefix+strings.Repeat("<x/>", maxXMLTagsPerMessage), "gzip"),
			"more than 4194304 tags"},
		"deep nesting": {reportXMLPrefix + strings.Repeat("<x>", maxElementDepth),
			"more than 32 nested elements"},
		"nested compression": {encode("x", "gzip", "gzip", "gzip", "gzip"), "compressed more than 3 times"},
		"several compressed files": {"From: a@b.example\nContent-Type: multipart/mixed; boundary=b\n\n--b\n\n" +
			encode("<x/>", "gzip") + "\n--b\n\n" + encode(reportXMLPrefix+reportXMLSuffix, "gzip") + "\n--b--\n",
			"decompressed file is not a DMARC aggregate report"},
		"truncated gzip file": {encode(reportXMLPrefix+oneRowXML+reportXMLSuffix, "gzip")[:60],
			"unexpected EOF"},
		"truncated report": {reportXMLPrefix + oneRowXML, "report is truncated"},
		"encrypted zip":    {string(encrypted), "password-protected"},
		"no domain":        {"<feedback></feedback>", "no policy domain"},
		"no date range": {"<feedback><policy_published><domain>a.example</domain></policy_published></feedback>",
			"no date range"},
		"invalid time": {strings.Replace(reportXMLPrefix, "1764547200", "yesterday", 1) +
			reportXMLSuffix, `invalid Unix time "yesterday"`},
		"negative time": {strings.Replace(reportXMLPrefix, "1764547200", "-5", 1) + reportXMLSuffix,
			`invalid Unix time "-5"`},
		"end before begin": {strings.Replace(reportXMLPrefix, "1764633599", "5", 1) + reportXMLSuffix,
			"before it begins"},
		"HTML":       {"<!DOCTYPE html><html>", "root element is <html>"},
		"plain text": {"hello\nworld", "parse message"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := authenticateAndRead([]byte(c.raw)); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("ReadReports() error = %v, want %q in it", err, c.want)
			}
		})
	}
}

func TestCustomEntitiesAreNotExpanded(t *testing.T) {
	raw := `<!DOCTYPE feedback [<!ENTITY a "aaaa"><!ENTITY b "&a;&a;"><!ENTITY c SYSTEM "file:///etc/passwd">]>` +
		strings.Replace(reportXMLPrefix, "<report_id>1", "<report_id>&b;&c;&amp;\x1b[31m", 1) + reportXMLSuffix
	report, err := authenticateAndRead([]byte(raw))
	if err != nil || report.ID != "&b;&c;&[31m" {
		t.Errorf("report ID = %q, error %v, want %q, nil", report.ID, err, "&b;&c;&[31m")
	}
}

func TestAuthenticateRequiresAlignedSignature(t *testing.T) {
	body := "Content-Type: text/xml\r\n\r\n" + reportXMLPrefix + reportXMLSuffix + "\r\n"
	message := func(from string) []byte { return []byte("From: " + from + "\r\n" + body) }
	for name, c := range map[string]struct {
		raw           []byte
		authenticated bool
		want          string // the address if authenticated, otherwise the reason
	}{
		"signed by author domain": {signMessage(t, message("DMARC <a@Receiver.example>"), "receiver.example"),
			true, "a@receiver.example"},
		"display name in unknown charset": {signMessage(t, message("=?iso-2022-jp?B?GyRC?= <a@receiver.example>"),
			"receiver.example"), true, "a@receiver.example"},
		"signed by organizational domain": {signMessage(t, message("a@dmarc.receiver.example"), "receiver.example"),
			true, "a@dmarc.receiver.example"},
		"also signed by a relay": {signMessage(t, signMessage(t, message("a@receiver.example"),
			"receiver.example"), "relay.example"), true, "a@receiver.example"},
		"mbox format": {append([]byte("From a@receiver.example Mon Dec  1 00:00:00 2025\n"),
			bytes.ReplaceAll(signMessage(t, message("a@receiver.example"), "receiver.example"),
				[]byte("\r\n"), []byte("\n"))...), true, "a@receiver.example"},
		"unsigned": {message("a@receiver.example"),
			false, "the message has no DKIM signature from receiver.example"},
		"signed by unrelated domain": {signMessage(t, message("a@receiver.example"), "thief.example"),
			false, "the message has no DKIM signature from receiver.example"},
		"shares only a public suffix": {signMessage(t, message("a@receiver.co.uk"), "thief.co.uk"),
			false, "the message has no DKIM signature from receiver.co.uk"},
		"modified body": {bytes.Replace(signMessage(t, message("a@receiver.example"),
			"receiver.example"), []byte("customer"), []byte("Customer"), 1), false, "body hash did not verify"},
		"missing key": {signMessage(t, message("a@gone.example"), "gone.example"),
			false, "no key for signature"},
		"two From headers": {append([]byte("From: b@receiver.example\r\n"),
			signMessage(t, message("a@receiver.example"), "receiver.example")...), false, "2 From: headers"},
		"second From header disguised": {append([]byte("From: b@receiver.example\r\n"),
			bytes.Replace(signMessage(t, message("a@receiver.example"), "receiver.example"),
				[]byte("\r\nFrom:"), []byte("\r\nFrom :"), 1)...), false, "2 From: headers"},
		"expensive folded header": {append([]byte("X: y\r\n"+strings.Repeat(" \r\n", maxHeader)),
			signMessage(t, message("a@receiver.example"), "receiver.example")...), false, "oversized headers"},
		"too many colons in header": {append([]byte("X: "+strings.Repeat(":", maxColonsInHeader)+"\r\n"),
			signMessage(t, message("a@receiver.example"), "receiver.example")...), false, "too many headers"},
		"too many empty lines": {append(signMessage(t, message("a@receiver.example"), "receiver.example"),
			strings.Repeat("\n", maxConsecutiveNewlines+1)...), false, "thousands of empty lines"},
		"no sender": {[]byte(body), false, "0 From: headers"},
		"two addresses": {message("a@receiver.example, b@receiver.example"),
			false, "does not have exactly one address"},
	} {
		t.Run(name, func(t *testing.T) {
			report, err := authenticateAndRead(c.raw)
			got := report.Sender.Address
			if !report.Sender.Authenticated {
				got = report.Sender.AuthFailureReason
			}
			if err != nil {
				t.Fatal(err)
			}
			if report.Sender.Authenticated != c.authenticated {
				t.Errorf("Sender = %+v, want authenticated = %t", report.Sender, c.authenticated)
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("Sender = %+v, want %q in the address or reason", report.Sender, c.want)
			}
			if report.Sender.AuthRetryable {
				t.Errorf("Sender = %+v, want it not retryable", report.Sender)
			}
		})
	}
	report, err := authenticateAndRead(signMessage(t, message("a@silent.example"), "silent.example"))
	if err != nil || report.Sender.Authenticated || !report.Sender.AuthRetryable {
		t.Errorf("after a DNS timeout, Sender = %+v, error %v, want unauthenticated and retryable", report.Sender, err)
	}
}

// A few bytes from an attacker can decompress to gigabytes.
func TestOnlyAuthenticatedReportsAreDecompressed(t *testing.T) {
	compressed := "From: a@receiver.example\r\n\r\n" +
		string(encodePart(t, map[string][]byte{"x": []byte("no report")}, []string{"x", "gzip"}))
	queries := 0
	lookup := func(ctx context.Context, name string) ([]string, error) {
		queries++
		return fakeLookupTXT(ctx, name)
	}
	read := func(raw []byte) string {
		sender := Authenticate(t.Context(), raw, PrefetchKeys(t.Context(), raw, lookup))
		if !sender.Authenticated {
			return sender.AuthFailureReason
		}
		_, err := readFirstReport(sender, raw, MaxReportSize)
		return fmt.Sprint(err)
	}
	signed := signMessage(t, []byte(compressed), "receiver.example")
	for name, c := range map[string]struct {
		raw  []byte
		want string
	}{
		"unsigned": {[]byte(compressed), "the message has no DKIM signature"},
		"signed by unrelated domain": {signMessage(t, []byte(compressed), "thief.example"),
			"the message has no DKIM signature"},
		"modified": {append(signed[:len(signed):len(signed)], 'x'),
			"body hash did not verify"},
		"bare file": {[]byte(compressed[strings.Index(compressed, "\x1f"):]),
			"the report is a bare file"},
		"authenticated":     {signed, "decompressed file is not XML"},
		"a million headers": {[]byte(strings.Repeat("a:\r\n", 1_000_000)), "oversized headers"},
		"a million headers in nested message": {signMessage(t,
			[]byte("From: a@receiver.example\r\nContent-Type: message/rfc822\r\n\r\n"+
				strings.Repeat("a:\r\n", 1_000_000)), "receiver.example"), "more than 1024 KiB of headers"},
	} {
		if got := read(c.raw); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q in it", name, got, c.want)
		}
	}
	if queries != 3 {
		t.Errorf("sent %d DNS queries, want 3, one per message with an aligned signature", queries)
	}
	wrapped := signMessage(t, []byte("From: mailbox@reports.example\r\nContent-Type: message/rfc822\r\n\r\nFrom: a@receiver.example\r\n\r\n"+reportXMLPrefix+reportXMLSuffix), "reports.example")
	if report, err := readFirstReport(Authenticate(t.Context(), wrapped, fakeLookupTXT), wrapped,
		MaxReportSize); err != nil || report.Sender.Address != "mailbox@reports.example" ||
		report.Domain != "customer.example" {
		t.Errorf("ReadReports(nested message) = %+v, %v, want the report for customer.example from the outer sender",
			report, err)
	}
}

func TestPassingSignatureWinsForSameKey(t *testing.T) {
	signature := "<dkim><domain>customer.example</domain><selector>s1</selector><result>%s</result></dkim>"
	row := strings.Replace(oneRowXML, "</record>", "<auth_results>"+
		fmt.Sprintf(signature+signature+signature, "fail", "pass", "none")+"</auth_results></record>", 1)
	report, err := authenticateAndRead([]byte(reportXMLPrefix + row + reportXMLSuffix))
	if err != nil {
		t.Fatal(err)
	}
	if len(report.Keys) != 1 || report.Keys[0].Passed != 1 || report.Keys[0].Failed != 0 {
		t.Errorf("Keys = %+v, want one key with 1 passed and 0 failed", report.Keys)
	}
}

// Receivers often fail to escape XML metacharacters in names and comments.
func TestMalformedFreeTextDoesNotAffectCounts(t *testing.T) {
	report := func(text string) string {
		return "<feedback><report_metadata><org_name>" + text + "</org_name><email>" +
			text + "</email><extra_contact_info>" + text + "</extra_contact_info>" +
			"<report_id>1</report_id><date_range><begin>1764547200</begin><end>1764633599</end></date_range></report_metadata>" +
			"<policy_published><domain>customer.example</domain></policy_published>" +
			"<record><row><source_ip>192.0.2.1</source_ip><count>7</count><policy_evaluated><dkim>pass</dkim><reason><type>other</type><comment>" + text + "</comment></reason></policy_evaluated></row>" +
			"<identifiers><header_from>customer.example</header_from></identifiers><auth_results><dkim><domain>customer.example</domain><selector>s1</selector><human_result>" + text + "</human_result>" +
			"<result>pass</result></dkim><spf><domain>customer.example</domain><result>fail</result></spf></auth_results></record></feedback>"
	}
	check := func(name, raw string) {
		got, err := authenticateAndRead([]byte(raw))
		want := api.DMARCReportKeyCounts{Domain: "customer.example", Selector: "s1", Passed: 7}
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got.MessageCount != 7 || len(got.Rows) != 1 {
			t.Fatalf("%s: ReadReports() = %+v, want one row with 7 messages", name, got)
		}
		if !slices.Equal(got.Keys, []api.DMARCReportKeyCounts{want}) {
			t.Errorf("%s: ReadReports() = %+v, want the key %+v", name, got, want)
		}
		if !got.Rows[0].DKIMAligns {
			t.Errorf("%s: ReadReports() = %+v, want the row aligned", name, got)
		}
	}
	for name, text := range map[string]string{
		"an address":           "DMARC Reports <reports@receiver.example>",
		"a name in <>":         "DMARC <reports>",
		"a host in <>":         "DMARC <receiver.example>",
		"two words in <>":      "DMARC <see below>",
		"a comparison":         "score 3 < 5 and 7 > 6",
		"a <":                  "<",
		"many <":               "<<<a<b<",
		"a heart":              "we <3 mail",
		"an empty tag":         "a <> b </> c < / >",
		"an ampersand":         "Smith & Sons, R&D, AT&T; &bogus; &#xZZ; &",
		"control characters":   "a\x00b\x1b[31m\x08",
		"Latin-1":              "M\xfcller",
		"a quotation mark":     `"Smith' <a b="c>`,
		"unmatched end tags":   "a</b></i>",
		"report element names": "see <record> or <row> of <dkim> and <spf>",
		"unclosed tag":         "a<br>b",
		"a declaration":        "<!important> <?>",
		"count tag":            "<count>",
	} {
		check(name, report(text))
	}
	for _, end := range []string{"</org_name>", "</email>", "</extra_contact_info>", "</comment>", "</human_result>"} {
		check("without "+end, strings.Replace(report("Receiver"), end, "", 1))
	}
}

func FuzzRead(f *testing.F) {
	names, err := filepath.Glob("testdata/receivers/*.txt")
	if err != nil {
		f.Fatal(err)
	}
	for _, name := range names {
		archive, err := txtar.ParseFile(name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(buildMessageFromArchive(f, archive))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		report, err := authenticateAndRead(raw)
		if err != nil {
			return
		}
		total := uint64(0)
		for _, row := range report.Rows {
			total += row.MessageCount
		}
		if total != report.MessageCount {
			t.Errorf("rows add up to %d messages, but Messages = %d", total, report.MessageCount)
		}
		for _, key := range report.Keys {
			if key.Passed+key.Failed > total {
				t.Errorf("key %+v counts more than the total of %d messages", key, total)
			}
		}
		for _, text := range []string{report.ID, report.Domain,
			report.Sender.Address, report.Sender.AuthFailureReason} {
			if strings.ContainsFunc(text, func(c rune) bool { return !unicode.IsPrint(c) }) {
				t.Errorf("text %q contains non-printable characters", text)
			}
		}
	})
}

// Java deflates directory entries like files, so they have data and a data descriptor.
func TestZipDirectoryEntryWithDataIsSkipped(t *testing.T) {
	var archive bytes.Buffer
	zw := zip.NewWriter(&archive)
	// Package zip writes no data for a directory, so this one starts out as an empty file.
	if _, err := zw.Create("reports_"); err != nil {
		t.Fatal(err)
	}
	w, err := zw.Create("reports/report.xml")
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(w, reportXMLPrefix+reportXMLSuffix)
	if err := zw.Close(); err != nil {
		t.Fatal(err)
	}
	raw := bytes.ReplaceAll(archive.Bytes(), []byte("reports_"), []byte("reports/"))
	report, err := authenticateAndRead(raw)
	if err != nil || report.Domain != "customer.example" {
		t.Errorf("ReadReports() = report for %q, %v, want customer.example, nil", report.Domain, err)
	}
}
