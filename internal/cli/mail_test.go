package cli

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
	"authd/state/platform"
)

// "authd mail check -" must print the verifier's verdict, and must not report success for a signature
// that it did not verify.
func TestCheckDiagnosesBrokenSignature(t *testing.T) {
	const (
		sent = "From: Ada <orders@customer.example>\r\nTo: bob@reader.example\r\nSubject: Your  order\r\nDate: Mon, 21 Dec 2026 10:00:00 +0000\r\n\r\n" +
			"Hello Bob,\r\n\r\nyour order  is on its way. \r\n\r\n"
		wantVerified, wantUnknown = "key s1 is valid", "The signature was not verified"
	)
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))
	record := "v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(key.Public().(ed25519.PublicKey))
	details := api.DomainDetails{Domain: api.Domain{ID: "x", Name: "customer.example", Tenant: "t", Status: "ready"}}
	details.Domain.Records = []api.Record{{Purpose: api.PurposeDelegation, Status: api.RecordFound}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]any{
			"/v1/domains":                            api.DomainList{Items: []api.Domain{details.Domain}},
			"/v1/domains/x/details":                  details,
			"/v1/domains/x/verify":                   details.Domain,
			"/v1/status":                             api.Status{},
			"/v1/tenants/t/senders/customer.example": api.Sender{Action: api.ActionSend},
		}[r.URL.Path])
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
		"unmodified": {func(m string) string { return m }, record, wantVerified},
		"Unix line endings": {func(m string) string { return strings.ReplaceAll(m, "\r\n", "\n") },
			record, wantVerified},
		"mbox From line": {func(m string) string { return "From ada Mon Dec 21 10:00:00 2026\n" + m },
			record, wantVerified},
		"additional third-party signature": {func(m string) string { return "DKIM-Signature: v=1; s=x; d=reader.example; b=AA==\r\n" + m }, record, wantVerified},
		"pasted":                           {func(m string) string { return "\ufeff\r\n" + m }, record, wantVerified},
		"body modified": {replace("your order", "our order"),
			record, "key s1 is not valid: the body has changed"},
		"subject tagged": {replace("Subject: ", "Subject: [a list] "),
			record, "signature did not verify"},
		"header added": {replace("Date: ", "Reply-To: list@reader.example\r\nDate: "),
			record, "signature did not verify"},
		"DSN": {replace("Date: ",
			"Content-Type: multipart/report;\r\n report-type=\"delivery-status\"\r\nDate: "), record, "is a bounce"},
		"plain bounce": {func(m string) string { return "From: MAILER-DAEMON\n\n" + m },
			record, "is a bounce"},
		"different key in DNS": {func(m string) string { return m },
			"v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(make([]byte, ed25519.PublicKeySize)),
			"signature did not verify"},
		"key revoked":       {func(m string) string { return m }, "v=DKIM1; k=ed25519; p=", "key revoked"},
		"signature expired": {replace(" v=1;", " v=1; x=1000000000;"), record, "signature has expired"},
		"headers only":      {func(m string) string { return m[:strings.Index(m, "\r\n\r\n")] }, record, wantUnknown},
		"no key record":     {func(m string) string { return m }, "", "has revoked or never had"},
		"page with a summary": {func(m string) string { return "Original Message\nFrom:\torders@customer.example\n\n" + m },
			record, "ask for the original"},
		"unsigned": {func(string) string { return "Received: by reader.example\r\n" + sent }, record,
			"has no DKIM signature by a key that authd has for customer.example.\nNothing proves that you sent it"},
	} {
		for _, canon := range []dkim.Canonicalization{dkim.CanonicalizationRelaxed, dkim.CanonicalizationSimple} {
			var signed, out bytes.Buffer
			if err := dkim.Sign(&signed, strings.NewReader(sent), &dkim.SignOptions{
				Domain:                 "customer.example",
				Selector:               "s1",
				Signer:                 key,
				HeaderCanonicalization: canon,
				BodyCanonicalization:   canon,
				HeaderKeys:             []string{"From", "To", "Subject", "Date", "Reply-To"},
			}); err != nil {
				t.Fatal(err)
			}
			details.Keys = nil
			if tt.record != "" {
				details.Keys = []api.KeyDetails{{Key: api.Key{Selector: "s1"}, PublicKey: tt.record}}
			}
			code := execute(&cmdenv.Env{
				Ctx:    t.Context(),
				Stdin:  strings.NewReader(tt.change(signed.String())),
				Stdout: &out,
				Stderr: &out,
			},
				[]string{"mail", "check", "-", "--addr", server.URL})
			wantValid := tt.want == wantVerified
			if !strings.Contains(out.String(), tt.want) || wantValid != strings.Contains(out.String(), wantVerified) {
				t.Errorf("%s (%s): want %q and verified = %t, got:\n%s", name, canon, tt.want, wantValid, &out)
			}
			if wantOK := wantValid || tt.want == wantUnknown; (code == ExitOK) != wantOK {
				t.Errorf("%s (%s): exit status = %d, want success = %t", name, canon, code, wantOK)
			}
		}
	}
}

