package agent

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"authd/api"
	"authd/zone/zonetest"
)

// newWriterWithMixedDomains returns a writer with signing, suspended and pending domains, its
// clock, and the expected outcome for several From: domains: a selector, "reject" or "defer".
func newWriterWithMixedDomains(t *testing.T, format string) (*fileWriter, *fakeClock, map[string]string) {
	t.Helper()
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, format, filepath.Join(t.TempDir(), "files"), clock)
	items := map[string]api.FromDomainKeys{}
	for _, item := range []api.FromDomainKeys{
		feedItemWithSelectors("parent.example", "p1"),
		{From: "suspended.parent.example", NoKeyAction: api.NoKeyRejectMail},
		feedItemWithSelectors("other.suspended.parent.example", "o1"),
		{From: "new.parent.example", NoKeyAction: api.NoKeyDeferMail},
		{From: "new.example", NoKeyAction: api.NoKeyDeferMail},
		feedItemWithSelectors("xn--bcher-kva.example", "b1"),
		// A node of v0.10.0 sends the first kind of item, and its agent saves the second.
		{From: "broken.parent.example", SigningDomain: "parent.example"},
		{From: "owed.parent.example", NoKeyAction: "owed"},
	} {
		items[item.From] = item
	}
	f.fetchKeys = fakeFetchForFeedItems(items)
	list := feedPage("", 1)
	for _, item := range items {
		list.Items = append(list.Items, item)
	}
	if err := f.applyChanges(t.Context(), list); err != nil {
		t.Fatal(err)
	}
	return f, clock, map[string]string{
		"parent.example":                 "p1",
		"any.parent.example":             "defer",
		"new.parent.example":             "defer",
		"suspended.parent.example":       "reject",
		"other.suspended.parent.example": "o1",
		"any.suspended.parent.example":   "defer",
		"broken.parent.example":          "defer",
		"owed.parent.example":            "defer",
		"new.example":                    "defer",
		"example":                        "defer",
		"shop.bücher.example":            "defer",
		"unknown.example":                "defer",
		"xn--bcher-kva.example":          "b1",
		"bücher.example":                 "b1",
	}
}

func TestPEMTableHasExactNames(t *testing.T) {
	f, _, want := newWriterWithMixedDomains(t, "pem")
	text, err := os.ReadFile(filepath.Join(f.Dir, "keys.txt"))
	if err != nil {
		t.Fatal(err)
	}
	lines := parseTableLines(text)
	for from, outcome := range want {
		line := lines[from]
		for _, n, ok := strings.Cut(from, "."); ok; _, n, ok = strings.Cut(n, ".") {
			line = cmp.Or(line, lines["*."+n])
		}
		words := strings.Fields(cmp.Or(line, lines["*"]))
		if got := words[min(2, len(words)-1)]; got != outcome {
			t.Errorf("outcome for %s = %s, want %s", from, got, outcome)
		}
	}
}

// Whether a pool cosigns must make no difference to OpenDKIM, whose settings the agent cannot change.
func TestOpenDKIMTablesIgnoreCosigningKeys(t *testing.T) {
	item := feedItemWithSelectors("acme.example", "a1")
	keyPath := func(s api.SigningSelector) string { return s.Selector }
	want := openDKIMTables([]api.FromDomainKeys{item}, keyPath)
	item.Selectors = append(item.Selectors, feedItemWithSelectors("platform.example", "p1").Selectors...)
	if got := openDKIMTables([]api.FromDomainKeys{item}, keyPath); !reflect.DeepEqual(got, want) {
		t.Errorf("tables with a cosigning key = %v, want %v", got, want)
	}
}

// eximLookup returns the outcome for a From: domain. It searches the tables as Exim's
// partial-lsearch* does, which requires at least two labels after a wildcard.
func eximLookup(t *testing.T, f *fileWriter, from string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(f.Dir, "domains"))
	if err != nil {
		t.Fatal(err)
	}
	entries := parseTableLines(text)
	candidates := []string{from}
	for n := from; strings.Contains(n, "."); _, n, _ = strings.Cut(n, ".") {
		candidates = append(candidates, "*."+n)
	}
	for _, word := range append(candidates, "*") {
		if line, ok := entries[word+":"]; ok {
			value := strings.TrimPrefix(line, word+": ")
			selectors, err := os.ReadFile(filepath.Join(f.Dir, "selectors"))
			if err != nil {
				t.Fatal(err)
			}
			if selector, ok := strings.CutPrefix(parseTableLines(selectors)[value+":"], value+": "); ok {
				return selector
			}
			return value
		}
	}
	return "nothing"
}

