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

// wantStory says what authd heard of a domain one after the other, since the last call.
func (p *platform) wantStory(connector, domain string, want ...string) {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	at := connector + " " + domain
	if got := p.story[at]; !slices.Equal(got, want) {
		p.Errorf("authd heard of %s: %q, want %q", domain, got, want)
	}
	delete(p.story, at)
}

const waitsForRecord, waitsForTurn = "waiting: " + notFound, "waiting: " + notThere

// Each change is an event, so there are no more than somebody wants to read.
func TestAuthdHearsHowADomainStands(t *testing.T) {
	for name, rotated := range map[string][]string{"ses": {waitsForRecord, "ready: "}, "mailgun": nil} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlatform(t)
				p.bounce = ""
				if name == "mailgun" {
					p.changeToMailgun()
				}
				dir := stateDir(t, name)
				stop := p.connector("one", dir)
				p.rotate(customer, "k1", false, false)
				sleep(time.Hour)
				p.wantStory("one", customer, waitsForTurn, waitsForRecord, "ready: ")
				p.rotate(customer, "k2", false, false)
				sleep(time.Hour)
				p.wantStory("one", customer, rotated...)
				p.rotate(customer, "k3", true, false)
				sleep(time.Hour)
				p.wantStory("one", customer, "waiting: the vendor has a key that must not sign any more, and the next one is not there yet", waitsForRecord, "ready: ")
				sleep(24 * time.Hour)
				p.wantStory("one", customer)
				stop()
				defer p.connector("one", dir)()
				sleep(time.Hour)
				p.wantStory("one", customer) // another connector goes on with its files
			})
		})
	}
}

// An old key at Mailgun signs as long as Mailgun does not find the record of the next one.
func TestDomainStaysReadyDuringARotationAtMailgun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newMailgun(t)
		defer p.connector("one", stateDir(t, "mailgun"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		p.wantStory("one", customer, waitsForTurn, waitsForRecord, "ready: ")
		p.rotate(customer, "k2", false, true) // Mailgun does not find its record
		for range 30 {
			sleep(time.Hour)
			p.wantState("one", customer, api.VendorReady, "")
			p.wantSigned(customer, "k1")
		}
	})
}

func TestAuthdHearsWhichDomainsCannotSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.ses.quota = 1
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		p.rotate("second.example", "k1", false, false)
		sleep(10 * time.Hour)
		p.wantStory("one", "second.example", waitsForTurn)
		p.wantAccount("one", "", api.AccountFull)
		p.hear(api.FromDomainKeys{From: customer, NoKey: api.NoKeyReject, Selectors: []api.SigningSelector{}}) // its tenant is suspended
		sleep(time.Minute)
		p.wantState("one", customer, api.VendorWaiting, "no key that signs")
		p.wantInUse("one", customer, "k1") // SES still has it
		p.hear(p.item(customer))
		sleep(time.Minute)
		p.wantState("one", customer, api.VendorReady, "")
	})
}

// authd revokes stolen keys after ten minutes, and SES has the last new key much later.
func TestNoDomainWithAStolenKeyIsReady(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 300
		p := newPlatform(t)
		defer p.connector("one", stateDir(t, "ses"))()
		name := func(i int) string { return fmt.Sprintf("c%04d.example", i) }
		for i := range domains {
			p.rotate(name(i), "k1", false, false)
		}
		sleep(time.Hour)
		p.mu.Lock()
		p.down = true
		p.mu.Unlock()
		for i := range domains {
			p.wantState("one", name(i), api.VendorReady, "")
			p.rotate(name(i), "k2", true, false)
		}
		sleep(time.Minute)
		p.mu.Lock()
		p.down = false
		p.mu.Unlock()
		sleep(2 * time.Minute)
		for i := range domains {
			p.wantState("one", name(i), api.VendorWaiting, "")
		}
	})
}

func TestReasonsFitIntoAReport(t *testing.T) {
	d := &queued{listed: true}
	d.Reason = strings.Repeat("a", 299) + "é"
	if got := d.report().Vendor.Reason; len(got) != 299 {
		t.Errorf("%d bytes: %q", len(got), got)
	}
}
