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

// customer is a domain that sends through SES.
const customer = "customer.example"

func TestDomainFromNothingToReadyAtSES(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Minute)
		p.wantSigned(customer, "")
		p.wantInUse("one", customer, "k1")
		if d := p.state(customer); d.ready() || d.Reason != notFound {
			t.Errorf("while SES has not found the record: %+v", d)
		}
		time.Sleep(5 * time.Minute)
		p.wantSigned(customer, "k1")
		if d := p.state(customer); !d.ready() || !strings.Contains(d.Reason, "bounce."+customer) {
			t.Errorf("without an MX for the bounce host: %+v", d)
		}
		p.dns.mu.Lock()
		p.dns.mx["bounce."+customer] = []string{"10 feedback-smtp.eu-central-1.amazonses.com"}
		p.dns.mu.Unlock()
		time.Sleep(time.Hour)
		if d := p.state(customer); !d.ready() || d.Reason != "" {
			t.Errorf("with everything there: %+v", d)
		}
		p.ses.wantPace()
	})
}

// The connector refuses an imported key whether its token could read it or not.
func TestVendorNeverGetsAnImportedKey(t *testing.T) {
	for _, limited := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			p := newPlatform(t)
			p.rotate(customer, "old", false, false)
			p.imported = "old"
			p.limited = limited
			defer p.connector("one", stateDir(t, "ses"))()
			sleep(time.Hour)
			p.wantSigned(customer, "")
			p.mu.Lock()
			got := p.heard["one"][customer]
			p.mu.Unlock()
			if want := "authd rotate " + customer; !strings.HasPrefix(stateOf(got), api.VendorFailed) || !strings.Contains(stateOf(got), want) || len(got.Selectors) > 0 {
				t.Errorf("limited %v: report = %q with keys %v, want failed, %q and no keys", limited, stateOf(got), got.Selectors, want)
			}

			p.rotate(customer, "k1", false, false)
			sleep(time.Hour)
			p.wantSigned(customer, "k1")
			if d := p.state(customer); !d.ready() {
				t.Errorf("limited %v: after the first rotation, the domain is %+v, want ready", limited, d)
			}
		})
	}
}

func TestKeyInUseAtSESIsToldUntilTheNextOneIsFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Hour)
		p.rotate(customer, "k2", false, false)
		time.Sleep(time.Minute)
		p.wantInUse("one", customer, "k1", "k2")
		time.Sleep(time.Hour)
		p.wantSigned(customer, "k2")
		p.wantInUse("one", customer, "k2")
	})
}

func TestOldKeyGoesBackToSESUnlessItWasStolen(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, stolen := range []bool{false, true} {
		t.Run(fmt.Sprint("stolen ", stolen), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlatform(t)
				defer p.connector("one", stateDir(t, "ses"))()
				p.rotate(customer, "k1", false, false)
				time.Sleep(time.Hour)
				p.rotate(customer, "k2", stolen, true) // SES does not find its record
				time.Sleep(confirmTime + 2*lastCheck)
				if stolen {
					p.wantSigned(customer, "")
					p.wantInUse("one", customer, "k1", "k2")
				} else {
					p.wantSigned(customer, "k1")
				}
				p.dns.mu.Lock()
				p.dns.cname["k2._domainkey."+customer] = "k2." + customer + ".p-dns.test"
				p.dns.mu.Unlock()
				time.Sleep(refusedTime + readyCheck)
				p.wantSigned(customer, "k2")
				p.wantInUse("one", customer, "k2")
			})
		})
	}
}

func TestStolenKeysAreReplacedBeforeAllElse(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, next := range []string{"k2", "k1#2"} {
		t.Run(next, func(t *testing.T) { stolenKeyIsReplacedFirst(t, next) })
	}
}

func stolenKeyIsReplacedFirst(t *testing.T, next string) {
	synctest.Test(t, func(t *testing.T) {
		const domains = 100
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		name := func(i int) string { return fmt.Sprintf("c%03d.example", i) }
		for i := range domains {
			p.rotate(name(i), "k1", false, false)
		}
		p.rotate(customer, "k1", false, false)
		time.Sleep(2 * time.Hour)
		for i := range domains {
			p.rotate(name(i), "k2", false, false)
		}
		time.Sleep(10 * time.Second)
		p.rotate(customer, next, true, false)
		time.Sleep(10 * time.Second)
		p.wantKey(customer, next)
		time.Sleep(2 * time.Hour)
		for i := range domains {
			p.wantSigned(name(i), "k2")
		}
		p.ses.wantPace()
	})
}

func TestManyNamesBelowOneDomainDoNotHoldUpOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		for i := range 500 {
			p.rotate(fmt.Sprintf("a%03d.free.example", i), "k1", false, false)
		}
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Minute)
		p.wantKey(customer, "k1")
	})
}

// The slots of customers with CNAMEs are used again, so an equal selector does not mean an equal key.
func TestConnectorWithoutItsFilesInstallsTheKeyAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		stop := p.connector("one", stateDir(t, "ses"))
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Hour)
		stop()
		p.rotate(customer, "k1#2", true, false)
		defer p.connector("one", stateDir(t, "ses"))()
		time.Sleep(time.Hour)
		p.wantKey(customer, "k1#2")
		p.wantSigned(customer, "k1")
	})
}

