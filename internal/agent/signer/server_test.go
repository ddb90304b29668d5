package signer

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/d--j/go-milter"
	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
	"authd/keys"
	"authd/keys/keystest"
)

// A milterEnv is an agent with a running milter, and the TXT records with which receivers verify
// its signatures.
type milterEnv struct {
	cluster          *agenttest.Cluster
	clock            *agenttest.Clock
	server           *Server
	address          string
	txtRecordsByName map[string][]string

	mailFrom string                      // the envelope sender of the next messages
	macros   map[milter.MacroName]string // which the mail server adds to them
}

const sampleFromDomain = "send.acme.example"

// connect gives env a new server with the settings c, which asks the given nodes.
func (env *milterEnv) connect(t testing.TB, c Settings, client api.ClientConfig) {
	t.Helper()
	nodes, err := failover.New(client, failover.Options{Timeout: agenttest.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nodes.Close)
	store, err := keystore.Open(nodes, keystore.Options{Now: env.clock.Now, Timeout: agenttest.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Close)
	if env.server, err = New(c, store, nodes, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
}

func startMilter(t testing.TB, configure func(*validatingMilterListener)) *milterEnv {
	t.Helper()
	env := newMilterEnv(t)
	env.connect(t, Settings{TrustedNetworks: []string{"192.0.2.0/24"}}, env.cluster.ClientConfig())
	env.serve(t, configure)
	return env
}

// serve starts the milter. If configure is not nil, it may change the listener.
func (env *milterEnv) serve(t testing.TB, configure func(*validatingMilterListener)) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	env.address = listener.Addr().String()
	limited := env.server.wrapListener(listener).(*validatingMilterListener)
	if configure != nil {
		configure(limited)
	}
	server := env.server.milter
	serveErr := make(chan error, 1)
	go func() { serveErr <- server.Serve(limited) }()
	t.Cleanup(func() {
		stop, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = server.Shutdown(stop) // some tests leave connections open
		<-serveErr
	})
}

// newMilterEnv returns a cluster with customers, for a milter that has yet to start.
func newMilterEnv(t testing.TB) *milterEnv {
	env := &milterEnv{
		cluster:          agenttest.NewCluster(),
		clock:            agenttest.NewClock(),
		txtRecordsByName: map[string][]string{},
		mailFrom:         "bounces@" + sampleFromDomain,
	}
	env.cluster.NoKeyReasons["other.example"] = api.CodeNoSigningDomain +
		": no registered domain can sign for this From domain"
	env.cluster.NoKeyReasons["suspended.example"] = api.SuspendedDetailPrefix +
		": the tenant that owns this domain is suspended"
	env.cluster.SigningDocsByDomain["new.example"] = api.SigningDocument{Domain: "new.example",
		Selectors: []api.SigningKey{}, NoKeyReason: "the records are missing"}
	env.cluster.SigningDocsByDomain["imported.example"] = api.SigningDocument{
		Selectors:       []api.SigningKey{},
		Domain:          "imported.example",
		UsesImportedKey: true,
	}
	env.addCustomer(t, sampleFromDomain, keystest.Pair(0))
	return env
}

// addCustomer makes the domain from sign with the given keys, and publishes their records.
func (env *milterEnv) addCustomer(t testing.TB, from string, pairs ...*keys.Pair) {
	t.Helper()
	s := api.SigningDocument{Domain: from, ReturnPathDomain: "bounce." + from}
	for i, p := range pairs {
		k := api.SigningKey{
			Selector:   fmt.Sprintf("s%d", i),
			Domain:     from,
			PrivateKey: api.SecretString(p.PKCS8()),
			Algorithm:  "rsa",
		}
		k.Fingerprint = "key-" + k.Selector
		if p.Algorithm() == keys.Ed25519 {
			k.PrivateKey = api.SecretString(p.SeedBase64())
			k.Algorithm = "ed25519"
			_, k.PublicKey, _ = strings.Cut(p.Payload(), "p=")
		}
		if i == 2 {
			// The third key is the platform's additional signature (cosigning_domain).
			k.Domain = "platform.example"
		}
		env.txtRecordsByName[k.Selector+"._domainkey."+k.Domain] = []string{p.Payload()}
		s.Selectors = append(s.Selectors, k)
	}
	env.cluster.Lock()
	defer env.cluster.Unlock()
	env.cluster.SigningDocsByDomain[from] = s
}

// newClient returns a client of the milter, as a mail server has one.
func (env *milterEnv) newClient(options ...milter.Option) *milter.Client {
	defaults := []milter.Option{
		milter.WithDialer(new(net.Dialer)),
		milter.WithReadTimeout(agenttest.Timeout),
		milter.WithWriteTimeout(agenttest.Timeout),
	}
	return milter.NewClient("tcp", env.address, append(defaults, options...)...)
}

// An smtpClient describes the connection on which a message reaches the mail server.
type smtpClient struct {
	host, address, login, serverAddress string
	family                              milter.ProtoFamily
}

var localClient = smtpClient{"localhost", "127.0.0.1", "", "", milter.FamilyInet}

// A headerField is a header field as the mail server passes it to the milter, with or without the
// space after the colon.
type headerField struct{ name, value string }

// passThroughMilter passes a message to the milter as a mail server would. It returns either the
// message with any added signatures, or the SMTP reply that rejects it.
func (env *milterEnv) passThroughMilter(t testing.TB, from smtpClient,
	header []headerField, body string) (message string, reply string) {
	t.Helper()
	macros := milter.NewMacroBag()
	if from.login != "" {
		macros.Set(milter.MacroAuthAuthen, from.login)
	}
	for name, value := range env.macros {
		macros.Set(name, value)
	}
	macros.Set(milter.MacroIfAddr, from.serverAddress)
	s, err := env.newClient().Session(macros)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	defer env.server.store.Flush() // the agent stores a node's reply only after it has answered
	return env.deliverInSession(t, s, from, header, body)
}

func (env *milterEnv) deliverInSession(t testing.TB, s *milter.ClientSession,
	from smtpClient, header []headerField, body string) (message, reply string) {
	t.Helper()
	var text strings.Builder
	steps := []func() (*milter.Action, error){
		func() (*milter.Action, error) { return s.Conn(from.host, from.family, 1234, from.address) },
		func() (*milter.Action, error) { return s.Helo("client") },
		func() (*milter.Action, error) { return s.Mail(env.mailFrom, "") },
		func() (*milter.Action, error) { return s.Rcpt("someone@receiver.example", "") },
		s.DataStart,
	}
	for _, f := range header {
		text.WriteString(f.name + ":" + f.value + "\r\n")
		steps = append(steps, func() (*milter.Action, error) { return s.HeaderField(f.name, f.value, nil) })
	}
	text.WriteString("\r\n" + body)
	steps = append(steps, s.HeaderEnd, func() (*milter.Action, error) { return s.BodyChunk(nil) })
	for _, step := range steps {
		action, err := step()
		switch {
		case err != nil:
			t.Fatal(err)
		case action.StopProcessing():
			return "", action.SMTPReply
		case action.Type == milter.ActionAccept:
			return text.String(), ""
		}
	}
	changes, action, err := s.BodyReadFrom(strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if action.StopProcessing() {
		return "", action.SMTPReply
	}
	message = text.String()
	for _, c := range changes {
		if c.Type != milter.ActionInsertHeader || c.HeaderIndex != 0 {
			t.Errorf("milter requested the change %s, want a header field inserted at index 0", c)
		}
		message = c.HeaderName + ": " + strings.ReplaceAll(c.HeaderValue, "\n", "\r\n") + "\r\n" + message
	}
	return message, ""
}

// verify checks the message's signatures as a receiver would, and returns the sorted signing
// domains.
func (env *milterEnv) verify(message string) (signers []string, err error) {
	verifications, err := dkim.VerifyWithOptions(strings.NewReader(message),
		&dkim.VerifyOptions{LookupTXT: func(name string) ([]string, error) { return env.txtRecordsByName[name], nil }})
	for _, v := range verifications {
		if v.Err != nil {
			return nil, v.Err
		}
		signers = append(signers, v.Domain)
	}
	slices.Sort(signers)
	return signers, err
}

func typicalHeader(from string) []headerField {
	return []headerField{
		{"From", " Shop <news@" + from + ">"},
		{"To", " someone@receiver.example"},
		{"Subject", " Your order"},
		{"X-Other", " 1"},
	}
}

func TestMilterSignaturesVerify(t *testing.T) {
	env := startMilter(t, nil)
	ed, err := keystest.NewSource().TakePair(t.Context(), keys.Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	env.addCustomer(t, "all.example", keystest.Pair(1), ed, keystest.Pair(2))
	env.addCustomer(t, "xn--bcher-kva.example", keystest.Pair(3))
	long := strings.Repeat("Thank you.\r\n", 10_000)
	for name, tt := range map[string]struct {
		header []headerField
		body   string
		want   string // the domains that sign
	}{
		"usual": {typicalHeader(sampleFromDomain), "Thank you.\r\n", sampleFromDomain},
		"1,000 recipients, and much that is not signed": {append(typicalHeader(sampleFromDomain),
			headerField{"Cc", strings.Repeat(" Jane Doe <jane.doe@sales.receiver.example>,\r\n", 999) + " a@b.test"},
			headerField{"X-Long", strings.Repeat("x", 60_000)}, headerField{"X-Long", strings.Repeat("x", 60_000)},
		), strings.Repeat(" \r\n", 10_000) + "x\r\n", sampleFromDomain},
		"no body":           {typicalHeader(sampleFromDomain), "", sampleFromDomain},
		"long":              {typicalHeader(sampleFromDomain), strings.Repeat(long, 20), sampleFromDomain},
		"several keys":      {typicalHeader("all.example"), long, "all.example all.example platform.example"},
		"Unix line endings": {typicalHeader(sampleFromDomain), "Thank\nyou.\n\n\n", sampleFromDomain},
		"blank lines and spaces": {typicalHeader(sampleFromDomain),
			"\r\n \r\nThank  you. \t\r\n\t\r\n\r\n", sampleFromDomain},
		"no space after the colon": {[]headerField{
			{"From", "news@" + sampleFromDomain},
			{"subject", "Your  order "},
			{"To", ""},
		}, "x\r\n", sampleFromDomain},
		"folded": {[]headerField{
			{"From", " Shop\n <news@" + sampleFromDomain + ">"},
			{"Subject", "\r\n\tYour\r\n  order"},
		}, "x\r\n", sampleFromDomain},
		"8 bits": {[]headerField{
			{"From", " Gesch\xe4ft <news@" + sampleFromDomain + ">"},
			{"Subject", " Für \xfc\x80"},
		}, "\xe4\r\n", sampleFromDomain},
		"another character set": {[]headerField{{"From", " =?gb2312?B?yczX?= <news@" + sampleFromDomain + ">"}},
			"x\r\n", sampleFromDomain},
		"a comment": {[]headerField{{"From", " news@" + sampleFromDomain + " (Cron Daemon)"}},
			"x\r\n", sampleFromDomain},
		"international": {[]headerField{{"From", " news@Bücher.example"}},
			"x\r\n", "xn--bcher-kva.example"},
		"two addresses in one domain": {[]headerField{{"From", " a@" + sampleFromDomain + ", B <b@Send.Acme.example>"}},
			"x\r\n", sampleFromDomain},
		"a name without quotes": {[]headerField{{"From", " Acme, Inc. [Shop] <news@" + sampleFromDomain + ">"}},
			"x\r\n", sampleFromDomain},
		"an address as the name": {[]headerField{
			{"From", " (news@" + sampleFromDomain + ") news@" + sampleFromDomain + " <news@" + sampleFromDomain + ">"},
		}, "x\r\n", sampleFromDomain},
		"an address in Q encoding": {[]headerField{
			{"From", " =?UTF-8?Q?news@" + sampleFromDomain + "?= <news@" + sampleFromDomain + ">"},
		}, "x\r\n", sampleFromDomain},
		"a line end in the name": {[]headerField{
			{"From", " =?UTF-8?Q?=0D=0AFrom=3A_x=40other.example?= <news@" + sampleFromDomain + ">"},
		}, "x\r\n", sampleFromDomain},
		"a group": {[]headerField{
			{"From", " Team: a@" + sampleFromDomain + ", b@" + sampleFromDomain + ";"},
		}, "x\r\n", sampleFromDomain},
		"repeated fields": {append(typicalHeader(sampleFromDomain),
			headerField{"To", " b@receiver.example"}, headerField{"Subject", " x"}), "x\r\n", sampleFromDomain},
	} {
		message, reply := env.passThroughMilter(t, localClient, tt.header, tt.body)
		signers, err := env.verify(message)
		if reply != "" || err != nil {
			t.Errorf("%s: reply %q, error %v; want neither", name, reply, err)
		}
		if got := strings.Join(signers, " "); got != tt.want {
			t.Errorf("%s: signers = %q, want %q", name, got, tt.want)
		}
	}
	if got := env.server.Stats().Signed; got != 20 {
		t.Errorf("Stats().Signed = %d, want 20", got)
	}
}

func TestMilterCountsUnverifiableMessages(t *testing.T) {
	const broken = "broken.example"
	env := startMilter(t, nil)
	env.addCustomer(t, broken, keystest.Pair(0), keystest.Pair(1))
	env.cluster.Lock()
	doc := env.cluster.SigningDocsByDomain[broken]
	doc.Unverifiable = true
	env.cluster.SigningDocsByDomain[broken] = doc
	env.cluster.Unlock()
	for _, from := range []string{broken, sampleFromDomain, broken} {
		message, reply := env.passThroughMilter(t, localClient, typicalHeader(from), "x\r\n")
		if signers, err := env.verify(message); reply != "" || err != nil || len(signers) == 0 {
			t.Errorf("%s: reply %q, signers %q, error %v; want a signed message", from, reply, signers, err)
		}
	}
	if got := env.server.Stats().Unverifiable; got != 2 {
		t.Errorf("Stats().Unverifiable = %d, want 2", got)
	}
}

func TestMilterSignsOnlyForTrustedClients(t *testing.T) {
	env := startMilter(t, nil)
	var log bytes.Buffer
	env.server.logger = slog.New(slog.NewTextHandler(&log, nil))
	env.server.trustedLogins = []string{"billing"}
	env.cluster.SigningDocsByDomain["shop/"+sampleFromDomain] = env.cluster.SigningDocsByDomain[sampleFromDomain]
	env.cluster.Alignments = map[agenttest.Sender]api.AlignmentResult{
		{"shop", sampleFromDomain, sampleFromDomain}: api.AlignmentOwnDomain,
	}
	for name, tt := range map[string]struct {
		from   smtpClient
		signed bool
	}{
		"this machine":       {localClient, true},
		"this machine, IPv6": {smtpClient{"localhost", "::1", "", "", milter.FamilyInet6}, true},
		"the mail server's own address": {smtpClient{"mx.example",
			"203.0.113.9", "", "203.0.113.9", milter.FamilyInet}, true},
		"local program without a connection": {smtpClient{"localhost", "", "", "", milter.FamilyUnknown}, true},
		"configured network": {smtpClient{"app.example",
			"192.0.2.7", "", "203.0.113.9", milter.FamilyInet}, true},
		"owning tenant's login": {smtpClient{"unknown",
			"198.51.100.1", "shop", "203.0.113.9", milter.FamilyInet}, true},
		"another tenant": {smtpClient{"unknown",
			"198.51.100.1", "thief", "203.0.113.9", milter.FamilyInet}, false},
		"another tenant from localhost": {smtpClient{"localhost",
			"127.0.0.1", "thief", "", milter.FamilyInet}, false},
		"login that is not a tenant ID": {smtpClient{"unknown",
			"198.51.100.1", "../shop", "203.0.113.9", milter.FamilyInet}, false},
		"an application's login": {smtpClient{"unknown",
			"198.51.100.1", "billing", "203.0.113.9", milter.FamilyInet}, true},
		"untrusted client": {smtpClient{"mx.stranger.example",
			"198.51.100.1", "", "203.0.113.9", milter.FamilyInet}, false},
		"untrusted client named localhost": {smtpClient{"localhost",
			"198.51.100.1", "", "", milter.FamilyInet}, false},
		"disconnected client": {smtpClient{"unknown", "", "", "", milter.FamilyUnknown}, false},
	} {
		message, reply := env.passThroughMilter(t, tt.from, typicalHeader(sampleFromDomain), "x\r\n")
		rejected := !tt.signed && tt.from.login != ""
		signers, err := env.verify(message)
		if strings.HasPrefix(reply, "550") != rejected {
			t.Errorf("%s: reply = %q, want rejected = %t", name, reply, rejected)
		}
		if reply == "" && err != nil {
			t.Errorf("%s: the accepted message does not verify: %v", name, err)
		}
		if (len(signers) > 0) != tt.signed {
			t.Errorf("%s: signers = %v, want signed = %t", name, signers, tt.signed)
		}
		if logged := strings.Contains(log.String(), "mail is rejected"); logged != rejected {
			t.Errorf("%s: log = %q, want rejection logged = %t", name, &log, rejected)
		}
		log.Reset()
	}
	env.server.trustedLogins = []string{"*"}
	if message, _ := env.passThroughMilter(t, smtpClient{"unknown", "198.51.100.1", "ada", "", milter.FamilyInet},
		typicalHeader(sampleFromDomain), "x\r\n"); !strings.Contains(message, "DKIM-Signature") {
		t.Error("with logins = [\"*\"], the message is unsigned, want a signature")
	}
}

func TestMilterRefusesUnsignableMail(t *testing.T) {
	env := startMilter(t, nil)
	for name, tt := range map[string]struct {
		header []headerField
		body   string
		want   string // prefix of the SMTP reply
	}{
		"unknown domain": {typicalHeader("other.example"), "x\r\n", "451 4.7.0 authd cannot sign"},
		"not ready":      {typicalHeader("new.example"), "x\r\n", "451 4.7.0 new.example cannot send now: the records are missing"},
		"imported key": {typicalHeader("imported.example"),
			"x\r\n", "451 4.7.0 This server may not use the imported DKIM key"},
		"suspended": {typicalHeader("suspended.example"),
			"x\r\n", "550 5.7.1 suspended.example may not send"},
		"no From:": {typicalHeader(sampleFromDomain)[1:],
			"x\r\n", "550 5.6.0 The message must have one From: field"},
		"two From:": {append(typicalHeader(sampleFromDomain), typicalHeader(sampleFromDomain)...),
			"x\r\n", "550 5.6.0 The message must have one From: field"},
		"no address": {[]headerField{{"From", " Shop"}},
			"x\r\n", "550 5.6.0 The message must have one From: field"},
		"an address in the name": {[]headerField{{"From", " news@" + sampleFromDomain + " <news@other.example>"}},
			"x\r\n", "550 5.6.0 The addresses in From: must be in the same domain"},
		"the same without a space": {[]headerField{
			{"From", " Acme,news@" + sampleFromDomain + "<news@other.example>"},
		}, "x\r\n", "550 5.6.0 The addresses in From: must be in the same domain"},
		"text after the address": {[]headerField{
			{"From", " a, b <news@other.example> <news@" + sampleFromDomain + ">"},
		}, "x\r\n", "550 5.6.0 The message must have one From: field"},
		"a long domain": {[]headerField{{"From", " a@" + strings.Repeat("x", 300)}},
			"x\r\n", "550 5.6.0 The message must have one From: field"},
		"a long From:": {[]headerField{{"From", strings.Repeat(" a", 2100) + " <a@" + sampleFromDomain + ">"}},
			"x\r\n", "550 5.6.0 From: is longer than 4096 bytes"},
		"padding": {append(typicalHeader(sampleFromDomain), headerField{"Cc", strings.Repeat("\u00a0", 129)}),
			"x\r\n", "550 5.6.0 Cc: begins or ends with more than 256 bytes of white space"},
		"an empty group": {[]headerField{{"From", " Team:;"}},
			"x\r\n", "550 5.6.0 The message must have one From: field"},
		"an unquoted name, as Postfix rewrites it": {[]headerField{
			{"From", ` Acme@mta.example, "Inc." <news@` + sampleFromDomain + ">"},
		}, "x\r\n", "550 5.6.0 The addresses in From: must be in the same domain. Quote a name"},
		"two domains": {[]headerField{{"From", " a@" + sampleFromDomain + ", b@other.example"}},
			"x\r\n", "550 5.6.0 The addresses in From: must be in the same domain"},
		"a long header": {append(typicalHeader(sampleFromDomain),
			slices.Repeat([]headerField{{"Cc", strings.Repeat("a@b.test,\r\n ", 3000)}}, 3)...),
			"x\r\n", "550 5.6.0 The message header is too long"},
		"the same field too often": {append(typicalHeader(sampleFromDomain),
			slices.Repeat([]headerField{{"References", " x"}}, 100)...), "x\r\n", "550 5.6.0 The message repeats"},
		"text after many blank lines": {typicalHeader(sampleFromDomain),
			strings.Repeat("\r\n", maxBlankLines+1) + "x\r\n", "550 5.6.0 The message has too many blank lines"},
		"nothing but blank lines": {typicalHeader(sampleFromDomain),
			strings.Repeat("\r\n", maxBlankLines+1), "550 5.6.0 The message has too many blank lines"},
	} {
		if _, reply := env.passThroughMilter(t, localClient, tt.header, tt.body); !strings.HasPrefix(reply, tt.want) {
			t.Errorf("%s: reply = %q, want %q", name, reply, tt.want)
		}
	}
	stranger := smtpClient{host: "mx.stranger.example", address: "198.51.100.1", family: milter.FamilyInet}
	env.passThroughMilter(t, stranger, typicalHeader(sampleFromDomain), "x\r\n")
	if got := env.server.Stats().UnknownDomain; got != 1 {
		t.Errorf("Stats().UnknownDomain = %d, want 1", got)
	}
	if got := env.server.Stats().UntrustedClient; got != 1 {
		t.Errorf("Stats().UntrustedClient = %d, want 1", got)
	}
	env.cluster.SetDown(true, "one", "two")
	if _, reply := env.passThroughMilter(t, localClient, typicalHeader("unused.example"),
		"x\r\n"); !strings.HasPrefix(reply, "451 4.7.0 The DKIM key of unused.example is not available now. Try again later.") {
		t.Errorf("reply while no node is reachable = %q, want 451 4.7.0", reply)
	}
	if got := env.server.Stats().Unavailable; got != 1 {
		t.Errorf("Stats().Unavailable = %d, want 1", got)
	}
}

// An attacker who has a signed message must not be able to change what its reader sees.
func TestAddedHeaderFieldBreaksSignature(t *testing.T) {
	env := startMilter(t, nil)
	header := append(typicalHeader(sampleFromDomain), headerField{"List-Unsubscribe", " <https://x.example>"},
		headerField{"CFBL-Address", " fbl@x.example; report=arf"}, headerField{"CFBL-Feedback-ID", " 111:222"})
	message, reply := env.passThroughMilter(t, localClient, header, "x\r\n")
	if signers, err := env.verify(message); len(signers) != 1 || err != nil {
		t.Fatalf("signers %v, error %v, reply %q; want one valid signature", signers, err, reply)
	}
	for _, name := range []string{"From", "Subject", "To", "Cc", "Reply-To",
		"Content-Type", "List-Unsubscribe", "CFBL-Address", "CFBL-Feedback-ID"} {
		if _, err := env.verify(name + ": x\r\n" + message); err == nil {
			t.Errorf("the signature is still valid after adding a %s field, want it to fail", name)
		}
	}
	signers, err := env.verify("List-Id: <list.example>\r\nReceived: x\r\n" + message)
	if len(signers) != 1 || err != nil {
		t.Errorf("verify() after a mailing list added fields = %v, want one valid signature", err)
	}
}

// Even if a message has every signed field, the h= tag must fit on a line that no mail server
// breaks.
func TestSignedFieldListFitsOneLine(t *testing.T) {
	h := &mailHeader{fieldCountByName: map[string]int{}}
	for _, name := range signedFields {
		h.add(name, " x")
	}
	if n := len(strings.Join(h.signedFieldNames(), ":")); n > maxSignedFieldListBytes {
		t.Errorf("h= tag has %d bytes, want at most %d", n, maxSignedFieldListBytes)
	}
}

// One connection carries several messages, some of which are aborted. Protocol version 2 stands for
// old mail servers, which support fewer options.
func TestMilterHandlesAbortedMessagesOnOneConnection(t *testing.T) {
	env := startMilter(t, nil)
	for _, version := range []uint32{2, 6} {
		s, err := env.newClient(milter.WithMaximumVersion(version), milter.WithProtocols(0)).Session(nil)
		if err != nil {
			t.Fatal(err)
		}
		env.beginSession(t, s)
		for range 2 {
			if _, err := s.HeaderField("From", " news@"+sampleFromDomain, nil); err != nil {
				t.Fatal(err)
			}
			if _, err := s.HeaderEnd(); err != nil {
				t.Fatal(err)
			}
			if err := s.Abort(nil); err != nil {
				t.Fatal(err)
			}
			env.sendEnvelope(t, s)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	env.checkStillSigns(t)
}

func (env *milterEnv) beginSession(t *testing.T, s *milter.ClientSession) {
	t.Helper()
	if _, err := s.Conn("localhost", milter.FamilyInet, 1, "127.0.0.1"); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Helo("client"); err != nil {
		t.Fatal(err)
	}
	env.sendEnvelope(t, s)
}

func (env *milterEnv) sendEnvelope(t *testing.T, s *milter.ClientSession) {
	t.Helper()
	if _, err := s.Mail("a@"+sampleFromDomain, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Rcpt("b@receiver.example", ""); err != nil {
		t.Fatal(err)
	}
	if _, err := s.DataStart(); err != nil {
		t.Fatal(err)
	}
}

// checkStillSigns fails the test unless the agent signs a typical message.
func (env *milterEnv) checkStillSigns(t testing.TB) {
	t.Helper()
	message, reply := env.passThroughMilter(t, localClient, typicalHeader(sampleFromDomain), "x\r\n")
	if signers, err := env.verify(message); len(signers) != 1 || err != nil {
		t.Errorf("signers %v, error %v, reply %q; want one valid signature", signers, err, reply)
	}
}

// The milter library would panic on some of these packets, and wait forever on others.
func TestMilterSurvivesMalformedPackets(t *testing.T) {
	env := startMilter(t, func(p *validatingMilterListener) {
		p.midMessageTimeout, p.idleTimeout = 5*time.Second, 5*time.Second
	})
	hello := "\x00\x00\x00\x0dO\x00\x00\x00\x06\x00\x00\x01\xff\x00\x1f\xff\xff"
	conns := map[string]net.Conn{} // all wait for the timeout together
	for name, sent := range map[string]string{
		"nothing":              "",
		"another protocol":     "GET / HTTP/1.1\r\n\r\n",
		"an empty packet":      hello + "\x00\x00\x00\x00",
		"a large packet":       hello + "\x1f\xff\xff\xffB",
		"no host":              hello + "\x00\x00\x00\x02Cx",
		"no family":            hello + "\x00\x00\x00\x03Cx\x00",
		"no sender":            hello + "\x00\x00\x00\x02Mx",
		"no recipient":         hello + "\x00\x00\x00\x02Rx",
		"a long command":       hello + "\x00\x00\x40\x00M" + strings.Repeat("x", 1<<14),
		"half a packet":        hello + "\x00\x00\x00\x09Cloc",
		"a body without mail":  hello + "\x00\x00\x00\x02Bx\x00\x00\x00\x01E",
		"silence after hello":  hello,
		"headers without mail": hello + strings.Repeat("\x00\x00\x00\x05La\x00b\x00", 1000),
	} {
		c, err := net.Dial("tcp", env.address)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(c, sent); err != nil {
			t.Errorf("%s: writing to the milter: %v", name, err)
		}
		conns[name] = c
	}
	for name, c := range conns {
		if err := c.SetReadDeadline(time.Now().Add(agenttest.Timeout)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, c); os.IsTimeout(err) {
			t.Errorf("%s: the agent kept the connection open, want it closed", name)
		}
		c.Close()
	}
	env.checkStillSigns(t)
}

func TestMilterLimitsConnections(t *testing.T) {
	env := startMilter(t, nil)
	conns := make([]net.Conn, maxMilterConns)
	for i := range conns {
		c, err := net.Dial("tcp", env.address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns[i] = c
	}
	client := env.newClient(milter.WithReadTimeout(100 * time.Millisecond))
	if s, err := client.Session(nil); err == nil {
		s.Close()
		t.Errorf("the agent served more than %d connections", maxMilterConns)
	}
	for _, c := range conns[:2] {
		c.Close()
	}
	env.checkStillSigns(t)
}

// The milter protocol cannot identify the sending tenant.
func TestMilterRejectsTokenThatRequiresTenant(t *testing.T) {
	env := startMilter(t, nil)
	if err := env.server.CheckTokenNeedsNoTenant(t.Context()); err != nil {
		t.Errorf("CheckTokenNeedsNoTenant() = %v, want nil", err)
	}
	env.cluster.RejectToken = true
	env.cluster.TokenRejectionText = api.CodeSendingTenantRequired +
		": the request does not identify the sending tenant"
	err := env.server.CheckTokenNeedsNoTenant(t.Context())
	if err == nil || !strings.Contains(err.Error(), "--enforces-from") {
		t.Errorf("CheckTokenNeedsNoTenant() with a token that requires a tenant = %v, want an error that mentions --enforces-from", err)
	}
}
