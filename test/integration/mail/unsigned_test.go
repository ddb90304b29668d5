package mail

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const (
	unlistedAddress = "192.0.2.77" // in mynetworks, but not in trusted_networks
	outsideAddress  = "203.0.113.5"

	privateHop = "Received: from a (a [10.0.0.7]) by relay.example with ESMTP\r\n"
	outsideHop = "Received: from a (a [" + outsideAddress + "]) by relay.example with ESMTP\r\n"
)

// These are the domains in From, besides [forgedDomain], which is verified.
const (
	pendingDomain   = "pending.test"         // the tenant acme has added it
	suspendedDomain = "team." + forgedDomain // the tenant other has verified it
	unknownDomain   = "company.test"
)

// TestMailIsSignedOrSenderIsTold crosses the kinds of client, From, MAIL FROM, recipient and Received
// fields, and expects what "What the milter does with a message" in docs/how-to/mail-servers.md says.
// It does so for the guide's ports, and for a main.cf that names the agent. Postfix's own lists of
// macros lack all that the milter needs.
func TestMailIsSignedOrSenderIsTold(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	r.Run("ip", "addr", "add", unlistedAddress+"/32", "dev", "lo")
	r.AddDomain(pendingDomain, "cname")
	r.VerifyDomain(r.otherTenantSubdomainID, api.DomainVerified)
	r.Request(1, "PATCH", "/v1/tenants/other?wait=propagated", map[string]any{"suspended": true}, nil)
	bounceHost := *r.waitForSender("acme", forgedDomain).ReturnPathDomain
	r.postfix.Shell(`postconf milter_connect_macros=j milter_mail_macros=j milter_rcpt_macros=j milter_end_of_header_macros=j
postconf smtpd_peername_lookup=no 'smtpd_relay_restrictions=permit_mynetworks permit_sasl_authenticated reject_unauth_destination'`)
	r.postfix.RestartPostfix()
	if err := r.postfix.sendUntilReplyMatches(suspendedDomain, testbed.IsRejection); err != nil {
		t.Fatal(err)
	}

	var rows []envelope
	for _, client := range []envelope{
		{client: "127.0.0.1"}, {client: testbed.RemoteClient}, {client: unlistedAddress}, {client: strangerAddress},
		{client: strangerAddress, login: "acme"},
	} {
		for _, from := range []string{forgedDomain, pendingDomain, suspendedDomain, unknownDomain} {
			for _, mailFrom := range []string{"b@" + bounceHost, "a@" + forgedDomain, ""} {
				for _, recipient := range []string{testbed.Recipient, postmaster} {
					for _, hops := range []string{"", privateHop, outsideHop} {
						e := client
						e.from = "a@" + from
						e.mailFrom = mailFrom
						e.to = []string{recipient}
						e.hops = hops
						rows = append(rows, e)
					}
				}
			}
		}
	}
	accepted := map[string]envelope{} // by Message-ID
	try := func(e envelope) {
		id := r.newMessageID()
		_, err := trySubmit(r.postfix.MailHost, e, id)
		if err == nil {
			accepted[id] = e
		}
		if want := wantReply(e); (err == nil) != (want == "") || !regexp.MustCompile(want).MatchString(fmt.Sprint(err)) {
			t.Errorf("%+v: got %v, want %q", e, err, cmp.Or(want, "success"))
		}
	}
	for _, e := range rows {
		if e.login == "" {
			e.port = testbed.OutgoingPort
		}
		try(e)
	}
	r.postfix.Shell(milterInMainCfScript(r.agentMilter()))
	r.postfix.RestartPostfix()
	for _, e := range rows {
		e.port = "25"
		try(e)
	}
	for id, e := range accepted {
		if got := r.waitForVerdict(id); got.VerifyErr != nil {
			t.Errorf("%+v: signed with %q, and verification = %v, want a valid signature", e, got.KeyNames, got.VerifyErr)
		}
	}

	warnings := []string{
		"messages from outside its trusted_networks, last from " + strangerAddress,
		"messages that seemed to come from outside, last from " + outsideAddress,
		"messages for which no verified domain signs, last from " + unknownDomain,
	}
	r.checkAgentWarns("after the table", append(warnings, "main.cf names the signing milter")...)
	r.waitForIssues(warnings...)
}

// wantReply returns a pattern for Postfix's refusal of e, or "" if it must sign the message.
func wantReply(e envelope) string {
	_, from, _ := strings.Cut(e.from, "@")
	isIncoming := e.port == "25" && e.to[0] == postmaster
	switch {
	case e.login != "" && from == forgedDomain:
		return ""
	case e.login != "" && from == pendingDomain:
		return "451 .*" + from
	case e.login != "":
		return "550 .*may not send as " + from
	case e.client == strangerAddress && !isIncoming:
		return "554 .*(Relay access|Access) denied"
	case e.hops == outsideHop:
		return "451 .*Received.*trusted_networks: " + outsideAddress
	case e.client == strangerAddress, e.client == unlistedAddress:
		return "451 .*client.*trusted_networks: " + e.client
	case from == suspendedDomain:
		return "550 .*suspended"
	case from != forgedDomain:
		return "451 .*no verified domain.*" + from
	}
	return ""
}

// waitForIssues waits until the messages of the cluster's issues contain each of the texts.
func (r *recipeLab) waitForIssues(texts ...string) {
	r.Helper()
	r.Eventually(testbed.Timeout, fmt.Sprintf("the status to say %q", texts), func() error {
		var status struct{ Issues []struct{ Message string } }
		r.Request(2, "GET", "/v1/status", nil, &status)
		for _, text := range texts {
			if got := fmt.Sprint(status); !strings.Contains(got, text) {
				return errors.New(got)
			}
		}
		return nil
	})
}
