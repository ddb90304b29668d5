package dmarc

import (
	"strings"
	"testing"
)

// These constants mirror the limits in package dkimdiag.
const (
	maxHeader              = 32 << 10
	maxColonsInHeader      = 1000
	maxConsecutiveNewlines = 8 << 10
)

// BenchmarkAuthenticateAndRead measures the cost of a typical report and of the most expensive
// messages that an attacker can send.
func BenchmarkAuthenticateAndRead(b *testing.B) {
	row := strings.Replace(oneRowXML, "</record>", "<auth_results><dkim><domain>customer.example</domain><selector>s1</selector><result>pass</result></dkim></auth_results></record>\n", 1)
	compressedMessage := func(text string) []byte {
		return append([]byte("From: a@receiver.example\r\nContent-Transfer-Encoding: base64\r\n\r\n"),
			encodePart(b, map[string][]byte{"x": []byte(text)}, []string{"x", "gzip", "base64"})...)
	}
	signed := func(raw []byte, n int) []byte {
		for range n {
			raw = signMessage(b, raw, "receiver.example")
		}
		return raw
	}
	names := "DKIM-Signature: v=1; a=ed25519-sha256; d=receiver.example; s=s1; bh=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=; b=AAAA; h=from" + strings.Repeat(":a", maxColonsInHeader/2)
	for name, raw := range map[string][]byte{
		"typical": signed(compressedMessage(reportXMLPrefix+
			strings.Repeat(row, 3)+reportXMLSuffix), 1),
		"3 MiB and 4 signatures": signed(append([]byte("From: a@receiver.example\r\n\r\n"),
			strings.Repeat("all work and no play\r\n", 3<<20/22)...), 4),
		"many signed header names": []byte("From: a@receiver.example\r\n" + names +
			"\r\n" + strings.Repeat("b:\r\n", maxColonsInHeader/2-10) + "\r\n"),
		"50,000 rows": signed(compressedMessage(reportXMLPrefix+
			strings.Repeat(row, 50_000)+reportXMLSuffix), 1),
		"many tags": signed(compressedMessage(reportXMLPrefix+
			strings.Repeat("<a/>", MaxReportSize/4-1000)), 1),
		"long texts": signed(compressedMessage(reportXMLPrefix+
			strings.Repeat("<a>"+strings.Repeat("é", 1000)+"</a>", MaxReportSize/2010)), 1),
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				keys := PrefetchKeys(b.Context(), raw, fakeLookupTXT)
				if sender := Authenticate(b.Context(), raw, keys); sender.Authenticated {
					_, _ = readFirstReport(sender, raw, MaxReportSize) // some inputs are not reports
				}
			}
		})
	}
}
