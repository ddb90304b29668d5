package nodes

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestCookieSecretsRollOver(t *testing.T) {
	w := newWorld(t)
	if got := w.n.CookieSecrets(); got != (CookieSecrets{}) || got.DueAt() != 0 {
		t.Fatalf("a new cluster has %v, due at %d", got, got.DueAt())
	}
	w.Must(SetCookieSecret{cookie(1)})
	first := w.At
	if changed, r := w.Apply(w.World, SetCookieSecret{cookie(1)}); changed || r != nil {
		t.Errorf("the same secret again: %+v", r)
	}
	if r := w.Refuse(SetCookieSecret{cookie(2)}, apply.KindTooEarly, "secret"); r.At != first+cookieFloor {
		t.Errorf("another at once: %+v", r)
	}
	w.Refuse(SetCookieSecret{}, apply.KindInvalid, "secret")
	w.At = first + 24*3600
	if due := w.n.CookieSecrets().DueAt(); due != w.At {
		t.Errorf("due at %d, want %d", due, w.At)
	}
	w.Must(SetCookieSecret{cookie(2)})
	want := CookieSecrets{Current: cookie(2), CurrentAt: w.At, Previous: cookie(1)}
	if got := w.n.CookieSecrets(); got != want || got.Served() != (zone.CookieSecrets{Current: cookie(2), Previous: cookie(1)}) {
		t.Errorf("got %v, want %v", got, want)
	}
	w.At += 24 * 3600
	w.Refuse(SetCookieSecret{cookie(1)}, apply.KindInvalid, "secret", "before this one")
	w.check()
}

func TestNextCookieSecretIsTakenOnceTheLastCookieIsOld(t *testing.T) {
	w := newWorld(t)
	w.Must(SetCookieSecret{cookie(1)})
	w.later(cookieFloor - 1)
	w.Refuse(SetCookieSecret{cookie(2)}, apply.KindTooEarly, "secret")
	w.later(1)
	w.Must(SetCookieSecret{cookie(2)})
}