// signAs signs the given fields of message with the active key of d, a domain of the tenant acme.
func signAs(e *servertest.Env, d api.Domain, message string, fields ...string) (_, selector string, _ crypto.Signer) {
	key := e.GetSigningKeys("admin", "/v1/dkim/"+d.Name+"?tenant=acme").Selectors[0]
	block, _ := pem.Decode([]byte(key.PrivateKey))
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		e.Fatal(err)
	}
	signer := private.(crypto.Signer)
	var signed strings.Builder
	options := &dkim.SignOptions{Domain: d.Name, Selector: key.Selector, Signer: signer, HeaderKeys: fields}
	if err := dkim.Sign(&signed, strings.NewReader(message), options); err != nil {
		e.Fatal(err)
	}
	return signed.String(), key.Selector, signer
}

// addVerifiedDomain adds a domain whose records a DNS check has found.
func addVerifiedDomain(e *servertest.Env, mode api.DomainMode) api.Domain {
	e.SetDNSVerification(true)
	d := e.AddDomain("acme", "send.shop.example", mode)
	e.SetCustomerRecords(d, "")
	e.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
	e.RunKeyJobs()
	return d
}

// The customer's DNS changes after authd last looked.
func TestMailCheckAnswersAboutNow(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		for _, obstacle := range []string{"none", "firewall", "no leader"} {
			e := servertest.New(t)
			d := addVerifiedDomain(e, mode)
			var hasNoLeader atomic.Bool
			run := startHandler(t, e, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if hasNoLeader.Load() && r.Method == http.MethodPost {
					http.Error(w, "no leader", http.StatusInternalServerError)
					return
				}
				e.Handler.ServeHTTP(w, r)
			}))
			check := func(status int, patterns ...string) string {
				t.Helper()
				e.AdvanceTime(time.Minute) // DNS checks have a rate limit
				out := run(status, "mail", "check", "a@"+d.Name)
				wantOutput(t, out, patterns...)
				if strings.Contains(out, "can be sent") != (status == ExitOK) {
					t.Errorf("%s, %s: the exit status %d contradicts the output:\n%s", mode, obstacle, status, out)
				}
				return out
			}
			seenAt := e.Now
			e.AdvanceTime(3 * time.Hour)
			if out := check(ExitOK); strings.Contains(out, "could not check") {
				t.Errorf("%s: DNS answers, but mail check printed:\n%s", mode, out)
			}

			e.DNS.NS, e.DNS.CNAMEs = nil, nil
			e.DNS.Blocked = obstacle == "firewall"
			hasNoLeader.Store(obstacle == "no leader")
			if obstacle == "none" {
				check(ExitFailure, "Action for the customer")
				continue
			}
			// A new leader knows only when the findings last changed.
			out := check(ExitOK, "could not check", `as old as \S+Z`)
			age := regexp.MustCompile(`as old as (\S+Z)`).FindStringSubmatch(out)
			if age != nil && age[1] > formatTime(&seenAt) {
				t.Errorf("%s, %s: want a time no later than %v:\n%s", mode, obstacle, seenAt, out)
			}
			seenAt = seenAt.Add(time.Hour)
			e.DNSCheckedAt = seenAt.Unix()
			check(ExitOK, "could not check", "as old as "+formatTime(&seenAt))
		}
	}
}

