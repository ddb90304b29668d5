package inbox

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"net/netip"
	"net/smtp"
	"runtime"
	"strings"
	"testing"
	"time"
)

const testHost = "reports.p-dns.test"

// startServer starts a server and returns its address and a channel of the messages that it
// receives.
func startServer(t *testing.T, change func(*Config)) (address string, received chan string) {
	t.Helper()
	received = make(chan string, 10)
	c := Config{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Host: func() string { return testHost },
		HandleMessage: func(_ context.Context, _ string, message []byte) error {
			received <- string(message)
			return nil
		},
		limits: defaultLimits,
	}
	change(&c)
	s, err := Listen(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		for s.hasConnsOrMemory() { // wait until all connections and memory are released
			time.Sleep(time.Millisecond)
		}
	})
	return s.Addresses()[0].String(), received
}

func (s *Server) hasConnsOrMemory() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns) > 0 || s.messageMemory.Available() != s.limits.maxMemory
}

func selfSignedCert(t *testing.T) *tls.Certificate {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der, err := x509.CreateCertificate(nil, &x509.Certificate{SerialNumber: big.NewInt(1)},
		&x509.Certificate{}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

func TestMailIsPassedToHandler(t *testing.T) {
	cert := selfSignedCert(t)
	address, received := startServer(t, func(c *Config) { c.Certificate = func() *tls.Certificate { return cert } })
	client, err := smtp.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if err := client.StartTLS(&tls.Config{InsecureSkipVerify: true}); err != nil {
		t.Fatal(err)
	}
	for _, to := range []string{"dmarc@" + testHost, "any@" + strings.ToUpper(testHost)} {
		err := errors.Join(client.Mail("dmarc@receiver.example"), client.Rcpt(to))
		if err != nil {
			t.Fatal(err)
		}
		w, err := client.Data()
		if err != nil {
			t.Fatal(err)
		}
		if _, err = io.WriteString(w, "From: a@receiver.example\r\n\r\n..\r\n"); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if got := <-received; got != "From: a@receiver.example\r\n\r\n..\r\n" {
			t.Errorf("received message %q, want the message that was sent", got)
		}
	}
}

// sendCommands sends each line to the server, and returns the greeting followed by the last line of
// each reply.
func sendCommands(t *testing.T, address string, lines ...string) (replies []string) {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	in := bufio.NewReader(conn)
	for _, line := range append([]string{""}, lines...) {
		if line != "" {
			if _, err := io.WriteString(conn, line+"\r\n"); err != nil {
				return append(replies, err.Error())
			}
		}
		for {
			reply, err := in.ReadString('\n')
			if err != nil {
				return append(replies, "closed")
			}
			if len(reply) > 3 && reply[3] != '-' {
				replies = append(replies, strings.TrimSpace(reply))
				break
			}
		}
	}
	return replies
}

func TestRepliesToInvalidMail(t *testing.T) {
	const mail, rcpt = "MAIL FROM:<>", "RCPT TO:<a@" + testHost + ">"
	small := func(c *Config) { c.limits.maxMessageSize, c.limits.maxMemory = 2000, 1000 }
	for name, c := range map[string]struct {
		change func(*Config)
		lines  []string
		want   string
	}{
		"other host": {nil, []string{"EHLO x", mail, "RCPT TO:<a@elsewhere.example>"},
			"550 5.7.1 This server accepts mail only for " + testHost},
		"subdomain of host": {nil, []string{"EHLO x", mail, "RCPT TO:<a@x." + testHost + ">"}, "550 5.7.1"},
		"relay attempt": {nil, []string{"EHLO x", mail,
			"RCPT TO:<a%elsewhere.example@b." + testHost + ".elsewhere.example>"}, "550 5.7.1"},
		"no host configured": {func(c *Config) { c.Host = func() string { return "" } },
			[]string{"EHLO x", mail, rcpt}, "550 5.7.1 This server does not accept mail"},
		"no recipient": {nil, []string{"EHLO x", mail, "DATA"}, "502"},
		"message too large": {small,
			[]string{"EHLO x", mail, rcpt, "DATA", strings.Repeat(strings.Repeat("x", 70)+"\r\n", 40) + "."}, "4"},
		"declared size too large": {nil, []string{"EHLO x", "MAIL FROM:<> SIZE=99999999"}, "552"},
		"chunk too large": {small,
			[]string{"EHLO x", mail, rcpt, "BDAT 3000 LAST\r\n" + strings.Repeat("x", 3000)}, "552"},
		"out of memory": {small, []string{"EHLO x", mail, rcpt, "DATA",
			strings.Repeat(strings.Repeat("x", 70)+"\r\n", 20) + "."}, "451 4.3.2"},
		"line too long":          {nil, []string{"EHLO " + strings.Repeat("x", 70_000)}, "500"},
		"not SMTP":               {nil, []string{"GET / HTTP/1.1", "Host: x", "a", "b", "c"}, "5"},
		"AUTH command":           {nil, []string{"EHLO x", "AUTH PLAIN AGEAYg=="}, "5"},
		"handler asks for retry": {func(c *Config) { c.HandleMessage = func(context.Context, string, []byte) error { return ErrTryLater } }, []string{"EHLO x", mail, rcpt, "DATA", "."}, "451 4.3.2"},
		// Rejecting this message would cause a bounce to a possibly forged sender.
		"handler fails": {func(c *Config) {
			c.HandleMessage = func(context.Context, string, []byte) error { return errors.New("no report") }
		}, []string{"EHLO x", mail, rcpt, "DATA", "."}, "250"},
	} {
		t.Run(name, func(t *testing.T) {
			change := c.change
			if change == nil {
				change = func(*Config) {}
			}
			address, received := startServer(t, change)
			replies := sendCommands(t, address, c.lines...)
			if last := replies[len(replies)-1]; !strings.HasPrefix(last, c.want) {
				t.Errorf("replies = %q, want the last to start with %q", replies, c.want)
			}
			if len(received) > 0 {
				t.Errorf("handler received %q, want no message", <-received)
			}
		})
	}
}

// Attackers in several networks use up all connections and stay idle. A real sender must still be
// able to connect and deliver.
func TestIdleConnectionsCannotBlockSenders(t *testing.T) {
	const maxConns = 6
	address, received := startServer(t, func(c *Config) { c.limits.maxConns = maxConns })
	dialFrom := func(network byte) (net.Conn, *bufio.Reader) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, network, 1)}}
		conn, err := dialer.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		in := bufio.NewReader(conn)
		if reply, err := in.ReadString('\n'); err != nil || !strings.HasPrefix(reply, "220") {
			t.Fatalf("greeting for network %d = %q, %v, want 220", network, reply, err)
		}
		return conn, in
	}
	var idle []*bufio.Reader
	for i := range maxConns {
		_, in := dialFrom(byte(1 + i%3))
		idle = append(idle, in)
	}
	receiver, replies := dialFrom(99)
	if _, err := idle[0].ReadByte(); err == nil {
		t.Error("longest-idle connection is still open, want it closed")
	}
	for range 3 * maxConns {
		dialFrom(1)
	}
	if _, err := io.WriteString(receiver,
		"HELO x\r\nMAIL FROM:<>\r\nRCPT TO:<a@"+testHost+">\r\nDATA\r\n"); err != nil {
		t.Fatal(err)
	}
	for _, code := range []string{"250", "250", "250", "354"} {
		if reply, err := replies.ReadString('\n'); err != nil || !strings.HasPrefix(reply, code) {
			t.Fatalf("reply = %q, %v, want %s", reply, err, code)
		}
	}
	if _, err := io.WriteString(receiver, "a report\r\n.\r\n"); err != nil {
		t.Fatal(err)
	}
	if got := <-received; got != "a report\r\n" {
		t.Errorf("received message %q, want %q", got, "a report\r\n")
	}
}

