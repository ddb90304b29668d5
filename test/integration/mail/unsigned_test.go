package mail

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A clientKind is a way in which a message reaches Postfix.
type clientKind struct {
	name, address, login string // the address is empty for the command sendmail
	isTrusted            bool   // by the agent
	mayRelay             bool
}

const (
	unlistedAddress = "192.0.2.77" // in mynetworks, but not in trusted_networks
	outsideAddress  = "203.0.113.5"
)

var clientKinds = []clientKind{
	{name: "sendmail", isTrusted: true, mayRelay: true},
	{name: "this machine", address: "127.0.0.1", isTrusted: true, mayRelay: true},
	{name: "a listed application", address: testbed.RemoteClient, isTrusted: true, mayRelay: true},
	{name: "a tenant", address: strangerAddress, login: "acme", isTrusted: true, mayRelay: true},
	{name: "an unlisted application", address: unlistedAddress, mayRelay: true},
	{name: "a stranger", address: strangerAddress},
}

// TestMailIsSignedOrSenderIsTold crosses the kinds of client, MAIL FROM, recipient and Received fields,
// and expects what "If mail would leave unsigned" in docs/how-to/mail-servers.md says. Postfix's own
// lists of macros lack all that the milter needs.
func TestMailIsSignedOrSenderIsTold(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	r.Run("ip", "addr", "add", unlistedAddress+"/32", "dev", "lo")
	r.postfix.Shell(`postconf milter_connect_macros=j milter_mail_macros=j milter_rcpt_macros=j milter_end_of_header_macros=j
postconf smtpd_peername_lookup=no 'smtpd_relay_restrictions=permit_mynetworks permit_sasl_authenticated reject_unauth_destination'`)
	r.postfix.RestartPostfix()
	var sender struct {
		ReturnPathDomain string `json:"return_path_domain"`
	}
	r.Request(1, "GET", "/v1/tenants/acme/senders/"+forgedDomain, nil, &sender)
	bounceAddress := "b@" + sender.ReturnPathDomain

	const (
		ownRecipient = "postmaster@mx.platform.example" // an alias, so the inbox gets that mail too
		privateHop   = "Received: from a (a [10.0.0.7]) by relay.example with ESMTP\r\n"
		outsideHop   = "Received: from a (a [" + outsideAddress + "]) by relay.example with ESMTP\r\n"
	)
	wantSigned := map[string]bool{} // by Message-ID, for the messages that Postfix accepted
	rows := map[string]string{}
	for _, client := range clientKinds {
		for _, mailFrom := range []string{bounceAddress, "a@" + forgedDomain, ""} {
			for _, recipient := range []string{testbed.Recipient, ownRecipient} {
				for _, hops := range []string{"", privateHop, outsideHop} {
					isOutgoing := recipient != ownRecipient
					isForwarded := hops == outsideHop && client.login == ""
					isSigned := client.isTrusted && !isForwarded
					wantReply := ""
					switch {
					case isOutgoing && !client.mayRelay:
						wantReply = "^554 .*Relay access denied"
					case isSigned, !isOutgoing, client.address == "":
					case !isForwarded:
						wantReply = "^451 .*client.*trusted_networks: " + client.address
					case mailFrom == bounceAddress:
						wantReply = "^451 .*Received.*trusted_networks: " + outsideAddress
					}

					id := fmt.Sprintf("<%d@unsigned.test>", len(rows))
					rows[id] = fmt.Sprintf("%s, MAIL FROM <%s>, to %s, with %q", client.name, mailFrom, recipient, hops)
					text := hops + "From: a@" + forgedDomain + "\r\nMessage-ID: " + id + "\r\nSubject: Hi\r\n\r\nHello\r\n"
					err := r.submitAs(client, mailFrom, recipient, text)
					if err == nil && wantReply == "" {
						wantSigned[id] = isSigned
					} else if wantReply == "" || !regexp.MustCompile(wantReply).MatchString(fmt.Sprint(err)) {
						t.Errorf("%s: got %v, want %q", rows[id], err, cmp.Or(wantReply, "success"))
					}
				}
			}
		}
	}
	for id, want := range wantSigned {
		if got := r.waitForVerdict(id); (got.VerifyErr == nil) != want || !want && len(got.KeyNames) > 0 {
			t.Errorf("%s: signed with %q, and verification = %v, want signed = %t", rows[id], got.KeyNames, got.VerifyErr, want)
		}
	}

	out, err := r.postfix.Command(r.Binary, "agent", "check").CombinedOutput()
	for _, want := range []string{
		"has deferred 6 messages from outside its trusted_networks, last from " + unlistedAddress,
		"has deferred 3 messages that seemed to come from outside, last from " + outsideAddress,
		"has left 16 messages unsigned that seemed to come from outside, last from " + outsideAddress,
	} {
		if err != nil || !strings.Contains(string(out), want) || strings.Contains(string(out), ": OK") {
			t.Errorf("agent check = %v, want success, with the warning %q instead of OK:\n%s", err, want, out)
		}
		r.Eventually(testbed.Timeout, "the status to say: "+want, func() error {
			var status struct{ Issues []struct{ Message string } }
			r.Request(2, "GET", "/v1/status", nil, &status)
			if got := fmt.Sprint(status); !strings.Contains(got, want) {
				return errors.New(got)
			}
			return nil
		})
	}
}

// submitAs gives Postfix a message for one recipient.
func (r *recipeLab) submitAs(client clientKind, mailFrom, recipient, text string) error {
	if client.address == "" {
		sendmail := r.postfix.Command("/usr/sbin/sendmail", "-i", "-f", "<"+mailFrom+">", recipient)
		sendmail.Stdin = strings.NewReader(strings.ReplaceAll(text, "\r\n", "\n"))
		return sendmail.Run()
	}
	c, err := testbed.DialSMTP(client.address, r.postfix.Address+":25", client.login)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Mail(mailFrom); err != nil {
		return err
	}
	if err := c.Rcpt(recipient); err != nil {
		return err
	}
	data, err := c.Data()
	if err != nil {
		return err
	}
	_, err = fmt.Fprint(data, text)
	return cmp.Or(err, data.Close())
}
