package dmarc

import (
	"archive/zip"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"html"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"authd/api"
)

func gzipText(t *testing.T, text string) string {
	return string(encodePart(t, map[string][]byte{"x": []byte(text)}, []string{"x", "gzip"}))
}

func zipFiles(t *testing.T, method uint16, files ...string) string {
	var out strings.Builder
	archive := zip.NewWriter(&out)
	for _, file := range files {
		w, err := archive.CreateHeader(&zip.FileHeader{Name: "report", Method: method})
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(w, file)
	}
	archive.Close()
	return out.String()
}

func attachment(file string) string {
	return "Content-Type: application/octet-stream\nContent-Transfer-Encoding: base64\n\n" +
		base64.StdEncoding.EncodeToString([]byte(file))
}

// multipartOf returns a multipart entity with two cover notes and the given parts.
func multipartOf(parts ...string) string {
	boundary := fmt.Sprintf("b%db", len(strings.Join(parts, ""))) // differs from nested boundaries
	text := "Content-Type: multipart/mixed; boundary=" + boundary + "\n"
	for _, part := range append([]string{"\nHello", "Content-Type: text/html\n\n<p>Hello</p>"}, parts...) {
		text += "\n--" + boundary + "\n" + part
	}
	return text + "\n--" + boundary + "--\n"
}

// A messageGenerator packs valid and broken reports into random containers.
type messageGenerator struct {
	t         *testing.T
	random    *rand.Rand
	validIDs  []string
	numBroken int
}

func (g *messageGenerator) report() string {
	id := fmt.Sprint(len(g.validIDs))
	g.validIDs = append(g.validIDs, id)
	return `<?xml version="1.0"?>` + strings.Replace(reportXMLPrefix, ">1<", ">"+id+"<", 1) +
		oneRowXML + reportXMLSuffix + "\n"
}

func (g *messageGenerator) file(depth int) string {
	switch kind := g.random.IntN(6); {
	case kind == 0:
		g.numBroken++
		broken := []string{"<feedback>", reportXMLPrefix, "<feedback/>", "BZh91AY",
			zipEntrySignature, "<x>" + reportXMLPrefix + reportXMLSuffix}
		return broken[g.random.IntN(len(broken))]
	case kind == 1:
		return g.report() + g.report()
	case kind == 2 || depth == 0:
		return g.report()
	case kind == 3:
		text := g.file(depth - 1)
		split := g.random.IntN(len(text))
		return gzipText(g.t, text[:split]) + gzipText(g.t, text[split:]) + "\r\n"
	case kind == 4:
		return zipFiles(g.t, zip.Store, g.file(depth-1), g.file(depth-1))
	}
	return zipFiles(g.t, zip.Deflate, g.file(depth-1), g.file(depth-1))
}

func (g *messageGenerator) part(depth int) string {
	switch kind := g.random.IntN(4); {
	case kind == 0 || depth == 0:
		return attachment(g.file(2))
	case kind == 1:
		return "Content-Type: message/rfc822\n\n" + g.part(depth-1)
	}
	return multipartOf(g.part(depth-1), g.part(depth-1))
}

func TestEveryReportIsReadOrRejected(t *testing.T) {
	for seed := range uint64(300) {
		g := &messageGenerator{t: t, random: rand.New(rand.NewPCG(seed, 0))}
		reports, rejected := ReadReports(api.DMARCReportSender{}, []byte(g.part(2)), MaxReportSize)
		var ids []string
		for _, r := range reports {
			ids = append(ids, r.ID)
		}
		if !slices.Equal(ids, g.validIDs) || len(rejected) != g.numBroken {
			t.Fatalf("seed %d: ReadReports() = %v, %v, want %v and %d errors",
				seed, ids, rejected, g.validIDs, g.numBroken)
		}
	}
}

