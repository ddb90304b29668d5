package state

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/internal/testseed"
	"authd/zone"
)

// Each domain that a stolen token reached switches once, and no other does.
func TestTheftOfSeveralTokens(t *testing.T) {
	// Each list has the tenants to which the tokens are limited.
	for _, limits := range [][]string{{"", ""}, {"a", "a"}, {"a", "b", ""}, {"a", "b", "a"}} {
		f := newFixture(t)
		domains := map[string]ID{"a": testID(1), "b": testID(2), "c": testID(3)}
		for tenant, id := range domains {
			f.mustApply(accounts.AddTenant{ID: tenant})
			f.mustApply(newAddDomain(id, tenant+".test", zone.ModeCNAME, tenant))
		}
		f.runFor(day)
		var tokens []*accounts.AccessToken
		for _, tenant := range limits {
			tokens = append(tokens, &accounts.AccessToken{Role: accounts.RoleSigner, Tenant: tenant})
		}
		f.startRotation(*f.st.EmergencyForTokens(tokens...))
		f.runFor(day)
		for tenant, id := range domains {
			want := 0
			if slices.Contains(limits, tenant) || slices.Contains(limits, "") {
				want = 1
			}
			if got := f.domain(id).Rings[0].Active(); got != want {
				t.Errorf("tokens for %q: slot %d of %s signs, want %d", limits, got, tenant, want)
			}
		}
	}
}

// Thieves fetch every key that their tokens reach during a random history. Whenever the theft of a
// token is reported, DNS must in the end serve none of its keys. Seeds count up from AUTHD_SEED.
func TestReportedTheftEndsEveryFetchedKey(t *testing.T) {
	first, numKeys := testseed.Get(t, 0), 0
	for seed := first; seed < first+testseed.Size[uint64](90, 600); seed++ {
		numKeys += runThefts(t, seed)
	}
	if numKeys == 0 {
		t.Error("no key was stolen, so the histories show nothing")
	}
}

// runThefts runs one history, and returns the number of stolen keys that it has checked.
func runThefts(t *testing.T, seed uint64) (numKeys int) {
	r := rand.New(rand.NewPCG(seed, 0))
	pools, tenants := []string{"default", "bulk", "third"}, []string{"acme", "zeta", "platform"}
	f := newFixture(t)
	f.entryTemplate.Reason = "test"
	f.mustApply(accounts.AddTenant{ID: "platform"})
	spec := testPoolSpec()
	spec.Open = true
	for i, tenant := range tenants {
		f.mustApply(platform.PutPool{ID: pools[i], Spec: spec})
		mode := []zone.Mode{zone.ModeCNAME, zone.ModeDelegated}[r.IntN(2)]
		f.mustApply(newAddDomain(testID(uint64(i+1)), "send."+tenant+".test", mode, tenant))
	}
	f.runFor(2 * hour)
	var stolen []*accounts.AccessToken
	limits := []accounts.AccessToken{{Pools: pools[1:2]}, {Pools: pools[2:]}, {Tenant: "zeta", Pools: pools[:2]}}
	for i := range 1 + r.IntN(2) {
		rights := limits[r.IntN(len(limits))]
		rights.Role = accounts.RoleSigner
		id := f.addToken(fmt.Sprint("t", i), rights)
		token, _ := f.st.Accounts().Token(id)
		stolen = append(stolen, token)
	}

	var history []string
	do := func(what string, c Command) {
		if f.apply(c).Changed {
			history = append(history, what)
		}
	}
	const numSteps = 16
	backup, reportAt := f.st, numSteps-1-r.IntN(numSteps/2)
	fetched := map[string]bool{}
	for step := range numSteps {
		for d := range f.st.Domains(ID{}) {
			for _, s := range d.SigningKeys() {
				canUse := func(t *accounts.AccessToken) bool { return f.st.CanUseKey(t, d, s.Key) }
				if step <= reportAt && f.st.CanSign(d) && slices.ContainsFunc(stolen, canUse) {
					fetched[s.Key.Payload] = true
					if !f.servesText(d.ID, s.Key.Payload+`"`) {
						t.Fatalf("AUTHD_SEED=%d: %s does not serve its active key", seed, d.Name)
					}
				}
			}
		}
		if step == reportAt { // The following steps may overtake the emergency's cursor.
			f.startRotation(*f.st.EmergencyForTokens(stolen...))
			for _, token := range stolen {
				do(fmt.Sprint("report ", token.Tenant, token.Pools), accounts.RevokeAccessToken{ID: token.ID})
			}
		}
		f.advanceClock(r.Int64N(2))
		n, pool, tenant := r.Uint64N(3), pools[r.IntN(len(pools))], tenants[r.IntN(2)]
		id, name := testID(n+1), " "+tenants[n]+".test"
		switch r.IntN(14) {
		case 0, 1, 2, 3:
			do("move"+name+" to "+pool, PatchDomain{ID: id, Pool: &pool})
		case 4:
			do("delete"+name, DeleteDomain{ID: id})
		case 5:
			do("restore"+name, RestoreDomain{ID: id})
		case 6:
			do("purge"+name, DeleteDomain{ID: id, Immediate: true})
		case 7:
			cosigned := spec
			cosigned.CosigningDomain, cosigned.CosigningTenant = mustName("send.platform.test"), "platform"
			do("cosign in "+pool, platform.PutPool{ID: pool, Spec: cosigned})
		case 8:
			do("delete pool "+pool, platform.RemovePool{ID: pool})
			do("reset pool "+pool, platform.PutPool{ID: pool, Spec: spec})
		case 9:
			do("suspend or resume "+tenant, accounts.PatchTenant{ID: tenant, Suspended: new(r.IntN(2) == 0)})
		case 10:
			history = append(history, "wait")
			f.runFor(2 * hour)
		case 11:
			history = append(history, "back up")
			backup = f.st
		default:
			history = append(history, "restore the backup")
			f.restoreAndSweep(backup)
		}
	}
	f.runFor(3 * hour)
	for d := range f.st.Domains(ID{}) {
		for key := range fetched {
			if f.servesText(d.ID, key+`"`) {
				t.Errorf("AUTHD_SEED=%d: %s serves a stolen key after: %s",
					seed, d.Name, strings.Join(history, "; "))
			}
		}
	}
	return len(fetched)
}
