package zone

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/zone/dnsdata"
)

var update = flag.Bool("update", false, "rewrite the expected replies in testdata/answers")

const scenarioDir = "../testdata/answers"

func TestMain(m *testing.M) {
	testenv.ConfigureRapid()
	m.Run()
}

// TestAnswers runs every scenario in testdata/answers over UDP and TCP, both directly against a
// Responder and through real sockets.
func TestAnswers(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(scenarioDir, "*.txt"))
	if err != nil || len(files) < 60 {
		t.Fatalf("Glob(%s) found %d scenarios, error %v; want at least 60", scenarioDir, len(files), err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			runScenario(t, file)
		})
	}
}

func runScenario(t *testing.T, file string) {
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	text := string(raw)
	if first, _, _ := strings.Cut(text, "\n"); !strings.HasPrefix(first, "# ") ||
		!strings.Contains(first, "RFC ") && !strings.Contains(first, "ARCHITECTURE") {
		t.Errorf("first line = %q, want a comment that cites an RFC or ARCHITECTURE", first)
	}
	s := parseScenario(t, text)
	if len(s.questions) == 0 {
		t.Fatal("scenario has no queries")
	}
	idx := s.buildIndex(t)
	if *update {
		rewriteScenarioFile(t, file, text, s, idx)
		return
	}
	server, err := Listen(ServerConfig{Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")},
		Workers: 1, Index: idx, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close(context.Background())
	for _, q := range s.questions {
		for _, transport := range q.transports {
			m := scenarioQuery(q, transport)
			checkScenarioReply(t, q, transport+" responder", m, replyInProcess(t, idx, m, transport == "tcp"))
			checkScenarioReply(t, q, transport+" socket", m,
				exchangeOverSocket(t, server.Addresses()[0].String(), m, transport == "tcp"))
		}
	}
}

// scenarioQuery returns the query message for q over the given transport.
func scenarioQuery(q scenarioQuestion, transport string) *dns.Msg {
	m := new(dns.Msg)
	m.Id = 4711
	m.Question = []dns.Question{{Name: q.name, Qtype: uint16(q.qtype), Qclass: dns.ClassINET}}
	if transport != "udp512" {
		m.SetEdns0(MaxUDPSize, false)
	}
	return m
}

func replyInProcess(t *testing.T, idx *Index, m *dns.Msg, tcp bool) *dns.Msg {
	t.Helper()
	packet, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	out := NewResponder(idx, "").Reply(nil, packet, tcp)
	reply := new(dns.Msg)
	if err := reply.Unpack(out); err != nil {
		t.Fatalf("unpacking %x: %v", out, err)
	}
	limit := map[bool]int{true: MaxTCPSize, false: MaxUDPSize}[tcp]
	if len(out) > limit || m.IsEdns0() == nil && len(out) > MinUDPSize {
		t.Errorf("reply has %d bytes, want at most %d with EDNS and %d without", len(out), limit, MinUDPSize)
	}
	return reply
}

func exchangeOverSocket(t *testing.T, address string, m *dns.Msg, tcp bool) *dns.Msg {
	t.Helper()
	client := dns.Client{Net: "udp", Timeout: testTimeout, UDPSize: MaxUDPSize}
	if tcp {
		client.Net = "tcp"
	}
	reply, _, err := client.Exchange(m, address)
	if err != nil && (reply == nil || !reply.Truncated) {
		t.Fatalf("Exchange over %s: %v", client.Net, err)
	}
	return reply
}

// checkScenarioReply compares the reply to m with the one that q expects.
func checkScenarioReply(t *testing.T, q scenarioQuestion, transport string, m, reply *dns.Msg) {
	t.Helper()
	got := formatReply(reply)
	want := slices.Clone(q.wantLines)
	for i := range got {
		got[i] = expandMacros(got[i])
	}
	if !slices.Equal(got, want) {
		t.Errorf("line %d, %s %s by %s:\n  got\n    %s\n  want\n    %s", q.line, q.name, q.qtype, transport,
			strings.Join(got, "\n    "), strings.Join(want, "\n    "))
	}
	switch {
	case reply.Id != m.Id || !reply.Response || reply.RecursionAvailable || reply.RecursionDesired:
		t.Errorf("line %d, %s: header = %v, want the query's ID and QR, without RA or RD",
			q.line, transport, reply.MsgHdr)
	case len(reply.Question) != 1 || reply.Question[0] != m.Question[0]:
		t.Errorf("line %d, %s: question = %v, want %v", q.line, transport, reply.Question, m.Question)
	case (reply.IsEdns0() == nil) != (m.IsEdns0() == nil):
		t.Errorf("line %d, %s: OPT = %v, want one only if the query has one", q.line, transport, reply.IsEdns0())
	}
}

// formatReply returns m in the format of scenario files, without its OPT record.
func formatReply(m *dns.Msg) []string {
	head := "reply " + dns.RcodeToString[m.Rcode]
	if m.Authoritative {
		head += " aa"
	}
	if m.Truncated {
		head += " tc"
	}
	lines := []string{head}
	for _, section := range []struct {
		name    string
		records []dns.RR
	}{{"answer", m.Answer}, {"authority", m.Ns}, {"additional", m.Extra}} {
		for _, rr := range section.records {
			h := rr.Header()
			if h.Rrtype == dns.TypeOPT {
				continue
			}
			data := strings.SplitN(rr.String(), "\t", 5)[4] // skip the name, TTL, class and type
			lines = append(lines,
				restoreMacros(fmt.Sprintf("%s %s %d %s %s", section.name, h.Name, h.Ttl, dnsdata.Type(h.Rrtype), data)))
		}
	}
	return lines
}

// rewriteScenarioFile rewrites a scenario file with the current replies. Review the diff before
// committing it.
func rewriteScenarioFile(t *testing.T, file, text string, s *scenario, idx *Index) {
	var out []string
	numQueries := 0
	skip := false
	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, "reply") || skip && strings.HasPrefix(line, "  ") {
			continue
		}
		out = append(out, line)
		skip = strings.HasPrefix(line, "query")
		if !skip {
			continue
		}
		q := s.questions[numQueries]
		numQueries++
		lines := formatReply(replyInProcess(t, idx, scenarioQuery(q, q.transports[0]), q.transports[0] == "tcp"))
		out = append(out, lines[0])
		for _, l := range lines[1:] {
			out = append(out, "  "+l)
		}
	}
	if err := os.WriteFile(file, []byte(strings.Join(out, "\n")), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestValidatorAcceptsRenderedAnswers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		plans := plansByDomainNumber{}
		g.applyRandomChanges(g.newIndex(), plans, 6)
		var validator AnswersValidator
		for _, p := range plans {
			b := must(Render(*p))
			if err := validator.Check(b); err != nil {
				t.Fatalf("Check(Render(%+v)) = %v, want nil", p, err)
			}
			if b.Tenant() != p.Tenant || b.Pool() != p.Pool || b.Serial() != p.Serial {
				t.Fatalf("Tenant, Pool, Serial = %d, %d, %d, want those of the plan %+v",
					b.Tenant(), b.Pool(), b.Serial(), p)
			}
		}
	})
}

