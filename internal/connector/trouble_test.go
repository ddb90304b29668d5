package connector

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// readyAtSES has many domains that SES signs for.
func readyAtSES(t *testing.T, domains int) *platform {
	p := newPlatform(t)
	p.bounce = ""
	t.Cleanup(p.connector("one", stateDir(t, "ses")))
	for i := range domains {
		p.rotate(nthDomain(i), "k1", false, false)
	}
	sleep(time.Duration(domains)*3*time.Second + time.Hour)
	if n := p.notReady(domains); n != 0 {
		t.Fatalf("%d domains are not ready at the beginning", n)
	}
	return p
}

// notReady is how many of the first domains authd takes for not ready.
func (p *platform) notReady(domains int) (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range domains {
		if at := p.heard["one"][nthDomain(i)].Vendor; at == nil || at.State != api.VendorReady {
			n++
		}
	}
	return n
}

// SES signs on with the old keys while nobody can call it.
func TestFewDomainsWaitWhileSESDoesNotAnswer(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 100
		p := readyAtSES(t, domains)
		p.ses.with(func() { p.ses.down = true })
		for i := range domains {
			p.rotate(nthDomain(i), "k2", false, false)
		}
		for range 48 {
			sleep(time.Hour)
			if n := p.notReady(domains); n > mostAnnounced {
				t.Fatalf("%d domains are not ready, want %d at most", n, mostAnnounced)
			}
		}
		p.ses.with(func() { p.ses.down = false })
		sleep(time.Hour)
		if n := p.notReady(domains); n != 0 {
			t.Errorf("%d domains are not ready after SES came back", n)
		}
		for i := range domains {
			p.wantSigned(nthDomain(i), "k2")
		}
	})
}

// SES signs on with the old key if it refuses the next one.
func TestDomainStaysReadyIfSESRefusesItsNextKey(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 60
		p := readyAtSES(t, domains)
		p.ses.with(func() { p.ses.refuses = "no more keys today" })
		for i := range domains {
			p.rotate(nthDomain(i), "k2", false, false)
		}
		sleep(5 * time.Minute)
		for range 300 {
			sleep(time.Minute)
			if n := p.notReady(domains); n > 1 {
				t.Fatalf("%d domains are not ready, want one that tries", n)
			}
		}
		for i := range domains {
			p.wantSigned(nthDomain(i), "k1")
			if d := p.state(nthDomain(i)); d.ready() && d.Reason != p.ses.refuses {
				t.Errorf("nobody can read why %s keeps its old key: %+v", nthDomain(i), d)
			}
		}
		p.ses.with(func() { p.ses.refuses = "" })
		sleep(2 * refusedCheck)
		if n := p.notReady(domains); n != 0 {
			t.Errorf("%d domains are not ready after SES took keys again", n)
		}
		for i := range domains {
			p.wantSigned(nthDomain(i), "k2")
		}
	})
}

// Who reads why a domain is not ready learns what is wrong, and not that its record is looked for.
func TestCausesAtSESNameWhatIsWrong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := readyAtSES(t, 1)
		why := func(domain string) string {
			p.mu.Lock()
			defer p.mu.Unlock()
			if at := p.heard["one"][domain].Vendor; at != nil {
				return at.State + ": " + at.Reason
			}
			return ""
		}
		p.ses.with(func() { p.ses.identities[nthDomain(0)].off = true })
		sleep(2 * readyCheck)
		if got := why(nthDomain(0)); !strings.HasPrefix(got, api.VendorFailed+": somebody switched DKIM off") {
			t.Errorf("with DKIM switched off: %q", got)
		}
		p.ses.with(func() { p.ses.identities[nthDomain(0)].off = false })
		sleep(readyCheck)
		if got := why(nthDomain(0)); got != api.VendorReady+": " {
			t.Errorf("after it was switched on again: %q", got)
		}
		p.ses.with(func() { p.ses.busy = true })
		p.rotate(nthDomain(1), "k1", false, false)
		sleep(time.Hour)
		if got := why(nthDomain(1)); !strings.HasPrefix(got, api.VendorWaiting+": the vendor wants fewer calls") {
			t.Errorf("while other programs make all calls: %q", got)
		}
		p.ses.with(func() { p.ses.busy = false })
		sleep(time.Hour)
		if got := why(nthDomain(1)); got != api.VendorReady+": " {
			t.Errorf("afterwards: %q", got)
		}
	})
}

func TestOneCustomerWithSESRecordsFindsThatSESRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domains = 5
		p := newPlatform(t)
		p.bounce, p.adopt, p.ses.refuses = "", map[string]bool{}, "no keys of your own"
		for i := range domains {
			p.withSESRecords(nthDomain(i))
		}
		defer p.connector("one", stateDir(t, "ses"))()
		waited := map[string]bool{}
		p.mu.Lock()
		p.told = func(_ string, in api.DomainKeyUsage) {
			if in.Vendor != nil && in.Vendor.Reason == notFound {
				waited[in.Domain] = true
			}
		}
		p.mu.Unlock()
		for i := range domains {
			p.rotate(nthDomain(i), "k1", false, false)
		}
		sleep(30 * time.Hour)
		p.mu.Lock()
		if len(waited) != 1 {
			t.Errorf("authd heard that %v are not ready, want one", waited)
		}
		p.mu.Unlock()
		p.ses.with(func() { p.ses.refuses = "" })
		sleep(2 * refusedCheck)
		for i := range domains {
			p.wantSigned(nthDomain(i), "k1")
			p.wantState("one", nthDomain(i), api.VendorReady, "")
		}
	})
}

// A node that is behind gives the stolen key, and does not know that it is stolen.
func TestNodeThatIsBehindKeepsNoStolenKeyAtTheVendor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		behind := func(keys int) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.behind = keys
		}
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		behind(1)
		p.rotate(customer, "k2", true, false)
		sleep(10 * time.Second)
		behind(0)
		sleep(30 * time.Second)
		p.wantKey(customer, "k2")
		behind(1)
		sleep(time.Hour)
		p.wantKey(customer, "k2")
		behind(0)
		sleep(time.Hour)
		p.wantSigned(customer, "k2")
		p.wantState("one", customer, api.VendorReady, "")
	})
}
