package connector

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// checkAccountProblems checks the sequence of account problems that a connector has reported,
// starting with the last one of the previous check. An empty string means no problem.
func (env *testEnv) checkAccountProblems(connector string, want ...string) {
	env.Helper()
	env.mu.Lock()
	defer env.mu.Unlock()
	got := env.accountProblems[connector]
	if !slices.Equal(got, want) {
		env.Errorf("reported account problems = %q, want %q", got, want)
	}
	if len(got) > 0 {
		env.accountProblems[connector] = got[len(got)-1:]
	}
}

// An account problem must not be blamed on its domains. The vendor keeps signing for those that it
// has, and customers cannot fix it.
func TestAccountProblemReportedOnceNotPerDomain(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const next = "next.example"
	for problem, tt := range map[string]struct {
		inject, repair func(f *sesFake)
		connectorWorks bool // the problem does not prevent the connector's calls
	}{
		api.AccountAccessKeyRejected: {func(f *sesFake) { f.credentialsExpired = true }, func(f *sesFake) { f.credentialsExpired = false }, false},
		api.AccountUnreachable:       {func(f *sesFake) { f.down = true }, func(f *sesFake) { f.down = false }, false},
		api.AccountSuspended:         {func(f *sesFake) { f.suspended = true }, func(f *sesFake) { f.suspended = false }, true},
		api.AccountSandbox:           {func(f *sesFake) { f.sandbox = true }, func(f *sesFake) { f.sandbox = false }, true},
		api.AccountMissingPermission: {
			func(f *sesFake) {
				f.deniedActions = []string{"CreateEmailIdentity", "PutEmailIdentityDkimSigningAttributes"}
			}, func(f *sesFake) { f.deniedActions = nil }, false,
		},
	} {
		t.Run(problem, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newTestEnv(t)
				env.bouncePrefix = ""
				defer env.startConnector("one", newStateDir(t, "ses"))()
				env.rotateKey(testDomain, "k1", false, false)
				advanceTime(time.Hour)
				env.checkAccountProblems("one", "")
				env.checkStatusTransitions("one", testDomain, statusNotCreated, statusAwaitingRecord, "ready: ")
				env.ses.withLock(func() { tt.inject(env.ses) })
				advanceTime(10 * time.Minute)
				env.rotateKey(next, "k1", false, false)
				advanceTime(10 * time.Minute)
				env.rotateKey(testDomain, "k2", false, false)
				advanceTime(5 * time.Hour)
				env.checkAccountProblems("one", "", problem)
				if !tt.connectorWorks {
					env.checkReportedState("one", next, api.VendorWaiting, "")
					env.checkStatusTransitions("one", next, statusNotCreated)
					env.checkReportedState("one", testDomain, api.VendorReady, "")
					env.checkSigned(testDomain, "k1")
				}
				env.mu.Lock()
				if transitions := env.reportedTransitions["one "+testDomain]; problem != api.AccountMissingPermission && !tt.connectorWorks && len(transitions) > 0 {
					t.Errorf("status changes of a domain that SES still signs for = %q, want none", transitions)
				}
				env.mu.Unlock()
				env.ses.withLock(func() { tt.repair(env.ses) })
				advanceTime(10 * time.Minute)
				env.checkAccountProblems("one", problem, "")
				for domain, key := range map[string]string{testDomain: "k2", next: "k1"} {
					env.checkSigned(domain, key)
					env.checkReportedState("one", domain, api.VendorReady, "")
				}
				if len(env.excessiveReportGaps) > 0 {
					t.Errorf("gaps between reports = %v, want none longer than 3 minutes", env.excessiveReportGaps)
				}
				env.ses.checkNotThrottled()
			})
		})
	}
}

func TestRejectedMailgunAPIKeyIsAccountProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, f := newMailgunEnv(t)
		f.withLock(func() { f.connectorAPIKey = "key-0" }) // before the connector's first call
		defer env.startConnector("one", newStateDir(t, "mailgun"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		env.checkStatusTransitions("one", testDomain, statusNotCreated)
		env.checkAccountProblems("one", api.AccountAccessKeyRejected)
		f.withLock(func() { f.connectorAPIKey = "key-1" }) // an operator corrects the key file
		advanceTime(time.Minute)
		env.checkSigned(testDomain, "k1")
		env.checkAccountProblems("one", api.AccountAccessKeyRejected, "")
	})
}

