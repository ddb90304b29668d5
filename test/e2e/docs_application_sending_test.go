package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
)

// These are the customer that docs/how-to/application.md adds, and the fallback domain of "authd dev".
const (
	guideTenant        = "7731"
	guideDomain        = "vandelay.example"
	guideAddress       = "a/b+c?@" + guideDomain
	demoFallbackDomain = "send.mailer.example"
)

// A sendingSession runs the application of docs/how-to/application.md against "authd dev", in each
// language.
type sendingSession struct {
	*tourSession
	nodes    []string
	verifier *testbed.Verifier
	apps     []*docApplication
	messages []relayedMessage // all that the applications have sent
}

// TestDocumentedApplicationSends signs up one customer, who edits DNS once. The application signs
// and sends before that, after it, after a key rotation, after a change of the pool's SPF addresses,
// bounce host and link host, and while nodes fail. dkimpy and go-msgauth verify every message.
func TestDocumentedApplicationSends(t *testing.T) {
	markLongParallel(t)
	s := startSendingSession(t)
	s.checkExampleNamesAreFree()
	s.checkSeededTenants()

	const fallbackAddress = "via-" + guideTenant + "@" + demoFallbackDomain
	s.mustRun("authd pool set default --algorithms rsa,ed25519 --fallback-address 'via-{tenant}@" + demoFallbackDomain + "'")
	s.mustRun("authd pool set default --wait --spf ip4:203.0.113.0/24 --mx '10 mx.old.example.' --tracking 203.0.113.80")
	s.signUp()
	s.waitForKeys(demoFallbackDomain, nil)
	s.sendAs(fallbackAddress, "fallback")

	s.mustRun("curl -sSf -d domain=" + guideDomain + " http://127.0.0.1:8310/all")
	oldSelectors := s.waitForKeys(guideDomain, nil)
	s.waitUntil("all nodes say send, with the customer's bounce and link hosts", func() bool {
		return !slices.ContainsFunc(s.nodes, func(node string) bool {
			sender, err := s.client(node, "app.token").GetSender(t.Context(), guideTenant, guideDomain)
			return err != nil || sender.Action != api.ActionSend ||
				!isCustomerHost(sender.ReturnPathDomain) || !isCustomerHost(sender.TrackingDomain)
		})
	})
	s.sendAs(guideAddress, "verified")
	s.checkOversigning()
	s.checkHosts("ip4:203.0.113.0/24", "mx.old.example.", "203.0.113.80")

	s.mustRun("authd domain rotate " + guideDomain)
	newSelectors := s.waitForKeys(guideDomain, oldSelectors)
	for _, m := range s.sendAs(guideAddress, "rotated") {
		for _, selector := range m.signatureTags("s") {
			if !slices.Contains(newSelectors, selector) {
				t.Errorf("selector after the rotation = %s, want one of %s", selector, newSelectors)
			}
		}
	}
	s.mustRun("authd pool set default --wait --spf ip4:198.51.100.0/24 --mx '10 mx.new.example.' --tracking 198.51.100.80")
	s.sendAs(guideAddress, "new hosts")
	s.checkHosts("ip4:198.51.100.0/24", "mx.new.example.", "198.51.100.80")
	s.verify(s.messages) // they may have been in transit until now

	// Node 2 fails, because the test's resolver needs node 1. New applications ask it first.
	s.nodes[0], s.nodes[1] = s.nodes[1], s.nodes[0]
	s.startApplications()
	for _, app := range s.apps {
		app.hungNode = s.nodes[0]
	}
	pid := s.mustRun("cat authd-dev/node-2/pid")
	s.mustRun("kill -STOP " + pid)
	s.sendAs(guideAddress, "one node hangs")

	// Node 2 misses a change, so that it cannot be elected. It then returns, but does not listen at
	// the address that it advertises.
	s.mustRun("kill -9 " + pid)
	s.waitForDevOutputLine("node-2 exited …")
	s.waitForCommandOutput("AUTHD_ADDR="+s.nodes[1]+" authd tenant add later && echo succeeded", "succeeded")
	s.mustRun(`sed -i -E '/^\[peer\]/{n;s/listen = "127.0.0.1(.*)/listen = "127.0.0.2\1\nadvertise = "127.0.0.1\1/}' authd-dev/node-2.toml`)
	s.runCommand("authd serve --config authd-dev/node-2.toml >>authd-dev/node-2/log 2>&1 &")
	cutOff := s.client(s.nodes[0], "app.token")
	s.waitUntil("node 2 answers", func() bool {
		_, err := cutOff.GetSender(t.Context(), guideTenant, guideDomain)
		return err == nil
	})
	s.startApplications()
	s.sendAs(guideAddress, "one node is cut off")
	sender, err := cutOff.GetSender(t.Context(), "later", "later.example")
	if err != nil || sender.Problem.Code != "tenant_not_found" {
		t.Errorf("node 2 says %+v, %v about a new tenant, want tenant_not_found because it is cut off", sender, err)
	}

	s.mustRun("kill -9 $(cat authd-dev/node-2/pid) $(cat authd-dev/node-3/pid)")
	s.sendAs(guideAddress, "one node is left")
}

