package connector

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// withSESRecords is a customer who has SES's own CNAMEs, and whom the operator lets the connector take over.
func (p *platform) withSESRecords(domain string) {
	const selector = "ses1"
	p.dns.set(p.dns.cname, selector+"._domainkey."+domain, selector+"."+domain+".dkim.amazonses.com")
	p.dns.set(p.dns.txt, selector+"."+domain+".dkim.amazonses.com", "p="+publicOf(parsedKey(p.T, domain, selector)))
	p.ses.with(func() {
		p.ses.identities[domain] = &sesIdentity{easy: true, selector: selector, key: parsedKey(p.T, domain, selector)}
	})
	p.adopt[domain] = true
	p.mu.Lock()
	p.keys[domain] = nil // authd waits for the customer's records
	p.mu.Unlock()
}

// SES signs nothing while it looks for the record of authd's key. So the platform holds back the mail of a domain that is not
// ready. One in ten customers never adds authd's records.
func TestCustomersWithSESRecordsMoveToAuthdsKeys(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes half a minute: make test-all runs it")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains, never = 300, 30
		p := newPlatform(t)
		p.bounce, p.adopt = "", map[string]bool{}
		for i := range domains {
			p.withSESRecords(nthDomain(i))
		}
		defer p.connector("one", stateDir(t, "ses"))()
		sleep(time.Hour)
		waited := p.watchWaits("one")
		unsigned, sent, gap := 0, 0, 0
		for step := range 6 * 60 * 6 {
			minute, whole := step/6, step%6 == 0
			if i := never + minute; whole && minute%2 == 0 && i < domains { // customers act at their own pace
				p.rotate(nthDomain(i), "k1", false, false)
				p.rotate(nthDomain(i+1), "k1", false, false)
			}
			for i := range domains {
				now := whole && i%20 == minute%20
				if acted := never + minute - i; !now && (acted < 0 || acted > 5) {
					continue // who just added the records sends all the time
				}
				ready := p.sends("one", nthDomain(i), true)
				signed := p.send(nthDomain(i)) != ""
				if !signed {
					gap++
				}
				if ready {
					sent++
				}
				if ready && !signed {
					unsigned++
				}
			}
			sleep(10 * time.Second)
		}
		if unsigned > 0 || sent < domains*17 {
			t.Errorf("%d of %d messages were unsigned", unsigned, sent)
		}
		for i := range domains {
			if i < never {
				if got := p.send(nthDomain(i)); got != "ses1" {
					t.Errorf("the key of %s is %q, and the customer did nothing", nthDomain(i), got)
				}
				continue
			}
			p.wantSigned(nthDomain(i), "k1")
			p.wantState("one", nthDomain(i), api.VendorReady, "")
		}
		p.ses.wantPace()
		t.Logf("%d messages sent; %d more would have been unsigned; mail of a domain waited for %s at most", sent, gap, waited())
	})
}

// Nobody knows whether SES finds authd's records behind CNAMEs. If it does not, one customer waits, and the others go on.
func TestOnlyOneCustomerWithSESRecordsIsTriedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce, p.adopt = "", map[string]bool{}
		for i := range 20 {
			p.withSESRecords(nthDomain(i))
		}
		defer p.connector("one", stateDir(t, "ses"))()
		for i := range 20 {
			p.rotate(nthDomain(i), "k1", false, true)
		}
		sleep(confirmTime - time.Hour)
		unsigned := 0
		for i := range 20 {
			if p.send(nthDomain(i)) == "" {
				unsigned++
				p.wantState("one", nthDomain(i), api.VendorWaiting, "HOST_NOT_FOUND")
			} else {
				p.wantState("one", nthDomain(i), api.VendorReady, "")
			}
		}
		if unsigned != 1 {
			t.Errorf("%d customers have no signature, want one", unsigned)
		}
	})
}

func TestDomainsToAdoptAreNames(t *testing.T) {
	for _, bad := range []string{"Customer.example", "customer", "customer.example.\n", ""} {
		o := accountConfig{Vendor: "ses", Dir: "/x", Name: "x", AccountKeyFile: "k", Adopt: []string{"customer.example", bad}}
		if err := o.validate(); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("adopt: %q", bad)) {
			t.Errorf("%q: %v", bad, err)
		}
	}
	if _, err := openMailgun(&accountConfig{Region: "eu", Adopt: []string{"customer.example"}}); err == nil || !strings.Contains(err.Error(), "adopt: ") {
		t.Errorf("at Mailgun: %v", err)
	}
}