func TestStolenKeyStaysAwayWhenItsSlotHasAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Hour)
		p.rotate(customer, "k1#2", true, false)
		time.Sleep(time.Minute)
		p.rotate(customer, "k2", false, true) // SES has not found k1#2 yet, and does not find this one
		time.Sleep(time.Minute)
		stolen := parsedKey(t, customer, "k1")
		p.ses.with(func() {
			p.ses.before = func() {
				if p.ses.identities[customer].key.Equal(stolen) {
					t.Error("SES got the stolen key again")
				}
			}
		})
		time.Sleep(confirmTime + 2*lastCheck)
		p.wantKey(customer, "k2")
	})
}

func TestDomainThatSomebodyElseMadeAtSESStaysAsItIs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.ses.identities[customer] = &sesIdentity{easy: true}
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		time.Sleep(24 * time.Hour)
		if d := p.state(customer); d.ready() || !strings.Contains(d.Reason, "somebody else") {
			t.Errorf("%+v", d)
		}
		p.ses.with(func() {
			if slices.ContainsFunc(p.ses.calls, func(c string) bool { return strings.HasPrefix(c, "PUT") }) || !p.ses.identities[customer].easy {
				t.Errorf("the connector changed it: %v", p.ses.calls)
			}
		})
		p.wantInUse("one", customer)
	})
}

type httpClient struct{ to http.RoundTripper }

func (c httpClient) Do(r *http.Request) (*http.Response, error) { return c.to.RoundTrip(r) }

// Two connectors have the same account. Neither knows of the other.
func TestTwoConnectorsDoNotFight(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		defer p.connector("two", stateDir(t, "ses"))()
		for i := range 6 {
			p.rotate(customer, fmt.Sprint("k", i), i == 3, false)
			time.Sleep(3 * time.Hour)
			p.wantSigned(customer, fmt.Sprint("k", i))
			p.wantInUse("one", customer, fmt.Sprint("k", i))
			p.wantInUse("two", customer, fmt.Sprint("k", i))
		}
		p.ses.mu.Lock()
		before := len(p.ses.calls)
		p.ses.mu.Unlock()
		time.Sleep(2 * readyCheck)
		p.ses.mu.Lock()
		defer p.ses.mu.Unlock()
		if more := p.ses.calls[before:]; slices.ContainsFunc(more, func(c string) bool { return c == "PUT dkim/signing" }) {
			t.Errorf("they still change the key while nothing changes: %v", more)
		}
	})
}

// A connector that was behind wrote an older key, and never came back. The other one mends it.
func TestOlderKeyOfAnotherConnectorIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Hour)
		p.rotate(customer, "k2", false, false)
		time.Sleep(time.Hour)
		p.ses.mu.Lock()
		id := p.ses.identities[customer]
		id.selector, id.key, id.since, id.found = "k1", parsedKey(t, customer, "k1"), time.Now(), false
		p.ses.mu.Unlock()
		time.Sleep(readyCheck + time.Hour)
		p.wantSigned(customer, "k2")
	})
}

// killedAtAnyCall ends the connector before or after each of its calls to a vendor, in turn, and another connector goes on with its
// files. start also gives what has the vendor's fake lose calls.
func killedAtAnyCall(t *testing.T, times int, start func(*testing.T) (p *platform, with func(func()), before *func(), lost *int)) {
	for last := range times {
		synctest.Test(t, func(t *testing.T) {
			p, with, before, lost := start(t)
			dir, calls := stateDir(t, "vendor"), 0
			stop := p.connector("one", dir)
			with(func() {
				*before = func() {
					if calls++; calls == last/2+1 {
						*lost = last%2 + 1
					}
				}
			})
			p.rotate(customer, "k1", false, false)
			time.Sleep(20 * time.Minute)
			p.rotate(customer, "k2", last%3 == 0, false)
			time.Sleep(3 * time.Second)
			stop()
			with(func() { *before, *lost = nil, 0 })
			defer p.connector("one", dir)()
			time.Sleep(3 * time.Hour)
			p.wantSigned(customer, "k2")
			p.wantInUse("one", customer, "k2")
		})
	}
}

func TestConnectorKilledAtAnyCallToSES(t *testing.T) {
	killedAtAnyCall(t, 12, func(t *testing.T) (*platform, func(func()), *func(), *int) {
		p := newPlatform(t)
		return p, p.ses.with, &p.ses.before, &p.ses.lost
	})
}

func TestSESAwayAndQuotas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.ses.quota, p.ses.down = 1, true
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		time.Sleep(time.Hour)
		p.ses.with(func() { p.ses.down = false })
		time.Sleep(time.Hour)
		p.wantSigned(customer, "k1")
		p.rotate("second.example", "k1", false, false)
		time.Sleep(time.Hour)
		if d := p.state("second.example"); d.ready() || d.State == stateFailed {
			t.Errorf("one domain more than the account may have: %+v", d)
		}
		p.wantAccount("one", api.AccountUnreachable, "", api.AccountFull)
		p.wantInUse("one", "second.example")
		p.ses.with(func() { p.ses.quota = 2 })
		time.Sleep(10 * time.Minute)
		p.wantSigned("second.example", "k1")
		p.wantAccount("one", api.AccountFull, "")
	})
}

// stateDir is a path for a connector's files. It is in memory if the machine allows that: in simulated days, a connector syncs them thousands of times.
func stateDir(t testing.TB, name string) string {
	dir, err := os.MkdirTemp("/dev/shm", "authd-test-")
	if err != nil {
		return filepath.Join(t.TempDir(), name)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return filepath.Join(dir, name)
}
