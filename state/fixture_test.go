package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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
// off, so new domains are verified immediately. It has the newest storage version.
func newFixture(t testing.TB) *fixture {
	t.Helper()
	return newFixtureAt(t, MaxStorageVersion)
}

// newFixtureAt is like newFixture, for the given storage version.
func newFixtureAt(t testing.TB, version uint16) *fixture {
	t.Helper()
	f := &fixture{t: t, st: Empty(), now: startTime, entryTemplate: Entry{Actor: "admin-1"}}
	f.mustApply(SetStorageVersion{StorageVersion{Number: version}})
	f.mustApply(Reschedule{}) // ends the sweep that a raise begins
	for _, c := range bootstrapCommands() {
		f.mustApply(c)
	}
	return f
}

// newestVersion is the storage version of a new cluster.
var newestVersion = StorageVersion{Number: MaxStorageVersion}

// newFixtureRequiringVerification is like newFixture, but new domains stay pending until a DNS
// check verifies them.
func newFixtureRequiringVerification(t testing.TB) *fixture {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	return f
}

// newTestCheck returns the command for a requested check that found the domain's records with the
// given results. The last result applies to all remaining records, and the default is good. DMARC
// accepts all From names, and the signing scope is the registered domain.
func newTestCheck(st State, d *Domain, results ...health.Result) RecordDNSCheck {
	c := health.Check{CountsAtOnce: true, SigningScopeLabelCount: uint8(d.CustomerZoneApex().NumLabels())}
	for i, r := range st.CheckedRecords(d) {
		found := health.Finding{Subject: r.Subject, Result: health.Good}
		if len(results) > 0 {
			found.Result = results[min(i, len(results)-1)]
		}
		if found.Result != health.Good {
			found.Advice.Code = health.CodeRecordMissing
		}
		if r.Type == "TXT" && found.Result != health.Bad {
			found.CopyOf = cmp.Or(health.HashKey(r.Value), d.health.CopyAt(r.Subject))
		}
		c.Findings = append(c.Findings, found)
	}
	for i := range d.FromNames {
		c.Findings = append(c.Findings, health.Finding{Subject: health.FromName(i), Result: health.Good})
	}
	c.Findings = append(c.Findings, health.Finding{Subject: health.Servers, Result: health.Good})
	return NewDNSCheck(d, c)
}

// newDNSCheck calls newTestCheck for the domain id.
func (f *fixture) newDNSCheck(id ID, results ...health.Result) RecordDNSCheck {
	f.t.Helper()
	return newTestCheck(f.st, f.domain(id), results...)
}

// verifyDomain applies a DNS check that found all of the domain's records, and lets its first key
// sign if it has one. It takes a few seconds.
func (f *fixture) verifyDomain(id ID) Result {
	f.t.Helper()
	result := f.mustApply(f.newDNSCheck(id))
	f.recordWatermarks()
	f.mustApply(AdvanceDomain{ID: id})
	return result
}

// recordWatermarks records that all name servers have every change. It takes two seconds.
func (f *fixture) recordWatermarks() {
	f.t.Helper()
	f.advanceClock(1)
	f.mustApply(RecordWatermarks{Servers: keys.Never, FastestServer: keys.Never})
	f.advanceClock(1)
}

// settle does all that the leader has to do now, which takes a few seconds.
func (f *fixture) settle() {
	f.t.Helper()
	for range 100 {
		f.recordWatermarks()
		for f.st.IsRescheduling() {
			f.mustApply(Reschedule{})
		}
		isIdle := !f.st.RotationsNeedAdvance()
		if !isIdle {
			f.mustApply(AdvanceRotations{})
		}
		for q := range NumQueues {
			for task := range f.st.Tasks(q, Task{}, f.now) {
				c := AdvanceDomain{ID: task.Domain.ID, Rotate: task.Rotate}
				for _, a := range task.Algorithms {
					c.Keys = append(c.Keys, fakeKey(a, fmt.Sprint("CCCC", a, f.raftIndex)))
				}
				f.mustApply(c)
				isIdle = false
			}
		}
		if isIdle {
			return
		}
	}
	f.t.Fatal("the leader's work does not end")
}

// runFor advances the clock by at least the given time, and does the leader's work when it is due.
func (f *fixture) runFor(seconds int64) {
	f.t.Helper()
	end := f.now + seconds
	for f.settle(); f.now < end; f.settle() {
		f.now = max(f.now, min(cmp.Or(f.st.NextTaskAt(), end), end))
	}
}

func bootstrapCommands() []Command {
	return []Command{
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}},
		platform.PutZone{Apex: mustName("p-dns.test"), Contact: mustName("hostmaster.p-dns.test")},
		platform.PutZone{Apex: mustName("p-dns.example"), Contact: mustName("hostmaster.p-dns.test")},
		platform.PutNameServer{
			Label:     "ns1",
			Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53")},
		},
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
		ReplyHost:         mustName("mx1.p-dns.test"),
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
		RotationPolicy:    keys.DefaultPolicy(),
	}
}

func mustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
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

// fakeKey returns a key that looks real but cannot sign.
func fakeKey(a keys.Algorithm, seed string) keys.Key {
	return keys.Key{
		Payload:          "v=DKIM1; k=" + a.String() + "; p=" + seed,
		SealedPrivateKey: []byte("sealed key of " + seed),
	}
}

// newAddDomain returns a command that adds a domain with its first key.
func newAddDomain(id ID, domain string, mode zone.Mode, tenant string) AddDomain {
	return AddDomain{
		ID:               id,
		Name:             mustName(domain),
		Mode:             mode,
		Tenant:           tenant,
		Pool:             "default",
		RegisteredDomain: lastTwoLabels(mustName(domain)),
		Keys:             []keys.Key{fakeKey(keys.RSA, "AAAA"+id.String())},
	}
}

// lastTwoLabels returns the last two labels of n. For the names in these tests, that is the
// registered domain.
func lastTwoLabels(n dnsdata.Name) dnsdata.Name {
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

// checkEventsMatchChange checks that c emitted events if and only if it changed the state.
func (f *fixture) checkEventsMatchChange(c Command, r Result, next State) {
	f.t.Helper()
	before, _ := f.st.AuditLog().Head()
	after, _ := next.AuditLog().Head()
	emitted := after - before
	if r.FirstAppliedIndex != 0 {
		r.Changed = false // the original command emitted the events
	}
	if emitted > 0 && !r.Changed || r.Changed && emitted == 0 && !isBookkeeping(c) {
		f.t.Errorf("%T: Changed = %t with %d events; want events exactly for changes", c, r.Changed, emitted)
	}
}

// withIndexAndTimeOf returns st with the applied index and time of other.
func withIndexAndTimeOf(st, other State) State {
	w := st.fork()
	w.raftIndex, w.time = other.Index(), other.Time()
	return w.State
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
		f.t.Fatalf("%T was rejected with kind %d at %q, want kind %d at %q: %s",
			c, r.Kind, r.Field, kind, field, r.Message)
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
func (f *fixture) servedRRset(id ID, owner string, typ dnsdata.Type) (dnsdata.RRset, bool) {
	f.t.Helper()
	for _, s := range f.st.ServedRRsets(f.domain(id)) {
		if s.Owner == mustName(owner) && s.Type == typ {
			return s, true
		}
	}
	return dnsdata.RRset{}, false
}

func mustRRset(owner string, typ dnsdata.Type, ttl uint32, values ...string) dnsdata.RRset {
	s, err := dnsdata.ParseRRset(mustName(owner), typ, ttl, values)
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
