package connector

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// newMailgun is a platform whose customers send through Mailgun in the EU. All have the SPF record that Mailgun wants.
func newMailgun(t *testing.T) (*platform, *mailgunFake) {
	p := newPlatform(t)
	return p, p.changeToMailgun()
}

// changeToMailgun has the connectors that start from now on use Mailgun.
func (p *platform) changeToMailgun() *mailgunFake {
	f := newMailgunFake(p.T, p.dns)
	p.vendor = &mailgun{"https://" + mailgunEU, f.readKey, &http.Client{Transport: f}}
	p.send, p.bounce = f.send, ""
	p.dns.set(p.dns.txt, customer, mailgunSPF)
	return f
}

func (f *mailgunFake) wantNoCall(prefix string) {
	f.Helper()
	f.with(func() {
		if slices.ContainsFunc(f.calls, func(c string) bool { return strings.HasPrefix(c, prefix) }) {
			f.Errorf("the connector called %s: %v", prefix, f.calls)
		}
	})
}

func TestDomainFromNothingToReadyAtMailgun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newMailgun(t)
		delete(p.dns.txt, customer)
		defer p.connector("one", stateDir(t, "mailgun"))()
		p.rotate(customer, "k1", false, true)
		sleep(time.Minute)
		p.wantSigned(customer, "")
		p.wantInUse("one", customer, "k1")
		if d := p.state(customer); d.ready() || !strings.Contains(d.Reason, "with the key k1 yet") {
			t.Errorf("without the key's record: %+v", d)
		}
		p.dns.set(p.dns.cname, "k1._domainkey."+customer, "k1."+customer+".p-dns.test")
		sleep(5 * time.Minute)
		p.wantSigned(customer, "k1")
		if d := p.state(customer); d.ready() || !strings.Contains(d.Reason, "unverified") || !strings.Contains(d.Reason, mailgunSPF) {
			t.Errorf("without the SPF record that Mailgun wants: %+v", d)
		}
		p.dns.set(p.dns.txt, customer, mailgunSPF)
		sleep(time.Hour)
		if d := p.state(customer); !d.ready() || d.Reason != "" {
			t.Errorf("with everything there: %+v", d)
		}
	})
}

// At Mailgun, the old key signs until the next one can. A domain gets more keys here than it can have at once.
func TestRotationsAtMailgunHaveNoGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newMailgun(t)
		defer p.connector("one", stateDir(t, "mailgun"))()
		p.rotate(customer, "k0", false, false)
		sleep(time.Hour)
		f.with(func() {
			f.before = func() {
				if f.domains[mailgunEU+" "+customer].signing() == 0 {
					t.Error("there was a moment without a key that signs")
				}
			}
		})
		for i := range 9 {
			last := fmt.Sprint("k", i+1)
			p.rotate(customer, last, i%4 == 3, false)
			sleep(time.Minute)
			p.wantSigned(customer, last)
			p.wantInUse("one", customer, last)
			if d := p.state(customer); !d.ready() {
				t.Errorf("a minute after rotation %d: %+v", i, d)
			}
		}
	})
}

// Customers with CNAMEs have two selectors, and each gets a new key at every second rotation.
func TestSelectorIsUsedAgainAtMailgun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newMailgun(t)
		defer p.connector("one", stateDir(t, "mailgun"))()
		for _, key := range []string{"k1", "k2", "k1#2"} {
			p.rotate(customer, key, false, false)
			sleep(time.Hour)
		}
		p.wantSigned(customer, "k1")
		f.with(func() {
			if !slices.Contains(f.calls, "DELETE k1") {
				t.Errorf("the older key was not deleted: %v", f.calls)
			}
		})
	})
}

