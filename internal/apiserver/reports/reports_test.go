package reports_test

import (
	"crypto/ed25519"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/internal/apiserver/reports"
)

const reportMessage = "From: dmarc@receiver.example\r\nContent-Type: text/xml\r\n\r\n" +
	"<feedback><report_metadata><org_name>Receiver</org_name><date_range><begin>1764547200</begin><end>1764633599</end></date_range></report_metadata>" +
	"<policy_published><domain>customer.example</domain></policy_published></feedback>\r\n"

// An attacker can send messages signed by domains whose name servers do not answer.
func TestSlowKeyLookupsDoNotBlockReports(t *testing.T) {
	synctest.Test(t, testSlowKeyLookupsDoNotBlockReports)
}

func testSlowKeyLookupsDoNotBlockReports(t *testing.T) {
	t.Cleanup(func() { time.Sleep(time.Hour) }) // lets the API server's background work end
	h := newFixture(t)
	selector := h.AddDelegatedDomain("acme", "send.customer.test").Keys[0].Selector
	good := h.signedDailyReport("1", "customer.test",
		reportRowXML(platformMailServerIP, 5, "send.customer.test", "send.customer.test", selector, "pass"))
	lookup := h.DNS.TXT
	queried := make(chan struct{})
	release := make(chan struct{})
	h.DNS.TXT = func(name string) []string {
		if strings.HasSuffix(name, ".silent.example") {
			queried <- struct{}{}
			<-release
		}
		return lookup(name)
	}
	const numAttackers = 100
	var wg sync.WaitGroup
	for i := range numAttackers {
		domain := fmt.Sprintf("n%d.silent.example", i)
		message := "DKIM-Signature: v=1; a=ed25519-sha256; d=" + domain + "; s=s1; h=from; bh=; b=\r\n" +
			strings.Replace(reportMessage, "receiver.example", domain, 1)
		wg.Go(func() {
			if err := h.Handler.DMARCReports().ReceiveMail(t.Context(), "203.0.113.0/24", []byte(message)); err != nil {
				t.Errorf("ReceiveMail() = %v, want nil", err)
			}
		})
	}
	for range numAttackers {
		<-queried
	}
	a := h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, good)
	if a.Code != http.StatusOK || !strings.Contains(a.Body.String(), `"counted":true`) {
		t.Errorf("report while others wait for DNS = %d %s, want 200 and counted", a.Code, a.Body)
	}
	close(release)
	wg.Wait()
}

func TestEveryReportInMessageIsCountedOrLogged(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.test")
	row := reportRowXML(platformMailServerIP, 5, d.Name, d.Name, d.Keys[0].Selector, "pass")
	message := "From: dmarc@receiver.example\r\nContent-Type: multipart/mixed; boundary=b\r\n"
	for _, part := range []string{
		h.signedDailyReport("first", "customer.test", row),
		h.signedDailyReport("first", "customer.test", row),
		h.signedDailyReport("foreign", "other.test", row),
		h.signedReportEndingAt(h.State().Time()-30*86400, "old", "customer.test", row),
		h.signedReportEndingAt(h.State().Time()+30*86400, "future", "customer.test", row),
		"\r\n<feedback>",
		h.signedDailyReport("last", "customer.test", row),
	} {
		message += "\r\n--b\r\n" + part
	}
	message += "\r\n--b--\r\n"
	var signed strings.Builder
	options := &dkim.SignOptions{
		Domain:   "receiver.example",
		Selector: "s1",
		Signer:   ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)),
	}
	if err := dkim.Sign(&signed, strings.NewReader(message), options); err != nil {
		t.Fatal(err)
	}
	for _, raw := range []string{message, signed.String(), signed.String()} {
		if err := h.Handler.DMARCReports().ReceiveMail(t.Context(), "203.0.113.0/24", []byte(raw)); err != nil {
			t.Fatal(err)
		}
	}
	if got := h.DomainByName(d.Name).DMARCTotals.Keys; len(got) != 1 || got[0].Passed != 10 {
		t.Errorf("totals = %+v, want 10 passed messages from two reports", got)
	}
	for _, want := range []string{"not authenticated", "already counted",
		"no verified domain", "older than", "ends in the future", "truncated"} {
		if !strings.Contains(h.LogBuffer.String(), want) {
			t.Errorf("log lacks the reason %q:\n%s", want, h.LogBuffer)
		}
	}
}
