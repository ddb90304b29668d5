package connector

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// An old key stays in use until the last region has found the next one. An unreachable region does
// not delay the others.
func TestRegionsRotateIndependently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.bouncePrefix = ""
		defer env.startConnector("frankfurt", newStateDir(t, "frankfurt"))()
		virginia := newSESFake(t, env.dns)
		virginia.region = "us-east-1"
		env.vendor = virginia.newVendorClient()
		defer env.startConnector("virginia", newStateDir(t, "virginia"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		virginia.withLock(func() { virginia.down = true })
		env.rotateKey(testDomain, "k2", false, false)
		advanceTime(time.Hour)
		env.checkSigned(testDomain, "k2")
		env.checkReportedState("frankfurt", testDomain, api.VendorReady, "")
		env.checkKeysInUse("frankfurt", testDomain, "k2")
		env.checkKeysInUse("virginia", testDomain, "k1") // the new key cannot be delivered there
		virginia.withLock(func() { virginia.down = false })
		advanceTime(time.Hour)
		if got := virginia.signAndVerifyMail(testDomain); got != "k2" {
			t.Errorf("selector in the region that was down = %q, want k2", got)
		}
		env.checkReportedState("virginia", testDomain, api.VendorReady, "")
		env.checkKeysInUse("virginia", testDomain, "k2")
	})
}

// While a tenant is suspended, SES no longer finds the key's record, and it gives up after five
// days.
func TestDomainRecoversAfterTenantSuspension(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, days := range map[string]int{"an hour": 0, "three days": 3, "three weeks": 21} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newTestEnv(t)
				env.bouncePrefix = ""
				defer env.startConnector("one", newStateDir(t, "ses"))()
				env.rotateKey(testDomain, "k1", false, false)
				advanceTime(time.Hour)
				record := env.dns.txt["k1."+testDomain+".p-dns.test"]
				env.sendFeedItem(api.FromDomainKeys{From: testDomain, NoKeyAction: api.NoKeyRejectMail, Selectors: []api.SigningSelector{}})
				env.dns.mu.Lock()
				delete(env.dns.txt, "k1."+testDomain+".p-dns.test")
				env.dns.mu.Unlock()
				env.ses.withLock(func() { env.ses.calls = nil })
				synctest.Wait() // until the connector has processed the change
				env.onReport = func(_ string, in api.DomainKeyUsage) {
					if in.VendorStatus.State == api.VendorReady && env.send(testDomain) == "" {
						t.Error("the domain was reported ready while SES does not sign")
					}
				}
				advanceTime(time.Hour)
				for range days {
					advanceTime(24 * time.Hour)
					env.checkSigned(testDomain, "")
					env.checkReportedState("one", testDomain, api.VendorWaiting, "no active key")
				}
				env.ses.withLock(func() {
					if len(env.ses.calls) > 0 {
						t.Errorf("calls to SES for a suspended tenant = %v, want none", env.ses.calls)
					}
				})
				env.dns.set(env.dns.txt, "k1."+testDomain+".p-dns.test", record)
				env.sendFeedItem(env.feedItem(testDomain))
				advanceTime(time.Hour)
				env.checkSigned(testDomain, "k1")
				env.checkReportedState("one", testDomain, api.VendorReady, "")
			})
		})
	}
}

// A domain that is removed and added again gets new keys, and may belong to another tenant. The old
// keys must never sign again.
func TestReaddedDomainNeverUsesOldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.bouncePrefix = ""
		dir := newStateDir(t, "ses")
		stop := env.startConnector("one", dir)
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		env.sendFeedItem(api.FromDomainKeys{From: testDomain, Selectors: []api.SigningSelector{}})
		env.ses.withLock(func() { env.ses.calls = nil })
		advanceTime(72 * time.Hour)
		env.ses.withLock(func() {
			if len(env.ses.calls) > 0 || env.ses.identities[testDomain] == nil {
				t.Errorf("calls to SES for a removed domain = %v, want none and the identity kept", env.ses.calls)
			}
		})
		env.checkKeysInUse("one", testDomain, "k1")
		env.rotateKey(testDomain, "k2", true, false)
		advanceTime(time.Hour)
		env.checkSigned(testDomain, "k2")
		env.checkKeysInUse("one", testDomain, "k2")

		stop() // the domain changes tenant while the connector is stopped
		env.rotateKey(testDomain, "k3", true, true)
		env.ses.withLock(func() { env.ses.calls = nil })
		defer env.startConnector("one", dir)()
		advanceTime(time.Minute)
		env.checkSESKey(testDomain, "k3")
		env.checkReportedState("one", testDomain, api.VendorWaiting, "")
		advanceTime(2 * keyVerificationTimeout)
		env.checkSESKey(testDomain, "k3") // no rollback, although SES does not find the record
		env.checkReportedState("one", testDomain, api.VendorFailed, "HOST_NOT_FOUND")
		env.ses.withLock(func() {
			if i := slices.IndexFunc(env.ses.calls, func(c string) bool { return strings.HasPrefix(c, "PUT") }); i != 0 {
				t.Errorf("calls to SES = %v, want the first to replace the previous tenant's key", env.ses.calls)
			}
		})
	})
}

// SES does not sign while it looks for a new key's record. The platform must be warned 30 seconds
// in advance, even if authd rejected reports at first.
func TestLostKeySwitchAnnouncementIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		acceptReports := func(accept bool) {
			env.mu.Lock()
			defer env.mu.Unlock()
			env.dropReports = !accept
		}
		acceptReports(false)
		env.rotateKey(testDomain, "k2", false, false)
		advanceTime(5 * time.Minute)
		env.checkSigned(testDomain, "k1")
		acceptReports(true)
		for range 600 {
			advanceTime(time.Second)
			env.mu.Lock()
			states := env.stateHistory["one "+testDomain]
			env.mu.Unlock()
			if last := states[len(states)-1]; env.send(testDomain) == "" && (strings.HasPrefix(last.state, string(api.VendorReady)) || time.Since(last.reportedAt) < keySwitchNoticePeriod) {
				t.Fatalf("SES stopped signing, and the last status was %q, reported %s ago; want a warning one announcement period earlier", last.state, time.Since(last.reportedAt))
			}
		}
		env.checkSigned(testDomain, "k2")
	})
}
