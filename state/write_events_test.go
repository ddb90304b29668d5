package state

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/api"
	"authd/state/accounts"
	"authd/state/audit"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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
		Seq:           before + 1,
		RaftIndex:     f.raftIndex,
		Time:          e.Time,
		Type:          "domain.added",
		Domain:        "send.customer.test",
		DomainID:      testID(1).String(),
		Tenant:        "acme",
		Actor:         "a1",
		ClientAddress: "192.0.2.9",
		Reason:        "new customer",
		Hash:          e.Hash,
		Data: json.RawMessage(`{"object":"domain","after":{"delete_at":"2026-01-15T00:00:00Z",` +
			`"from_domains":"send.customer.test","mode":"delegated",` +
			`"pool":"default","signing_scope":"send.customer.test","state":"pending","tenant":"acme"}}`),
	}
	if !reflect.DeepEqual(*e, want) || e.Time.Unix() != f.now {
		t.Errorf("event:\n%+v\n%s\nwant:\n%+v", *e, e.Data, want)
	}
}

// eventsAfter returns the domain's events with a sequence number above after, as summaries.
func (f *fixture) eventsAfter(id ID, after uint64) (list []string) {
	for e := range f.st.AuditLog().EventsOfDomain(id.String()) {
		if e.Seq > after {
			list = append(list, api.Event(*e).Summary())
		}
	}
	return list
}

func TestKeyStageChangesEmitEvents(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	before, _ := f.st.AuditLog().Head()
	old := f.signingKey(testID(1))
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	f.runFor(day)
	var steps []string
	var last api.KeyEvent
	for e := range f.st.AuditLog().EventsAfter(before) {
		if data := api.Event(*e).Decode(); data.Key != nil {
			steps = append(steps, e.Type+":"+data.After["stage"])
			last = *data.Key
		}
	}
	wantSteps := strings.Fields("key:standby key:retired key.activated:active key:standby key.revoked:")
	if !slices.Equal(steps, wantSteps) {
		t.Errorf("key events = %v, want %v", steps, wantSteps)
	}
	want := api.KeyEvent{Selector: old.Selector, Algorithm: "rsa", Fingerprint: old.Key.Fingerprint(), Leaked: true}
	if last != want {
		t.Errorf("last key event = %+v, want %+v", last, want)
	}
}

func TestDomainRemovalEventIncludesName(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.entryTemplate.Reason = "fraud"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	last := allEvents(f.st)[len(allEvents(f.st))-1]
	if last.Type != "domain.purged" {
		t.Errorf("last event: Type = %q, want %q", last.Type, "domain.purged")
	}
	if last.Domain != "customer.test" {
		t.Errorf("last event: Domain = %q, want %q", last.Domain, "customer.test")
	}
	if last.Tenant != "acme" {
		t.Errorf("last event: Tenant = %q, want %q", last.Tenant, "acme")
	}
	if last.Reason != "fraud" {
		t.Errorf("last event: Reason = %q, want %q", last.Reason, "fraud")
	}
}

// isBookkeeping reports whether c may store progress or observations without an audit entry.
func isBookkeeping(c Command) bool {
	switch c.(type) {
	case AdvanceTime, Reschedule, Reseal, RaiseSerial, RecordWatermarks, AdvanceDomain,
		AdvanceRotations, ConfirmRevocation, RecordDNSCheck, RecordDMARCReport, nodes.EndJoin,
		platform.RecordParentStatus, platform.RecordPublishedNodes,
		accounts.EndSession, accounts.RecordDeliveries, accounts.MarkTokenPolling:
		return true
	}
	return false
}

// auditedFacts returns, by domain ID, what no command may change without an entry for that domain.
func auditedFacts(st State) map[string]string {
	facts := map[string]string{}
	for d := range st.Domains(ID{}) {
		text := fmt.Sprint(d.Name, d.Tenant, d.Pool, d.State, d.DMARC, d.Records, d.SigningScope(), d.Status())
		for s := range d.Slots() {
			text += fmt.Sprint(s.Selector, s.Stage, s.Key.Fingerprint())
		}
		facts[d.ID.String()] = text
	}
	return facts
}

// secretsIn returns the usual encodings of the keys, hashes and other opaque bytes in v.
func secretsIn(v reflect.Value) (list []string) {
	switch v.Kind() {
	case reflect.Pointer:
		return secretsIn(v.Elem())
	case reflect.Struct:
		for field, value := range v.Fields() {
			if strings.HasPrefix(field.Name, "Sealed") && value.Kind() == reflect.String {
				value = reflect.ValueOf([]byte(value.String()))
			}
			if v.Type() != reflect.TypeFor[dnsdata.RRset]() {
				list = append(list, secretsIn(value)...)
			}
		}
	case reflect.Slice, reflect.Array:
		var b []byte
		for _, elem := range v.Seq2() {
			if elem.Kind() == reflect.Uint8 {
				b = append(b, byte(elem.Uint()))
			}
			list = append(list, secretsIn(elem)...)
		}
		if len(b) >= 8 {
			list = append(list, string(b), hex.EncodeToString(b), base64.RawStdEncoding.EncodeToString(b))
		}
	}
	return list
}

