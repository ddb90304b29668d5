package connector

import (
	"context"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sesv2"

	"authd/api"
)

// sleep lets time go by in a synctest bubble, and waits until everybody has done what was due. Without that, a test would sometimes look
// while a connector is in the middle of a change.
func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// platform is authd and its DNS, as a connector sees them. Customers have CNAMEs.
type platform struct {
	*testing.T
	dns      *records
	ses      *sesFake
	vendor   vendor
	send     func(domain string) (selector string) // at the vendor
	bounce   string                                // of all customers, without their domain
	adopt    map[string]bool                       // what the operator lets the connector take over
	room     int                                   // for domains at the vendor; 0: as much as usual
	imported string                                // the key that was imported, if any
	limited  bool                                  // the token may not use imported keys

	mu         sync.Mutex
	keys       map[string][]string // the present one last; "k1#2" is the second key with the selector k1
	gone       map[string]bool     // keys that an emergency ended, with their domain
	down       bool
	deaf       bool                                     // it takes no reports
	behind     int                                      // how many new keys of a domain the node that gives keys does not have yet
	heard      map[string]map[string]api.DomainKeyUsage // by connector and domain
	queue      map[string]api.VendorQueue               // by connector
	states     map[string][]heardState                  // by connector and domain
	story      map[string][]string                      // each state and reason that authd heard, by connector and domain
	connectors []*vendorQueue
	told       func(connector string, in api.DomainKeyUsage) // called for each domain in a report, unless nil
	accounts   map[string][]string                           // the problems of the account that authd heard of one after the other, by connector; empty: none
	reported   map[string]time.Time                          // the last report, by connector
	silences   map[string]time.Duration                      // the longest time without a report, if it is too long
}

func newPlatform(t *testing.T) *platform {
	dns := newRecords()
	fake := newSES(t, dns)
	client := fake.client()
	return &platform{
		T: t, dns: dns, ses: fake, vendor: client, send: fake.send, bounce: "bounce.",
		keys: map[string][]string{}, gone: map[string]bool{}, heard: map[string]map[string]api.DomainKeyUsage{}, queue: map[string]api.VendorQueue{}, story: map[string][]string{}, states: map[string][]heardState{},
		accounts: map[string][]string{}, reported: map[string]time.Time{}, silences: map[string]time.Duration{},
	}
}

// client is a connector's way to the account.
func (f *sesFake) client() vendor {
	return &ses{client: f.clientWith(aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: "AKID", SecretAccessKey: "secret"}, nil
	}))}
}

func (f *sesFake) clientWith(key aws.CredentialsProvider) *sesv2.Client {
	return sesv2.New(sesv2.Options{Region: f.region, HTTPClient: httpClient{f}, Retryer: aws.NopRetryer{}, Credentials: key})
}

// rotate has a domain sign with another key, and tells the connectors. missing: its record is not there for SES.
func (p *platform) rotate(domain, key string, emergency, missing bool) {
	selector, _, _ := strings.Cut(key, "#")
	p.mu.Lock()
	owned := selector + "." + domain + ".p-dns.test"
	p.dns.mu.Lock()
	if !missing {
		p.dns.cname[selector+"._domainkey."+domain] = owned
	}
	p.dns.txt[owned] = "v=DKIM1; k=rsa; p=" + publicOf(parsedKey(p.T, domain, key))
	if had := p.keys[domain]; emergency && len(had) > 0 {
		p.gone[had[len(had)-1]+" "+domain] = true
	}
	p.dns.mu.Unlock()
	p.keys[domain] = append(p.keys[domain], key)
	p.mu.Unlock()
	p.hear(p.item(domain))
}

// hear has all connectors hear something from the feed.
func (p *platform) hear(item api.FromDomainKeys) {
	p.mu.Lock()
	connectors := slices.Clone(p.connectors)
	p.mu.Unlock()
	for _, a := range connectors {
		if err := a.take(p.Context(), api.SigningChanges{Items: []api.FromDomainKeys{item}, Complete: true}); err != nil {
			p.Error(err)
		}
	}
}

// hearsAfter is how long it takes until the platform has heard from authd how a domain stands.
const hearsAfter = 20 * time.Second

// heardState is how a domain stands at a vendor, and when authd heard it.
type heardState struct {
	state string
	at    time.Time
}

