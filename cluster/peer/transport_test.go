package peer

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A testCA issues certificates for one test.
type testCA struct {
	t    testing.TB
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pool *x509.CertPool
}

func newTestCA(t testing.TB) *testCA {
	t.Helper()
	a := &testCA{t: t, pool: x509.NewCertPool()}
	a.cert, a.key = a.issue(&x509.Certificate{
		Subject:               pkix.Name{CommonName: "test CA"},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	})
	a.pool.AddCert(a.cert)
	return a
}

// issue signs c with the CA's key, or self-signs it if the CA has no certificate yet.
func (a *testCA) issue(c *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	c.SerialNumber = big.NewInt(time.Now().UnixNano())
	c.NotBefore = time.Now().Add(-time.Hour)
	c.NotAfter = time.Now().Add(24 * time.Hour)
	parent, parentKey := a.cert, a.key
	if parent == nil {
		parent, parentKey = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, &key.PublicKey, parentKey)
	must(a.t, err)
	issued, err := x509.ParseCertificate(der)
	must(a.t, err)
	return issued, key
}

// tlsConfig returns the configuration of a node whose certificate lists name, then extraNames.
func (a *testCA) tlsConfig(name string, extraNames ...string) *tls.Config {
	a.t.Helper()
	cert, key := a.issue(&x509.Certificate{
		DNSNames: append([]string{name}, extraNames...), KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert.Raw}, PrivateKey: key}},
		RootCAs:      a.pool, ClientCAs: a.pool,
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// timeoutContext returns a context that ends after d or with the test.
func timeoutContext(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// A testTransport is a Transport that counts rejections.
type testTransport struct {
	*Transport
	numRejections atomic.Int64
}

// startTransport returns a running transport that authorizes the given members.
func startTransport(t *testing.T, c *tls.Config, members ...string) *testTransport {
	t.Helper()
	return startTransportWith(t, c, func(*Transport) {}, members...)
}

// startTransportWith is like startTransport, but calls configure before the transport starts
// listening.
func startTransportWith(t *testing.T, c *tls.Config, configure func(*Transport), members ...string) *testTransport {
	t.Helper()
	tr := &testTransport{}
	var err error
	tr.Transport, err = New(Config{
		TLS: c, Logger: slog.New(slog.DiscardHandler),
		LocalHello: func(string, Hello) Hello { return Hello{} },
		Authorize: func(peer string, _ Hello) error {
			if !slices.Contains(members, peer) {
				return errors.New("not a member")
			}
			return nil
		},
		OnRaftConnection: func(string) {},
		OnReject:         func(string, string, ...any) { tr.numRejections.Add(1) },
		Handler:          func(_ context.Context, peer string, _ CallKind, _ []byte) (any, error) { return peer, nil },
		EncodeError:      func(error) uint8 { return 1 },
		DecodeError:      func(_ uint8, text string) error { return errors.New(text) },
	})
	must(t, err)
	tr.handshakeTimeout = time.Minute // a busy machine must not fail a handshake
	configure(tr.Transport)
	must(t, tr.Listen("127.0.0.1:0", "", false))
	tr.Start()
	t.Cleanup(func() { tr.Close() })
	return tr
}

// callWhoAmI makes a call and returns the caller's ID as seen by the other end.
func callWhoAmI(t *testing.T, from, to *testTransport, id string) (callerID string, err error) {
	t.Helper()
	err = from.Call(timeoutContext(t, time.Minute), id, to.listener.Addr().String(), 1, struct{}{}, &callerID)
	return callerID, err
}

func TestBothEndsRejectForeignCA(t *testing.T) {
	ca, foreign := newTestCA(t), newTestCA(t)
	ours := startTransport(t, ca.tlsConfig("node-1"), "node-1", "node-2")
	theirs := startTransport(t, foreign.tlsConfig("node-2"), "node-1", "node-2")
	if _, err := callWhoAmI(t, theirs, ours, "node-1"); err == nil {
		t.Error("call from a node of a foreign CA succeeded, want error")
	}
	if _, err := callWhoAmI(t, ours, theirs, "node-2"); err == nil {
		t.Error("call to a node of a foreign CA succeeded, want error")
	}
	// This client trusts our CA, so the rejection must come from our side.
	trusting := foreign.tlsConfig("node-2")
	trusting.RootCAs = ca.pool
	if _, err := callWhoAmI(t, startTransport(t, trusting, "node-1"), ours, "node-1"); err == nil {
		t.Error("client certificate from a foreign CA was accepted")
	}
}

func TestDialRejectsWrongNode(t *testing.T) {
	ca := newTestCA(t)
	a := startTransport(t, ca.tlsConfig("node-1"), "node-1", "node-2", "node-3")
	b := startTransport(t, ca.tlsConfig("node-2"), "node-1", "node-2", "node-3")
	if _, err := callWhoAmI(t, a, b, "node-3"); err == nil || !errors.Is(err, ErrNotSent) {
		t.Errorf("call to node-3 at node-2's address: got %v, want ErrNotSent", err)
	}
}

// Only the first DNS name of a certificate identifies a node.
func TestPeerIDIsFirstDNSName(t *testing.T) {
	ca := newTestCA(t)
	a := startTransport(t, ca.tlsConfig("node-1"), "node-1", "node-2", "node-3")
	b := startTransport(t, ca.tlsConfig("node-3", "node-2"), "node-1", "node-2", "node-3")
	if callerID, err := callWhoAmI(t, a, b, "node-3"); err != nil || callerID != "node-1" {
		t.Errorf("callWhoAmI() = %q, %v; want node-1, nil", callerID, err)
	}
	if _, err := callWhoAmI(t, a, b, "node-2"); err == nil || !errors.Is(err, ErrNotSent) {
		t.Errorf("call to node-2, an extra name of node-3: got %v, want ErrNotSent", err)
	}
}

// Each end receives the other's Hello, and either may reject the connection.
func TestEitherEndCanRejectHello(t *testing.T) {
	ca := newTestCA(t)
	newNode := func(id string, hello Hello, wantEpoch uint32) *testTransport {
		return startTransportWith(t, ca.tlsConfig(id), func(tr *Transport) {
			tr.cfg.LocalHello = func(string, Hello) Hello { return hello }
			tr.cfg.Authorize = func(_ string, remote Hello) error {
				if remote.Epoch != wantEpoch {
					return fmt.Errorf("epoch %d", remote.Epoch)
				}
				return nil
			}
		})
	}
	for name, c := range map[string]struct {
		clientWants, serverWants uint32 // epoch that each end requires of the other
		ok                       bool
	}{
		"both accept":    {2, 1, true},
		"client rejects": {1, 1, false},
		"server rejects": {2, 2, false},
		"both reject":    {1, 2, false},
	} {
		client := newNode("node-1", Hello{Epoch: 1, HasState: true, AppliedIndex: 7}, c.clientWants)
		_, err := callWhoAmI(t, client,
			newNode("node-2", Hello{Epoch: 2, HasState: true, RecipientNotMember: true}, c.serverWants), "node-2")
		if (err == nil) != c.ok {
			t.Errorf("%s: call error = %v, want success = %t", name, err, c.ok)
		}
	}
	for _, h := range []Hello{
		{},
		{Epoch: 1 << 31, HasState: true, AppliedIndex: 1 << 63, RecipientNotMember: true},
		{HasState: true},
		{Position: LogPosition{1, 2, 3, 4}, OriginProof: 5, LacksRecipientHistory: true},
		{RecipientNotMember: true},
		{StorageVersion: 1, MaxStorageVersion: 2, Release: "v1.1.0"},
	} {
		var b bytes.Buffer
		if err := writeHello(&b, h); err != nil {
			t.Fatal(err)
		}
		b.WriteString("more")
		if got, err := readHello(&b); err != nil || got != h || b.String() != "more" {
			t.Errorf("round trip of %+v = %+v, want it unchanged", h, got)
		}
	}
}

func TestRejectsBadTLSParameters(t *testing.T) {
	ca := newTestCA(t)
	tr := startTransport(t, ca.tlsConfig("node-1"), "node-1", "node-2")
	for name, configure := range map[string]func(*tls.Config){
		"TLS 1.2":        func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12; c.NextProtos = []string{protocolCall} },
		"no ALPN":        func(c *tls.Config) {},
		"another ALPN":   func(c *tls.Config) { c.NextProtos = []string{"h2"} },
		"no certificate": func(c *tls.Config) { c.Certificates = nil; c.NextProtos = []string{protocolCall} },
	} {
		t.Run(name, func(t *testing.T) {
			c := ca.tlsConfig("node-2")
			c.ServerName = "node-1"
			configure(c)
			conn, err := tls.Dial("tcp", tr.listener.Addr().String(), c)
			if err != nil {
				return
			}
			defer conn.Close()
			must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
			// In TLS 1.3 a client only learns of a rejection when it reads. Send a Hello, which the
			// server would answer if it had accepted the connection.
			_ = writeHello(conn, Hello{}) // fails if the connection is already closed
			if _, err := conn.Read(make([]byte, 1)); err == nil || isTimeout(err) {
				t.Errorf("Read() error = %v, want connection closed", err)
			}
		})
	}
}

