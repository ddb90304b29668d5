package zone

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/test/testnet"
	"authd/zone/dnsdata"
)

// numGeneratedRRsets is the number of random RRsets that the name servers load. Each has its own
// name, so it must be below maxNamesPerDelegatedZone.
const numGeneratedRRsets = 3000

// A secondary rejects a whole zone if it considers one record malformed. BIND, Knot, NSD and
// PowerDNS must therefore load every record that authd accepts, both as authd formats it and as it
// serves it. The test generates valid and invalid values from a fixed seed.
func TestSecondariesLoadAcceptedRecords(t *testing.T) {
	testnet.RequirePrograms(t, "named-checkzone", "kzonecheck", "nsd-checkzone", "pdnsutil", "sqlite3", "dig")
	apex := mustParseName(t, "judged.test")
	sets, rejected := generateRRsets(t, recordGenerator{rand.New(rand.NewPCG(2026, 0))}, apex)
	sets = append(sets, parseValidRecords(t, apex)...)
	t.Logf("%d records accepted, %d rejected", len(sets), rejected)
	if rejected < numGeneratedRRsets/4 {
		t.Errorf("%d generated records were rejected, want at least %d", rejected, numGeneratedRRsets/4)
	}
	var written strings.Builder
	for _, s := range sets {
		for _, v := range s.Values() {
			fmt.Fprintf(&written, "%s %d IN %s %s\n", s.Owner, s.TTL, s.Type, v)
		}
	}
	checkZoneLoads(t, "as written", apex, written.String())
	checkZoneLoads(t, "as served", apex, digAll(t, apex, sets))
}

// generateRRsets generates random records until [dnsdata.ParseRRset] has accepted numGeneratedRRsets of
// them. It also returns the number that were rejected.
func generateRRsets(t *testing.T, g recordGenerator, apex dnsdata.Name) (sets []dnsdata.RRset, rejected int) {
	t.Helper()
	accepted := map[string]int{}
	tryAdd := func(kind, value string) (s dnsdata.RRset, ok bool) {
		typ, err := dnsdata.ParseType(kind)
		if err != nil {
			t.Fatal(err)
		}
		owner, err := apex.Child(fmt.Sprintf("r%d", len(sets)))
		if err != nil {
			t.Fatal(err)
		}
		if s, err = dnsdata.ParseRRset(owner, typ, TTLMail, []string{value}); err != nil {
			rejected++
			return s, false
		}
		if typ == dnsdata.TypeDS { // a DS record requires a delegation
			sets = append(sets, dnsdata.RRset{
				Owner: owner,
				Type:  dnsdata.TypeNS,
				TTL:   TTLMail,
				Data:  [][]byte{[]byte(nameOrPanic("ns.other.example"))},
			})
		}
		sets = append(sets, s)
		accepted[kind]++
		return s, true
	}
	for len(sets) < numGeneratedRRsets {
		kind, value := g.randomValue()
		if s, ok := tryAdd(kind, value); ok && g.IntN(3) == 0 {
			tryAdd(kind, g.corrupt(s.Data[0]))
		}
	}
	for _, kind := range dnsdata.SupportedTypes() {
		if n := accepted[kind.String()]; n < 20 {
			t.Errorf("generated %d valid records of type %s, want at least 20; add values to valueTemplates", n, kind)
		}
	}
	return sets, rejected
}

// checkZoneLoads checks that all four name servers load a zone with the given records.
func checkZoneLoads(t *testing.T, desc string, apex dnsdata.Name, records string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "zone")
	header := "$TTL 300\n@ SOA ns.other.example. hostmaster.other.example. 1 2 3 4 5\n@ NS ns.other.example.\n"
	if err := os.WriteFile(file, []byte(header+records), 0o644); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "pdns.conf"),
		[]byte("launch=gsqlite3\ngsqlite3-database="+dir+"/db\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, command := range [][]string{
		{"named-checkzone", "-i", "local", apex.Host(), file}, // makes no network queries
		{"kzonecheck", "-v", "-o", apex.Host(), file},
		{"nsd-checkzone", apex.Host(), file},
		{"sqlite3", dir + "/db", ".read /usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql"},
		{"pdnsutil", "--config-dir=" + dir, "load-zone", apex.Host(), file},
		{"pdnsutil", "--config-dir=" + dir, "check-zone", apex.Host()},
	} {
		program, err := testnet.FindProgram(command[0])
		if err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(program, command[1:]...).CombinedOutput()
		if err == nil {
			continue
		}
		t.Errorf("records %s: %s failed: %v\n%.2000s", desc, command[0], err, out)
		lines := strings.Split(header+records, "\n")
		for _, match := range regexp.MustCompile(`(?:zone:|line )(\d+)`).FindAllStringSubmatch(string(out), 20) {
			if n, _ := strconv.Atoi(match[1]); n > 0 && n <= len(lines) {
				t.Logf("line %d: %s", n, lines[n-1])
			}
		}
	}
}

// digAll serves sets and queries each with dig, which parses the wire format as BIND does. It
// returns the records that dig prints.
func digAll(t *testing.T, apex dnsdata.Name, sets []dnsdata.RRset) string {
	t.Helper()
	plan := delegatedPlan(t, apex.Host(), strings.Repeat("a", domainIDLength))
	plan.Records = sets
	server, err := listen(ServerConfig{
		Workers: 1, Index: newTestIndex(t, plan), Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")},
	}, defaultLimits())
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		server.Close(ctx)
	}()
	var questions strings.Builder
	for _, s := range sets {
		fmt.Fprintf(&questions, "%s %s\n", s.Owner, s.Type)
	}
	file := filepath.Join(t.TempDir(), "questions")
	if err := os.WriteFile(file, []byte(questions.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	addr := server.Addresses()[0]
	// Use a different source address. On the same one, dig could be assigned the server's port and
	// receive its own query.
	out, err := exec.Command("dig", "-b", "127.0.0.2", "@"+addr.Addr().String(), "-p",
		fmt.Sprint(addr.Port()), "+timeout=30", "+norecurse", "+noall", "+answer", "+authority", "-f", file).Output()
	if err != nil {
		t.Fatalf("dig: %v", err)
	}
	var records strings.Builder
	answers := 0
	for line := range strings.Lines(string(out)) {
		switch {
		case strings.HasPrefix(line, ";; communications error"): // dig retries on a busy machine; the count below catches losses
		case strings.HasPrefix(line, ";;"):
			t.Errorf("unexpected message from dig: %s", line)
		case strings.TrimSpace(line) != "" && line[0] != ';':
			answers++
			records.WriteString(line)
		}
	}
	if answers != len(sets) {
		t.Errorf("dig printed %d records, want %d", answers, len(sets))
	}
	return records.String()
}
