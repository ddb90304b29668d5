package e2e

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/internal/connector/vendortest"
)

// hired is a connector that an operator sets up as a document says, beside a node.
type hired struct {
	*operated
	program string // the path of authd-connector
	dir     string // where its files are, in place of /etc/authd-dns-connector
}

// hire makes a connector's directory.
func (o *operated) hire(t *testing.T) *hired {
	t.Helper()
	own := *o
	own.T = t
	return &hired{&own, buildProgram(t, "authd-connector"), t.TempDir()}
}

func (h *hired) write(name, text string) {
	h.Helper()
	if err := os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o600); err != nil {
		h.Fatal(err)
	}
}

// configure writes connector.toml with the text of a document. Its paths become those of this connector, and further texts are replaced one by one.
func (h *hired) configure(text string, further ...string) {
	h.Helper()
	paths := []string{"/run/authd-dns-connector", h.dir, "/var/lib/authd-dns-connector", h.dir}
	for i := 0; i < len(further); i += 2 {
		if !strings.Contains(text, further[i]) {
			h.Fatalf("the document does not have %q any more:\n%s", further[i], text)
		}
	}
	h.write("connector.toml", strings.NewReplacer(append(paths, further...)...).Replace(text))
}

// check is "authd-connector check".
func (h *hired) check() (string, error) {
	out, err := exec.Command(h.program, "check", "--config", filepath.Join(h.dir, "connector.toml")).CombinedOutput()
	return string(out), err
}

// start starts the connector, and ends it with the test.
func (h *hired) start() (connector *exec.Cmd) {
	h.Helper()
	log, err := os.Create(filepath.Join(h.dir, "log"))
	if err != nil {
		h.Fatal(err)
	}
	defer log.Close()
	connector = exec.Command(h.program, "--config", filepath.Join(h.dir, "connector.toml"))
	connector.Stdout, connector.Stderr, connector.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := connector.Start(); err != nil {
		h.Fatal(err)
	}
	h.Cleanup(func() {
		stop(connector)
		if text, _ := os.ReadFile(log.Name()); h.Failed() {
			h.Logf("the connector:\n%s", text)
		}
	})
	return connector
}

// until waits for something that the connector or authd does.
func (h *hired) until(what string, try func() error) {
	h.Helper()
	var err error
	for end := time.Now().Add(scriptWait); time.Now().Before(end); time.Sleep(scriptPoll) {
		if err = try(); err == nil {
			return
		}
	}
	h.Fatalf("%s: %v", what, err)
}

// documented is the part of an example in a document that has some text: a section of a file.
func documented(t *testing.T, document, has string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + document)
	if err != nil {
		t.Fatal(err)
	}
	for _, example := range regexp.MustCompile(`(?m)(^(    .*)?\n)+`).FindAllString(string(text), -1) {
		sections := strings.SplitAfter(strings.ReplaceAll("\n"+example, "\n    ", "\n"), "\n\n")
		if i := slices.IndexFunc(sections, func(s string) bool { return strings.Contains(s, has) }); i >= 0 {
			return sections[i]
		}
	}
	t.Fatalf("%s has no example with %s", document, has)
	return ""
}

// TestConnectorsWorkForMailgunAndPostmark sets up connectors as docs/vendors.md says, beside programs that keep the vendors' documented rules.
// First, the access key is wrong.
func TestConnectorsWorkForMailgunAndPostmark(t *testing.T) {
	long(t)
	binary := build(t)
	o := operate(t, binary, "", func(*operated) string { return "[dns]\ncatch_up = \"1s\"\n" })
	o.started()
	o.must("server", "set", "ns1", "192.0.2.53", "--force")
	o.must("zone", "set", "p-dns.test")
	o.must("pool", "set", "default", "--spf", "ip4:192.0.2.0/24")
	o.must("tenant", "set", "acme")
	t.Run("Mailgun", func(t *testing.T) {
		t.Parallel()
		o.hire(t).worksForMailgun()
	})
	t.Run("Postmark", func(t *testing.T) {
		t.Parallel()
		o.hire(t).worksForPostmark()
	})
}

func (h *hired) worksForMailgun() {
	const domain = "mail.customer.example"
	txt, _ := h.lookups()
	at := vendortest.NewMailgun("secret", txt)
	at.NegativeTTL = 0
	account := httptest.NewServer(at)
	h.Cleanup(account.Close)
	h.must("pool", "set", "mailgun", "--vendor", "mailgun", "--region", "eu", "--tenants", "acme")
	h.must("token", "create", "--scope", "signer", "--checks-from", "--pools", "mailgun", "--note", "Mailgun", "--save", filepath.Join(h.dir, "mailgun.token"))
	h.configure(documented(h.T, "vendors.md", "nodes = [")+documented(h.T, "vendors.md", `vendor = "mailgun"`)+fmt.Sprintf("endpoint = %q\n", account.URL),
		`"https://192.0.2.11:8301", "https://192.0.2.12:8301", "https://192.0.2.13:8301"`, fmt.Sprintf("%q", "https://"+loopback(h.api)),
		`"ca.pem"`, fmt.Sprintf("%q", filepath.Join(h.operated.dir, "ca.pem")))

	h.write("mailgun.key", "another key\n")
	if out, err := h.check(); err == nil || !strings.Contains(out, "refuses the access key") {
		h.Errorf("with a wrong API key, the check says %v: %s", err, out)
	}
	connector := h.start()
	h.must("add", domain, "--tenant", "acme", "--mode", "delegated", "--pool", "mailgun")
	h.until("staff read that Mailgun refuses the key", func() error {
		if out := h.must("signer", "list"); !strings.Contains(out, "refuses the access key") {
			return errors.New(out)
		}
		return nil
	})
	h.write("mailgun.key", "secret\n")
	stop(connector) // a connector that runs on takes the new key too, but only ten seconds later
	h.start()
	h.until("the domain is ready", func() error {
		if d := h.domain(domain); !d.Mail.Ready() {
			return fmt.Errorf("%+v", d.Mail)
		}
		return nil
	})
	sent, err := at.Send(domain, []byte("From: shop@"+domain+"\r\n\r\nHello\r\n"))
	if key := h.domain(domain).Keys[0].Selector; err != nil || !strings.Contains(string(sent), " s="+key+";") {
		h.Errorf("authd's key is %s, and Mailgun sends %s, %v", key, sent, err)
	}
	if out, err := h.check(); err != nil {
		h.Errorf("all is well, and the check says %v: %s", err, out)
	}
}
