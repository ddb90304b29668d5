package reports_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/smtp"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/mail/dmarc/inbox"
	"authd/internal/testenv"
	"authd/zone/dnsdata"
)

// A mailSimulation simulates customers' mail: mail servers sign it, and receivers verify it and
// send DMARC reports.
type mailSimulation struct {
	*fixture
	inboxAddr           string // SMTP address at which the node accepts reports
	reportSigningKey    ed25519.PrivateKey
	pendingReportRows   map[[2]string]string  // rows of the next reports, by receiver and domain
	passFailCountsByKey map[[2]string][2]uint // messages that passed and failed, by domain and selector
}

const reportsHost = "reports.p-dns.test"

func newMailSimulation(t *testing.T) *mailSimulation {
	m := &mailSimulation{
		fixture:             newFixture(t),
		reportSigningKey:    ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)),
		pendingReportRows:   map[[2]string]string{},
		passFailCountsByKey: map[[2]string][2]uint{},
	}
	m.DNS.TXT = func(string) []string {
		return []string{"v=DKIM1; k=ed25519; p=" +
			base64.StdEncoding.EncodeToString(m.reportSigningKey.Public().(ed25519.PublicKey))}
	}
	m.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"algorithms":["ed25519"]}`) // RSA keys are slow to generate
	server, err := inbox.Listen(inbox.Config{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Host: func() string { return reportsHost },
		HandleMessage: func(ctx context.Context, network string, message []byte) error {
			return m.Handler.DMARCReports().ReceiveMail(ctx, network, message)
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	m.inboxAddr = server.Addresses()[0].String()
	t.Cleanup(func() {
		if err := server.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// lookupKey returns the TXT records that authd serves at name, as a receiver would find them.
func (m *mailSimulation) lookupKey(name string) (texts []string, err error) {
	selector, domain, _ := strings.Cut(name, "._domainkey.")
	for _, s := range m.State().ServedRRsets(m.DomainByName(domain)) {
		if s.Type != dnsdata.TypeTXT || s.Owner.Host() != selector+"._domainkey."+domain {
			continue
		}
		for _, data := range s.Data {
			text := ""
			for len(data) > 0 {
				end := 1 + int(data[0])
				text, data = text+string(data[1:end]), data[end:]
			}
			texts = append(texts, text)
		}
	}
	return texts, nil
}

func (m *mailSimulation) signingKey(domain string) api.SigningKey {
	return m.GetSigningKeys("signer", "/v1/dkim/"+domain+"?tenant=acme").Selectors[0]
}

// sendCustomerMail signs a message with the given key, and has each receiver verify it and record
// the result for 12 recipients.
func (m *mailSimulation) sendCustomerMail(domain string, selector string, private api.SecretString) {
	m.Helper()
	seed, err := base64.StdEncoding.DecodeString(string(private))
	if err != nil {
		m.Fatal(err)
	}
	var signed bytes.Buffer
	message := "From: news@" + domain + "\r\nSubject: Your order\r\n\r\nThank you.\r\n"
	if err := dkim.Sign(&signed, strings.NewReader(message),
		&dkim.SignOptions{Domain: domain, Selector: selector, Signer: ed25519.NewKeyFromSeed(seed)}); err != nil {
		m.Fatal(err)
	}
	for _, receiver := range []string{"noreply-dmarc-support@google.com", "dmarc@other.example"} {
		const recipients = 12
		results, err := dkim.VerifyWithOptions(bytes.NewReader(signed.Bytes()),
			&dkim.VerifyOptions{LookupTXT: m.lookupKey})
		if err != nil || len(results) != 1 {
			m.Fatalf("verification returned %v, %v, want one result", results, err)
		}
		result := "pass"
		totals := m.passFailCountsByKey[[2]string{domain, selector}]
		if results[0].Err == nil {
			totals[0] += recipients
		} else {
			result = "fail"
			totals[1] += recipients
		}
		m.passFailCountsByKey[[2]string{domain, selector}] = totals
		m.pendingReportRows[[2]string{receiver, domain}] += reportRowXML("192.0.2.25",
			recipients, domain, results[0].Domain, selector, result)
	}
}

// signedReport returns a report from receiver about the last day, signed by the domain signer.
func (m *mailSimulation) signedReport(receiver, signer, domain, rows string) []byte {
	return m.sign(signer, fmt.Sprintf("From: %s\r\nContent-Type: text/xml\r\n\r\n<feedback><report_metadata><date_range><begin>%d</begin><end>%d</end></date_range></report_metadata>"+
		"<policy_published><domain>%s</domain><p>none</p></policy_published>%s</feedback>\r\n",
		receiver, m.ClusterTime-86400, m.ClusterTime, domain, rows))
}

func (m *mailSimulation) sign(signer, message string) []byte {
	m.Helper()
	var signed bytes.Buffer
	err := dkim.Sign(&signed, strings.NewReader(message),
		&dkim.SignOptions{Domain: signer, Selector: "s1", Signer: m.reportSigningKey})
	if err != nil {
		m.Fatal(err)
	}
	return signed.Bytes()
}

// sendToReportHost sends message to the report host.
func sendToReportHost(client *smtp.Client, message []byte) error {
	if err := errors.Join(client.Mail("dmarc@receiver.example"), client.Rcpt("dmarc@"+reportsHost)); err != nil {
		return err
	}
	data, err := client.Data()
	if err != nil {
		return err
	}
	_, err = data.Write(message)
	return errors.Join(err, data.Close())
}

// isDeferred reports whether err is a temporary SMTP failure.
func isDeferred(err error) bool {
	var reply *textproto.Error
	return errors.As(err, &reply) && reply.Code/100 == 4
}

// sendDailyReports advances the time by a day, and has each receiver send a report about each
// domain.
func (m *mailSimulation) sendDailyReports() {
	m.Helper()
	m.AdvanceTime(24 * time.Hour)
	client, err := smtp.Dial(m.inboxAddr)
	if err != nil {
		m.Fatal(err)
	}
	defer client.Close()
	var waiting [][]byte
	for key, rows := range m.pendingReportRows {
		waiting = append(waiting, m.signedReport(key[0], key[0][strings.IndexByte(key[0], '@')+1:], key[1], rows))
	}
	for len(waiting) > 0 {
		// The node accepts a burst of 100 reports from each receiver, which retries the rest later.
		waiting = slices.DeleteFunc(waiting, func(message []byte) bool {
			err := sendToReportHost(client, message)
			if err != nil && !isDeferred(err) {
				m.Fatal(err)
			}
			return err == nil
		})
		m.AdvanceTime(10 * time.Minute)
	}
	clear(m.pendingReportRows)
}

func TestManyWrongKeysPage(t *testing.T) {
	m := newMailSimulation(t)
	old := map[string]api.SigningKey{}
	for i := range 10 {
		name := m.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i)).Name
		old[name] = m.signingKey(name)
		m.sendCustomerMail(name, old[name].Selector, old[name].PrivateKey)
	}
	m.RunKeyJobs()
	m.sendDailyReports()
	for name, key := range old {
		m.MustDo(http.StatusAccepted, "POST", "/v1/domains/"+name+"/rotate", "")
		m.RunKeyJobs()
		m.sendCustomerMail(name, m.signingKey(name).Selector, key.PrivateKey)
	}
	m.sendDailyReports()
	if got, want := m.ListIssues(), []string{"critical many_domains_failing new keys"}; !slices.Equal(got, want) {
		t.Errorf("issues = %q, want %q", got, want)
	}
	if got := m.Do("GET", "/v1/status", "").Body.String(); !strings.Contains(got, "--problem dkim_failing") {
		t.Errorf("status = %s, want the remedy for failing keys", got)
	}
}

// The keys of 200 domains are rotated. For one domain, the mail server signs with the old key under
// the new selector.
func TestReportsDetectWrongKeyAfterRotation(t *testing.T) {
	testenv.MarkSlow(t)
	m := newMailSimulation(t)
	var domains []string
	old := map[string]api.SigningKey{}
	for i := range 200 {
		d := m.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i))
		domains = append(domains, d.Name)
		old[d.Name] = m.signingKey(d.Name)
	}
	m.RunKeyJobs()
	for _, domain := range domains {
		m.sendCustomerMail(domain, old[domain].Selector, old[domain].PrivateKey)
	}
	m.sendDailyReports()
	const badIndex = 77
	for i, domain := range domains {
		m.MustDo(http.StatusAccepted, "POST", "/v1/domains/"+domain+"/rotate", "")
		m.RunKeyJobs()
		current := m.signingKey(domain)
		if current.Selector == old[domain].Selector {
			t.Fatalf("%s still signs with selector %s after the rotation, want a new one", domain, current.Selector)
		}
		if i == badIndex {
			current.PrivateKey = old[domain].PrivateKey
		}
		m.sendCustomerMail(domain, current.Selector, current.PrivateKey)
	}
	m.sendDailyReports()

	var failing []string
	for e := range m.State().AuditLog().EventsAfter(0) {
		if e.Type == "dkim_failure" {
			failing = append(failing, e.Domain)
		}
	}
	if !slices.Equal(failing, domains[badIndex:badIndex+1]) {
		t.Errorf("domains with a dkim_failure event = %v, want only %s", failing, domains[badIndex])
	}
	list := servertest.Decode[api.DomainList](m.fixture,
		m.MustDo(http.StatusOK, "GET", "/v1/domains?problem=dkim_failing", ""))
	if len(list.Items) != 1 || !strings.Contains(m.GetDetails(list.Items[0].ID).DMARCResults.FailureMessage(), "mail signed with new key "+m.signingKey(domains[badIndex]).Selector+" has failed DKIM at receivers where it used to pass, as reported by noreply-dmarc-support@google.com") {
		t.Errorf("domains with failing mail = %+v, want only %s, failing with its new key",
			list.Items, domains[badIndex])
	}
	if issues := m.ListIssues(); slices.Contains(issues, "critical many_domains_failing new keys") {
		t.Errorf("issues = %q, want no page for one domain", issues)
	}
	for _, domain := range domains {
		for _, k := range m.GetDetails(domain).Keys {
			got := [2]uint{}
			if k.DMARCResults != nil {
				got = [2]uint{uint(k.DMARCResults.PassedMessages), uint(k.DMARCResults.FailedMessages)}
			}
			if want := m.passFailCountsByKey[[2]string{domain, k.Selector}]; got != want {
				t.Errorf("%s, key %s: passed and failed = %v, want %v", domain, k.Selector, got, want)
			}
		}
	}
}
