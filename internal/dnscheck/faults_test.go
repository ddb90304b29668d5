package dnscheck_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A faultyDNS serves news.bank.test from two servers, whose answers a test can change one by one.
type faultyDNS struct {
	*simulation
	t        *testing.T
	views    map[dnsdata.Name][]dnsprobe.ServerView // an empty list means silence
	dsViews  map[dnsdata.Name][]dnsprobe.ServerView
	apex     dnsdata.Name
	cuts     []dnsdata.Name
	cutsErr  error
	nsecTTL  time.Duration
	resolved []dnsprobe.RR // what the resolver finds at any name
	numAsked int           // NS and DS questions that went to all servers
	referral dnsdata.Name  // a zone to which only the first server refers
}

func onBothServers(v dnsprobe.ServerView) []dnsprobe.ServerView {
	other := v
	v.Server, other.Server = "a.test./192.0.2.1", "b.test./192.0.2.2"
	return []dnsprobe.ServerView{v, other}
}

func txtView(text string) dnsprobe.ServerView {
	return dnsprobe.ServerView{Outcome: dnsprobe.OutcomeRecords, Records: []dnsprobe.RR{{TXTStrings: []string{text}}}}
}

// newFaultyDNS returns a DNS without faults, whose domain sends from bank.test.
func newFaultyDNS(t *testing.T, mode string, options ...string) *faultyDNS {
	f := &faultyDNS{simulation: newSimulation("bank"), t: t, apex: mustName("bank.test")}
	if err := f.addDomain(append([]string{"news.bank.test", mode, "shop"}, options...)); err != nil {
		t.Fatal(err)
	}
	f.views = map[dnsdata.Name][]dnsprobe.ServerView{}
	f.publish(f.st.CheckedRecords(f.domain(0)))
	f.verify()
	f.advanceTime(6 * time.Hour)
	if problems := f.domain(0).Problems(); !problems.CanSend() {
		t.Fatalf("problems before any fault = %v", problems)
	}
	return f
}

func (f *faultyDNS) publish(records []state.CustomerRecord) {
	delegation := dnsprobe.ServerView{Outcome: dnsprobe.OutcomeRecords}
	for _, r := range records {
		v := dnsprobe.ServerView{Outcome: dnsprobe.OutcomeUnqueriedZone, Aliases: []dnsdata.Name{r.Target}}
		switch r.Type {
		case "TXT":
			v = txtView(r.Value)
		case "NS":
			delegation.Records = append(delegation.Records, dnsprobe.RR{Type: dnsdata.TypeNS, TargetName: r.Target})
			v = delegation
		}
		f.views[r.Owner] = onBothServers(v)
	}
}

func (f *faultyDNS) verify() *state.Domain {
	check, err := dnscheck.Check(f.t.Context(), f, f.st, f.domain(0), state.ID{})
	if err != nil {
		f.t.Fatal(err)
	}
	check.CountsAtOnce = true
	f.mustApply(state.NewDNSCheck(f.domain(0), check))
	return f.domain(0)
}

func (f *faultyDNS) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, _ error) {
	for _, q := range r.Questions {
		views, ok := f.views[q.Name]
		if q.Type == dnsdata.TypeDS {
			views, ok = f.dsViews[q.Name]
		}
		if !ok {
			views = onBothServers(dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNXDomain})
		}
		if r.ServersPerZone == 0 && (q.Type == dnsdata.TypeNS || q.Type == dnsdata.TypeDS) {
			f.numAsked++
		}
		trace := dnsprobe.Trace{Question: q, Zone: f.apex, Views: views}
		if r.ServersPerZone == 1 {
			trace.Views = views[:min(1, len(views))]
			trace.ReferredTo = f.referral
		}
		traces = append(traces, trace)
	}
	return traces, nil
}

func (f *faultyDNS) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return f.cuts, f.cutsErr
}

func (*faultyDNS) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	return ctx, nil
}

func (*faultyDNS) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

func (f *faultyDNS) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return f.resolved }

func (f *faultyDNS) NSECDenialTTL(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return f.nsecTTL, f.cutsErr
}

