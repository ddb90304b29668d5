package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/d--j/go-milter"
	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone/zonetest"
)

// milterLab is an agent that signs mail, and the DNS in which receivers find its keys.
type milterLab struct {
	*started
	filter  *mailFilter
	address string
	records map[string][]string

	mailFrom string // the envelope sender of the next messages
}

func startMilter(t testing.TB, change func(*packetListener)) *milterLab {
	t.Helper()
	s := start(t, newCluster(), nil)
	l := &milterLab{started: s, filter: &mailFilter{documents: s.documents, logger: slog.New(slog.DiscardHandler)}, records: map[string][]string{}}
	l.filter.networks = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	l.mailFrom = "bounces@" + acme
	s.mail = l.filter
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.address = listener.Addr().String()
	limited := l.filter.limit(listener).(*packetListener)
	if change != nil {
		change(limited)
	}
	server, ended := l.filter.server(), make(chan error, 1)
	go func() { ended <- server.Serve(limited) }()
	t.Cleanup(func() {
		stop, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = server.Shutdown(stop) // some tests leave connections open
		<-ended
	})
	l.cluster.says["other.example"] = api.CodeNoSigner + ": no domain here signs for this name"
	l.cluster.says["suspended.example"] = api.SuspendedDetailPrefix + ": the tenant that has this name may not send now"
	l.cluster.signing["new.example"] = api.SigningDocument{Domain: "new.example", Selectors: []api.SigningKey{}}
	l.cluster.signing["imported.example"] = api.SigningDocument{Selectors: []api.SigningKey{}, Domain: "imported.example", Imported: true}
	l.customer(t, acme, keystest.Pair(0))
	return l
}

// customer lets a domain sign with some keys.
func (l *milterLab) customer(t testing.TB, from string, pairs ...*keys.Pair) {
	t.Helper()
	s := api.SigningDocument{Domain: from}
	for i, p := range pairs {
		k := api.SigningKey{Selector: fmt.Sprintf("s%d", i), Domain: from, Key: api.SecretString(p.PKCS8()), Algorithm: "rsa"}
		if p.Algorithm() == keys.Ed25519 {
			k.Key, k.Algorithm = api.SecretString(p.SeedBase64()), "ed25519"
		}
		if i == 2 { // also_signs
			k.Domain = "platform.example"
		}
		l.records[k.Selector+"._domainkey."+k.Domain] = []string{p.Payload()}
		s.Selectors = append(s.Selectors, k)
	}
	l.cluster.mu.Lock()
	defer l.cluster.mu.Unlock()
	l.cluster.signing[from] = s
}

// client is where a message comes from.
type client struct {
	host, address, login, own string
	family                    milter.ProtoFamily
}

var local = client{"localhost", "127.0.0.1", "", "", milter.FamilyInet}

// field is a header field as the mail server gives it: with or without the space after the colon.
type field struct{ name, value string }

// deliver gives a message to the milter, and what the mail server makes of it: the message with its signatures, or the reply.
func (l *milterLab) deliver(t testing.TB, from client, header []field, body string) (message string, reply string) {
	t.Helper()
	macros := milter.NewMacroBag()
	if from.login != "" {
		macros.Set(milter.MacroAuthAuthen, from.login)
	}
	macros.Set(milter.MacroIfAddr, from.own)
	s, err := milter.NewClient("tcp", l.address).Session(macros)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	return l.give(t, s, from, header, body)
}

