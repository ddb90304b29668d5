package state

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// startTime is the Unix time at which test clusters start: 2026-01-01.
const startTime = 1767225600

// A fixture holds a State under test and a clock that timestamps the commands applied to it.
type fixture struct {
	t             testing.TB
	st            State
	now           int64
	raftIndex     uint64
	entryTemplate Entry // supplies the actor and reason of later commands
	// onBatch, if not nil, is called with each batch, encoded as in the Raft log.
	onBatch func([]byte)
}

// newFixture returns a fixture with the platform zones p-dns.test and p-dns.example, the name
// servers ns1 and ns2, the pool "default", and the tenants acme and zeta. Domain verification is
// off, so new domains are verified immediately.
func newFixture(t testing.TB) *fixture {
	t.Helper()
	f := &fixture{t: t, st: Empty(), now: startTime, entryTemplate: Entry{Actor: "admin-1"}}
	for _, c := range bootstrapCommands() {
		f.mustApply(c)
	}
	return f
}

// newFixtureRequiringVerification is like newFixture, but new domains stay pending until a DNS
// check verifies them.
func newFixtureRequiringVerification(t testing.TB) *fixture {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	return f
}

// confirmKeysPropagated records that all nodes serve the domain's keys.
func (f *fixture) confirmKeysPropagated(id ID) {
	f.t.Helper()
	ring := f.domain(id).Ring()
	for _, k := range ring.Keys {
		if ring.AwaitsNodeConfirmation(k) {
			f.mustApply(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: k.Algorithm, KeyID: k.ID}})
		}
	}
}

// newDNSCheck returns the command for a DNS check that found the domain's records with the given
// statuses. The last status applies to all remaining records, and the default is StatusFound. If
// the domain is pending, newDNSCheck first confirms its keys.
func (f *fixture) newDNSCheck(id ID, statuses ...RecordStatus) RecordDNSCheck {
	f.t.Helper()
	if f.domain(id).State == DomainPending {
		f.confirmKeysPropagated(id)
	}
	d := f.domain(id)
	c := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, d.NumRecordsToCheck()), SigningScopeLabelCount: signingScopeLabelCount(d, d.RegisteredDomain)}
	for i := range c.Records {
		c.Records[i] = ObservedRecord{Status: StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys))}
		if len(statuses) > 0 {
			c.Records[i].Status = statuses[min(i, len(statuses)-1)]
		}
	}
	return c
}

// verifyDomain applies a DNS check that found all of the domain's records.
func (f *fixture) verifyDomain(id ID) Result {
	f.t.Helper()
	return f.mustApply(f.newDNSCheck(id))
}

func bootstrapCommands() []Command {
	return []Command{
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}},
		platform.PutZone{Apex: mustName("p-dns.test"), Contact: mustName("hostmaster.p-dns.test")},
		platform.PutZone{Apex: mustName("p-dns.example"), Contact: mustName("hostmaster.p-dns.test")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}},
		platform.PutPool{ID: "default", Spec: testPoolSpec()},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
		accounts.AddTenant{ID: "zeta", Name: "Zeta"},
	}
}

func testPoolSpec() platform.PoolSpec {
	return platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.p-dns.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
		RotationPolicy:    keys.DefaultPolicy(),
	}
}

func mustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// testID returns a deterministic ID derived from n.
func testID(n uint64) (id ID) {
	binary.BigEndian.PutUint64(id[:8], n*0x9e3779b97f4a7c15)
	binary.BigEndian.PutUint64(id[8:], n)
	return id
}

// fakeKeyMaterial returns key material that looks real but cannot sign.
func fakeKeyMaterial(id uint32, selector, seed string) keys.Material {
	return keys.Material{
		Algorithm: keys.RSA2048, Selector: selector, SealedForKeyID: id,
		Payload: "v=DKIM1; k=rsa; p=" + seed, SealedPrivateKey: []byte("sealed key of " + seed),
	}
}

// newAddDomain returns a command that adds a domain with an active key and a standby key.
func newAddDomain(id ID, domain string, mode zone.Mode, tenant string) AddDomain {
	c := AddDomain{ID: id, Name: mustName(domain), Mode: mode, Tenant: tenant, Pool: "default", RegisteredDomain: lastTwoLabels(mustName(domain))}
	active, standby := "2601-aaaaaa", "2601-bbbbbb"
	if mode == zone.ModeCNAME {
		active, standby = "", ""
	}
	c.ActiveKeys = []keys.Material{fakeKeyMaterial(1, active, "AAAA"+id.String())}
	c.StandbyKeys = []keys.Material{fakeKeyMaterial(2, standby, "BBBB"+id.String())}
	return c
}

