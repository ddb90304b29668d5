package zone

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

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
	addQuestions := func(name string, types ...Type) {
		for _, typ := range types {
			questions = append(questions, Question{mustParseName(t, name), typ})
		}
	}
	addQuestions("same.old.test", TypeTXT)
	addQuestions("mx.old.test", TypeMX)
	addQuestions("moved.old.test", TypeA)
	addQuestions("alias.old.test", TypeA)
	addQuestions("gone.old.test", TypeA, TypeAAAA)
	addQuestions("other.test", TypeA)
	for len(questions) < 3*compareBatchSize { // span several batches
		addQuestions("same.old.test", TypeTXT)
	}
	addQuestions("moved.old.test", TypeA)

	client := NewClient(nil)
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
