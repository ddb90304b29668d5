package state

import (
	"fmt"
	"slices"
	"testing"

	"authd/state/health"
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
		for d := range f.st.DomainsSharingKey(health.HashKey(payload)) {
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

// The search skips ahead in two ordered sets, so it must not miss a key however they interleave.
func TestLeakedSharedKeysAmongOthers(t *testing.T) {
	f := newFixture(t)
	var want []health.KeyHash
	for i := range uint64(40) {
		seed := fmt.Sprint("KEY", i)
		f.verifyDomain(f.mustApply(newImport(2*i+1, "acme", seed)).ID)
		isShared, isLeaked := i%2 == 0, i%3 != 0
		if isShared {
			f.mustApply(newImport(2*i+2, "zeta", seed))
		}
		if isLeaked {
			f.startRotation(emergencyFor(testID(2*i+1), LeakSigned))
		}
		if isShared && isLeaked {
			want = append(want, health.HashKey("p="+seed))
		}
	}
	slices.Sort(want)
	if got := slices.Collect(f.st.LeakedSharedKeys()); !slices.Equal(got, want) {
		t.Errorf("LeakedSharedKeys() = %v, want %v", got, want)
	}
}
