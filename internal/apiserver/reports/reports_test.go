package reports_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"authd/internal/apiserver/reports"
)

const reportMessage = "From: dmarc@receiver.example\r\nContent-Type: text/xml\r\n\r\n" +
	"<feedback><report_metadata><org_name>Receiver</org_name><date_range><begin>1764547200</begin><end>1764633599</end></date_range></report_metadata>" +
	"<policy_published><domain>customer.example</domain></policy_published></feedback>\r\n"

// An attacker can send messages signed by domains whose name servers do not answer.
func TestSlowKeyLookupsDoNotBlockReports(t *testing.T) {
	h := newFixture(t)
	selector := h.AddDelegatedDomain("acme", "send.customer.test").Keys[0].Selector
	good := h.signedDailyReport("1", "customer.test", reportRowXML(platformMailServerIP, 5, "send.customer.test", "send.customer.test", selector, "pass"))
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
		message := "DKIM-Signature: v=1; a=ed25519-sha256; d=" + domain + "; s=s1; h=from; bh=; b=\r\n" + strings.Replace(reportMessage, "receiver.example", domain, 1)
		wg.Go(func() {
			if err := h.Handler.DMARCReports().ReceiveMail(t.Context(), "203.0.113.0/24", []byte(message)); err != nil {
				t.Errorf("ReceiveMail() = %v, want nil", err)
			}
		})
	}
	for range numAttackers {
		<-queried
	}
	if a := h.PostAs("signer", "/v1/dmarc-reports", reports.MessageContentType, good); a.Code != http.StatusOK || !strings.Contains(a.Body.String(), `"counted":true`) {
		t.Errorf("report while others wait for DNS = %d %s, want 200 and counted", a.Code, a.Body)
	}
	close(release)
	wg.Wait()
}
