package connector

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/connector/vendortest"
)

// atPostmark is a platform whose customers delegated their domains, and which sends through Postmark. The stand-in for Postmark was written by
// somebody who had not seen the connector.
type atPostmark struct {
	*testing.T
	at *vendortest.Postmark

	mu       sync.Mutex // guards what follows
	dns      map[string]string
	blind    bool  // Postmark finds no record
	refuses  error // what authd says to new records; nil: it publishes them
	strict   bool  // authd must not hear that a domain is ready while Postmark refuses its mail
	heard    map[string]api.VendorStatus
	account  api.VendorAccount
	problems []string
}

func startPostmark(t *testing.T) *atPostmark {
	p := &atPostmark{T: t, dns: map[string]string{}, heard: map[string]api.VendorStatus{}}
	p.open()
	return p
}

// open opens an account without domains.
func (p *atPostmark) open() {
	ask := func(name string) ([]string, error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		value, ok := p.dns[name]
		if _, below, _ := strings.Cut(name, "."); !ok {
			value, ok = p.dns["*."+below]
		}
		if ok && !p.blind {
			return []string{strings.TrimSuffix(value, ".")}, nil
		}
		return nil, nil
	}
	p.at = vendortest.NewPostmark("token", ask, ask)
}

// inProcess calls a handler without a network.
type inProcess struct{ http.Handler }

