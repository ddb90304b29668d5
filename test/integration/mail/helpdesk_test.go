package mail

import (
	"bytes"
	"fmt"
	"io"
	"mime/quotedprintable"
	"net/http"
	"net/mail"
	"net/smtp"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const (
	helpdeskURL = "http://127.0.0.1:8080"
	helpdeskMX  = "192.0.2.25" // the address of the pool's MX host
)

// A helpdeskLab runs examples/helpdesk with three nodes, Postfix, Unbound and dkimpy.
type helpdeskLab struct {
	*mailLab
	app          *api.Client
	dkimpy       *testbed.Verifier
	environ      []string
	helpdesk     *testnet.Process
	customerDNS  *testnet.Process
	addedRecords map[string]string // by zone

	forgottenUntil time.Time // findMail ignores earlier messages
}

// A helpdeskCustomer sends from help@ and its zone.
type helpdeskCustomer struct {
	name, zone         string
	mode               api.DomainMode
	accountURL, tenant string
	domainID           string
}

func (c *helpdeskCustomer) address() string { return "help@" + c.zone }

func TestHelpdeskStory(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	h := startHelpdeskLab(l)
	wonka := &helpdeskCustomer{name: "Wonka", zone: "customer.test", mode: api.ModeDelegated}
	globex := &helpdeskCustomer{name: "Globex", zone: "customer2.test", mode: api.ModeCNAME}
	customers := []*helpdeskCustomer{wonka, globex}

	t.Log("The mailed link leads to the account, also after a crash. Mail uses the fallback address.")
	for _, c := range customers {
		signUpAtHelpdesk(l, c)
		h.receive(c.address(), "Confirm your address")
	}
	h.restartHelpdesk()
	for _, c := range customers {
		confirmAtHelpdesk(l, c, h.linkIn(h.receive(c.address(), "Confirm your address")))
		sendFromHelpdesk(l, c, "early@receiver.example", http.StatusSeeOther)
		m := h.receive("early@receiver.example", c.name)
		h.checkAddress(m, "From", c.name+" via Helpdesk", "via-"+c.tenant+"@notify.test")
		h.checkAddress(m, "Reply-To", c.name, c.address())
		sendFromHelpdesk(l, c, "gone0@receiver.example", http.StatusSeeOther)
		waitForPage(l, c.accountURL, "Bounces: 1 (50.0%)")
	}

	t.Log("The customers set up their domains, and send from them. Bounces follow their MX records.")
	for _, c := range customers {
		h.setUpDomain(c)
		sendFromHelpdesk(l, c, "angry@receiver.example", http.StatusSeeOther)
		m := h.receive("angry@receiver.example", c.name)
		h.checkAddress(m, "From", c.name, c.address())
		if !strings.HasSuffix(m.MailFrom, "."+c.zone) {
			t.Fatalf("MAIL FROM = %s, want a domain below %s", m.MailFrom, c.zone)
		}
		sendFromHelpdesk(l, c, "gone1@receiver.example", http.StatusSeeOther)
		waitForPage(l, c.accountURL, "Bounces: 2 (50.0%)")
		sendFromHelpdesk(l, c, "gone1@receiver.example", http.StatusUnprocessableEntity)

		token, _, _ := strings.Cut(m.MailFrom, "@")
		h.complain(strings.ReplaceAll(string(m.Text), token, token[:len(token)-8]+"00000000"))
		waitForPage(l, c.accountURL, "Complaints: 0")
		tooLongLine := strings.Repeat("x", 10_000)
		h.complain(string(m.Text) + tooLongLine)
		h.complain(string(m.Text))
		waitForPage(l, c.accountURL, "Complaints: 1 (25.0%)")
		sendFromHelpdesk(l, c, "angry@receiver.example", http.StatusUnprocessableEntity)
	}

	t.Log("A customer deletes the records, and is told.")
	h.forgottenUntil = time.Now()
	h.publish(globex.zone, "")
	h.checkUntil(globex, "a request for repair", func() bool {
		_, ok := h.findMail(globex.address(), "Your domain needs your attention")
		return ok
	})
	h.openSetupLink(h.linkIn(h.receive(globex.address(), "Your domain needs your attention")))

	t.Log("Mail flows while all nodes hang, even after a restart.")
	h.signalNodes(syscall.SIGSTOP)
	h.restartHelpdesk()
	sendFromHelpdesk(l, wonka, "outage@receiver.example", http.StatusSeeOther)
	h.waitForMail("outage@receiver.example", wonka.name)
	h.signalNodes(syscall.SIGCONT)
	h.checkAddress(h.receive("outage@receiver.example", wonka.name), "From", wonka.name, wonka.address())

	t.Log("Too many bounces suspend one tenant.")
	for i := 2; i < 5; i++ {
		sendFromHelpdesk(l, wonka, fmt.Sprintf("gone%d@receiver.example", i), http.StatusSeeOther)
	}
	h.receive(wonka.address(), "Your account is suspended")
	sendFromHelpdesk(l, wonka, "late@receiver.example", http.StatusUnprocessableEntity)
	h.waitForAction(wonka.tenant, wonka.zone, api.ActionReject)
	waitForPage(l, waitForMatch(l, h.helpdesk, `http\S+/operator/\S+`), "Bounces: 5 (62.5%)")
	sendFromHelpdesk(l, globex, "late@receiver.example", http.StatusSeeOther)
	h.receive("late@receiver.example", globex.name)
}

// TestHelpdeskRunsAgainstDev follows the example's README, with no other programs in PATH.
func TestHelpdeskRunsAgainstDev(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	dir := filepath.Join(l.Dir, "authd-dev")
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	dev := l.Start("dev", exec.Command(testbed.Build(l, "lab"), "dev", "--data-dir", dir))
	l.Cleanup(func() { dev.SignalAndWait(syscall.SIGTERM) })
	waitForMatch(l, dev, "To test your application")
	line := guidetest.Example(l, "../../../examples/helpdesk/README.md", " -dev ")
	args := strings.Fields(guidetest.ReplaceOnce(l, line, "../authd-dev", dir))
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = "../../.."
	cmd.Env = append(os.Environ(), "PATH=")
	helpdesk := l.Start("helpdesk", cmd)
	waitForMatch(l, helpdesk, "Sign up")

	c := &helpdeskCustomer{name: "Wonka", zone: "wonka.example"}
	signUpAtHelpdesk(l, c)
	confirmAtHelpdesk(l, c, waitForMatch(l, helpdesk, `http\S+/confirm/\S+`))
	sendFromHelpdesk(l, c, "bounce1@a.example", http.StatusSeeOther)
	waitForMatch(l, helpdesk, `From: "Wonka via Helpdesk"`)
	waitForPage(l, submitForm(l, c.accountURL+"/setup", nil, http.StatusSeeOther), c.zone)
	readme, err := os.ReadFile("../../../examples/helpdesk/README.md")
	step := regexp.MustCompile(`(http\S+), press\s+"(.+?)"`).FindStringSubmatch(string(readme))
	if step == nil {
		t.Fatalf("README.md names no page and button that add the records (error %v)", err)
	}
	waitForPage(l, step[1], step[2])
	submitForm(l, "http://127.0.0.1:8310/all", url.Values{"domain": {c.zone}}, http.StatusOK)
	waitForPage(l, c.accountURL, "comes from "+c.address())
	sendFromHelpdesk(l, c, "complain1@a.example", http.StatusSeeOther)
	waitForMatch(l, helpdesk, `From: "Wonka" <help@wonka.example>`)
	waitForPage(l, c.accountURL, "Bounces: 1 (50.0%)")
	waitForPage(l, c.accountURL, "Complaints: 1 (50.0%)")
}

func startHelpdeskLab(l *testnet.Lab) *helpdeskLab {
	l.Helper()
	l.Run("go", "-C", "../../../examples", "build", "-buildvcs=false", "-o", l.Dir, "./helpdesk")
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	env := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")), "notify")
	h := &helpdeskLab{
		mailLab:      &mailLab{Internet: env, inbox: startInbox(l)},
		addedRecords: map[string]string{"customer.test.": "", "customer2.test.": ""},
	}
	testbed.StartResolver(h.Lab, "cache-max-ttl: 0", "cache-max-negative-ttl: 0", "infra-host-ttl: 2")
	h.RestartWithResolver()
	h.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	h.dkimpy = testbed.NewVerifier(l, testbed.DKIMPy, nil)

	var token, webhook struct{ Secret string }
	h.Request(1, "POST", "/v1/tokens?wait=propagated", map[string]any{"role": "app"}, &token)
	h.app = h.newClient(token.Secret)
	own := h.AddDomain("notify.test", "cname")
	h.publish("notify.test", testbed.CustomerRecords(own))
	h.VerifyDomain(own.ID, api.DomainVerified)
	h.waitForAction("acme", "notify.test", api.ActionSend)
	h.CLI("pool", "set", "default", "--fallback-address", "via-{tenant}@notify.test", "--wait")

	// Postfix relays only the people's mail to the inbox, and looks up the MX record for the rest.
	postfix := h.startPostfixWithAgent()[0]
	postfix.WriteHostFile("/etc/postfix/routes",
		`/@(receiver\.example|customer2?\.test)$/ smtp:[`+testbed.InboxAddress+"]\n")
	postfix.Shell("postconf relayhost= transport_maps=regexp:/etc/postfix/routes")
	postfix.RestartPostfix()

	hook := map[string]any{"url": helpdeskURL + "/webhook", "event_types": []string{"domain.*"}}
	h.Request(1, "POST", "/v1/webhooks", hook, &webhook)
	h.environ = []string{
		"AUTHD_ADDR=" + h.APIURL(1) + "," + h.APIURL(2) + "," + h.APIURL(3),
		"AUTHD_TOKEN=" + token.Secret,
		"WEBHOOK_SECRET=" + webhook.Secret,
		"SSL_CERT_FILE=" + h.CAFile(),
	}
	h.restartHelpdesk()
	return h
}

func (h *helpdeskLab) restartHelpdesk() {
	h.Helper()
	if h.helpdesk != nil {
		h.helpdesk.SignalAndWait(syscall.SIGKILL)
	}
	// The bounce domain does not exist, so only those that authd names can work.
	cmd := exec.Command("./helpdesk", "-url", helpdeskURL, "-mx", helpdeskMX+":25", "-relay", "127.0.0.54:"+testbed.OutgoingPort,
		"-tenant", "acme", "-from", "hello@notify.test", "-bounce-domain", "unused.test")
	cmd.Dir = h.Dir
	cmd.Env = h.environ
	h.helpdesk = h.Start("helpdesk", cmd)
	waitForPage(h.Lab, helpdeskURL, "Sign up")
}

func (h *helpdeskLab) newClient(token string) *api.Client {
	h.Helper()
	config := api.ClientConfig{NodeAddresses: []string{h.APIURL(1)}, Token: token, Transport: h.Client.Transport}
	c, err := api.NewClient(config)
	if err != nil {
		h.Fatal(err)
	}
	return c
}

func (h *helpdeskLab) signalNodes(signal syscall.Signal) {
	h.Helper()
	for _, p := range h.Nodes {
		if err := p.Cmd.Process.Signal(signal); err != nil {
			h.Fatal(err)
		}
	}
}

// publish replaces the records that the owner of a zone has added. Resolvers may not cache the
// absence of a record, because authd would wait for that.
func (h *helpdeskLab) publish(zone, records string) {
	h.Helper()
	h.addedRecords[zone+"."] = records
	zones := map[string]string{}
	for apex, added := range h.addedRecords {
		zones[apex] = guidetest.ReplaceOnce(h.Lab, testbed.SOA, " 300\n", " 0\n") +
			testbed.NSRecords("@", []string{"ns1", "ns2"}) +
			testbed.AddressRecords("ns1", 21) + testbed.AddressRecords("ns2", 22) + added
	}
	if h.customerDNS != nil {
		h.customerDNS.SignalAndWait(syscall.SIGTERM)
	}
	h.customerDNS = testbed.StartNameServer(h.Lab, "customers", "127.0.0.21:5353", zones)
}

// openSetupLink checks that link works, and returns a client with the rights of its page.
func (h *helpdeskLab) openSetupLink(link string) *api.Client {
	h.Helper()
	page := h.newClient(path.Base(link))
	if _, err := page.GetSetup(h.Context()); err != nil {
		h.Fatalf("open setup link %q: %v", link, err)
	}
	return page
}

// setUpDomain does what c would do with its setup link.
func (h *helpdeskLab) setUpDomain(c *helpdeskCustomer) {
	h.Helper()
	page := h.openSetupLink(submitForm(h.Lab, c.accountURL+"/setup", nil, http.StatusSeeOther))
	setup, err := page.UpdateSetupMode(h.Context(), api.SetSetupModeRequest{Mode: c.mode})
	if err != nil || setup.Domain.Mode != c.mode {
		h.Fatalf("mode of %s = %q, %v, want %s", c.zone, setup.Domain.Mode, err, c.mode)
	}
	c.domainID = setup.Domain.ID
	h.openSetupLink(submitForm(h.Lab, c.accountURL+"/setup", nil, http.StatusSeeOther))
	if tenant, err := h.app.GetTenant(h.Context(), c.tenant); err != nil || tenant.DomainCount != 1 {
		h.Fatalf("tenant after a second setup link = %+v, %v, want one domain", tenant, err)
	}
	d := h.GetDomain(1, c.domainID)
	h.publish(c.zone, testbed.CustomerRecords(d))
	h.checkUntil(c, "the status ready", func() bool {
		d, err := h.app.GetDomain(h.Context(), c.domainID)
		return err == nil && d.Status == api.StatusReady
	})
	waitForPage(h.Lab, c.accountURL, "comes from "+c.address())
}

// checkUntil has authd check c's records until isDone returns true.
func (h *helpdeskLab) checkUntil(c *helpdeskCustomer, what string, isDone func() bool) {
	h.Helper()
	h.Eventually(testbed.Timeout, what, func() error {
		if isDone() {
			return nil
		}
		r, err := h.TryRequest(1, "POST", "/v1/domains/"+c.domainID+"/verify", nil)
		if err != nil {
			return err
		}
		return fmt.Errorf("last check: %s", r.Body)
	})
}

func (h *helpdeskLab) waitForAction(tenant, domain string, want api.SendAction) {
	h.Helper()
	h.Eventually(testbed.Timeout, "the action "+string(want), func() error {
		sender, err := h.app.GetSender(h.Context(), tenant, domain)
		if err == nil && sender.Action != want {
			err = fmt.Errorf("action = %s: %+v", sender.Action, sender.Problem)
		}
		return err
	})
}

func (h *helpdeskLab) findMail(to, subject string) (testbed.Message, bool) {
	for _, m := range h.inbox.Messages() {
		if m.ArrivedAt.Before(h.forgottenUntil) {
			continue
		}
		if testbed.HeaderValues(m.Text, "To")[0] == "<"+to+">" &&
			testbed.HeaderValues(m.Text, "Subject")[0] == subject {
			return m, true
		}
	}
	return testbed.Message{}, false
}

func (h *helpdeskLab) waitForMail(to, subject string) (m testbed.Message) {
	h.Helper()
	h.Eventually(testbed.Timeout, "mail to "+to, func() error {
		var ok bool
		if m, ok = h.findMail(to, subject); !ok {
			return fmt.Errorf("none has the subject %q", subject)
		}
		return nil
	})
	return m
}

// receive waits for a message, which must have an aligned signature that dkimpy accepts.
func (h *helpdeskLab) receive(to, subject string) testbed.Message {
	h.Helper()
	m := h.waitForMail(to, subject)
	err := verifyAlignedDKIM(h.T, m.Text, testbed.HeaderValues(m.Text, "From")[0])
	if err == nil {
		_, err = h.dkimpy.Verify(m.Text)
	}
	if err != nil {
		h.Fatalf("verify message: %v\n%s", err, m.Text)
	}
	return m
}

func (h *helpdeskLab) checkAddress(m testbed.Message, field, name, address string) {
	h.Helper()
	value := strings.ReplaceAll(strings.Join(testbed.HeaderValues(m.Text, field), ","), "\r\n", "")
	if got, err := mail.ParseAddress(value); err != nil || got.Name != name || got.Address != address {
		h.Fatalf("%s = %s, want %q <%s>", field, value, name, address)
	}
}

// linkIn returns the link with which m ends.
func (h *helpdeskLab) linkIn(m testbed.Message) string {
	h.Helper()
	_, body, _ := bytes.Cut(m.Text, []byte("\r\n\r\n"))
	body, err := io.ReadAll(quotedprintable.NewReader(bytes.NewReader(body)))
	if err != nil {
		h.Fatal(err)
	}
	words := strings.Fields(string(body))
	return words[len(words)-1]
}

// complain reports a message as a feedback loop does (RFC 5965, appendix B.1).
func (h *helpdeskLab) complain(original string) {
	h.Helper()
	report := fmt.Appendf(nil, `From: <abuse@receiver.example>
MIME-Version: 1.0
Content-Type: multipart/report; report-type=feedback-report;
     boundary="part1_13d.2e68ed54_boundary"

--part1_13d.2e68ed54_boundary
Content-Type: text/plain; charset="ISO-8859-1"

This is an email abuse report.

--part1_13d.2e68ed54_boundary
Content-Type: message/feedback-report

Feedback-Type: abuse
User-Agent: SomeGenerator/1.0
Version: 1

--part1_13d.2e68ed54_boundary
Content-Type: message/rfc822

%s
--part1_13d.2e68ed54_boundary--
`, original)
	err := smtp.SendMail(helpdeskMX+":25", nil, "abuse@receiver.example", []string{"complaints@notify.test"}, report)
	if err != nil {
		h.Fatal(err)
	}
}

func signUpAtHelpdesk(l *testnet.Lab, c *helpdeskCustomer) {
	l.Helper()
	form := url.Values{"name": {c.name}, "address": {c.address()}}
	submitForm(l, helpdeskURL, form, http.StatusOK)
}

func confirmAtHelpdesk(l *testnet.Lab, c *helpdeskCustomer, link string) {
	l.Helper()
	c.accountURL = submitForm(l, link, nil, http.StatusSeeOther)
	c.tenant, _, _ = strings.Cut(path.Base(c.accountURL), ".")
}

// sendFromHelpdesk submits a message with c's name as its subject, and a body that needs encoding.
func sendFromHelpdesk(l *testnet.Lab, c *helpdeskCustomer, to string, wantStatus int) {
	l.Helper()
	body := strings.Repeat("schön ", 200) + "\n.\n"
	submitForm(l, c.accountURL, url.Values{"to": {to}, "subject": {c.name}, "body": {body}}, wantStatus)
}

// submitForm posts a form, and returns the URL to which the response redirects.
func submitForm(l *testnet.Lab, target string, form url.Values, wantStatus int) string {
	l.Helper()
	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.PostForm(target, form)
	if err != nil {
		l.Fatal(err)
	}
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != wantStatus {
		l.Fatalf("POST %s = %s %s, want %d", target, resp.Status, body, wantStatus)
	}
	return resp.Header.Get("Location")
}

func waitForPage(l *testnet.Lab, target, want string) {
	l.Helper()
	l.Eventually(testbed.Timeout, "a page with "+want, func() error {
		resp, err := http.Get(target)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if page, _ := io.ReadAll(resp.Body); !bytes.Contains(page, []byte(want)) {
			return fmt.Errorf("got %s", page)
		}
		return nil
	})
}

// waitForMatch returns the first match of pattern in p's output.
func waitForMatch(l *testnet.Lab, p *testnet.Process, pattern string) (match string) {
	l.Helper()
	l.Eventually(testbed.Timeout, "the output "+pattern, func() error {
		if !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		output, err := os.ReadFile(p.LogFile)
		if match = regexp.MustCompile(pattern).FindString(string(output)); match == "" {
			return fmt.Errorf("no match (read error: %v)", err)
		}
		return nil
	})
	return match
}
