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
const start = 1767225600

// world is a machine under test with the clock of its proposer.
type world struct {
	t     testing.TB
	m     State
	at    int64
	index uint64
	who   Entry // actor and reason of the next commands
	// logged, where not nil, gets every batch as the log has it.
	logged func([]byte)
}

// newWorld has platform zones p-dns.test and p-dns.example, ns1 and ns2, the
// pool "default" and the tenants acme and zeta.
func newWorld(t testing.TB) *world {
	t.Helper()
	w := &world{t: t, m: Empty(), at: start, who: Entry{Actor: "admin-1"}}
	for _, c := range founding() {
		w.must(c)
	}
	return w
}

// unverified is a world in which the customers' DNS decides.
func unverified(t testing.TB) *world {
	w := newWorld(t)
	w.must(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	return w
}

// confirm says that all nodes answer a domain's keys.
func (w *world) confirm(id ID) {
	w.t.Helper()
	ring := w.domain(id).Ring()
	for _, k := range ring.Keys {
		if ring.NeedsConfirmation(k) {
			w.must(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: k.Algorithm, KeyID: k.ID}})
		}
	}
}

// seen says that a DNS check found all records of a domain, or those that are given. All nodes answer its first keys by then.
func (w *world) seen(id ID, records ...RecordStatus) RecordDNSCheck {
	w.t.Helper()
	if w.domain(id).State == DomainPending {
		w.confirm(id)
	}
	d := w.domain(id)
	c := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, d.ObservedCount()), ScopeLabels: reachOf(d, d.RegisteredDomain)}
	for i := range c.Records {
		c.Records[i] = ObservedRecord{Status: StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys))}
		if len(records) > 0 {
			c.Records[i].Status = records[min(i, len(records)-1)]
		}
	}
	return c
}

// prove commits a DNS check that found all records of a domain.
func (w *world) prove(id ID) Result {
	w.t.Helper()
	return w.must(w.seen(id))
}

func founding() []Command {
	return []Command{
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}},
		platform.PutZone{Apex: name("p-dns.test"), Contact: name("hostmaster.p-dns.test")},
		platform.PutZone{Apex: name("p-dns.example"), Contact: name("hostmaster.p-dns.test")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}},
		platform.PutPool{ID: "default", Spec: spec()},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
		accounts.AddTenant{ID: "zeta", Name: "Zeta"},
	}
}

func spec() platform.PoolSpec {
	return platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: name("mx1.p-dns.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
		Policy:            keys.DefaultPolicy(),
	}
}

