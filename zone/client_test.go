package zone

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

func newTestClient(t testing.TB) (*Client, context.Context) {
	t.Helper()
	client := NewClient()
	t.Cleanup(client.Close)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	return client, ctx
}

// sampleQuestions returns questions that result in answers, NODATA, NXDOMAIN and REFUSED.
func sampleQuestions(t testing.TB) []Question {
	t.Helper()
	var list []Question
	for _, q := range []struct {
		name string
		typ  dnsdata.Type
	}{
		{"short.p-dns.test", dnsdata.TypeTXT}, {"short.p-dns.test", dnsdata.TypeA}, {"nothing.p-dns.test", dnsdata.TypeTXT},
		{"elsewhere.example", dnsdata.TypeA}, {"p-dns.test", dnsdata.TypeSOA}, {"p-dns.test", dnsdata.TypeNS},
	} {
		n, err := dnsdata.ParseName(q.name)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, Question{n, q.typ})
	}
	return list
}

func TestClientSharesOneConnection(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	client, ctx := newTestClient(t)
	questions := sampleQuestions(t)
	var wg sync.WaitGroup
	for i := range 40 {
		wg.Go(func() {
			rotated := append(questions[i%len(questions):len(questions):len(questions)],
				questions[:i%len(questions)]...)
			replies, err := client.Query(ctx, s.Addresses()[0].String(), rotated)
			if err != nil {
				t.Errorf("Query: %v", err)
				return
			}
			for j, reply := range replies {
				wire, err := rotated[j].packQuery(0)
				if err != nil || string(reply[headerSize:len(wire)]) != string(wire[headerSize:]) {
					t.Errorf("reply for %s does not repeat that question (pack error: %v)", rotated[j], err)
				}
			}
		})
	}
	wg.Wait()
	if open := len(s.openConns()); open != 1 {
		t.Errorf("server has %d connections, want 1", open)
	}
}

func TestClientReconnectsAfterServerCloses(t *testing.T) {
	l := testLimits()
	l.maxQueriesPerConn = 9 // the server closes each connection in the middle of a batch
	s := startTestServer(t, l, "127.0.0.1")
	client, ctx := newTestClient(t)
	for range 20 {
		if _, err := client.Query(ctx, s.Addresses()[0].String(), sampleQuestions(t)); err != nil {
			t.Fatal(err)
		}
	}
	defaultServer := startTestServer(t, testLimits(), "127.0.0.1")
	var questions []Question
	for len(questions) < testLimits().maxQueriesPerConn {
		questions = append(questions, sampleQuestions(t)...)
	}
	var wg sync.WaitGroup
	for range 3 { // they exhaust each other's connections
		wg.Go(func() {
			replies, err := client.Query(ctx, defaultServer.Addresses()[0].String(), questions)
			if err != nil || len(replies) != len(questions) {
				t.Errorf("Query returned %d replies, error %v; want %d replies", len(replies), err, len(questions))
			}
		})
	}
	wg.Wait()
}

// startFakeTCPServer starts a TCP server that replies to each query with the result of answer, or
// not at all if that is nil. It returns the server's address.
func startFakeTCPServer(t testing.TB, answer func(query []byte) []byte) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				for {
					var size [2]byte
					if _, err := io.ReadFull(conn, size[:]); err != nil {
						return
					}
					query := make([]byte, binary.BigEndian.Uint16(size[:]))
					if _, err := io.ReadFull(conn, query); err != nil {
						return
					}
					if reply := answer(query); reply != nil {
						conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
					}
				}
			}()
		}
	}()
	return l.Addr().String()
}

func TestClientRejectsMismatchedReply(t *testing.T) {
	client, ctx := newTestClient(t)
	server := startFakeTCPServer(t, func(query []byte) []byte {
		reply := append([]byte{}, query...)
		reply[2] |= 0x80
		reply[headerSize+1] ^= 1 // change the name
		return reply
	})
	_, err := client.Query(ctx, server, sampleQuestions(t)[:1])
	if err == nil || !strings.Contains(err.Error(), server) {
		t.Errorf("Query with a mismatched reply: error = %v, want one that names %s", err, server)
	}
	short := startFakeTCPServer(t, func(query []byte) []byte { return query[:headerSize-1] })
	if _, err := client.Query(ctx, short, sampleQuestions(t)[:1]); err == nil {
		t.Error("Query with a truncated reply header succeeded, want an error")
	}
}