func TestMailCheckJudgesReturnPath(t *testing.T) {
	const notBounceHost = "not at the bounce host BOUNCE"
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		e := servertest.New(t)
		d := addVerifiedDomain(e, mode)
		e.AdvanceTime(3 * time.Hour)
		e.RunKeyJobs()
		bounceHost := strings.NewReplacer("BOUNCE", *e.GetSender("admin", "acme", d.Name).ReturnPathDomain)
		signed, _, _ := signAs(e, d, "From: a@"+d.Name+"\r\n\r\nHello\r\n", "From")
		server := httptest.NewServer(e.Handler)
		defer server.Close()
		t.Setenv("AUTHD_TOKEN", e.Tokens["admin"])
		atFrom := map[api.DomainMode]string{api.ModeCNAME: notBounceHost, api.ModeDelegated: "record authd serves"}
		for _, tt := range []struct {
			returnPath, results, want string
			status                    int
		}{
			{"<b@BOUNCE>", "", "record authd serves", ExitOK},
			{"<b@BOUNCE>", "r.test; spf=softfail", "spf=softfail(?s:.*)from pool default", ExitFailure},
			{"<a@SEND.shop.example>", "", atFrom[mode], ExitOK},
			{"<a@shop.example>", "r.test; dkim=pass;\r\n spf=fail", notBounceHost, ExitFailure},
			{`<"b@BOUNCE"@other.example>`, "spf=none (as Outlook writes it)", notBounceHost, ExitFailure},
			{"<b@bounces.p-dns.test>", "r.test; arc=pass (i=1 spf=fail); spf=pass", "SPF passed", ExitOK},
			{"<>", "", "no address in Return-Path", ExitOK},
		} {
			e.AdvanceTime(time.Minute) // DNS checks have a rate limit
			fields := "Return-Path: " + tt.returnPath + "\r\nAuthentication-Results: " + tt.results + "\r\n"
			in := strings.NewReader(bounceHost.Replace(fields) + signed)
			var out strings.Builder
			status := execute(&cmdenv.Env{Ctx: t.Context(), Stdin: in, Stdout: &out, Stderr: &out},
				[]string{"mail", "check", "-", "--addr", server.URL})
			if status != tt.status || strings.Contains(out.String(), "can be sent") != (status == ExitOK) {
				t.Errorf("%s, %+v: mail check = %d:\n%s", mode, tt, status, &out)
			}
			wantOutput(t, out.String(), " is valid: ", bounceHost.Replace(tt.want))
		}
	}
}

func TestMailCheckKnowsBounceHostBeforeItIsOffered(t *testing.T) {
	e := servertest.New(t)
	e.SetDNSVerification(true)
	d := e.AddDomain("acme", "shop.example", api.ModeCNAME)
	server := httptest.NewServer(e.Handler)
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", e.Tokens["admin"])
	host := d.Records[slices.IndexFunc(d.Records, func(r api.Record) bool { return r.Purpose == api.PurposeBounce })].Name
	message := "Authentication-Results: r.test; spf=pass smtp.mailfrom=" + host + "\r\nFrom: a@shop.example\r\n\r\nHi\r\n"
	for _, tt := range []struct{ missing, want string }{
		{host, "Nothing proves that you sent it"},
		{"", "an address that your pool lists"},
	} {
		e.AdvanceTime(time.Minute) // DNS checks have a rate limit
		e.SetCustomerRecords(d, tt.missing)
		var out strings.Builder
		Run(t.Context(), []string{"mail", "check", "-", "--addr", server.URL}, strings.NewReader(message), &out, &out)
		wantOutput(t, out.String(), tt.want)
		if offered := e.GetSender("admin", "acme", d.Name).ReturnPathDomain; offered != nil && *offered == host {
			t.Fatalf("%s is already offered, so this tests nothing", host)
		}
	}
}

