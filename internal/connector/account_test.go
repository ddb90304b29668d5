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

// wantAccount says which problems of the account authd heard of one after the other, since the last call; empty: none.
func (p *platform) wantAccount(connector string, want ...string) {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	got := p.accounts[connector]
	if !slices.Equal(got, want) {
		p.Errorf("authd heard of the account's problems %q, want %q", got, want)
	}
	if len(got) > 0 {
		p.accounts[connector] = got[len(got)-1:]
	}
}

// A problem of the account is none of its domains: the vendor signs on for those that it has, and no customer can do anything.
func TestProblemOfTheAccountIsToldOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const next = "next.example"
	for problem, c := range map[string]struct {
		begins, ends func(f *sesFake)
		works        bool // the connector can do its work all the same
	}{
		api.AccountKeyRejected: {func(f *sesFake) { f.expired = true }, func(f *sesFake) { f.expired = false }, false},
		api.AccountUnreachable: {func(f *sesFake) { f.down = true }, func(f *sesFake) { f.down = false }, false},
		api.AccountSuspended:   {func(f *sesFake) { f.suspended = true }, func(f *sesFake) { f.suspended = false }, true},
		api.AccountSandbox:     {func(f *sesFake) { f.sandbox = true }, func(f *sesFake) { f.sandbox = false }, true},
		api.AccountMissingPermission: {
			func(f *sesFake) {
				f.denied = []string{"CreateEmailIdentity", "PutEmailIdentityDkimSigningAttributes"}
			}, func(f *sesFake) { f.denied = nil }, false,
		},
	} {
		t.Run(problem, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlatform(t)
				p.bounce = ""
				defer p.connector("one", stateDir(t, "ses"))()
				p.rotate(customer, "k1", false, false)
				sleep(time.Hour)
				p.wantAccount("one", "")
				p.wantStory("one", customer, waitsForTurn, waitsForRecord, "ready: ")
				p.ses.with(func() { c.begins(p.ses) })
				sleep(10 * time.Minute)
				p.rotate(next, "k1", false, false)
				sleep(10 * time.Minute)
				p.rotate(customer, "k2", false, false)
				sleep(5 * time.Hour)
				p.wantAccount("one", "", problem)
				if !c.works {
					p.wantState("one", next, api.VendorWaiting, "")
					p.wantStory("one", next, waitsForTurn)
					p.wantState("one", customer, api.VendorReady, "")
					p.wantSigned(customer, "k1")
				}
				p.mu.Lock()
				if story := p.story["one "+customer]; problem != api.AccountMissingPermission && !c.works && len(story) > 0 {
					t.Errorf("authd heard of a domain for which SES signs on: %q", story)
				}
				p.mu.Unlock()
				p.ses.with(func() { c.ends(p.ses) })
				sleep(10 * time.Minute)
				p.wantAccount("one", problem, "")
				for domain, key := range map[string]string{customer: "k2", next: "k1"} {
					p.wantSigned(domain, key)
					p.wantState("one", domain, api.VendorReady, "")
				}
				if len(p.silences) > 0 {
					t.Errorf("the connector was silent for %v", p.silences)
				}
				p.ses.wantPace()
			})
		})
	}
}

func TestRefusedAPIKeyAtMailgunIsAProblemOfTheAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newMailgun(t)
		f.with(func() { f.key = "key-0" }) // before the connector first asks
		defer p.connector("one", stateDir(t, "mailgun"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		p.wantStory("one", customer, waitsForTurn)
		p.wantAccount("one", api.AccountKeyRejected)
		f.with(func() { f.key = "key-1" }) // somebody wrote it into the file
		sleep(time.Minute)
		p.wantSigned(customer, "k1")
		p.wantAccount("one", api.AccountKeyRejected, "")
	})
}