// An auditChecker applies entries, and compares what they change with what they log.
type auditChecker struct {
	st      State
	secrets []string
}

func (c *auditChecker) apply(t rapid.TB, entry Entry) {
	entry.Idempotency = Idempotency{}
	index := c.st.Index() + 1
	idle, _, _ := c.st.Apply(index, []Entry{{At: entry.At, Command: CheckConsistency{}}})
	c.st, _, _ = c.st.Apply(index, []Entry{entry})
	c.secrets = append(c.secrets, secretsIn(reflect.ValueOf(entry.Command))...)

	namesActor := false
	logged := map[string]bool{}
	for e := range c.st.AuditLog().EventsAfter(lastEventSeq(idle)) {
		namesActor = namesActor || e.Actor == entry.Actor && e.Reason == entry.Reason
		logged[e.DomainID] = true
		isWebhookType := slices.ContainsFunc(api.EventTypes(), func(k api.EventType) bool { return k.Name == e.Type })
		if !isWebhookType && e.Type != string(api.Event(*e).Decode().Object) {
			t.Fatalf("%T emitted the undeclared type %s", entry.Command, e.Type)
		}
		for _, secret := range c.secrets {
			if bytes.Contains(e.Data, []byte(secret)) {
				t.Fatalf("%T logged the secret %q: %s", entry.Command, secret, e.Data)
			}
		}
	}
	if !namesActor && !isBookkeeping(entry.Command) && c.st.Checksum() != idle.Checksum() {
		t.Fatalf("%T changed the state, but its rule emitted no event with its actor and reason", entry.Command)
	}
	before, after := auditedFacts(idle), auditedFacts(c.st)
	for _, facts := range []map[string]string{before, after} {
		for id := range facts {
			if before[id] != after[id] && !logged[id] {
				t.Fatalf("%T changed a domain without an entry:\n%s\n%s", entry.Command, before[id], after[id])
			}
		}
	}
}

func TestEveryChangeIsAuditedWithoutSecrets(t *testing.T) {
	// The recorded log has every type of command.
	recorded := auditChecker{st: Empty(), secrets: []string{"sealed key", "key=abc", "AAAA", "BBBB"}}
	path := filepath.Join(historyDir, fmt.Sprintf("state-%d.log", MaxStorageVersion))
	for _, entry := range slices.Concat(readLogFile(t, path)...) {
		recorded.apply(t, entry)
	}
	events := allEvents(recorded.st)
	for _, k := range api.EventTypes() {
		isEmitted := slices.ContainsFunc(events, func(e *audit.Event) bool { return e.Type == k.Name })
		if !isEmitted && k.Name != api.EventsMissed {
			t.Fatalf("no recorded command emits %s", k.Name)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		c := auditChecker{st: Empty()}
		for _, command := range append(bootstrapCommands(), SetStorageVersion{newestVersion}) {
			c.apply(t, Entry{At: startTime, Actor: "admin-1", Command: command})
		}
		g := commandGenerator{t: t, now: startTime}
		for range 100 {
			c.apply(t, g.entry(c.st))
		}
	})
}

// A deleted domain keeps its state and its problems when another tenant takes its zone, but no
// longer signs for the names above it.
func TestDisplacementOfDeletedDomainIsAudited(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	former := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(former)
	f.mustApply(DeleteDomain{ID: former})
	next := f.addDelegatedDomain(2, "send.customer.test", "zeta")

	c := auditChecker{st: f.st}
	c.apply(t, Entry{At: f.now, Command: f.newDNSCheck(next)})
	if d, _ := c.st.Domain(former); d.SigningScope() != d.Name {
		t.Errorf("former owner: SigningScope() = %s, want %s", d.SigningScope(), d.Name)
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
		_, err := ReadUntrustedSnapshot(bytes.NewReader(assembleSnapshot(newestVersion.snapshotHeaderLine(),
			frames)))
		if (err == nil) != c.valid || !c.valid && !strings.Contains(err.Error(), "chain") {
			t.Errorf("reason %q: ReadUntrustedSnapshot error = %v, want valid = %t (else a hash chain error)",
				c.reason, err, c.valid)
		}
	}
}

func TestEventWithInvalidUTF8RoundTrips(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Reason = "caf\xe9 \x00 \u2028 <&>"
	f.mustApply(accounts.PatchTenant{ID: "acme", Name: new("a \u2028 é")})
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
		st, _, _ = st.Apply(index,
			[]Entry{{At: startTime, Actor: "a", Command: accounts.PatchTenant{ID: "acme", Suspended: new(n%2 == 0)}}})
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
