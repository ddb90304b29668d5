package dnscheck

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// A fixedViewsProber is a Prober that returns the same views for every question.
type fixedViewsProber []dnsprobe.ServerView

// Trace implements Prober.
func (a fixedViewsProber) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	for _, q := range r.Questions {
		traces = append(traces, dnsprobe.Trace{Question: q, Zone: q.Name.Parent(), Views: a})
	}
	return traces, nil
}

func (fixedViewsProber) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}

func (fixedViewsProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

func (fixedViewsProber) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}

// newTestDomain returns a state that has one domain in CNAME mode, and that domain.
func newTestDomain(t *testing.T) (state.State, *state.Domain) {
	t.Helper()
	st := state.Empty()
	for _, c := range []state.Command{
		state.SetSettings{Settings: state.Settings{ClusterID: "test"}},
		platform.PutZone{Apex: parseNameOrEmpty("p-dns.test"), Contact: parseNameOrEmpty("mail.p-dns.test")},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{RotationPolicy: keys.DefaultPolicy(), SPFAll: "~all"}},
		accounts.AddTenant{ID: "acme"},
		state.AddDomain{ID: state.ID{1}, Name: parseNameOrEmpty("customer.test"), Mode: zone.ModeCNAME, Tenant: "acme", Pool: "default", RegisteredDomain: parseNameOrEmpty("customer.test")},
	} {
		next, results, _ := st.Apply(st.Index()+1, []state.Entry{{At: 1767225600, Actor: "test", Command: c}})
		if r := results[0].Rejection; r != nil {
			t.Fatalf("Apply(%T) rejected field %q: %s; want success", c, r.Field, r.Message)
		}
		st = next
	}
	d, _ := st.Domain(state.ID{1})
	return st, d
}

// A tenantRecordingProber is a Prober that records the tenants on whose behalf it is queried.
type tenantRecordingProber struct {
	fixedViewsProber
	tenants map[string]bool
}

// Trace implements Prober.
func (a tenantRecordingProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	a.tenants[r.Tenant] = true
	return a.fixedViewsProber.Trace(ctx, r)
}

// Without per-tenant accounting, one tenant with many names would delay all others.
func TestPreflightChargesQueriesToTenant(t *testing.T) {
	st, d := newTestDomain(t)
	prober := tenantRecordingProber{fixedViewsProber{{Server: "a/192.0.2.1", Outcome: dnsprobe.OutcomeNXDomain}}, map[string]bool{}}
	if _, err := Preflight(t.Context(), prober, st, "zeta", d.Name, zone.ModeCNAME); err != nil {
		t.Fatal(err)
	}
	if len(prober.tenants) != 1 || !prober.tenants["zeta"] {
		t.Errorf("queries were charged to %v, want only zeta", prober.tenants)
	}
}

// An attacker controls one of up to four servers, which reaches the attacker's domain through many
// different alias chains.
func TestEachServerGetsOneVote(t *testing.T) {
	st, d := newTestDomain(t)
	target := d.Targets.Keys[0].Name
	var hijacked fixedViewsProber
	for i := range 20 {
		hijacked = append(hijacked, dnsprobe.ServerView{Server: "d/192.0.2.4", Outcome: dnsprobe.OutcomeOwnZone, Aliases: []zone.Name{parseNameOrEmpty(fmt.Sprintf("x%d.other.test", i)), target}})
	}
	nxdomain := func(server string) dnsprobe.ServerView {
		return dnsprobe.ServerView{Server: server, Outcome: dnsprobe.OutcomeNXDomain}
	}
	unknown := func(server string) dnsprobe.ServerView {
		return dnsprobe.ServerView{Server: server, Outcome: dnsprobe.OutcomeUnknown, Aliases: []zone.Name{parseNameOrEmpty("k1.sender.test")}}
	}
	for name, c := range map[string]struct {
		others   []dnsprobe.ServerView
		previous state.RecordStatus
		want     state.RecordStatus
	}{
		"other servers lack the record":           {[]dnsprobe.ServerView{nxdomain("a/192.0.2.1"), nxdomain("b/192.0.2.2"), nxdomain("c/192.0.2.3")}, state.StatusUnknown, state.StatusUnknown},
		"other servers have unresolvable aliases": {[]dnsprobe.ServerView{unknown("a/192.0.2.1"), unknown("b/192.0.2.2")}, state.StatusUnknown, state.StatusUnknown},
		"other servers dropped the record":        {[]dnsprobe.ServerView{nxdomain("a/192.0.2.1"), nxdomain("b/192.0.2.2"), nxdomain("c/192.0.2.3")}, state.StatusFound, state.StatusMissing},
		"only one server":                         {nil, state.StatusUnknown, state.StatusFound},
		"other servers fail temporarily":          {[]dnsprobe.ServerView{unknown("a/192.0.2.1"), unknown("b/192.0.2.2")}, state.StatusFound, state.StatusFound},
	} {
		d := *d
		if c.previous == state.StatusFound {
			d.Observed = []state.ObservedRecord{{Status: state.StatusFound, ProvesOwnership: true}}
		}
		r, err := CheckFull(t.Context(), append(hijacked, c.others...), st, &d)
		if err != nil {
			t.Fatal(err)
		}
		if got := r.Records[0].Observed; got.Status != c.want || got.ProvesOwnership != (c.want == state.StatusFound) {
			t.Errorf("%s: status = %s, proves ownership = %t, want %s, with proof only if found", name, got.Status, got.ProvesOwnership, c.want)
		}
	}
}