// However the bytes of rendered answers are corrupted, either the validator rejects them or all
// queries can be answered without a panic.
func TestCorruptAnswersAreRejectedOrSafe(t *testing.T) {
	rejected, accepted := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		plans := plansByDomainNumber{}
		g.applyRandomChanges(g.newIndex(), plans, 4)
		var validator AnswersValidator
		for _, d := range slices.Sorted(maps.Keys(plans)) { // sorted, so that failures are reproducible
			data := []byte(must(Render(*plans[d])))
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				data[rapid.IntRange(0, len(data)-1).Draw(t, "at")] = rapid.Byte().Draw(t, "octet")
			}
			if rapid.IntRange(0, 7).Draw(t, "cut") == 0 {
				data = data[:rapid.IntRange(0, len(data)).Draw(t, "length")]
			}
			b := Answers(data)
			if err := validator.Check(b); err != nil {
				if !errors.Is(err, errDamagedAnswers) {
					t.Fatalf("Check = %v, want %v", err, errDamagedAnswers)
				}
				rejected++
				continue
			}
			accepted++
			g.queryAllNames(t, b)
		}
	})
	if rejected == 0 || accepted == 0 {
		t.Errorf("validator rejected %d and accepted %d corrupt values, want some of each", rejected, accepted)
	}
}

// Whichever flag of a node is flipped, either the validator rejects the answers or they can be
// listed and queried without a panic, even if their pool and platform zones are missing.
func TestCorruptNodeFlagsAreRejectedOrSafe(t *testing.T) {
	for _, plan := range []Plan{delegatedPlan(t, "mail.shop.example", "abc"), cnamePlan(t, "abc")} {
		intact := must(Render(plan))
		var names []dnsdata.Name
		for _, set := range ServedRRsets(intact, mustRenderPool(t, testPool(t)),
			[]*Platform{mustRenderPlatform(t, testPlatform(t))}) {
			names = append(names, set.Owner)
		}
		for i := range countNodes(recordBlock(intact)) {
			off := int(readUint32(recordBlock(intact), blockHeaderSize+i*nodeIndexEntrySize+4)) + 2
			for flag := range 16 {
				data := []byte(intact)
				binary.LittleEndian.PutUint16(data[off:], binary.LittleEndian.Uint16(data[off:])^1<<flag)
				b := Answers(data)
				if err := new(AnswersValidator).Check(b); err != nil {
					continue
				}
				for _, idx := range []*Index{NewIndex(), newTestIndex(t)} {
					indexAndQuery(t, idx, b, names)
				}
			}
		}
	}
}

// queryAllNames adds b to an index and looks up all of the generator's names.
func (g *planGenerator) queryAllNames(t *rapid.T, b Answers) {
	indexAndQuery(t, g.newIndex(), b, g.candidateNames)
	for _, n := range g.candidateNames {
		b.LookupTXT(n)
	}
}

// indexAndQuery adds b to idx, queries its anchors and the given names, and lists its records.
func indexAndQuery(t interface{ Fatalf(string, ...any) }, idx *Index, b Answers, names []dnsdata.Name) {
	e := idx.Edit()
	e.bulkLoadParallel(1, []Answers{b})
	e.Commit()
	r := NewResponder(idx, "")
	buffer := make([]byte, 0, 4096)
	for _, n := range append(b.Anchors(), names...) {
		for _, typ := range []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeTXT, dnsdata.TypeMX, dnsdata.TypeNS, dnsdata.TypeSOA, dnsdata.TypeCNAME, dnsdata.TypeDS, dnsdata.TypeANY} {
			q := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, n...)
			reply := r.Reply(buffer, append(q, byte(typ>>8), byte(typ), 0, 1), false)
			if len(reply) > 0 && !bytes.Equal(reply[:2], q[:2]) {
				t.Fatalf("%s %s: reply ID differs from the query ID", n, typ)
			}
		}
	}
	ServedRRsets(b, nil, nil)
}
