package mail

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const (
	customersDocPath  = "../../../docs/how-to/customers.md"
	subdomainsDocPath = "../../../docs/how-to/subdomains.md"
	changesDocPath    = "../../../docs/how-to/everyday-changes.md"
)

// A recipeLab is a mail lab with one Postfix. The tenant acme has [testbed.DelegatedDomain], and
// the platform owns desk.test.
type recipeLab struct {
	*mailLab
	postfix     *mailSender
	numMessages int
}

// TestCustomerRecipes runs the guides' commands for needs that have no feature of their own.
func TestCustomerRecipes(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/lib/python3/dist-packages/spf.py")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := &recipeLab{mailLab: startEmptyMailLab(l, []string{"desk"}, (*mailLab).startPostfixWithAgent)}
	r.postfix = r.senders[0]
	r.Run("ip", "addr", "add", strangerAddress+"/32", "dev", "lo")
	r.enableLogins(r.postfix)
	customer := r.AddDomain(testbed.DelegatedDomain, "delegated")
	r.runOnNode(subdomainsDocPath, "authd pool add subdomains")
	parent := r.GetDomain(1, "mail.desk.test")
	r.ServeCustomerZones(map[string]string{
		"customer.test.": testbed.CustomerRecords(customer),
		"desk.test.":     testbed.CustomerRecords(parent),
	})
	r.VerifyDomain(customer.ID, api.DomainVerified)
	r.VerifyDomain(parent.ID, api.DomainVerified)

	r.checkReplies()
	r.checkImagesAndServerName()
	r.checkSubdomains()
	r.checkPause()
}

func (r *recipeLab) checkReplies() {
	r.runOnNode(customersDocPath, "MX '10 mail.cyber")
	r.checkMX(testbed.DelegatedDomain, "mail.customer.test.")
	r.checkMX("bounce."+testbed.DelegatedDomain, "mx1.p-dns.test.")
	r.checkSPF(poolSPFAddress, testbed.DelegatedDomain)
}

func (r *recipeLab) checkImagesAndServerName() {
	const server = "mta1." + testbed.DelegatedDomain
	r.runOnNode(subdomainsDocPath, "A 203.0.113.25")
	r.runOnPostfix(subdomainsDocPath, "smtp_helo_name")
	if got := r.receive(r.send("acme", testbed.DelegatedDomain), testbed.DelegatedDomain); got.Helo != server {
		r.Errorf("Postfix calls itself %q, want %q", got.Helo, server)
	}
	r.checkSPF("203.0.113.25", server)

	linkHost := r.waitForSender("acme", testbed.DelegatedDomain).TrackingDomain
	if linkHost == nil {
		r.Fatal("the domain has no link host")
	}
	for host, wantCertificate := range map[string]bool{*linkHost: true, server: false} {
		resp, err := r.TryRequest(1, "GET", "/v1/tls/certificate-allowed?domain="+host, nil)
		if err != nil || (resp.Status == http.StatusOK) != wantCertificate {
			r.Errorf("certificate for %s: %+v, %v, want it to be allowed = %t", host, resp, err, wantCertificate)
		}
	}
}

func (r *recipeLab) checkSubdomains() {
	var token struct{ Secret string }
	r.Request(1, "POST", "/v1/tokens?wait=propagated", map[string]any{"role": "app"}, &token)
	request := strings.SplitN(r.example(subdomainsDocPath, `POST /v1/domains {"tenant": "_subdomains"`), " ", 3)
	signUp := func(account string) (d api.Domain) {
		application := *r.Cluster
		application.Token = token.Secret
		body := json.RawMessage(strings.Replace(request[2], "acme", account, 1))
		application.Request(1, request[0], request[1]+"?wait=propagated", body, &d)
		return d
	}
	for _, account := range []string{"acme", "bob"} {
		name := account + ".mail.desk.test"
		if first, again := signUp(account), signUp(account); first.Name != name || again.ID != first.ID {
			r.Errorf("two sign-ups of %s got %+v and %+v, want the same domain", name, first, again)
		}
		sender := r.waitForSender("_subdomains", name)
		if sender.ReturnPathDomain == nil || sender.TrackingDomain != nil {
			r.Fatalf("answer for %s = %+v, want a bounce host and no link host", name, sender)
		}
		r.receive(r.send("", name), name)
		r.checkSPF("192.0.2.25", *sender.ReturnPathDomain)
		r.checkMX(name, "mx1.p-dns.test.")
		if policy, err := testbed.LookupTXT("_dmarc." + name); !slices.Equal(policy, []string{"v=DMARC1; p=reject"}) {
			r.Errorf("DMARC policy of %s = %q, %v, want the pool's", name, policy, err)
		}
		if _, err := r.trySend("acme", name); !testbed.IsRejection(err) {
			r.Errorf("a customer's login sent from %s and got %v, want a rejection", name, err)
		}
	}
	if d := signUp("www"); d.Name != "mail.desk.test" {
		r.Errorf("the account www got %s, but the guide says that it gets the parent", d.Name)
	}
}

