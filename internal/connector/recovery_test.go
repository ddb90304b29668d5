package connector

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// checkNoKeyDelivered fails the test if the recorded calls to SES include a write.
func (env *testEnv) checkNoKeyDelivered(label string) {
	env.Helper()
	env.ses.withLock(func() {
		if slices.ContainsFunc(env.ses.calls, func(c string) bool { return strings.HasPrefix(c, "P") }) {
			env.Errorf("%s: calls to SES = %v, want no POST or PUT", label, env.ses.calls)
		}
	})
}

// A connector without state starts on an account that is up to date, because it lost its files or
// is a second connector. SES would stop signing if it received its keys again.
func TestConnectorWithoutStateRedeliversNoKeys(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, hidesSelector := range []bool{false, true} {
		// SES may omit the selector from its replies.
		for name, nextConnector := range map[string]string{"lost disk": "one", "second connector": "two"} {
			t.Run(fmt.Sprint(name, ", hidden selector ", hidesSelector), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					const domains = 6
					env := newTestEnv(t)
					env.bouncePrefix = ""
					env.ses.hidesSelector = hidesSelector
					stop := env.startConnector("one", newStateDir(t, "ses"))
					for i := range domains {
						for _, key := range []string{"k1", "k2", "k1#2"}[:i%3+1] {
							// The last key reuses a selector.
							env.rotateKey(nthDomain(i), key, false, false)
							advanceTime(10 * time.Minute)
						}
					}
					advanceTime(time.Hour)
					if nextConnector == "one" {
						stop()
					} else {
						defer stop()
					}
					env.ses.withLock(func() { env.ses.calls = nil })
					env.mu.Lock()
					clear(env.reportedTransitions)
					env.mu.Unlock()
					defer env.startConnector(nextConnector, newStateDir(t, "ses"))()
					advanceTime(time.Minute)
					for i := range domains {
						env.checkReportedState(nextConnector, nthDomain(i), api.VendorReady, "")
					}
					advanceTime(2 * maxReadyRecheckInterval)
					env.mu.Lock()
					for key, transitions := range env.reportedTransitions {
						if !slices.Equal(transitions, []string{"ready: "}) {
							t.Errorf("status changes of %s = %q, want only ready", key, transitions)
						}
					}
					env.mu.Unlock()
					env.checkNoKeyDelivered(name)
				})
			})
		}
	}
}

// Keys changed while the connector was stopped, some by planned rotation and some in an emergency.
func TestConnectorWithoutStateInstallsOnlyChangedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.bouncePrefix = ""
		stop := env.startConnector("one", newStateDir(t, "ses"))
		keys := map[string]string{"same.example": "k1", "planned.example": "k2", "stolen.example": "k2", "slot.example": "k1#2"}
		for domain := range keys {
			env.rotateKey(domain, "k1", false, false)
		}
		advanceTime(time.Hour)
		stop()
		for domain, key := range keys {
			if key != "k1" {
				env.rotateKey(domain, key, domain != "planned.example", false)
			}
		}
		env.ses.withLock(func() { env.ses.calls = nil })
		defer env.startConnector("one", newStateDir(t, "ses"))()
		advanceTime(25 * time.Second)
		env.checkSESKey("stolen.example", "k2")
		env.checkSESKey("slot.example", "k1#2")
		env.checkSESKey("planned.example", "k1")
		advanceTime(time.Hour)
		for domain, key := range keys {
			env.checkSESKey(domain, key)
			env.checkReportedState("one", domain, api.VendorReady, "")
		}
		env.ses.withLock(func() {
			puts := slices.DeleteFunc(slices.Clone(env.ses.calls), func(c string) bool { return c != "PUT dkim/signing" })
			if len(puts) != 3 {
				t.Errorf("SES got %d keys, want 3: %v", len(puts), env.ses.calls)
			}
		})
	})
}

// A platform moves to another region, in which SES has none of its domains.
func TestNewRegionCreatesDomainsWithoutReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domains = 50
		env := newTestEnv(t)
		env.bouncePrefix = ""
		defer env.startConnector("frankfurt", newStateDir(t, "frankfurt"))()
		for i := range domains {
			env.rotateKey(nthDomain(i), "k1", false, false)
		}
		advanceTime(time.Hour)
		virginia := newSESFake(t, env.dns)
		virginia.region = "us-east-1"
		env.vendor = virginia.newVendorClient()
		defer env.startConnector("virginia", newStateDir(t, "virginia"))()
		advanceTime(10 * time.Second)
		env.checkReportedState("virginia", nthDomain(0), api.VendorWaiting, "")
		advanceTime(10 * time.Minute)
		for i := range domains {
			env.checkReportedState("virginia", nthDomain(i), api.VendorReady, "")
		}
		virginia.withLock(func() {
			if first := virginia.calls[0]; first != "POST" {
				t.Errorf("first call in the new region = %s, want POST without reading first", first)
			}
		})
	})
}

// Other programs use most of the calls that SES allows. That is not a problem of the account.
func TestRateLimitLeavesAccountStatusUnchanged(t *testing.T) {
	a := accountHealth{blockedCalls: map[vendorCallKind]blockedCall{}}
	now := time.Now()
	a.recordCall(callCheckAccount, errRateLimited, now)
	if a.statusKnown || a.outage != nil || a.nextProbeAt.Sub(now) > time.Minute {
		t.Errorf("health after a throttled probe = %+v, want an unknown status, no outage and an early retry", a)
	}
	a.recordCall(callCheckAccount, &accountError{api.AccountSandbox, "x"}, now)
	a.recordCall(callCheckAccount, errRateLimited, now.Add(time.Minute))
	if got := a.worstProblem(now.Add(time.Minute)); got == nil || got.problemCode != api.AccountSandbox {
		t.Errorf("worstProblem() after a throttled probe = %+v, want the sandbox problem", got)
	}
}

// SES gives up on a domain, and does so again as soon as it gets the key again. Another key would
// not help, so a person must investigate.
func TestRepeatedSESFailureMarksDomainFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.bouncePrefix = ""
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		env.checkReportedState("one", testDomain, api.VendorReady, "")
		env.ses.withLock(func() { env.ses.failsVerificationAtOnce, env.ses.calls = true, nil })
		const hours = 3
		advanceTime(hours * time.Hour)
		env.checkReportedState("one", testDomain, api.VendorFailed, "INVALID_VALUE")
		env.ses.withLock(func() {
			puts := 0
			for _, c := range env.ses.calls {
				if strings.HasPrefix(c, "PUT") {
					puts++
				}
			}
			if puts == 0 || puts > hours {
				t.Errorf("within %d hours, the key was redelivered %d times, want at least once and at most once per hour", hours, puts)
			}
			env.ses.failsVerificationAtOnce = false
		})
		advanceTime(2 * time.Hour)
		env.checkReportedState("one", testDomain, api.VendorReady, "")
	})
}

func TestReconcilerRemovesTempFiles(t *testing.T) {
	dir := t.TempDir()
	leftover := filepath.Join(dir, keyclient.TempPrefix+"killed")
	if err := os.WriteFile(leftover, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := newReconciler(reconcilerConfig{store: &domainStore{dir: keyclient.PrivateDir(dir)}}, sesSpec); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(leftover); !os.IsNotExist(err) {
		t.Errorf("Stat(temporary file) = %v, want it not to exist", err)
	}
}
