package state

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
)

// allEvents returns all events in the audit log of st.
func allEvents(st State) []*audit.Event { return slices.Collect(st.AuditLog().EventsAfter(0)) }

func TestChangeEmitsAuditEvent(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.entryTemplate = Entry{Actor: "a1", Source: "192.0.2.9", Reason: "new customer"}
	before, _ := f.st.AuditLog().Head()
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	got := slices.Collect(f.st.AuditLog().EventsAfter(before))
	if len(got) != 1 {
		t.Fatalf("AddDomain emitted %d events, want 1", len(got))
	}
	e := got[0]
	want := audit.Event{
		Seq: before + 1, RaftIndex: f.raftIndex, Time: e.Time, Type: "domain.added", Domain: "send.customer.test", DomainID: testID(1).String(), Tenant: "acme",
		Actor: "a1", ClientAddress: "192.0.2.9", Reason: "new customer", Hash: e.Hash,
		Data: json.RawMessage(`{"state":"pending","mode":"delegated","pool":"default","status":"needs_customer",` +
			`"problems":["record_missing","preflight_wildcard_unchecked","preflight_subdomains_unknown"],` +
			`"delete_at":"2026-01-15T00:00:00Z","signing_scope":"send.customer.test"}`),
	}
	if !reflect.DeepEqual(*e, want) || e.Time.Unix() != f.now {
		t.Errorf("event:\n%+v\n%s\nwant:\n%+v", *e, e.Data, want)
	}
}

func TestRejectionsAndNoOpsEmitNoEvents(t *testing.T) {
	f := newFixture(t)
	before, _ := f.st.AuditLog().Head()
	f.mustReject(platform.RemovePool{ID: "nobody"}, apply.KindNotFound, "pool")
	f.mustApply(accounts.AddTenant{ID: "acme", Name: "Acme"})
	if after, _ := f.st.AuditLog().Head(); after != before {
		t.Errorf("a rejection and a no-op emitted %d events, want 0", after-before)
	}
}

// eventsAfter returns the domain's events with a sequence number above after, each formatted as
// "type data".
func (f *fixture) eventsAfter(id ID, after uint64) (list []string) {
	for e := range f.st.AuditLog().EventsOfDomain(id.String()) {
		if e.Seq > after {
			list = append(list, e.Type+" "+string(e.Data))
		}
	}
	return list
}

func TestKeyStageChangesEmitEvents(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	before, _ := f.st.AuditLog().Head()
	old := f.signingKey(testID(1))
	f.startRotation(emergencyFor(testID(1), LeakSigned))
	f.runFor(day)
	var types []string
	var last string
	for _, e := range f.eventsAfter(testID(1), before) {
		if rest, ok := strings.CutPrefix(e, "key."); ok {
			typ, data, _ := strings.Cut(rest, " ")
			types, last = append(types, typ), data
		}
	}
	if want := strings.Fields("published retired activated published revoked"); !slices.Equal(types, want) {
		t.Errorf("key events = %v, want %v", types, want)
	}
	want := `{"selector":"acme1-cxas","algorithm":"rsa","fingerprint":"` + old.Key.Fingerprint() + `","leaked":true}`
	if last != want {
		t.Errorf("last key event = %s, want %s", last, want)
	}
}

func TestDomainRemovalEventIncludesName(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.entryTemplate.Reason = "fraud"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	last := allEvents(f.st)[len(allEvents(f.st))-1]
	if last.Type != "domain.deleted" || last.Domain != "customer.test" || last.Tenant != "acme" || last.Reason != "fraud" {
		t.Errorf("last event = %+v, want domain.deleted with the domain's name, tenant and reason", last)
	}
}

func TestAuditLogContainsNoSecrets(t *testing.T) {
	f := newFixture(t)
	for _, c := range exampleCommands() {
		f.apply(c)
	}
	for _, c := range commandsCreatingEverything() {
		f.apply(c)
	}
	f.advanceClock(day)
	f.mustApply(nodes.SetCookieSecret{Secret: fakeCookieSecret(7)})
	for e := range f.st.AuditLog().EventsAfter(0) {
		text := fmt.Sprintf("%+v %s", *e, e.Data)
		for _, secret := range []string{"sealed key", "AAAA", "BBBB", strings.Repeat("\x07", 4), string(make([]byte, 8))} {
			if strings.Contains(text, secret) {
				t.Errorf("secret %q appears in event %q", secret, text)
			}
		}
	}
}

func TestReadSnapshotRejectsForgedEvent(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Reason = "the true reason"
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, c := range []struct {
		reason string
		valid  bool
	}{{"the true reason", true}, {"the fine reason", false}} {
		frames := splitSnapshot(t, mustSnapshot(t, f.st))
		for i := range frames {
			frames[i].body = bytes.Replace(frames[i].body, []byte("the true reason"), []byte(c.reason), 1)
		}
		if _, err := ReadUntrustedSnapshot(bytes.NewReader(assembleSnapshot(FirstStorageVersion.snapshotHeaderLine(), frames))); (err == nil) != c.valid || !c.valid && !strings.Contains(err.Error(), "chain") {
			t.Errorf("reason %q: ReadUntrustedSnapshot error = %v, want valid = %t (else a hash chain error)", c.reason, err, c.valid)
		}
	}
}

func TestEventWithInvalidUTF8RoundTrips(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Reason = "caf\xe9 \x00 \u2028 <&>"
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	all := allEvents(f.st)
	e := all[len(all)-1]
	line, err := json.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	var decoded audit.Event
	if err := json.Unmarshal(line, &decoded); err != nil || !reflect.DeepEqual(decoded, *e) {
		t.Errorf("Unmarshal(%s) = %+v, %v; want the original event", line, decoded, err)
	}
}

func BenchmarkApplyWithAudit(b *testing.B) {
	st, index := newFixture(b).st, uint64(100)
	for n := 0; b.Loop(); n++ {
		index++
		st, _, _ = st.Apply(index, []Entry{{At: startTime, Actor: "a", Command: accounts.PatchTenant{ID: "acme", Suspended: new(n%2 == 0)}}})
	}
}

// EventsOfDomain must not return events of other domains whose text contains the domain's ID.
func TestEventsOfDomainSkipsEventsOnlyMentioningID(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.addDelegatedDomain(1, "send.customer1.example", "acme")
	f.entryTemplate.Reason = "as for " + testID(1).String()
	f.addDelegatedDomain(2, "send.customer2.example", "acme")
	found := slices.Collect(f.st.AuditLog().EventsOfDomain(testID(1).String()))
	if len(found) != 1 || found[0].Domain != "send.customer1.example" {
		t.Errorf("EventsOfDomain returned %d events, want only the domain's own: %+v", len(found), found)
	}
}
