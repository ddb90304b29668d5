package cli

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// startMailCheck returns a function that runs "authd mail check -" on a message, and returns its
// exit status and output.
func startMailCheck(t *testing.T, e *servertest.Env) func(message string, flags ...string) (int, string) {
	server := httptest.NewServer(e.Handler)
	t.Cleanup(server.Close)
	t.Setenv("AUTHD_TOKEN", e.Tokens["admin"])
	return func(message string, flags ...string) (int, string) {
		e.AdvanceTime(time.Minute) // DNS checks have a rate limit
		var out strings.Builder
		args := append([]string{"mail", "check", "-", "--addr", server.URL}, flags...)
		status := Run(t.Context(), args, strings.NewReader(message), &out, &out)
		return status, out.String()
	}
}

// Each receiver reports on our signature and another party's, in a message that may be damaged.
func TestMailCheckComparesWithReceiver(t *testing.T) {
	e := servertest.New(t)
	d := addVerifiedDomain(e, api.ModeCNAME)
	check := startMailCheck(t, e)
	signed, selector, _ := signAs(e, d, "From: a@"+d.Name+"\r\n\r\nHello\r\n", "From")
	signed = "DKIM-Signature: v=1; d=relay.example; s=r1; b=AA/A\r\n" + signed
	header, _, _ := strings.Cut(signed, "\r\n\r\n")
	for _, receiver := range []struct{ name, form, failure string }{
		{"Gmail", `mx.gmail.test;
       dkim=THEIRS header.i=@relay.example header.s=r1 header.b="AA/A";
       dkim=OURS header.i=@DOMAIN header.s=SELECTOR;
       arc=pass (i=1 spf=fail dkim=fail dkdomain=DOMAIN);
       spf=pass (gmail.test: domain of b@DOMAIN designates 192.0.2.1 as permitted sender) smtp.mailfrom=b@DOMAIN;
       dmarc=pass (p=NONE sp=NONE dis=NONE) header.from=DOMAIN`, "neutral (body hash did not verify)"},
		{"Outlook", `spf=pass (sender IP is 192.0.2.1)
 smtp.mailfrom=DOMAIN; dkim=OURS
 header.d=DOMAIN;dkim=THEIRS header.d=relay.example;outlook.test; dmarc=pass action=none
 header.from=DOMAIN;compauth=pass reason=100`, "fail (no key for signature)"},
		{"Yahoo", `atlas1.mail.yahoo.test;
 dkim=OURS header.i=@DOMAIN header.s=SELECTOR arc_overridden_status=NOT_OVERRIDDEN;
 dkim=THEIRS header.i=@relay.example header.s=r1;
 spf=pass smtp.mailfrom=DOMAIN;
 dmarc=pass(p=REJECT) header.from=DOMAIN;`, "perm_fail"},
	} {
		for _, tt := range []struct {
			ours, theirs, message, want string
			status                      int
		}{
			{"pass", "pass", signed, "can be sent", ExitOK},
			{"pass", receiver.failure, signed, "relay.example is not about", ExitOK},
			{"pass", "pass", signed + "P.S.", "changed since, as", ExitFailure},
			{"pass", "pass", "X" + strings.Repeat(":", 1001) + "\n" + signed, "were not verified", ExitFailure},
			{receiver.failure, "pass", signed, "valid now, but", ExitFailure},
			{receiver.failure, "pass", header, "The receiver did not accept the signature", ExitFailure},
			{receiver.failure, "pass", signed + "P.S.", "The receiver did not accept the signature", ExitFailure},
		} {
			fill := strings.NewReplacer("OURS", tt.ours, "THEIRS", tt.theirs, "DOMAIN", d.Name, "SELECTOR", selector)
			status, out := check("Authentication-Results: " + fill.Replace(receiver.form) +
				"\nAuthentication-Results: forwarder.test; dkim=fail header.d=" + d.Name + "\n" + tt.message)
			if status != tt.status {
				t.Errorf("%s: mail check = %d, want %d:\n%s", receiver.name, status, tt.status, out)
			}
			wantOutput(t, out, tt.want, "dkim="+strings.Fields(tt.ours)[0]+" for "+d.Name, "spf=pass", "dmarc=pass")
		}
	}
}

