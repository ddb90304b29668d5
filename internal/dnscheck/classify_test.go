package dnscheck

import (
	"context"
	"fmt"
	"testing"
	"time"

	"authd/internal/dnscheck/dnsprobe"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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

func (fixedViewsProber) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	return ctx, nil
}

func (fixedViewsProber) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}

func (fixedViewsProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (fixedViewsProber) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }

func (fixedViewsProber) NSECDenialTTL(context.Context,
	dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}

// newTestDomain returns a state that has one domain in CNAME mode, and that domain.
func newTestDomain(t *testing.T) (state.State, *state.Domain) {
	t.Helper()
	return newTestDomainAt(t, state.MaxStorageVersion)
}

// newTestDomainAt is like [newTestDomain], but the state has the given storage version.
func newTestDomainAt(t *testing.T, version uint16) (state.State, *state.Domain) {
	t.Helper()
	st := state.Empty()
	for _, c := range []state.Command{
		state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: version}},
		state.SetSettings{Settings: state.Settings{ClusterID: "test"}},
		platform.PutZone{Apex: parseNameOrEmpty("p-dns.test"), Contact: parseNameOrEmpty("mail.p-dns.test")},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{RotationPolicy: keys.DefaultPolicy(), SPFAll: "~all"}},
		accounts.AddTenant{ID: "acme"},
		state.AddDomain{
			ID:               state.ID{1},
			Name:             parseNameOrEmpty("customer.test"),
			Mode:             zone.ModeCNAME,
			Tenant:           "acme",
			Pool:             "default",
			RegisteredDomain: parseNameOrEmpty("customer.test"),
		},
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
func TestCheckChargesQueriesToTenant(t *testing.T) {
	st, d := newTestDomain(t)
	prober := tenantRecordingProber{
		fixedViewsProber{{Server: "a/192.0.2.1", Outcome: dnsprobe.OutcomeNXDomain}},
		map[string]bool{},
	}
	if _, err := Check(t.Context(), prober, st, d, state.ID{}); err != nil {
		t.Fatal(err)
	}
	if len(prober.tenants) != 1 || !prober.tenants["acme"] {
		t.Errorf("queries were charged to %v, want only acme", prober.tenants)
	}
}

// An attacker controls one of up to four servers, which reaches the attacker's domain through many
// different alias chains.
func TestEachServerGetsOneVote(t *testing.T) {
	st, d := newTestDomain(t)
	target := d.Targets.Keys[0].Name
	var hijacked fixedViewsProber
	for i := range 20 {
		hijacked = append(hijacked, dnsprobe.ServerView{
			Server:  "d/192.0.2.4",
			Outcome: dnsprobe.OutcomeUnqueriedZone,
			Aliases: []dnsdata.Name{parseNameOrEmpty(fmt.Sprintf("x%d.other.test", i)), target},
		})
	}
	nxdomain := func(server string) dnsprobe.ServerView {
		return dnsprobe.ServerView{Server: server, Outcome: dnsprobe.OutcomeNXDomain}
	}
	unknown := func(server string) dnsprobe.ServerView {
		return dnsprobe.ServerView{
			Server:  server,
			Outcome: dnsprobe.OutcomeUnknown,
			Aliases: []dnsdata.Name{parseNameOrEmpty("k1.sender.test")},
		}
	}
	for name, tt := range map[string]struct {
		others []dnsprobe.ServerView
		want   health.Result
	}{
		"only one server":              {nil, health.Good},
		"one other lacks the record":   {[]dnsprobe.ServerView{nxdomain("a/1")}, health.Partial},
		"two others lack the record":   {[]dnsprobe.ServerView{nxdomain("a/1"), nxdomain("b/2")}, health.Bad},
		"others have dangling aliases": {[]dnsprobe.ServerView{unknown("a/1"), unknown("b/2")}, health.Partial},
	} {
		check, err := Check(t.Context(), append(hijacked, tt.others...), st, d, state.ID{})
		if err != nil || !check.Valid() || check.Findings[1].Result != tt.want {
			t.Errorf("%s: Check() = %+v, %v; want result %d for the first key", name, check, err, tt.want)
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
		k := keys.Key{Payload: pair.Payload(), SealedPrivateKey: []byte("sealed"), Imported: true}
		if i == 0 {
			tenant = "stranger"
		}
		add := state.AddDomain{
			ID:               state.ID{byte(i + 2)},
			Name:             parseNameOrEmpty(name),
			Mode:             zone.ModeCNAME,
			Tenant:           tenant,
			Pool:             "default",
			RegisteredDomain: parseNameOrEmpty(name),
		}
		if i > 0 {
			add.ImportedKeys = []state.ImportedKey{{Selector: "old", Key: k}}
		}
		mustApply(add)
	}
	prober := fixedViewsProber{
		{
			Server:  "a/192.0.2.1",
			Outcome: dnsprobe.OutcomeRecords,
			Records: []dnsprobe.RR{{Type: dnsdata.TypeTXT, TXTStrings: []string{pair.Payload()}}},
		},
	}
	for i, name := range names {
		id := state.ID{byte(i + 2)}
		d, _ := st.Domain(id)
		check, err := Check(t.Context(), prober, st, d, state.ID{})
		if err != nil {
			t.Fatal(err)
		}
		check.CountsAtOnce = true
		mustApply(state.NewDNSCheck(d, check))
		if d, _ = st.Domain(id); d.Problems().CanSend() != (i > 0) {
			t.Errorf("%s: problems = %v, want sending = %t", name, d.Problems(), i > 0)
		}
	}
}