// lastTwoLabels returns the last two labels of n. For the names in these tests, that is the
// registered domain.
func lastTwoLabels(n zone.Name) zone.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// apply encodes, decodes and applies c. It checks that the previous state is not modified and that
// a rejection has no effect.
func (f *fixture) apply(c Command) Result {
	f.t.Helper()
	e := f.entryTemplate
	e.At, e.Command = f.now, c
	data, err := EncodeBatch([]Entry{e})
	if err != nil {
		f.t.Fatalf("encoding %T: %v", c, err)
	}
	entries, err := DecodeBatch(data)
	if err != nil {
		f.t.Fatalf("decoding %T: %v", c, err)
	}
	if f.onBatch != nil {
		f.onBatch(data)
	}
	before := mustSnapshot(f.t, f.st)
	f.raftIndex++
	next, results, delta := f.st.Apply(f.raftIndex, entries)
	if !bytes.Equal(before, mustSnapshot(f.t, f.st)) {
		f.t.Fatalf("applying %T modified the previous state", c)
	}
	if results[0].Rejection != nil {
		if results[0].Changed {
			f.t.Fatalf("%T was rejected (%s), but Changed = true", c, results[0].Rejection.Message)
		}
		if after := mustSnapshot(f.t, withIndexAndTimeOf(next, f.st)); !bytes.Equal(before, after) {
			f.t.Fatalf("%T was rejected (%s), but changed the state", c, results[0].Rejection.Message)
		}
		if len(delta.domains)+len(delta.poolIDByNumber)+len(delta.recordsChangedByZone) != 0 {
			f.t.Fatalf("%T was rejected (%s), but its delta is not empty", c, results[0].Rejection.Message)
		}
	}
	f.checkEventsMatchChange(c, results[0], next)
	f.st = next
	return results[0]
}

// checkEventsMatchChange checks that c emitted events if and only if it changed the state. Commands
// that have emitsNoEvent set in the command table must emit none.
func (f *fixture) checkEventsMatchChange(c Command, r Result, next State) {
	f.t.Helper()
	before, _ := f.st.AuditLog().Head()
	after, _ := next.AuditLog().Head()
	emitsNoEvent := commandsByCode[c.Code()].emitsNoEvent
	emitted := after - before
	if r.FirstAppliedIndex != 0 {
		r.Changed = false // the original command emitted the events
	}
	_, isReschedule := c.(Reschedule)         // emits nothing unless it changes keys
	_, isAdvance := c.(AdvanceRotation)       // emits nothing for skipped domains
	_, isDMARCReport := c.(RecordDMARCReport) // most reports emit nothing
	_, isEndJoin := c.(nodes.EndJoin)         // emits nothing when it reserves a removed node's name
	if emitted > 0 && (emitsNoEvent || !r.Changed) || r.Changed && emitted == 0 && !emitsNoEvent && !isReschedule && !isAdvance && !isDMARCReport && !isEndJoin {
		f.t.Errorf("%T: Changed = %t with %d events; want events exactly for changes, unless emitsNoEvent is set", c, r.Changed, emitted)
	}
}

// withIndexAndTimeOf returns st with the applied index and time of other.
func withIndexAndTimeOf(st, other State) State {
	t := *st.tables()
	t.raftIndex, t.time = other.Index(), other.Time()
	return State{t: &t}
}

// mustApply applies c and fails the test if it is rejected.
func (f *fixture) mustApply(c Command) Result {
	f.t.Helper()
	r := f.apply(c)
	if r.Rejection != nil {
		f.t.Fatalf("%T was rejected: %s: %s", c, r.Rejection.Field, r.Rejection.Message)
	}
	return r
}

// mustReject applies c and fails the test unless it is rejected with the given kind and field, and
// with a message that contains all of substrings.
func (f *fixture) mustReject(c Command, kind apply.RejectionKind, field string, substrings ...string) *apply.Rejection {
	f.t.Helper()
	r := f.apply(c).Rejection
	if r == nil {
		f.t.Fatalf("%T was accepted, want a rejection", c)
	}
	if r.Kind != kind || r.Field != field {
		f.t.Fatalf("%T was rejected with kind %d at %q, want kind %d at %q: %s", c, r.Kind, r.Field, kind, field, r.Message)
	}
	for _, sub := range substrings {
		if !strings.Contains(r.Message, sub) {
			f.t.Fatalf("%T was rejected with %q, want a message containing %q", c, r.Message, sub)
		}
	}
	if len(r.Message) > 600 {
		f.t.Fatalf("%T was rejected with a message of %d bytes, want at most 600", c, len(r.Message))
	}
	return r
}

func (f *fixture) domain(id ID) *Domain {
	f.t.Helper()
	d, ok := f.st.Domain(id)
	if !ok {
		f.t.Fatalf("domain %s not found", id)
	}
	return d
}

// A fataler is the subset of methods that testing.TB and rapid.T share.
type fataler interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
}

func mustSnapshot(t fataler, st State) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := st.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// servedRRset returns the RRset with the given owner and type that is served for the domain.
func (f *fixture) servedRRset(id ID, owner string, typ zone.Type) (zone.RRset, bool) {
	f.t.Helper()
	for _, s := range f.st.ServedRRsets(f.domain(id)) {
		if s.Owner == mustName(owner) && s.Type == typ {
			return s, true
		}
	}
	return zone.RRset{}, false
}

func mustRRset(owner string, typ zone.Type, ttl uint32, values ...string) zone.RRset {
	s, err := zone.ParseRRset(mustName(owner), typ, ttl, values)
	if err != nil {
		panic(err)
	}
	return s
}

func (f *fixture) advanceClock(seconds int64) { f.now += seconds }

const day = 24 * 3600

// describe formats r for a test failure message.
func (r Result) describe() string {
	if r.Rejection == nil {
		return fmt.Sprintf("done, changed %v", r.Changed)
	}
	return r.Rejection.Message
}

// Due returns the earliest tasks that are due at now. It stops after limit tasks, but always
// includes all tasks of the last domain.
func (st State) Due(limit int, now int64) []DueTask { return st.DueTasksAfter(DueTask{}, limit, now) }
