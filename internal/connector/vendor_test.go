package connector

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// testDomain is the customer domain that most tests use.
const testDomain = "customer.example"

func TestNewDomainBecomesReadyAtSES(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Minute)
		env.checkSigned(testDomain, "")
		env.checkKeysInUse("one", testDomain, "k1")
		if d := env.firstConnectorDomainState(testDomain); d.isReady() || d.Reason != reasonRecordNotFound {
			t.Errorf("record before SES found the key = %+v, want it to wait for the record", d)
		}
		time.Sleep(5 * time.Minute)
		env.checkSigned(testDomain, "k1")
		if d := env.firstConnectorDomainState(testDomain); !d.isReady() || !strings.Contains(d.Reason, "bounce."+testDomain) {
			t.Errorf("record without an MX for the bounce host = %+v, want ready with a reason that names the host", d)
		}
		env.dns.mu.Lock()
		env.dns.mx["bounce."+testDomain] = []string{"10 feedback-smtp.eu-central-1.amazonses.com"}
		env.dns.mu.Unlock()
		time.Sleep(time.Hour)
		if d := env.firstConnectorDomainState(testDomain); !d.isReady() || d.Reason != "" {
			t.Errorf("record with all DNS records = %+v, want ready with no reason", d)
		}
		env.ses.checkNotThrottled()
	})
}

// The connector rejects an imported key whether or not its token could read it.
func TestVendorNeverGetsAnImportedKey(t *testing.T) {
	for _, limited := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			env := newTestEnv(t)
			env.rotateKey(testDomain, "old", false, false)
			env.importedKey = "old"
			env.tokenLacksImportedKeys = limited
			defer env.startConnector("one", newStateDir(t, "ses"))()
			advanceTime(time.Hour)
			env.checkSigned(testDomain, "")
			env.mu.Lock()
			got := env.latestReportsByConnector["one"][testDomain]
			env.mu.Unlock()
			if want := "authd rotate " + testDomain; !strings.HasPrefix(formatStatus(got), string(api.VendorFailed)) || !strings.Contains(formatStatus(got), want) || len(got.Selectors) > 0 {
				t.Errorf("limited %v: report = %q with keys %v, want failed, %q and no keys", limited, formatStatus(got), got.Selectors, want)
			}

			env.rotateKey(testDomain, "k1", false, false)
			advanceTime(time.Hour)
			env.checkSigned(testDomain, "k1")
			if d := env.firstConnectorDomainState(testDomain); !d.isReady() {
				t.Errorf("limited %v: after the first rotation, the domain is %+v, want ready", limited, d)
			}
		})
	}
}

func TestOldKeyReportedUntilNextIsVerified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Hour)
		env.rotateKey(testDomain, "k2", false, false)
		time.Sleep(time.Minute)
		env.checkKeysInUse("one", testDomain, "k1", "k2")
		time.Sleep(time.Hour)
		env.checkSigned(testDomain, "k2")
		env.checkKeysInUse("one", testDomain, "k2")
	})
}

func TestSESRollsBackUnlessKeyStolen(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, stolen := range []bool{false, true} {
		t.Run(fmt.Sprint("stolen ", stolen), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newTestEnv(t)
				defer env.startConnector("one", newStateDir(t, "ses"))()
				env.rotateKey(testDomain, "k1", false, false)
				time.Sleep(time.Hour)
				env.rotateKey(testDomain, "k2", stolen, true) // SES does not find its record
				time.Sleep(keyVerificationTimeout + 2*maxNotReadyCheckInterval)
				if stolen {
					env.checkSigned(testDomain, "")
					env.checkKeysInUse("one", testDomain, "k1", "k2")
				} else {
					env.checkSigned(testDomain, "k1")
				}
				env.dns.mu.Lock()
				env.dns.cname["k2._domainkey."+testDomain] = "k2." + testDomain + ".p-dns.test"
				env.dns.mu.Unlock()
				time.Sleep(failedKeyCooldown + maxReadyRecheckInterval)
				env.checkSigned(testDomain, "k2")
				env.checkKeysInUse("one", testDomain, "k2")
			})
		})
	}
}

func TestStolenKeysAreReplacedFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, next := range []string{"k2", "k1#2"} {
		t.Run(next, func(t *testing.T) { testStolenKeyReplacedFirst(t, next) })
	}
}

func testStolenKeyReplacedFirst(t *testing.T, next string) {
	synctest.Test(t, func(t *testing.T) {
		const domains = 100
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		name := func(i int) string { return fmt.Sprintf("c%03d.example", i) }
		for i := range domains {
			env.rotateKey(name(i), "k1", false, false)
		}
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(2 * time.Hour)
		for i := range domains {
			env.rotateKey(name(i), "k2", false, false)
		}
		time.Sleep(10 * time.Second)
		env.rotateKey(testDomain, next, true, false)
		time.Sleep(10 * time.Second)
		env.checkSESKey(testDomain, next)
		time.Sleep(2 * time.Hour)
		for i := range domains {
			env.checkSigned(name(i), "k2")
		}
		env.ses.checkNotThrottled()
	})
}

func TestManySubdomainsDoNotDelayOtherDomains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		for i := range 500 {
			env.rotateKey(fmt.Sprintf("a%03d.free.example", i), "k1", false, false)
		}
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Minute)
		env.checkSESKey(testDomain, "k1")
	})
}

// Slots in CNAME mode are reused, so the same selector does not imply the same key.
func TestConnectorWithoutStateDetectsReusedSelector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		stop := env.startConnector("one", newStateDir(t, "ses"))
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Hour)
		stop()
		env.rotateKey(testDomain, "k1#2", true, false)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		time.Sleep(time.Hour)
		env.checkSESKey(testDomain, "k1#2")
		env.checkSigned(testDomain, "k1")
	})
}

func TestStolenKeyNotRestoredAfterSelectorReuse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Hour)
		env.rotateKey(testDomain, "k1#2", true, false)
		time.Sleep(time.Minute)
		env.rotateKey(testDomain, "k2", false, true) // SES has not found k1#2 yet, and never finds k2
		time.Sleep(time.Minute)
		stolen := parsedKey(t, testDomain, "k1")
		env.ses.withLock(func() {
			env.ses.beforeCall = func() {
				if env.ses.identities[testDomain].key.Equal(stolen) {
					t.Error("SES received the stolen key again, want it never restored")
				}
			}
		})
		time.Sleep(keyVerificationTimeout + 2*maxNotReadyCheckInterval)
		env.checkSESKey(testDomain, "k2")
	})
}

func TestForeignSESIdentityIsNotModified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.ses.identities[testDomain] = &sesIdentity{easyDKIM: true}
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(24 * time.Hour)
		if d := env.firstConnectorDomainState(testDomain); d.isReady() || !strings.Contains(d.Reason, "was not added by authd") {
			t.Errorf("record = %+v, want it not ready because authd did not create the domain", d)
		}
		env.ses.withLock(func() {
			if slices.ContainsFunc(env.ses.calls, func(c string) bool { return strings.HasPrefix(c, "PUT") }) || !env.ses.identities[testDomain].easyDKIM {
				t.Errorf("calls to SES = %v, want the foreign identity unchanged", env.ses.calls)
			}
		})
		env.checkKeysInUse("one", testDomain)
	})
}

type transportClient struct{ transport http.RoundTripper }

func (c transportClient) Do(r *http.Request) (*http.Response, error) { return c.transport.RoundTrip(r) }

// Two connectors use the same account, and neither knows about the other.
func TestTwoConnectorsConvergeAtSES(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		defer env.startConnector("two", newStateDir(t, "ses"))()
		for i := range 6 {
			env.rotateKey(testDomain, fmt.Sprint("k", i), i == 3, false)
			time.Sleep(3 * time.Hour)
			env.checkSigned(testDomain, fmt.Sprint("k", i))
			env.checkKeysInUse("one", testDomain, fmt.Sprint("k", i))
			env.checkKeysInUse("two", testDomain, fmt.Sprint("k", i))
		}
		env.ses.mu.Lock()
		before := len(env.ses.calls)
		env.ses.mu.Unlock()
		time.Sleep(2 * maxReadyRecheckInterval)
		env.ses.mu.Lock()
		defer env.ses.mu.Unlock()
		if newCalls := env.ses.calls[before:]; slices.ContainsFunc(newCalls, func(c string) bool { return c == "PUT dkim/signing" }) {
			t.Errorf("calls to SES in a quiet period = %v, want no key installation", newCalls)
		}
	})
}