// A client cannot hold a connection by staying idle or by sending commands forever.
func TestSlowSendersAreDisconnected(t *testing.T) {
	for name, configure := range map[string]func(*Config){
		"idle":             func(c *Config) { c.limits.readTimeout = 50 * time.Millisecond },
		"endless commands": func(c *Config) { c.limits.maxConnLifetime = 50 * time.Millisecond },
	} {
		t.Run(name, func(t *testing.T) {
			address, received := startServer(t, configure)
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			closed := make(chan struct{})
			go func() {
				defer close(closed)
				_, _ = io.Copy(io.Discard, conn) // an error also means that the connection closed
			}()
			for name != "idle" {
				if _, err := conn.Write([]byte("NOOP\r\n")); err != nil {
					break
				}
				select {
				case <-closed:
					return
				case <-time.After(time.Millisecond):
				}
			}
			<-closed
			if len(received) > 0 {
				t.Error("handler received an incomplete message")
			}
		})
	}
}

// All clients together are throttled, which limits CPU use however fast they send.
func TestThrottleAppliesAcrossClients(t *testing.T) {
	const interval, count = 5 * time.Millisecond, 20
	address, _ := startServer(t, func(c *Config) { c.limits.minIOInterval = interval })
	start := time.Now()
	var client *smtp.Client
	for range count {
		var err error
		if client, err = smtp.Dial(address); err != nil {
			t.Fatal(err)
		}
		defer client.Close()
	}
	if elapsed := time.Since(start); elapsed < (count-1)*interval {
		t.Errorf("%d connections took %s, want at least %s", count, elapsed, (count-1)*interval)
	}
	start = time.Now()
	for range count {
		if err := client.Noop(); err != nil {
			t.Fatal(err)
		}
	}
	if elapsed := time.Since(start); elapsed < (count-1)*interval {
		t.Errorf("%d commands took %s, want at least %s", count, elapsed, (count-1)*interval)
	}
}