// sends says whether the platform sends a domain's mail through a vendor, by what it has heard. If authd has said nothing yet, it
// does what it did before.
func (p *platform) sends(connector, domain string, before bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	state := ""
	for _, heard := range p.states[connector+" "+domain] {
		if time.Since(heard.at) >= hearsAfter {
			state = heard.state
		}
	}
	return state == "" && before || strings.HasPrefix(state, api.VendorReady)
}

func stateOf(in api.DomainKeyUsage) string {
	if in.Vendor == nil {
		return ""
	}
	return in.Vendor.State + ": " + in.Vendor.Reason
}

func (p *platform) replaced(domain string, all []string) (list []string) {
	for _, s := range all[:len(all)-1] {
		if !p.gone[s+" "+domain] {
			list = append(list, p.sum(domain, s))
		}
	}
	return list
}

func (p *platform) sum(domain, key string) string {
	return api.KeyChecksum(publicOf(parsedKey(p.T, domain, key)))
}

func (p *platform) item(domain string) api.FromDomainKeys {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := p.keys[domain]
	if len(all) == 0 {
		return api.FromDomainKeys{From: domain, NoKey: api.NoKeyDelay, Selectors: []api.SigningSelector{}}
	}
	key := all[len(all)-1]
	selector, _, _ := strings.Cut(key, "#")
	if key == p.imported && p.limited {
		return api.FromDomainKeys{From: domain, Domain: domain, Imported: true, NoKey: api.NoKeyDelay}
	}
	labels := strings.Split(domain, ".")
	return api.FromDomainKeys{
		Imported: key == p.imported,
		From:     domain, RegisteredDomain: strings.Join(labels[len(labels)-2:], "."), Domain: domain, Replaced: p.replaced(domain, all), VendorKeys: p.atVendors(domain, all),
		Selectors: []api.SigningSelector{{Selector: selector, Domain: domain, Algorithm: "rsa", Checksum: p.sum(domain, key)}},
	}
}

// atVendors is what the nodes know of a domain from all connectors.
func (p *platform) atVendors(domain string, all []string) (list []api.VendorKeys) {
	for _, connector := range slices.Sorted(maps.Keys(p.heard)) {
		said, ok := p.heard[connector][domain]
		if !ok || said.Vendor == nil {
			continue
		}
		at := api.VendorKeys{Name: connector, VendorStatus: *said.Vendor}
		for _, key := range all {
			selector, _, _ := strings.Cut(key, "#")
			if sum := p.sum(domain, key); slices.Contains(said.Checksums, sum) {
				if p.gone[key+" "+domain] { // its record has an empty p=
					sum = api.KeyChecksum("")
				}
				at.Keys = append(at.Keys, api.SigningSelector{Selector: selector, Domain: domain, Algorithm: "rsa", Checksum: sum})
			}
		}
		list = append(list, at)
	}
	return list
}

func (p *platform) signing(_ context.Context, from string) (s api.SigningDocument, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.down {
		return s, errDown
	}
	all := p.keys[from]
	if len(all) == 0 {
		return s, nil
	}
	all = all[:len(all)-p.behind]
	key := all[len(all)-1]
	selector, _, _ := strings.Cut(key, "#")
	s.Selectors = []api.SigningKey{{
		Selector: selector, Domain: from, Algorithm: "rsa", Bits: 1024,
		Key: api.SecretString(testKey(from, key)), PublicKey: publicOf(parsedKey(p.T, from, key)),
	}}
	s.Replaced = p.replaced(from, all)
	if p.bounce != "" {
		s.BounceHost = p.bounce + from
	}
	return s, nil
}

func parsedKey(t *testing.T, domain, selector string) *rsa.PrivateKey {
	t.Helper()
	return parsedKeys()[testKey(domain, selector)]
}

// parsedKeys are testKeys, by their text.
var parsedKeys = sync.OnceValue(func() map[string]*rsa.PrivateKey {
	all := map[string]*rsa.PrivateKey{}
	for _, text := range testKeys() {
		block, _ := pem.Decode([]byte(text))
		key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		if err != nil {
			panic(err)
		}
		all[text] = key.(*rsa.PrivateKey)
	}
	return all
})