func TestMailCheckTellsSignaturesApart(t *testing.T) {
	e := servertest.New(t)
	e.AddSigningDomain("send.notify.example", api.ModeDelegated)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`)
	d := addVerifiedDomain(e, api.ModeDelegated)
	check := startMailCheck(t, e)
	signed, selector, _ := signAs(e, d, "From: a@"+d.Name+"\r\n\r\nHello\r\n", "From")
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"send.notify.example"}`)
	keys := e.GetDetails(d.ID).Keys
	i := slices.IndexFunc(keys, func(k api.KeyDetails) bool { return k.Algorithm == "ed25519" })
	if i < 0 {
		t.Fatalf("keys = %+v, want one for Ed25519", keys)
	}
	fill := strings.NewReplacer("DOMAIN", d.Name, "RSA", selector, "EDDSA", keys[i].Selector)
	const ed25519, vendor = "a=ed25519-sha256; d=DOMAIN; s=EDDSA", "d=DOMAIN; s=vendor; b=!vendor"
	for _, tt := range []struct {
		second, results, want string
		status                int
	}{
		{ed25519, "dkim=neutral header.s=EDDSA; dkim=pass header.s=RSA", "no harm", ExitOK},
		{ed25519, "dkim=pass header.s=EDDSA; dkim=fail header.s=RSA", "valid now", ExitFailure},
		{ed25519, "dkim=fail header.s=EDDSA", "cannot verify Ed25519", ExitFailure},
		{vendor, "dkim=fail header.d=DOMAIN header.s=vendor", "is not about", ExitOK},
		{vendor, "dkim=fail header.d=DOMAIN header.b=!vend", "is not about", ExitOK},
		{vendor, "dkim=fail header.d=DOMAIN; dkim=pass header.d=DOMAIN", "does not say which", ExitOK},
		{vendor, "dkim=fail header.d=DOMAIN; dkim=fail header.d=DOMAIN", "valid now", ExitFailure},
		{vendor, "dkim=pass header.s=vendor; dkim=temperror header.i=@a.DOMAIN header.s=RSA", "no DNS", ExitFailure},
		{"d=DOMAIN; s=RSA", "dkim=fail header.s=RSA; dkim=pass header.d=DOMAIN", "valid now", ExitFailure},
		{"a=ed25519-sha256; d=DOMAIN; s=RSA", "dkim=fail header.s=RSA; dkim=pass", "valid now", ExitFailure},
		{"d=example; s=RSA", "dkim=fail header.i=@DOMAIN header.s=RSA; dkim=pass", "valid now", ExitFailure},
		{"d=send.notify.example; s=k1", "dkim=fail header.d=send.notify.example", "second signature", ExitFailure},
		{"", "dkim=none (message not signed) header.d=none", "that has changed", ExitFailure},
		{"", "dkim=pass; dmarc=fail", "DMARC failed", ExitFailure},
		{"", "spf=none smtp.helo=mx.test; spf=pass smtp.mailfrom=DOMAIN", "no result for DKIM", ExitOK},
	} {
		status, out := check(fill.Replace("Authentication-Results: r.test; "+tt.results+
			"\nDKIM-Signature: "+tt.second+"\n") + signed)
		if status != tt.status || !strings.Contains(out, tt.want) {
			t.Errorf("%+v: mail check = %d:\n%s", tt, status, out)
		}
	}
}

// signNow returns a message whose signature has the time of e. The DKIM library would use the real time.
func signNow(e *servertest.Env, d api.Domain) (message, selector string) {
	from := "From: a@" + d.Name + "\r\n"
	_, selector, signer := signAs(e, d, from+"\r\n", "From")
	bodyHash := sha256.Sum256([]byte("Hello\r\n"))
	field := fmt.Sprintf("DKIM-Signature: v=1; a=rsa-sha256; d=%s; s=%s; t=%d; h=From; bh=%s; b=",
		d.Name, selector, e.Now.Unix(), base64.StdEncoding.EncodeToString(bodyHash[:]))
	hash := sha256.Sum256([]byte(from + field))
	data, err := signer.Sign(rand.Reader, hash[:], crypto.SHA256)
	if err != nil {
		e.Fatal(err)
	}
	return field + base64.StdEncoding.EncodeToString(data) + "\r\n" + from + "\r\nHello\r\n", selector
}

