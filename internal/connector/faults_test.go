package connector

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// newEnvWithReadyDomains returns an environment with a running connector and the given number of
// domains that SES signs for.
func newEnvWithReadyDomains(t *testing.T, domains int) *testEnv {
	env := newTestEnv(t)
	env.bouncePrefix = ""
	t.Cleanup(env.startConnector("one", newStateDir(t, "ses")))
	for i := range domains {
		env.rotateKey(nthDomain(i), "k1", false, false)
	}
	advanceTime(time.Duration(domains)*3*time.Second + time.Hour)
	if n := env.countNotReady(domains); n != 0 {
		t.Fatalf("%d domains are not ready after setup, want 0", n)
	}
	return env
}

// countNotReady returns how many of the first numbered domains were last reported as not ready.
func (env *testEnv) countNotReady(domains int) (n int) {
	env.mu.Lock()
	defer env.mu.Unlock()
	for i := range domains {
		if status := env.latestReportsByConnector["one"][nthDomain(i)].VendorStatus; status == nil || status.State != api.VendorReady {
			n++
		}
	}
	return n
}

// SES keeps signing with the old keys while its API is down.
func TestSESOutageLimitsAnnouncedKeySwitches(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 100
		env := newEnvWithReadyDomains(t, domains)
		env.ses.withLock(func() { env.ses.down = true })
		for i := range domains {
			env.rotateKey(nthDomain(i), "k2", false, false)
		}
		for range 48 {
			advanceTime(time.Hour)
			if n := env.countNotReady(domains); n > maxAnnouncedKeySwitches {
				t.Fatalf("%d domains are not ready, want %d at most", n, maxAnnouncedKeySwitches)
			}
		}
		env.ses.withLock(func() { env.ses.down = false })
		advanceTime(time.Hour)
		if n := env.countNotReady(domains); n != 0 {
			t.Errorf("%d domains are not ready after SES came back, want 0", n)
		}
		for i := range domains {
			env.checkSigned(nthDomain(i), "k2")
		}
	})
}

// SES keeps signing with the old key if it rejects the next one.
func TestDomainStaysReadyIfSESRejectsNextKey(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 60
		env := newEnvWithReadyDomains(t, domains)
		env.ses.withLock(func() { env.ses.keyRejectionText = "no more keys today" })
		for i := range domains {
			env.rotateKey(nthDomain(i), "k2", false, false)
		}
		advanceTime(5 * time.Minute)
		for range 300 {
			advanceTime(time.Minute)
			if n := env.countNotReady(domains); n > 1 {
				t.Fatalf("%d domains are not ready, want at most the one that is retrying", n)
			}
		}
		for i := range domains {
			env.checkSigned(nthDomain(i), "k1")
			if d := env.firstConnectorDomainState(nthDomain(i)); d.isReady() && d.Reason != env.ses.keyRejectionText {
				t.Errorf("record of %s = %+v, want SES's rejection as the reason", nthDomain(i), d)
			}
		}
		env.ses.withLock(func() { env.ses.keyRejectionText = "" })
		advanceTime(2 * rejectedCallRetryInterval)
		if n := env.countNotReady(domains); n != 0 {
			t.Errorf("%d domains are not ready after SES accepted keys again, want 0", n)
		}
		for i := range domains {
			env.checkSigned(nthDomain(i), "k2")
		}
	})
}

// The reason why a domain is not ready must name the actual cause, rather than a pending
// verification.
func TestSESReasonsNameActualCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newEnvWithReadyDomains(t, 1)
		reportedStatus := func(domain string) string {
			env.mu.Lock()
			defer env.mu.Unlock()
			if status := env.latestReportsByConnector["one"][domain].VendorStatus; status != nil {
				return string(status.State) + ": " + status.Reason
			}
			return ""
		}
		env.ses.withLock(func() { env.ses.identities[nthDomain(0)].dkimDisabled = true })
		advanceTime(2 * maxReadyRecheckInterval)
		if got := reportedStatus(nthDomain(0)); !strings.HasPrefix(got, string(api.VendorFailed)+": DKIM signing is disabled") {
			t.Errorf("status with DKIM turned off = %q, want failed with that reason", got)
		}
		env.ses.withLock(func() { env.ses.identities[nthDomain(0)].dkimDisabled = false })
		advanceTime(maxReadyRecheckInterval)
		if got := reportedStatus(nthDomain(0)); got != string(api.VendorReady)+": " {
			t.Errorf("status after DKIM was turned on again = %q, want ready", got)
		}
		env.ses.withLock(func() { env.ses.rateLimited = true })
		env.rotateKey(nthDomain(1), "k1", false, false)
		advanceTime(time.Hour)
		if got := reportedStatus(nthDomain(1)); !strings.HasPrefix(got, string(api.VendorWaiting)+": vendor rate limit exceeded") {
			t.Errorf("status while rate limited = %q, want waiting with that reason", got)
		}
		env.ses.withLock(func() { env.ses.rateLimited = false })
		advanceTime(time.Hour)
		if got := reportedStatus(nthDomain(1)); got != string(api.VendorReady)+": " {
			t.Errorf("status after the rate limit ended = %q, want ready", got)
		}
	})
}

func TestRejectedAdoptionAffectsOnlyCanary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domains = 5
		env := newTestEnv(t)
		env.bouncePrefix = ""
		env.adoptableDomains = map[string]bool{}
		env.ses.keyRejectionText = "no keys of your own"
		for i := range domains {
			env.addEasyDKIMCustomer(nthDomain(i))
		}
		defer env.startConnector("one", newStateDir(t, "ses"))()
		waited := map[string]bool{}
		env.mu.Lock()
		env.onReport = func(_ string, in api.DomainKeyUsage) {
			if in.VendorStatus != nil && in.VendorStatus.Reason == reasonRecordNotFound {
				waited[in.Domain] = true
			}
		}
		env.mu.Unlock()
		for i := range domains {
			env.rotateKey(nthDomain(i), "k1", false, false)
		}
		advanceTime(30 * time.Hour)
		env.mu.Lock()
		if len(waited) != 1 {
			t.Errorf("domains reported as waiting = %v, want exactly one", waited)
		}
		env.mu.Unlock()
		env.ses.withLock(func() { env.ses.keyRejectionText = "" })
		advanceTime(2 * rejectedCallRetryInterval)
		for i := range domains {
			env.checkSigned(nthDomain(i), "k1")
			env.checkReportedState("one", nthDomain(i), api.VendorReady, "")
		}
	})
}

// A lagging node delivers the stolen key, because it does not know of the emergency rotation.
func TestLaggingNodeCannotRestoreStolenKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		setLag := func(keys int) {
			env.mu.Lock()
			defer env.mu.Unlock()
			env.numKeysNodeLacks = keys
		}
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		setLag(1)
		env.rotateKey(testDomain, "k2", true, false)
		advanceTime(10 * time.Second)
		setLag(0)
		advanceTime(30 * time.Second)
		env.checkSESKey(testDomain, "k2")
		setLag(1)
		advanceTime(time.Hour)
		env.checkSESKey(testDomain, "k2")
		setLag(0)
		advanceTime(time.Hour)
		env.checkSigned(testDomain, "k2")
		env.checkReportedState("one", testDomain, api.VendorReady, "")
	})
}