func name(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// tok makes an ID from a number.
func tok(n uint64) (id ID) {
	binary.BigEndian.PutUint64(id[:8], n*0x9e3779b97f4a7c15)
	binary.BigEndian.PutUint64(id[8:], n)
	return id
}

// material is key material of production form; it signs nothing.
func material(id uint32, selector, seed string) keys.Material {
	return keys.Material{
		Algorithm: keys.RSA2048, Selector: selector, ID: id,
		Payload: "v=DKIM1; k=rsa; p=" + seed, Sealed: []byte("sealed key of " + seed),
	}
}

// domainOf is a domain with an active key and a standby.
func domainOf(id ID, domain string, mode zone.Mode, tenant string) AddDomain {
	c := AddDomain{ID: id, Name: name(domain), Mode: mode, Tenant: tenant, Pool: "default", RegisteredDomain: registrable(name(domain))}
	active, standby := "2601-aaaaaa", "2601-bbbbbb"
	if mode == zone.ModeCNAME {
		active, standby = "", ""
	}
	c.Active = []keys.Material{material(1, active, "AAAA"+id.String())}
	c.Standby = []keys.Material{material(2, standby, "BBBB"+id.String())}
	return c
}

// registrable takes the last two labels, which is true of the tests' names.
func registrable(n zone.Name) zone.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// do applies one command.
func (w *world) do(c Command) Result {
	w.t.Helper()
	e := w.who
	e.At, e.Command = w.at, c
	data, err := EncodeBatch([]Entry{e})
	if err != nil {
		w.t.Fatalf("encoding %T: %v", c, err)
	}
	entries, err := DecodeBatch(data)
	if err != nil {
		w.t.Fatalf("decoding %T: %v", c, err)
	}
	if w.logged != nil {
		w.logged(data)
	}
	before := snapshot(w.t, w.m)
	w.index++
	next, results, delta := w.m.Apply(w.index, entries)
	if !bytes.Equal(before, snapshot(w.t, w.m)) {
		w.t.Fatalf("applying %T changed the machine it was applied to", c)
	}
	if results[0].Rejection != nil {
		if results[0].Changed {
			w.t.Fatalf("%T was refused (%s), and says that it changed something", c, results[0].Rejection.Message)
		}
		if after := snapshot(w.t, withIndex(next, w.m)); !bytes.Equal(before, after) {
			w.t.Fatalf("%T was refused (%s) and left a trace", c, results[0].Rejection.Message)
		}
		if len(delta.domains)+len(delta.pools)+len(delta.platforms) != 0 {
			w.t.Fatalf("%T was refused (%s) and published something", c, results[0].Rejection.Message)
		}
	}
	w.checkTold(c, results[0], next)
	w.m = next
	return results[0]
}

// checkTold: what changes something tells it, unless its entry in the table says that it is quiet.
func (w *world) checkTold(c Command, r Result, next State) {
	w.t.Helper()
	before, _ := w.m.AuditLog().Head()
	now, _ := next.AuditLog().Head()
	quiet, told := commands[c.Code()].quiet, now-before
	if r.OriginalIndex != 0 {
		r.Changed = false // it was told when it was done
	}
	_, advances := c.(AdvanceRotation)      // domains that it skips have nothing to tell
	_, reports := c.(RecordVendorStatus)    // nor has another key at a vendor
	_, counts := c.(RecordDMARCReport)      // nor have most reports
	_, settles := c.(nodes.CloseInvitation) // nor has a removed node's name, which no other node gets
	if told > 0 && (quiet || !r.Changed) || r.Changed && told == 0 && !quiet && !advances && !reports && !counts && !settles {
		w.t.Errorf("%T: changed %t, and told %d events", c, r.Changed, told)
	}
}

// withIndex gives m the index and time of another machine.
func withIndex(m, other State) State {
	t := *m.tables()
	t.index, t.time = other.Index(), other.Time()
	return State{t: &t}
}

// must applies a command that is not refused.
func (w *world) must(c Command) Result {
	w.t.Helper()
	r := w.do(c)
	if r.Rejection != nil {
		w.t.Fatalf("%T refused: %s: %s", c, r.Rejection.Field, r.Rejection.Message)
	}
	return r
}

// refuse applies a command that is refused in a given way.
func (w *world) refuse(c Command, kind apply.RejectionKind, field string, words ...string) *apply.Rejection {
	w.t.Helper()
	r := w.do(c).Rejection
	if r == nil {
		w.t.Fatalf("%T was not refused", c)
	}
	if r.Kind != kind || r.Field != field {
		w.t.Fatalf("%T refused with kind %d at %q, want kind %d at %q: %s", c, r.Kind, r.Field, kind, field, r.Message)
	}
	for _, word := range words {
		if !strings.Contains(r.Message, word) {
			w.t.Fatalf("%T refused with %q, which does not say %q", c, r.Message, word)
		}
	}
	if len(r.Message) > 600 {
		w.t.Fatalf("%T refused with %d bytes of words", c, len(r.Message))
	}
	return r
}

func (w *world) domain(id ID) *Domain {
	w.t.Helper()
	d, ok := w.m.Domain(id)
	if !ok {
		w.t.Fatalf("no domain %s", id)
	}
	return d
}

// failer is what an ordinary test and a property have in common.
type failer interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
}

func snapshot(t failer, m State) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := m.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// served finds an RRset among those of a domain.
func (w *world) served(id ID, owner string, typ zone.Type) (zone.RRset, bool) {
	w.t.Helper()
	for _, s := range w.m.ServedRRsets(w.domain(id)) {
		if s.Owner == name(owner) && s.Type == typ {
			return s, true
		}
	}
	return zone.RRset{}, false
}

func rrset(owner string, typ zone.Type, ttl uint32, values ...string) zone.RRset {
	s, err := zone.ParseRRset(name(owner), typ, ttl, values)
	if err != nil {
		panic(err)
	}
	return s
}

func (w *world) later(seconds int64) { w.at += seconds }

const day = 24 * 3600

// text shows a refusal in a failure.
func (r Result) text() string {
	if r.Rejection == nil {
		return fmt.Sprintf("done, changed %v", r.Changed)
	}
	return r.Rejection.Message
}

// Due lists at most limit tasks from the earliest on, and the rest of the last domain's.
func (m State) Due(limit int, at int64) []DueTask { return m.DueTasksAfter(DueTask{}, limit, at) }
