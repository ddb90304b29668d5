package mail

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/d--j/go-milter"

	"authd/internal/postfix"
	"authd/internal/postfix/postfixtest"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestConnectOnFreshPostfix runs "authd agent connect" on the files of Debian's package.
func TestConnectOnFreshPostfix(t *testing.T) {
	testnet.RequirePrograms(t, "php", "node", "script", debianPython, "/usr/share/php/libphp-phpmailer/autoload.php")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	h := r.postfix.MailHost
	h.Shell(freshPostfixScript)
	h.RestartPostfix()
	fresh := readPostfixFiles(h)
	checkFails := func(command, want string) {
		t.Helper()
		if out, err := h.TryConnect(command); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s = %v, want a failure with %q:\n%s", command, err, want, out)
		}
		if got := readPostfixFiles(h); got != fresh {
			t.Fatalf("%s has failed, but has changed Postfix's files to:\n%s", command, got)
		}
	}

	other, err := net.Listen("tcp", h.SubmissionAddress())
	if err != nil {
		t.Fatal(err)
	}
	checkFails("authd agent connect --yes", "address already in use")
	other.Close()
	checkFails("echo yes | authd agent connect", "--yes")
	checkFails("authd agent connect --yes --close --keep nosuchuser", "nosuchuser")
	checkFails("authd agent connect --yes --milter inet:127.0.0.1:7357", "no program listens")
	// This postconf fails at the last change, when master.cf is already in use.
	h.Shell(`mkdir /run/broken; printf '#!/bin/sh\n[ "$1" != -e ] && exec /usr/sbin/postconf "$@"\n' | install /dev/stdin /run/broken/postconf`)
	checkFails("PATH=/run/broken:$PATH authd agent connect --yes --close --bounces mailer-b", "are as they were")
	h.RestartPostfix()

	// The guide's transcript, at a terminal.
	out, err := h.Command("sh", "-c", `echo yes | script --quiet --return --echo never --command "stty cols 200; $0 agent connect" /dev/null`,
		r.Binary).CombinedOutput()
	if pattern := transcriptPattern(t); err != nil || !pattern.Match(out) {
		t.Fatalf("authd agent connect = %v, want output that matches %s:\n%s", err, pattern, out)
	}
	connected := readPostfixFiles(h)
	if out, err := h.TryConnect("authd agent connect"); err != nil || !strings.Contains(out, "no change") || readPostfixFiles(h) != connected {
		t.Errorf("a second authd agent connect = %v, want no change:\n%s", err, out)
	}
	h.Shell(regexp.MustCompile(`cp /etc/postfix/before-authd.*reload`).FindString(string(out)))
	if got := readPostfixFiles(h); got != fresh {
		t.Errorf("the command that should undo the changes has left:\n%s", got)
	}
	h.RestartPostfix()
	h.Shell(r.Binary + " agent connect --dry-run >/run/script.sh; cmp " + testbed.FreshPostfixDir + "/master.cf /etc/postfix/master.cf\nsh /run/script.sh")
	if got := readPostfixFiles(h); got != connected {
		t.Errorf("the script of --dry-run makes other changes than the command:\n%s", got)
	}
	h.RestartPostfix()
	r.checkLibrariesSend()
}

// readPostfixFiles returns the text of main.cf and master.cf.
func readPostfixFiles(h *testbed.MailHost) (text string) {
	h.Helper()
	for _, name := range []string{"main.cf", "master.cf"} {
		file, err := os.ReadFile(h.Path("/etc/postfix/" + name))
		if err != nil {
			h.Fatal(err)
		}
		text += string(file)
	}
	return text
}

// transcriptPattern returns a pattern for the output that the guide shows for "authd agent connect".
func transcriptPattern(t *testing.T) *regexp.Regexp {
	page, err := os.ReadFile(mailServersDocPath)
	_, transcript, found := strings.Cut(string(page), "# authd agent connect\n")
	if !found {
		t.Fatalf("the guide has no transcript: %v", err)
	}
	transcript, _, _ = strings.Cut(strings.Replace(transcript, "continue: yes", "continue:", 1), "```")
	words := strings.Fields(regexp.QuoteMeta(transcript))
	return regexp.MustCompile("(?s)" + strings.ReplaceAll(strings.Join(words, `\s*`), "…", ".*"))
}

// checkLibrariesSend sends a customer's message with each of four mail libraries. Each is told only the
// host and the port. All but Python's start TLS if Postfix offers it.
func (r *recipeLab) checkLibrariesSend() {
	modules, err := filepath.Abs("../../../.tools/clients/node_modules")
	if err != nil {
		r.Fatal(err)
	}
	const from = "a@" + forgedDomain
	text := func(id string) string {
		return "From: " + from + "\r\nTo: " + testbed.Recipient + "\r\nMessage-ID: " + id + "\r\n\r\nHello\r\n"
	}
	run := func(program ...string) func(id string) error {
		return func(id string) error {
			cmd := exec.Command(program[0], program[1:]...)
			cmd.Env = append(os.Environ(), "NODE_PATH="+modules, "HOST="+r.postfix.Address, "PORT="+testbed.OutgoingPort,
				"FROM="+from, "TO="+testbed.Recipient, "ID="+id, "TEXT="+text(id))
			if out, err := cmd.CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		}
	}
	for library, send := range map[string]func(id string) error{
		"net/smtp": func(id string) error {
			return smtp.SendMail(r.postfix.SubmissionAddress(), nil, from, []string{testbed.Recipient}, []byte(text(id)))
		},
		"smtplib": run(debianPython, "-c", `import smtplib; from os import environ as e
smtplib.SMTP(e["HOST"], int(e["PORT"])).sendmail(e["FROM"], e["TO"], e["TEXT"])`),
		"PHPMailer": run("php", "-r", `require "libphp-phpmailer/autoload.php"; $m = new PHPMailer\PHPMailer\PHPMailer(true);
$m->isSMTP(); $m->Host = getenv("HOST"); $m->Port = getenv("PORT"); $m->MessageID = getenv("ID");
$m->setFrom(getenv("FROM")); $m->addAddress(getenv("TO")); $m->Body = "Hello"; $m->send();`),
		"Nodemailer": run("node", "-e", `const e = process.env;
require("nodemailer").createTransport({host: e.HOST, port: e.PORT}).sendMail({from: e.FROM, to: e.TO, messageId: e.ID, text: "Hello"})`),
	} {
		id := r.newMessageID()
		if err := send(id); err != nil {
			r.Errorf("send with %s: %v", library, err)
		} else if got := r.waitForVerdict(id); got.VerifyErr != nil {
			r.Errorf("the message of %s does not verify: %v", library, got.VerifyErr)
		}
	}
}

