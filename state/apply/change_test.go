package apply

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/zone/dnsdata"
)

func TestLongFieldDoesNotHideShortOne(t *testing.T) {
	for size := range maxSmallChangeSize {
		after := Fields{"pool": "new", "labels": strings.Repeat("x", size)}
		if c := NewChange(api.ObjectDomain, "", Fields{"pool": "old"}, after); !c.Updates("pool") {
			t.Fatalf("with %d bytes of labels, the change lacks the old pool", size)
		}
	}
}

// Each of four RRsets is absent or has one of two TTLs, in each of the two lists.
func TestRecordFieldsAgreesWithLinearSearch(t *testing.T) {
	long := strings.Repeat("x", 63) + ".test."
	lists := [][]dnsdata.RRset{nil}
	for i, host := range []string{"z.a.test.", "z.a.test.", "z.a." + long, "b." + long} { // in canonical order
		owner, err := dnsdata.ParseName(host)
		if err != nil {
			t.Fatal(err)
		}
		for _, list := range lists {
			for _, ttl := range []uint32{60, 300} {
				set := dnsdata.RRset{Owner: owner, Type: dnsdata.Type(1000 + i), TTL: ttl, Data: [][]byte{{1}}}
				lists = append(lists, append(slices.Clip(list), set))
			}
		}
	}
	for _, sets := range lists {
		for _, except := range lists {
			rest := slices.DeleteFunc(slices.Clone(sets), func(s dnsdata.RRset) bool {
				return slices.ContainsFunc(except, func(e dnsdata.RRset) bool { return EqualRRsets(s, e) })
			})
			if got := RecordFields(sets, except); len(got) != len(rest) || !maps.Equal(got, RecordFields(rest, nil)) {
				t.Fatalf("RecordFields(%v, %v) = %v, want the fields of %v", sets, except, got, rest)
			}
		}
	}
}
