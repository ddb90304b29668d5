package cli

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/cmdenv"
)

// "authd check -" must identify how a signed message was modified in transit, and must not report
// success for a signature that it did not verify.
func TestCheckDiagnosesBrokenSignature(t *testing.T) {
	const (
		sent = "From: Ada <orders@customer.example>\r\nTo: bob@reader.example\r\nSubject: Your  order\r\nDate: Mon, 21 Dec 2026 10:00:00 +0000\r\n\r\n" +
			"Hello Bob,\r\n\r\nyour order  is on its way. \r\n\r\n"
		wantVerified, wantUnknown = "receivers can verify it.", "Nobody knows whether receivers can verify this message."
	)
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))
	record := "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(key.Public().(ed25519.PublicKey))
	explanation := api.Explanation{From: "customer.example", Domain: "customer.example", State: api.MailReady}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/explain/orders@customer.example" || r.URL.Query().Get("keys") == "" {
			t.Errorf("authd was asked for %s", r.URL)
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(explanation)
	}))
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", "authd_test")
	replace := func(old, replacement string) func(string) string {
		return func(message string) string {
			if !strings.Contains(message, old) {
				t.Errorf("the message has no %q", old)
			}
			return strings.Replace(message, old, replacement, 1)
		}
	}
	addFooter := func(message string) string {
		return message + "_______\r\nTo unsubscribe, write to list@reader.example\r\n"
	}
	for name, tt := range map[string]struct {
		change func(string) string
		record string // DKIM key record in DNS
		want   string
	}{
		"nothing":                            {func(m string) string { return m }, record, wantVerified},
		"it was saved with Unix's line ends": {func(m string) string { return strings.ReplaceAll(m, "\r\n", "\n") }, record, wantVerified},
		"a mailbox on disk had it":           {func(m string) string { return "From ada Mon Dec 21 10:00:00 2026\n" + m }, record, wantVerified},
		"somebody else signed it too":        {func(m string) string { return "DKIM-Signature: v=1; s=x; d=reader.example; b=AA==\r\n" + m }, record, wantVerified},
		"its body was changed":               {replace("your order", "our order"), record, "its body is not the one that was signed"},
		"a line was removed":                 {replace("Hello Bob,\r\n", ""), record, "its body is not the one that was signed"},
		"a footer was added":                 {addFooter, record, `lines were added at the end of its body, from "_______" on`},
		"its subject was marked":             {replace("Subject: ", "Subject: [a list] "), record, `"[a list]" was put in front of its Subject`},
		"it was forwarded":                   {replace("Subject: ", "Subject: Fwd: "), record, `"Fwd:" was put in front of its Subject`},
		"a list did both": {func(m string) string { return addFooter(replace("Subject: ", "Subject: [list] ")(m)) }, record,
			`lines were added at the end of its body, from "_______" on, and "[list]" was put in front of its Subject`},
		"its subject is another one": {replace("Your  order", "Your invoice"), record, "a signed header is another one, or was signed with another private key. Signed are from, to, subject, date, reply-to"},
		"a header was added":         {replace("Date: ", "Reply-To: list@reader.example\r\nDate: "), record, "the header Reply-To was added"},
		"its key is another one": {func(m string) string { return m }, "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(make([]byte, ed25519.PublicKeySize)),
			"was signed with another private key"},
		"its key was revoked":        {func(m string) string { return m }, "v=DKIM1; k=ed25519; p=", "Receivers cannot use the signature with the key s1: key revoked"},
		"it was signed too long ago": {replace(" v=1;", " v=1; x=1000000000;"), record, "signature has expired"},
		"only its headers are left":  {func(m string) string { return m[:strings.Index(m, "\r\n\r\n")] }, record, wantUnknown},
		"no receiver finds its key":  {func(m string) string { return m }, "", wantUnknown},
	} {
		for _, canon := range []dkim.Canonicalization{dkim.CanonicalizationRelaxed, dkim.CanonicalizationSimple} {
			var signed, out bytes.Buffer
			if err := dkim.Sign(&signed, strings.NewReader(sent), &dkim.SignOptions{
				Domain: "customer.example", Selector: "s1", Signer: key, HeaderCanonicalization: canon, BodyCanonicalization: canon,
				HeaderKeys: []string{"From", "To", "Subject", "Date", "Reply-To"},
			}); err != nil {
				t.Fatal(err)
			}
			explanation.KeyRecords = map[string]string{}
			if tt.record != "" {
				explanation.KeyRecords["s1._domainkey.customer.example"] = tt.record
			}
			code := execute(&cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(tt.change(signed.String())), Stdout: &out, Stderr: &out},
				[]string{"check", "-", "--addr", server.URL})
			wantValid := tt.want == wantVerified
			if !strings.Contains(out.String(), tt.want) || wantValid != strings.Contains(out.String(), wantVerified) || (code == ExitOK) != (wantValid || tt.want == wantUnknown) {
				t.Errorf("%s (%s): exit status %d, want %q:\n%s", name, canon, code, tt.want, &out)
			}
		}
	}
}