// A cluster that is restored from a backup has the CA of the old nodes, so only the
// protocol keeps them apart.
func TestNoHandshakeWithOtherProtocolVersion(t *testing.T) {
	ca := newTestCA(t)
	tr := startTransport(t, ca.tlsConfig("node-1"), "node-2")
	old := ca.tlsConfig("node-2")
	old.ServerName = "node-1"
	old.NextProtos = []string{"authd-raft/1", "authd-node/1", "authd-join/1"}
	const want = "no application protocol"
	for _, protocol := range old.NextProtos {
		client := old.Clone()
		client.NextProtos = []string{protocol}
		if _, err := tls.Dial("tcp", tr.listener.Addr().String(), client); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("handshake for %s = %v, want %q", protocol, err, want)
		}
	}

	listener, err := tls.Listen("tcp", "127.0.0.1:0", old)
	must(t, err)
	defer listener.Close()
	go func() {
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			c.(*tls.Conn).Handshake()
			c.Close()
		}
	}()
	ctx, address := timeoutContext(t, time.Minute), listener.Addr().String()
	for _, protocol := range []string{protocolRaft, protocolCall} {
		if _, err := tr.dial(ctx, "node-2", address, protocol); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("dial(%s) = %v, want %q", protocol, err, want)
		}
	}
	err = Join(ctx, nil, address, func([]*x509.Certificate) error { return nil }, nil, nil)
	if !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("Join() = %v, want %q", err, want)
	}
}

