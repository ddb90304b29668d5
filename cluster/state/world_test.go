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

// start is when the tests' clusters begin: 2026-01-01.
const startTime = 1767225600

// world is a machine under test with the clock of its proposer.
type fixture struct {
	t      testing.TB
	st     State
	now    int64
	index  uint64
	author Entry // actor and reason of the next commands
	// logged, where not nil, gets every batch as the log has it.
	onBatch func([]byte)
}

// newWorld has platform zones p-dns.test and p-dns.example, ns1 and ns2, the
// pool "default" and the tenants acme and zeta.
func newFixture(t testing.TB) *fixture {
	t.Helper()
	f := &fixture{t: t, st: Empty(), now: startTime, author: Entry{Actor: "admin-1"}}
	for _, c := range bootstrapCommands() {
		f.mustApply(c)
	}
	return f
}

// unverified is a world in which the customers' DNS decides.
func newVerifyingFixture(t testing.TB) *fixture {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	return f
}

// confirm says that all nodes answer a domain's keys.
func (f *fixture) confirmKeys(id ID) {
	f.t.Helper()
	ring := f.domain(id).Ring()
	for _, k := range ring.Keys {
		if ring.NeedsConfirmation(k) {
			f.mustApply(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: k.Algorithm, KeyID: k.ID}})
		}
	}
}

// seen says that a DNS check found all records of a domain, or those that are given. All nodes answer its first keys by then.
func (f *fixture) newDNSCheck(id ID, statuses ...RecordStatus) RecordDNSCheck {
	f.t.Helper()
	if f.domain(id).State == DomainPending {
		f.confirmKeys(id)
	}
	d := f.domain(id)
	c := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, d.ObservedCount()), ScopeLabels: scopeLabelsOf(d, d.RegisteredDomain)}
	for i := range c.Records {
		c.Records[i] = ObservedRecord{Status: StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys))}
		if len(statuses) > 0 {
			c.Records[i].Status = statuses[min(i, len(statuses)-1)]
		}
	}
	return c
}

// prove commits a DNS check that found all records of a domain.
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
		Policy:            keys.DefaultPolicy(),
	}
}

func mustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// tok makes an ID from a number.
func testID(n uint64) (id ID) {
	binary.BigEndian.PutUint64(id[:8], n*0x9e3779b97f4a7c15)
	binary.BigEndian.PutUint64(id[8:], n)
	return id
}

// material is key material of production form; it signs nothing.
func fakeMaterial(id uint32, selector, seed string) keys.Material {
	return keys.Material{
		Algorithm: keys.RSA2048, Selector: selector, ID: id,
		Payload: "v=DKIM1; k=rsa; p=" + seed, Sealed: []byte("sealed key of " + seed),
	}
}

// domainOf is a domain with an active key and a standby.
func newAddDomain(id ID, domain string, mode zone.Mode, tenant string) AddDomain {
	c := AddDomain{ID: id, Name: mustName(domain), Mode: mode, Tenant: tenant, Pool: "default", RegisteredDomain: lastTwoLabels(mustName(domain))}
	active, standby := "2601-aaaaaa", "2601-bbbbbb"
	if mode == zone.ModeCNAME {
		active, standby = "", ""
	}
	c.Active = []keys.Material{fakeMaterial(1, active, "AAAA"+id.String())}
	c.Standby = []keys.Material{fakeMaterial(2, standby, "BBBB"+id.String())}
	return c
}

