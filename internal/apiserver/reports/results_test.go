package reports_test

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/servertest"
	"authd/internal/mail/dmarc/inbox"
	"authd/state"
	"authd/state/health"
)

// signedDailyReport returns a signed message with a report about the last day, and publishes the
// sender's key in the fake DNS.
func (h *fixture) signedDailyReport(id, policy, rows string) string {
	return h.signedReportEndingAt(h.State().Time(), id, policy, rows)
}

func (h *fixture) signedReportEndingAt(end int64, id, policy, rows string) string {
	h.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	h.DNS.TXT = func(string) []string {
		return []string{"v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(key.Public().(ed25519.PublicKey))}
	}
	message := fmt.Sprintf("From: dmarc@receiver.example\r\nContent-Type: text/xml\r\n\r\n<feedback><report_metadata><report_id>%s</report_id><date_range><begin>%d</begin>"+
		"<end>%d</end></date_range></report_metadata><policy_published><domain>%s</domain></policy_published>%s</feedback>\r\n", id, end-86400, end, policy, rows)
	var signed bytes.Buffer
	err := dkim.Sign(&signed, strings.NewReader(message),
		&dkim.SignOptions{Domain: "receiver.example", Selector: "s1", Signer: key})
	if err != nil {
		h.Fatal(err)
	}
	return signed.String()
}

// platformMailServerIP is the address of the platform's mail server, whose mail passes SPF.
const platformMailServerIP = "192.0.2.25"

// reportRowXML returns the XML of one report record, for mail with one DKIM signature that has the
// given result.
func reportRowXML(source string, count int, from, signer, selector, result string) string {
	spf := "fail"
	if source == platformMailServerIP {
		spf = "pass"
	}
	return fmt.Sprintf("<record><row><source_ip>%s</source_ip><count>%d</count><policy_evaluated><dkim>%s</dkim><spf>%s</spf></policy_evaluated></row><identifiers><header_from>%s</header_from></identifiers>"+
		"<auth_results><dkim><domain>%s</domain><selector>%s</selector><result>%s</result></dkim></auth_results></record>", source, count, result, spf, from, signer, selector, result)
}

func TestReportTotalsPerKey(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	h.AddDelegatedDomain("globex", "send.other.test")
	selector := ""
	for _, k := range d.Keys {
		if k.Stage == api.KeyActive {
			selector = k.Selector
		}
	}
	rows := reportRowXML("192.0.2.25", 99_999, "send.customer.test", "send.customer.test", selector, "pass") +
		reportRowXML("192.0.2.25", 1, "send.customer.test", "send.customer.test", selector, "pass") +
		reportRowXML("192.0.2.26", 7, "send.customer.test", "send.customer.test", "unknown", "fail") +
		reportRowXML("203.0.113.9", 14, "send.customer.test", "other.test", selector, "fail") +
		reportRowXML("203.0.113.9", 1000, "send.other.test", "send.other.test", selector, "fail") // outside the report's policy domain
	message := h.signedDailyReport("1", "customer.test", rows)
	if got := servertest.Decode[api.SubmitDMARCReportResponse](h,
		h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, message)); !got.Counted ||
		got.NotCountedReason != "" || got.Sender.Address != "dmarc@receiver.example" {
		t.Errorf("response = %+v, want a counted report from dmarc@receiver.example", got)
	}
	if got := servertest.Decode[api.SubmitDMARCReportResponse](h,
		h.PostAs("admin", "/v1/dmarc-reports", reports.MessageContentType, message)); got.Counted ||
		got.NotCountedReason != `ID "1" for customer.test: the report was already counted` {
		t.Errorf("response to a duplicate = %+v, want it not counted", got)
	}
	details := h.GetDetails("send.customer.test")
	for _, k := range details.Keys {
		summary := k.DMARCSummary()
		if k.Selector == selector && (!strings.HasPrefix(summary, "Since the key switch on ") ||
			!strings.HasSuffix(summary, ", 100,000 messages passed and none failed.")) {
			t.Errorf("summary of key %s = %q, want 100,000 passed and none failed", k.Selector, summary)
		} else if k.Selector != selector && summary != "" {
			t.Errorf("summary of a key that did not sign = %q, want none", summary)
		}
	}
	got := fmt.Sprint(details.DMARCResults.FailedMessages, details.DMARCResults.TopFailedSources)
	want := "21 [{203.0.113.9 14 other} {192.0.2.26 7 platform}]"
	if got != want {
		t.Errorf("failures and sources = %s, want %s", got, want)
	}
	if other := h.GetDetails("send.other.test"); other.DMARCResults != nil {
		t.Errorf("results of an unrelated domain = %+v, want nil", other.DMARCResults)
	}

	resp := h.DoAs("app", "GET", "/v1/domains/send.customer.test/dmarc-totals", "")
	totals := servertest.Decode[api.DMARCTotals](h, resp)
	if !reflect.DeepEqual(totals.Domain, details.DMARCResults) ||
		len(totals.Keys) != 1 || totals.Keys[selector].PassedMessages != 100_000 {
		t.Errorf("the application gets %s, want the totals of the details", resp.Body)
	}
}

