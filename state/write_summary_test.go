package state

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/state/health"
	"authd/zone"
)

var (
	sentencesPattern = regexp.MustCompile(`^[A-Z].* .*\.$`)
	// fieldDumpPattern matches the names of fields, and the values of flags.
	fieldDumpPattern = regexp.MustCompile(`[a-z]_[a-z]+:|\b(true|false|leaked|standby)\b|->|%!`)
)

// The recorded log has every type of command, and emits every type of event.
func TestEveryEventHasSentences(t *testing.T) {
	st := replayLog(t, filepath.Join(historyDir, fmt.Sprintf("state-%d.log", MaxStorageVersion)))
	seen := map[string]bool{}
	for _, stored := range allEvents(st) {
		e := api.Event(*stored)
		data, text := e.Decode(), e.Summary()
		seen[e.Type], seen[string(data.Object)] = true, true
		if !sentencesPattern.MatchString(text) || fieldDumpPattern.MatchString(text) {
			t.Errorf("Summary() of %s %s = %q, want sentences", e.Type, e.Data, text)
		}
		// An operator undoes a mistake with the old values.
		for name, old := range data.Before {
			isFlag := old == "true" || data.After[name] == "true" || data.After[name] == "false"
			isWorded := data.Key != nil || isFlag || name == "state"
			if !isWorded && !(strings.Contains(text, old) && strings.Contains(text, data.After[name])) {
				t.Errorf("Summary() of %s %s = %q, want both values of %s", e.Type, e.Data, text, name)
			}
		}
	}
	source, err := os.ReadFile("../api/event.go")
	if err != nil {
		t.Fatal(err)
	}
	declared := regexp.MustCompile(`(?m)^\t(?:Event\w+|Object\w+ +Object) += "(.+)"$`).FindAllSubmatch(source, -1)
	if listed := len(api.EventTypes()) + len(api.Objects()); len(declared) != listed {
		t.Fatalf("found %d types of events and objects, but EventTypes and Objects list %d", len(declared), listed)
	}
	for _, m := range declared {
		if name := string(m[1]); !seen[name] && name != api.EventsMissed { // only webhooks get that
			t.Errorf("the recorded log has no event for %s", name)
		}
	}
}

// Every sentence of a preview is in the conditional, unless it describes an object that still exists.
func TestEveryEventHasPreview(t *testing.T) {
	isConditional := regexp.MustCompile(`\b[wc]ould\b|^It now has `).MatchString
	sentenceBreak := regexp.MustCompile(`\. ([A-Z])`)
	quoted := regexp.MustCompile(`"[^"]*"`)
	st := replayLog(t, filepath.Join(historyDir, fmt.Sprintf("state-%d.log", MaxStorageVersion)))
	events := []api.Event{{Type: "tenant", Data: []byte(`{"before":{},"after":{"name":"It was what it is now"}}`)}}
	for _, e := range allEvents(st) {
		if e.Type != string(api.ObjectDKIMFailure) { // a receiver's report, which has already happened
			events = append(events, api.Event(*e))
		}
	}
	for _, e := range events {
		text := e.Preview()
		if want := quoted.FindAllString(e.Describe(), -1); !slices.Equal(quoted.FindAllString(text, -1), want) {
			t.Errorf("Preview() = %q, want the values %q", text, want)
		}
		lines := sentenceBreak.ReplaceAllString(quoted.ReplaceAllString(text, "x"), "\n$1")
		for sentence := range strings.Lines(lines) {
			if !isConditional(sentence) {
				t.Errorf("Preview() = %q, want %q in the conditional", text, sentence)
			}
		}
	}
}

func TestHistoryOfTheft(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	before, _ := f.st.AuditLog().Head()
	stolen := f.signingKey(testID(1)).Selector
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	f.runFor(day)
	history := f.eventsAfter(testID(1), before)
	for _, want := range []string{
		"The stolen key " + stolen + " no longer signs.",
		"The key " + f.signingKey(testID(1)).Selector + " began to sign.",
		"The stolen key " + stolen + " was revoked.",
	} {
		if !slices.Contains(history, want) {
			t.Errorf("history = %q, want %q", history, want)
		}
	}
}

// The history names each record that breaks, and no other. Version 4 names none.
func TestHistoryNamesBrokenRecord(t *testing.T) {
	for _, version := range []uint16{4, MaxStorageVersion} {
		for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
			f := newVerifyingFixtureAt(t, version)
			id := f.addCheckedDomain(mode)
			f.mustApply(newSetFromNames(id, "shop.test"))
			f.verifyDomain(id)
			var names []string // in the order of a check's findings
			for _, r := range f.domain(id).CustomerRecords() {
				names = append(names, map[string]string{"CNAME": r.Owner.Host(), "NS": r.Target.Host()}[r.Type])
			}
			names = append(names, "DMARC for shop.test")
			for broken := range names {
				f := *f
				seq, c := lastEventSeq(f.st), f.newDNSCheck(id)
				c.Check.Findings[broken].Result = health.Bad
				c.Check.Findings[broken].Advice.Code = health.CodeRecordMissing
				f.mustApply(c)
				history := strings.Join(f.eventsAfter(id, seq), "\n")
				for i, name := range names {
					if want := i == broken && version > 4; strings.Contains(history, name) != want {
						t.Errorf("version %d: history = %q, want it to name %s: %t", version, history, name, want)
					}
				}
			}
		}
	}
}
