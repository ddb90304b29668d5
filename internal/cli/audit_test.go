package cli

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/auditlog"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/cmdenv"
)

// encodeLogLine encodes v as authd writes it to a log file: as JSON without HTML escaping.
func encodeLogLine(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// sampleAuditLines returns the lines of an audit file with six entries, the fourth of which is
// replaced by a gap marker.
func sampleAuditLines(t *testing.T) [][]byte {
	t.Helper()
	st := state.Empty()
	for i := range 6 {
		st, _, _ = st.Apply(st.Index()+1, []state.Entry{{
			At: 1_800_000_000, Actor: "a1", Source: "192.0.2.1", Reason: "<why>",
			Command: accounts.AddTenant{ID: string(rune('a' + i)), Name: "T"},
		}})
	}
	var lines [][]byte
	for e := range st.AuditLog().EventsAfter(0) {
		line, err := encodeLogLine(e)
		if e.Seq == 4 {
			line, err = encodeLogLine(auditlog.Line{
				Gap:  &auditlog.Gap{After: 3, Until: 4, Reason: "away"},
				Hash: e.Hash,
			})
		}
		if err != nil {
			t.Fatal(err)
		}
		lines = append(lines, line)
	}
	return lines
}

func verifyAuditLines(t *testing.T, lines [][]byte) (*auditlog.Verifier, error) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "audit-0001.jsonl")
	if err := os.WriteFile(name, append(bytes.Join(lines, []byte("\n")), '\n'), 0o600); err != nil {
		t.Fatal(err)
	}
	return verifyLogFiles([]string{name}, nil)
}

func lastVerifiedSeq(v *auditlog.Verifier) uint64 {
	seq, _ := v.Head()
	return seq
}

func TestVerifyAcceptsValidAuditFile(t *testing.T) {
	v, err := verifyAuditLines(t, sampleAuditLines(t))
	if err != nil {
		t.Fatal(err)
	}
	if v.NumEntries != 5 || v.FirstSeq != 1 || lastVerifiedSeq(v) != 6 {
		t.Errorf("verify whole file = %+v, want 5 entries from 1 to 6", v)
	}
	if len(v.Gaps) != 1 {
		t.Errorf("verify whole file = %+v, want 1 gap", v)
	}
	// Verification starts at the first available entry, so archived files are not needed.
	v, err = verifyAuditLines(t, sampleAuditLines(t)[1:])
	if err != nil || v.FirstSeq != 2 || lastVerifiedSeq(v) != 6 {
		t.Errorf("verify without the first entry = %+v, %v, want entries 2 to 6", v, err)
	}
}

func TestVerifyRejectsEmptyFilesAndMisplacedGaps(t *testing.T) {
	if _, err := verifyAuditLines(t, nil); err == nil {
		t.Error("verifying an empty file succeeded, want an error")
	}
	err := func() error { _, err := verifyLogFiles(nil, nil); return err }()
	if err == nil || !strings.Contains(err.Error(), "no entries") {
		t.Errorf("verifyLogFiles(no files) = %v, want an error with \"no entries\"", err)
	}
	lines := sampleAuditLines(t)
	if _, err := verifyAuditLines(t, append(lines[:1:1], lines[3:]...)); err == nil ||
		!strings.Contains(err.Error(), "a gap that starts after entry 3 is recorded after entry 1") {
		t.Errorf("verify with entries removed before a gap = %v, want an error that the gap follows entry 1", err)
	}
}

// The files of a node form one hash chain, so verification must detect a file that is missing from
// the middle or is out of order.
func TestVerifyDetectsMissingOrReorderedFiles(t *testing.T) {
	lines, dir := sampleAuditLines(t)[:3], t.TempDir()
	var names []string
	for i, line := range lines {
		name := filepath.Join(dir, "audit-000"+string(rune('1'+i))+".jsonl")
		if err := os.WriteFile(name, append(line, '\n'), 0o600); err != nil {
			t.Fatal(err)
		}
		names = append(names, name)
	}
	if v, err := verifyLogFiles(names, nil); err != nil || v.NumEntries != 3 || lastVerifiedSeq(v) != 3 {
		t.Errorf("verifyLogFiles(all files) = %+v, %v, want 3 entries ending at 3", v, err)
	}
	for wantErr, files := range map[string][]string{
		"audit-0003.jsonl: line 1: entry 3 follows entry 1": {names[0], names[2]},
		"audit-0001.jsonl: line 1: entry 1 follows entry 2": {names[1], names[0]},
	} {
		if _, err := verifyLogFiles(files, nil); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("verifyLogFiles(%q) = %v, want an error with %q", files, err, wantErr)
		}
	}
}