// Without the check in session.Mail, go-smtp leaks a goroutine for each aborted message.
func TestAbortedMessagesLeakNoGoroutines(t *testing.T) {
	address, _ := startServer(t, func(c *Config) { c.limits.minIOInterval = 0 })
	before := runtime.NumGoroutine()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	const count = 500
	go io.WriteString(conn, "EHLO x\r\n"+
		strings.Repeat("MAIL FROM:<>\r\nRCPT TO:<a@"+testHost+">\r\nBDAT 1\r\nxRSET\r\n", count)+"QUIT\r\n")
	replies, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	if n := strings.Count(string(replies), "421 4.5.0 "); n != count-1 {
		t.Errorf("%d of %d messages were rejected, want all but the first: %.1000s", n, count, replies)
	}
	for n := 0; n < 1000 && runtime.NumGoroutine() > before+10; n++ { // some goroutines are still exiting
		time.Sleep(10 * time.Millisecond)
	}
	if leaked := runtime.NumGoroutine() - before; leaked > 10 {
		t.Errorf("leaked %d goroutines, want at most 10", leaked)
	}
}

func FuzzConversation(f *testing.F) {
	f.Add([]byte("EHLO x\r\nMAIL FROM:<>\r\nRCPT TO:<a@" + testHost + ">\r\nDATA\r\nhello\r\n.\r\nQUIT\r\n"))
	f.Add([]byte("EHLO x\r\nMAIL FROM:<>\r\nRCPT TO:<a@" + testHost +
		">\r\nBDAT 3\r\nabcBDAT 0 LAST\r\nRSET\r\nQUIT\r\n"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		address, _ := startServer(t, func(c *Config) {
			c.limits.readTimeout = time.Second
			c.HandleMessage = func(_ context.Context, _ string, message []byte) error {
				if !bytes.Contains(raw, []byte(testHost)) {
					t.Errorf("handler received mail without a valid recipient: %q", message)
				}
				return nil
			}
		})
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = conn.Write(raw)
		_ = conn.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, conn)
		conn.Close()
	})
}