// The customer's DNS changes after authd last looked, or the signer omits a field.
func TestMailCheckJudgesAsReceiver(t *testing.T) {
	const (
		sent = "From: a@send.shop.example\r\nList-Unsubscribe: <https://shop.example/u>\r\n" +
			"list-unsubscribe-post: List-Unsubscribe=One-Click\r\nFeedback-ID: a:b\r\n\r\nHello\r\n"
		all             = "From List-Unsubscribe List-Unsubscribe-Post Feedback-ID"
		valid, notFound = " is valid: ", "did not find that key"
		unknown         = "cannot tell whether receivers find"
	)
	for _, tt := range []struct {
		mode              api.DomainMode
		dns, fields, want string
		status            int
	}{
		{api.ModeCNAME, "intact", all, valid, ExitOK},
		{api.ModeCNAME, "removed", all, notFound, ExitFailure},
		{api.ModeCNAME, "silent", all, notFound, ExitFailure},
		{api.ModeCNAME, "blocked, then removed", all, notFound, ExitFailure},
		{api.ModeDelegated, "blocked, then removed", all, notFound, ExitFailure},
		{api.ModeCNAME, "firewall", all, unknown, ExitFailure},
		{api.ModeCNAME, "suspended", all, unknown, ExitFailure},
		{api.ModeCNAME, "deleted", all, unknown, ExitFailure},
		{api.ModeCNAME, "platform down", all, unknown, ExitFailure},
		{api.ModeCNAME, "pasted", all, valid, ExitOK},
		{api.ModeCNAME, "truncated", all, notFound, ExitFailure},
		{api.ModeDelegated, "intact", all, valid, ExitOK},
		{api.ModeDelegated, "removed", all, notFound, ExitFailure},
		{api.ModeDelegated, "one NS missing", all, valid, ExitOK},
		{api.ModeDelegated, "one NS mistyped", all, notFound, ExitFailure},
		{api.ModeDelegated, "one NS cut off", all, notFound, ExitFailure},
		{api.ModeDelegated, "one NS foreign", all, notFound, ExitFailure},
		{api.ModeDelegated, "silent", all, notFound, ExitFailure},
		{api.ModeCNAME, "intact", "From List-Unsubscribe", "cover List-Unsubscribe-Post, Feedback-ID.", ExitFailure},
		{api.ModeCNAME, "intact", "From List-Unsubscribe-Post Feedback-ID", "cover List-Unsubscribe.", ExitFailure},
		{api.ModeCNAME, "intact", "From List-Unsubscribe List-Unsubscribe-Post", "cover Feedback-ID.", ExitOK},
	} {
		e := servertest.New(t)
		e.AddMailServers()
		d := addVerifiedDomain(e, tt.mode)
		signed, selector, signer := signAs(e, d, sent, strings.Fields(tt.fields)...)
		var out bytes.Buffer

		public, _ := x509.MarshalPKIXPublicKey(signer.Public())
		record := "v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(public)
		keyName := selector + "._domainkey." + d.Name
		switch tt.dns {
		case "intact":
		case "blocked, then removed":
			e.DNS.Err = errors.New("timeout")
			e.DNS.ResolvedTXT = map[string]string{keyName: record}
			e.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
			e.DNS.ResolvedTXT = nil
		case "one NS missing":
			e.DNS.NS = e.DNS.NS[:1]
		case "one NS mistyped":
			e.DNS.NS[1] = servertest.MustName("x" + d.Records[1].Value)
		case "one NS cut off":
			e.DNS.NS[1] = servertest.MustName(d.ID)
		case "one NS foreign":
			e.DNS.NS[1] = servertest.MustName("ns.other.example")
		case "firewall":
			e.DNS.Blocked = true
		case "suspended":
			e.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
		case "deleted":
			e.Do("DELETE", "/v1/domains/"+d.ID, "")
		case "platform down":
			for z := range e.State().PlatformConfig().AllZones() {
				e.MustApply(platform.RecordZoneStatus{Apex: z.Apex, Unresolvable: true})
			}
			e.FinishSweeps()
		case "silent":
			e.DNS.Err = errors.New("timeout")
		default:
			e.DNS.NS = nil
			delete(e.DNS.CNAMEs, keyName)
			e.DNS.TXT = func(name string) []string {
				if strings.TrimSuffix(name, ".") != keyName {
					return nil
				}
				return map[string][]string{"pasted": {record}, "truncated": {record[:100]}}[tt.dns]
			}
		}
		server := httptest.NewServer(e.Handler)
		t.Setenv("AUTHD_TOKEN", e.Tokens["admin"])
		status := execute(&cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(signed), Stdout: &out, Stderr: &out},
			[]string{"mail", "check", "-", "--addr", server.URL})
		server.Close()
		if status != tt.status || !strings.Contains(out.String(), tt.want) {
			t.Errorf("%+v: mail check = %d:\n%s", tt, status, &out)
		}
	}
}

