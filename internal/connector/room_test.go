package connector

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Somebody has thousands of names below one domain. The account at the vendor must have room for other customers.
func TestNamesOfOneDomainDoNotFillTheVendorsAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, dir := newPlatform(t), stateDir(t, "ses")
		p.room = 40
		p.ses.with(func() { p.ses.quota = p.room })
		stop := p.connector("one", dir)
		greedy := func(i int) string { return fmt.Sprintf("n%d.greedy.example", i) }
		for i := range 60 {
			p.rotate(greedy(i), "k1", false, false)
		}
		sleep(2 * time.Hour)
		count := func() (all int) {
			p.ses.with(func() { all = len(p.ses.identities) })
			return all
		}
		if got := count(); got != 20 {
			t.Errorf("SES has %d of these names", got)
		}
		p.wantState("one", greedy(59), "failed", "has so many names below greedy.example")
		stop()
		defer p.connector("one", dir)()
		p.rotate(greedy(60), "k1", false, false)
		for i := range 5 {
			p.rotate(nthDomain(i), "k1", false, false)
		}
		sleep(2 * time.Hour)
		for i := range 5 {
			p.wantKey(nthDomain(i), "k1")
		}
		if got := count(); got != 25 {
			t.Errorf("SES has %d domains after others came", got)
		}
		for name := range p.ses.identities {
			if strings.HasPrefix(name, "n60.") {
				t.Error("after a restart, the connector has forgotten how many names there are")
			}
		}
	})
}
