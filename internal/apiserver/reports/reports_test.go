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

// Strangers can send messages that are signed by domains whose name servers are silent.
func TestReportsDoNotWaitForTheDNSOfOthers(t *testing.T) {
	h := newHouse(t)
	selector := h.AddDelegatedDomain("acme", "send.customer.test").Keys[0].Selector
	good := h.received("1", "customer.test", reportRow(ownServer, 5, "send.customer.test", "send.customer.test", selector, "pass"))
	answers := h.DNS.TXT
	asked, answer := make(chan struct{}), make(chan struct{})
	h.DNS.TXT = func(name string) []string {
		if strings.HasSuffix(name, ".silent.example") {
			asked <- struct{}{}
			<-answer
		}
		return answers(name)
	}
	const strangers = 100
	var sent sync.WaitGroup
	for i := range strangers {
		domain := fmt.Sprintf("n%d.silent.example", i)
		message := "DKIM-Signature: v=1; a=ed25519-sha256; d=" + domain + "; s=s1; h=from; bh=; b=\r\n" + strings.Replace(reportMessage, "receiver.example", domain, 1)
		sent.Go(func() {
			if err := h.Handler.Reports().ReceiveMail(t.Context(), "203.0.113.0/24", []byte(message)); err != nil {
				t.Error(err)
			}
		})
	}
	for range strangers {
		<-asked
	}
	if a := h.PostAs("signer", "/v1/reports", reports.TextMessage, good); a.Code != http.StatusOK || !strings.Contains(a.Body.String(), `"counted":true`) {
		t.Errorf("while other reports wait for DNS: %d %s", a.Code, a.Body)
	}
	close(answer)
	sent.Wait()
}