// An unresponsive server may have vanished without closing the connection, so the client must not
// reuse it.
func TestClientDropsUnresponsiveConnection(t *testing.T) {
	client, ctx := newTestClient(t)
	server := startFakeTCPServer(t, func(query []byte) []byte {
		if strings.Contains(string(query), "nothing") {
			<-ctx.Done() // this connection never answers again
		}
		return query
	})
	shortCtx, cancel := context.WithTimeout(ctx, 2*clientStallTimeout)
	defer cancel()
	if _, err := client.Query(shortCtx, server, sampleQuestions(t)[2:]); err == nil {
		t.Fatal("Query to an unresponsive server succeeded, want an error")
	}
	if _, err := client.Query(ctx, server, sampleQuestions(t)[:1]); err != nil {
		t.Errorf("Query after the server recovered: %v", err)
	}
}

func TestQuerySOARequiresAuthority(t *testing.T) {
	server := startTestServer(t, testLimits(), "127.0.0.1").Addresses()[0].String()
	client, ctx := newTestClient(t)
	for name, isApex := range map[string]bool{"p-dns.test": true, "short.p-dns.test": false, "other.example": false} {
		if _, err := client.QuerySOA(ctx, server, mustParseName(t, name)); (err == nil) != isApex {
			t.Errorf("QuerySOA(%s) = %v, want success = %t", name, err, isApex)
		}
	}
}

// startStaticServer starts a TCP name server that serves records and refuses names outside
// old.test. It returns the server's address.
func startStaticServer(t *testing.T, records ...string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{Listener: ln, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		if !dns.IsSubDomain("old.test.", q.Question[0].Name) {
			m.Rcode = dns.RcodeRefused
		}
		for _, text := range records {
			rr, err := dns.NewRR(text)
			if err != nil {
				t.Error(err)
				continue
			}
			h := rr.Header()
			if h.Name == q.Question[0].Name && (h.Rrtype == q.Question[0].Qtype || h.Rrtype == dns.TypeCNAME) {
				m.Answer = append(m.Answer, rr)
			}
		}
		if err := w.WriteMsg(m); err != nil {
			t.Error(err)
		}
	})}
	go func() { _ = s.ActivateAndServe() }() // returns when the listener is closed
	t.Cleanup(func() { ln.Close() })
	return ln.Addr().String()
}

func TestCompareReportsDifferingAnswers(t *testing.T) {
	old := startStaticServer(t,
		`same.old.test. 60 TXT "one two"`, "mx.old.test. 60 MX 10 B.test.", "mx.old.test. 60 MX 20 a.test.",
		"moved.old.test. 60 A 192.0.2.1", "alias.old.test. 60 CNAME elsewhere.test.", "gone.old.test. 60 A 192.0.2.3")
	updated := startStaticServer(t,
		`same.old.test. 300 TXT "one" " two"`, "mx.old.test. 60 MX 20 a.test.", "mx.old.test. 60 MX 10 b.test.",
		"moved.old.test. 60 A 192.0.2.2", "alias.old.test. 60 A 192.0.2.9")
	var questions []Question
	addQuestions := func(name string, types ...dnsdata.Type) {
		for _, typ := range types {
			questions = append(questions, Question{mustParseName(t, name), typ})
		}
	}
	addQuestions("same.old.test", dnsdata.TypeTXT)
	addQuestions("mx.old.test", dnsdata.TypeMX)
	addQuestions("moved.old.test", dnsdata.TypeA)
	addQuestions("alias.old.test", dnsdata.TypeA)
	addQuestions("gone.old.test", dnsdata.TypeA, dnsdata.TypeAAAA)
	addQuestions("other.test", dnsdata.TypeA)
	for len(questions) < 3*compareBatchSize { // span several batches
		addQuestions("same.old.test", dnsdata.TypeTXT)
	}
	addQuestions("moved.old.test", dnsdata.TypeA)

	client := NewClient()
	defer client.Close()
	diffs, err := client.Compare(t.Context(), old, updated, questions)
	if err != nil {
		t.Fatal(err)
	}
	var got strings.Builder
	for _, d := range diffs {
		fmt.Fprintf(&got, "%s: %s, %s\n", questions[d.Index].Name.Host(), d.Old, d.New)
	}
	const want = `moved.old.test: 192.0.2.1, 192.0.2.2
alias.old.test: alias of elsewhere.test., 192.0.2.9
gone.old.test: 192.0.2.3, nothing
moved.old.test: 192.0.2.1, 192.0.2.2
`
	if got.String() != want {
		t.Errorf("Compare returned\n%s\nwant\n%s", got.String(), want)
	}
	if _, err := client.Compare(t.Context(), old, "127.0.0.1:1", questions); err == nil {
		t.Error("Compare with an unreachable server succeeded, want an error")
	}
}