func TestChildZoneCannotKeepParentsName(t *testing.T) {
	for name, sabotage := range map[string]func(*faultyDNS){
		"one stale server": func(f *faultyDNS) {
			for _, views := range f.views {
				views[1].Outcome, views[1].Aliases = dnsprobe.OutcomeNXDomain, nil
			}
		},
		"no key records":  func(f *faultyDNS) { clear(f.views) },
		"silent selector": func(f *faultyDNS) { f.views[mustName("letters1._domainkey.news.bank.test")] = nil },
		"silent _dmarc":   func(f *faultyDNS) { f.views[mustName("_dmarc.news.bank.test")] = nil },
		"no time left": func(f *faultyDNS) {
			f.cuts, f.cutsErr = nil, errors.New("timeout")
			f.mustApply(state.NewDNSCheck(f.domain(0), health.Check{Findings: []health.Finding{
				{Subject: health.KeyRecord(2), Result: health.Bad, Advice: health.Advice{Code: "record-missing"}},
			}})) // a repaired record makes the check query NSEC records too
		},
	} {
		f := newFaultyDNS(t, "cname")
		f.apex = f.domain(0).Name
		f.cuts = []dnsdata.Name{f.apex}
		sabotage(f)
		if d := f.verify(); d.SigningScope() != d.Name {
			t.Errorf("%s: signing scope = %s, want %s", name, d.SigningScope(), d.Name)
		}
	}
}

func TestRepairAwaitsCachedNSECRecords(t *testing.T) {
	for _, isSuspended := range []bool{false, true} {
		f := newFaultyDNS(t, "cname")
		f.nsecTTL = 3 * time.Hour
		f.mustApply(accounts.PatchTenant{ID: f.domain(0).Tenant, Suspended: &isSuspended})
		clear(f.views)
		f.verify()
		f.publish(f.st.CheckedRecords(f.domain(0)))
		f.verify()
		f.mustApply(accounts.PatchTenant{ID: f.domain(0).Tenant, Suspended: new(false)})
		f.advanceTime(2 * time.Hour)
		if p, _ := f.domain(0).Problems().About(0); p.Code != health.CodeOldAnswerCached {
			t.Errorf("suspended = %t: problems = %v, want a wait for caches", isSuspended, f.domain(0).Problems())
		}
	}
}

func TestPartialFaultsOnlyWarn(t *testing.T) {
	staleDMARC := onBothServers(txtView("v=DMARC1; p=reject"))
	staleDMARC[1].Records = txtView("v=DMARC1; p=reject; adkim=s").Records
	for _, tt := range []struct {
		name  string
		views []dnsprobe.ServerView
		want  string
	}{
		{"letters1._domainkey.news.bank.test", nil, "nameservers-unreachable"},
		{"_dmarc.bank.test", nil, "dmarc-unreachable"},
		{"_dmarc.bank.test", staleDMARC, "dmarc-strict-alignment"},
	} {
		f := newFaultyDNS(t, "cname")
		f.views[mustName(tt.name)] = tt.views
		if p := f.verify().Problems(); len(p) == 0 || p[0].Code != tt.want || p[0].Severity != health.Warning {
			t.Errorf("%s: problems = %v, want the warning %s", tt.name, p, tt.want)
		}
	}
}

func TestSilentDMARCStopsMailAfterADay(t *testing.T) {
	f := newFaultyDNS(t, "cname")
	f.views[mustName("_dmarc.bank.test")] = nil
	for i, want := range []bool{false, false, true, true} {
		if _, got := f.verify().Problems().Blocker(health.FromName(0)); got != want {
			t.Errorf("blocked after %d hours = %v, want %v", 13*i, got, want)
		}
		f.advanceTime(13 * time.Hour)
	}
}

func TestLameDomainKeyZoneStopsMail(t *testing.T) {
	f := newFaultyDNS(t, "cname")
	f.apex = mustName("_domainkey.news.bank.test")
	for name := range f.views {
		if name.In(f.apex) {
			f.views[name] = nil
		}
	}
	if p, _ := f.verify().Problems().About(health.KeyRecord(0)); p.Severity != health.Blocking {
		t.Errorf("problems = %v, want the active key's record to block", f.domain(0).Problems())
	}
}

