package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/d--j/go-milter"

	"authd/api"
)

// A report is what a running agent tells [Check] about itself.
type report struct {
	SettingsHash string             `json:"settings_hash"`
	Unsigned     []api.UnsignedMail `json:"unsigned"`
}

const (
	// checkHost is the client's name with which [Check] asks the milter for its report. It is no valid
	// host name, so a mail server never passes it on from an SMTP client.
	checkHost = "authd agent check"
	// settingsHashHeader carries the hash of the settings in replies to requests for keys.
	settingsHashHeader = "Authd-Settings-Hash"
)

// reportReply returns the agent's report, as a reply to MAIL FROM.
func (f *mailFilter) reportReply() *milter.Response {
	text, _ := json.Marshal(report{f.settingsHash, f.unsigned.listRecent()}) // strings and numbers always encode
	return (&smtpRejection{"4.3.0 " + string(text)}).response()
}

// askMilter returns the report of the agent whose milter is at address. The report is empty if the
// agent gives none.
func askMilter(address string) (r report, err error) {
	s, err := milter.NewClient(splitNetwork(address)).Session(nil)
	if err != nil {
		return r, err
	}
	defer s.Close()
	if _, err := s.Conn(checkHost, milter.FamilyInet, 25, "127.0.0.1"); err != nil {
		return r, err
	}
	if _, err := s.Helo("localhost"); err != nil {
		return r, err
	}
	action, err := s.Mail("", "")
	if err != nil {
		return r, err
	}
	if text, ok := strings.CutPrefix(action.SMTPReply, "451 4.3.0 "); ok {
		err = json.Unmarshal([]byte(text), &r)
	}
	return r, err
}

// askKeyServer returns the hash of the settings of the agent that serves keys at address, and reports
// whether it accepts token.
func askKeyServer(address, token string) (settingsHash string, isAccepted bool, err error) {
	network, address := splitNetwork(address)
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial(network, address) }
	client := http.Client{Timeout: startTimeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	req, _ := http.NewRequest(http.MethodHead, "http://localhost/", nil) // the URL is valid
	req.Header.Set("X-Vault-Token", token)
	resp, err := client.Do(req)
	if err != nil {
		return "", false, err
	}
	defer resp.Body.Close()
	return resp.Header.Get(settingsHashHeader), resp.StatusCode != http.StatusForbidden, nil
}

// checkReport compares the running agent with c, whose hash is settingsHash, and asks it for mail that
// it could not sign.
func (c *config) checkReport(settingsHash string) (warnings []string, err error) {
	var r report
	isAccepted := true
	if len(c.Listen) > 0 && !c.lacksClientToken() {
		token := "none" // for a Unix socket
		if c.MailServerTokenFile != "" {
			if token, err = readSecret(c.MailServerTokenFile); err != nil {
				return nil, err
			}
		}
		if r.SettingsHash, isAccepted, err = askKeyServer(c.Listen[0], token); err != nil {
			return nil, err
		}
	}
	if len(c.Milter.Listen) > 0 {
		if r, err = askMilter(c.Milter.Listen[0]); err != nil {
			return nil, err
		}
	}
	if !isAccepted || r.SettingsHash != "" && r.SettingsHash != settingsHash {
		warnings = append(warnings, "the running agent has older settings than its files. "+
			"Run: systemctl restart authd-dns-agent")
	}
	for _, u := range r.Unsigned {
		warnings = append(warnings, fmt.Sprintf("the agent %s. See %s in docs/how-to/runbook.md", u, u.Cause.IssueKind()))
	}
	return warnings, nil
}
