package apply

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"authd/zone/dnsdata"
)

// The oracle rebuilds the list after each change, and compares all pairs for CNAMEs.
func TestRRsetEditorMatchesSimpleList(t *testing.T) {
	const maxSets, maxBytes = 6, 150
	random := rand.New(rand.NewPCG(1, 2))
	owners := []dnsdata.Name{"\x01a\x00", "\x01b\x00", "\x01a\x01b\x00", "\x02aa\x00"}
	types := []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeNS, dnsdata.TypeCNAME, dnsdata.TypeTXT}
	var list []dnsdata.RRset
	fields := map[string]bool{}
	for range 3000 {
		e, original, want := EditRRsets(list, maxSets, maxBytes), slices.Clone(list), list
		var sets []dnsdata.RRset
		for range random.IntN(6) {
			set := dnsdata.RRset{Owner: owners[random.IntN(len(owners))], Type: types[random.IntN(len(types))], TTL: 300}
			next := slices.DeleteFunc(slices.Clone(want), func(s dnsdata.RRset) bool {
				return s.Owner == set.Owner && s.Type == set.Type
			})
			if size := random.IntN(3) * 10; size > 0 {
				set.Data = [][]byte{make([]byte, size)}
				next = append(next, set)
				slices.SortFunc(next, CompareRRsets)
			}
			var wantField, gotField string
			switch {
			case TotalRRsetSize(next) > maxBytes:
				wantField, next = "values", want
			case len(next) > maxSets:
				wantField, next = "name", want
			default:
				sets = append(sets, set)
			}
			changed, r := e.Update(set)
			if r != nil {
				gotField = r.Field
			}
			if gotField != wantField || changed == slices.EqualFunc(next, want, EqualRRsets) {
				t.Fatalf("Update(%v) of %v = %v, %v, want %v and the field %q", set, want, changed, r, next, wantField)
			}
			fields[gotField], want = true, next
		}
		if !slices.EqualFunc(e.RRsets(), want, EqualRRsets) || !slices.EqualFunc(list, original, EqualRRsets) {
			t.Fatalf("%v after %v = %v, want %v, and the original unchanged", original, sets, e.RRsets(), want)
		}
		list = e.RRsets()
		for _, s := range sets {
			i := slices.IndexFunc(list, func(o dnsdata.RRset) bool {
				hasCNAME := o.Type == dnsdata.TypeCNAME || s.Type == dnsdata.TypeCNAME
				return len(s.Data) > 0 && o.Owner == s.Owner && o.Type != s.Type && hasCNAME
			})
			r := CheckCNAMEExclusive(list, []dnsdata.RRset{s})
			if (r != nil) != (i >= 0) || r != nil && !strings.Contains(r.Message, " has "+list[i].Type.String()+" ") {
				t.Fatalf("CheckCNAMEExclusive(%v, %v) = %v, want the conflict at index %d", list, s, r, i)
			}
		}
	}
	if len(fields) != 3 {
		t.Errorf("rejected fields = %v, want both limits and a success", fields)
	}
}