// A company that delegates a subdomain to an agency does not tell it who sends the company's mail.
func TestFailuresOfUnlistedParentAreNotCounted(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	for _, tt := range []struct {
		listed, from string
		want         int
	}{
		{"customer.test", "customer.test", 1},
		{"send.customer.test", "forged.send.customer.test", 1},
		{"send.customer.test", "customer.test", 0},
		{"send.customer.test", "other.customer.test", 0},
	} {
		h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/from-domains", `{"from_domains":["`+tt.listed+`"]}`)
		got := h.reportedDomains(nil, api.DMARCReportRow{SourceIP: "203.0.113.9", MessageCount: 1, FromDomain: tt.from})
		if len(got) != tt.want {
			t.Errorf("with %s listed, a failure of %s counts for %d domains, want %d", tt.listed, tt.from, len(got), tt.want)
		}
	}
}

// The owner of a subdomain can list its parent, and make the check of its signing scope fail.
func TestFailuresOfUnprovenParentAreNotCounted(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	id := h.AddDelegatedDomain("acme", "send.customer.test").ID
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+id+"/from-domains", `{"from_domains":["customer.test"]}`)
	check := health.Check{CountsAtOnce: true, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	for _, r := range h.State().CheckedRecords(h.StoredDomain(id)) {
		check.Findings = append(check.Findings, health.Finding{Subject: r.Subject, Result: health.Good})
	}
	h.MustApply(state.NewDNSCheck(h.StoredDomain(id), check))
	if d := h.StoredDomain(id); !h.State().Sending().CanSign(d) || d.SigningScope() != d.Name {
		t.Fatalf("the domain is %v with the scope %v, want it verified for itself", d.State, d.SigningScope())
	}
	row := api.DMARCReportRow{SourceIP: "203.0.113.9", MessageCount: 1, FromDomain: "customer.test"}
	if got := h.reportedDomains(nil, row); len(got) != 0 {
		t.Errorf("a failure of the parent counts as %+v, want nothing", got)
	}
}

// reportedDomains returns what a report about customer.test with the given keys and rows adds to
// each domain.
func (h *fixture) reportedDomains(keys []api.DMARCReportKeyCounts,
	rows ...api.DMARCReportRow) []state.DMARCReportDomain {
	domains, _ := reports.ReportedDomains(h.State(),
		&api.DMARCReport{Domain: "customer.test", End: time.Unix(h.ClusterTime, 0), Keys: keys, Rows: rows})
	return domains
}

// Mailing lists modify messages, and an attacker can copy a customer's signature into a message and
// send it to their own mailbox. In both cases the receiver's report is genuine.
func TestUnalignedFailuresAreCountedSeparately(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":[]}`) // the pool's source addresses are unknown
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	selector := d.Keys[0].Selector
	row := func(count int, result string, spf bool) api.DMARCReportRow {
		return api.DMARCReportRow{
			SourceIP:       "203.0.113.9",
			MessageCount:   uint64(count),
			FromDomain:     d.Name,
			DKIMSignatures: []api.DMARCReportSignature{{Domain: d.Name, Selector: selector, Result: result}},
			SPFAligns:      spf,
		}
	}
	got := h.reportedDomains([]api.DMARCReportKeyCounts{{Domain: d.Name, Selector: selector, Passed: 50, Failed: 27}},
		row(50, "pass", false), row(7, "fail", true), row(20, "fail", false))
	if len(got) != 1 || len(got[0].Keys) != 1 {
		t.Fatalf("totals = %+v, want one domain with one key", got)
	}
	if got[0].Keys[0].Passed != 50 || got[0].Keys[0].Failed != 7 || got[0].Keys[0].FailedFromOtherServers != 20 {
		t.Errorf("totals = %+v, want 50 passed, 7 failed and 20 failed elsewhere", got)
	}
}

