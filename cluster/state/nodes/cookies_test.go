package nodes

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestCookieSecretsRollOver(t *testing.T) {
	w := newWorld(t)
	if got := w.n.CookieSecrets(); got != (CookieSecrets{}) || got.NextRotationAt() != 0 {
		t.Fatalf("a new cluster has %v, due at %d", got, got.NextRotationAt())
	}
	w.MustApply(SetCookieSecret{cookie(1)})
	first := w.Now
	if changed, r := w.Apply(w.Env, SetCookieSecret{cookie(1)}); changed || r != nil {
		t.Errorf("the same secret again: %+v", r)
	}
	if r := w.MustReject(SetCookieSecret{cookie(2)}, apply.KindTooEarly, "secret"); r.RetryAt != first+cookieFloor {
		t.Errorf("another at once: %+v", r)
	}
	w.MustReject(SetCookieSecret{}, apply.KindInvalid, "secret")
	w.Now = first + 24*3600
	if due := w.n.CookieSecrets().NextRotationAt(); due != w.Now {
		t.Errorf("due at %d, want %d", due, w.Now)
	}
	w.MustApply(SetCookieSecret{cookie(2)})
	want := CookieSecrets{Current: cookie(2), RotatedAt: w.Now, Previous: cookie(1)}
	if got := w.n.CookieSecrets(); got != want || got.ForServer() != (zone.CookieSecrets{Current: cookie(2), Previous: cookie(1)}) {
		t.Errorf("got %v, want %v", got, want)
	}
	w.Now += 24 * 3600
	w.MustReject(SetCookieSecret{cookie(1)}, apply.KindInvalid, "secret", "before this one")
	w.check()
}

func TestNextCookieSecretIsTakenOnceTheLastCookieIsOld(t *testing.T) {
	w := newWorld(t)
	w.MustApply(SetCookieSecret{cookie(1)})
	w.later(cookieFloor - 1)
	w.MustReject(SetCookieSecret{cookie(2)}, apply.KindTooEarly, "secret")
	w.later(1)
	w.MustApply(SetCookieSecret{cookie(2)})
}