// A lagging connector installed an older key and then stopped for good. The other connector must
// repair that.
func TestOlderKeyOfAnotherConnectorIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Hour)
		env.rotateKey(testDomain, "k2", false, false)
		time.Sleep(time.Hour)
		env.ses.mu.Lock()
		id := env.ses.identities[testDomain]
		id.selector = "k1"
		id.key = parsedKey(t, testDomain, "k1")
		id.keySetAt = time.Now()
		id.keyRecordFound = false
		env.ses.mu.Unlock()
		time.Sleep(maxReadyRecheckInterval + time.Hour)
		env.checkSigned(testDomain, "k2")
	})
}

// testCrashAtEachCall cuts the connector off just before or just after each of its vendor calls in
// turn, and checks that a new connector recovers from its files. The function start returns a new
// environment, and the hooks that make its fake vendor lose calls.
func testCrashAtEachCall(t *testing.T, numCases int, start func(*testing.T) (env *testEnv, withLock func(func()), beforeCall *func(), loss *lossMode)) {
	for i := range numCases {
		synctest.Test(t, func(t *testing.T) {
			env, withLock, beforeCall, loss := start(t)
			dir, calls := newStateDir(t, "vendor"), 0
			stop := env.startConnector("one", dir)
			withLock(func() {
				*beforeCall = func() {
					calls++
					if calls == i/2+1 {
						*loss = []lossMode{loseAllCalls, loseNextReply}[i%2]
					}
				}
			})
			env.rotateKey(testDomain, "k1", false, false)
			time.Sleep(20 * time.Minute)
			env.rotateKey(testDomain, "k2", i%3 == 0, false)
			time.Sleep(3 * time.Second)
			stop()
			withLock(func() { *beforeCall, *loss = nil, loseNothing })
			defer env.startConnector("one", dir)()
			time.Sleep(3 * time.Hour)
			env.checkSigned(testDomain, "k2")
			env.checkKeysInUse("one", testDomain, "k2")
		})
	}
}

func TestConnectorKilledAtAnyCallToSES(t *testing.T) {
	testCrashAtEachCall(t, 12, func(t *testing.T) (*testEnv, func(func()), *func(), *lossMode) {
		env := newTestEnv(t)
		return env, env.ses.withLock, &env.ses.beforeCall, &env.ses.connectionLossMode
	})
}

func TestSESOutageAndIdentityLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.ses.maxIdentities, env.ses.down = 1, true
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		time.Sleep(time.Hour)
		env.ses.withLock(func() { env.ses.down = false })
		time.Sleep(time.Hour)
		env.checkSigned(testDomain, "k1")
		env.rotateKey("second.example", "k1", false, false)
		time.Sleep(time.Hour)
		if d := env.firstConnectorDomainState("second.example"); d.isReady() || d.State == stateFailed {
			t.Errorf("record of a domain beyond the account's limit = %+v, want it waiting", d)
		}
		env.checkAccountProblems("one", api.AccountUnreachable, "", api.AccountDomainLimitReached)
		env.checkKeysInUse("one", "second.example")
		env.ses.withLock(func() { env.ses.maxIdentities = 2 })
		time.Sleep(10 * time.Minute)
		env.checkSigned("second.example", "k1")
		env.checkAccountProblems("one", api.AccountDomainLimitReached, "")
	})
}

// newStateDir returns a path for a connector's files. It uses shared memory if available, because a
// connector writes its files thousands of times in a few simulated days.
func newStateDir(t testing.TB, name string) string {
	dir, err := os.MkdirTemp("/dev/shm", "authd-test-")
	if err != nil {
		return filepath.Join(t.TempDir(), name)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return filepath.Join(dir, name)
}