// An operator reads the first line first, so it must not say that all is well while no mail is signed.
func TestMailCheckBeginsWithCriticalIssue(t *testing.T) {
	e := servertest.New(t)
	e.AddDelegatedDomain("acme", "send.shop.example")
	run := startAPI(t, e)
	const only, other = "00000000000000a1", "00000000000000a2"
	e.AddMailServer(e.Now, only)
	e.RecordSigner(cluster.SignerContact{TokenID: only, Address: "192.0.2.25", LastRequestAt: e.Now.Unix(), Polls: true})
	e.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+only, "")

	out := run(ExitOK, "mail", "check", "a@send.shop.example")
	first, rest, _ := strings.Cut(out, "\n")
	if !strings.HasSuffix(first, "has a critical issue.") || !strings.Contains(rest, "no mail is signed") {
		t.Errorf("after the only mail server's token was revoked, mail check printed:\n%s", out)
	}
	e.AddMailServer(e.Now, other)
	if out := run(ExitOK, "mail", "check", "a@send.shop.example"); !strings.Contains(out, "can be sent") {
		t.Errorf("with another mail server, mail check printed:\n%s", out)
	}
}

func TestCommandsPresentProblems(t *testing.T) {
	e := servertest.New(t)
	e.SetDNSVerification(true)
	e.AddMailServers()
	run := startAPI(t, e)
	expect := func(status int, line string, wants ...string) {
		t.Helper()
		e.AdvanceTime(time.Second) // DNS checks have a rate limit
		out := run(status, strings.Fields(line)...)
		for _, want := range wants {
			if !strings.Contains(out, want) {
				t.Errorf("authd %s printed:\n%s\nwant %q", line, out, want)
			}
		}
	}
	expect(ExitFailure, "mail check a@shop.example", "no tenant has a domain for shop.example")
	expect(ExitFailure, "mail check a@shop.example --tenant acme", "authd domain add shop.example --tenant acme")
	d := e.AddDomain("acme", "shop.example", api.ModeCNAME)
	expect(ExitOK, "domain show shop.example", "Status: needs_customer", "it will be deleted at")
	expect(ExitFailure, "mail check a@shop.example", "is deferred if your application asks first",
		"Action for the customer: Mail starts once at least two of the DKIM records exist. Add this record")
	e.AddDomain("globex", "shop.example", api.ModeCNAME)
	expect(ExitFailure, "mail check a@shop.example", "several tenants")

	e.SetCustomerRecords(d, "links")
	expect(ExitFailure, "domain verify "+d.ID, "shop.example: needs_customer")
	e.RunKeyJobs()
	expect(ExitOK, "mail check a@shop.example", "(tenant acme) can be sent", "warning: links")
	e.SetCustomerRecords(d, "")
	expect(ExitOK, "domain verify "+d.ID, "shop.example: ready")
	expect(ExitOK, "mail check a@shop.example")

	remedy := "domain set " + d.ID + " --from-domains shop.example,news.shop.example"
	expect(ExitFailure, "mail check a@news.shop.example", remedy)
	expect(ExitOK, remedy, "No action needed before", "To check now, run: authd domain verify "+d.ID)
	expect(ExitOK, "domain show "+d.ID, "listed From domains, up to shop.example")
	expect(ExitOK, "audit list", "The From domains changed")
	expect(ExitOK, "domain list --status waiting", d.ID)
	expect(ExitOK, "domain verify "+d.ID)
	expect(ExitOK, "mail check a@news.shop.example")

	e.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
	expect(ExitOK, "domain show "+d.ID, "can be restored until", "authd domain restore "+d.ID)
	unverified := e.AddDomain("acme", "new.example", api.ModeCNAME)
	expect(ExitOK, "domain delete "+unverified.ID)
	expect(ExitOK, "domain restore --tenant acme", "2 domains restored. Mail waits for a DNS check of 1 domain\n")
	e.DNS.MX = servertest.MustName("mx.provider.example")
	expect(ExitOK, "domain add mail.example --tenant default --mode delegated", "People receive mail at send.mail.example")
}
