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

// answersOf is what strangers see of a domain: its records, and whether anybody signs its mail. It knows nothing of how Touched works.
func answersOf(m State, d *Domain) string {
	var b strings.Builder
	for _, set := range m.ServedRRsets(d) {
		if set.Type != zone.TypeSOA {
			fmt.Fprint(&b, set)
		}
	}
	fmt.Fprint(&b, m.CanSign(d))
	if best := m.BestSigningDomain(d.Name, AnySender()); best != nil {
		fmt.Fprint(&b, " ", best.ID)
	}
	return b.String()
}

// Whatever a command is called: if one domain's mail or DNS answers are others than before, Touched has it. A new command needs no entry anywhere.
func TestNoChangeReachesACustomerUnseen(t *testing.T) {
	reached, alarms := map[string]int{}, map[string]int{}
	run := func(t *rapid.T) {
		r := newRun(t)
		for range batchesPerRun {
			m, e := r.machines[0], r.g.entry(r.machines[0])
			is, _, _ := m.Apply(m.Index()+1, []Entry{e})
			touched := m.AffectedDomains(is)
			kind := reflect.TypeOf(e.Command).Name()
			for d := range m.Domains(ID{}) {
				now, ok := is.Domain(d.ID)
				differs := !ok || answersOf(m, d) != answersOf(is, now)
				_, seen := touched[d.ID]
				if differs {
					reached[kind]++
				}
				if differs && !seen {
					t.Fatalf("%+v changed %s, and Touched does not see it\n%s\n%s", e.Command, d.Name.Host(), answersOf(m, d), answersOf(is, now))
				}
				if !differs && seen {
					alarms[kind]++
				}
			}
			r.apply([]Entry{e})
		}
	}
	rounds := 4 // of rapid's 100 runs: 10,000 commands
	if testing.Short() {
		rounds = 1
	}
	for range rounds {
		rapid.Check(t, run)
	}
	var list []string
	for kind, n := range reached {
		list = append(list, fmt.Sprint(kind, " ", n))
	}
	sort.Strings(list)
	t.Logf("reached: %s\nseen without another answer now: %v", strings.Join(list, ", "), alarms)
}

// A change of a pool, or of a tenant, reaches all its domains. To count those of a pool may take at most a second with 100,000 domains.
func BenchmarkTouched(b *testing.B) {
	f := newFleet(b, 100_000)
	p, _ := f.m.PlatformConfig().Pool("default")
	other := p.PoolSpec
	other.DMARC = "v=DMARC1; p=reject"
	for _, c := range []Command{platform.PutPool{ID: "default", Spec: other}, accounts.PatchTenant{ID: "acme", Suspended: new(true)}} {
		is, results, _ := f.m.Apply(f.m.Index()+1, []Entry{{At: start, Command: c}})
		if results[0].Rejection != nil {
			b.Fatal(results[0].Rejection)
		}
		b.Run(reflect.TypeOf(c).Name(), func(b *testing.B) {
			for b.Loop() {
				b.ReportMetric(float64(len(f.m.AffectedDomains(is))), "domains")
			}
		})
	}
}
