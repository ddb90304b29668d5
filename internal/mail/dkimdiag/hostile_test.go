package dkimdiag

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
)

const (
	testKeyDNSName = "s1._domainkey.bank.example"
	testHeader     = "From: ceo@bank.example\r\nSubject: Hello\r\n"
	testBody       = "\r\nPay  here.\r\n"
)

func testKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)) }

func testKeyTXTRecord() string {
	return "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(testKey().Public().(ed25519.PublicKey))
}

// makeSignatureField returns a DKIM-Signature field that covers the named fields of message.
func makeSignatureField(t testing.TB, message string, fields ...string) string {
	t.Helper()
	var signed strings.Builder
	err := dkim.Sign(&signed, strings.NewReader(message), &dkim.SignOptions{
		Domain: "bank.example", Selector: "s1", Signer: testKey(), HeaderKeys: append(fields, "From", "Subject"),
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSuffix(signed.String(), message)
}

// passesDKIMCheck reports whether Check accepts message, given the test key's record.
func passesDKIMCheck(message string) bool {
	m, err := ReadMessage(strings.NewReader(message))
	if err != nil {
		return false
	}
	valid, _, _ := m.Check(map[string]string{testKeyDNSName: testKeyTXTRecord()})
	return valid
}

type messageTestCase struct {
	name, message string
	valid         bool
}

func unusualMessages(t testing.TB) []messageTestCase {
	const message = testHeader + testBody
	signature := makeSignatureField(t, message)
	const other = "DKIM-Signature: v=1; d=relay.example; s=x\r\n"
	return []messageTestCase{
		{"plain", signature + message, true},
		{"name that only ToLower matches", "DK\u0130M-Signature: v=1\r\n" + signature + message, true},
		{"name that only EqualFold matches", "DKIM-\u017fignature: v=1\r\n" + signature + message, true},
		{"name that grows in lower case",
			makeSignatureField(t, message, "\u023a\u023a\u023a") + "\u023a\u023a\u023a:\n" + message, false},
		{"signature that covers another",
			other + makeSignatureField(t, other+message, "DKIM-Signature") + other + message, true},
		{"covered signature moved above",
			other + makeSignatureField(t, other+message, "DKIM-Signature") + message, false},
		{"signature last", testHeader + signature + testBody, true},
		{"added field above the signature", "To: a\r\n" + makeSignatureField(t, message, "To") + message, false},
		{"line of carriage returns", signature + testHeader + "\r\r\nSubject: Other\r\n" + testBody, false},
		{"indented first line", " To: a\r\n" + makeSignatureField(t, message, "To") + message, false},
		{"footer", signature + message + "-- \r\n", false},
	}
}

func TestCheckUnusualMessages(t *testing.T) {
	for _, tt := range unusualMessages(t) {
		if got := passesDKIMCheck(tt.message); got != tt.valid {
			t.Errorf("Check(%s) = %t, want %t", tt.name, got, tt.valid)
		}
	}
}

// The DKIM library copies all that it reads, so allocated bytes measure work without a clock.
func TestCheckAllocatesLinearlyInMessageSize(t *testing.T) {
	body := "\r\n" + strings.Repeat(strings.Repeat("x ", 35)+"\r\n", 500)
	signature := makeSignatureField(t, testHeader+body)
	subjects := strings.Repeat("Subject: "+strings.Repeat("a ", 45)+"\r\n", 200)
	for name, message := range map[string]string{
		"many subjects":   signature + testHeader + subjects + body,
		"many signatures": strings.Repeat(signature, 60) + testHeader + "Subject: Other\r\n" + body,
		"many signed fields": makeSignatureField(t, testHeader+body, "To") +
			strings.Repeat("To: a\r\n", 450) + testHeader + body,
		"many folded lines":   signature + testHeader + strings.Repeat(" a\r\n", 20000) + body,
		"hidden folded lines": signature + testHeader + "\r\r\nTo: a\r\n" + strings.Repeat(" a\r\n", 20000) + body,
		"many empty lines":    signature + testHeader + body + strings.Repeat("\n", 1<<17),
		"long From":           signature + "From: " + strings.Repeat("=?utf-8?q?a?= (", 10000) + "\r\n" + body,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		passesDKIMCheck(message)
		runtime.ReadMemStats(&after)
		const maxPerByte = 10 * maxSignatures // each verification copies the message a few times
		if got := (after.TotalAlloc - before.TotalAlloc) / uint64(len(message)); got > maxPerByte {
			t.Errorf("Check(%s) allocated %d bytes per input byte, want at most %d", name, got, maxPerByte)
		}
	}
}

func TestReadMessageLimits(t *testing.T) {
	for _, selector := range []string{"a,b", "\x1b[2J", "\u0130", strings.Repeat("a", maxKeyNameLen)} {
		m, err := ReadMessage(strings.NewReader("DKIM-Signature: d=bank.example; s=" + selector + "\r\n" + testHeader))
		if err != nil || len(m.Signatures) != 0 {
			t.Errorf("ReadMessage(s=%.20q) = %+v, %v, want no keys", selector, m, err)
		}
	}
	for _, from := range []string{
		strings.Repeat("a", maxFromFieldLen) + " <a@bank.example>",
		strings.Repeat("a", maxSanitizedLen-len("@bank.example")) + "@bank.example.evil.example",
	} {
		if m, err := ReadMessage(strings.NewReader("Received: by r.test\r\nFrom: " + from + "\r\n")); err == nil {
			t.Errorf("ReadMessage(From of %d bytes) = %q, want an error", len(from), m.From)
		}
	}
}

func TestCheckIgnoresOversizedKeyRecord(t *testing.T) {
	m, err := ReadMessage(strings.NewReader(makeSignatureField(t, testHeader+testBody) + testHeader + testBody))
	if err != nil {
		t.Fatal(err)
	}
	record := testKeyTXTRecord() + "; n=" + strings.Repeat("a", maxKeyRecordLen)
	if valid, _, failed := m.Check(map[string]string{testKeyDNSName: record}); valid || failed {
		t.Errorf("Check(record of %d bytes) = %t, %v, want no verdict", len(record), valid, failed)
	}
}

// FuzzCheck checks that no message causes a panic, and that the DKIM library, given the unmodified
// message, accepts whatever Check accepts.
func FuzzCheck(f *testing.F) {
	for _, tt := range unusualMessages(f) {
		f.Add([]byte(tt.message))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if !passesDKIMCheck(string(raw)) {
			return
		}
		results, err := dkim.VerifyWithOptions(bytes.NewReader(trimPreamble(raw)), &dkim.VerifyOptions{
			LookupTXT: func(string) ([]string, error) { return []string{testKeyTXTRecord()}, nil },
		})
		if !slices.ContainsFunc(results, func(v *dkim.Verification) bool { return v.Err == nil }) {
			t.Errorf("Check(%q) = true, but dkim.Verify finds no valid signature (error %v)", raw, err)
		}
	})
}