// The cap on a report's counts applies per key, so a key must appear only once, however its name is
// spelled.
func TestKeyNameVariantsAreMerged(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	selector := d.Keys[0].Selector
	got := h.reportedDomains([]api.DMARCReportKeyCounts{
		{Domain: d.Name, Selector: selector, Passed: 5},
		{Domain: d.Name + ".", Selector: selector, Passed: 2, Failed: 1},
	})
	if len(got) != 1 || len(got[0].Keys) != 1 {
		t.Fatalf("totals = %+v, want one domain with one key", got)
	}
	if got[0].Keys[0].Passed != 7 || got[0].Keys[0].Failed != 1 {
		t.Errorf("totals = %+v, want 7 passed and 1 failed", got)
	}
}

// The sender of a message controls the names in its signatures and its From header.
func TestBogusNamesDoNotDisplaceKeys(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	var keys []api.DMARCReportKeyCounts
	var rows []api.DMARCReportRow
	for i := range 2000 {
		keys = append(keys, api.DMARCReportKeyCounts{
			Domain:   fmt.Sprintf("n%d.stranger.test", i),
			Selector: "x",
			Failed:   9,
		}, api.DMARCReportKeyCounts{Domain: fmt.Sprintf("n%d.customer.test", i), Selector: "x", Failed: 9})
		rows = append(rows, api.DMARCReportRow{
			SourceIP:     "203.0.113.9",
			MessageCount: 9,
			FromDomain:   fmt.Sprintf("n%d.customer.test", i),
		})
	}
	keys = append(keys, api.DMARCReportKeyCounts{Domain: d.Name, Selector: d.Keys[0].Selector, Passed: 1})
	rows = append(rows, api.DMARCReportRow{SourceIP: "203.0.113.9", MessageCount: 8, FromDomain: d.Name})
	got := h.reportedDomains(keys, rows...)
	if len(got) != 1 || len(got[0].Keys) != 1 {
		t.Fatalf("totals = %+v, want one domain with only the real key", got)
	}
	if got[0].Keys[0].Passed != 1 || got[0].Failed < 8 {
		t.Errorf("totals = %+v, want 1 passed and at least 8 failed", got)
	}
}

// A report about a public suffix would cover unrelated customers.
func TestPublicSuffixReportsAreIgnored(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.co.uk")
	other := h.AddDelegatedDomain("globex", "send.other.co.uk")
	keys := []api.DMARCReportKeyCounts{
		{Domain: d.Name, Selector: d.Keys[0].Selector, Failed: 1},
		{Domain: other.Name, Selector: other.Keys[0].Selector, Failed: 1},
	}
	for policy, want := range map[string]int{"customer.co.uk": 1, "co.uk": 0, "uk": 0} {
		got, _ := reports.ReportedDomains(h.State(),
			&api.DMARCReport{Domain: policy, End: time.Unix(h.ClusterTime, 0), Keys: keys})
		if len(got) != want {
			t.Errorf("a report about %s adds to %d domains, want %d", policy, len(got), want)
		}
	}
}

func TestInvalidReportsAreNotCounted(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	row := reportRowXML("192.0.2.25", 5, "send.customer.test", "send.customer.test", d.Keys[0].Selector, "pass")
	before := h.EncodedState()
	good := h.signedDailyReport("1", "send.customer.test", row)
	for name, c := range map[string]struct{ message, want string }{
		"unsigned": {good[strings.Index(good, "From:"):], "the sender is not authenticated"},
		"modified": {strings.Replace(good, "<count>5<", "<count>6<", 1),
			"the sender is not authenticated"},
		"unrelated policy domain": {h.signedDailyReport("1", "stranger.test", row),
			"the report covers no verified domain"},
		"invalid policy domain": {h.signedDailyReport("1", "a..b", row), "covers no verified domain"},
		"unknown From domain": {h.signedDailyReport("1", "send.customer.test",
			strings.ReplaceAll(row, "send.customer", "x.send.stranger")), "covers no verified domain"},
	} {
		got := servertest.Decode[api.SubmitDMARCReportResponse](h,
			h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, c.message))
		if got.Counted || !strings.Contains(got.NotCountedReason, c.want) {
			t.Errorf("%s: response = %+v, want it not counted with reason %q", name, got, c.want)
		}
	}
	h.DNS.Err = http.ErrServerClosed
	a := h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, good)
	if a.Code != http.StatusBadGateway || a.Header().Get("Retry-After") == "" {
		t.Errorf("report without DNS answers = %d %s, want 502 with Retry-After", a.Code, a.Body)
	}
	h.DNS.Err, h.DNS.CNAMETargetsUnreachable = nil, true
	if a := h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, good); a.Code != http.StatusBadGateway {
		t.Errorf("report whose key's CNAME target is unreachable = %d %s, want 502", a.Code, a.Body)
	}
	h.DNS.CNAMETargetsUnreachable = false
	if a := h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType,
		h.signedReportEndingAt(h.State().Time()+3*86400, "1",
			"send.customer.test", row)); a.Code != http.StatusUnprocessableEntity {
		t.Errorf("report about the future = %d %s, want 422", a.Code, a.Body)
	}
	if !bytes.Equal(before, h.EncodedState()) {
		t.Error("a report that was not counted changed the state")
	}
	if text := h.DoAs("metrics", "GET", "/metrics",
		"").Body.String(); !strings.Contains(text, `authd_dmarc_reports_total{result="counted"} 0`) {
		t.Error("metrics do not show 0 counted reports")
	}
	h.ClusterTime += 8 * 86400
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/send.customer.test", `{"dmarc_policy":""}`) // a write sets the time
	if got := servertest.Decode[api.SubmitDMARCReportResponse](h,
		h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, good)); got.Counted ||
		!strings.Contains(got.NotCountedReason, "reports older than 5 days") {
		t.Errorf("response to a report 8 days old = %+v, want it not counted as too old", got)
	}
}