// The vendor clients reread their credentials for each call.
func TestNewAccessKeyNeedsNoRestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "account.key")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("AKID1 secret")
	credentials, err := awsCredentialsFromFile(file)
	if err != nil {
		t.Fatal(err)
	}
	v, err := openMailgun(&accountConfig{Region: "eu", VendorCredentialsFile: file})
	if err != nil {
		t.Fatal(err)
	}
	write("AKID2 secret")
	if key, err := credentials.Retrieve(t.Context()); err != nil || key.AccessKeyID != "AKID2" {
		t.Errorf("AWS access key ID = %q, %v; want AKID2", key.AccessKeyID, err)
	}
	if key, err := v.(*mailgunClient).apiKey(); err != nil || key != "AKID2 secret" {
		t.Errorf("Mailgun API key = %q, %v; want the new one", key, err)
	}
	for _, damage := range []func(){func() { write("AKID3") }, func() { _ = os.Remove(file) }} {
		damage()
		v := &sesClient{client: newSESFake(t, newFakeDNS()).newSDKClient(credentials)}
		problem, ok := errors.AsType[*accountError](v.checkAccount(context.Background()))
		if !ok || problem.problemCode != api.AccountAccessKeyRejected || !strings.Contains(problem.vendorMessage, file) {
			t.Errorf("checkAccount() with a damaged key file = %v, want a rejected key that names the file", problem)
		}
	}
}

// SES gives up once a record has been missing for days, and searches again only after it receives a
// key.
func TestSESVerificationRestartedAfterRecordReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.bouncePrefix = ""
		defer env.startConnector("one", newStateDir(t, "ses"))()
		for i := range 30 {
			env.rotateKey(nthDomain(i), "k1", false, false)
		}
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(3 * time.Hour)
		env.checkStatusTransitions("one", testDomain, statusNotCreated, statusAwaitingRecord, "ready: ")
		env.ses.withLock(func() {
			id := env.ses.identities[testDomain]
			id.recordLostAt = time.Now().Add(-6 * 24 * time.Hour)
		})
		advanceTime(6 * time.Minute)
		env.checkStatusTransitions("one", testDomain, statusAwaitingRecord, "ready: ")
		env.checkSigned(testDomain, "k1")
	})
}

// Until it gives up, SES sends mail unsigned while a record is missing, and its list of identities
// does not show that.
func TestRecordMissingAtSESIsReported(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		env := newTestEnv(t)
		env.bouncePrefix = ""
		defer env.startConnector("one", newStateDir(t, "ses"))()
		env.rotateKey(testDomain, "k1", false, false)
		advanceTime(time.Hour)
		alias := env.dns.cname["k1._domainkey."+testDomain]
		env.dns.set(env.dns.cname, "k1._domainkey."+testDomain, "nowhere.example")
		for day := range 4 {
			advanceTime(minReadyRecheckInterval + time.Minute)
			env.checkSigned(testDomain, "")
			if day == 0 {
				env.checkReportedState("one", testDomain, api.VendorWaiting, "HOST_NOT_FOUND")
			}
			advanceTime(24 * time.Hour)
		}
		env.dns.set(env.dns.cname, "k1._domainkey."+testDomain, alias)
		env.sendFeedItem(env.feedItem(testDomain)) // authd has found the record again
		advanceTime(5 * time.Minute)
		env.checkSigned(testDomain, "k1")
		env.checkReportedState("one", testDomain, api.VendorReady, "")
	})
}

// A customer who adds a domain is served before a bulk import that began earlier.
func TestNewCustomerServedBeforeBulkImport(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping a 30-second test in short mode; make test-all runs it")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 2000
		env := newTestEnv(t)
		env.bouncePrefix = ""
		defer env.startConnector("one", newStateDir(t, "ses"))()
		for i := range domains {
			env.rotateKey(nthDomain(i), "k1", false, false)
		}
		for i := range 3 {
			advanceTime(7 * time.Minute)
			name := fmt.Sprintf("zz%d.example", i)
			env.rotateKey(name, "k1", false, false)
			advanceTime(4 * time.Minute)
			env.checkReportedState("one", name, api.VendorReady, "")
		}
		env.waitForEmptyBacklog("one")
		env.ses.withLock(func() {
			if limit := domains*2 + domains/5; len(env.ses.calls) > limit {
				t.Errorf("%d calls for %d domains, want %d at most", len(env.ses.calls), domains, limit)
			}
		})
	})
}

// A manual rotation emits several events, so the feed lists the same key repeatedly. That must not
// shorten the announcement period.
func TestPlannedKeySwitchAnnouncedInAdvance(t *testing.T) {
	for name, stolen := range map[string]bool{"planned": false, "stolen": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newTestEnv(t)
				env.bouncePrefix = ""
				defer env.startConnector("one", newStateDir(t, "ses"))()
				env.rotateKey(testDomain, "k1", false, false)
				advanceTime(time.Hour)
				env.rotateKey(testDomain, "k2", stolen, false)
				for range 5 {
					advanceTime(5 * time.Second)
					env.sendFeedItem(env.feedItem(testDomain))
				}
				if !stolen {
					env.checkSESKey(testDomain, "k1")
					env.checkReportedState("one", testDomain, api.VendorWaiting, "")
					advanceTime(15 * time.Second)
				}
				env.checkSESKey(testDomain, "k2")
			})
		})
	}
}