func TestInaccessibleImportedKeyDefersMail(t *testing.T) {
	imported := api.FromDomainKeys{
		From:            "old.parent.example",
		SigningDomain:   "old.parent.example",
		UsesImportedKey: true,
		NoKeyAction:     api.NoKeyDeferMail,
	}
	got := feedItemsForTables(map[string]lookupTableDomain{
		"parent.example": {FromDomainKeys: feedItemWithSelectors("parent.example", "p1")},
		imported.From:    {FromDomainKeys: imported},
	})
	if len(got) != 2 || got[0].From != imported.From || got[0].NoKeyAction != api.NoKeyDeferMail {
		t.Errorf("feedItemsForTables() = %+v, want a delay for %s", got, imported.From)
	}
}

func TestEximTablesDistinguishRejectFromDefer(t *testing.T) {
	f, clock, want := newWriterWithMixedDomains(t, "exim")
	for from, outcome := range want {
		if got := eximLookup(t, f, from); got != outcome {
			t.Errorf("outcome for %s = %s, want %s", from, got, outcome)
		}
	}
	clock.advance(fileVerifyInterval)
	if err := f.handleOffline(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := eximLookup(t, f, "suspended.parent.example"); got != "reject" {
		t.Errorf("outcome for a suspended tenant while offline = %s, want reject", got)
	}
}

// OpenDKIM cannot reject the mail of a single domain, so it defers that mail.
func TestOpenDKIMTablesSignOrDefer(t *testing.T) {
	opendkim := zonetest.RequirePrograms(t, "opendkim")[0]
	f, _, want := newWriterWithMixedDomains(t, "opendkim")
	want["no-key"] = "defer"
	want["Parent.EXAMPLE"] = "p1"
	message := filepath.Join(t.TempDir(), "message")
	config := filepath.Join(t.TempDir(), "opendkim.conf")
	openDKIMOutcome := func(table, header string) string {
		t.Helper()
		for path, text := range map[string]string{
			message: header + "\r\nTo: b@example.net\r\nDate: Tue, 1 Dec 2026 12:00:00 +0000\r\n\r\nHello\r\n",
			config: fmt.Sprintf("Mode sv\nKeyTable file:%s/KeyTable\nSigningTable %s\nRequireSafeKeys no\n"+
				"On-SignatureError tempfail\nOn-NoSignature reject\nTestPublicKeys /dev/null\n", f.Dir, table),
		} {
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		// OpenDKIM fails if it cannot read the key, and folds long header fields.
		out, _ := exec.Command(opendkim, "-vv", "-x", config, "-t", message).CombinedOutput()
		flat := strings.Join(strings.Fields(string(out)), " ")
		switch _, selector, signed := strings.Cut(flat, "; s="); {
		case signed:
			return selector[:2]
		case strings.Contains(flat, "mlfi_eoh() returned SMFIS_TEMPFAIL"):
			return "defer"
		}
		return flat
	}
	const madeUp = "DKIM-Signature: v=1; a=rsa-sha256; d=r.test; s=xx; h=from; bh=AAAA; b=AAAA\r\n"
	for _, table := range []string{"file:" + f.Dir + "/SigningTable.plain", "refile:" + f.Dir + "/SigningTable"} {
		for from, outcome := range want {
			if outcome == "reject" {
				outcome = "defer"
			}
			for _, header := range []string{"From: a@" + from, madeUp + "From: parent.example@" + from} {
				if got := openDKIMOutcome(table, header); got != outcome {
					t.Errorf("%s: outcome for %q = %s, want %s", table, header, got, outcome)
				}
			}
		}
	}
}

// Two accounts can have domains of one name, but Exim has one list of selectors for it. The nodes
// choose the best domain for that name itself, whereas receivers may not find the other one's key.
func TestNamesakeDoesNotReplaceKey(t *testing.T) {
	const name = "corp.example"
	for format := range tableFormats {
		for _, other := range []string{"a." + name, "z." + name} {
			items := map[string]api.FromDomainKeys{}
			for from, selector := range map[string]string{name: "good", other: "removed"} {
				key := api.SigningSelector{Selector: selector, Domain: name, Algorithm: "rsa", Fingerprint: selector}
				items[from] = api.FromDomainKeys{From: from, SigningDomain: name, Selectors: []api.SigningSelector{key}}
			}
			f := newTestWriter(t, format, t.TempDir(), &fakeClock{now: testStartTime})
			f.fetchKeys = fakeFetchForFeedItems(items)
			if err := f.applyChanges(t.Context(), feedPage("", 1, items[name], items[other])); err != nil {
				t.Fatal(err)
			}
			if got := selectorsInTables(t, format, f.Dir); got[name] != "good" || got[other] == "" {
				t.Errorf("%s: selectors = %v, want good for %s, and one for %s", format, got, name, other)
			}
		}
	}
}
