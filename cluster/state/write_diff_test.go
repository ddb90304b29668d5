package state

import (
	"fmt"
	"reflect"
	"sort"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/zone"
)

// describeRecordsAndSigning describes a domain as seen from outside: its records, and which domain
// signs its mail. It is an oracle that is independent of [State.MaxDomainsAffectedBy].
func describeRecordsAndSigning(st State, d *Domain) string {
	var b strings.Builder
	for _, set := range st.ServedRRsets(d) {
		if set.Type != zone.TypeSOA {
			fmt.Fprint(&b, set)
		}
	}
	fmt.Fprint(&b, st.CanSign(d))
	// Anyone can claim a name below a domain. Counting such claims would let a stranger make each
	// change to that domain need a confirmation. A claim signs nothing, before or after.
	if best := st.ChooseDomain(d.Name, AllDomainsFilter()).Signer; best != nil && !d.IsClaim() {
		fmt.Fprint(&b, " ", best.ID)
	}
	return b.String()
}

// MaxDomainsAffectedBy must count every domain whose DNS answers or signing change, whichever command
// is the cause. New commands are covered without being registered anywhere.
func TestAffectedDomainsMissesNoChange(t *testing.T) {
	changes := map[string]int{}
	property := func(t *rapid.T) {
		r := newRandomLogRun(t)
		for range batchesPerRun {
			st, e := r.replicas[0], r.generator.entry(r.replicas[0])
			next, _, _ := st.Apply(st.Index()+1, []Entry{e})
			var changed []string
			for d := range st.Domains(ID{}) {
				after, ok := next.Domain(d.ID)
				if !ok || describeRecordsAndSigning(st, d) != describeRecordsAndSigning(next, after) {
					changed = append(changed, d.Name.Host())
					changes[reflect.TypeOf(e.Command).Name()]++
				}
			}
			if got := st.MaxDomainsAffectedBy(next); got < len(changed) || got > st.DomainCount() {
				t.Fatalf("%+v changed %q of %d domains, but MaxDomainsAffectedBy() = %d",
					e.Command, changed, st.DomainCount(), got)
			}
			r.apply([]Entry{e})
		}
	}
	rounds := 4 // of 100 runs each, for 10,000 commands in all
	if testing.Short() {
		rounds = 1
	}
	for range rounds {
		rapid.Check(t, property)
	}
	var list []string
	for kind, n := range changes {
		list = append(list, fmt.Sprint(kind, " ", n))
	}
	sort.Strings(list)
	t.Logf("changed domains by command: %s", strings.Join(list, ", "))
}

// A change to a pool or a tenant affects all of its domains.
func BenchmarkAffectedDomains(b *testing.B) {
	pub := newStateWithDNSIndex(b, 100_000)
	p, _ := pub.st.PlatformConfig().Pool("default")
	other := p.PoolSpec
	other.DMARC = "v=DMARC1; p=reject"
	for _, c := range []Command{
		platform.PutPool{ID: "default", Spec: other},
		accounts.PatchTenant{ID: "acme", Suspended: new(true)},
	} {
		next, results, _ := pub.st.Apply(pub.st.Index()+1, []Entry{{At: startTime, Command: c}})
		if results[0].Rejection != nil {
			b.Fatal(results[0].Rejection)
		}
		b.Run(reflect.TypeOf(c).Name(), func(b *testing.B) {
			for b.Loop() {
				b.ReportMetric(float64(pub.st.MaxDomainsAffectedBy(next)), "domains")
			}
		})
	}
}

// The parts of a long SPF record are in the platform zone, but concern only their pool's domains.
func TestLongSPFChangeAffectsOnlyItsPool(t *testing.T) {
	f := newFixture(t)
	longSPF := func(network string) platform.PoolSpec {
		spec := testPoolSpec()
		spec.SPF = nil
		for i := range 40 {
			spec.SPF = append(spec.SPF, fmt.Sprintf("ip4:%s.%d", network, i+1))
		}
		return spec
	}
	f.mustApply(platform.PutPool{ID: "long", Spec: longSPF("192.0.2")})
	inPool := newAddDomain(testID(1), "send.one.test", zone.ModeDelegated, "acme")
	inPool.Pool = "long"
	f.mustApply(inPool)
	f.mustApply(newAddDomain(testID(2), "send.two.test", zone.ModeDelegated, "zeta"))

	before := f.st
	f.mustApply(platform.PutPool{ID: "long", Spec: longSPF("198.51.100")})
	if got := before.MaxDomainsAffectedBy(f.st); got != 1 {
		t.Errorf("MaxDomainsAffectedBy() = %d, want 1", got)
	}
}

func TestDomainConnectKeyAffectsNoDomain(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.one.test", zone.ModeDelegated, "acme"))

	before := f.st
	settings := before.Settings()
	settings.DomainConnect = platform.DomainConnect{Provider: "acme.example", PublicKey: "p=1"}
	f.mustApply(SetSettings{Settings: settings})
	if got := before.MaxDomainsAffectedBy(f.st); got != 0 {
		t.Errorf("MaxDomainsAffectedBy() = %d, want 0", got)
	}
}
