package state

import (
	"slices"
	"testing"
)

// A snapshot stores neither the index nor the keys' records with the fields that it is built from.
func TestIndexOfImportedKeysFollowsDomains(t *testing.T) {
	const payload = "v=DKIM1; k=rsa; p=SHARED"
	f := newFixture(t)
	f.mustApply(newImport(9, "acme", "OTHER"))
	var want []ID
	for n, tenant := range []string{"acme", "acme", "zeta"} {
		want = append(want, f.mustApply(newImport(uint64(n+1), tenant, "SHARED")).ID)
	}
	slices.SortFunc(want, compareIDs)
	f.entryTemplate.Reason = "gone"
	for ; ; want = want[1:] {
		f.reloadFromSnapshot()
		f.checkInvariants()
		var got []ID
		for d := range f.st.DomainsSharingKey(payload) {
			got = append(got, d.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("DomainsSharingKey() = %v, want %v", got, want)
		}
		if len(want) == 0 {
			return
		}
		f.mustApply(DeleteDomain{ID: want[0], Immediate: true})
	}
}