func startSendingSession(t *testing.T) *sendingSession {
	t.Helper()
	bin := filepath.Dir(buildAuthd(t))
	installFakePrograms(t, bin)
	s := &sendingSession{tourSession: startTourSession(t, bin)}
	s.verifier = testbed.NewVerifier(t, testbed.Msgauth|testbed.DKIMPy, s.resolver(dns.TypeTXT))
	s.nodes = strings.Split(s.mustRun("echo $AUTHD_ADDR"), ",")
	s.mustRun("cd authd-dev && " + s.findInDoc(apiDocPath, `authd token add --role signer .*`)[0][0] + " --wait")
	s.startApplications()
	return s
}

// startApplications replaces the applications with ones that have not yet seen a node fail.
func (s *sendingSession) startApplications() {
	s.Helper()
	s.apps = nil
	for _, language := range docLanguages {
		s.apps = append(s.apps, startDocApplication(s.T, language, s.nodes, s.token("app.token"), s.token("signer.token")))
	}
}

func (s *sendingSession) token(file string) string {
	return strings.TrimSpace(s.readFile("authd-dev/" + file))
}

// client returns a client of one node.
func (s *sendingSession) client(node, tokenFile string) *api.Client {
	s.Helper()
	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{node}, Token: s.token(tokenFile)})
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { c.Close() })
	return c
}