// If each file starts with the hash of the preceding entry, the oldest files may be absent. The
// remaining files must still be verified in full, and a missing file between two others must be
// detected.
func TestVerifyAllowsMissingOldestFiles(t *testing.T) {
	lines := sampleAuditLines(t)
	var names []string
	dir := t.TempDir()
	write := func(name string, lines ...[]byte) {
		if err := os.WriteFile(name, append(bytes.Join(lines, []byte("\n")), '\n'), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for i, line := range lines[:3] {
		names = append(names, filepath.Join(dir, "audit-000"+string(rune('1'+i))+".jsonl"))
		if i == 0 {
			write(names[i], line)
			continue
		}
		var prev audit.Event
		if err := json.Unmarshal(lines[i-1], &prev); err != nil {
			t.Fatal(err)
		}
		first, err := encodeLogLine(auditlog.Line{PreviousSeq: prev.Seq, Hash: prev.Hash})
		if err != nil {
			t.Fatal(err)
		}
		write(names[i], first, line)
	}
	if v, err := verifyLogFiles(names, nil); err != nil || v.NumEntries != 3 || v.FirstSeq != 1 {
		t.Errorf("verifyLogFiles(all files) = %+v, %v, want 3 entries starting at 1", v, err)
	}
	v, err := verifyLogFiles(names[1:], nil)
	if err != nil {
		t.Fatal(err)
	}
	if v.NumEntries != 2 || v.FirstSeq != 2 || lastVerifiedSeq(v) != 3 {
		t.Errorf("verifyLogFiles(without the first file) = %+v, want entries 2 to 3", v)
	}
	if _, err := verifyLogFiles([]string{names[0], names[2]}, nil); err == nil ||
		!strings.Contains(err.Error(), "starts after entry 2, but the previous file ends at entry 1") {
		t.Errorf("verifyLogFiles(without the second file) = %v, want an error about the missing entry 2", err)
	}
	text, err := os.ReadFile(names[1])
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(names[1],
		bytes.Replace(text, []byte("192.0.2.1"), []byte("192.0.2.2"), 1), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := verifyLogFiles(names[1:], nil); err == nil ||
		!strings.Contains(err.Error(), "entry 2 has been altered") {
		t.Errorf("verifyLogFiles(first remaining entry altered) = %v, want an error that entry 2 has been altered", err)
	}
}

// Verification through the API must detect a wrong last entry, head hash or base hash, and entries
// that are missing between pages.
func TestVerifyDetectsTamperedAuditPages(t *testing.T) {
	var entries []api.Event
	st := state.Empty()
	for i := range 6 {
		st, _, _ = st.Apply(st.Index()+1, []state.Entry{
			{At: 1_800_000_000, Actor: "a1", Command: accounts.AddTenant{ID: string(rune('a' + i)), Name: "T"}},
		})
	}
	for e := range st.AuditLog().EventsAfter(0) {
		entries = append(entries, api.Event(*e))
	}
	for wantErr, alter := range map[string]func(first, second *api.AuditPage){
		"": func(*api.AuditPage, *api.AuditPage) {},
		"the cluster reports entry 6 with hash " +
			entries[4].Hash: func(_, second *api.AuditPage) { second.HeadHash = entries[4].Hash },
		"the cluster reports entry 7 with": func(_, second *api.AuditPage) { second.NewestSeq = 7 },
		"the chain ends at entry 5":        func(_, second *api.AuditPage) { second.Items = second.Items[:1] },
		"entry 5 follows entry 3":          func(first, _ *api.AuditPage) { first.Items = first.Items[:3] },
		"entry 1 has been altered":         func(first, _ *api.AuditPage) { first.HashBeforeOldest = entries[0].Hash },
		"entry 5 has been altered: its hash should be " +
			entries[4].Hash: func(_, second *api.AuditPage) { second.Items[0].Hash = entries[3].Hash },
	} {
		next := uint64(4)
		first := api.AuditPage{
			Items:            entries[:4:4],
			NextCursor:       &next,
			OldestSeq:        1,
			NewestSeq:        6,
			HashBeforeOldest: audit.Hash{}.String(),
			HeadHash:         entries[5].Hash,
		}
		second := api.AuditPage{
			Items:            append([]api.Event{}, entries[4:]...),
			OldestSeq:        1,
			NewestSeq:        6,
			HashBeforeOldest: first.HashBeforeOldest,
			HeadHash:         first.HeadHash,
		}
		alter(&first, &second)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			page := &first
			if r.URL.Query().Get("after") == "4" {
				page = &second
			}
			w.Header().Set("Content-Type", "application/json")
			if err := json.NewEncoder(w).Encode(page); err != nil {
				t.Error(err)
			}
		}))
		s, err := newSession(&cmdenv.Env{Ctx: t.Context(), Stdout: io.Discard, Stderr: io.Discard},
			&clientFlags{Addr: server.URL})
		if err != nil {
			t.Fatal(err)
		}
		err = (&auditVerifyCmd{}).Run(s)
		if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Errorf("runVerify() = %v, want an error with %q (or nil if that is empty)", err, wantErr)
		}
		server.Close()
	}
}