// A spamScanner is a milter that rejects all mail from spam@.
type spamScanner struct{ milter.NoOpMilter }

func (spamScanner) MailFrom(from, _ string, _ milter.Modifier) (*milter.Response, error) {
	if strings.HasPrefix(from, "spam@") {
		return milter.RespReject, nil
	}
	return milter.RespContinue, nil
}

// TestConnectOnRandomSettings lets the real Postfix judge a sample of the settings that package postfix
// tests with a model.
func TestConnectOnRandomSettings(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	h := r.postfix.MailHost
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	scanner := milter.NewServer(milter.WithMilter(func() milter.Milter { return spamScanner{} }))
	go scanner.Serve(listener)
	t.Cleanup(func() { scanner.Close() })
	site := postfixtest.Site{Host: h.Address, Agent: r.agentMilter(), Scanner: "inet:" + listener.Addr().String()}
	sasl := r.saslScript()

	random := rand.New(rand.NewPCG(testenv.Get(t, 1), 0))
	for remaining := testenv.Size(4, 40); remaining > 0; {
		operators := (&postfix.Plan{Changes: site.Random(random)}).Script()
		h.Shell(freshPostfixScript + sasl + strings.ReplaceAll(operators, "postfix reload\n", ""))
		h.RestartPostfix()
		mainCfScans := h.Command("sh", "-c", "postconf -hx smtpd_milters | grep -F "+site.Scanner).Run() == nil
		const command = "authd agent connect --yes --logins --close --bounces mailer-b"
		out, err := h.TryConnect(command)
		if err != nil && strings.Contains(out, "nothing was changed") && strings.Contains(out, "smtpd_proxy_filter") {
			continue // it is the only generated setting that the command cannot keep
		}
		remaining--
		if second, secondErr := h.TryConnect(command); err != nil || secondErr != nil || !strings.Contains(second, "no change") {
			t.Fatalf("after\n%s\n%s = %v, and then %v, want success, and then no change:\n%s%s", operators, command, err, secondErr, out, second)
		}
		h.RestartPostfix()
		r.checkConnectedPostfix(mainCfScans)
		if t.Failed() {
			t.Fatalf("the operator's settings were\n%s\nand the command printed\n%s", operators, out)
		}
	}
}

// checkConnectedPostfix sends mail on each way into a Postfix that has all that "authd agent connect" can
// add. mainCfScans says whether main.cf named the [spamScanner].
func (r *recipeLab) checkConnectedPostfix(mainCfScans bool) {
	h := r.postfix.MailHost
	var loginPorts []string
	for _, port := range postfixtest.LoginPorts {
		if strings.Contains(readPostfixFiles(h), "\n"+port+" ") {
			loginPorts = append(loginPorts, port)
		}
	}
	application := outgoingEnvelope().via(testbed.RemoteClient, "", testbed.OutgoingPort)
	senders := []envelope{application}
	for _, port := range loginPorts {
		senders = append(senders, outgoingEnvelope().via(strangerAddress, "acme", port))
	}
	for _, e := range senders {
		if got := r.deliver(e); got.VerifyErr != nil {
			r.Errorf("%+v does not verify: %v", e, got.VerifyErr)
		}
	}
	application.mailFrom = "spam@" + forgedDomain
	if _, err := trySubmit(h, application, r.newMessageID()); testbed.IsRejection(err) != mainCfScans {
		r.Errorf("an application's spam got %v, want a rejection = %t", err, mainCfScans)
	}

	h.StopAgent()
	for _, e := range senders {
		if _, err := trySubmit(h, e, r.newMessageID()); !testbed.IsDeferral(err) {
			r.Errorf("without the agent, %+v got %v, want a deferral", e, err)
		}
	}
	id := r.newMessageID()
	submit(h, envelope{client: strangerAddress, to: []string{"mailer-b+1@bounce.test", "mailer-b+2@bounce.test"}}, id)
	h.WaitForEmptyQueue()
	if got := storedBounces(h, id); len(got) != 1 {
		r.Errorf("a bounce is stored for %q, want one copy", got)
	}
	h.RestartAgent()
	r.Eventually(testbed.Timeout, "the agent to sign again", func() error {
		_, err := trySubmit(h, senders[0], r.newMessageID())
		return err
	})
	for _, port := range append(loginPorts, "25", testbed.OutgoingPort, postfixtest.FilterPort) {
		// The agent's refusal would come later, and hide an open relay.
		if n, err := trySubmit(h, outgoingEnvelope().via(strangerAddress, "", port), r.newMessageID()); n > 0 {
			r.Errorf("port %s accepts a stranger's recipient elsewhere, and then answers %v", port, err)
		}
	}
}
