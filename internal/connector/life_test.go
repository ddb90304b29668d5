package connector

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// An old key is in use until the last region has found the next one. One region that is away does not hold up the others.
func TestDomainInTwoRegions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce = ""
		defer p.connector("frankfurt", stateDir(t, "frankfurt"))()
		virginia := newSES(t, p.dns)
		virginia.region = "us-east-1"
		p.vendor = virginia.client()
		defer p.connector("virginia", stateDir(t, "virginia"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		virginia.with(func() { virginia.down = true })
		p.rotate(customer, "k2", false, false)
		sleep(time.Hour)
		p.wantSigned(customer, "k2")
		p.wantState("frankfurt", customer, api.VendorReady, "")
		p.wantInUse("frankfurt", customer, "k2")
		p.wantInUse("virginia", customer, "k1") // nobody can give it the next key
		virginia.with(func() { virginia.down = false })
		sleep(time.Hour)
		if got := virginia.send(customer); got != "k2" {
			t.Errorf("the region that was away signs with %q", got)
		}
		p.wantState("virginia", customer, api.VendorReady, "")
		p.wantInUse("virginia", customer, "k2")
	})
}

// While a tenant is suspended, SES loses sight of the key's record, and gives up after five days.
func TestTenantComesBackAfterASuspension(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, days := range map[string]int{"an hour": 0, "three days": 3, "three weeks": 21} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlatform(t)
				p.bounce = ""
				defer p.connector("one", stateDir(t, "ses"))()
				p.rotate(customer, "k1", false, false)
				sleep(time.Hour)
				record := p.dns.txt["k1."+customer+".p-dns.test"]
				p.hear(api.FromDomainKeys{From: customer, NoKey: api.NoKeyReject, Selectors: []api.SigningSelector{}})
				p.dns.mu.Lock()
				delete(p.dns.txt, "k1."+customer+".p-dns.test")
				p.dns.mu.Unlock()
				p.ses.with(func() { p.ses.calls = nil })
				synctest.Wait() // until the connector has heard of it
				p.told = func(_ string, in api.DomainKeyUsage) {
					if in.Vendor.State == api.VendorReady && p.send(customer) == "" {
						t.Error("the domain is ready, and SES does not sign")
					}
				}
				sleep(time.Hour)
				for range days {
					sleep(24 * time.Hour)
					p.wantSigned(customer, "")
					p.wantState("one", customer, api.VendorWaiting, "no key that signs")
				}
				p.ses.with(func() {
					if len(p.ses.calls) > 0 {
						t.Errorf("the connector called SES for a suspended tenant: %v", p.ses.calls)
					}
				})
				p.dns.set(p.dns.txt, "k1."+customer+".p-dns.test", record)
				p.hear(p.item(customer))
				sleep(time.Hour)
				p.wantSigned(customer, "k1")
				p.wantState("one", customer, api.VendorReady, "")
			})
		})
	}
}

// The domain gets new keys when it comes back, also if another tenant has it then. Nobody may sign with the old ones.
func TestDomainLeavesAndComesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce = ""
		dir := stateDir(t, "ses")
		stop := p.connector("one", dir)
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		p.hear(api.FromDomainKeys{From: customer, Selectors: []api.SigningSelector{}})
		p.ses.with(func() { p.ses.calls = nil })
		sleep(72 * time.Hour)
		p.ses.with(func() {
			if len(p.ses.calls) > 0 || p.ses.identities[customer] == nil {
				t.Errorf("the connector did something to a domain that left: %v", p.ses.calls)
			}
		})
		p.wantInUse("one", customer, "k1")
		p.rotate(customer, "k2", true, false)
		sleep(time.Hour)
		p.wantSigned(customer, "k2")
		p.wantInUse("one", customer, "k2")

		stop() // it changes its tenant while the connector is off
		p.rotate(customer, "k3", true, true)
		p.ses.with(func() { p.ses.calls = nil })
		defer p.connector("one", dir)()
		sleep(time.Minute)
		p.wantKey(customer, "k3")
		p.wantState("one", customer, api.VendorWaiting, "")
		sleep(2 * confirmTime)
		p.wantKey(customer, "k3") // SES does not find its record, and the old key does not go back all the same
		p.wantState("one", customer, api.VendorFailed, "HOST_NOT_FOUND")
		p.ses.with(func() {
			if i := slices.IndexFunc(p.ses.calls, func(c string) bool { return strings.HasPrefix(c, "PUT") }); i != 0 {
				t.Errorf("the first call does not replace the old tenant's key: %v", p.ses.calls)
			}
		})
	})
}

// SES signs nothing while it looks for a new key's record. The platform hears that half a minute before, even if authd took no reports at first.
func TestAnnouncementsThatAreLostAreMadeAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		hears := func(reports bool) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.deaf = !reports
		}
		hears(false)
		p.rotate(customer, "k2", false, false)
		sleep(5 * time.Minute)
		p.wantSigned(customer, "k1")
		hears(true)
		for range 600 {
			sleep(time.Second)
			p.mu.Lock()
			states := p.states["one "+customer]
			p.mu.Unlock()
			if last := states[len(states)-1]; p.send(customer) == "" && (strings.HasPrefix(last.state, api.VendorReady) || time.Since(last.at) < noticeTime) {
				t.Fatalf("SES does not sign, and authd heard %q %s ago", last.state, time.Since(last.at))
			}
		}
		p.wantSigned(customer, "k2")
	})
}