func (l *milterLab) give(t testing.TB, s *milter.ClientSession, from client, header []field, body string) (message, reply string) {
	t.Helper()
	var text strings.Builder
	steps := []func() (*milter.Action, error){
		func() (*milter.Action, error) { return s.Conn(from.host, from.family, 1234, from.address) },
		func() (*milter.Action, error) { return s.Helo("client") },
		func() (*milter.Action, error) { return s.Mail(l.mailFrom, "") },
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
		done, err := step()
		switch {
		case err != nil:
			t.Fatal(err)
		case done.StopProcessing():
			return "", done.SMTPReply
		case done.Type == milter.ActionAccept:
			return text.String(), ""
		}
	}
	changes, done, err := s.BodyReadFrom(strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if done.StopProcessing() {
		return "", done.SMTPReply
	}
	message = text.String()
	for _, c := range changes {
		if c.Type != milter.ActionInsertHeader || c.HeaderIndex != 0 {
			t.Errorf("the milter wants %s", c)
		}
		message = c.HeaderName + ": " + strings.ReplaceAll(c.HeaderValue, "\n", "\r\n") + "\r\n" + message
	}
	return message, ""
}

// verify says which keys a message is signed with, or why a receiver does not accept it.
func (l *milterLab) verify(message string) (signers []string, err error) {
	all, err := dkim.VerifyWithOptions(strings.NewReader(message), &dkim.VerifyOptions{LookupTXT: func(name string) ([]string, error) { return l.records[name], nil }})
	for _, v := range all {
		if v.Err != nil {
			return nil, v.Err
		}
		signers = append(signers, v.Domain)
	}
	slices.Sort(signers)
	return signers, err
}

func header(from string) []field {
	return []field{{"From", " Shop <news@" + from + ">"}, {"To", " someone@receiver.example"}, {"Subject", " Your order"}, {"X-Other", " 1"}}
}

func TestMailIsSignedAsItArrives(t *testing.T) {
	l := startMilter(t, nil)
	ed, err := keystest.NewSource().TakePair(t.Context(), keys.Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	l.customer(t, "all.example", keystest.Pair(1), ed, keystest.Pair(2))
	l.customer(t, "xn--bcher-kva.example", keystest.Pair(3))
	long := strings.Repeat("Thank you. ", 10_000) + "\r\n"
	for name, c := range map[string]struct {
		header []field
		body   string
		want   string // the domains that sign
	}{
		"usual":                     {header(acme), "Thank you.\r\n", acme},
		"no body":                   {header(acme), "", acme},
		"long":                      {header(acme), strings.Repeat(long, 20), acme},
		"several keys":              {header("all.example"), long, "all.example all.example platform.example"},
		"line ends of Unix":         {header(acme), "Thank\nyou.\n\n\n", acme},
		"blank lines and spaces":    {header(acme), "\r\n \r\nThank  you. \t\r\n\t\r\n\r\n", acme},
		"no space after the colon":  {[]field{{"From", "news@" + acme}, {"subject", "Your  order "}, {"To", ""}}, "x\r\n", acme},
		"folded":                    {[]field{{"From", " Shop\n <news@" + acme + ">"}, {"Subject", "\r\n\tYour\r\n  order"}}, "x\r\n", acme},
		"8 bits":                    {[]field{{"From", " Gesch\xe4ft <news@" + acme + ">"}, {"Subject", " Für \xfc\x80"}}, "\xe4\r\n", acme},
		"another character set":     {[]field{{"From", " =?gb2312?B?yczX?= <news@" + acme + ">"}}, "x\r\n", acme},
		"a comment":                 {[]field{{"From", " news@" + acme + " (Cron Daemon)"}}, "x\r\n", acme},
		"international":             {[]field{{"From", " news@Bücher.example"}}, "x\r\n", "xn--bcher-kva.example"},
		"two people of one company": {[]field{{"From", " a@" + acme + ", B <b@Send.Acme.example>"}}, "x\r\n", acme},
		"a name without quotes":     {[]field{{"From", " Acme, Inc. [Shop] <news@" + acme + ">"}}, "x\r\n", acme},
		"an address as the name":    {[]field{{"From", " (news@" + acme + ") news@" + acme + " <news@" + acme + ">"}}, "x\r\n", acme},
		"an address in Q encoding":  {[]field{{"From", " =?UTF-8?Q?news@" + acme + "?= <news@" + acme + ">"}}, "x\r\n", acme},
		"a line end in the name":    {[]field{{"From", " =?UTF-8?Q?=0D=0AFrom=3A_x=40other.example?= <news@" + acme + ">"}}, "x\r\n", acme},
		"a group":                   {[]field{{"From", " Team: a@" + acme + ", b@" + acme + ";"}}, "x\r\n", acme},
		"repeated fields":           {append(header(acme), field{"To", " b@receiver.example"}, field{"Subject", " x"}), "x\r\n", acme},
	} {
		message, reply := l.deliver(t, local, c.header, c.body)
		signers, err := l.verify(message)
		if got := strings.Join(signers, " "); reply != "" || err != nil || got != c.want {
			t.Errorf("%s: signed by %q, %v, %s", name, got, err, reply)
		}
	}
	if body, _ := l.get(t, "/metrics", 200); !strings.Contains(body, "\nauthd_agent_signed_total 19\n") {
		t.Error(body)
	}
}

func TestWhoseMailIsSigned(t *testing.T) {
	l := startMilter(t, nil)
	var log bytes.Buffer
	l.filter.logger, l.filter.logins = slog.New(slog.NewTextHandler(&log, nil)), []string{"billing"}
	l.cluster.signing["shop/"+acme] = l.cluster.signing[acme]
	l.cluster.aligns = map[tenantMail]api.AlignmentResult{{"shop", acme, acme}: api.AlignmentOwn}
	for name, c := range map[string]struct {
		from   client
		signed bool
	}{
		"this machine":              {local, true},
		"this machine, IPv6":        {client{"localhost", "::1", "", "", milter.FamilyInet6}, true},
		"this machine's own name":   {client{"mx.example", "203.0.113.9", "", "203.0.113.9", milter.FamilyInet}, true},
		"a program without network": {client{"localhost", "", "", "", milter.FamilyUnknown}, true},
		"an application's machine":  {client{"app.example", "192.0.2.7", "", "203.0.113.9", milter.FamilyInet}, true},
		"the tenant who logged in":  {client{"unknown", "198.51.100.1", "shop", "203.0.113.9", milter.FamilyInet}, true},
		"another tenant":            {client{"unknown", "198.51.100.1", "thief", "203.0.113.9", milter.FamilyInet}, false},
		"another one, by webmail":   {client{"localhost", "127.0.0.1", "thief", "", milter.FamilyInet}, false},
		"a login that is no ID":     {client{"unknown", "198.51.100.1", "../shop", "203.0.113.9", milter.FamilyInet}, false},
		"an application's login":    {client{"unknown", "198.51.100.1", "billing", "203.0.113.9", milter.FamilyInet}, true},
		"a stranger":                {client{"mx.stranger.example", "198.51.100.1", "", "203.0.113.9", milter.FamilyInet}, false},
		"a stranger named so":       {client{"localhost", "198.51.100.1", "", "", milter.FamilyInet}, false},
		"a client that is gone":     {client{"unknown", "", "", "", milter.FamilyUnknown}, false},
	} {
		message, reply := l.deliver(t, c.from, header(acme), "x\r\n")
		rejected := !c.signed && c.from.login != ""
		if signers, err := l.verify(message); strings.HasPrefix(reply, "550") != rejected || reply == "" && err != nil || (len(signers) > 0) != c.signed {
			t.Errorf("%s: signed by %v, %v, %s", name, signers, err, reply)
		}
		if said := strings.Contains(log.String(), "mail is rejected"); said != rejected {
			t.Errorf("%s: the log has %q", name, &log)
		}
		log.Reset()
	}
	l.filter.logins = []string{"*"}
	if message, _ := l.deliver(t, client{"unknown", "198.51.100.1", "ada", "", milter.FamilyInet}, header(acme), "x\r\n"); !strings.Contains(message, "DKIM-Signature") {
		t.Error("a mail server that checks From: itself gets no signature")
	}
}

func TestMailThatIsNotSigned(t *testing.T) {
	l := startMilter(t, nil)
	for name, c := range map[string]struct {
		header []field
		body   string
		want   string // the beginning of the reply; empty: the message passes as it is
	}{
		"the platform's own":       {header("other.example"), "x\r\n", ""},
		"not ready":                {header("new.example"), "x\r\n", "451 4.7.0 new.example cannot send yet"},
		"imported key":             {header("imported.example"), "x\r\n", "451 4.7.0 This server may not use the imported DKIM key"},
		"suspended":                {header("suspended.example"), "x\r\n", "550 5.7.1 suspended.example may not send"},
		"no From:":                 {header(acme)[1:], "x\r\n", "550 5.6.0 The message must have one From: field"},
		"two From:":                {append(header(acme), header(acme)...), "x\r\n", "550 5.6.0 The message must have one From: field"},
		"no address":               {[]field{{"From", " Shop"}}, "x\r\n", "550 5.6.0 The message must have one From: field"},
		"an address in the name":   {[]field{{"From", " news@" + acme + " <news@other.example>"}}, "x\r\n", "550 5.6.0 The addresses in From: must be in the same domain"},
		"the same without a space": {[]field{{"From", " Acme,news@" + acme + "<news@other.example>"}}, "x\r\n", "550 5.6.0 The addresses in From: must be in the same domain"},
		"text behind the address":  {[]field{{"From", " a, b <news@other.example> <news@" + acme + ">"}}, "x\r\n", "550 5.6.0 The message must have one From: field"},
		"a long domain":            {[]field{{"From", " a@" + strings.Repeat("x", 300)}}, "x\r\n", "550 5.6.0 The message must have one From: field"},
		"an empty group":           {[]field{{"From", " Team:;"}}, "x\r\n", "550 5.6.0 The message must have one From: field"},
		"two domains":              {[]field{{"From", " a@" + acme + ", b@other.example"}}, "x\r\n", "550 5.6.0 The addresses in From: must be in the same domain"},
		"a long header":            {append(header(acme), slices.Repeat([]field{{"X-Long", strings.Repeat("x", 60_000)}}, 20)...), "x\r\n", "550 5.6.0 The header"},
		"the same field too often": {append(header(acme), slices.Repeat([]field{{"References", " x"}}, 100)...), "x\r\n", "550 5.6.0 The message repeats"},
		"nothing but blank lines":  {header(acme), strings.Repeat("\r\n", maxBlank), "550 5.6.0 The message has too many blank lines"},
	} {
		message, reply := l.deliver(t, local, c.header, c.body)
		signers, err := l.verify(message)
		if c.want == "" && (reply != "" || len(signers) > 0 || err != nil) || !strings.HasPrefix(reply, c.want) {
			t.Errorf("%s: signed by %v, %v, %q", name, signers, err, reply)
		}
	}
	l.cluster.setDown(true, "one", "two")
	if _, reply := l.deliver(t, local, header("unused.example"), "x\r\n"); !strings.HasPrefix(reply, "451 4.7.0 The DKIM key of unused.example is not available now. Try again later.") {
		t.Errorf("while no node answers: %q", reply)
	}
	if body, _ := l.get(t, "/metrics", 200); !strings.Contains(body, "\nauthd_agent_refused_total 1\n") {
		t.Error(body)
	}
}

// Somebody who has a signed message must not be able to change what its reader sees.
func TestNobodyCanAddHeaderFields(t *testing.T) {
	l := startMilter(t, nil)
	message, reply := l.deliver(t, local, append(header(acme), field{"List-Unsubscribe", " <https://x.example>"}), "x\r\n")
	if signers, err := l.verify(message); len(signers) != 1 || err != nil {
		t.Fatal(signers, err, reply)
	}
	for _, name := range []string{"From", "Subject", "To", "Cc", "Reply-To", "Content-Type", "List-Unsubscribe"} {
		if _, err := l.verify(name + ": x\r\n" + message); err == nil {
			t.Errorf("the signature is valid with another %s", name)
		}
	}
	if signers, err := l.verify("List-Id: <list.example>\r\nReceived: x\r\n" + message); len(signers) != 1 || err != nil {
		t.Errorf("after a mailing list: %v", err)
	}
}

// All fields together, each once more than it is there, are in one line that no mail server breaks.
func TestTheListOfFieldsFitsInALine(t *testing.T) {
	h := &mailHeader{count: map[string]int{}}
	for _, name := range coveredFields {
		h.add(name, " x")
	}
	if n := len(strings.Join(h.covered(), ":")); n > maxCovered {
		t.Errorf("%d bytes", n)
	}
}

// One connection brings several messages, some of which are aborted. Old mail servers know fewer options.
func TestOneConnectionBringsSeveralMessages(t *testing.T) {
	l := startMilter(t, nil)
	for _, version := range []uint32{2, 6} {
		s, err := milter.NewClient("tcp", l.address, milter.WithMaximumVersion(version), milter.WithProtocols(0)).Session(nil)
		if err != nil {
			t.Fatal(err)
		}
		l.send(t, s)
		for range 2 {
			if _, err := s.HeaderField("From", " news@"+acme, nil); err != nil {
				t.Fatal(err)
			}
			if _, err := s.HeaderEnd(); err != nil {
				t.Fatal(err)
			}
			if err := s.Abort(nil); err != nil {
				t.Fatal(err)
			}
			l.envelope(t, s)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	l.signs(t)
}

func (l *milterLab) send(t *testing.T, s *milter.ClientSession) {
	t.Helper()
	if _, err := s.Conn("localhost", milter.FamilyInet, 1, "127.0.0.1"); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Helo("client"); err != nil {
		t.Fatal(err)
	}
	l.envelope(t, s)
}

func (l *milterLab) envelope(t *testing.T, s *milter.ClientSession) {
	t.Helper()
	if _, err := s.Mail("a@"+acme, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Rcpt("b@receiver.example", ""); err != nil {
		t.Fatal(err)
	}
	if _, err := s.DataStart(); err != nil {
		t.Fatal(err)
	}
}

// signs fails the test if the agent does not sign any more.
func (l *milterLab) signs(t testing.TB) {
	t.Helper()
	message, reply := l.deliver(t, local, header(acme), "x\r\n")
	if signers, err := l.verify(message); len(signers) != 1 || err != nil {
		t.Errorf("signed by %v, %v, %s", signers, err, reply)
	}
}

// The library would panic after some of these packets, and wait forever after others.
func TestBadMailServersHarmNobody(t *testing.T) {
	l := startMilter(t, func(p *packetListener) { p.busy, p.idle = 200*time.Millisecond, 200*time.Millisecond })
	hello := "\x00\x00\x00\x0dO\x00\x00\x00\x06\x00\x00\x01\xff\x00\x1f\xff\xff"
	for name, sent := range map[string]string{
		"nothing":              "",
		"another protocol":     "GET / HTTP/1.1\r\n\r\n",
		"an empty packet":      hello + "\x00\x00\x00\x00",
		"a large packet":       hello + "\x1f\xff\xff\xffB",
		"no host":              hello + "\x00\x00\x00\x02Cx",
		"no family":            hello + "\x00\x00\x00\x03Cx\x00",
		"no sender":            hello + "\x00\x00\x00\x02Mx",
		"no recipient":         hello + "\x00\x00\x00\x02Rx",
		"a long command":       hello + "\x00\x01\x00\x00M" + strings.Repeat("x", 1<<16),
		"half a packet":        hello + "\x00\x00\x00\x09Cloc",
		"a body without mail":  hello + "\x00\x00\x00\x02Bx\x00\x00\x00\x01E",
		"silence after hello":  hello,
		"headers without mail": hello + strings.Repeat("\x00\x00\x00\x05La\x00b\x00", 1000),
	} {
		c, err := net.Dial("tcp", l.address)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(c, sent); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := c.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, c); os.IsTimeout(err) {
			t.Errorf("%s: the agent keeps the connection", name)
		}
		c.Close()
	}
	l.signs(t)
}

func TestOtherMailServersWaitForAPlace(t *testing.T) {
	l := startMilter(t, nil)
	all := make([]net.Conn, maxMailServers)
	for i := range all {
		c, err := net.Dial("tcp", l.address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		all[i] = c
	}
	client := milter.NewClient("tcp", l.address, milter.WithReadTimeout(100*time.Millisecond))
	if s, err := client.Session(nil); err == nil {
		s.Close()
		t.Errorf("the agent takes more than %d connections", maxMailServers)
	}
	for _, c := range all[:2] {
		c.Close()
	}
	l.signs(t)
}

// checkScript verifies a message with dkimpy. The records are a file.
const checkScript = `
import json, sys, dkim
records = json.load(open(sys.argv[1]))
txt = lambda name, timeout=5: records[name.decode().rstrip(".")][0].encode()
print(dkim.verify(open(sys.argv[2], "rb").read(), dnsfunc=txt))
`

func TestAnotherVerifierAcceptsTheSignature(t *testing.T) {
	const python = "/usr/bin/python3" // Debian's, which python3-dkim is installed for
	zonetest.RequirePrograms(t, "/usr/lib/python3/dist-packages/dkim/__init__.py")
	l := startMilter(t, nil)
	message, _ := l.deliver(t, local, []field{{"From", " Gesch\xe4ft\r\n <news@" + acme + ">"}, {"Subject", " Für  Sie"}, {"To", "a@b.example"}}, " x \t y \r\n\n\r\n")
	records, err := json.Marshal(l.records)
	if err != nil {
		t.Fatal(err)
	}
	paths := []string{filepath.Join(t.TempDir(), "records"), filepath.Join(t.TempDir(), "message")}
	for i, text := range [][]byte{records, []byte(message)} {
		if err := os.WriteFile(paths[i], text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out, err := exec.Command(python, "-c", checkScript, paths[0], paths[1]).CombinedOutput()
	if err != nil || strings.TrimSpace(string(out)) != "True" {
		t.Errorf("%v %s\n%s", err, out, message)
	}
}

// The agent signs a test message for "authd agent check".
func TestTheCheckSignsATestMessage(t *testing.T) {
	l := startMilter(t, nil)
	var out bytes.Buffer
	c := milterConfig{Listen: []string{l.address, "127.0.0.1:1"}}
	wrong, err := c.try(&out, []api.FromDomainKeys{{From: "new.example"}, {From: acme, Selectors: []api.SigningSelector{{Selector: "s0", Domain: acme}}}})
	want := l.address + " signed a test message from " + acme + " with s0._domainkey." + acme + "\n127.0.0.1:1 will sign mail when the agent runs\n"
	if len(wrong) > 0 || err != nil || out.String() != want {
		t.Errorf("%v %v %s", wrong, err, &out)
	}
	wrong, err = c.try(&out, []api.FromDomainKeys{{From: "suspended.example", Selectors: []api.SigningSelector{{}}}})
	if len(wrong) != 1 || err != nil || !strings.Contains(wrong[0].Err.Error(), "may not send mail now") {
		t.Errorf("%v %v", wrong, err)
	}
}

// The milter protocol does not say which tenant sends.
func TestTheMilterNeedsATokenForAllSenders(t *testing.T) {
	l := startMilter(t, nil)
	if err := l.filter.checkToken(t.Context()); err != nil {
		t.Error(err)
	}
	l.cluster.denies, l.cluster.denial = true, api.CodeNoSender+": this request does not say who is sending"
	if err := l.filter.checkToken(t.Context()); err == nil || !strings.Contains(err.Error(), "--checks-from") {
		t.Errorf("with a token that wants to know the tenant: %v", err)
	}
}