func (r *recipeLab) checkPause() {
	const stream = "news." + testbed.DelegatedDomain
	r.AddDomain(stream, "delegated")
	r.receive(r.send("acme", stream), stream)
	r.postfix.WaitForEmptyQueue()

	r.runOnPostfix(changesDocPath, "milter_header_checks")
	held := []string{r.send("acme", stream), r.send("", strings.ToUpper(stream))}
	r.receive(r.send("acme", testbed.DelegatedDomain), testbed.DelegatedDomain)
	r.postfix.Shell(fmt.Sprintf("test $(find /var/spool/postfix/hold -type f | wc -l) = %d", len(held)))

	r.runOnPostfix(changesDocPath, "postsuper -H")
	for _, id := range append(held, r.send("acme", stream)) {
		r.receive(id, stream)
	}
}

// example returns the example of a page that contains substr, with the lab's names.
func (r *recipeLab) example(path, substr string) string {
	r.Helper()
	return strings.NewReplacer("cyber.example", "customer.test", "desk.example", "desk.test",
		`cafe\.example`, `customer\.test`, `cafe\\.example`,
		`customer\\.test`).Replace(guidetest.Example(r.Lab, path, substr))
}

// runOnNode runs an example's authd commands, and waits until all nodes have each change.
func (r *recipeLab) runOnNode(path, substr string) {
	r.Helper()
	const script = `export AUTHD_ADDR=$1 AUTHD_TOKEN=$2 AUTHD_CA_FILE=$3; authd() { "$0" "$@" --yes --wait; }; `
	r.Run("bash", "-ec", script+r.example(path, substr), r.Binary, r.APIURL(1), r.Token, r.CAFile())
}

// runOnPostfix runs an example on the mail server. A restart takes the place of its reload.
func (r *recipeLab) runOnPostfix(path, substr string) {
	r.Helper()
	before, after, ok := strings.Cut(r.example(path, substr), "postfix reload\n")
	if !ok {
		r.Fatalf("the example with %q does not reload Postfix", substr)
	}
	r.postfix.Shell(before)
	r.postfix.RestartPostfix()
	r.postfix.Shell(after)
}

// waitForSender waits until a tenant may send from a name, and returns authd's answer.
func (r *recipeLab) waitForSender(tenant, name string) (sender api.Sender) {
	r.Helper()
	r.Eventually(testbed.Timeout, name+" to send", func() error {
		sender = api.Sender{}
		r.Request(1, "GET", "/v1/tenants/"+tenant+"/senders/"+name, nil, &sender)
		if sender.Action != api.ActionSend {
			return fmt.Errorf("action = %s: %+v", sender.Action, sender.Problem)
		}
		return nil
	})
	return sender
}

// trySend submits a message from a name, and returns its Message-ID. Without a login, it comes from
// the platform's application.
func (r *recipeLab) trySend(login, name string) (id string, err error) {
	e := envelope{client: testbed.RemoteClient, login: login, from: "a@" + name, mailFrom: "b@bounce." + name,
		to: []string{testbed.Recipient}}
	if login != "" {
		e.client = strangerAddress
	}
	id = r.newMessageID()
	_, err = trySubmit(r.postfix.MailHost, e, id)
	return id, err
}

// send is like trySend, but retries until Postfix accepts the message.
func (r *recipeLab) send(login, name string) (id string) {
	r.Helper()
	r.Eventually(testbed.Timeout, "Postfix to accept mail from "+name, func() (err error) {
		id, err = r.trySend(login, name)
		return err
	})
	return id
}

// receive waits for a message, whose signatures must verify and have signer in d=.
func (r *recipeLab) receive(id, signer string) testbed.Message {
	r.Helper()
	r.Eventually(testbed.Timeout, "the message "+id, func() error {
		if _, ok := r.inbox.Lookup(id); !ok {
			return fmt.Errorf("mail from %s has not arrived", signer)
		}
		return nil
	})
	m, _ := r.inbox.Lookup(id)
	if err := verifyAlignedDKIM(r.T, m.Text, "a@"+signer); err != nil {
		r.Errorf("verify mail from %s: %v", signer, err)
	}
	for _, keyName := range m.KeyNames {
		if _, got, _ := strings.Cut(keyName, "."); got != signer {
			r.Errorf("mail from %s is signed by %s", signer, got)
		}
	}
	return m
}

func (r *recipeLab) checkMX(name, want string) {
	r.Helper()
	reply, err := testbed.Query("udp", testbed.ResolverAddress, dns.Fqdn(name), dns.TypeMX)
	if err != nil || len(reply.Answer) != 1 || reply.Answer[0].(*dns.MX).Mx != want {
		r.Errorf("MX of %s = %v, %v, want only %s", name, reply, err, want)
	}
}

func (r *recipeLab) checkSPF(address, name string) {
	r.Helper()
	if got := testbed.CheckSPF(r.T, address, "b@"+name); got != "pass" {
		r.Errorf("SPF of %s from %s = %q, want pass", name, address, got)
	}
}