// A connector ended between two calls, so two keys sign, and there is no room for the next one.
func TestTwoActiveKeysAtMailgunMakeRoomForTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newMailgun(t)
		dir := stateDir(t, "mailgun")
		stop := p.connector("one", dir)
		for _, key := range []string{"k1", "k2"} {
			p.rotate(customer, key, false, false)
			sleep(time.Hour)
		}
		stop()
		f.with(func() {
			for _, k := range f.domains[mailgunEU+" "+customer].keys {
				k.active = true
			}
		})
		p.rotate(customer, "k3", false, false)
		defer p.connector("one", dir)()
		sleep(time.Minute)
		p.wantSigned(customer, "k3")
	})
}

func TestNextKeyWithoutRecordAtMailgun(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, stolen := range []bool{false, true} {
		t.Run(fmt.Sprint("stolen ", stolen), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, f := newMailgun(t)
				f.silent = stolen // the documentation does not say which it is
				defer p.connector("one", stateDir(t, "mailgun"))()
				p.rotate(customer, "k1", false, false)
				sleep(time.Hour)
				p.rotate(customer, "k2", stolen, true) // Mailgun does not find its record
				sleep(confirmTime + 2*lastCheck)
				p.wantSigned(customer, "k1")
				if stolen {
					p.wantInUse("one", customer, "k1", "k2")
				}
				p.dns.set(p.dns.cname, "k2._domainkey."+customer, "k2."+customer+".p-dns.test")
				sleep(refusedTime + readyCheck)
				p.wantSigned(customer, "k2")
				p.wantInUse("one", customer, "k2")
				f.with(func() { f.calls = nil })
				sleep(3 * readyCheck)
				p.wantSigned(customer, "k2")
				f.wantNoCall("POST")
				f.wantNoCall("PUT")
			})
		})
	}
}

func TestDomainThatSomebodyElseMadeAtMailgunStaysAsItIs(t *testing.T) {
	for _, region := range []string{mailgunEU, "api.mailgun.net"} {
		t.Run(region, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, f := newMailgun(t)
				f.domains[region+" "+customer] = &mailgunFakeDomain{name: customer, keys: []*mailgunFakeKey{{selector: "smtp", key: parsedKey(t, customer, "smtp"), active: true}}}
				defer p.connector("one", stateDir(t, "mailgun"))()
				p.rotate(customer, "k1", false, false)
				sleep(24 * time.Hour)
				want := "somebody else"
				if region != mailgunEU {
					want = "already taken"
				}
				if d := p.state(customer); d.ready() || !strings.Contains(d.Reason, want) {
					t.Errorf("%+v", d)
				}
				for _, change := range []string{"POST", "PUT", "DELETE"} {
					f.wantNoCall(change)
				}
				p.wantInUse("one", customer)
			})
		})
	}
}

func TestConnectorKilledAtAnyRequestToMailgun(t *testing.T) {
	killedAtAnyCall(t, 44, func(t *testing.T) (*platform, func(func()), *func(), *int) {
		p, f := newMailgun(t)
		return p, f.with, &f.before, &f.lost
	})
}

func TestTwoConnectorsAtMailgunDoNotFight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newMailgun(t)
		defer p.connector("one", stateDir(t, "mailgun"))()
		defer p.connector("two", stateDir(t, "mailgun"))()
		for i := range 6 {
			last := fmt.Sprint("k", i)
			p.rotate(customer, last, i == 3, false)
			sleep(3 * time.Hour)
			p.wantSigned(customer, last)
			p.wantInUse("one", customer, last)
			p.wantInUse("two", customer, last)
		}
		f.with(func() { f.calls = nil })
		sleep(2 * readyCheck)
		for _, change := range []string{"POST", "PUT", "DELETE"} {
			f.wantNoCall(change)
		}
	})
}

