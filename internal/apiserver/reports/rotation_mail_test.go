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
	"sync/atomic"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/dmarc/inbox"
	"authd/zone"
)

// post is all mail of the customers: what mail servers sign, and what receivers say of it.
type post struct {
	*house
	inbox string        // the address of the node that takes reports
	mails atomic.Uint64 // that came there
	key   ed25519.PrivateKey
	saw   map[[2]string]string  // rows of the next reports, by receiver and domain
	sent  map[[2]string][2]uint // messages that passed and failed, by domain and selector
}

const reportsHost = "reports.p-dns.test"

func newPost(t *testing.T) *post {
	p := &post{house: newHouse(t), key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), saw: map[[2]string]string{}, sent: map[[2]string][2]uint{}}
	p.DNS.TXT = func(string) []string {
		return []string{"v=DKIM1; k=ed25519; p=" + base64.StdEncoding.EncodeToString(p.key.Public().(ed25519.PublicKey))}
	}
	p.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"dkim":{"algorithms":["ed25519"]}}`) // RSA keys take long to make
	server, err := inbox.Listen(inbox.Config{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Host: func() string { return reportsHost },
		HandleMessage: func(ctx context.Context, network string, message []byte) error {
			p.mails.Add(1)
			return p.Handler.Reports().ReceiveMail(ctx, network, message)
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	p.inbox = server.Addresses()[0].String()
	t.Cleanup(func() {
		if err := server.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

// lookUp asks the nodes for a key, as receivers do.
func (p *post) keyOf(name string) (texts []string, err error) {
	selector, domain, _ := strings.Cut(name, "._domainkey.")
	for _, s := range p.State().ServedRRsets(p.DomainByName(domain)) {
		if s.Type != zone.TypeTXT || s.Owner.Host() != selector+"._domainkey."+domain {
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

func (p *post) signingKey(domain string) api.SigningKey {
	return p.GetSigningKeys("signer", "/v1/tenants/acme/dkim/"+domain).Selectors[0]
}

// send has a mail server send a message to 12 people at each receiver, which verifies it.
func (p *post) send(domain string, selector string, private api.SecretString) {
	p.Helper()
	seed, err := base64.StdEncoding.DecodeString(string(private))
	if err != nil {
		p.Fatal(err)
	}
	var signed bytes.Buffer
	message := "From: news@" + domain + "\r\nSubject: Your order\r\n\r\nThank you.\r\n"
	if err := dkim.Sign(&signed, strings.NewReader(message), &dkim.SignOptions{Domain: domain, Selector: selector, Signer: ed25519.NewKeyFromSeed(seed)}); err != nil {
		p.Fatal(err)
	}
	for _, receiver := range []string{"noreply-dmarc-support@google.com", "dmarc@other.example"} {
		const people = 12
		found, err := dkim.VerifyWithOptions(bytes.NewReader(signed.Bytes()), &dkim.VerifyOptions{LookupTXT: p.keyOf})
		if err != nil || len(found) != 1 {
			p.Fatal(found, err)
		}
		result, sum := "pass", p.sent[[2]string{domain, selector}]
		if found[0].Err == nil {
			sum[0] += people
		} else {
			result = "fail"
			sum[1] += people
		}
		p.sent[[2]string{domain, selector}] = sum
		p.saw[[2]string{receiver, domain}] += reportRow("192.0.2.25", people, domain, found[0].Domain, selector, result)
	}
}

// signedReport is what a receiver says of the last day, signed by somebody.
func (p *post) signedReport(receiver, signer, domain, rows string) []byte {
	return p.sign(signer, fmt.Sprintf("From: %s\r\nContent-Type: text/xml\r\n\r\n<feedback><report_metadata><date_range><begin>%d</begin><end>%d</end></date_range></report_metadata>"+
		"<policy_published><domain>%s</domain><p>none</p></policy_published>%s</feedback>\r\n", receiver, p.ClusterTime-86400, p.ClusterTime, domain, rows))
}

func (p *post) sign(signer, message string) []byte {
	p.Helper()
	var signed bytes.Buffer
	if err := dkim.Sign(&signed, strings.NewReader(message), &dkim.SignOptions{Domain: signer, Selector: "s1", Signer: p.key}); err != nil {
		p.Fatal(err)
	}
	return signed.Bytes()
}

// give sends a message to the host that takes reports.
func give(client *smtp.Client, message []byte) error {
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

// isLater says whether a mail server wants a message later.
func isLater(err error) bool {
	var reply *textproto.Error
	return errors.As(err, &reply) && reply.Code/100 == 4
}

// report lets a day end: each receiver sends a report about each domain.
func (p *post) report() {
	p.Helper()
	p.AdvanceTime(24 * time.Hour)
	client, err := smtp.Dial(p.inbox)
	if err != nil {
		p.Fatal(err)
	}
	defer client.Close()
	var waiting [][]byte
	for of, rows := range p.saw {
		waiting = append(waiting, p.signedReport(of[0], of[0][strings.IndexByte(of[0], '@')+1:], of[1], rows))
	}
	for len(waiting) > 0 { // the node takes a hundred at once from each receiver, which sends the others later
		waiting = slices.DeleteFunc(waiting, func(message []byte) bool {
			err := give(client, message)
			if err != nil && !isLater(err) {
				p.Fatal(err)
			}
			return err == nil
		})
		p.AdvanceTime(10 * time.Minute)
	}
	clear(p.saw)
}

// 200 customers get new keys. One mail server has the wrong one.
func TestReceiversSeeARotation(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	p := newPost(t)
	var domains []string
	old := map[string]api.SigningKey{}
	for i := range 200 {
		d := p.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i))
		domains = append(domains, d.Domain)
		old[d.Domain] = p.signingKey(d.Domain)
		p.ConfirmStandbys(d.ID)
	}
	for _, domain := range domains {
		p.send(domain, old[domain].Selector, old[domain].Key)
	}
	p.report()
	const spoilt = 77
	for i, domain := range domains {
		p.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/rotate", `{}`)
		is := p.signingKey(domain)
		if is.Selector == old[domain].Selector {
			t.Fatalf("%s signs with its old key", domain)
		}
		if i == spoilt {
			is.Key = old[domain].Key
		}
		p.send(domain, is.Selector, is.Key)
	}
	p.report()

	var told []string
	for e := range p.State().AuditLog().EventsAfter(0) {
		if e.Type == "domain.mail_fails" {
			told = append(told, e.Domain)
		}
	}
	if !slices.Equal(told, domains[spoilt:spoilt+1]) {
		t.Errorf("told on the day of the first reports: %v", told)
	}
	list := servertest.Decode[api.DomainList](p.house, p.MustDo(http.StatusOK, "GET", "/v1/domains?mail_fails=true", ""))
	if len(list.Items) != 1 || !strings.Contains(list.Items[0].DMARCResults.FailureMessage(), "mail with the new key "+p.signingKey(domains[spoilt]).Selector+" fails where it passed before, says noreply-dmarc-support@google.com") {
		t.Errorf("listed: %+v", list.Items)
	}
	if wrong := p.MustDo(http.StatusOK, "GET", "/v1/wrong", "").Body.String(); !slices.Contains(p.ListIssues(), "soon new_key_fails") || !strings.Contains(wrong, "1 domain ("+domains[spoilt]+")") {
		t.Errorf("the list does not name the domain: %s", wrong)
	}
	for _, domain := range domains {
		for _, k := range servertest.Decode[api.Domain](p.house, p.MustDo(http.StatusOK, "GET", "/v1/domains/"+domain, "")).Keys {
			got := [2]uint{}
			if k.DMARCResults != nil {
				got = [2]uint{uint(k.DMARCResults.Passed), uint(k.DMARCResults.Failed)}
			}
			if want := p.sent[[2]string{domain, k.Selector}]; got != want {
				t.Errorf("%s, key %s: receivers counted %v, sent were %v", domain, k.Selector, got, want)
			}
		}
	}
}