// No fault stops a mail server. Approval lasts while receivers find the key.
func TestFaultsStopOnlyApproval(t *testing.T) {
	for _, tt := range []struct {
		name, mode string
		isApproved bool
		sabotage   func(*faultyDNS)
	}{
		{"no aliases", "cname", false, func(f *faultyDNS) { clear(f.views) }},
		{"no delegation", "delegated", false, func(f *faultyDNS) { clear(f.views) }},
		{"aliases through a silent zone", "cname", false, func(f *faultyDNS) {
			via := []dnsdata.Name{mustName("bank.former.test")}
			for name := range f.views {
				f.views[name] = onBothServers(dnsprobe.ServerView{Outcome: dnsprobe.OutcomeUnknown, Aliases: via})
			}
		}},
		{"silent key zone, and no bounce record", "cname", false, func(f *faultyDNS) {
			f.apex = mustName("_domainkey.news.bank.test")
			for name := range f.views {
				if f.views[name] = nil; !name.In(f.apex) {
					delete(f.views, name)
				}
			}
		}},
		{"extra name server", "delegated", true, func(f *faultyDNS) {
			extra := state.CustomerRecord{Owner: f.domain(0).Name, Type: "NS", Target: mustName("ns.other.test")}
			f.publish(append(f.domain(0).CustomerRecords(), extra))
		}},
		{"only another name server", "delegated", false, func(f *faultyDNS) {
			f.publish([]state.CustomerRecord{{Owner: f.domain(0).Name, Type: "NS", Target: mustName("ns.other.test")}})
		}},
	} {
		f := newFaultyDNS(t, tt.mode)
		tt.sabotage(f)
		d := f.verify()
		isSigned := f.st.Sending().ChooseDomain(d.Name, state.AllDomainsFilter()).Signer != nil
		if !isSigned || d.Problems().CanSend() != tt.isApproved {
			t.Errorf("%s: signed = %t with %v, want true, and approved = %t",
				tt.name, isSigned, d.Problems(), tt.isApproved)
		}
	}
}

// Each of three servers has a good delegation, one with an extra NS record, or none. Their order
// must not matter.
func TestDelegationWorksAtHalfOfTheServers(t *testing.T) {
	for i := range 27 {
		f := newFaultyDNS(t, "delegated")
		name := f.domain(0).Name
		good := f.views[name][0]
		extra := good
		stranger := dnsprobe.RR{Type: dnsdata.TypeNS, TargetName: mustName("ns.test")}
		extra.Records = append(slices.Clip(good.Records), stranger)
		choices := []dnsprobe.ServerView{good, extra, {Outcome: dnsprobe.OutcomeNXDomain}}
		picks, numWorking := []int{i % 3, i / 3 % 3, i / 9}, 0
		f.views[name] = nil
		for server, pick := range picks {
			v := choices[pick]
			v.Server = fmt.Sprintf("ns%d.test./192.0.2.%[1]d", server+1)
			f.views[name] = append(f.views[name], v)
			if len(v.Records) > 0 {
				numWorking++
			}
		}
		if problems := f.verify().Problems(); problems.CanSend() != (numWorking >= 2) {
			t.Errorf("servers %v: problems = %v, with the delegation at %d of 3", picks, problems, numWorking)
		}
	}
}

// The servers ignore only the query for the active key, so the other records show the signing scope.
func TestBlockedCheckOnlyNarrowsScope(t *testing.T) {
	f := newFaultyDNS(t, "cname")
	name, parent := f.domain(0).Name, f.apex
	f.resolved = txtView(f.domain(0).SigningKeys()[0].Key.Payload).Records
	f.views[mustName("letters1._domainkey.news.bank.test")] = nil
	for _, cuts := range [][]dnsdata.Name{{name}, nil} {
		f.cuts = cuts
		if d := f.verify(); d.SigningScope() != name || d.Problems().Status() != health.NeedsOperator {
			t.Errorf("with the zone cuts %v: scope = %s with %v, want %s and a block",
				cuts, d.SigningScope(), d.Problems(), name)
		}
	}
	f.publish(f.st.CheckedRecords(f.domain(0)))
	if d := f.verify(); d.SigningScope() != parent {
		t.Errorf("after the block: scope = %s, want %s", d.SigningScope(), parent)
	}
}