// Home-grown scripts often use one key for all of a customer's domains. That key proves each domain
// for the tenant that has the private key. A copy of it proves nothing for another tenant.
func TestOneKeyProvesAllDomainsOfItsTenant(t *testing.T) {
	st, _ := newTestDomain(t)
	pair := keystest.Pair(3)
	mustApply := func(c state.Command) {
		t.Helper()
		next, results, _ := st.Apply(st.Index()+1, []state.Entry{{At: 1767225600, Actor: "test", Command: c}})
		if r := results[0].Rejection; r != nil {
			t.Fatalf("Apply(%T) rejected field %q: %s; want success", c, r.Field, r.Message)
		}
		st = next
	}
	mustApply(accounts.AddTenant{ID: "stranger"})
	names := []string{"thief.test", "brand-a.test", "brand-b.test"}
	for i, name := range names {
		tenant := "acme"
		k := keys.Material{SealedForKeyID: 1, Algorithm: keys.RSA2048, Selector: "k1", Payload: pair.Payload(), SealedPrivateKey: []byte("sealed"), Imported: true}
		if i == 0 {
			tenant = "stranger"
		}
		add := state.AddDomain{ID: state.ID{byte(i + 2)}, Name: parseNameOrEmpty(name), Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default", RegisteredDomain: parseNameOrEmpty(name)}
		if i > 0 {
			add.ActiveKeys = []keys.Material{k}
			add.KeyRecordExists = true
		}
		mustApply(add)
	}
	prober := fixedViewsProber{{Server: "a/192.0.2.1", Outcome: dnsprobe.OutcomeRecords, Records: []dnsprobe.RR{{Type: zone.TypeTXT, TXTStrings: []string{pair.Payload()}}}}}
	for i, name := range names {
		id := state.ID{byte(i + 2)}
		d, _ := st.Domain(id)
		r, err := CheckFull(t.Context(), prober, st, d)
		if err != nil {
			t.Fatal(err)
		}
		if got := r.Records[0].Observed; (got.Status == state.StatusFound) != (i > 0) || got.ProvesOwnership != (i > 0) {
			t.Errorf("%s: status = %s, proves ownership = %t, want found with proof = %t", name, got.Status, got.ProvesOwnership, i > 0)
		}
		mustApply(r.Command())
		d, _ = st.Domain(id)
		if unchanged, err := CheckQuick(t.Context(), prober, st, d); err != nil || !unchanged {
			t.Errorf("%s: CheckQuick() = %t, %v, want true, nil", name, unchanged, err)
		}
		before := *d
		before.Observed = slices.Clone(d.Observed)
		before.Observed[0].ProvesOwnership = !before.Observed[0].ProvesOwnership
		if unchanged, err := CheckQuick(t.Context(), prober, st, &before); err != nil || unchanged {
			t.Errorf("%s: CheckQuick() with a different stored proof = %t, %v, want false, nil", name, unchanged, err)
		}
	}
	for i, name := range names {
		if d, _ := st.Domain(state.ID{byte(i + 2)}); (d.State == state.DomainVerified) != (i > 0) {
			t.Errorf("%s: state = %s, want verified = %t", name, d.State, i > 0)
		}
	}
}