// A platform that moves from SES to Mailgun has each domain ready at both for a while.
func TestDomainIsReadyAtTwoVendors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPlatform(t)
		defer p.connector("ses", stateDir(t, "ses"))()
		p.rotate(customer, "k1", false, false)
		sleep(time.Hour)
		f := p.changeToMailgun()
		defer p.connector("mailgun", stateDir(t, "mailgun"))()
		for i := range 3 {
			sleep(time.Hour)
			want := fmt.Sprint("k", i+1)
			if at, to := p.ses.send(customer), f.send(customer); at != want || to != want {
				t.Errorf("SES signs with %q, and Mailgun with %q, want %s", at, to, want)
			}
			p.wantInUse("ses", customer, want)
			p.wantInUse("mailgun", customer, want)
			p.rotate(customer, fmt.Sprint("k", i+2), i == 1, false)
		}
	})
}

func TestMailgunAwayAndQuotas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newMailgun(t)
		f.quota = 1
		defer p.connector("one", stateDir(t, "mailgun"))()
		p.rotate(customer, "k1", false, false)
		for _, status := range []int{http.StatusBadGateway, http.StatusTooManyRequests, http.StatusUnauthorized} {
			f.with(func() { f.status = status })
			sleep(time.Hour)
			p.wantSigned(customer, "")
		}
		f.with(func() { f.status = 0 })
		sleep(10 * time.Minute)
		p.wantSigned(customer, "k1")
		p.rotate("second.example", "k1", false, false)
		sleep(time.Hour)
		if d := p.state("second.example"); d.ready() || !strings.Contains(d.Reason, "limit reached") {
			t.Errorf("one domain more than the account may have: %+v", d)
		}
		p.wantInUse("one", "second.example")
		f.with(func() { f.quota = 2 })
		sleep(2 * refusedCheck)
		p.wantSigned("second.example", "k1")
	})
}

func TestOutputForMailgun(t *testing.T) {
	key := filepath.Join(t.TempDir(), "mailgun.key")
	if err := os.WriteFile(key, []byte("key-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for region, base := range map[string]string{"us": "https://api.mailgun.net", "eu": "https://api.eu.mailgun.net"} {
		v, err := openMailgun(&accountConfig{Region: region, AccountKeyFile: key})
		if err != nil {
			t.Fatal(err)
		}
		m := v.(*mailgun)
		if key, err := m.key(); m.base != base || key != "key-1" || err != nil {
			t.Errorf("%s: %s, %q, %v", region, m.base, key, err)
		}
	}
	for want, o := range map[string]accountConfig{
		"us or eu":         {Region: "eu-central-1", AccountKeyFile: key},
		"bounce_host":      {Region: "eu", AccountKeyFile: key, BounceHost: true},
		"account_key_file": {Region: "eu"},
	} {
		if _, err := openMailgun(&o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want something about %s", o, err, want)
		}
	}
}

// authd-connector check may run as root before the connector's first start. The connector could not open a directory that it made then.
func TestCheckAsksMailgunAndMakesNoDirectory(t *testing.T) {
	status := http.StatusNotFound
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"message": "%s"}`, r.URL.Path)
	}))
	defer server.Close()
	dir := t.TempDir()
	key := filepath.Join(dir, "mailgun.key")
	if err := os.WriteFile(key, []byte("key-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	o := &accountConfig{Name: "one", Vendor: "mailgun", Region: "eu", Dir: filepath.Join(dir, "connector", "mailgun"), AccountKeyFile: key, Endpoint: server.URL + "/"}
	var said strings.Builder
	if err := errors.Join(append(o.tryVendor(t.Context(), &said), o.showVendor(&said, nil))...); err != nil || !strings.Contains(said.String(), "0 of 0 domains") {
		t.Errorf("%v, %q", err, said.String())
	}
	if _, err := os.Stat(filepath.Dir(o.Dir)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the check made a directory: %v", err)
	}
	status = http.StatusUnauthorized
	if err := errors.Join(o.tryVendor(t.Context(), &said)...); err == nil || !strings.Contains(err.Error(), "401 Unauthorized /v4/domains/authd-connector-check.invalid") {
		t.Errorf("with a wrong API key: %v", err)
	}
}
