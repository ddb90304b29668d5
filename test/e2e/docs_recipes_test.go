package e2e_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/testnet"
)

const (
	customersDocPath = "../../docs/how-to/customers.md"
	changesDocPath   = "../../docs/how-to/everyday-changes.md"
)

// A recipeLab is a mail lab with one Postfix. The tenant acme has [delegatedDomain], and the
// platform owns desk.test.
type recipeLab struct {
	*mailLab
	postfix     *mailSender
	numMessages int
}

// TestCustomerRecipes runs the guides' commands for needs that have no feature of their own.
func TestCustomerRecipes(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/lib/python3/dist-packages/spf.py")
	requireMailServers(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	r := &recipeLab{mailLab: startEmptyMailLab(l, []string{"desk"}, (*mailLab).startPostfixWithAgent)}
	r.postfix = r.senders[0]
	r.runProgram("ip", "addr", "add", strangerAddress+"/32", "dev", "lo")
	r.enableLogins(r.postfix)
	customer := r.addDomain(delegatedDomain, "delegated")
	r.runOnNode(customersDocPath, "authd pool add subdomains")
	parent := r.getDomain(1, "mail.desk.test")
	r.startCustomerZones(map[string]string{
		"customer.test.": customer.customerRecords(),
		"desk.test.":     parent.customerRecords(),
	})
	r.verifyDomain(customer.ID, api.DomainVerified)
	r.verifyDomain(parent.ID, api.DomainVerified)

	r.checkReplies()
	r.checkImagesAndServerName()
	r.checkSubdomains()
	r.checkPause()
}

func (r *recipeLab) checkReplies() {
	r.runOnNode(customersDocPath, "MX '10 mail.cyber")
	r.checkMX(delegatedDomain, "mail.customer.test.")
	r.checkMX("bounce."+delegatedDomain, "mx1.p-dns.test.")
	r.checkSPF(poolSPFAddress, delegatedDomain)
}

func (r *recipeLab) checkImagesAndServerName() {
	const server = "mta1." + delegatedDomain
	r.runOnNode(customersDocPath, "A 203.0.113.25")
	r.runOnPostfix(customersDocPath, "smtp_helo_name")
	if got := r.receive(r.send("acme", delegatedDomain), delegatedDomain); got.helo != server {
		r.Errorf("Postfix calls itself %q, want %q", got.helo, server)
	}
	r.checkSPF("203.0.113.25", server)

	linkHost := r.waitForSender("acme", delegatedDomain).TrackingDomain
	if linkHost == nil {
		r.Fatal("the domain has no link host")
	}
	for host, wantCertificate := range map[string]bool{*linkHost: true, server: false} {
		resp, err := r.tryRequest(1, "GET", "/v1/tls/certificate-allowed?domain="+host, nil)
		if err != nil || (resp.status == http.StatusOK) != wantCertificate {
			r.Errorf("certificate for %s: %+v, %v, want it to be allowed = %t", host, resp, err, wantCertificate)
		}
	}
}

func (r *recipeLab) checkSubdomains() {
	var token struct{ Secret string }
	r.mustRequest(1, "POST", "/v1/tokens?wait=propagated", map[string]any{"role": "app"}, &token)
	request := strings.SplitN(r.example(customersDocPath, `POST /v1/domains {"tenant": "_subdomains"`), " ", 3)
	signUp := func(account string) (d domainResponse) {
		application := *r.cluster
		application.token = token.Secret
		body := json.RawMessage(strings.Replace(request[2], "acme", account, 1))
		application.mustRequest(1, request[0], request[1]+"?wait=propagated", body, &d)
		return d
	}
	for _, account := range []string{"acme", "bob"} {
		name := account + ".mail.desk.test"
		if first, again := signUp(account), signUp(account); first.Domain != name || again.ID != first.ID {
			r.Errorf("two sign-ups of %s got %+v and %+v, want the same domain", name, first, again)
		}
		sender := r.waitForSender("_subdomains", name)
		if sender.ReturnPathDomain == nil || sender.TrackingDomain != nil {
			r.Fatalf("answer for %s = %+v, want a bounce host and no link host", name, sender)
		}
		r.receive(r.send("", name), name)
		r.checkSPF("192.0.2.25", *sender.ReturnPathDomain)
		r.checkMX(name, "mx1.p-dns.test.")
		if policy, err := lookupTXT("_dmarc." + name); !slices.Equal(policy, []string{"v=DMARC1; p=reject"}) {
			r.Errorf("DMARC policy of %s = %q, %v, want the pool's", name, policy, err)
		}
		if _, err := r.trySend("acme", name); !isPermanentSMTPError(err) {
			r.Errorf("a customer's login sent from %s and got %v, want a rejection", name, err)
		}
	}
	if d := signUp("www"); d.Domain != "mail.desk.test" {
		r.Errorf("the account www got %s, but the guide says that it gets the parent", d.Domain)
	}
}

func (r *recipeLab) checkPause() {
	const stream = "news." + delegatedDomain
	r.addDomain(stream, "delegated")
	r.receive(r.send("acme", stream), stream)
	r.postfix.waitForEmptyQueue()

	r.runOnPostfix(changesDocPath, "milter_header_checks")
	held := []string{r.send("acme", stream), r.send("", strings.ToUpper(stream))}
	r.receive(r.send("acme", delegatedDomain), delegatedDomain)
	r.postfix.runShell(fmt.Sprintf("test $(find /var/spool/postfix/hold -type f | wc -l) = %d", len(held)))

	r.runOnPostfix(changesDocPath, "postsuper -H")
	for _, id := range append(held, r.send("acme", stream)) {
		r.receive(id, stream)
	}
}

// example returns the example of a page that contains substr, with the lab's names.
func (r *recipeLab) example(path, substr string) string {
	r.Helper()
	return strings.NewReplacer("cyber.example", "customer.test", "desk.example", "desk.test",
		`cafe\.example`, `customer\.test`, `cafe\\.example`, `customer\\.test`).Replace(docExample(r.lab, path, substr))
}

// runOnNode runs an example's authd commands, and waits until all nodes have each change.
func (r *recipeLab) runOnNode(path, substr string) {
	r.Helper()
	const script = `export AUTHD_ADDR=$1 AUTHD_TOKEN=$2 AUTHD_CA_FILE=$3; authd() { "$0" "$@" --yes --wait; }; `
	r.runProgram("bash", "-ec", script+r.example(path, substr), r.binary, r.apiURL(1), r.token, r.caFile())
}

// runOnPostfix runs an example on the mail server. A restart takes the place of its reload.
func (r *recipeLab) runOnPostfix(path, substr string) {
	r.Helper()
	before, after, ok := strings.Cut(r.example(path, substr), "postfix reload\n")
	if !ok {
		r.Fatalf("the example with %q does not reload Postfix", substr)
	}
	r.postfix.runShell(before)
	r.postfix.restartPostfix()
	r.postfix.runShell(after)
}

// waitForSender waits until a tenant may send from a name, and returns authd's answer.
func (r *recipeLab) waitForSender(tenant, name string) (sender api.Sender) {
	r.Helper()
	r.eventually(labSettleTimeout, name+" to send", func() error {
		sender = api.Sender{}
		r.mustRequest(1, "GET", "/v1/tenants/"+tenant+"/senders/"+name, nil, &sender)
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
	e := envelope{client: remoteClientAddress, login: login, from: "a@" + name, mailFrom: "b@bounce." + name,
		to: []string{recipientAddress}}
	if login != "" {
		e.client = strangerAddress
	}
	r.numMessages++
	id = fmt.Sprintf("<%d@recipe.test>", r.numMessages)
	_, err = r.postfix.trySubmit(e, id)
	return id, err
}

// send is like trySend, but retries until Postfix accepts the message.
func (r *recipeLab) send(login, name string) (id string) {
	r.Helper()
	r.eventually(labSettleTimeout, "Postfix to accept mail from "+name, func() (err error) {
		id, err = r.trySend(login, name)
		return err
	})
	return id
}

// receive waits for a message, whose signatures must verify and have signer in d=.
func (r *recipeLab) receive(id, signer string) receivedMessage {
	r.Helper()
	r.eventually(labSettleTimeout, "the message "+id, func() error {
		if _, ok := r.inbox.lookupMessage(id); !ok {
			return fmt.Errorf("mail from %s has not arrived", signer)
		}
		return nil
	})
	m, _ := r.inbox.lookupMessage(id)
	if err := verifyAlignedDKIM(m.text, "a@"+signer); err != nil {
		r.Errorf("verify mail from %s: %v", signer, err)
	}
	for _, signature := range headerValues(m.text, "DKIM-Signature") {
		if got := signatureTagPatterns["d"].FindStringSubmatch(signature)[1]; got != signer {
			r.Errorf("mail from %s is signed by %s", signer, got)
		}
	}
	return m
}

func (r *recipeLab) checkMX(name, want string) {
	r.Helper()
	reply, err := queryDNS("udp", resolverAddress, dns.Fqdn(name), dns.TypeMX)
	if err != nil || len(reply.Answer) != 1 || reply.Answer[0].(*dns.MX).Mx != want {
		r.Errorf("MX of %s = %v, %v, want only %s", name, reply, err, want)
	}
}

func (r *recipeLab) checkSPF(address, name string) {
	r.Helper()
	resolver, _, _ := strings.Cut(resolverAddress, ":")
	out, err := exec.Command(debianPython, "-c", pyspfScript, resolver, address, "b@"+name).CombinedOutput()
	if string(out) != "pass\n" {
		r.Errorf("SPF of %s from %s = %q, %v, want pass", name, address, out, err)
	}
}