func TestSilenceDoesNotHideStolenCopy(t *testing.T) {
	f := newFaultyDNS(t, "cname", "imports", "key")
	spec := state.RotationSpec{Scope: state.RotationScope{Domains: f.domains}, StolenKeys: state.StolenSigned}
	f.mustApply(state.StartRotation{ID: f.newID(), RotationSpec: spec})
	f.advanceTime(6 * time.Hour)
	f.views[mustName("letters1._domainkey.news.bank.test")] = nil
	isStolen := func(p health.Problem) bool { return p.Code == health.CodeStolenKeyPublished }
	if problems := f.verify().Problems(); !slices.ContainsFunc(problems, isStolen) {
		t.Errorf("problems = %v, want the stolen copy", problems)
	}
}

func TestExtraNSRecordDoesNotEndOwnership(t *testing.T) {
	f := newFaultyDNS(t, "delegated")
	if err := f.addDomain([]string{"news.bank.test", "delegated", "stranger"}); err != nil {
		t.Fatal(err)
	}
	f.publish(append(f.domain(0).CustomerRecords(), f.domain(1).CustomerRecords()[0]))
	if d := f.verify(); d.State != state.DomainVerified || d.Problems()[0].Code != "ns-extra-nameservers" {
		t.Errorf("the domain is %s with %v, want advice to delete the extra record", d.State, d.Problems())
	}
	f.advanceTime(4 * 24 * time.Hour)
	if d := f.verify(); !d.Problems().CanSend() {
		t.Errorf("four days later, the domain is %s with %v, want its mail approved", d.State, d.Problems())
	}
	check, err := dnscheck.Check(t.Context(), f, f.st, f.domain(1), state.ID{})
	if err != nil {
		t.Fatal(err)
	}
	f.mustApply(state.NewDNSCheck(f.domain(1), check))
	if d := f.domain(1); d.State != state.DomainPending || d.Health().HasProof() {
		t.Errorf("the stranger's domain is %s with proof = %t, want pending without", d.State, d.Health().HasProof())
	}
	f.publish(f.domain(1).CustomerRecords())
	if d := f.verify(); d.State != state.DomainLost {
		t.Errorf("with only the stranger's records, the domain is %s, want lost", d.State)
	}
}

// echo makes the servers answer from authd's zone of d, and for its DS record with parent.
func (f *faultyDNS) echo(d *state.Domain, parent dnsprobe.ServerView) {
	f.publish(d.CustomerRecords())
	for i := range f.views[d.Name] {
		f.views[d.Name][i].Authoritative = true
	}
	f.dsViews = map[dnsdata.Name][]dnsprobe.ServerView{d.Name: onBothServers(parent)}
}

// Some providers answer for a delegation's NS records, and some fail for DS.
func TestUnansweredDSQueryDoesNotStopMail(t *testing.T) {
	f := newFaultyDNS(t, "delegated")
	f.echo(f.domain(0), dnsprobe.ServerView{})
	f.dsViews[f.domain(0).Name] = nil
	if problems := f.verify().Problems(); !problems.CanSend() {
		t.Errorf("problems = %v, want none that stops mail", problems)
	}
}

func TestSecondaryMayHostCustomersZone(t *testing.T) {
	for outcome, want := range map[dnsprobe.Outcome]bool{dnsprobe.OutcomeNoData: true, dnsprobe.OutcomeNXDomain: false} {
		f := newFaultyDNS(t, "delegated")
		f.echo(f.domain(0), dnsprobe.ServerView{Outcome: outcome, Primary: mustName("ns1.bank.test")})
		if problems := f.verify().Problems(); problems.CanSend() != want {
			t.Errorf("with %s in the customer's zone, problems = %v, want CanSend = %t", outcome, problems, want)
		}
	}
}