func isTimeout(err error) bool {
	var netErr net.Error
	return errors.As(err, &netErr) && netErr.Timeout()
}

func TestIdleHandshakesAreClosed(t *testing.T) {
	ca := newTestCA(t)
	tr := startTransportWith(t, ca.tlsConfig("node-1"), func(tr *Transport) {
		tr.handshakeTimeout = 2 * time.Second
	}, "node-1", "node-2")
	conns := make([]net.Conn, maxUnauthenticatedConns+8)
	for i := range conns {
		c, err := net.Dial("tcp", tr.listener.Addr().String())
		must(t, err)
		defer c.Close()
		conns[i] = c
	}
	start := time.Now()
	for _, c := range conns {
		must(t, c.SetReadDeadline(start.Add(time.Minute)))
		if _, err := io.ReadAll(c); err != nil && isTimeout(err) {
			t.Fatalf("idle connection is still open after %s", time.Since(start))
		}
	}
	// Members can still connect afterwards, although a busy machine may need several attempts.
	b := startTransport(t, ca.tlsConfig("node-2"), "node-1", "node-2")
	for ctx := timeoutContext(t, time.Minute); ; {
		_, err := callWhoAmI(t, b, tr, "node-1")
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
}

// Idle unauthenticated connections must neither lock out members nor accumulate.
func TestMemberConnectsDuringFlood(t *testing.T) {
	ca := newTestCA(t)
	tr := startTransport(t, ca.tlsConfig("node-1"), "node-1", "node-2")
	const floodSize = 3 * maxUnauthenticatedConns
	for range floodSize {
		c, err := net.Dial("tcp", tr.listener.Addr().String())
		must(t, err)
		defer c.Close()
	}
	b := startTransport(t, ca.tlsConfig("node-2"), "node-1", "node-2")
	if callerID, err := callWhoAmI(t, b, tr, "node-1"); err != nil || callerID != "node-2" {
		t.Errorf("callWhoAmI() = %q, %v; want node-2, nil", callerID, err)
	}
	for ctx := timeoutContext(t,
		time.Minute); tr.numRejections.Load() <= floodSize-maxUnauthenticatedConns; time.Sleep(time.Millisecond) {
		must(t, ctx.Err())
	}
	tr.mu.Lock()
	pending := len(tr.unauthenticatedConns)
	tr.mu.Unlock()
	must(t, tr.Close())
	if pending != maxUnauthenticatedConns-1 || len(tr.unauthenticatedConns) != 0 {
		t.Errorf("%d pending connections, %d after Close; want maxUnauthenticatedConns-1 and 0",
			pending, len(tr.unauthenticatedConns))
	}
}

// Idle join connections must not lock out a new node.
func TestJoinSucceedsDuringConnectionFlood(t *testing.T) {
	ca := newTestCA(t)
	tr := startTransportWith(t, ca.tlsConfig("node-1"), func(tr *Transport) {
		tr.cfg.CACert = func() ([]byte, error) { return ca.cert.Raw, nil }
		tr.cfg.HandleJoin = func(context.Context, string, []byte) any { return "welcome" }
	})
	addr := tr.listener.Addr().String()
	for range maxUnauthenticatedConns + 1 {
		c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocolJoin}})
		must(t, err)
		defer c.Close()
	}
	var reply string
	err := Join(timeoutContext(t, time.Minute), nil, addr,
		func([]*x509.Certificate) error { return nil }, "a request", &reply)
	if err != nil || reply != "welcome" {
		t.Errorf("Join() = %q, %v; want welcome, nil", reply, err)
	}
}

