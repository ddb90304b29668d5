package e2e

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
)

// A sendingSession runs the application of docs/how-to/application.md against "authd dev", in each
// language.
type sendingSession struct {
	*tourSession
	nodes    []string
	apps     []*docApplication
	signer   *api.Client // fetches the keys of the platform's own servers
	messages []deliveredMessage
}

// A deliveredMessage is a signed message, with the answer from which it was built.
type deliveredMessage struct {
	from   string
	sender api.Sender
	text   []byte
}

// TestDocumentedApplicationSends signs up one customer, who edits DNS once. The application then
// sends before and after a key rotation and a change of the pool's SPF addresses, bounce host and
// link host, knowing only the answers to the sender request. go-msgauth verifies every message.
func TestDocumentedApplicationSends(t *testing.T) {
	markLongParallel(t)
	s := startSendingSession(t)
	s.checkSeededTenants()

	id := s.apps[0].addCustomer("org_9fK2", "Wonka", "help@wonka.example")
	again := s.apps[1].addCustomer("org_9fK2", "Wonka", "help@wonka.example")
	if again != id || strings.HasPrefix(id, "error") {
		t.Fatalf("addCustomer = %q, and then %q, want the same ID twice", id, again)
	}
	s.mustRun("authd pool add main --spf ip4:192.0.2.0/24 --mx '10 mx.old.example.' --tracking 192.0.2.80")
	s.mustRun("authd domain set wonka.example --pool main")
	s.mustRun("curl -sSf -d domain=wonka.example http://127.0.0.1:8310/all")
	s.messages = nil
	s.sendCustomerMail()
	s.checkHosts(s.messages[0], "ip4:192.0.2.0/24", "mx.old.example.", "192.0.2.80")

	oldKey := s.signingKey("wonka.example").Selector
	s.mustRun("authd domain rotate wonka.example")
	s.waitUntil("the next key signs", func() bool { return s.signingKey("wonka.example").Selector != oldKey })
	s.sendCustomerMail()
	s.mustRun("authd pool set main --wait --spf ip4:198.51.100.0/24 --mx '10 mx.new.example.' --tracking 198.51.100.80")
	s.sendCustomerMail()
	for _, m := range s.messages {
		s.verify(m) // it may have been in transit until now
		s.checkHosts(m, "ip4:198.51.100.0/24", "mx.new.example.", "198.51.100.80")
	}

	// The last node answers without a quorum. The domain is new, so no answer is cached.
	s.mustRun("kill -9 $(cat authd-dev/node-1/pid) $(cat authd-dev/node-2/pid)")
	for _, app := range s.apps {
		if got := app.sendMail("acme", "a/b+c?@send.acme.example", func(from string, _ api.Sender) bool {
			return from == "a/b+c?@send.acme.example"
		}); got != "sent" {
			t.Errorf("%s: sendMail with one node left = %q, want sent", app.language, got)
		}
	}
}

