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

// "authd check -" must print the verifier's verdict, and must not report success for a signature
// that it did not verify.
func TestCheckDiagnosesBrokenSignature(t *testing.T) {
	const (
		sent = "From: Ada <orders@customer.example>\r\nTo: bob@reader.example\r\nSubject: Your  order\r\nDate: Mon, 21 Dec 2026 10:00:00 +0000\r\n\r\n" +
			"Hello Bob,\r\n\r\nyour order  is on its way. \r\n\r\n"
		wantVerified, wantUnknown = "receivers can verify it.", "It is unknown whether receivers can verify this message."
	)
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))
	record := "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(key.Public().(ed25519.PublicKey))
	explanation := api.MailExplanation{FromDomain: "customer.example", SigningDomain: "customer.example", Sending: &api.Sending{Action: api.ActionSend}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/mail-check/orders@customer.example" || r.URL.Query().Get("signature_keys") == "" {
			t.Errorf("request URL = %s, want /v1/mail-check/orders@customer.example with a keys parameter", r.URL)
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(explanation)
	}))
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", "authd_test")
	replace := func(old, replacement string) func(string) string {
		return func(message string) string {
			if !strings.Contains(message, old) {
				t.Errorf("test message does not contain %q", old)
			}
			return strings.Replace(message, old, replacement, 1)
		}
	}
	for name, tt := range map[string]struct {
		change func(string) string
		record string // DKIM key record in DNS
		want   string
	}{
		"unmodified":                       {func(m string) string { return m }, record, wantVerified},
		"Unix line endings":                {func(m string) string { return strings.ReplaceAll(m, "\r\n", "\n") }, record, wantVerified},
		"mbox From line":                   {func(m string) string { return "From ada Mon Dec 21 10:00:00 2026\n" + m }, record, wantVerified},
		"additional third-party signature": {func(m string) string { return "DKIM-Signature: v=1; s=x; d=reader.example; b=AA==\r\n" + m }, record, wantVerified},
		"pasted":                           {func(m string) string { return "\ufeff\r\n" + m }, record, wantVerified},
		"body modified":                    {replace("your order", "our order"), record, "key s1 is not valid: body hash did not verify"},
		"subject tagged":                   {replace("Subject: ", "Subject: [a list] "), record, "signature did not verify"},
		"header added":                     {replace("Date: ", "Reply-To: list@reader.example\r\nDate: "), record, "signature did not verify"},
		"DSN":                              {replace("Date: ", "Content-Type: multipart/report;\r\n report-type=\"delivery-status\"\r\nDate: "), record, "is a bounce"},
		"plain bounce":                     {func(m string) string { return "From: MAILER-DAEMON\n\n" + m }, record, "is a bounce"},
		"different key in DNS": {func(m string) string { return m }, "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(make([]byte, ed25519.PublicKeySize)),
			"signature did not verify"},
		"key revoked":       {func(m string) string { return m }, "v=DKIM1; k=ed25519; p=", "key revoked"},
		"signature expired": {replace(" v=1;", " v=1; x=1000000000;"), record, "signature has expired"},
		"headers only":      {func(m string) string { return m[:strings.Index(m, "\r\n\r\n")] }, record, wantUnknown},
		"no key record":     {func(m string) string { return m }, "", wantUnknown},
	} {
		for _, canon := range []dkim.Canonicalization{dkim.CanonicalizationRelaxed, dkim.CanonicalizationSimple} {
			var signed, out bytes.Buffer
			if err := dkim.Sign(&signed, strings.NewReader(sent), &dkim.SignOptions{
				Domain: "customer.example", Selector: "s1", Signer: key, HeaderCanonicalization: canon, BodyCanonicalization: canon,
				HeaderKeys: []string{"From", "To", "Subject", "Date", "Reply-To"},
			}); err != nil {
				t.Fatal(err)
			}
			explanation.KeyTXTByName = map[string]string{}
			if tt.record != "" {
				explanation.KeyTXTByName["s1._domainkey.customer.example"] = tt.record
			}
			code := execute(&cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(tt.change(signed.String())), Stdout: &out, Stderr: &out},
				[]string{"check", "-", "--addr", server.URL})
			wantValid := tt.want == wantVerified
			if !strings.Contains(out.String(), tt.want) || wantValid != strings.Contains(out.String(), wantVerified) || (code == ExitOK) != (wantValid || tt.want == wantUnknown) {
				t.Errorf("%s (%s): authd check - exited with status %d and printed:\n%s\nwant output with %q and a matching status", name, canon, code, &out, tt.want)
			}
		}
	}
}

// The server knows more about an unusable key than the verifier, so its diagnosis must be shown.
func TestCheckReportsStateOfMessageKey(t *testing.T) {
	const state, remedy = "Key s1 was revoked.", "Check the agent."
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(api.MailExplanation{
			Sending:      &api.Sending{Action: api.ActionSend},
			Steps:        []api.ExplanationStep{{Step: "message", Message: state}},
			Problem:      &api.Diagnosis{Code: "key_revoked", Responsible: api.ResponsibleMailAdmin, Remedy: remedy},
			KeyTXTByName: map[string]string{"s1._domainkey.shop.test": "v=DKIM1; p="},
		})
	}))
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", "authd_test")
	message := strings.NewReader("DKIM-Signature: v=1; d=shop.test; s=s1\r\nFrom: a@shop.test\r\n\r\nHello\r\n")
	var out strings.Builder
	code := execute(&cmdenv.Env{Ctx: t.Context(), Stdin: message, Stdout: &out, Stderr: &out}, []string{"check", "-", "--addr", server.URL})
	if got := out.String(); code != ExitFailure || !strings.Contains(got, state) || !strings.Contains(got, remedy) {
		t.Errorf("authd check - exited with status %d and printed:\n%s\nwant status %d, %q and %q", code, got, ExitFailure, state, remedy)
	}
}
