package connector

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// An attacker has many names under one registered domain. The vendor account must keep capacity for
// other customers.
func TestOneDomainCannotFillVendorAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, dir := newTestEnv(t), newStateDir(t, "ses")
		env.maxDomains = 40
		env.ses.withLock(func() { env.ses.maxIdentities = env.maxDomains })
		stop := env.startConnector("one", dir)
		greedy := func(i int) string { return fmt.Sprintf("n%d.greedy.example", i) }
		for i := range 60 {
			env.rotateKey(greedy(i), "k1", false, false)
		}
		advanceTime(2 * time.Hour)
		count := func() (n int) {
			env.ses.withLock(func() { n = len(env.ses.identities) })
			return n
		}
		if got := count(); got != 20 {
			t.Errorf("SES has %d of the greedy domain's names, want 20", got)
		}
		env.checkReportedState("one", greedy(59), api.VendorFailed, "has too many subdomains of greedy.example")
		stop()
		defer env.startConnector("one", dir)()
		env.rotateKey(greedy(60), "k1", false, false)
		for i := range 5 {
			env.rotateKey(nthDomain(i), "k1", false, false)
		}
		advanceTime(2 * time.Hour)
		for i := range 5 {
			env.checkSESKey(nthDomain(i), "k1")
		}
		if got := count(); got != 25 {
			t.Errorf("SES has %d identities after other customers were added, want 25", got)
		}
		for name := range env.ses.identities {
			if strings.HasPrefix(name, "n60.") {
				t.Error("a name over the quota was created after a restart, want the quota to persist")
			}
		}
	})
}