func TestReportHostSetting(t *testing.T) {
	h := newFixture(t)
	const settings = "/v1/settings"
	s := servertest.Decode[api.Settings](h,
		h.MustDo(http.StatusOK, "PATCH", settings, `{"dmarc_report_host":"reports.p-dns.test"}`))
	if s.DMARCReportHost != "reports.p-dns.test" {
		t.Errorf("settings = %+v, want report host reports.p-dns.test", s)
	}
	for name, value := range map[string]string{
		"outside the platform zones": "reports.example",
		"the zone itself":            "p-dns.test",
		"invalid name":               "a b",
	} {
		a := h.Do("PATCH", settings, `{"dmarc_report_host":"`+value+`"}`)
		if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "dmarc_report_host" {
			t.Errorf("%s: PATCH = %d %s, want 422 for field reports", name, a.Code, a.Body)
		}
	}
	if s := servertest.Decode[api.Settings](h,
		h.MustDo(http.StatusOK, "PATCH", settings, `{"dmarc_report_host":""}`)); s.DMARCReportHost != "" {
		t.Errorf("settings = %+v, want no report host", s)
	}
}

func TestReceiveMailCountsReports(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	row := reportRowXML("192.0.2.26", 5, "send.customer.test", "send.customer.test", d.Keys[0].Selector, "fail")
	message := []byte(h.signedDailyReport("1", "send.customer.test", row))
	receive := func(message []byte) error {
		return h.Handler.DMARCReports().ReceiveMail(t.Context(), "198.51.100.0/24", message)
	}
	h.DNS.Err = http.ErrServerClosed
	if err := receive(message); !errors.Is(err, inbox.ErrTryLater) {
		t.Errorf("ReceiveMail() without DNS answers = %v, want ErrTryLater", err)
	}
	h.DNS.Err = nil
	for range 2 {
		if err := receive(message); err != nil {
			t.Errorf("ReceiveMail() = %v, want nil", err)
		}
	}
	if err := receive([]byte("From: a@b.example\r\n\r\nBuy this!")); err != nil {
		t.Errorf("ReceiveMail(spam) = %v, want nil so that the sender does not retry", err)
	}
	details := h.GetDetails("send.customer.test")
	if details.DMARCResults == nil || details.DMARCResults.FailedMessages != 5 {
		t.Errorf("results = %+v, want 5 failed", details.DMARCResults)
	}
}

