package state

import (
	"testing"

	"pgregory.net/rapid"

	"authd/zone"
)

// A program waits for "domain.verified" before it sends a customer's mail. So each tenant must hear it exactly once whenever a domain of
// theirs becomes ready, and never otherwise, whatever command did it.
func TestEachWayToBecomeReadyIsToldOnce(t *testing.T) {
	told := 0
	rapid.Check(t, func(t *rapid.T) {
		m, g, index := Empty(), generator{t: t, at: start}, uint64(0)
		apply := func(e Entry) {
			before := m
			index++
			m, _, _ = m.Apply(index, []Entry{e})
			heard := map[ID]int{}
			for event := range m.AuditLog().EventsAfter(last(before)) {
				if id, err := ParseID(event.DomainID); err == nil && event.Type == "domain.verified" {
					heard[id]++
					told++
				}
			}
			for d := range m.Domains(ID{}) {
				old, _ := before.Domain(d.ID)
				want := 0
				if d.ready(d.Ring()) && (old == nil || !old.ready(old.Ring()) || old.Tenant != d.Tenant) {
					want = 1
				}
				if heard[d.ID] != want {
					t.Fatalf("%T makes domain %s %s, which was %v: it is told %d times, want %d", e.Command, d.ID, d.State, old, heard[d.ID], want)
				}
			}
		}
		for _, c := range founding() {
			apply(Entry{At: start, Actor: "admin-1", Command: c})
		}
		if g.flag("verification", 2) {
			apply(Entry{At: start, Actor: "admin-1", Command: SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}}})
		}
		for range 150 {
			apply(g.entry(m))
		}
	})
	if told < 20 { // -short makes 20 histories
		t.Errorf("only %d domains became ready: the generators are wrong", told)
	}
}

// The ways of which one may think first, each with what is told.
func TestDomainsThatAreReadyAtOnceSaySo(t *testing.T) {
	for how, do := range map[string]func(*world) ID{
		"below a domain of the same tenant": func(w *world) ID {
			w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
			w.prove(tok(1))
			w.must(domainOf(tok(2), "news.send.customer.test", zone.ModeDelegated, "acme"))
			return tok(2)
		},
		"imported with its mail": func(w *world) ID {
			c := domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme")
			c.AlreadyInUse = true
			w.must(c)
			return tok(1)
		},
		"without verification": func(w *world) ID {
			w.must(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
			w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
			return tok(1)
		},
		"given to another tenant": func(w *world) ID {
			w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
			w.prove(tok(1))
			w.must(TransferDomain{tok(1), "zeta"})
			return tok(1)
		},
	} {
		w := unverified(t)
		id, want := do(w), 1
		if w.domain(id).Tenant == "zeta" {
			want = 2 // one for each tenant
		}
		w.confirm(id)
		if signs, told := w.firstKeys(id); len(signs) != 1 || len(told) != want {
			t.Errorf("%s: %s signs, and the event came %d times, want %d", how, signs, len(told), want)
		}
	}
}

// last is the number of a machine's last event.
func last(m State) uint64 {
	seq, _ := m.AuditLog().Head()
	return seq
}
