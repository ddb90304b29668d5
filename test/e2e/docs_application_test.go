package e2e

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-smtp"

	"authd/api"
	"authd/test/testnet"
)

// docLanguages are the languages in which the examples have the application.
var docLanguages = []string{"ts", "python"}

// applicationSource returns the code that docs/how-to/application.md offers to copy.
func applicationSource(t *testing.T, language string) string {
	t.Helper()
	file := "../../examples/python/authd.py"
	if language == "ts" {
		file = "../../examples/typescript/authd.ts"
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// sourceWithoutSigning is like [applicationSource], but omits the last part, which users delete if
// their mail servers sign.
func sourceWithoutSigning(t *testing.T, language string) string {
	t.Helper()
	text := applicationSource(t, language)
	heading := regexp.MustCompile(`(?m)^(//|#) Signing in the application$`).FindStringIndex(text)
	if heading == nil {
		t.Fatalf("the %s example has no part for signing", language)
	}
	return text[:heading[0]]
}

// systemPython is the interpreter for which Debian installs dkimpy and httpx.
const systemPython = "/usr/bin/python3"

// A docApplication runs the unmodified [applicationSource] under a driver from testdata/clients.
// The test writes each call as a line of JSON, and the driver writes its result.
//
// The driver disables the timeout of requests to all nodes but hungNode, so that a slow machine
// does not look like an outage.
type docApplication struct {
	t        *testing.T
	language string
	hungNode string // a URL, or ""
	relay    *mailRelay
	in       *json.Encoder
	out      *json.Decoder
}

// startDocApplication starts the application, with a relay of its own.
func startDocApplication(t *testing.T, language string, nodes []string, appToken, signerToken string) *docApplication {
	t.Helper()
	testnet.RequirePrograms(t, "node", filepath.Join(clientGeneratorDir, "installed"),
		"/usr/lib/python3/dist-packages/dkim/__init__.py", "/usr/lib/python3/dist-packages/httpx/__init__.py")
	program, driver := systemPython, "../../testdata/clients/application.py"
	if language == "ts" {
		program, driver = "node", "../../testdata/clients/application.js"
	}
	relay, relayAddr := startMailRelay(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*scriptTimeout)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, program, driver, applicationSource(t, language))
	cmd.Env = append(os.Environ(),
		"AUTHD_NODES="+strings.Join(nodes, ","),
		"AUTHD_APP_TOKEN="+appToken,
		"AUTHD_SIGNER_TOKEN="+signerToken,
		"SMTP_URL=smtp://"+relayAddr,
		"NODE_PATH="+filepath.Join(clientGeneratorDir, "node_modules"))
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills it
	return &docApplication{t: t, language: language, relay: relay, in: json.NewEncoder(in), out: json.NewDecoder(out)}
}

// addCustomer returns the domain's ID, or "error: " and the message of an exception.
func (a *docApplication) addCustomer(tenant, name, typed string) string {
	a.t.Helper()
	return a.call("addCustomer", tenant, name, typed)
}

// sendMail returns "sent", "deferred", "rejected", or "error: " and the message of an exception. If
// the result is "sent", it also returns the message that the relay got.
func (a *docApplication) sendMail(tenant, address string) (string, relayedMessage) {
	a.t.Helper()
	// Each part of this text must be encoded or escaped, which a signature has to survive.
	text := "Grüße  \n.\n" + strings.Repeat("Good news! ", 100) + "\n\n"
	headers := map[string]string{
		"List-Unsubscribe":      "<https://links.shop.example/" + strings.Repeat("u", 100) + ">",
		"List-Unsubscribe-Post": "List-Unsubscribe=One-Click",
		"Feedback-ID":           "news:shop:mailer",
	}
	result := a.call("sendMail", tenant, "Zoë, Sales", address, "somebody@receiver.example", "News – today",
		text, headers)
	select {
	case m := <-a.relay.messages:
		if result != "sent" {
			a.t.Errorf("%s: sendMail = %q, but the relay got:\n%s", a.language, result, m.text)
		}
		for name, want := range headers {
			if got := strings.TrimSpace(m.header.Get(name)); got != want {
				a.t.Errorf("%s: %s = %q, want %q", a.language, name, got, want)
			}
			for _, list := range m.signatureTags("h") {
				fields := strings.Fields(strings.ReplaceAll(strings.ToLower(list), ":", " "))
				if !slices.Contains(fields, strings.ToLower(name)) {
					a.t.Errorf("%s: the signature covers %s, want %s too", a.language, fields, name)
				}
			}
		}
		return result, m
	default:
		if result == "sent" {
			a.t.Fatalf("%s: sendMail = sent, but the relay got nothing", a.language)
		}
		return result, relayedMessage{}
	}
}

func (a *docApplication) call(function string, args ...any) (result string) {
	a.t.Helper()
	err := a.in.Encode(map[string]any{"Function": function, "Args": args, "HungNode": a.hungNode})
	if err == nil {
		err = a.out.Decode(&result)
	}
	if err != nil {
		a.t.Fatalf("%s: %s(%q): %v", a.language, function, args, err)
	}
	return result
}

// A relayedMessage is a message as it arrived over SMTP.
type relayedMessage struct {
	mailFrom string
	header   mail.Header
	text     []byte
}

// address returns the address in a header field, or "" unless it has exactly one.
func (m relayedMessage) address(field string) string {
	if list, _ := m.header.AddressList(field); len(list) == 1 {
		return list[0].Address
	}
	return ""
}

// signatureTags returns the sorted values that a tag has in the signatures of m.
func (m relayedMessage) signatureTags(name string) (values []string) {
	for _, signature := range m.header["Dkim-Signature"] {
		for tag := range strings.SplitSeq(signature, ";") {
			if value, ok := strings.CutPrefix(strings.TrimSpace(tag), name+"="); ok {
				values = append(values, value)
			}
		}
	}
	slices.Sort(values)
	return values
}

// A mailRelay is an SMTP server that accepts all mail.
type mailRelay struct{ messages chan relayedMessage }

func startMailRelay(t *testing.T) (r *mailRelay, addr string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	r = &mailRelay{make(chan relayedMessage, 1)}
	newSession := func(*smtp.Conn) (smtp.Session, error) { return &relaySession{relay: r}, nil }
	go smtp.NewServer(smtp.BackendFunc(newSession)).Serve(listener)
	return r, listener.Addr().String()
}

// A relaySession implements [smtp.Session].
type relaySession struct {
	relay    *mailRelay
	mailFrom string
}

func (s *relaySession) Reset()                               {}
func (s *relaySession) Logout() error                        { return nil }
func (s *relaySession) Rcpt(string, *smtp.RcptOptions) error { return nil }

func (s *relaySession) Mail(from string, _ *smtp.MailOptions) error {
	s.mailFrom = from
	return nil
}

func (s *relaySession) Data(r io.Reader) error {
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	m, err := mail.ReadMessage(bytes.NewReader(text))
	if err == nil {
		s.relay.messages <- relayedMessage{s.mailFrom, m.Header, text}
	}
	return err
}

// A scriptedCluster plays two nodes, at the paths /0 and /1. Each request gets the next reply of a
// script, whichever node it goes to.
type scriptedCluster struct {
	keys map[string]api.SigningKey // by algorithm

	mu      sync.Mutex // guards the fields below
	replies []string
	asked   string // the number of the node, for each request
}

// setScript sets the comma-separated replies, and returns the nodes that were asked since the last
// call.
func (c *scriptedCluster) setScript(replies string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replies = strings.Split(replies, ", ")
	asked := c.asked
	c.asked = ""
	return asked
}

func (c *scriptedCluster) nextReply(node string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked += node
	if len(c.replies) == 0 {
		return "down"
	}
	reply := c.replies[0]
	c.replies = c.replies[1:]
	return reply
}

func (c *scriptedCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close") // so that no HTTP library retries by itself
	kind, argument, _ := strings.Cut(c.nextReply(r.URL.Path[1:2]), " ")
	switch kind {
	case "down":
		panic(http.ErrAbortHandler)
	case "slow":
		time.Sleep(time.Second)
		panic(http.ErrAbortHandler)
	case "truncated":
		w.Header().Set("Content-Length", "100")
		fmt.Fprint(w, "{")
	case "html":
		http.Error(w, "<h1>Bad Gateway</h1>", http.StatusBadGateway)
	case "send", "fallback", "defer", "reject", "unknown":
		w.Header().Set("Cache-Control", "private, max-age=20, stale-if-error=86400")
		age, isOwner := strings.CutSuffix(argument, " owner")
		w.Header().Set("Age", age)
		_ = json.NewEncoder(w).Encode(api.Sender{
			Action:          api.SendAction(kind),
			FallbackAddress: new("via-acme@acme.example"),
			SigningTenant:   new("acme"),
			OwnsDomain:      isOwner,
		})
	case "rsa", "ed25519", "keyless":
		age, _ := strconv.ParseInt(argument, 10, 64)
		doc := api.SigningDocument{
			Selectors: []api.SigningKey{},
			Domain:    "acme.example",
			Lease:     api.Lease{AgeSeconds: age, MaxAgeSeconds: 10_000},
		}
		if key, ok := c.keys[kind]; ok {
			key.Selector, key.Domain = "age"+argument, doc.Domain
			cosigningKey := c.keys["rsa"]
			cosigningKey.Selector, cosigningKey.Domain = "cosigner", "platform.example"
			doc.Selectors = append(doc.Selectors, key, cosigningKey)
		}
		_ = json.NewEncoder(w).Encode(api.VaultSigningReply{Data: doc})
	default: // a status and an error code
		status, _ := strconv.Atoi(kind)
		http.Error(w, fmt.Sprintf(`{"code": %[1]q, "detail": %[1]q, "errors": [%[1]q]}`, argument), status)
	}
}

func newScriptedCluster(t *testing.T) *scriptedCluster {
	t.Helper()
	private, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	rsaKey := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	seed := base64.StdEncoding.EncodeToString(make([]byte, ed25519.SeedSize))
	return &scriptedCluster{keys: map[string]api.SigningKey{
		"rsa":     {Algorithm: "rsa", PrivateKey: api.SecretString(rsaKey)},
		"ed25519": {Algorithm: "ed25519", PrivateKey: api.SecretString(seed)},
	}}
}

// TestDocumentedApplicationChoosesAnswers checks what examples/typescript and examples/python do
// if nodes fail, lag or disagree.
func TestDocumentedApplicationChoosesAnswers(t *testing.T) {
	markLongParallel(t)
	// A number after an action or an algorithm is the answer's age. The application must use up all
	// replies. If it sends, want has the local parts of From and Reply-To, and the selectors.
	steps := []struct{ name, replies, want string }{
		{"at max-age", "send 20, rsa 59", "help [age59 cosigner]"},
		{"fallback", "fallback 0, rsa 0", "via-acme [age0 cosigner]"},
		{"fallback for the domain's owner", "fallback 0 owner, rsa 0", "via-acme help [age0 cosigner]"},
		{"deferral", "defer 0", "deferred"},
		{"rejection", "reject 20", "rejected"},
		{"action of a later release", "unknown 0", "deferred"},
		{"outage", "down, down", "deferred"},
		{"overload", "429, 503", "deferred"},
		{"both nodes refuse", "401, 401", "deferred"},
		{"first node is down", "down, send 0, down, rsa 0", "help [age0 cosigner]"},
		{"first node lacks the tokens", "401, send 0, 403 denied, rsa 0", "help [age0 cosigner]"},
		{"damaged replies", "truncated, send 0, html, rsa 0", "help [age0 cosigner]"},
		{"first node missed a suspension", "send 21, reject 0", "rejected"},
		{"first node missed its end", "reject 21, send 0, rsa 0", "help [age0 cosigner]"},
		{"stale rejection", "reject 21, down", "deferred"},
		{"stale rejection is the newest answer", "send 90, reject 30", "deferred"},
		{"first of two stale answers is newer", "fallback 30, send 90, rsa 60, rsa 90", "via-acme [age60 cosigner]"},
		{"second of two stale answers is newer", "fallback 90, send 30, rsa 90, rsa 60", "help [age60 cosigner]"},
		{"one node, without a quorum", "send 9000, down, rsa 9000, down", "help [age9000 cosigner]"},
		{"first node missed a rotation", "send 0, rsa 60, rsa 0", "help [age0 cosigner]"},
		{"no key yet", "send 0, keyless 0", "deferred"},
		{"first node missed the end of the keys", "send 0, rsa 60, keyless 0", "deferred"},
		{"no node has keys", "send 0, 503, down", "deferred"},
		{"lease has ended", "send 0, rsa 10000, down", "deferred"},
		{"lease ends during the requests", "send 0, rsa 9999, slow", "deferred"},
		{"first node missed the token's revocation", "send 0, rsa 60, 403 token_revoked: ask", "deferred"},
		{"suspension between the requests", "send 0, rsa 60, 404 no_signing_domain: tenant_suspended", "deferred"},
	}
	for _, language := range docLanguages {
		t.Run(language, func(t *testing.T) {
			cluster := newScriptedCluster(t)
			server := httptest.NewServer(cluster)
			t.Cleanup(server.Close)
			app := startDocApplication(t, language, []string{server.URL + "/0", server.URL + "/1"}, "app", "signer")
			check := func(name, replies, want string, call func() string) {
				t.Helper()
				cluster.setScript(replies)
				got := call()
				requests, wantRequests := len(cluster.setScript("")), strings.Count(replies, ",")+1
				if got != want || requests != wantRequests {
					t.Errorf("%s: got %q after %d requests, want %q after %d", name, got, requests, want, wantRequests)
				}
			}
			send := func() string {
				result, m := app.sendMail("acme", "help@acme.example")
				if result != "sent" {
					return result
				}
				addresses := strings.TrimSpace(m.address("From") + " " + m.address("Reply-To"))
				return fmt.Sprint(strings.ReplaceAll(addresses, "@acme.example", ""), " ", m.signatureTags("s"))
			}

			cluster.setScript("down, send 0, rsa 0, send 0, rsa 0")
			send()
			send()
			if asked := cluster.setScript(""); asked != "01111" {
				t.Errorf("two messages asked the nodes %s, want 01111: the failed node only once", asked)
			}
			for _, step := range steps {
				check(step.name, step.replies, step.want, send)
			}
			// nodemailer lacks Ed25519, and the platform's signature alone would fail DMARC.
			want := map[string]string{"ts": "deferred", "python": "help [age0 cosigner]"}[language]
			check("only Ed25519", "send 0, ed25519 0", want, send)

			add := func() string { return app.addCustomer("acme", "Acme", "acme.example") }
			check("sign-up in an outage", "down, 503", "error: no node accepted the request", add)
			check("sign-up is refused", "401, 422 invalid", "error: invalid", add)
			check("ID cannot be used", "409 conflict, 404 not_found", "error: conflict", add)
			check("new name is refused", "409 conflict, 422 invalid", "error: invalid", add)
			check("reply has no body", "204", "", func() string { return app.call("change", "DELETE", "/v1/tenants/a") })
		})
	}
}
