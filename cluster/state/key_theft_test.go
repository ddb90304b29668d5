package state

import (
	"slices"
	"testing"

	"authd/cluster/state/accounts"
	"authd/zone"
)

// At either storage version, each domain that a stolen token reached switches once, and no other does.
func TestTheftOfSeveralTokens(t *testing.T) {
	for _, tt := range []struct {
		limits        []string // the tenant of each token
		numAtVersion2 int
	}{
		{[]string{"", ""}, 1},
		{[]string{"a", "a"}, 1},
		{[]string{"a", "b", ""}, 1},
		{[]string{"a", "b", "a"}, 2},
	} {
		for version, want := range map[uint16]int{2: tt.numAtVersion2, 3: 1} {
			f := newFixture(t)
			f.mustApply(SetStorageVersion{StorageVersion{Number: version}})
			domains := map[string]ID{"a": testID(1), "b": testID(2), "c": testID(3)}
			for tenant, id := range domains {
				f.mustApply(accounts.AddTenant{ID: tenant})
				f.mustApply(newAddDomain(id, tenant+".test", zone.ModeCNAME, tenant))
			}
			f.runFor(day)
			var tokens []*accounts.AccessToken
			for _, tenant := range tt.limits {
				tokens = append(tokens, &accounts.AccessToken{Role: accounts.RoleSigner, Tenant: tenant})
			}
			specs := f.st.CompromisedTokenRotations(tokens...)
			if len(specs) != want {
				t.Errorf("version %d, tokens for %q: %d emergencies, want %d", version, tt.limits, len(specs), want)
			}
			for _, spec := range specs {
				if got := RequiredStorageVersion([]Entry{{Command: StartRotation{RotationSpec: spec}}}); got != version {
					t.Errorf("%+v needs storage version %d, want %d", spec, got, version)
				}
				f.startRotation(spec)
			}
			f.runFor(day)
			for tenant, id := range domains {
				want := 0
				if slices.Contains(tt.limits, tenant) || slices.Contains(tt.limits, "") {
					want = 1
				}
				if got := f.domain(id).Rings[0].Active(); got != want {
					t.Errorf("version %d, tokens for %q: slot %d of %s signs, want %d",
						version, tt.limits, got, tenant, want)
				}
			}
		}
	}
}
