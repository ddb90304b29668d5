package state

import (
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// keyStage returns the stage of one of the domain's keys, or 0 if the key does not exist.
func (f *fixture) keyStage(domain ID, keyID uint32) keys.Stage {
	k, _ := f.domain(domain).Ring().KeyByID(keyID)
	return k.Stage
}

func TestEmergencyRotationActivatesStandbyWhenReady(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
		if mode == zone.ModeDelegated {
			f.verifyDomain(testID(1))
		}
		active, _ := f.domain(testID(1)).Ring().ActiveKey(keys.RSA2048)
		from := f.domain(testID(1)).Selector(active)
		replace := RotateKeys{Domain: testID(1), To: RotateEmergency, FromSelector: from, OldKeyAction: keys.ActionRevoke}
		serial := f.domain(testID(1)).Serial
		if r := f.mustApply(replace); !r.Changed || f.keyStage(testID(1), 1) != keys.Active {
			t.Fatalf("mode %d: with an unconfirmed standby: result = %+v, old key is %s; want changed, active", mode, r, f.keyStage(testID(1), 1))
		}
		if f.domain(testID(1)).Serial != serial {
			t.Errorf("mode %d: pending switch changed the serial, although DNS answers are the same", mode)
		}
		if r := f.mustApply(replace); r.Changed {
			t.Errorf("mode %d: repeated request: Changed = true, want false", mode)
		}
		// Confirming the standby key triggers the switch, without waiting for the rotation period
		// or the publish safety interval.
		f.runDueTasks()
		if f.keyStage(testID(1), 1) != keys.Revoked || f.keyStage(testID(1), 2) != keys.Active || f.domain(testID(1)).Serial == serial {
			t.Fatalf("mode %d: key stages = %s, %s; want revoked, active and a new serial", mode, f.keyStage(testID(1), 1), f.keyStage(testID(1), 2))
		}
		if r := f.mustApply(replace); r.Changed {
			t.Errorf("mode %d: repeating the request after the switch rotated again", mode)
		}
		second, _ := f.domain(testID(1)).Ring().ActiveKey(keys.RSA2048)
		f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, FromSelector: f.domain(testID(1)).Selector(second), OldKeyAction: keys.ActionRetire})
		// In CNAME mode, caches may keep the slot's old record for an extra hour.
		f.advanceClock(3 * 3600)
		f.runDueTasks()
		f.advanceClock(3 * 3600)
		f.runDueTasks()
		if f.keyStage(testID(1), 2) != keys.Retired || f.keyStage(testID(1), 3) != keys.Active {
			t.Errorf("mode %d: after an emergency without a standby: key stages = %s, %s; want retired, active", mode, f.keyStage(testID(1), 2), f.keyStage(testID(1), 3))
		}
		f.checkInvariants()
	}
}

func TestEmergencyRotationIgnoresSuspension(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.runDueTasks()
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: keys.ActionRevoke})
	if f.keyStage(testID(1), 1) != keys.Revoked || f.keyStage(testID(1), 2) != keys.Active {
		t.Errorf("key stages = %s, %s; want revoked, active", f.keyStage(testID(1), 1), f.keyStage(testID(1), 2))
	}
}

func TestEmergencyRotationValidation(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	replace := func(from string, old keys.OldKeyAction) RotateKeys {
		return RotateKeys{Domain: testID(1), To: RotateEmergency, FromSelector: from, OldKeyAction: old}
	}
	f.mustReject(replace("nope", keys.ActionRetire), apply.KindInvalid, "expected_selector", "nope")
	f.mustReject(replace("k2", keys.ActionRetire), apply.KindStale, "expected_selector", "has not signed mail")
	f.mustReject(replace("", 7), apply.KindInvalid, "key", "action 7")
	f.mustReject(RotateKeys{Domain: testID(9), To: RotateEmergency, OldKeyAction: keys.ActionRetire}, apply.KindNotFound, "domain")
	f.mustApply(DeleteDomain{ID: testID(1)})
	f.mustReject(replace("", 7), apply.KindInvalid, "key", "action 7")
	f.mustReject(RotateKeys{Domain: testID(1), To: RotateToNext}, apply.KindConflict, "domain", "scheduled for deletion")
}
