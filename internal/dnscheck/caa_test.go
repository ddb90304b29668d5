package dnscheck_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/health"
	"authd/state/platform"
	"authd/test/testnet"
	"authd/zone/dnsdata"
)

func hasCAATip(d *state.Domain) bool {
	return slices.ContainsFunc(d.Problems(), func(p health.Problem) bool { return p.Code == "preflight-caa-restricted" })
}

// A verified domain has the tip exactly while a CA, which asks Unbound, must refuse its link host.
func TestCAATipAgreesWithCA(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	const allow, forbid = " CAA 0 issue \"ca.example\"\n", " CAA 0 issue \"other.example\"\n"
	const keyRecords = "letters1._domainkey.send CNAME {dkim1}\nletters2._domainkey.send CNAME {dkim2}\n"
	var all []*scenario
	for _, pool := range []struct {
		name, host string
		caa        []string
	}{
		{name: "plain"},
		{name: "caa", caa: []string{"ca.example"}},
		{name: "cdn-plain", host: "plain.cdn.test"},
		{name: "cdn-caa", host: "caa.cdn.test"},
	} {
		for i, setup := range []struct{ mode, records string }{
			{"delegated", "send NS {ns1}\nsend NS {ns2}\n"},
			{"cname", keyRecords + "links.send CNAME {tracking}\n"},
			{"cname", keyRecords + "links.send A 192.0.2.80\n"},
		} {
			apex := fmt.Sprintf("%s%d.test", pool.name, i)
			s := &scenario{name: apex, simulation: newSimulation(apex)}
			base, _ := s.st.PlatformConfig().Pool("default")
			spec := base.PoolSpec
			spec.CAA = pool.caa
			if pool.host != "" {
				spec.TrackingAddresses, spec.TrackingCNAME = nil, mustName(pool.host)
			}
			s.mustApply(platform.PutPool{ID: "default", Spec: spec})
			if err := s.addDomain([]string{"send." + apex, setup.mode, "shop"}); err != nil {
				t.Fatal(err)
			}
			s.zoneTextByApex = map[string]string{apex + ".": s.expandPlaceholders(setup.records)}
			all = append(all, s)
		}
	}
	all[0].zoneTextByApex["cdn.test."] = "plain A 192.0.2.80\ncaa A 192.0.2.80\ncaa" + allow
	servers := startServers(l, all)
	run := func(s *scenario) error {
		s.servers = servers
		servers.updateAuthdAnswers(baseState(), s.st, s.deltaFromBase)
		apex := s.name + "."
		records := s.zoneTextByApex[apex]
		for _, caa := range []string{"@" + forbid, "", "@" + forbid} {
			s.zoneTextByApex[apex] = records + caa
			if err := servers.updateZone(s, apex); err != nil {
				return err
			}
			check, err := dnscheck.Check(t.Context(), newProber(), s.st, s.domain(0), state.ID{})
			if err != nil {
				return err
			}
			s.mustApply(state.NewDNSCheck(s.domain(0), check))
			d := s.domain(0)
			if err := servers.resolver.FlushZone(apex); err != nil {
				return err
			}
			isAllowed, err := mayIssue("ca.example", d.TrackingDomain())
			if err != nil {
				return err
			}
			if d.State != state.DomainVerified || hasCAATip(d) == isAllowed {
				t.Errorf("%s with %q is %s with %v, want verified, and tip = %t", d.Name, caa, d.State, d.Problems(), !isAllowed)
			}
		}
		return nil
	}
	for _, s := range all { // one by one, because each replaces the pool that authd serves
		if err := run(s); err != nil {
			t.Fatal(err)
		}
	}
}

// mayIssue reports whether the CAA records of host allow the CA (RFC 8659, section 3).
func mayIssue(ca string, host dnsdata.Name) (bool, error) {
	for n := range host.Suffixes() {
		m, err := testnet.Query(resolverAddress+":53", n.String(), dns.TypeCAA)
		if err != nil || m.Rcode != dns.RcodeSuccess {
			return false, fmt.Errorf("resolve CAA records of %s = %v, %v", n, m, err)
		}
		for _, rr := range m.Answer {
			if caa, ok := rr.(*dns.CAA); ok {
				return caa.Value == ca, nil
			}
		}
	}
	return true, nil
}

// newDNSWithCAATip returns a DNS in which a CAA record restricts the certificates of bank.test.
func newDNSWithCAATip(t *testing.T) *faultyDNS {
	f := newFaultyDNS(t, "delegated")
	caa := dnsprobe.RR{Type: dnsdata.TypeCAA, Value: `0 issue "other.example"`}
	f.views[f.apex] = onBothServers(dnsprobe.ServerView{Outcome: dnsprobe.OutcomeRecords, Records: []dnsprobe.RR{caa}})
	if d := f.verify(); !hasCAATip(d) || d.Status() != health.Ready {
		t.Fatalf("problems = %v, want a ready domain with the tip", d.Problems())
	}
	return f
}

func TestCAATipOutlastsLostQuery(t *testing.T) {
	f := newDNSWithCAATip(t)
	f.views[f.apex] = nil
	if d := f.verify(); !hasCAATip(d) {
		t.Errorf("problems = %v, want the tip", d.Problems())
	}
}

func TestOperatorEndsCAATip(t *testing.T) {
	caaAt := func(owner dnsdata.Name) []dnsdata.RRset {
		set, err := dnsdata.ParseRRset(owner, dnsdata.TypeCAA, 300, []string{`0 issue "ca.example"`})
		if err != nil {
			t.Fatal(err)
		}
		return []dnsdata.RRset{set}
	}
	setLinkHost := func(f *faultyDNS, host dnsdata.Name) {
		pool, _ := f.st.PlatformConfig().Pool("default")
		spec := pool.PoolSpec
		spec.TrackingAddresses, spec.TrackingCNAME = nil, host
		f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	}
	for name, cure := range map[string]func(*faultyDNS){
		"no links": func(f *faultyDNS) { setLinkHost(f, "") },
		"a record in the delegated zone": func(f *faultyDNS) {
			f.mustApply(state.SetRecords{Domain: f.domains[0], RRsets: caaAt(f.domain(0).Name)})
		},
		"a record at a host in the platform zone": func(f *faultyDNS) {
			host := mustName("edge.letters.test")
			f.mustApply(state.SetRecords{PlatformApex: host.Parent(), RRsets: caaAt(host)})
			setLinkHost(f, host)
		},
	} {
		f := newDNSWithCAATip(t)
		cure(f)
		if d := f.verify(); hasCAATip(d) {
			t.Errorf("with %s, problems = %v, want no tip", name, d.Problems())
		}
	}
}
