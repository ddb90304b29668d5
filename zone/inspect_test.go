package zone

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestInspectorAcceptsWhatRenderMakes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		have := domains{}
		w.change(w.tree(), have, 6)
		var i AnswersValidator
		for _, p := range have {
			b := must(Render(*p))
			if err := i.Check(b); err != nil {
				t.Fatalf("%s of %+v", err, p)
			}
			if b.Tenant() != p.Tenant || b.Pool() != p.Pool || b.Serial() != p.Serial {
				t.Fatalf("tenant %d, pool %d, serial %d of %+v", b.Tenant(), b.Pool(), b.Serial(), p)
			}
		}
	})
}

// Whatever octets of a branch change, either the inspector says so or every
// question gets a reply.
func TestInspectedBranchesAnswerWhateverTheyHold(t *testing.T) {
	refused, asked := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		have := domains{}
		w.change(w.tree(), have, 4)
		var i AnswersValidator
		for _, d := range slices.Sorted(maps.Keys(have)) { // in order, so that a failure can be drawn again
			data := []byte(must(Render(*have[d])))
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				data[rapid.IntRange(0, len(data)-1).Draw(t, "at")] = rapid.Byte().Draw(t, "octet")
			}
			if rapid.IntRange(0, 7).Draw(t, "cut") == 0 {
				data = data[:rapid.IntRange(0, len(data)).Draw(t, "length")]
			}
			b := Answers(data)
			if err := i.Check(b); err != nil {
				if !errors.Is(err, errShape) {
					t.Fatal(err)
				}
				refused++
				continue
			}
			asked++
			w.askAll(t, b)
		}
	})
	if refused == 0 || asked == 0 {
		t.Errorf("%d refused, %d asked: want some of both", refused, asked)
	}
}

// Whatever flag a damaged node has, either the inspector says so or the branch can be listed and asked, also where its
// pool and its platform zones are not there.
func TestInspectedFlagsHarmNothing(t *testing.T) {
	for _, plan := range []Plan{delegatedPlan(t, "mail.shop.example", "abc"), cnamePlan(t, "abc")} {
		whole := must(Render(plan))
		var names []Name
		for _, set := range ServedRRsets(whole, mustRenderPool(t, testPool(t)), []*Platform{mustRenderPlatform(t, testPlatform(t))}) {
			names = append(names, set.Owner)
		}
		for i := range int(u32(block(whole), atNodes)) {
			at := int(u32(block(whole), blockHeader+i*indexEntry+4)) + 2
			for flag := range 16 {
				data := []byte(whole)
				binary.LittleEndian.PutUint16(data[at:], binary.LittleEndian.Uint16(data[at:])^1<<flag)
				b := Answers(data)
				if err := new(AnswersValidator).Check(b); err != nil {
					continue
				}
				for _, tree := range []*Index{NewIndex(), testTree(t)} {
					askAround(t, tree, b, names)
				}
			}
		}
	}
}

// askAll puts a branch into a tree and asks for everything around it.
func (w *world) askAll(t *rapid.T, b Answers) {
	askAround(t, w.tree(), b, w.names)
	for _, n := range w.names {
		b.LookupTXT(n)
	}
}

// askAround puts a branch into a tree, lists it, and asks for its anchors and other names.
func askAround(t interface{ Fatalf(string, ...any) }, tree *Index, b Answers, names []Name) {
	e := tree.Edit()
	e.fillOn(1, []Answers{b})
	e.Commit()
	r := NewResponder(tree, "")
	buffer := make([]byte, 0, 4096)
	for _, n := range append(b.Anchors(), names...) {
		for _, typ := range []Type{TypeA, TypeTXT, TypeMX, TypeNS, TypeSOA, TypeCNAME, TypeDS, TypeANY} {
			q := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, n...)
			if reply := r.Reply(buffer, append(q, byte(typ>>8), byte(typ), 0, 1), false); len(reply) > 0 && !bytes.Equal(reply[:2], q[:2]) {
				t.Fatalf("%s %s: a reply to another question", n, typ)
			}
		}
	}
	ServedRRsets(b, nil, nil)
}