func (h inProcess) RoundTrip(r *http.Request) (reply *http.Response, err error) {
	defer func() {
		if recover() != nil {
			reply, err = nil, errors.New("EOF")
		}
	}()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

// connector starts one with what another left in a directory. stop ends it.
func (p *atPostmark) connector(dir string, domains ...string) (stop func()) {
	p.Helper()
	logger := slog.New(slog.DiscardHandler)
	disk, err := openVendorDisk(dir, "")
	if err != nil {
		p.Fatal(err)
	}
	disk.disk.SyncWrites = false
	v := &postmark{base: "https://api.postmarkapp.com", token: func() (string, error) { return "token", nil }, client: &http.Client{Transport: inProcess{p.at}}}
	q, err := newVendorQueue(vendorConfig{name: "postmark", format: "postmark", disk: disk, vendor: v, logger: logger, report: p.hears, publish: p.publishes}, postmarkKind)
	if err != nil {
		p.Fatal(err)
	}
	list := api.SigningChanges{First: true, Complete: true}
	for _, d := range domains {
		item := api.FromDomainKeys{From: d, Domain: d, Delegated: !strings.HasPrefix(d, "cname"), Selectors: []api.SigningSelector{{Selector: "k1", Domain: d, Algorithm: "rsa", Checksum: "x"}}}
		p.mu.Lock()
		if at, ok := p.heard[d]; ok {
			item.VendorKeys = []api.VendorKeys{{Name: "postmark", VendorStatus: at}}
		}
		p.mu.Unlock()
		list.Items = append(list.Items, item)
	}
	if err := q.take(p.Context(), list); err != nil {
		p.Fatal(err)
	}
	ctx, cancel := context.WithCancel(p.Context())
	var running sync.WaitGroup
	running.Go(func() { q.run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

func (p *atPostmark) hears(_ context.Context, in api.KeyUsageReport) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range in.Items {
		if _, err := p.at.Send(d.Domain, []byte("From: shop@"+d.Domain+"\r\n\r\n")); p.strict && err != nil && d.Vendor != nil && d.Vendor.State == api.VendorReady {
			p.Errorf("authd heard that %s is ready, and %v", d.Domain, err)
		}
		if d.Vendor == nil {
			delete(p.heard, d.Domain)
		} else {
			p.heard[d.Domain] = *d.Vendor
		}
	}
	if p.account = *in.Account; len(p.problems) == 0 || p.problems[len(p.problems)-1] != p.account.Problem {
		p.problems = append(p.problems, p.account.Problem)
	}
	return nil
}

func (p *atPostmark) publishes(_ context.Context, domain string, in api.VendorRecords, _ ...api.Option) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.refuses != nil {
		return p.refuses
	}
	if strings.HasPrefix(domain, "cname") { // one answer for all selectors: that of the first key
		p.dns["*._domainkey."+domain] = in.Items[0].Value
		return nil
	}
	for _, r := range in.Items {
		if r.Value == "" {
			delete(p.dns, r.Name+"."+domain)
		} else {
			p.dns[r.Name+"."+domain] = r.Value
		}
	}
	return nil
}

// keys are the selectors of a domain in DNS.
func (p *atPostmark) keys(domain string) (list []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name := range p.dns {
		if selector, ok := strings.CutSuffix(name, "._domainkey."+domain); ok {
			list = append(list, selector)
		}
	}
	slices.Sort(list)
	return list
}

func (p *atPostmark) want(domain, state, reason string) {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if got := p.heard[domain]; got.State != state || !strings.Contains(got.Reason, reason) {
		p.Errorf("authd heard of %s: %+v, want %s with %q", domain, got, state, reason)
	}
}

func (p *atPostmark) wantProblems(all ...string) {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.Equal(p.problems, all) {
		p.Errorf("authd heard these problems of the account: %q, want %q", p.problems, all)
	}
}

// sends has Postmark send a message, whose key must be in DNS.
func (p *atPostmark) sends(domain string) {
	p.Helper()
	out, err := p.at.Send(domain, []byte("From: shop@"+domain+"\r\nSubject: hello\r\n\r\nHello\r\n"))
	if err != nil {
		p.Errorf("Postmark refuses mail of %s: %v", domain, err)
		return
	}
	if !slices.ContainsFunc(p.keys(domain), func(selector string) bool { return strings.Contains(string(out), "s="+selector) }) {
		p.Errorf("Postmark signs mail of %s with a key that is not in DNS (%v): %s", domain, p.keys(domain), out)
	}
}

func TestPostmarkGetsItsRecordsAndSigns(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		p := startPostmark(t)
		dir := stateDir(t, "postmark")
		stop := p.connector(dir, customer, "cname.example")
		sleep(10 * time.Minute)
		p.want(customer, api.VendorReady, "")
		p.want("cname.example", api.VendorReady, "")
		p.sends(customer)
		if p.dns["pm-bounces."+customer] != "pm.mtasv.net." {
			t.Errorf("DNS has %v", p.dns)
		}

		// Somebody has Postmark make another key. The old one stays until Postmark does not need it any more.
		p.at.RotateKey(customer)
		p.sends(customer)
		sleep(readyCheck)
		p.sends(customer)
		if n := len(p.keys(customer)); n != 2 {
			t.Errorf("the keys in DNS are %v", p.keys(customer))
		}
		sleep(p.at.RevokedKeyRetention + readyCheck)
		p.sends(customer)
		if n := len(p.keys(customer)); n != 1 {
			t.Errorf("at the end, the keys in DNS are %v", p.keys(customer))
		}

		// With CNAMEs, DNS has one key for all selectors. Postmark never sees the new one, and signs with the old one.
		old := p.dns["*._domainkey.cname.example"]
		p.at.RotateKey("cname.example")
		sleep(p.at.RevokedKeyRetention + readyCheck)
		p.want("cname.example", api.VendorReady, "")
		if _, err := p.at.Send("cname.example", []byte("From: shop@cname.example\r\n\r\n")); err != nil || p.dns["*._domainkey.cname.example"] != old || len(p.dns) != 3 {
			t.Errorf("%v, and DNS has %v", err, p.dns)
		}

		// A connector with an empty disk changes nothing.
		stop()
		before := len(p.at.Calls())
		defer p.connector(stateDir(t, "new"), customer)()
		sleep(2 * readyCheck)
		p.want(customer, api.VendorReady, "")
		for _, c := range p.at.Calls()[before:] {
			if c.Method != http.MethodGet {
				t.Errorf("with an empty disk: %s %s", c.Method, c.Path)
			}
		}
	})
}

// A platform left Postmark, had authd forget it, and deleted its domains there. Now it comes back, and the connector still has its files.
func TestAPlatformComesBackToPostmark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostmark(t)
		dir := stateDir(t, "postmark")
		stop := p.connector(dir, customer)
		sleep(time.Minute)
		p.want(customer, api.VendorReady, "")
		stop()
		clear(p.heard)
		clear(p.dns)
		p.open()
		p.strict = true
		defer p.connector(dir, customer)()
		sleep(10 * time.Minute)
		p.want(customer, api.VendorReady, "")
		p.sends(customer)
	})
}

// Staff deleted a domain at Postmark, because its key was stolen. authd publishes the next key only when caches have forgotten that one.
func TestDomainIsNotReadyWhileItsNextKeyAtPostmarkWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domain = "cname.example"
		p := startPostmark(t)
		dir := stateDir(t, "postmark")
		stop := p.connector(dir, domain)
		sleep(time.Minute)
		p.want(domain, api.VendorReady, "")
		stop()
		p.open()
		clear(p.dns)
		p.refuses = &api.Problem{Status: http.StatusConflict, Code: api.CodeTooEarly, Detail: "the slot is not free yet"}
		defer p.connector(dir, domain)()
		sleep(soonestReady + 65*time.Minute)
		p.want(domain, api.VendorFailed, "the slot is not free yet")
		p.mu.Lock()
		p.refuses = nil
		p.mu.Unlock()
		sleep(refusedCheck)
		p.want(domain, api.VendorReady, "")
	})
}