func startSendingSession(t *testing.T) *sendingSession {
	t.Helper()
	bin := filepath.Dir(buildAuthd(t))
	installFakePrograms(t, bin)
	s := &sendingSession{tourSession: startTourSession(t, bin)}
	nodes := s.mustRun("echo $AUTHD_ADDR")
	s.nodes = strings.Split(nodes, ",")
	for _, language := range docLanguages {
		s.apps = append(s.apps, startDocApplication(t, language, nodes, s.mustRun("cat authd-dev/app.token")))
	}
	signer, err := api.NewClient(api.ClientConfig{
		NodeAddresses: s.nodes,
		Token:         s.mustRun("cat authd-dev/mail-server.token"),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { signer.Close() })
	s.signer = signer
	return s
}

// mustRun runs a shell command as the operator, and returns its trimmed output.
func (s *sendingSession) mustRun(command string) string {
	s.Helper()
	out, ok := strings.CutSuffix(s.runCommand("export AUTHD_YES=true\n"+command+" && echo succeeded"), "succeeded\n")
	if !ok {
		s.Fatalf("%s failed:\n%s", command, out)
	}
	return strings.TrimSpace(out)
}

// checkSeededTenants checks that each tenant in the table of docs/how-to/application.md gets its
// action.
func (s *sendingSession) checkSeededTenants() {
	s.Helper()
	page, err := os.ReadFile(apiDocPath)
	if err != nil {
		s.Fatal(err)
	}
	for action, want := range map[api.SendAction]string{
		api.ActionSend:     "sent",
		api.ActionFallback: "sent",
		api.ActionDefer:    "deferred",
		api.ActionReject:   "rejected",
	} {
		row := regexp.MustCompile("(?m)^\\| `" + string(action) +
			"` .*\\| `(.+)`, `(.+)` \\|$").FindStringSubmatch(string(page))
		if row == nil {
			s.Fatalf("%s names no tenant for %s", apiDocPath, action)
		}
		for _, app := range s.apps {
			got := app.sendMail(row[1], "help@"+row[2], func(from string, sender api.Sender) bool {
				return sender.Action == action && s.deliver(from, sender)
			})
			if got != want {
				s.Errorf("%s: sendMail(%q, %q) = %q, want %q by the action %s",
					app.language, row[1], row[2], got, want, action)
			}
		}
	}
	s.waitUntil("authd status finds no issues", func() bool {
		return strings.HasPrefix(s.runCommand("authd status"), "No issues found.")
	})
}

// sendCustomerMail has each application send one message from the customer's address. After the
// first message, none may be deferred.
func (s *sendingSession) sendCustomerMail() {
	s.Helper()
	for _, app := range s.apps {
		s.waitUntil(app.language+" sends", func() bool {
			app.now += 60 // the cached answer expires
			got := app.sendMail("org_9fK2", "help@wonka.example", s.deliver)
			if len(s.messages) == 0 {
				return false
			}
			last := s.messages[len(s.messages)-1]
			if got != "sent" || last.from != "help@wonka.example" {
				s.Fatalf("%s: sendMail = %q from %s, want sent from the customer's address",
					app.language, got, last.from)
			}
			return true
		})
	}
}

// checkHosts checks the SPF and MX records of m's bounce host, and the address of its link host.
func (s *sendingSession) checkHosts(m deliveredMessage, spf, mx, linkAddr string) {
	s.Helper()
	check := func(host *string, qtype uint16, want string) {
		s.Helper()
		if host == nil || !strings.HasSuffix(*host, ".wonka.example") {
			s.Fatalf("sender = %+v, want bounce and link hosts in the customer's domain", m.sender)
		}
		got, err := s.resolver(qtype)(*host)
		if len(got) != 1 || !slices.Contains(strings.Fields(got[0]), want) {
			s.Errorf("%s %s = %q, %v, want one record with %s", *host, dns.Type(qtype), got, err, want)
		}
	}
	check(m.sender.ReturnPathDomain, dns.TypeTXT, spf)
	check(m.sender.ReturnPathDomain, dns.TypeMX, mx)
	check(m.sender.TrackingDomain, dns.TypeA, linkAddr)
}

// deliver is a [deliverFunc] that verifies and records each accepted message.
func (s *sendingSession) deliver(from string, sender api.Sender) bool {
	text := fmt.Appendf(nil, "From: %s\r\nTo: somebody@receiver.example\r\nSubject: News\r\n\r\nGood news!\r\n", from)
	_, domain, _ := strings.Cut(from, "@")
	signed, err := s.sign(domain, text)
	if err != nil {
		s.Fatal(err)
	}
	m := deliveredMessage{from, sender, signed}
	s.verify(m)
	s.messages = append(s.messages, m)
	return true
}

// signingKey returns the key that authd gives to mail servers for a From domain.
func (s *sendingSession) signingKey(domain string) api.SigningKey {
	signing, err := s.signer.GetSigningKeys(s.Context(), "", domain)
	if err != nil || len(signing.Selectors) == 0 {
		s.Fatalf("GetSigningKeys(%q) = %q, %v, want a key", domain, signing.NoKeyReason, err)
	}
	return signing.Selectors[0]
}

func (s *sendingSession) sign(domain string, text []byte) ([]byte, error) {
	key := s.signingKey(domain)
	block, _ := pem.Decode([]byte(key.PrivateKey))
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	var signed bytes.Buffer
	err = dkim.Sign(&signed, bytes.NewReader(text),
		&dkim.SignOptions{Domain: key.Domain, Selector: key.Selector, Signer: private.(crypto.Signer)})
	return signed.Bytes(), err
}

// verify checks that m has one valid signature, by its From domain or a subdomain of it.
func (s *sendingSession) verify(m deliveredMessage) {
	s.Helper()
	results, err := dkim.VerifyWithOptions(bytes.NewReader(m.text),
		&dkim.VerifyOptions{LookupTXT: s.resolver(dns.TypeTXT)})
	if err != nil || len(results) != 1 {
		s.Fatalf("message has %d signatures, %v, want one:\n%s", len(results), err, m.text)
	}
	_, from, _ := strings.Cut(m.from, "@")
	if r := results[0]; r.Err != nil || !dns.IsSubDomain(from+".", r.Domain+".") {
		s.Fatalf("signature by %s: %v, want a valid one that aligns with %s:\n%s", r.Domain, r.Err, from, m.text)
	}
}

// resolver returns a function that looks up records of one type without a cache. It asks the
// customers' DNS provider, and follows a CNAME record or a delegation to the first node.
func (s *sendingSession) resolver(qtype uint16) func(name string) ([]string, error) {
	return func(name string) (values []string, err error) {
		for _, flag := range []string{"-p 5310", "-p 5301"} {
			server := "127.0.0.1:" + strings.TrimPrefix(s.portReplacer.Replace(flag), "-p ")
			client := dns.Client{Net: "tcp", Timeout: scriptTimeout}
			reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype), server)
			if err != nil {
				return nil, err
			}
			for _, rr := range reply.Answer {
				if txt, ok := rr.(*dns.TXT); ok {
					values = append(values, strings.Join(txt.Txt, ""))
				} else if rr.Header().Rrtype == qtype {
					values = append(values, dns.Field(rr, dns.NumField(rr)))
				} else if alias, ok := rr.(*dns.CNAME); ok {
					name = alias.Target
				}
			}
			isReferral := reply.Rcode == dns.RcodeSuccess && !reply.Authoritative
			if len(values) > 0 || len(reply.Answer) == 0 && !isReferral {
				break
			}
		}
		return values, nil
	}
}