// connector starts a connector with what another left in a directory. stop ends it.
func (p *platform) connector(name, dir string) (stop func()) {
	p.Helper()
	logger := slog.New(slog.DiscardHandler)
	disk, err := openVendorDisk(dir, filepath.Join(dir, "..", name+".key"))
	if err != nil {
		p.Fatal(err)
	}
	disk.disk.SyncWrites = false // this test ends processes, and no machines
	c := vendorConfig{name: name, format: "ses", disk: disk, vendor: p.vendor, logger: logger, signing: p.signing, adopt: p.adopt}
	switch v := p.vendor.(type) {
	case *ses:
		own := *v
		own.connector = name
		c.vendor = &own
	case *mailgun:
		c.format = "mailgun"
	}
	c.report = func(ctx context.Context, in api.KeyUsageReport) error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.down || p.deaf {
			return errDown
		}
		if p.heard[name] == nil {
			p.heard[name] = map[string]api.DomainKeyUsage{}
		}
		for _, d := range in.Items {
			if was, now := stateOf(p.heard[name][d.Domain]), stateOf(d); was != now {
				at := name + " " + d.Domain
				p.story[at], p.states[at] = append(p.story[at], now), append(p.states[at], heardState{now, time.Now()})
			}
			if p.heard[name][d.Domain] = d; p.told != nil {
				p.told(name, d)
			}
		}
		if in.Queue != nil {
			p.queue[name] = *in.Queue
		}
		if in.Account == nil || in.Account.Kind == "" {
			p.Error("a report does not say how the account stands")
		} else if before := p.accounts[name]; len(before) == 0 || before[len(before)-1] != in.Account.Problem {
			p.accounts[name] = append(before, in.Account.Problem)
		}
		if late := time.Since(p.reported[name]); !p.reported[name].IsZero() && late > 3*time.Minute {
			p.silences[name] = max(p.silences[name], late)
		}
		p.reported[name] = time.Now()
		return nil
	}
	kind := vendors[c.format]
	if p.room != 0 {
		kind.room = p.room
	}
	q, err := newVendorQueue(c, kind)
	if err != nil {
		p.Fatal(err)
	}
	p.mu.Lock()
	domains := slices.Sorted(maps.Keys(p.keys))
	p.connectors = append(p.connectors, q)
	p.mu.Unlock()
	list := api.SigningChanges{First: true, Complete: true}
	for _, d := range domains {
		list.Items = append(list.Items, p.item(d))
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
		p.mu.Lock()
		defer p.mu.Unlock()
		p.connectors = slices.DeleteFunc(p.connectors, func(one *vendorQueue) bool { return one == q })
	}
}

// state is what a connector knows of a domain.
func (p *platform) state(domain string) vendorDomain {
	p.mu.Lock()
	q := p.connectors[0]
	p.mu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	d := q.all[domain].vendorDomain
	d.Current.Sealed, d.Previous = nil, nil // they are long
	return d
}

func (p *platform) wantSigned(domain, selector string) {
	p.Helper()
	if got := p.send(domain); got != selector {
		p.Errorf("the vendor signs mail of %s with %q, want %q; the connector knows %+v", domain, got, selector, p.state(domain))
	}
}

// wantKey says whether SES has this very key of a domain.
func (p *platform) wantKey(domain, key string) {
	p.Helper()
	p.ses.with(func() {
		if id := p.ses.identities[domain]; id == nil || !id.key.Equal(parsedKey(p.T, domain, key)) {
			p.Errorf("SES does not have the key %s of %s", key, domain)
		}
	})
}

func (p *platform) wantInUse(connector, domain string, selectors ...string) {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if got := slices.Sorted(slices.Values(p.heard[connector][domain].Selectors)); !slices.Equal(got, selectors) {
		p.Errorf("authd heard that the vendor uses the keys %v of %s, want %v", got, domain, selectors)
	}
}

// wantState says what authd heard last of how a domain stands at a vendor.
func (p *platform) wantState(connector, domain, state, reason string) {
	p.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if got := p.heard[connector][domain].Vendor; got == nil || got.State != state || !strings.Contains(got.Reason, reason) {
		p.Errorf("authd heard of %s at the vendor: %+v, want %s with %q", domain, got, state, reason)
	}
}
