package nodes

import (
	"testing"

	"authd/state/apply"
	"authd/zone"
)

func TestCookieSecretRotation(t *testing.T) {
	f := newFixture(t)
	if got := f.nodes.CookieSecrets(); got != (CookieSecrets{}) || got.NextRotationAt() != 0 {
		t.Fatalf("initial CookieSecrets() = %v, next rotation at %d, want zero values", got, got.NextRotationAt())
	}
	f.MustApply(SetCookieSecret{cookieSecret(1)})
	first := f.Now
	if changed, r := f.Apply(f.Env, SetCookieSecret{cookieSecret(1)}); changed || r != nil {
		t.Errorf("setting the same secret again = %t, %+v, want false, nil", changed, r)
	}
	r := f.MustReject(SetCookieSecret{cookieSecret(2)}, apply.KindTooEarly, "secret")
	if r.RetryAt != first+minCookieRotationInterval {
		t.Errorf("immediate rotation: RetryAt = %d, want %d", r.RetryAt, first+minCookieRotationInterval)
	}
	f.MustReject(SetCookieSecret{}, apply.KindInvalid, "secret")
	f.Now = first + 24*3600
	if due := f.nodes.CookieSecrets().NextRotationAt(); due != f.Now {
		t.Errorf("NextRotationAt() = %d, want %d", due, f.Now)
	}
	f.MustApply(SetCookieSecret{cookieSecret(2)})
	want := CookieSecrets{Current: cookieSecret(2), RotatedAt: f.Now, Previous: cookieSecret(1)}
	if got := f.nodes.CookieSecrets(); got != want ||
		got.ForServer() != (zone.CookieSecrets{Current: cookieSecret(2), Previous: cookieSecret(1)}) {
		t.Errorf("CookieSecrets() = %v, want %v", got, want)
	}
	f.Now += 24 * 3600
	f.MustReject(SetCookieSecret{cookieSecret(1)}, apply.KindInvalid, "secret", "equals the previous")
	f.checkSnapshotRoundTrip()
}

func TestCookieSecretMinimumRotationInterval(t *testing.T) {
	f := newFixture(t)
	f.MustApply(SetCookieSecret{cookieSecret(1)})
	f.advanceClock(minCookieRotationInterval - 1)
	f.MustReject(SetCookieSecret{cookieSecret(2)}, apply.KindTooEarly, "secret")
	f.advanceClock(1)
	f.MustApply(SetCookieSecret{cookieSecret(2)})
}
