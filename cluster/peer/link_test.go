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

// authority is a CA of a test's own.
type authority struct {
	t    testing.TB
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pool *x509.CertPool
}

func newAuthority(t testing.TB) *authority {
	t.Helper()
	a := &authority{t: t, pool: x509.NewCertPool()}
	a.cert, a.key = a.issue(&x509.Certificate{Subject: pkix.Name{CommonName: "test CA"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	a.pool.AddCert(a.cert)
	return a
}

// issue signs a certificate: by itself where there is no CA yet.
func (a *authority) issue(c *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	c.SerialNumber, c.NotBefore, c.NotAfter = big.NewInt(time.Now().UnixNano()), time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	by, with := a.cert, a.key
	if by == nil {
		by, with = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, by, &key.PublicKey, with)
	must(a.t, err)
	issued, err := x509.ParseCertificate(der)
	must(a.t, err)
	return issued, key
}

// tls is the configuration of a node with a certificate for name, and for others.
func (a *authority) tls(name string, others ...string) *tls.Config {
	a.t.Helper()
	cert, key := a.issue(&x509.Certificate{
		DNSNames: append([]string{name}, others...), KeyUsage: x509.KeyUsageDigitalSignature,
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

// within is a context for something that must not take long.
func within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// testLink is one end of a node link, and counts what it refuses.
type testLink struct {
	*Transport
	refused atomic.Int64
}

// newLink is an end that admits members.
func newLink(t *testing.T, c *tls.Config, members ...string) *testLink {
	t.Helper()
	return newLinkWith(t, c, func(*Transport) {}, members...)
}

// newLinkWith is one that is changed before it listens.
func newLinkWith(t *testing.T, c *tls.Config, change func(*Transport), members ...string) *testLink {
	t.Helper()
	l := &testLink{}
	var err error
	l.Transport, err = New(Config{
		TLS: c, Logger: slog.New(slog.DiscardHandler),
		LocalHello: func(string) Hello { return Hello{} },
		Authorize: func(peer string, _ Hello) error {
			if !slices.Contains(members, peer) {
				return errors.New("no member")
			}
			return nil
		},
		OnRaftPeer: func(string) {}, MemberAt: func(string) string { return "" },
		OnReject:    func(string, string, ...any) { l.refused.Add(1) },
		Handler:     func(_ context.Context, peer string, _ Kind, _ []byte) (any, error) { return peer, nil },
		EncodeError: func(error) uint8 { return 1 },
		DecodeError: func(_ uint8, text string) error { return errors.New(text) },
	})
	must(t, err)
	change(l.Transport)
	must(t, l.Listen("127.0.0.1:0", "", false))
	l.Start()
	t.Cleanup(func() { l.Close() })
	return l
}

// ask calls over a link and says who the other end took the caller for.
func ask(t *testing.T, from, to *testLink, id string) (who string, err error) {
	t.Helper()
	err = from.Call(within(t, time.Minute), id, to.listener.Addr().String(), 1, struct{}{}, &who)
	return who, err
}

func TestMembersOfOneCAMayTalk(t *testing.T) {
	ca := newAuthority(t)
	a := newLink(t, ca.tls("node-1"), "node-1", "node-2")
	b := newLink(t, ca.tls("node-2"), "node-1", "node-2")
	if who, err := ask(t, a, b, "node-2"); err != nil || who != "node-1" {
		t.Errorf("%q, %v", who, err)
	}
}

func TestForeignCAIsRefusedAtBothEnds(t *testing.T) {
	ca, foreign := newAuthority(t), newAuthority(t)
	ours := newLink(t, ca.tls("node-1"), "node-1", "node-2")
	theirs := newLink(t, foreign.tls("node-2"), "node-1", "node-2")
	if _, err := ask(t, theirs, ours, "node-1"); err == nil {
		t.Error("a node of another CA was served")
	}
	if _, err := ask(t, ours, theirs, "node-2"); err == nil {
		t.Error("a node of another CA was asked")
	}
	// The dialler trusts us: it is our side that refuses.
	blind := foreign.tls("node-2")
	blind.RootCAs = ca.pool
	if _, err := ask(t, newLink(t, blind, "node-1"), ours, "node-1"); err == nil {
		t.Error("a certificate of another CA was accepted")
	}
}

func TestNodeThatIsNoMemberIsRefused(t *testing.T) {
	ca := newAuthority(t)
	a := newLink(t, ca.tls("node-9"), "node-1")
	b := newLink(t, ca.tls("node-1"), "node-1", "node-2")
	if _, err := ask(t, a, b, "node-1"); err == nil {
		t.Error("a node outside the configuration was served")
	}
}

func TestAnotherNodeAtTheAddressIsRefused(t *testing.T) {
	ca := newAuthority(t)
	a := newLink(t, ca.tls("node-1"), "node-1", "node-2", "node-3")
	b := newLink(t, ca.tls("node-2"), "node-1", "node-2", "node-3")
	if _, err := ask(t, a, b, "node-3"); err == nil || !errors.Is(err, ErrNotSent) {
		t.Errorf("asking node-3 at node-2's address: %v, want it not sent", err)
	}
}

// A certificate that has a node's name among others is not that node's.
func TestPeerSpeaksForTheFirstNameOfItsCertificateAlone(t *testing.T) {
	ca := newAuthority(t)
	a := newLink(t, ca.tls("node-1"), "node-1", "node-2", "node-3")
	b := newLink(t, ca.tls("node-3", "node-2"), "node-1", "node-2", "node-3")
	if who, err := ask(t, a, b, "node-3"); err != nil || who != "node-1" {
		t.Errorf("%q, %v", who, err)
	}
	if _, err := ask(t, a, b, "node-2"); err == nil || !errors.Is(err, ErrNotSent) {
		t.Errorf("asking node-2 where node-3 has its name too: %v, want it not sent", err)
	}
}

// Each end hears what the other says of itself, and either may refuse.
func TestWhatNodesSayOfThemselvesDecidesWhetherTheyTalk(t *testing.T) {
	ca := newAuthority(t)
	end := func(id string, says Hello, wants uint32) *testLink {
		return newLinkWith(t, ca.tls(id), func(l *Transport) {
			l.c.LocalHello = func(string) Hello { return says }
			l.c.Authorize = func(_ string, theirs Hello) error {
				if theirs.Epoch != wants {
					return fmt.Errorf("epoch %d", theirs.Epoch)
				}
				return nil
			}
		})
	}
	for name, c := range map[string]struct {
		here, there uint32 // the epoch that each wants
		ok          bool
	}{
		"both agree":           {2, 1, true},
		"who calls refuses":    {1, 1, false},
		"who is called does":   {2, 2, false},
		"neither is contented": {1, 2, false},
	} {
		one := end("node-1", Hello{Epoch: 1, HasState: true, Index: 7}, c.here)
		_, err := ask(t, one, end("node-2", Hello{Epoch: 2, HasState: true, PeerNotMember: true}, c.there), "node-2")
		if (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, h := range []Hello{{}, {Epoch: 1 << 31, HasState: true, Index: 1 << 63, PeerNotMember: true}, {HasState: true}, {PeerNotMember: true}, {StorageVersion: 1, MaxStorageVersion: 2, Release: "v1.1.0"}} {
		if got, err := readHello(bytes.NewReader(append(h.encode(), "more"...))); err != nil || got != h {
			t.Errorf("%+v arrives as %+v", h, got)
		}
	}
}

func TestOldTLSAndStrangeProtocolsAreRefused(t *testing.T) {
	ca := newAuthority(t)
	l := newLink(t, ca.tls("node-1"), "node-1", "node-2")
	for name, change := range map[string]func(*tls.Config){
		"TLS 1.2":        func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12; c.NextProtos = []string{protocolCall} },
		"no ALPN":        func(c *tls.Config) {},
		"another ALPN":   func(c *tls.Config) { c.NextProtos = []string{"h2"} },
		"no certificate": func(c *tls.Config) { c.Certificates = nil; c.NextProtos = []string{protocolCall} },
	} {
		t.Run(name, func(t *testing.T) {
			c := ca.tls("node-2")
			c.ServerName = "node-1"
			change(c)
			conn, err := tls.Dial("tcp", l.listener.Addr().String(), c)
			if err != nil {
				return
			}
			defer conn.Close()
			must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
			// With TLS 1.3 a client learns of its refusal when it reads. A node would say
			// this, and be answered.
			said := Hello{}.encode()
			_, _ = conn.Write(said[:]) // it may be refused already
			if _, err := conn.Read(make([]byte, 1)); err == nil || isTimeout(err) {
				t.Errorf("the connection is kept: %v", err)
			}
		})
	}
}

func isTimeout(err error) bool {
	var n net.Error
	return errors.As(err, &n) && n.Timeout()
}

func TestSilentConnectionsAreBoundedAndDropped(t *testing.T) {
	ca := newAuthority(t)
	l := newLinkWith(t, ca.tls("node-1"), func(l *Transport) { l.patience = 2 * time.Second }, "node-1", "node-2")
	conns := make([]net.Conn, maxStrangers+8)
	for i := range conns {
		c, err := net.Dial("tcp", l.listener.Addr().String())
		must(t, err)
		defer c.Close()
		conns[i] = c
	}
	began := time.Now()
	for _, c := range conns {
		must(t, c.SetReadDeadline(began.Add(time.Minute)))
		if _, err := io.ReadAll(c); err != nil && isTimeout(err) {
			t.Fatalf("a connection that says nothing is still open after %s", time.Since(began))
		}
	}
	// And members get through again.
	b := newLink(t, ca.tls("node-2"), "node-1", "node-2")
	if _, err := ask(t, b, l, "node-1"); err != nil {
		t.Error(err)
	}
}

// Strangers who say nothing keep no member away, and do not fill memory.
func TestMembersGetThroughAFloodOfStrangers(t *testing.T) {
	ca := newAuthority(t)
	l := newLinkWith(t, ca.tls("node-1"), func(l *Transport) { l.patience = time.Minute }, "node-1", "node-2")
	const strangers = 3 * maxStrangers
	for range strangers {
		c, err := net.Dial("tcp", l.listener.Addr().String())
		must(t, err)
		defer c.Close()
	}
	b := newLink(t, ca.tls("node-2"), "node-1", "node-2")
	if who, err := ask(t, b, l, "node-1"); err != nil || who != "node-2" {
		t.Errorf("%q, %v", who, err)
	}
	for ctx := within(t, time.Minute); l.refused.Load() <= strangers-maxStrangers; time.Sleep(time.Millisecond) {
		must(t, ctx.Err())
	}
	l.mu.Lock()
	waiting := len(l.strangers)
	l.mu.Unlock()
	must(t, l.Close())
	if waiting != maxStrangers-1 || len(l.strangers) != 0 {
		t.Errorf("%d strangers wait, %d after the end", waiting, len(l.strangers))
	}
}

// Strangers who want to join, and say nothing, keep no new node out.
func TestNewNodesGetThroughAFloodOfStrangers(t *testing.T) {
	ca := newAuthority(t)
	l := newLinkWith(t, ca.tls("node-1"), func(l *Transport) {
		l.patience = time.Minute
		l.c.CACert = func() ([]byte, error) { return ca.cert.Raw, nil }
		l.c.HandleJoin = func(context.Context, string, []byte) any { return "welcome" }
	})
	to := l.listener.Addr().String()
	for range maxStrangers + 1 {
		c, err := tls.Dial("tcp", to, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocolJoin}})
		must(t, err)
		defer c.Close()
	}
	var reply string
	err := Join(within(t, time.Minute), nil, to, func([]*x509.Certificate) error { return nil }, "a request", &reply)
	if err != nil || reply != "welcome" {
		t.Errorf("%q, %v", reply, err)
	}
}

func TestOnePeerHasABoundedNumberOfConnections(t *testing.T) {
	ca := newAuthority(t)
	a := newLink(t, ca.tls("node-1"), "node-1", "node-2")
	b := newLink(t, ca.tls("node-2"), "node-1", "node-2")
	for range maxPerPeer {
		_, err := a.dial(within(t, time.Minute), "node-2", b.listener.Addr().String(), protocolCall)
		must(t, err)
	}
	if _, err := a.dial(within(t, time.Minute), "node-2", b.listener.Addr().String(), protocolCall); err == nil {
		t.Errorf("connection %d to one peer", maxPerPeer+1)
	}
}

func TestMissingTrustIsAnErrorAtOpen(t *testing.T) {
	c := newAuthority(t).tls("node-1")
	c.RootCAs = nil
	if _, err := New(Config{TLS: c}); err == nil || !strings.Contains(err.Error(), "RootCAs") {
		t.Errorf("%v, want the missing field named", err)
	}
}

func TestCallsOverlapOnOneConnection(t *testing.T) {
	here, there := net.Pipe()
	release := make(chan struct{})
	const slowly, quickly Kind = 1, 2
	l := newLinkWith(t, newAuthority(t).tls("node-1"), func(l *Transport) {
		l.c.Handler = func(_ context.Context, _ string, kind Kind, _ []byte) (any, error) {
			if kind == slowly {
				<-release
			}
			return uint8(kind), nil
		}
	})
	go l.serveCalls("node-1", there)
	c := newCaller(func(context.Context) (net.Conn, error) { return here, nil })
	defer c.Close()
	call := func(kind Kind) error {
		_, err := c.call(within(t, time.Minute), kind, struct{}{})
		return err
	}
	slow := make(chan error, 1)
	go func() { slow <- call(slowly) }()
	for range 3 * maxCalls {
		must(t, call(quickly))
	}
	close(release)
	must(t, <-slow)
}

func TestLostAnswerIsNotTakenForNotSent(t *testing.T) {
	here, there := net.Pipe()
	c := newCaller(func(context.Context) (net.Conn, error) { return here, nil })
	go func() {
		var q callRequest
		readFrame(bufio.NewReader(there), &q) // it was understood, and maybe done
		there.Close()
	}()
	_, err := c.call(within(t, time.Minute), 1, struct{}{})
	if err == nil || errors.Is(err, ErrNotSent) {
		t.Errorf("%v: the peer had the request", err)
	}
}

func FuzzReadFrame(f *testing.F) {
	for _, v := range []any{callRequest{ID: 1, Kind: 1, Body: []byte{0xa0}}, callReply{ID: 2, Text: "x"}} {
		here, there := net.Pipe()
		go func() { writeFrame(here, bufio.NewWriter(here), v); here.Close() }()
		b, err := io.ReadAll(there)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		var q callRequest
		var r callReply
		if err := readFrame(bufio.NewReader(bytes.NewReader(b)), &q); err == nil && len(q.Body) > len(b) {
			t.Errorf("body of %d bytes from %d", len(q.Body), len(b))
		}
		_ = readFrame(bufio.NewReader(bytes.NewReader(b)), &r)
	})
}

func TestCallGivesUpWhileAnotherOneDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCaller(func(ctx context.Context) (net.Conn, error) {
			<-ctx.Done() // nobody is there
			return nil, ctx.Err()
		})
		go c.call(within(t, time.Hour), 1, struct{}{})
		synctest.Wait()
		began := time.Now()
		_, err := c.call(within(t, time.Second), 1, struct{}{})
		if took := time.Since(began); !errors.Is(err, ErrNotSent) || took != time.Second {
			t.Errorf("after %s: %v", took, err)
		}
	})
}
