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

// wantNoKeyGiven fails if the vendor got a key since a moment.
func (p *platform) wantNoKeyGiven(what string) {
	p.Helper()
	p.ses.with(func() {
		if slices.ContainsFunc(p.ses.calls, func(c string) bool { return strings.HasPrefix(c, "P") }) {
			p.Errorf("%s: SES got keys that it has: %v", what, p.ses.calls)
		}
	})
}

// A connector that knows nothing works for an account where everything is right: its disk was lost, or it is a second one. SES would stop
// signing if it got its keys again.
func TestConnectorWithAnEmptyDiskFindsItsDomainsReady(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, silent := range []bool{false, true} { // SES may not say the selector
		for name, next := range map[string]string{"lost disk": "one", "second connector": "two"} {
			t.Run(fmt.Sprint(name, ", silent ", silent), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					const domains = 6
					p := newPlatform(t)
					p.bounce, p.ses.silent = "", silent
					stop := p.connector("one", stateDir(t, "ses"))
					for i := range domains {
						for _, key := range []string{"k1", "k2", "k1#2"}[:i%3+1] { // selectors are used again
							p.rotate(nthDomain(i), key, false, false)
							sleep(10 * time.Minute)
						}
					}
					sleep(time.Hour)
					if next == "one" {
						stop()
					} else {
						defer stop()
					}
					p.ses.with(func() { p.ses.calls = nil })
					p.mu.Lock()
					clear(p.story)
					p.mu.Unlock()
					defer p.connector(next, stateDir(t, "ses"))()
					sleep(time.Minute)
					for i := range domains {
						p.wantState(next, nthDomain(i), api.VendorReady, "")
					}
					sleep(2 * readyCheck)
					p.mu.Lock()
					for at, story := range p.story {
						if !slices.Equal(story, []string{"ready: "}) {
							t.Errorf("authd heard of %s: %q", at, story)
						}
					}
					p.mu.Unlock()
					p.wantNoKeyGiven(name)
				})
			})
		}
	}
}

// While the connector was off, keys changed: some as planned, and some because they were stolen.
func TestConnectorWithAnEmptyDiskWritesWhatDiffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce = ""
		stop := p.connector("one", stateDir(t, "ses"))
		keys := map[string]string{"same.example": "k1", "planned.example": "k2", "stolen.example": "k2", "slot.example": "k1#2"}
		for domain := range keys {
			p.rotate(domain, "k1", false, false)
		}
		sleep(time.Hour)
		stop()
		for domain, key := range keys {
			if key != "k1" {
				p.rotate(domain, key, domain != "planned.example", false)
			}
		}
		p.ses.with(func() { p.ses.calls = nil })
		defer p.connector("one", stateDir(t, "ses"))()
		sleep(25 * time.Second)
		p.wantKey("stolen.example", "k2")
		p.wantKey("slot.example", "k1#2")
		p.wantKey("planned.example", "k1")
		sleep(time.Hour)
		for domain, key := range keys {
			p.wantKey(domain, key)
			p.wantState("one", domain, api.VendorReady, "")
		}
		p.ses.with(func() {
			puts := slices.DeleteFunc(slices.Clone(p.ses.calls), func(c string) bool { return c != "PUT dkim/signing" })
			if len(puts) != 3 {
				t.Errorf("SES got %d keys, want 3: %v", len(puts), p.ses.calls)
			}
		})
	})
}

// A platform moves to another region. SES has none of the domains there.
func TestNewRegionGetsDomainsThatAnotherOneHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domains = 50
		p := newPlatform(t)
		p.bounce = ""
		defer p.connector("frankfurt", stateDir(t, "frankfurt"))()
		for i := range domains {
			p.rotate(nthDomain(i), "k1", false, false)
		}
		sleep(time.Hour)
		virginia := newSES(t, p.dns)
		virginia.region = "us-east-1"
		p.vendor = virginia.client()
		defer p.connector("virginia", stateDir(t, "virginia"))()
		sleep(10 * time.Second)
		p.wantState("virginia", nthDomain(0), api.VendorWaiting, "")
		sleep(10 * time.Minute)
		for i := range domains {
			p.wantState("virginia", nthDomain(i), api.VendorReady, "")
		}
		virginia.with(func() {
			if first := virginia.calls[0]; first != "POST" {
				t.Errorf("the connector looks for a domain that is not in the list: %s", first)
			}
		})
	})
}

// Other programs make most of the calls that SES allows.
func TestBusyAccountHasNoProblem(t *testing.T) {
	a := account{refused: map[vendorCall]refusedCall{}}
	now := time.Now()
	a.noteCall(callAccount, errBusy, now)
	if a.known || a.closed != nil || a.next.Sub(now) > time.Minute {
		t.Errorf("nobody knows yet how the account stands: %+v", a)
	}
	a.noteCall(callAccount, &accountError{api.AccountSandbox, "x"}, now)
	a.noteCall(callAccount, errBusy, now.Add(time.Minute))
	if got := a.worst(now.Add(time.Minute)); got == nil || got.problem != api.AccountSandbox {
		t.Errorf("the sandbox is forgotten: %+v", got)
	}
}

// SES gives up on a domain, and again as soon as it has the key anew. Another key would not help, so somebody has to find out why.
func TestSESThatGivesUpAtOnceNeedsSomebody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce = ""
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		p.wantState("one", customer, api.VendorReady, "")
		p.ses.with(func() { p.ses.givesUp, p.ses.calls = true, nil })
		const hours = 3
		sleep(hours * time.Hour)
		p.wantState("one", customer, api.VendorFailed, "INVALID_VALUE")
		p.ses.with(func() {
			puts := 0
			for _, c := range p.ses.calls {
				if strings.HasPrefix(c, "PUT") {
					puts++
				}
			}
			if puts == 0 || puts > hours {
				t.Errorf("within %d hours, SES got the key %d times again", hours, puts)
			}
			p.ses.givesUp = false
		})
		sleep(2 * time.Hour)
		p.wantState("one", customer, api.VendorReady, "")
	})
}
