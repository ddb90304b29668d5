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

// entries are the changes that a machine remembers.
func entriesOf(m State) []*audit.Event { return slices.Collect(m.AuditLog().EventsAfter(0)) }

func TestEveryChangeIsInTheAudit(t *testing.T) {
	w := unverified(t)
	w.who = Entry{Actor: "a1", Source: "192.0.2.9", Reason: "new customer"}
	before, _ := w.m.AuditLog().Head()
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	got := slices.Collect(w.m.AuditLog().EventsAfter(before))
	if len(got) != 1 {
		t.Fatalf("%d entries for one change", len(got))
	}
	e := got[0]
	want := audit.Event{
		Seq: before + 1, Index: w.index, Time: e.Time, Type: "domain.added", Domain: "send.customer.test", DomainID: tok(1).String(), Tenant: "acme",
		Actor: "a1", Source: "192.0.2.9", Reason: "new customer", Hash: e.Hash,
		Data: json.RawMessage(`{"state":"pending","mode":"delegated","pool":"default","gone_at":"2026-01-15T00:00:00Z","signs_up_to":"send.customer.test"}`),
	}
	if !reflect.DeepEqual(*e, want) || e.Time.Unix() != w.at {
		t.Errorf("got\n%+v\n%s\nwant\n%+v", *e, e.Data, want)
	}
}

func TestRefusalsAndWhatWasSoAlreadyAreNotInTheAudit(t *testing.T) {
	w := newWorld(t)
	before, _ := w.m.AuditLog().Head()
	w.refuse(platform.RemovePool{ID: "nobody"}, apply.KindNotFound, "pool")
	w.must(accounts.AddTenant{ID: "acme", Name: "Acme"})
	if after, _ := w.m.AuditLog().Head(); after != before {
		t.Errorf("%d entries for nothing", after-before)
	}
}

// told are the events of a domain after some change, as "type data".
func (w *world) told(id ID, after uint64) (list []string) {
	for e := range w.m.AuditLog().EventsOfDomain(id.String()) {
		if e.Seq > after {
			list = append(list, e.Type+" "+string(e.Data))
		}
	}
	return list
}

func (w *world) requireTold(id ID, after uint64, want ...string) {
	w.t.Helper()
	if got := w.told(id, after); !slices.Equal(got, want) {
		w.t.Errorf("told\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestEachKeyWhoseStageChangesIsTold(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	before, _ := w.m.AuditLog().Head()
	w.must(RevokeKey{Domain: tok(1), Selector: "k2"})
	w.requireTold(tok(1), before, `key.revoked {"selector":"acme2-cxas","stage":"revoked","algorithm":"rsa2048"}`)
	w.later(10 * day)
	w.runDue()
	steps := strings.Join(w.told(tok(1), before+1), "\n")
	if !strings.Contains(steps, "key.published") || !strings.Contains(steps, "key.confirmed") {
		t.Errorf("told\n%s", steps)
	}
}

func TestDomainThatEndsIsNamedInTheAudit(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.who.Reason = "fraud"
	w.must(DeleteDomain{ID: tok(1), Immediate: true})
	last := entriesOf(w.m)[len(entriesOf(w.m))-1]
	if last.Type != "domain.removed" || last.Domain != "customer.test" || last.Tenant != "acme" || last.Reason != "fraud" {
		t.Errorf("%+v", last)
	}
}

// Whose a change is says which tenant reads of it, also where what it was about is gone.
func TestChangesOfATenantsTokensAreTheTenants(t *testing.T) {
	for scope, tenant := range map[accounts.Scope]string{"tenant:acme": "acme", accounts.ScopeSigner: ""} {
		w := newWorld(t)
		w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "t1", Hash: [32]byte{1}, Scope: scope}})
		w.must(accounts.RevokeAccessToken{ID: "t1"})
		told := entriesOf(w.m)
		told = told[len(told)-2:]
		if told[0].Type != "token.added" || told[1].Type != "token.revoked" || told[0].Tenant != tenant || told[1].Tenant != tenant {
			t.Errorf("%s: %+v", scope, told)
		}
	}
}

func TestAuditHoldsNoSecrets(t *testing.T) {
	w := newWorld(t)
	for _, c := range examples() {
		w.do(c)
	}
	for _, c := range variety() {
		w.do(c)
	}
	w.later(day)
	w.must(nodes.SetCookieSecret{Secret: secretOf(7)})
	for e := range w.m.AuditLog().EventsAfter(0) {
		text := fmt.Sprintf("%+v %s", *e, e.Data)
		for _, secret := range []string{"sealed key", "AAAA", "BBBB", strings.Repeat("\x07", 4), string(make([]byte, 8))} {
			if strings.Contains(text, secret) {
				t.Errorf("%q is in %q", secret, text)
			}
		}
		if len(e.Data) > apply.MaxEventDataSize+300 {
			t.Errorf("an event with %d bytes of data: %s", len(e.Data), text)
		}
	}
}

func TestForgedChangeInAnSnapshotIsRefused(t *testing.T) {
	w := newWorld(t)
	w.who.Reason = "the true reason"
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, c := range []struct {
		reason string
		reads  bool
	}{{"the true reason", true}, {"the fine reason", false}} {
		frames := framesOf(t, snapshot(t, w.m))
		for i := range frames {
			frames[i].body = bytes.Replace(frames[i].body, []byte("the true reason"), []byte(c.reason), 1)
		}
		if _, err := ReadSnapshot(bytes.NewReader(sealFrames(FirstStorageVersion.snapshotHeader(), frames))); (err == nil) != c.reads || !c.reads && !strings.Contains(err.Error(), "chain") {
			t.Errorf("%q is read with %v", c.reason, err)
		}
	}
}

func TestTextsThatAreNoJSONBecomeOnesThatAre(t *testing.T) {
	w := newWorld(t)
	w.who.Reason = "caf\xe9 \x00 \u2028 <&>"
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	all := entriesOf(w.m)
	e := all[len(all)-1]
	line, err := json.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	var back audit.Event
	if err := json.Unmarshal(line, &back); err != nil || !reflect.DeepEqual(back, *e) {
		t.Errorf("%s comes back as %+v: %v", line, back, err)
	}
}

func BenchmarkApplyWithAudit(b *testing.B) {
	m, index := newWorld(b).m, uint64(100)
	for n := 0; b.Loop(); n++ {
		index++
		m, _, _ = m.Apply(index, []Entry{{At: start, Actor: "a", Command: accounts.PatchTenant{ID: "acme", Suspended: new(n%2 == 0)}}})
	}
}

// The changes of one domain are those, and not the ones that merely name it.
func TestChangesOfASubjectAreItsOwn(t *testing.T) {
	w := unverified(t)
	w.claim(1, "send.customer1.example", "acme")
	w.who.Reason = "as for " + tok(1).String()
	w.claim(2, "send.customer2.example", "acme")
	found := slices.Collect(w.m.AuditLog().EventsOfDomain(tok(1).String()))
	if len(found) != 1 || found[0].Domain != "send.customer1.example" {
		t.Errorf("%d changes: %+v", len(found), found)
	}
}