func TestConnLimitPerPeer(t *testing.T) {
	ca := newTestCA(t)
	a := startTransport(t, ca.tlsConfig("node-1"), "node-1", "node-2")
	b := startTransport(t, ca.tlsConfig("node-2"), "node-1", "node-2")
	for range maxConnsPerPeer {
		_, err := a.dial(timeoutContext(t, time.Minute), "node-2", b.listener.Addr().String(), protocolCall)
		must(t, err)
	}
	if _, err := a.dial(timeoutContext(t, time.Minute), "node-2",
		b.listener.Addr().String(), protocolCall); err == nil {
		t.Errorf("connection %d to one peer succeeded, want error", maxConnsPerPeer+1)
	}
}

func TestNewRequiresRootCAs(t *testing.T) {
	c := newTestCA(t).tlsConfig("node-1")
	c.RootCAs = nil
	if _, err := New(Config{TLS: c}); err == nil || !strings.Contains(err.Error(), "RootCAs") {
		t.Errorf("New() error = %v, want it to mention RootCAs", err)
	}
}

func TestConcurrentCallsShareConn(t *testing.T) {
	client, server := net.Pipe()
	release := make(chan struct{})
	const slowKind, fastKind CallKind = 1, 2
	tr := startTransportWith(t, newTestCA(t).tlsConfig("node-1"), func(tr *Transport) {
		tr.cfg.Handler = func(_ context.Context, _ string, kind CallKind, _ []byte) (any, error) {
			if kind == slowKind {
				<-release
			}
			return uint8(kind), nil
		}
	})
	go tr.serveCalls("node-1", server)
	c := newCallClient(func(context.Context) (net.Conn, error) { return client, nil })
	defer c.Close()
	call := func(kind CallKind) error {
		_, err := c.call(timeoutContext(t, time.Minute), kind, struct{}{})
		return err
	}
	slow := make(chan error, 1)
	go func() { slow <- call(slowKind) }()
	for range maxConcurrentCalls + 1 {
		must(t, call(fastKind))
	}
	close(release)
	must(t, <-slow)
}

func TestLostReplyIsNotErrNotSent(t *testing.T) {
	client, server := net.Pipe()
	c := newCallClient(func(context.Context) (net.Conn, error) { return client, nil })
	go func() {
		var req callRequest
		readFrame(bufio.NewReader(server), &req) // the peer has the request and may have executed it
		server.Close()
	}()
	_, err := c.call(timeoutContext(t, time.Minute), 1, struct{}{})
	if err == nil || errors.Is(err, ErrNotSent) {
		t.Errorf("call() error = %v, want an error other than ErrNotSent", err)
	}
}