func TestPartlyReadMessageHasReason(t *testing.T) {
	const report = reportXMLPrefix + oneRowXML + reportXMLSuffix
	large := attachment(gzipText(t, reportXMLPrefix+strings.Repeat(oneRowXML, 8000)+reportXMLSuffix))
	deep := strings.Repeat("Content-Type: message/rfc822\n\n", maxNestingDepth) + attachment(report)
	many := slices.Repeat([]string{report}, maxFilesPerMessage+1)
	for _, tt := range []struct{ name, part, want string }{
		{"shared size limit", multipartOf(large, large), "more than 1 MiB"},
		{"many parts", multipartOf(slices.Repeat([]string{"\nHello"}, maxFilesPerMessage)...), "more than 128"},
		{"many entries", attachment(zipFiles(t, zip.Store, many...)), "more than 128"},
		{"many members", attachment(strings.Repeat(gzipText(t, " "), maxFilesPerMessage)), "more than 128"},
		{"many documents", attachment(strings.Join(many, "")), "more than 128"},
		{"deep nesting", deep, "nested more than"},
		{"malformed part", "no header\n\n" + report, "read MIME part"},
		{"report in a cover note", "\nHello\n" + report, "embedded"},
		{"gzip in a cover note", "\nHello\n" + gzipText(t, report), "embedded"},
		{"zip in a cover note", "\nHello\n" + zipFiles(t, zip.Deflate, report), "embedded"},
		{"zip in an image", "Content-Type: image/gif\n\nGIF89a" + zipFiles(t, zip.Deflate, report), "embedded"},
		{"base64 gzip in a cover note", "\n" + attachment(gzipText(t, report)), "embedded"},
		{"base64 zip in a cover note", "\n" + attachment(zipFiles(t, zip.Deflate, report)), "embedded"},
		{"base64 report in a cover note", "\n" + attachment(report), "embedded"},
		{"uuencoded gzip in a cover note", "\nbegin 644 report.xml.gz\nM'XL(````", "embedded"},
		{"UTF-16 report in a cover note", "\nHello" + strings.Join(strings.Split(report, ""), "\x00"), "embedded"},
		{"escaped report in HTML", "Content-Type: text/html\n\n<pre>" + html.EscapeString(report), "embedded"},
		{"base64 gzip in HTML", "Content-Type: text/html\n\n<pre>" + attachment(gzipText(t, report)), "follows XML"},
		{"report in the preamble", strings.Replace(multipartOf(), "\n\n", "\n\n"+report+"\n", 1), "embedded"},
		{"report in the epilogue", multipartOf() + attachment(report), "embedded"},
		{"report after gzip", attachment(gzipText(t, report) + report), "read gzip member"},
		{"two equal archives", attachment(strings.Repeat(zipFiles(t, zip.Deflate, report), 2)), "does not list"},
		{"two archives", attachment(zipFiles(t, zip.Store, report) + zipFiles(t, zip.Deflate, report)),
			"does not list"},
		{"gzip after zip", attachment(zipFiles(t, zip.Store, report) + gzipText(t, report)), "does not list"},
		{"report after zip", attachment(zipFiles(t, zip.Store, report) + report), "embedded"},
		{"gzip after report", attachment(report + gzipText(t, report)), "follows XML"},
		{"zip after report", attachment(report + "<!-- -->" + zipFiles(t, zip.Deflate, report)), "follows XML"},
		{"malformed row", attachment(strings.Replace(report, "192.0.2.1", "x", 1)), "rows skipped"},
	} {
		reports, rejected := ReadReports(api.DMARCReportSender{},
			[]byte(multipartOf(attachment(report), tt.part)), 1<<20)
		if len(reports) == 0 || !strings.Contains(fmt.Sprint(rejected), tt.want) {
			t.Errorf("%s: ReadReports() = %d reports, %v, want at least one, and %q",
				tt.name, len(reports), rejected, tt.want)
		}
	}
}

func TestDamagedReportIsNotCounted(t *testing.T) {
	// The report is longer than the buffers, so that parsing starts before the checksum is read.
	unclosed := reportXMLPrefix + strings.Repeat(oneRowXML, 100)
	report := unclosed + reportXMLSuffix
	storeInGzip := func(text string) string {
		var out strings.Builder
		w, _ := gzip.NewWriterLevel(&out, gzip.NoCompression) // the level is valid
		fmt.Fprint(w, text)
		w.Close()
		return out.String()
	}
	corrupt := strings.NewReplacer("<count>1", "<count>9", "1\x009\x002", "1\x009\x003").Replace
	stored := storeInGzip(report)
	for _, tt := range []struct{ name, file, want string }{
		{"no end tag", unclosed, "truncated"},
		{"no end tag before a report", unclosed + report, "second report"},
		{"partial row before a report", unclosed + "<record><row>" + report, "second report"},
		{"gzip checksum", corrupt(stored), "checksum"},
		{"gzip checksum of UTF-16",
			corrupt(storeInGzip(strings.Join(strings.Split(report, ""), "\x00") + "\x00")), "checksum"},
		{"gzip checksum after another error", corrupt(storeInGzip(report + "<feedback/>" + report)), "checksum"},
		{"gzip without checksum", stored[:len(stored)-8], "unexpected EOF"},
		{"zip checksum", corrupt(zipFiles(t, zip.Store, report)), "checksum"},
	} {
		message := multipartOf(attachment(stored), attachment(tt.file), attachment(stored))
		reports, rejected := ReadReports(api.DMARCReportSender{}, []byte(message), MaxReportSize)
		if len(reports) != 2 || !strings.Contains(fmt.Sprint(rejected), tt.want) {
			t.Errorf("%s: ReadReports() = %d reports, %v, want the 2 intact ones, and %q",
				tt.name, len(reports), rejected, tt.want)
		}
	}
}
