package zone

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/zone/dnsdata"
)

func TestValidatorAcceptsRenderedAnswers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		plans := plansByDomainNumber{}
		g.applyRandomChanges(g.newIndex(), plans, 6)
		var validator AnswersValidator
		for _, p := range plans {
			b := must(Render(*p))
			if err := validator.Check(b); err != nil {
				t.Fatalf("Check(Render(%+v)) = %v, want nil", p, err)
			}
			if b.Tenant() != p.Tenant || b.Pool() != p.Pool || b.Serial() != p.Serial {
				t.Fatalf("Tenant, Pool, Serial = %d, %d, %d, want those of the plan %+v",
					b.Tenant(), b.Pool(), b.Serial(), p)
			}
		}
	})
}

// However the bytes of rendered answers are corrupted, either the validator rejects them or all
// queries can be answered without a panic.
func TestCorruptAnswersAreRejectedOrSafe(t *testing.T) {
	rejected, accepted := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		plans := plansByDomainNumber{}
		g.applyRandomChanges(g.newIndex(), plans, 4)
		var validator AnswersValidator
		for _, d := range slices.Sorted(maps.Keys(plans)) { // sorted, so that failures are reproducible
			data := []byte(must(Render(*plans[d])))
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				data[rapid.IntRange(0, len(data)-1).Draw(t, "at")] = rapid.Byte().Draw(t, "octet")
			}
			if rapid.IntRange(0, 7).Draw(t, "cut") == 0 {
				data = data[:rapid.IntRange(0, len(data)).Draw(t, "length")]
			}
			b := Answers(data)
			if err := validator.Check(b); err != nil {
				if !errors.Is(err, errDamagedAnswers) {
					t.Fatalf("Check = %v, want %v", err, errDamagedAnswers)
				}
				rejected++
				continue
			}
			accepted++
			g.queryAllNames(t, b)
		}
	})
	if rejected == 0 || accepted == 0 {
		t.Errorf("validator rejected %d and accepted %d corrupt values, want some of each", rejected, accepted)
	}
}

// Whichever flag of a node is flipped, either the validator rejects the answers or they can be
// listed and queried without a panic, even if their pool and platform zones are missing.
func TestCorruptNodeFlagsAreRejectedOrSafe(t *testing.T) {
	for _, plan := range []Plan{delegatedPlan(t, "mail.shop.example", "abc"), cnamePlan(t, "abc")} {
		intact := must(Render(plan))
		var names []dnsdata.Name
		for _, set := range ServedRRsets(intact, mustRenderPool(t, testPool(t)),
			[]*Platform{mustRenderPlatform(t, testPlatform(t))}) {
			names = append(names, set.Owner)
		}
		for i := range countNodes(recordBlock(intact)) {
			off := int(readUint32(recordBlock(intact), blockHeaderSize+i*nodeIndexEntrySize+4)) + 2
			for flag := range 16 {
				data := []byte(intact)
				binary.LittleEndian.PutUint16(data[off:], binary.LittleEndian.Uint16(data[off:])^1<<flag)
				b := Answers(data)
				if err := new(AnswersValidator).Check(b); err != nil {
					continue
				}
				for _, idx := range []*Index{NewIndex(), newTestIndex(t)} {
					indexAndQuery(t, idx, b, names)
				}
			}
		}
	}
}

// queryAllNames adds b to an index and looks up all of the generator's names.
func (g *planGenerator) queryAllNames(t *rapid.T, b Answers) {
	indexAndQuery(t, g.newIndex(), b, g.candidateNames)
	for _, n := range g.candidateNames {
		b.LookupTXT(n)
	}
}

// indexAndQuery adds b to idx, queries its anchors and the given names, and lists its records.
func indexAndQuery(t interface{ Fatalf(string, ...any) }, idx *Index, b Answers, names []dnsdata.Name) {
	e := idx.Edit()
	e.bulkLoadParallel(1, []Answers{b})
	e.Commit()
	r := NewResponder(idx, "")
	buffer := make([]byte, 0, 4096)
	for _, n := range append(b.Anchors(), names...) {
		for _, typ := range []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeTXT, dnsdata.TypeMX, dnsdata.TypeNS, dnsdata.TypeSOA, dnsdata.TypeCNAME, dnsdata.TypeDS, dnsdata.TypeANY} {
			q := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, n...)
			reply := r.Reply(buffer, append(q, byte(typ>>8), byte(typ), 0, 1), false)
			if len(reply) > 0 && !bytes.Equal(reply[:2], q[:2]) {
				t.Fatalf("%s %s: reply ID differs from the query ID", n, typ)
			}
		}
	}
	ServedRRsets(b, nil, nil)
}
