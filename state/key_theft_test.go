package state

import (
	"cmp"
	"math/rand/v2"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
)

// A tenant may be gone by the time that its token is reported. A restore revives its keys, until the
// operator repeats the report.
func TestTheftOfDeletedTenantsToken(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Reason = "test"
	f.mustApply(newAddDomain(testID(1), "send.zeta.test", zone.ModeDelegated, "zeta"))
	f.runFor(2 * hour)
	backup, stolen := f.st, f.signingKey(testID(1)).Key.Payload
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	f.mustApply(accounts.DeleteTenant{ID: "zeta"})
	f.startRotation(EmergencyForTheft("zeta"))
	f.runFor(hour)
	f.restoreAndSweep(backup)
	f.startRotation(EmergencyForTheft("zeta"))
	f.runFor(3 * hour)
	if f.servesText(testID(1), stolen+`"`) {
		t.Error("the restored domain serves the stolen key")
	}
}

// The backup was saved before the emergency had marked a key. Only a token without limits could get
// the imported one.
func TestOldBackupContinuesEmergencyForTokens(t *testing.T) {
	type token = accounts.AccessToken
	pools := []string{"default"}
	for _, tt := range []struct {
		stolen   []token
		wantGone string
	}{
		{[]token{{}}, "acme zeta imported"},
		{[]token{{Tenant: "acme"}, {}}, "acme zeta imported"},
		{[]token{{Tenant: "acme"}}, "acme"},
		{[]token{{Tenant: "acme"}, {Tenant: "acme", OldPools: pools}}, "acme"},
		{[]token{{Tenant: "acme"}, {Tenant: "zeta"}, {Tenant: "acme"}}, "acme zeta"},
		{[]token{{OldPools: pools}}, "acme zeta"},
		{[]token{{Tenant: "acme"}, {OldPools: pools}}, "acme zeta"},
	} {
		f := newFixture(t)
		f.verifyDomain(f.mustApply(newImport(1, "acme", "SHARED")).ID)
		f.mustApply(newAddDomain(testID(2), "send.acme.test", zone.ModeDelegated, "acme"))
		f.mustApply(newAddDomain(testID(3), "send.zeta.test", zone.ModeDelegated, "zeta"))
		payloads := map[ID]string{}
		for d := range f.st.Domains(ID{}) {
			payloads[d.ID] = f.signingKey(d.ID).Key.Payload
		}
		spec := rotationOfAll(LeakSigned)
		spec.OldToken = &oldStolenToken{Token: tt.stolen[0]}
		for _, other := range tt.stolen[1:] {
			spec.OldOtherTokens = append(spec.OldOtherTokens, oldStolenToken{Token: other})
		}
		f.startRotation(spec)
		f.reloadFromSnapshot()
		if r := f.st.Rotations()[0]; r.OldToken != nil || r.OldOtherTokens != nil {
			t.Errorf("the loaded emergency still has tokens: %+v", r)
		}
		f.runFor(4 * hour)
		for name, id := range map[string]ID{"imported": testID(1), "acme": testID(2), "zeta": testID(3)} {
			if isGone := !f.servesText(id, payloads[id]+`"`); isGone != strings.Contains(tt.wantGone, name) {
				t.Errorf("tokens %+v: the key %q is gone = %t, want only %s", tt.stolen, name, isGone, tt.wantGone)
			}
		}
	}
}

// A thief fetches every key that a token reaches during a random history. Whenever the theft is
// reported, DNS must in the end serve none of its keys. Seeds count up from AUTHD_SEED.
func TestReportedTheftEndsEveryFetchedKey(t *testing.T) {
	first, numKeys := testenv.Get(t, 0), 0
	for seed := first; seed < first+testenv.Size[uint64](90, 600); seed++ {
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
	rights := accounts.AccessToken{Role: accounts.RoleSigner, Tenant: []string{"", "zeta", "platform"}[r.IntN(3)]}
	tokenID := f.addToken("t", rights)
	stolen, _ := f.st.Accounts().Token(tokenID)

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
				if step <= reportAt && f.st.CanSign(d) && CanUseKey(stolen, d, s.Key) {
					fetched[s.Key.Payload] = true
					if !f.servesText(d.ID, s.Key.Payload+`"`) {
						t.Fatalf("AUTHD_SEED=%d: %s does not serve its active key", seed, d.Name)
					}
				}
			}
		}
		if step == reportAt { // The following steps may overtake the emergency's cursor.
			f.startRotation(EmergencyForTheft(stolen.Tenant))
			do("report the token of "+cmp.Or(stolen.Tenant, "all tenants"), accounts.RevokeAccessToken{ID: stolen.ID})
		}
		f.advanceClock(r.Int64N(2))
		n, pool, tenant := r.Uint64N(3), pools[r.IntN(len(pools))], tenants[r.IntN(2)]
		id, name := testID(n+1), " "+tenants[n]+".test"
		switch r.IntN(14) {
		case 0, 1:
			do("move"+name+" to "+pool, PatchDomain{ID: id, Pool: &pool})
		case 2, 3:
			do("rotate"+name, RequestRotation{id})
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
			if step >= reportAt { // as docs/how-to/recovery.md says
				f.startRotation(EmergencyForTheft(stolen.Tenant))
			}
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