func TestVerifyDetectsEveryAlteredByte(t *testing.T) {
	lines := sampleAuditLines(t)[:3]
	for n, line := range lines {
		for i := range line {
			for _, flip := range []byte{1, 0x20, 0x80} {
				altered := append([][]byte{}, lines...)
				altered[n] = bytes.Clone(line)
				altered[n][i] ^= flip
				if _, err := verifyAuditLines(t, altered); err == nil {
					t.Fatalf("verification succeeded with line %d, byte %d altered, want an error: %s",
						n+1, i, altered[n])
				}
			}
		}
	}
}

func TestVerifyDetectsAddedRemovedAndSwappedEntries(t *testing.T) {
	l := sampleAuditLines(t)
	for name, lines := range map[string][][]byte{
		"removed":                      {l[0], l[2]},
		"duplicated":                   {l[0], l[1], l[1]},
		"swapped":                      {l[1], l[0]},
		"entries missing before a gap": {l[0], l[3]},
		"empty line":                   {l[0], {}},
		"empty file":                   {},
		"empty object":                 {[]byte("{}")},
	} {
		if v, err := verifyAuditLines(t, lines); err == nil {
			t.Errorf("%s: verification succeeded with %+v, want an error", name, v)
		}
	}
}

// One long entry must not widen the others, and wrapping must lose nothing.
func TestAuditListFitsTerminal(t *testing.T) {
	var events []api.Event
	for i, reason := range []string{"", strings.Repeat("für später ", 30), strings.Repeat("x", 300)} {
		events = append(events, api.Event{Seq: uint64(i), Type: "tenant.added", Actor: "local", Reason: reason})
	}
	piped := formatEvents(events, 0)
	if lines := strings.Split(piped, "\n"); len(lines) != 5 || len(lines[0]) > 80 || len(lines[1]) > 80 {
		t.Errorf("formatEvents(width 0) = %q, want one line for each event, without padding", piped)
	}
	withoutSpace := strings.NewReplacer(" ", "", "\n", "").Replace
	for width := 20; width < 140; width++ {
		text := formatEvents(events, width)
		if withoutSpace(text) != withoutSpace(piped) {
			t.Fatalf("formatEvents(width %d) = %q, want the text of %q", width, text, piped)
		}
		for line := range strings.SplitSeq(text, "\n") {
			if len([]rune(line)) > width {
				t.Fatalf("formatEvents(width %d) has the line %q", width, line)
			}
		}
	}
}

func TestVerifyAcceptsExpiredLog(t *testing.T) {
	hash := audit.Hash{1}.String()
	header, err := encodeLogLine(auditlog.Line{PreviousSeq: 6, Hash: hash})
	if err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(t.TempDir(), "reads-0002.jsonl")
	if err := os.WriteFile(name, append(header, '\n'), 0o600); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	c := auditVerifyCmd{Files: []string{name}}
	err = c.Run(&session{Env: &cmdenv.Env{Ctx: t.Context(), Stdout: &out}})
	if err != nil || !strings.Contains(out.String(), "up to 6 have expired") {
		t.Errorf("verify = %q, %v; want a note that 6 entries have expired", &out, err)
	}
	for count, want := range map[uint64]bool{6: true, 7: false} {
		_, err := verifyLogFiles(c.Files, &api.KeyAccessLogHead{EntryCount: count, HeadHash: hash})
		if (err == nil) != want {
			t.Errorf("verify against a record of %d entries = %v, want success = %t", count, err, want)
		}
	}
}

func TestVerifyDescribesGapOfRestore(t *testing.T) {
	gap, err := encodeLogLine(auditlog.Line{Gap: &auditlog.Gap{After: 3, Reason: "restored"}, Hash: audit.Hash{}.String()})
	if err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(t.TempDir(), "audit-0001.jsonl")
	if err := os.WriteFile(name, bytes.Join(append(sampleAuditLines(t)[:3], gap, nil), []byte("\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	c := auditVerifyCmd{Files: []string{name}, AllowGaps: true}
	err = c.Run(&session{Env: &cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}})
	if want := "breaks after entry 3, and resumes at 1: restored"; err != nil || !strings.Contains(out.String(), want) {
		t.Errorf("verify = %q, %v; want %q", &out, err, want)
	}
}
