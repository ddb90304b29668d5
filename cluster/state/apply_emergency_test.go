package state

import (
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// stageOf is the stage of a key of a domain, 0 where it is gone.
func (w *world) stageOf(t ID, id uint32) keys.Stage {
	k, _ := w.domain(t).Ring().KeyByID(id)
	return k.Stage
}

func TestEmergencyActivatesAtOnceOrAtTheReadyTime(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "send.customer.test", mode, "acme"))
		if mode == zone.ModeDelegated {
			w.prove(tok(1))
		}
		active, _ := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048)
		from := w.domain(tok(1)).Selector(active)
		replace := RotateKeys{Domain: tok(1), To: RotateEmergency, FromSelector: from, OldKeyAction: keys.ActionRevoke}
		serial := w.domain(tok(1)).Serial
		if r := w.must(replace); !r.Changed || w.stageOf(tok(1), 1) != keys.Active {
			t.Fatalf("mode %d: an unconfirmed standby: %+v, the old key is %s", mode, r, w.stageOf(tok(1), 1))
		}
		if w.domain(tok(1)).Serial != serial {
			t.Errorf("mode %d: a wish that no query sees moved the serial", mode)
		}
		if r := w.must(replace); r.Changed {
			t.Errorf("mode %d: the same wish again changed something", mode)
		}
		w.runDue() // confirmation, and with it the switch: no period, no publish safety
		if w.stageOf(tok(1), 1) != keys.Revoked || w.stageOf(tok(1), 2) != keys.Active || w.domain(tok(1)).Serial == serial {
			t.Fatalf("mode %d: the keys are %s and %s", mode, w.stageOf(tok(1), 1), w.stageOf(tok(1), 2))
		}
		if r := w.must(replace); r.Changed {
			t.Errorf("mode %d: a repetition after the switch rotated again", mode)
		}
		second, _ := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048)
		w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, FromSelector: w.domain(tok(1)).Selector(second), OldKeyAction: keys.ActionRetire})
		w.later(3 * 3600) // in slots: past the hour of stretched caches
		w.runDue()
		w.later(3 * 3600)
		w.runDue()
		if w.stageOf(tok(1), 2) != keys.Retired || w.stageOf(tok(1), 3) != keys.Active {
			t.Errorf("mode %d: without a standby: %s and %s", mode, w.stageOf(tok(1), 2), w.stageOf(tok(1), 3))
		}
		w.checkIndexes()
	}
}

func TestEmergencyOfASuspendedTenantIsCarriedOut(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.runDue()
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRevoke})
	if w.stageOf(tok(1), 1) != keys.Revoked || w.stageOf(tok(1), 2) != keys.Active {
		t.Errorf("the keys are %s and %s", w.stageOf(tok(1), 1), w.stageOf(tok(1), 2))
	}
}

func TestEmergencyRefusalsNameTheInput(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	replace := func(from string, old keys.OldKeyAction) RotateKeys {
		return RotateKeys{Domain: tok(1), To: RotateEmergency, FromSelector: from, OldKeyAction: old}
	}
	w.refuse(replace("nope", keys.ActionRetire), apply.KindInvalid, "from", "nope")
	w.refuse(replace("k2", keys.ActionRetire), apply.KindStale, "from", "signed nothing")
	w.refuse(replace("", 7), apply.KindInvalid, "key", "action 7")
	w.refuse(RotateKeys{Domain: tok(9), To: RotateEmergency, OldKeyAction: keys.ActionRetire}, apply.KindNotFound, "domain")
	w.must(DeleteDomain{ID: tok(1)})
	w.refuse(replace("", 7), apply.KindInvalid, "key", "action 7")
	w.refuse(RotateKeys{Domain: tok(1), To: RotateToNext}, apply.KindConflict, "domain", "was removed")
}