// findInDoc returns the matches of pattern in a document, of which there must be at least one.
func (s *sendingSession) findInDoc(path, pattern string) [][]string {
	s.Helper()
	page, err := os.ReadFile(path)
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(string(page), -1)
	if len(matches) == 0 {
		s.Fatalf("%s has no match for %s; error: %v", path, pattern, err)
	}
	return matches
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

// checkExampleNamesAreFree checks that the demo has none of the domains that the guides add.
func (s *sendingSession) checkExampleNamesAreFree() {
	s.Helper()
	taken := s.mustRun("authd domain list")
	const added = `(?:domain add |"from": "(?:\w+@)?|\n    \w+,)(?:\w+\.)*(\w+\.example)`
	for _, page := range []string{
		"how-to/application.md", "how-to/customers.md", "how-to/migrate.md", "how-to/other-signers.md",
		"how-to/subdomains.md", "reference/application-api.md", "reference/commands.md",
	} {
		for _, match := range s.findInDoc("../../docs/"+page, added) {
			if strings.Contains(taken, match[1]) {
				s.Errorf("docs/%s adds %s, which authd dev already has", page, match[1])
			}
		}
	}
}

// checkSeededTenants checks that each tenant in the table of docs/how-to/application.md gets its
// action.
func (s *sendingSession) checkSeededTenants() {
	s.Helper()
	for action, want := range map[api.SendAction]string{
		api.ActionSend:     "sent from help@acme.example",
		api.ActionFallback: "sent from via-newcomer@" + demoFallbackDomain,
		api.ActionDefer:    "deferred",
		api.ActionReject:   "rejected",
	} {
		row := s.findInDoc(apiDocPath, "(?m)^\\| `"+string(action)+"` .*\\| `(.+)`, `(.+)` \\|$")[0]
		for _, app := range s.apps {
			got, m := app.sendMail(row[1], "help@"+row[2])
			if got == "sent" {
				got += " from " + m.address("From")
				s.messages = append(s.messages, m)
			}
			if got != want {
				s.Errorf("%s: sendMail(%q, %q) = %q, want %q", app.language, row[1], row[2], got, want)
			}
		}
	}
	s.verify(s.messages)
	s.waitUntil("authd status finds no issues", func() bool {
		return strings.HasPrefix(s.runCommand("authd status"), "No issues found.")
	})
}

// signUp adds the guide's customer with its shell commands. Each application then repeats that
// under another name.
func (s *sendingSession) signUp() {
	s.Helper()
	commands := strings.TrimSpace(fencedCodeBlocks(s.T, apiDocPath, "sh")[0])
	added := s.mustRun("cd authd-dev; AUTHD_ADDR=" + s.nodes[0] + "\n" + commands)
	for _, app := range s.apps {
		name := "Renamed in " + app.language
		if id := app.addCustomer(guideTenant, name, "help@"+guideDomain); !strings.Contains(added, `"id":"`+id+`"`) {
			s.Fatalf("%s: addCustomer = %q, want the ID in:\n%s", app.language, id, added)
		}
		s.waitForCommandOutput("authd tenant list", name)
		tenant := "org_" + app.language
		if id := app.addCustomer(tenant, "New", app.language+".example"); strings.HasPrefix(id, "error") {
			s.Errorf("%s: addCustomer(%q) = %q, want an ID", app.language, tenant, id)
		}
	}
}

// waitForKeys waits until each node gives mail servers an RSA and an Ed25519 key for a From domain,
// with selectors that are not in old. It returns the selectors.
func (s *sendingSession) waitForKeys(domain string, old []string) (selectors []string) {
	s.Helper()
	for _, node := range s.nodes {
		signer := s.client(node, "mail-server.token")
		s.waitUntil(node+" has two new keys for "+domain, func() bool {
			signing, _ := signer.GetSigningKeys(s.Context(), "", domain) // an error has no keys
			selectors = nil
			for _, key := range signing.Selectors {
				if !slices.Contains(old, key.Selector) {
					selectors = append(selectors, key.Selector)
				}
			}
			return len(selectors) == 2
		})
	}
	return selectors
}

// sendAs has each application send one message for the customer, and returns the messages. They
// must come from the given address, with a valid signature for each algorithm of the library.
func (s *sendingSession) sendAs(from, situation string) (sent []relayedMessage) {
	s.Helper()
	for _, app := range s.apps {
		got, m := app.sendMail(guideTenant, guideAddress)
		if got != "sent" || m.address("From") != from {
			s.Fatalf("%s, %s: sendMail = %q from %q, want sent from %s", app.language, situation, got, m.address("From"), from)
		}
		want := map[string]string{"ts": "[rsa-sha256]", "python": "[ed25519-sha256 rsa-sha256]"}[app.language]
		if got := fmt.Sprint(m.signatureTags("a")); got != want {
			s.Errorf("%s, %s: algorithms = %s, want %s", app.language, situation, got, want)
		}
		sent = append(sent, m)
	}
	s.verify(sent)
	s.messages = append(s.messages, sent...)
	return sent
}

// checkOversigning has each application send a message with all the fields that must be oversigned,
// and one without Cc and Reply-To.
func (s *sendingSession) checkOversigning() {
	s.Helper()
	for _, app := range s.apps {
		for _, headers := range []map[string]string{{"Cc": "b@receiver.example", "Reply-To": guideAddress}, {}} {
			got := app.call("sendMail", guideTenant, "Shop", guideAddress, "a@receiver.example", "News", "Hi", headers)
			if got != "sent" {
				s.Fatalf("%s: sendMail with %v = %q, want sent", app.language, headers, got)
			}
			m := <-app.relay.messages
			if err := s.verifier.CheckOversigned(m.text); err != nil {
				s.Errorf("%s: %v\n%s", app.language, err, m.text)
			}
		}
	}
}

func isCustomerHost(host *string) bool {
	return host != nil && strings.HasSuffix(*host, "."+guideDomain)
}

// checkHosts checks the SPF and MX records of the bounce host of each message from the customer's
// address, and the address of the link host.
func (s *sendingSession) checkHosts(spf, mx, linkAddr string) {
	s.Helper()
	check := func(host *string, qtype uint16, want string) {
		s.Helper()
		if !isCustomerHost(host) {
			s.Fatalf("the host for %s is not in the customer's domain", want)
		}
		got, err := s.resolver(qtype)(*host)
		if len(got) != 1 || !slices.Contains(strings.Fields(got[0]), want) {
			s.Errorf("%s %s = %q, %v, want one record with %s", *host, dns.Type(qtype), got, err, want)
		}
	}
	for _, m := range s.messages {
		if m.address("From") == guideAddress {
			_, bounceHost, _ := strings.Cut(m.mailFrom, "@")
			check(&bounceHost, dns.TypeTXT, spf)
			check(&bounceHost, dns.TypeMX, mx)
		}
	}
	sender, err := s.client(s.nodes[0], "app.token").GetSender(s.Context(), guideTenant, guideDomain)
	if err != nil {
		s.Fatal(err)
	}
	check(sender.TrackingDomain, dns.TypeA, linkAddr)
}

// verify checks that each message is signed, and that go-msgauth and dkimpy accept all signatures.
// They must be by the From domain or a subdomain of it.
func (s *sendingSession) verify(messages []relayedMessage) {
	s.Helper()
	for _, m := range messages {
		signers, err := s.verifier.Verify(m.text)
		if err != nil {
			s.Fatalf("verify message: %v\n%s", err, m.text)
		}
		_, from, _ := strings.Cut(m.address("From"), "@")
		for _, signer := range signers {
			if !dns.IsSubDomain(from+".", signer+".") {
				s.Fatalf("signature by %s, want one that aligns with %s:\n%s", signer, from, m.text)
			}
		}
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