// Keys are stolen or rotated until selectors are reused. The test knows which key signed each message.
func TestMailCheckNamesStolenAndRevokedKeys(t *testing.T) {
	e := servertest.New(t)
	d := addVerifiedDomain(e, api.ModeDelegated)
	run, check := startAPI(t, e), startMailCheck(t, e)
	type sent struct{ message, stolenAt, revokedOn string }
	expect := func(m sent) {
		t.Helper()
		_, out := check(m.message)
		for phrase, when := range map[string]string{"reported stolen at ": m.stolenAt, "was revoked at ": m.revokedOn} {
			if strings.Contains(out, phrase+when) != (when != "") {
				t.Errorf("want %q with the time %q, and only if there is one:\n%s", phrase, when, out)
			}
		}
		if m.stolenAt == "" && strings.Contains(out, "was stolen") {
			t.Errorf("mail check blames a theft:\n%s", out)
		}
	}
	pass := func(duration time.Duration) {
		e.AdvanceTime(duration)
		e.RunKeyJobs()
	}
	var all []sent
	selectors := map[string]bool{}
	for _, isStolen := range []bool{true, false, false, true} {
		pass(3 * time.Hour)
		message, selector := signNow(e, d)
		selectors[selector] = true
		m := sent{message: message}
		expect(sent{message: message + "P.S."})
		if isStolen {
			m.stolenAt = formatTime(&e.Now)
			run(ExitOK, "rotation", "start-emergency", d.ID, "--reason=test")
		} else {
			run(ExitOK, "domain", "rotate", d.ID)
		}
		pass(time.Minute)
		expect(m)
		e.AdvanceTime(23 * 24 * time.Hour)
		m.revokedOn = formatDate(e.Now)
		e.RunKeyJobs()
		all = append(all, m)
	}
	if len(selectors) == len(all) {
		t.Fatal("no selector was reused")
	}
	for _, m := range all {
		expect(m)
		expect(sent{message: strings.Replace(m.message, " t=", " u=", 1)}) // no time
	}
}

func TestKeyAtDoesNotGuess(t *testing.T) {
	first := keyFate{signsFrom: time.Unix(10, 0), revokedAt: time.Unix(20, 0)}
	second := keyFate{signsFrom: time.Unix(30, 0)}
	for _, tt := range []struct {
		next       keyFate
		at         int64
		isComplete bool
		want       keyFate
	}{
		{second, 9, false, keyFate{}},
		{second, 10, false, first},
		{second, 25, true, keyFate{}},
		{second, 30, true, second},
		{keyFate{}, 25, true, first},
		{keyFate{}, 25, false, keyFate{}},
	} {
		if got := keyAt([]keyFate{first, tt.next}, time.Unix(tt.at, 0), tt.isComplete); got != tt.want {
			t.Errorf("keyAt(%d, %t) = %+v, want %+v", tt.at, tt.isComplete, got, tt.want)
		}
	}
}

func TestMailCheckExplainsHowToPassFile(t *testing.T) {
	e := servertest.New(t)
	d := addVerifiedDomain(e, api.ModeCNAME)
	run := startAPI(t, e)
	t.Chdir(t.TempDir())
	for _, name := range []string{"saved", d.Name} {
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for args, status := range map[string]int{
		"./saved":                   ExitUsage,
		"message.eml":               ExitFailure,
		"message.eml --tenant acme": ExitFailure,
	} {
		wantOutput(t, run(status, strings.Fields("mail check "+args)...), "mail check - <")
	}
	run(ExitOK, "mail", "check", d.Name)
}
