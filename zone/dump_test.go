package zone

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/zone/dnsdata"
)

// ServedRRsets must list exactly the records that queries return.
func TestServedRRsetsMatchQueryAnswers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		p := g.drawPlan(0, map[dnsdata.Name]bool{})
		b := must(Render(*p))
		idx := g.newIndex()
		e := idx.Edit()
		e.Put("", b)
		e.Commit()
		var pool *Pool
		if p.Pool <= 2 {
			pool = must(RenderPool(*g.pools[p.Pool-1]))
		}
		var platforms []*Platform
		var platformSets [][]dnsdata.RRset
		for _, z := range g.platforms {
			platforms = append(platforms, must(RenderPlatform(*z)))
			platformSets = append(platformSets, platforms[len(platforms)-1].RRsets(platforms[len(platforms)-1].serial))
		}
		domainSets := ServedRRsets(b, pool, platforms)
		if p.Mode == ModeDelegated && !p.Proven {
			for _, s := range domainSets {
				if s.Owner.In(p.Zone) {
					t.Fatalf("ServedRRsets lists %s %s, want no records of an unproven zone", s.Owner, s.Type)
				}
			}
		}
		m := newModel(g.platforms, g.pools, []*Plan{p})
		listed := map[string]bool{}
		r := NewResponder(idx, "")
		for i, list := range append(platformSets, domainSets) {
			for j, s := range list {
				listed[fmt.Sprint(s.Owner, s.Type)] = true
				if j > 0 && list[j-1].Owner.SortKey() > s.Owner.SortKey() {
					t.Fatalf("%s is listed after %s, want canonical order", s.Owner, list[j-1].Owner)
				}
				want := formatRRset("answer", s.Owner, s)
				slices.Sort(want)
				got := sortedReplyLines(t, r, s.Owner, s.Type)
				hidden := strings.Contains(strings.Join(m.resolve(s.Owner, s.Type).authority, " "), " NS ") ||
					i < len(platformSets) && m.closestZone(s.Owner, false).isTarget[s.Owner]
				if !hidden && !slices.Equal(answerLines(got), want) {
					t.Fatalf("listed %v, but the reply is %v", want, got)
				}
			}
		}
		for _, z := range m.zones {
			for n, sets := range z.rrsetsByOwner {
				for _, s := range sets {
					if !listed[fmt.Sprint(n, s.Type)] {
						t.Fatalf("%s %s is in the reference model but not listed", n, s.Type)
					}
				}
			}
		}
	})
}

// answerLines returns the lines of a formatted reply that belong to its answer section.
func answerLines(lines []string) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(l string) bool { return !strings.HasPrefix(l, "answer ") })
}

func TestServedRRsetsWithMissingInputs(t *testing.T) {
	if s := ServedRRsets("", nil, nil); s != nil {
		t.Errorf("ServedRRsets of empty answers = %v, want nil", s)
	}
	// Without the pool and platform zones, only the zone's own records remain.
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	var got []string
	for _, s := range ServedRRsets(mustRender(t, p), nil, nil) {
		got = append(got, s.Owner.String()+" "+s.Type.String())
	}
	want := []string{"send.customer.test. NS", "send.customer.test. SOA",
		"2511-abcdef._domainkey.send.customer.test. TXT"}
	if !slices.Equal(got, want) {
		t.Errorf("ServedRRsets = %q, want %q", got, want)
	}
}

// SameRecords decides whether a serial rises, so every release must agree with the sorted records.
func TestSameRecordsMatchesSortedRRsets(t *testing.T) {
	base := testPlatform(t)
	a := mustChild(base.Apex, "a")
	owners := []dnsdata.Name{a, mustChild(a, "b"), mustChild(a, "*")}
	for _, label := range collidingLabels(t, base.Apex, 2) {
		owners = append(owners, mustChild(base.Apex, label))
	}
	var sets []dnsdata.RRset
	for _, s := range []dnsdata.RRset{
		mustRRset(t, "x.test", dnsdata.TypeA, 300, "192.0.2.1"),
		mustRRset(t, "x.test", dnsdata.TypeSRV, 300, "0 0 1 x.test"),
		mustRRset(t, "x.test", dnsdata.TypePTR, 300, "x.test"),
	} {
		for _, owner := range owners {
			s.Owner = owner
			sets = append(sets, s)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		draw := func(serial uint32) *Platform {
			plan := base
			plan.Serial, plan.Number = serial, serial // so that the blocks differ
			plan.Records = rapid.Permutation(sets).Draw(t, "records")
			switch rapid.SampledFrom([]string{"none", "none", "omit", "ttl"}).Draw(t, "change") {
			case "omit":
				plan.Records = plan.Records[1:]
			case "ttl":
				plan.Records[0].TTL++
			}
			return must(RenderPlatform(plan))
		}
		p, q := draw(1), draw(2)
		if got, want := p.SameRecords(q), reflect.DeepEqual(p.RRsets(0), q.RRsets(0)); got != want {
			t.Fatalf("SameRecords = %t, want %t", got, want)
		}
	})
}