func FuzzReadFrame(f *testing.F) {
	for _, v := range []any{callRequest{ID: 1, Kind: 1, Body: []byte{0xa0}}, callReply{ID: 2, ErrorText: "x"}} {
		client, server := net.Pipe()
		go func() { writeFrame(client, bufio.NewWriter(client), v); client.Close() }()
		b, err := io.ReadAll(server)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		var req callRequest
		var r callReply
		if err := readFrame(bufio.NewReader(bytes.NewReader(b)), &req); err == nil && len(req.Body) > len(b) {
			t.Errorf("decoded a body of %d bytes from an input of only %d", len(req.Body), len(b))
		}
		_ = readFrame(bufio.NewReader(bytes.NewReader(b)), &r)
	})
}

func TestCallTimesOutWaitingForDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallClient(func(ctx context.Context) (net.Conn, error) {
			<-ctx.Done() // the peer never answers
			return nil, ctx.Err()
		})
		go c.call(timeoutContext(t, time.Hour), 1, struct{}{})
		synctest.Wait()
		start := time.Now()
		_, err := c.call(timeoutContext(t, time.Second), 1, struct{}{})
		if took := time.Since(start); !errors.Is(err, ErrNotSent) || took != time.Second {
			t.Errorf("call() returned after %s with %v, want ErrNotSent after 1s", took, err)
		}
	})
}

// A stubNetwork is a [Network] with a fixed listener. Its dials succeed, but the other end never
// reads, as with a stopped process.
type stubNetwork struct{ listener net.Listener }

func (n stubNetwork) Listen(context.Context, string) (net.Listener, error) { return n.listener, nil }

func (stubNetwork) Dial(context.Context, string) (net.Conn, error) {
	client, _ := net.Pipe()
	return client, nil
}

func TestCallDeadlineCoversHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, err := New(Config{
			TLS: newTestCA(t).tlsConfig("node-1"), Network: stubNetwork{},
		})
		must(t, err)
		defer tr.Close()
		const timeout = 100 * time.Millisecond
		start := time.Now()
		err = tr.Call(timeoutContext(t, timeout), "node-2", "192.0.2.2:7301", 1, struct{}{}, nil)
		if took := time.Since(start); !errors.Is(err, ErrNotSent) || took != timeout {
			t.Errorf("Call() returned after %s with %v, want ErrNotSent after %s", took, err, timeout)
		}
	})
}

// A distant peer must be reachable even if every call is shorter than a handshake with it.
func TestHandshakeOutlivesCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallClient(func(context.Context) (net.Conn, error) {
			time.Sleep(1500 * time.Millisecond)
			client, _ := net.Pipe()
			return client, nil
		})
		defer c.Close()
		if _, err := c.getConn(timeoutContext(t, time.Second)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("first getConn() = %v, want DeadlineExceeded", err)
		}
		if _, err := c.getConn(timeoutContext(t, time.Second)); err != nil {
			t.Errorf("second getConn() = %v, want the connection that the first one dialed", err)
		}
	})
}

// A lateListener accepts a connection at the moment when it is closed.
type lateListener struct {
	conn   net.Conn
	closed chan struct{}
}

func (l lateListener) Accept() (net.Conn, error) {
	<-l.closed
	return l.conn, nil
}

func (l lateListener) Close() error {
	close(l.closed)
	return nil
}

func (lateListener) Addr() net.Addr { return tcpAddr("192.0.2.1:7301") }

func TestConnAcceptedDuringCloseIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		must(t, client.SetReadDeadline(time.Now().Add(time.Minute)))
		network := stubNetwork{lateListener{server, make(chan struct{})}}
		tr, err := New(Config{TLS: newTestCA(t).tlsConfig("node-1"), Network: network})
		must(t, err)
		must(t, tr.Listen("192.0.2.1:7301", "", false))
		tr.Start()
		must(t, tr.Close())
		if _, err := client.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("Read() after Close = %v, want EOF", err)
		}
	})
}
