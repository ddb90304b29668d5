package dig

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// An expectedAnswer is an RRset that the nodes must serve, according to the API.
type expectedAnswer struct {
	owner   string
	qtype   uint16
	records string // as formatted by testbed.FormatRRset
}

// newExpectedAnswer parses an RRset in the presentation format that the API uses.
func newExpectedAnswer(name, qtype string, ttl uint32, values []string) (expectedAnswer, error) {
	a := expectedAnswer{owner: dns.CanonicalName(name), qtype: dns.StringToType[qtype]}
	var rrs []dns.RR
	for _, v := range values {
		rr, err := dns.NewRR(fmt.Sprintf("%s %d IN %s %s", a.owner, ttl, qtype, v))
		if err != nil {
			return expectedAnswer{}, fmt.Errorf("%s %s: %w", name, qtype, err)
		}
		rrs = append(rrs, rr)
	}
	a.records = testbed.FormatRRset(rrs)
	return a, nil
}

// digAnswersPerServer limits the answers that dig repeats, because each costs a process.
const digAnswersPerServer = 10

// maxQueriesPerConn is the number of queries sent over one TCP connection or UDP socket.
const maxQueriesPerConn = 500

// requireAnswers queries each server for every answer, over both UDP and TCP, and fails the test if
// a response differs. Messages are prefixed with phase.
func requireAnswers(l *testnet.Lab, phase string, answers []expectedAnswer, servers ...string) {
	l.Helper()
	if len(answers) == 0 {
		l.Fatalf("%s: no expected answers to check", phase)
	}
	numQueries, mismatches := compareAllAnswers(answers, servers...)
	if mismatches != nil {
		l.Fatalf("%s: %d of %d answers are wrong, among them:\n%s",
			phase, len(mismatches), numQueries, strings.Join(mismatches[:min(len(mismatches), 5)], "\n"))
	}
	l.Logf("%s: %d correct answers from %d nodes over UDP and TCP", phase, numQueries, len(servers))
}

// compareAllAnswers queries each server for every answer, over both UDP and TCP, and for some of
// them with dig. It returns the number of queries and a description of each response that differs.
func compareAllAnswers(answers []expectedAnswer, servers ...string) (numQueries int, mismatches []string) {
	var (
		wg sync.WaitGroup
		mu sync.Mutex // guards numQueries and mismatches
	)
	sem := make(chan struct{}, 8)
	for _, server := range servers {
		for _, network := range []string{"udp", "tcp"} {
			for batch := range slices.Chunk(answers, maxQueriesPerConn) {
				sem <- struct{}{}
				wg.Go(func() {
					defer func() { <-sem }()
					found := compareAnswers(network, server, batch)
					mu.Lock()
					defer mu.Unlock()
					mismatches = append(mismatches, found...)
					numQueries += len(batch)
				})
			}
		}
	}
	wg.Wait()
	for _, server := range servers {
		for batch := range slices.Chunk(answers, 1+len(answers)/digAnswersPerServer) {
			numQueries++
			if err := compareWithDig(server, batch[0]); err != nil {
				mismatches = append(mismatches, err.Error())
			}
		}
	}
	return numQueries, mismatches
}

// compareAnswers queries server for the answers over a single connection, and returns a description
// of each response that differs.
func compareAnswers(network, server string, answers []expectedAnswer) (mismatches []string) {
	c := dns.Client{Net: network, Timeout: testbed.QueryTimeout, UDPSize: 1232}
	conn, err := c.Dial(server)
	if err != nil {
		return []string{fmt.Sprintf("%s %s: %v", network, server, err)}
	}
	defer conn.Close()
	for _, a := range answers {
		m := new(dns.Msg).SetQuestion(a.owner, a.qtype)
		m.SetEdns0(1232, false)
		r, _, err := c.ExchangeWithConn(m, conn)
		if err != nil {
			return append(mismatches,
				fmt.Sprintf("%s %s: %s %s: %v", network, server, a.owner, dns.TypeToString[a.qtype], err))
		}
		if err := a.checkResponse(r); err != nil {
			mismatches = append(mismatches, fmt.Sprintf("%s %s: %v", network, server, err))
		}
	}
	return mismatches
}

// checkResponse returns an error unless r is a complete, authoritative response with a's records.
func (a expectedAnswer) checkResponse(r *dns.Msg) error {
	got := testbed.FormatRRset(r.Answer)
	if got != a.records || r.Rcode != dns.RcodeSuccess || !r.Authoritative || r.Truncated {
		return fmt.Errorf("%s %s: %s aa=%v tc=%v\n got %s\nwant %s",
			a.owner, dns.TypeToString[a.qtype], dns.RcodeToString[r.Rcode],
			r.Authoritative, r.Truncated, got, a.records)
	}
	return nil
}

// compareWithDig returns an error unless dig, which serves as an independent client, gets a from
// server.
func compareWithDig(server string, a expectedAnswer) error {
	host, port, _ := strings.Cut(server, ":")
	out, err := exec.Command("dig", "@"+host, "-p", port, "+noall", "+answer", "+norecurse", "+tries=1",
		fmt.Sprint("+time=", testbed.QueryTimeout.Seconds()), "-q", a.owner, "-t", dns.TypeToString[a.qtype]).Output()
	var rrs []dns.RR
	zp := dns.NewZoneParser(bytes.NewReader(out), ".", "")
	for rr, ok := zp.Next(); ok; rr, ok = zp.Next() {
		rrs = append(rrs, rr)
	}
	err = errors.Join(err, zp.Err())
	if got := testbed.FormatRRset(rrs); got != a.records || err != nil {
		return fmt.Errorf("dig %s %s at %s (%v):\n got %s\nwant %s",
			a.owner, dns.TypeToString[a.qtype], server, err, got, a.records)
	}
	return nil
}