// registrable takes the last two labels, which is true of the tests' names.
func lastTwoLabels(n zone.Name) zone.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// do applies one command.
func (f *fixture) apply(c Command) Result {
	f.t.Helper()
	e := f.author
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
	f.index++
	next, results, delta := f.st.Apply(f.index, entries)
	if !bytes.Equal(before, mustSnapshot(f.t, f.st)) {
		f.t.Fatalf("applying %T changed the machine it was applied to", c)
	}
	if results[0].Rejection != nil {
		if results[0].Changed {
			f.t.Fatalf("%T was refused (%s), and says that it changed something", c, results[0].Rejection.Message)
		}
		if after := mustSnapshot(f.t, withIndexAndTimeOf(next, f.st)); !bytes.Equal(before, after) {
			f.t.Fatalf("%T was refused (%s) and left a trace", c, results[0].Rejection.Message)
		}
		if len(delta.domains)+len(delta.pools)+len(delta.zones) != 0 {
			f.t.Fatalf("%T was refused (%s) and published something", c, results[0].Rejection.Message)
		}
	}
	f.checkEventCount(c, results[0], next)
	f.st = next
	return results[0]
}

// checkTold: what changes something tells it, unless its entry in the table says that it is quiet.
func (f *fixture) checkEventCount(c Command, r Result, next State) {
	f.t.Helper()
	before, _ := f.st.AuditLog().Head()
	after, _ := next.AuditLog().Head()
	emitsNoEvent, emitted := commands[c.Code()].emitsNoEvent, after-before
	if r.OriginalIndex != 0 {
		r.Changed = false // it was told when it was done
	}
	_, isAdvance := c.(AdvanceRotation)               // domains that it skips have nothing to tell
	_, isVendorStatus := c.(RecordVendorStatus)       // nor has another key at a vendor
	_, isDMARCReport := c.(RecordDMARCReport)         // nor have most reports
	_, isCloseInvitation := c.(nodes.CloseInvitation) // nor has a removed node's name, which no other node gets
	if emitted > 0 && (emitsNoEvent || !r.Changed) || r.Changed && emitted == 0 && !emitsNoEvent && !isAdvance && !isVendorStatus && !isDMARCReport && !isCloseInvitation {
		f.t.Errorf("%T: changed %t, and told %d events", c, r.Changed, emitted)
	}
}

// withIndex gives m the index and time of another machine.
func withIndexAndTimeOf(st, other State) State {
	t := *st.tables()
	t.index, t.time = other.Index(), other.Time()
	return State{t: &t}
}

// must applies a command that is not refused.
func (f *fixture) mustApply(c Command) Result {
	f.t.Helper()
	r := f.apply(c)
	if r.Rejection != nil {
		f.t.Fatalf("%T refused: %s: %s", c, r.Rejection.Field, r.Rejection.Message)
	}
	return r
}

// refuse applies a command that is refused in a given way.
func (f *fixture) mustReject(c Command, kind apply.RejectionKind, field string, substrings ...string) *apply.Rejection {
	f.t.Helper()
	r := f.apply(c).Rejection
	if r == nil {
		f.t.Fatalf("%T was not refused", c)
	}
	if r.Kind != kind || r.Field != field {
		f.t.Fatalf("%T refused with kind %d at %q, want kind %d at %q: %s", c, r.Kind, r.Field, kind, field, r.Message)
	}
	for _, sub := range substrings {
		if !strings.Contains(r.Message, sub) {
			f.t.Fatalf("%T refused with %q, which does not say %q", c, r.Message, sub)
		}
	}
	if len(r.Message) > 600 {
		f.t.Fatalf("%T refused with %d bytes of words", c, len(r.Message))
	}
	return r
}

func (f *fixture) domain(id ID) *Domain {
	f.t.Helper()
	d, ok := f.st.Domain(id)
	if !ok {
		f.t.Fatalf("no domain %s", id)
	}
	return d
}

// failer is what an ordinary test and a property have in common.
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

// served finds an RRset among those of a domain.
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

// text shows a refusal in a failure.
func (r Result) describe() string {
	if r.Rejection == nil {
		return fmt.Sprintf("done, changed %v", r.Changed)
	}
	return r.Rejection.Message
}

// Due lists at most limit tasks from the earliest on, and the rest of the last domain's.
func (st State) Due(limit int, now int64) []DueTask { return st.DueTasksAfter(DueTask{}, limit, now) }