// A customer leaves Postmark before it has found the key's record. authd forgets the vendor, and removes the key only if it knows of it.
func TestKeysThatPostmarkNeverFoundAreKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostmark(t)
		p.blind = true
		dir := stateDir(t, "postmark")
		stop := p.connector(dir, customer)
		sleep(time.Hour)
		p.want(customer, api.VendorWaiting, "has not found")
		stop()
		defer p.connector(dir)()
		sleep(time.Hour)
		if p.want(customer, api.VendorWaiting, "still in DNS"); len(p.keys(customer)) == 0 {
			t.Error("DNS has no key of Postmark")
		}
	})
}

// Staff added domains at Postmark by hand, with or without a host for bounces.
func TestDomainsThatAreAtPostmarkAlready(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostmark(t)
		p.at.AddDomain("mail.one.example", "")
		p.at.AddDomain("mail.two.example", "bounces.mail.two.example")
		defer p.connector(stateDir(t, "postmark"), "mail.one.example", "mail.two.example")()
		sleep(10 * time.Minute)
		for _, domain := range []string{"mail.one.example", "mail.two.example"} {
			p.want(domain, api.VendorReady, "")
			p.sends(domain)
		}
		for _, c := range p.at.Calls() {
			if c.Method == http.MethodPost || c.Method == http.MethodPut && !strings.HasSuffix(strings.ToLower(c.Path), "verifydkim") {
				t.Errorf("%s %s", c.Method, c.Path)
			}
		}
	})
}

// Whatever is wrong with Postmark, authd hears one problem of the account and none of its customers, domains that are ready stay ready, and all goes
// on by itself afterwards.
func TestPostmarkInTrouble(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, trouble := range map[string]struct {
		vendortest.Faults
		problems []string
	}{
		"slow":            {vendortest.Faults{ReplyDelay: 5 * time.Second}, []string{""}},
		"busy":            {vendortest.Faults{RateLimited: true}, []string{""}},
		"down":            {vendortest.Faults{Down: true}, []string{"", api.AccountUnreachable, ""}},
		"cut off":         {vendortest.Faults{DropRequest: true}, []string{"", api.AccountUnreachable, ""}},
		"without replies": {vendortest.Faults{DropReply: true}, []string{"", api.AccountUnreachable, ""}},
		"closed":          {vendortest.Faults{AccountClosed: true}, []string{"", api.AccountKeyRejected, ""}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startPostmark(t)
				var domains []string
				for i := range 20 {
					domains = append(domains, fmt.Sprintf("mail.customer%d.example", i))
				}
				dir := stateDir(t, "postmark")
				p.connector(dir, domains[:10]...)()
				stop := p.connector(dir, domains[:10]...)
				sleep(10 * time.Minute)
				stop()
				p.problems = p.problems[len(p.problems)-1:]
				p.at.SetFaults(trouble.Faults)
				defer p.connector(dir, domains...)()
				sleep(2 * time.Hour)
				for _, domain := range domains[:10] {
					p.want(domain, api.VendorReady, "")
				}
				p.at.SetFaults(vendortest.Faults{})
				sleep(2 * time.Hour)
				p.wantProblems(trouble.problems...)
				for _, domain := range domains {
					p.want(domain, api.VendorReady, "")
					p.sends(domain)
				}
			})
		})
	}
}

// New keys wait for staff. That is a problem of the account, and it ends by itself when staff allow them.
func TestPostmarksKeysWaitForStaff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostmark(t)
		p.refuses = &api.Problem{Status: http.StatusConflict, Code: api.CodeConfirmCountRequired}
		var domains []string
		for i := range 60 {
			domains = append(domains, fmt.Sprintf("mail.customer%d.example", i))
		}
		defer p.connector(stateDir(t, "postmark"), domains...)()
		sleep(time.Hour)
		p.wantProblems("", api.AccountTooManyKeys)
		if n := len(p.at.Calls()); n > 200 {
			t.Errorf("%d calls to Postmark in an hour in which nothing could be done", n)
		}
		p.mu.Lock()
		p.refuses = nil
		p.mu.Unlock()
		sleep(time.Hour)
		p.wantProblems("", api.AccountTooManyKeys, "")
		for _, domain := range domains {
			p.want(domain, api.VendorReady, "")
		}
	})
}
