package connector

import (
	"fmt"
	"os"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// manyDomains is how many domains these tests have. The figures in docs/vendors.md are those of
// AUTHD_VENDOR_DOMAINS=10000.
func manyDomains(t *testing.T) int {
	if text := os.Getenv("AUTHD_VENDOR_DOMAINS"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	if testing.Short() {
		return 100
	}
	return 600
}

func nthDomain(i int) string { return fmt.Sprintf("c%05d.example", i) }

// All keys change at once, and SES takes one call a second. With AUTHD_VENDOR_REAL_TIME, a real clock runs: simulated time could
// hide a race, or a pace that only seems right.
func TestManyNewKeysAtSES(t *testing.T) {
	bubble, pause := synctest.Test, time.Hour
	if os.Getenv("AUTHD_VENDOR_REAL_TIME") != "" {
		bubble, pause = func(t *testing.T, f func(*testing.T)) { f(t) }, 0
	}
	for name, stolen := range map[string]bool{"planned": false, "stolen": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) { manyNewKeysAtSES(t, pause, stolen) })
		})
	}
}

// manyNewKeysAtSES waits for a pause after the domains have their first keys.
func manyNewKeysAtSES(t *testing.T, pause time.Duration, stolen bool) {
	domains := manyDomains(t)
	p := newPlatform(t)
	p.bounce, p.ses.takes = "", 100*time.Millisecond
	defer p.connector("one", stateDir(t, "ses"))()
	for i := range domains {
		p.rotate(nthDomain(i), "k1", false, false)
	}
	sleep(time.Minute) // until authd has heard of the queue
	p.wantQueueEnds("one")
	sleep(pause)
	p.ses.with(func() { p.ses.calls = nil })
	waited := p.watchWaits("one")
	began := time.Now()
	for i := range domains {
		p.rotate(nthDomain(i), "k2", stolen, false)
	}
	sleep(time.Minute)
	announced := p.wantQueueEnds("one").Sub(began)
	took := time.Since(began)
	tenth := took / 10
	if !stolen {
		tenth += busyCheck // the last domain also has to wait for its check
	}
	tenth = max(tenth, time.Minute) // wantQueueEnds checks once a minute
	if (took - announced).Abs() > tenth {
		t.Errorf("the end was announced after %s, and came after %s", announced, took)
	}
	for i := range domains {
		p.wantKey(nthDomain(i), "k2")
		p.wantInUse("one", nthDomain(i), "k2")
	}
	p.ses.with(func() {
		if most := domains*2 + 150; len(p.ses.calls) > most {
			t.Errorf("%d calls for %d domains, want %d at most", len(p.ses.calls), domains, most)
		}
		t.Logf("%d domains: %d calls in %s; the longest wait was %s", domains, len(p.ses.calls), took, waited())
	})
	p.ses.wantPace()
}

// wantQueueEnds waits until the connector says that nothing is to be done, and gives the end that it announced at the beginning.
func (p *platform) wantQueueEnds(connector string) (announced time.Time) {
	p.Helper()
	const most = 24 * time.Hour
	for began := time.Now(); time.Since(began) < most; sleep(time.Minute) {
		p.mu.Lock()
		now := p.queue[connector]
		p.mu.Unlock()
		if announced.IsZero() {
			announced = now.DoneAt
		}
		if now.Domains == 0 {
			return announced
		}
	}
	p.Fatalf("the queue has no end: %+v", p.queue[connector])
	return announced
}

// watchWaits says how long a domain was not ready at most, as authd heard it.
func (p *platform) watchWaits(connector string) func() time.Duration {
	since, longest := map[string]time.Time{}, time.Duration(0)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.told = func(from string, in api.DomainKeyUsage) {
		if from != connector || in.Vendor == nil {
			return
		}
		if began, waits := since[in.Domain]; in.Vendor.State == api.VendorReady && waits {
			longest = max(longest, time.Since(began))
			delete(since, in.Domain)
		} else if in.Vendor.State != api.VendorReady && !waits {
			since[in.Domain] = time.Now()
		}
	}
	return func() time.Duration {
		p.mu.Lock()
		defer p.mu.Unlock()
		return longest
	}
}