// A report is saved even if the outcome of its write is unknown.
func TestCountedReportsAreSaved(t *testing.T) {
	var saved []string
	var saveErr error
	h := newFixture(t)
	h.Configure(func(c *apiserver.Config) {
		c.SaveDMARCReport = func(message []byte) error {
			saved = append(saved, string(message))
			return saveErr
		}
	})
	selector := h.AddDelegatedDomain("acme", "send.customer.test").Keys[0].Selector
	report := func(id string) string {
		return h.signedDailyReport(id, "customer.test",
			reportRowXML(platformMailServerIP, 5, "send.customer.test", "send.customer.test", selector, "pass"))
	}
	first, second := report("1"), report("2")
	h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, first)
	h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, first)
	h.ProposeErr = cluster.ErrOutcomeUnknown
	h.ApplyDespiteProposeErr = true
	err := h.Handler.DMARCReports().ReceiveMail(t.Context(), "198.51.100.0/24", []byte(second))
	if !errors.Is(err, inbox.ErrTryLater) {
		t.Errorf("ReceiveMail() with an unknown outcome = %v, want ErrTryLater", err)
	}
	h.ProposeErr, h.ApplyDespiteProposeErr = nil, false
	if err := h.Handler.DMARCReports().ReceiveMail(t.Context(), "198.51.100.0/24", []byte(second)); err != nil {
		t.Errorf("ReceiveMail() on retry = %v, want nil", err)
	}
	if !slices.Equal(saved, []string{first, second}) {
		t.Errorf("saved %d reports: %q, want each of the 2 once", len(saved), saved)
	}
	saveErr = errors.New("no room")
	for i := range 5 {
		got := servertest.Decode[api.SubmitDMARCReportResponse](h,
			h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, report(fmt.Sprint("more", i))))
		if !got.Counted {
			t.Errorf("response when saving fails = %+v, want it counted", got)
		}
	}
	if n := strings.Count(h.LogBuffer.String(), "no room"); n != 1 {
		t.Errorf("the failure to save was logged %d times, want 1", n)
	}
	if text := h.DoAs("metrics", "GET", "/metrics",
		"").Body.String(); !strings.Contains(text, `authd_dmarc_reports_total{result="counted_not_saved"} 5`) {
		t.Error("metrics do not show 5 unsaved reports")
	}
}

// Anyone with a registered domain can send authenticated reports, and must not be able to fill the
// Raft log with them.
func TestReportsAreRateLimitedPerSender(t *testing.T) {
	h := newFixture(t)
	h.AddDelegatedDomain("acme", "send.customer.test")
	rows := reportRowXML("203.0.113.9", 1, "send.customer.test", "other.test", "x", "fail")
	counted, last := 0, servertest.Response{}
	for i := range 1000 {
		last = h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType,
			h.signedDailyReport(fmt.Sprint(i), "customer.test", rows))
		if last.Code != http.StatusOK {
			break
		}
		counted++
	}
	if last.Code != http.StatusTooManyRequests || last.Header().Get("Retry-After") == "" {
		t.Errorf("response after %d reports = %d %s, want 429 with Retry-After", counted, last.Code, last.Body)
	}
	if counted < 50 {
		t.Errorf("counted %d reports, want at least 50", counted)
	}
	h.AdvanceTime(10 * time.Hour)
	a := h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType,
		h.signedDailyReport("later", "customer.test", rows))
	if a.Code != http.StatusOK {
		t.Errorf("report ten hours later = %d %s, want 200", a.Code, a.Body)
	}
}

// Anyone who has a genuine report can replay it. That must not use up the rate limit for the
// receiver's next report.
func TestReplayedReportsDoNotUseRateLimit(t *testing.T) {
	h := newFixture(t)
	selector := h.AddDelegatedDomain("acme", "send.customer.test").Keys[0].Selector
	row := reportRowXML("192.0.2.25", 5, "send.customer.test", "send.customer.test", selector, "pass")
	first := h.signedDailyReport("1", "customer.test", row)
	for range 300 {
		h.PostAs("admin", "/v1/dmarc-reports", reports.MessageContentType, first)
	}
	got := servertest.Decode[api.SubmitDMARCReportResponse](h, h.PostAs("admin", "/v1/dmarc-reports",
		reports.MessageContentType, h.signedDailyReport("2", "customer.test", row)))
	if !got.Counted {
		t.Errorf("response to the next report = %+v, want it counted", got)
	}
}

func TestDomainsBeyondLimitAreLogged(t *testing.T) {
	h := newFixture(t)
	var rows strings.Builder
	for i := range state.MaxDomainsPerDMARCReport + 1 {
		d := h.AddDelegatedDomain("acme", fmt.Sprintf("n%d.customer.test", i))
		rows.WriteString(reportRowXML(platformMailServerIP, 5, d.Name, d.Name, "s", "pass"))
	}
	err := h.Handler.DMARCReports().ReceiveMail(t.Context(), "203.0.113.0/24",
		[]byte(h.signedDailyReport("wide", "customer.test", rows.String())))
	if want := "totals beyond 100 domains"; err != nil || !strings.Contains(h.LogBuffer.String(), want) {
		t.Errorf("ReceiveMail() = %v, want nil and a log line with %q", err, want)
	}
}