// A quick check may ask one server for NS, and another for DS. That must not cause a full check.
func TestQuickCheckConfirmsDelegationAtAnyServer(t *testing.T) {
	f := newFaultyDNS(t, "delegated")
	f.echo(f.domain(0), dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNoData})
	slices.Reverse(f.dsViews[f.domain(0).Name])
	if !dnscheck.CheckQuick(t.Context(), f, f.st, f.domain(0)) {
		t.Error("CheckQuick() = false, want true")
	}
	f.echo(f.domain(0), dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNXDomain})
	if dnscheck.CheckQuick(t.Context(), f, f.st, f.domain(0)) {
		t.Error("without the customer's records, CheckQuick() = true, want false")
	}
}

// A check that runs out of queries sees nothing, so a former tenant would keep its deepest domain.
func TestDeepNestingCostsNoMoreQueries(t *testing.T) {
	server, apex := "c.test./192.0.2.3", mustName("bank.test")
	for name, others := range map[string][]dnsprobe.ServerView{
		"one provider":             nil,
		"another denies the names": {{Server: server, Outcome: dnsprobe.OutcomeNXDomain, Apex: apex}},
		"another has a wildcard":   {{Server: server, Outcome: dnsprobe.OutcomeNoData, Apex: apex}},
	} {
		t.Run(name, func(t *testing.T) { testCostOfNesting(t, others) })
	}
}

// testCostOfNesting adds the answers of other servers to those from each nested zone.
func testCostOfNesting(t *testing.T, others []dnsprobe.ServerView) {
	f := newFaultyDNS(t, "delegated")
	outer := f.domain(0)
	f.publish([]state.CustomerRecord{{Owner: outer.Name, Type: "NS", Target: mustName("dns.bank.test")}})
	dsViews := map[dnsdata.Name][]dnsprobe.ServerView{}
	var costs []int
	for n := range 7 {
		if err := f.addDomain([]string{"in." + f.domain(n).Name.Host(), "delegated", "shop"}); err != nil {
			t.Fatal(err)
		}
		d := f.domain(n + 1)
		f.echo(d, dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNoData, Primary: outer.Servers[0].Name})
		f.views[d.Name] = append(f.views[d.Name], others...)
		dsViews[d.Name] = f.dsViews[d.Name]
		f.dsViews = dsViews
		f.numAsked = 0
		if _, err := dnscheck.Check(t.Context(), f, f.st, d, state.ID{}); err != nil {
			t.Fatal(err)
		}
		costs = append(costs, f.numAsked)
	}
	if slices.Max(costs) > costs[1] {
		t.Errorf("questions by depth = %v, want none above the second", costs)
	}
}

// The first server is a secondary with a former tenant's outer zone. The second refers to the inner
// zone, one of whose servers lacks the deepest.
func TestLaggingServerDoesNotHideInnerDelegation(t *testing.T) {
	f := newFaultyDNS(t, "delegated")
	for _, name := range []string{"in.news.bank.test", "deep.in.news.bank.test"} {
		if err := f.addDomain([]string{name, "delegated", "stranger"}); err != nil {
			t.Fatal(err)
		}
	}
	outer, inner, deep := f.domain(0), f.domain(1), f.domain(2)
	f.echo(deep, dnsprobe.ServerView{})
	f.echo(inner, dnsprobe.ServerView{})
	f.echo(outer, dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNoData, Apex: f.apex})
	f.views[outer.Name][1] = f.dsViews[outer.Name][1]
	f.views[inner.Name][1].Authoritative = false
	lagging := onBothServers(dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNXDomain, Apex: inner.Name})[1]
	f.views[deep.Name] = append(f.views[deep.Name], lagging)
	if check, err := dnscheck.Check(t.Context(), f, f.st, deep, state.ID{}); err != nil || check.PointsToOtherTenant {
		t.Errorf("Check() = %+v, %v, want the domain to stay with its tenant", check, err)
	}
}

