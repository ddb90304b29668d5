package connector

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// checkStatusTransitions checks the sequence of statuses that were reported for a domain since the
// previous check.
func (env *testEnv) checkStatusTransitions(connector, domain string, want ...string) {
	env.Helper()
	env.mu.Lock()
	defer env.mu.Unlock()
	key := connector + " " + domain
	if got := env.reportedTransitions[key]; !slices.Equal(got, want) {
		env.Errorf("status changes of %s = %q, want %q", domain, got, want)
	}
	delete(env.reportedTransitions, key)
}

const statusAwaitingRecord, statusNotCreated = "waiting: " + reasonRecordNotFound, "waiting: " + reasonNotCreated

// Each status change becomes an event, so the connector must not report needless ones.
func TestReportedStatusTransitions(t *testing.T) {
	for name, rotated := range map[string][]string{"ses": {statusAwaitingRecord, "ready: "}, "mailgun": nil} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newTestEnv(t)
				env.bouncePrefix = ""
				if name == "mailgun" {
					env.switchToMailgun()
				}
				dir := newStateDir(t, name)
				stop := env.startConnector("one", dir)
				env.rotateKey(testDomain, "k1", false, false)
				advanceTime(time.Hour)
				env.checkStatusTransitions("one", testDomain, statusNotCreated, statusAwaitingRecord, "ready: ")
				env.rotateKey(testDomain, "k2", false, false)
				advanceTime(time.Hour)
				env.checkStatusTransitions("one", testDomain, rotated...)
				env.rotateKey(testDomain, "k3", true, false)
				advanceTime(time.Hour)
				env.checkStatusTransitions("one", testDomain, "waiting: the vendor's key must no longer be used, and its replacement is not installed yet", statusAwaitingRecord, "ready: ")
				advanceTime(24 * time.Hour)
				env.checkStatusTransitions("one", testDomain)
				stop()
				defer env.startConnector("one", dir)()
				advanceTime(time.Hour)
				env.checkStatusTransitions("one", testDomain) // a restart causes no status change
			})
		})
	}
}

// An old key at Mailgun keeps signing until Mailgun finds the record of the next one.
func TestDomainStaysReadyDuringARotationAtMailgun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, _ := newMailgunEnv(t)
		defer env.startConnector("one", newStateDir(t, "mailgun"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		env.checkStatusTransitions("one", testDomain, statusNotCreated, statusAwaitingRecord, "ready: ")
		env.rotateKey(testDomain, "k2", false, true) // Mailgun does not find its record
		for range 30 {
			advanceTime(time.Hour)
			env.checkReportedState("one", testDomain, api.VendorReady, "")
			env.checkSigned(testDomain, "k1")
		}
	})
}

func TestDomainsThatCannotSendAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.ses.maxIdentities = 1
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		env.rotateKey("second.example", "k1", false, false)
		advanceTime(10 * time.Hour)
		env.checkStatusTransitions("one", "second.example", statusNotCreated)
		env.checkAccountProblems("one", "", api.AccountDomainLimitReached)
		env.sendFeedItem(api.FromDomainKeys{From: testDomain, NoKeyAction: api.NoKeyRejectMail, Selectors: []api.SigningSelector{}}) // its tenant is suspended
		advanceTime(time.Minute)
		env.checkReportedState("one", testDomain, api.VendorWaiting, "no active key")
		env.checkKeysInUse("one", testDomain, "k1") // SES still has it
		env.sendFeedItem(env.feedItem(testDomain))
		advanceTime(time.Minute)
		env.checkReportedState("one", testDomain, api.VendorReady, "")
	})
}

// authd revokes stolen keys after ten minutes, but SES receives the last replacement much later.
func TestNoDomainWithAStolenKeyIsReady(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 300
		env := newTestEnv(t)
		defer env.startConnector("one", newStateDir(t, "ses"))()
		name := func(i int) string { return fmt.Sprintf("c%04d.example", i) }
		for i := range domains {
			env.rotateKey(name(i), "k1", false, false)
		}
		advanceTime(time.Hour)
		env.mu.Lock()
		env.authdDown = true
		env.mu.Unlock()
		for i := range domains {
			env.checkReportedState("one", name(i), api.VendorReady, "")
			env.rotateKey(name(i), "k2", true, false)
		}
		advanceTime(time.Minute)
		env.mu.Lock()
		env.authdDown = false
		env.mu.Unlock()
		advanceTime(2 * time.Minute)
		for i := range domains {
			env.checkReportedState("one", name(i), api.VendorWaiting, "")
		}
	})
}

func TestReasonTruncatedAtRuneBoundary(t *testing.T) {
	d := &domainEntry{listedInFeed: true}
	d.Reason = strings.Repeat("a", 299) + "é"
	if got := d.usageReport().VendorStatus.Reason; len(got) != 299 {
		t.Errorf("truncated reason has %d bytes, want 299: %q", len(got), got)
	}
}