// Each vendor reads its file again for each call.
func TestNewAccessKeyNeedsNoRestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "account.key")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("AKID1 secret")
	amazon, err := amazonKey(file)
	if err != nil {
		t.Fatal(err)
	}
	v, err := openMailgun(&accountConfig{Region: "eu", AccountKeyFile: file})
	if err != nil {
		t.Fatal(err)
	}
	write("AKID2 secret")
	if key, err := amazon.Retrieve(t.Context()); err != nil || key.AccessKeyID != "AKID2" {
		t.Errorf("Amazon gets the key %q: %v", key.AccessKeyID, err)
	}
	if key, err := v.(*mailgun).key(); err != nil || key != "AKID2 secret" {
		t.Errorf("Mailgun gets the key %q: %v", key, err)
	}
	for _, bad := range []func(){func() { write("AKID3") }, func() { _ = os.Remove(file) }} {
		bad()
		v := &ses{client: newSES(t, newRecords()).clientWith(amazon)}
		problem, ok := errors.AsType[*accountError](v.account(context.Background()))
		if !ok || problem.problem != api.AccountKeyRejected || !strings.Contains(problem.text, file) {
			t.Errorf("with a bad file: %v", problem)
		}
	}
}

// SES gives up when a record was away for days. It searches again only if it gets a key.
func TestSESStartsAgainWhenRecordsAreBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce = ""
		defer p.connector("one", stateDir(t, "ses"))()
		for i := range 30 {
			p.rotate(nthDomain(i), "k1", false, false)
		}
		p.rotate(customer, "k1", false, false)
		sleep(3 * time.Hour)
		p.wantStory("one", customer, waitsForTurn, waitsForRecord, "ready: ")
		p.ses.with(func() {
			id := p.ses.identities[customer]
			id.lost = time.Now().Add(-6 * 24 * time.Hour)
		})
		sleep(6 * time.Minute)
		p.wantStory("one", customer, waitsForRecord, "ready: ")
		p.wantSigned(customer, "k1")
	})
}

// Before SES gives up, it sends mail unsigned while a record is away, and its list says nothing of that.
func TestAuthdHearsThatSESMissesARecord(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		p.bounce = ""
		defer p.connector("one", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		alias := p.dns.cname["k1._domainkey."+customer]
		p.dns.set(p.dns.cname, "k1._domainkey."+customer, "nowhere.example")
		for day := range 4 {
			sleep(soonestReady + time.Minute)
			if p.wantSigned(customer, ""); day == 0 {
				p.wantState("one", customer, api.VendorWaiting, "HOST_NOT_FOUND")
			}
			sleep(24 * time.Hour)
		}
		p.dns.set(p.dns.cname, "k1._domainkey."+customer, alias)
		p.hear(p.item(customer)) // authd has found the record again
		sleep(5 * time.Minute)
		p.wantSigned(customer, "k1")
		p.wantState("one", customer, api.VendorReady, "")
	})
}

// Each customer with a domain of their own comes before an import that began earlier.
func TestNewCustomerDoesNotWaitForAnImport(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes half a minute: make test-all runs it")
	}
	synctest.Test(t, func(t *testing.T) {
		const domains = 2000
		p := newPlatform(t)
		p.bounce = ""
		defer p.connector("one", stateDir(t, "ses"))()
		for i := range domains {
			p.rotate(nthDomain(i), "k1", false, false)
		}
		for i := range 3 {
			sleep(7 * time.Minute)
			name := fmt.Sprintf("zz%d.example", i)
			p.rotate(name, "k1", false, false)
			sleep(4 * time.Minute)
			p.wantState("one", name, api.VendorReady, "")
		}
		p.wantQueueEnds("one")
		p.ses.with(func() {
			if most := domains*2 + domains/5; len(p.ses.calls) > most {
				t.Errorf("%d calls for %d domains, want %d at most", len(p.ses.calls), domains, most)
			}
		})
	})
}

// A rotation by hand makes several events, so the feed names the same key again and again.
func TestHalfAMinuteBeforeANewKeyAuthdHearsIt(t *testing.T) {
	for name, stolen := range map[string]bool{"planned": false, "stolen": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlatform(t)
				p.bounce = ""
				defer p.connector("one", stateDir(t, "ses"))()
				p.rotate(customer, "k1", false, false)
				sleep(time.Hour)
				p.rotate(customer, "k2", stolen, false)
				for range 5 {
					sleep(5 * time.Second)
					p.hear(p.item(customer))
				}
				if !stolen {
					p.wantKey(customer, "k1")
					p.wantState("one", customer, api.VendorWaiting, "")
					sleep(15 * time.Second)
				}
				p.wantKey(customer, "k2")
			})
		})
	}
}