// The first server refers to another platform. The second has only a copy of authd's zone.
func TestReferralDoesNotVouchForAnotherServer(t *testing.T) {
	f := newFaultyDNS(t, "delegated")
	d := f.domain(0)
	f.echo(d, dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNoData, Apex: d.Name})
	f.views[d.Name][0].Authoritative = false
	f.views[d.Name][0].Records = []dnsprobe.RR{{Type: dnsdata.TypeNS, TargetName: mustName("ns.rival.test")}}
	f.referral = d.Name
	f.verify()
	f.advanceTime(4 * 24 * time.Hour)
	if got := f.verify().State; got != state.DomainLost {
		t.Errorf("after four days, the domain is %s, want lost", got)
	}
}

func TestSilenceAboveInnerZoneOnlyWarns(t *testing.T) {
	f := newFaultyDNS(t, "delegated")
	f.echo(f.domain(0), dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNoData, Primary: f.domain(0).Servers[0].Name})
	f.views[f.apex] = nil
	if p, _ := f.verify().Problems().About(health.Servers); p.Severity != health.Warning {
		t.Errorf("problems = %v, want a warning about the servers", f.domain(0).Problems())
	}
}

// authd answers for an inner zone whichever NS records lead there, so those must name its tenant.
// The successor's domain stays pending here, as it does beside an extra NS record, so it displaces
// nothing.
func TestInnerZoneIsLostWithItsDelegation(t *testing.T) {
	for _, c := range []struct {
		name                                              string
		omitsID, usesOwnName, usesSecondary, deletesOuter bool
	}{
		{name: "another tenant's ID"},
		{name: "another tenant's ID, outer domain deleted", deletesOuter: true},
		{name: "no ID", omitsID: true},
		{name: "no ID, outer domain deleted", omitsID: true, deletesOuter: true},
		{name: "no ID, a secondary", omitsID: true, usesSecondary: true},
		{name: "the customer's name for a server", omitsID: true, usesOwnName: true},
		{name: "the customer's name, outer domain deleted", omitsID: true, usesOwnName: true, deletesOuter: true},
		{name: "the customer's name for a secondary", omitsID: true, usesOwnName: true, usesSecondary: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFaultyDNS(t, "delegated")
			for _, words := range [][]string{
				{"news.bank.test", "delegated", "stranger"},
				{"in.news.bank.test", "delegated", "shop"},
			} {
				if err := f.addDomain(words); err != nil {
					t.Fatal(err)
				}
			}
			outer, inner := f.domain(0), f.domain(2)
			newRecords := f.domain(1).CustomerRecords()
			f.echo(inner, dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNoData, Primary: outer.Servers[0].Name})
			for i := range newRecords {
				if c.omitsID {
					newRecords[i].Target = newRecords[i].Target.Parent()
				}
				if c.usesSecondary {
					newRecords[i].Target, _ = newRecords[i].Target.Parent().Child("backup1")
				}
				if c.usesOwnName {
					newRecords[i].Target = mustName(fmt.Sprintf("dns%d.bank.test", i))
				}
			}
			checkInner := func() *state.Domain {
				defer func(apex dnsdata.Name) { f.apex = apex }(f.apex)
				f.apex = outer.Name
				check, err := dnscheck.Check(t.Context(), f, f.st, f.domain(2), state.ID{})
				if err != nil {
					t.Fatal(err)
				}
				check.CountsAtOnce = true
				f.mustApply(state.NewDNSCheck(f.domain(2), check))
				return f.domain(2)
			}

			f.publish(append(outer.CustomerRecords(), newRecords...))
			f.verify()
			if d := checkInner(); d.State != state.DomainVerified || !d.Health().HasProof() {
				t.Errorf("with the old and new records, the inner domain is %s with proof = %t, want verified with",
					d.State, d.Health().HasProof())
			}
			f.publish(newRecords)
			if c.deletesOuter {
				f.mustApply(state.DeleteDomain{ID: outer.ID}) // which gets no more checks
			} else {
				f.verify()
			}
			if c.omitsID {
				checkInner()
				f.advanceTime(health.LostAfter * time.Second)
			}
			if d := checkInner(); d.State != state.DomainLost {
				t.Errorf("with only the new records, the inner domain is %s, want lost", d.State)
			}
			if d := checkInner(); d.State != state.DomainLost {
				t.Errorf("after another check, the inner domain is %s, want lost", d.State)
			}
		})
	}
}
