package cli

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// Tickets bring messages that failed although the platform works. "authd mail check -" must say what
// was seen, and may order a repair only where the table expects one.
func TestMailCheckSaysWhatWasSeen(t *testing.T) {
	e := servertest.New(t)
	e.AddMailServers()
	e.AddSigningDomain("send.notify.example", api.ModeDelegated)
	d := addVerifiedDomain(e, api.ModeCNAME)
	e.AdvanceTime(3 * time.Hour)
	e.RunKeyJobs()
	unsigned := "From: a@" + d.Name + "\r\nSubject: Hi\r\n\r\nHello\r\n"
	signed, selector, signer := signAs(e, d, unsigned, "From", "Subject")
	var expired strings.Builder
	options := &dkim.SignOptions{Domain: d.Name, Selector: selector, Signer: signer, Expiration: time.Unix(1e9, 0)}
	if err := dkim.Sign(&expired, strings.NewReader(unsigned), options); err != nil {
		t.Fatal(err)
	}
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"send.notify.example"}`)
	fill := strings.NewReplacer("<domain>", d.Name, "<key>", selector, "<cosigner>", "send.notify.example",
		"<bounces>", *e.GetSender("admin", "acme", d.Name).ReturnPathDomain).Replace
	check := startMailCheck(t, e)

	const (
		ourPath  = "Return-Path: b@<bounces>\n"
		fromPool = "; spf=pass smtp.mailfrom=<bounces>"
		// The pool lists this address.
		atReceiver = "Received: from out (out [192.0.2.25]) by mx.receiver.test with ESMTPS\n"
		repair     = `(?i)run:|authd (agent|domain|pool|zone)|repair|have your|extend|make sure|check th|look for`
	)
	for _, tt := range []struct {
		name, results, message string
		want                   []string
		notWant                string
		ordersRepair           bool
	}{{
		name:    "gateway adds a banner",
		results: "dkim=fail (body hash did not verify) header.d=<domain>; spf=softfail; dmarc=fail",
		message: ourPath + "Authentication-Results: gateway.test; dkim=pass\n" + signed + "From outside.\r\n",
		want: []string{"<domain>, key <key>: authd's key", "the body has changed since it was signed",
			"that has changed", "a server that the SPF record does not allow", "neither DKIM nor SPF"},
	}, {
		name:    "mailing list tags the subject",
		results: "dkim=fail header.d=<domain>; dkim=pass header.d=list.test; spf=pass; dmarc=fail",
		message: "DKIM-Signature: d=list.test; s=l\nList-Unsubscribe: <mailto:u@list.test>\n" +
			strings.Replace(signed, "Subject: Hi", "Subject: [list] Hi", 1),
		want:    []string{"list.test, key l: another domain's", "the header has changed since it was signed"},
		notWant: "body has changed",
	}, {
		name:    "forwarded",
		results: "dkim=pass header.d=<domain>; spf=fail; dmarc=pass",
		message: ourPath + signed,
		want:    []string{"has not changed", "a server that the SPF record does not allow", "DMARC passed"},
	}, {
		name:    "another service",
		results: "dkim=fail header.d=<domain> header.s=office; spf=none; dmarc=fail",
		message: "Return-Path: a@<domain>\nDKIM-Signature: d=<domain>; s=office\n" + unsigned,
		want:    []string{"office: a key that authd has revoked or never had", "Another service", "no SPF record"},
		notWant: "authd's key",
	}, {
		name:    "forger passes SPF for its own name",
		results: "dkim=none; spf=pass smtp.helo=forger.test; dmarc=none",
		message: ourPath + unsigned,
		want:    []string{"Nothing proves that you sent it", "no DMARC record"},
	}, {
		name:    "signed before the move to authd",
		results: "dkim=pass header.d=<domain>" + fromPool,
		message: ourPath + "DKIM-Signature: d=<domain>; s=old\n" + unsigned,
		want:    []string{"an address that your pool lists"},
	}, {
		name:         "our server did not sign",
		results:      "dkim=none" + fromPool,
		message:      ourPath + unsigned,
		want:         []string{"an address that your pool lists", "authd agent check"},
		ordersRepair: true,
	}, {
		name:    "DNS timeout",
		results: "dkim=temperror (no key for signature) header.d=<domain>; spf=temperror; dmarc=temperror",
		message: ourPath + signed,
		want:    []string{"valid now.*got no DNS answer", "SPF.*got no DNS answer", "DMARC.*got no DNS answer"},
	}, {
		name:    "DNS timeout, and only the header",
		results: "dkim=fail (DNS timeout) header.d=<domain>" + fromPool,
		message: strings.TrimSuffix(signed, "Hello\r\n"),
		want:    []string{"only the message headers", "got no DNS answer"},
		notWant: "changed",
	}, {
		name:    "DNS timeout for the second signature",
		results: "dkim=pass header.d=<domain>; dkim=temperror header.d=<cosigner>" + fromPool,
		message: "DKIM-Signature: d=<cosigner>; s=c\n" + signed,
		want:    []string{"key c: the pool's second signature", "second signature did not pass.*got no DNS answer"},
	}, {
		name:    "records that were repaired since",
		results: "dkim=permerror (no key for signature) header.d=<domain>; spf=permerror; dmarc=permerror",
		message: ourPath + signed,
		want:    []string{"found no key", "SPF record invalid", "DMARC record invalid"},
	}, {
		name:    "expired after it arrived",
		results: "dkim=pass header.d=<domain>" + fromPool,
		message: expired.String(),
		want:    []string{"expired at 2001-09-09", "has expired, so", "receiver accepted the signature"},
		notWant: "changed|in DNS",
	}, {
		name:    "expired before it arrived",
		results: "dkim=neutral (expired) header.d=<domain>; dkim=fail header.d=<cosigner>" + fromPool,
		message: "DKIM-Signature: d=<cosigner>; s=c; x=1000000000\n" + expired.String(),
		want:    []string{"second signature.*expired at 2001-09-09", "receiver says that it has expired"},
		notWant: "changed",
	}, {
		name:    "changed before it expires",
		results: "dkim=fail header.d=<domain>" + fromPool,
		message: strings.Replace(expired.String(), "x=1000000000", "x=99999999999", 1),
		want:    []string{"has changed"},
		notWant: "expired",
	}, {
		name:    "too costly",
		results: "dkim=pass header.d=<domain>",
		message: ourPath + strings.Repeat("X: y\n", 1000) + signed,
		want:    []string{"were not verified"},
		notWant: "changed|in DNS|no address in Return-Path",
	}} {
		t.Run(tt.name, func(t *testing.T) {
			status, out := check(fill("Authentication-Results: r.test; " + tt.results + "\n" + tt.message))
			t.Log(out)
			if status != ExitFailure {
				t.Errorf("mail check = %d, want %d", status, ExitFailure)
			}
			for _, want := range append(tt.want, "troubleshooting.md#a-message-failed") {
				wantOutput(t, out, fill(want))
			}
			if got := regexp.MustCompile(tt.notWant).FindString(out); got != "" {
				t.Errorf("mail check says %q, which is false", got)
			}
			if got := regexp.MustCompile(repair).FindString(out); (got != "") != tt.ordersRepair {
				t.Errorf("mail check orders the repair %q, want a repair = %t", got, tt.ordersRepair)
			}
			if !suspectPattern(t).MatchString(out) {
				t.Error("the guide's list of suspects quotes nothing from the output")
			}
		})
	}
}

// suspectPattern matches the phrases that the guide's list of suspects quotes.
func suspectPattern(t *testing.T) *regexp.Regexp {
	guide, err := os.ReadFile("../../docs/how-to/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	var phrases []string
	for _, match := range regexp.MustCompile(`(?m)^- \*\*"(.+)":\*\*`).FindAllStringSubmatch(string(guide), -1) {
		phrases = append(phrases, strings.Split(regexp.QuoteMeta(match[1]), `" or "`)...)
	}
	if len(phrases) == 0 {
		t.Fatal("the guide has no list of suspects")
	}
	return regexp.MustCompile(strings.Join(phrases, "|"))
}

func TestMailCheckExplainsEachResultInJSON(t *testing.T) {
	e := servertest.New(t)
	d := addVerifiedDomain(e, api.ModeCNAME)
	signed, _, _ := signAs(e, d, "From: a@"+d.Name+"\r\n\r\nHello\r\n", "From")
	server := httptest.NewServer(e.Handler)
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", e.Tokens["admin"])
	for _, result := range []string{"pass", "fail", "temperror", "permerror"} {
		noted := strings.ReplaceAll("Authentication-Results: r.test; dkim=X; spf=X; dmarc=X\n", "X", result)
		var out strings.Builder
		args := []string{"mail", "check", "-", "-o", "json", "--addr", server.URL}
		Run(t.Context(), args, strings.NewReader(noted+signed+"P.S."), &out, io.Discard)
		var fields map[string]any
		if err := json.Unmarshal([]byte(out.String()), &fields); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"signature", "receiver", "dkim", "spf", "dmarc"} {
			if fields[name] == nil {
				t.Errorf("mail check omits %q for the result %s:\n%s", name, result, &out)
			}
		}
	}
}

// The DKIM library copies the body that it hashes, so allocated bytes count verifications without a
// clock. The library itself verifies each signature once.
func TestMailCheckVerifiesEachSignatureOnce(t *testing.T) {
	e := servertest.New(t)
	d := addVerifiedDomain(e, api.ModeCNAME)
	check := startMailCheck(t, e)
	key := e.GetDetails(d.ID).Keys[0]
	header := strings.Repeat("DKIM-Signature: v=1; a=rsa-sha256; d="+d.Name+"; s="+key.Selector+
		"; h=From; bh=AAAA; b=AAAA\r\n", 16) + "From: a@" + d.Name + "\r\n\r\n"
	message := header + strings.Repeat("A line of text\r\n", 1<<15)
	allocated := func(f func()) int64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		return int64(after.TotalAlloc - before.TotalAlloc)
	}
	once := allocated(func() {
		options := &dkim.VerifyOptions{
			LookupTXT: func(string) ([]string, error) { return []string{key.PublicKey}, nil },
		}
		if _, err := dkim.VerifyWithOptions(strings.NewReader(message), options); err != nil {
			t.Fatal(err)
		}
	})
	overhead := allocated(func() { check(header + "Hello\r\n") })
	got := allocated(func() {
		_, out := check(message)
		wantOutput(t, out, "the body has changed")
	}) - overhead
	t.Logf("mail check allocated %d bytes for the body, and the library %d", got, once)
	if got > 2*once {
		t.Error("mail check verifies the signatures repeatedly")
	}
}

// A message has signatures of both algorithms, and the test knows whether the one with RSA failed.
func TestMailCheckBlamesEd25519OnlyIfRSAPassed(t *testing.T) {
	e := servertest.New(t)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`)
	d := addVerifiedDomain(e, api.ModeDelegated)
	check := startMailCheck(t, e)
	selectors := map[string]string{}
	for _, k := range e.GetSigningKeys("admin", "/v1/dkim/"+d.Name+"?tenant=acme").Selectors {
		selectors[k.Algorithm] = k.Selector
	}
	fill := strings.NewReplacer("DOMAIN", d.Name, "RSA", selectors["rsa"], "EDDSA", selectors["ed25519"]).Replace
	const unsigned = "From: a@DOMAIN\r\n\r\nHello\r\n"
	const ed25519 = "DKIM-Signature: a=ed25519-sha256; d=DOMAIN; s=EDDSA\r\n"
	signed, _, _ := signAs(e, d, fill(unsigned), "From")
	rsa := strings.TrimSuffix(signed, fill(unsigned))

	for _, tt := range []struct {
		results, footer string
		hasRSAFailed    bool
	}{
		{"dkim=neutral (no key) header.s=EDDSA; dkim=pass header.s=RSA", "", false},
		{"dkim=fail header.d=DOMAIN; dkim=pass header.d=DOMAIN", "", false},
		{"dkim=fail header.d=DOMAIN", "", true},
		{"dkim=fail header.d=DOMAIN", "P.S.", true},
		{"dkim=fail header.d=DOMAIN; dkim=fail header.d=DOMAIN", "", true},
		{"dkim=neutral (no key) header.s=EDDSA; dkim=fail header.s=RSA", "", true},
		{"dkim=fail header.s=RSA; dkim=neutral (no key) header.s=EDDSA", "P.S.", true},
		{"dkim=fail header.s=EDDSA", "P.S.", true},
	} {
		for _, signatures := range []string{fill(ed25519) + rsa, rsa + fill(ed25519)} {
			status, out := check(fill("Authentication-Results: r.test; "+tt.results+"\r\n") +
				signatures + fill(unsigned) + tt.footer)
			isBlamed := strings.Contains(out, "cannot verify Ed25519")
			if isBlamed == tt.hasRSAFailed || (status == ExitFailure) != tt.hasRSAFailed {
				t.Errorf("%+v: mail check = %d:\n%s", tt, status, out)
			}
			if strings.Contains(out, "found no key") {
				t.Errorf("%+v: mail check takes a refusal of Ed25519 for a missing record:\n%s", tt, out)
			}
		}
	}
}

// A mailing list, or a recipient who forwards a message, puts its own address in From.
func TestMailCheckDoesNotAdviseAddingForwarder(t *testing.T) {
	e := servertest.New(t)
	d := addVerifiedDomain(e, api.ModeCNAME)
	check := startMailCheck(t, e)
	signed, _, _ := signAs(e, d, "From: a@"+d.Name+"\r\n\r\nHello\r\n", "From")
	for _, message := range []string{
		strings.Replace(signed, "a@"+d.Name, "club@forwarder.test", 1),
		"Received: by r.test\r\nFrom: ann@forwarder.test\r\nContent-Type: message/rfc822\r\n\r\n" + signed,
	} {
		for _, flags := range [][]string{nil, {"--tenant", "acme"}} {
			status, out := check(message, flags...)
			if status != ExitFailure || regexp.MustCompile(`\badd\b|POST`).MatchString(out) {
				t.Errorf("mail check %q = %d, want a failure without advice to add a domain:\n%s", flags, status, out)
			}
			wantOutput(t, out, "check the original", "Otherwise run: authd mail check forwarder.test")
		}
	}
}
