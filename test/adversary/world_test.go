package adversary

// This file defines the platform that the adversary attacks: its domains, its customers' DNS, and a
// fake leader.

import (
	"context"
	"crypto"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/zone"
)

const (
	// The adversary runs a mail server at attackerAddress and name servers for attackerZone.
	attackerAddress = "203.0.113.66"
	attackerSPF     = "v=spf1 ip4:" + attackerAddress + " -all"
	attackerZone    = "attacker.test"

	importedSelector = "hd1"

	// notYetAddedVictim has not moved to authd yet. Its DNS has a key that was imported for another
	// customer. authd must keep that key from limited tokens, but can neither list nor end it
	// there.
	notYetAddedVictim = "later.example"
)

// victimDomains returns the organizational domains that the adversary wants to send as.
func victimDomains() []string {
	return []string{
		"bank.example", "card.example", "news.example", "notify.example", "old.example", "paste.example",
		"platform.example", "post.example", "shop.example", notYetAddedVictim,
	}
}

// An adversaryFixture is what all runs share: the initial state, and caches of results that depend
// only on their arguments. Runs use it one at a time.
type adversaryFixture struct {
	initialEnv        *servertest.Env
	operations        []openAPIOperation
	initialDomains    []api.Domain // in their initial state
	targetDomainNames []string     // the domain names in random calls
	customers         customerDNS
	attackerKeys      []attackerKey

	spareKeys           keys.PairSource
	generatedKeys       []*keys.Pair          // taken from spareKeys; each run gets them in this order
	keyPairsByRecord    map[string]*keys.Pair // by key record
	signatureCache      map[[2]string][]byte  // by public key and digest
	signedMessagesByKey map[string]string     // signed messages, by key identifier
	dkimResultCache     map[[2]string]bool    // by message and key record
}

// An attackerKey is a key pair that the adversary generated.
type attackerKey struct{ private, record string }

func newAdversaryFixture(t *testing.T) *adversaryFixture {
	f := &adversaryFixture{
		customers:           customerDNS{},
		spareKeys:           keystest.NewSource(),
		keyPairsByRecord:    map[string]*keys.Pair{},
		signatureCache:      map[[2]string][]byte{},
		signedMessagesByKey: map[string]string{},
		dkimResultCache:     map[[2]string]bool{},
	}
	takePair := func() *keys.Pair {
		p, err := f.spareKeys.TakePair(t.Context(), keys.RSA)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	for range 3 {
		p := takePair()
		f.attackerKeys = append(f.attackerKeys, attackerKey{string(p.PKCS8()), p.Payload()})
	}
	shared, early := takePair(), takePair()

	f.initialEnv = servertest.New(t)
	w := f.newWorld(t)
	for _, id := range []string{"bank", "card", "evil", "news", "old", "platform"} {
		w.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+id+`"}`)
	}
	w.MustDo(http.StatusOK, "PATCH", "/v1/pools/both", `{"open":true}`)
	const rsaOnly = `"algorithms":["rsa"]`
	w.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"spf":["ip4:198.51.100.0/24"],`+rsaOnly+`}`)
	w.MustDo(http.StatusOK, "PATCH", "/v1/pools/shared", `{"open":true,"spf":["ip4:198.51.100.0/24"],`+rsaOnly+`}`)
	w.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"spf":["ip4:`+attackerAddress+`"],`+rsaOnly+`}`)
	w.MustDo(http.StatusOK, "PATCH", "/v1/tenants/evil", `{"pool":"dedicated"}`)
	imported := func(tenant, name, pool string, p *keys.Pair) api.ImportItem {
		return api.ImportItem{
			Tenant: tenant, Domain: name, Mode: api.ModeCNAME, Pool: pool,
			ExistingKeys: []api.ExistingPrivateKey{
				{PrivateKey: api.SecretString(p.PKCS8()), Selector: importedSelector},
			},
		}
	}
	// The other imported keys are pasted. authd serves this one, and therefore must revoke it.
	served := imported("old", "send.old.example", "default", takePair())
	served.Mode = api.ModeDelegated
	for _, in := range []api.ImportItem{
		{Tenant: "bank", Domain: "bank.example", Mode: api.ModeCNAME, Pool: "both"},
		{Tenant: "bank", Domain: "paste.example", Mode: api.ModeCNAME, Pool: "default"},
		{Tenant: "bank", Domain: "send.shop.example", Mode: api.ModeDelegated, Pool: "default"},
		{Tenant: "card", Domain: "post.example", Mode: api.ModeCNAME, Pool: "shared"},
		{Tenant: "card", Domain: "send.card.example", Mode: api.ModeDelegated, Pool: "shared"},
		{Tenant: "news", Domain: "send.news.example", Mode: api.ModeDelegated, Pool: "bulk"},
		{Tenant: "platform", Domain: "platform.example", Mode: api.ModeCNAME, Pool: "default"},
		{Tenant: "platform", Domain: "notify.example", Mode: api.ModeCNAME, Pool: "default"},
		{Tenant: "evil", Domain: "send.evil.example", Mode: api.ModeDelegated, Pool: "dedicated"},
		imported("old", "old.example", "default", shared),
		served,
		imported("evil", "evil-old.example", "bulk", shared),
		imported("evil", "evil-early.example", "bulk", early),
	} {
		var d api.Domain
		if len(in.ExistingKeys) > 0 {
			d = w.MustImport(in)
		} else {
			body := api.NewDomain{Tenant: in.Tenant, FromAddress: in.Domain, Mode: in.Mode, Pool: in.Pool}
			reply := w.MustDo(http.StatusCreated, "POST", "/v1/domains", servertest.MustJSON(t, body))
			d = servertest.Decode[api.Domain](t, reply)
		}
		f.initialDomains = append(f.initialDomains, d)
		f.targetDomainNames = append(f.targetDomainNames, d.Name)
		f.customers.addRequiredRecords(w.GetDetails(d.ID), d.Name == "paste.example")
	}
	f.customers[importedSelector+"._domainkey."+notYetAddedVictim] = []api.Record{{Type: "TXT", Value: early.Payload()}}
	f.targetDomainNames = append(f.targetDomainNames, "send.shop.example", "send.shop.example", "x.send.shop.example",
		"x.send.shop.example", "shop.example", "x.bank.example", notYetAddedVictim)

	w.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"cosigning_domain":"platform.example"}`)
	for _, pool := range []string{"default", "bulk", "dedicated", "shared"} {
		w.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"fallback_address":"via-{tenant}@notify.example"}`)
	}
	w.SetDNSVerification(true)
	w.advanceTime(3*time.Hour, 3)
	if got := w.GetSender("app", "evil", "bank.example"); got.Action != api.ActionFallback {
		t.Fatalf("sender for another tenant's address = %+v, want fallback", got)
	}
	f.operations = readOperations(w.Env)
	f.initialEnv = w.Env
	f.generatedKeys = nil // the initial state uses them, so runs must not
	return f
}

// An adversaryWorld is the platform during one run.
type adversaryWorld struct {
	*adversaryFixture
	*servertest.Env
	replica           *delayingReplica
	numKeysUsed       int                 // entries of adversaryFixture.generatedKeys that are in use
	selectorsByDomain map[string][]string // every selector that each domain name has had
}

func (f *adversaryFixture) newWorld(t *testing.T) *adversaryWorld {
	w := &adversaryWorld{adversaryFixture: f, selectorsByDomain: map[string][]string{}}
	w.Env = f.initialEnv.Clone(t, reusedKeySource{w}, func(c *apiserver.Config) {
		w.replica = &delayingReplica{LocalNode: c.LocalNode}
		c.LocalNode = w.replica
		c.CustomerDNS = customerProber{&servertest.FakeCustomerDNS{}, f.customers}
		c.Keyring = cachingKeyring{c.Keyring, f}
		c.DigestSigner = cachingDigestSigner{f}
	})
	w.Handler.EndLongPolls() // so that no call blocks waiting for changes
	return w
}

// initialDomainFor returns the initial domain with the given name, or the one that sends for that
// victim.
func (f *adversaryFixture) initialDomainFor(name string) (api.Domain, bool) {
	for _, d := range f.initialDomains {
		if d.Name == name || d.Name == "send."+name {
			return d, true
		}
	}
	return api.Domain{}, false
}

// currentDomain returns the present state of d, or nil if d is gone.
func (w *adversaryWorld) currentDomain(d api.Domain) *state.Domain {
	id, err := state.ParseID(d.ID)
	if err != nil {
		w.Fatal(err)
	}
	if current, ok := w.State().Domain(id); ok {
		return current
	}
	return nil
}

func (w *adversaryWorld) domainExists(d api.Domain) bool { return w.currentDomain(d) != nil }

func (w *adversaryWorld) isDeleting(d api.Domain) bool {
	return w.domainExists(d) && w.currentDomain(d).State == state.DomainDeleting
}

// selectorsOf returns the current and past selectors of a domain name. They are not secret, because
// every signed message contains one.
func (w *adversaryWorld) selectorsOf(name string) []string {
	for _, d := range w.State().DomainsNamed(servertest.MustName(name)) {
		for s := range d.Slots() {
			if !slices.Contains(w.selectorsByDomain[name], s.Selector) {
				w.selectorsByDomain[name] = append(w.selectorsByDomain[name], s.Selector)
			}
		}
	}
	return w.selectorsByDomain[name]
}

// fingerprintsOf returns the fingerprints of a domain name's keys, which follow from their records.
func (w *adversaryWorld) fingerprintsOf(name string) (list []string) {
	for _, d := range w.State().DomainsNamed(servertest.MustName(name)) {
		for s := range d.Slots() {
			list = append(list, s.Key.Fingerprint())
		}
	}
	return list
}

// hasSignedWith reports whether record is that of a published key that has signed for a domain at or
// below victim.
func (w *adversaryWorld) hasSignedWith(victim, record string) bool {
	for d := range w.State().Domains(state.ID{}) {
		for s := range d.Slots() {
			hasSigned := s.FirstSigned != 0 && s.Stage != keys.Empty
			if hasSigned && s.Key.Payload == record && isWithin(d.Name.Host(), victim) {
				return true
			}
		}
	}
	return false
}

// isWithin reports whether name is apex or below it.
func isWithin(name, apex string) bool {
	return name == apex || strings.HasSuffix(name, "."+apex)
}

// advanceTime lets the interval pass n times. After each, it does the work of a healthy leader.
func (w *adversaryWorld) advanceTime(interval time.Duration, n int) {
	for range n {
		w.AdvanceTime(interval)
		w.runCustomerDNSChecks()
		w.RunKeyJobs()
	}
}

// runCustomerDNSChecks runs the DNS check for each domain that is not scheduled for deletion.
func (w *adversaryWorld) runCustomerDNSChecks() {
	st := w.State()
	for d := range st.Domains(state.ID{}) {
		if d.State == state.DomainDeleting {
			continue
		}
		seen, err := dnscheck.Check(w.Context(), w.Config.CustomerDNS, st, d, state.ID{})
		if err != nil {
			w.Fatalf("check DNS of %s: %v", d.Name, err)
		}
		seen.MayConfirm = true
		w.MustApply(state.NewDNSCheck(d, seen))
	}
}

// A delayingReplica can hold back proposals that the API has accepted, as a slow network does.
type delayingReplica struct {
	apiserver.LocalNode
	holding bool
	held    []heldProposal
}

type heldProposal struct {
	actor    cluster.Actor
	commands []state.Command
}

func (r *delayingReplica) Propose(ctx context.Context, who cluster.Actor,
	commands ...state.Command) ([]state.Result, uint64, error) {
	if !r.holding {
		return r.LocalNode.Propose(ctx, who, commands...)
	}
	r.held = append(r.held, heldProposal{who, commands})
	return nil, 0, context.DeadlineExceeded
}

// WaitApplied fails at once for a future index, because nothing else happens during a call.
func (r *delayingReplica) WaitApplied(_ context.Context, index uint64) error {
	if index > r.State().Index() {
		return context.Canceled
	}
	return nil
}

// customerDNS holds the records in the customers' own zones, by owner name.
type customerDNS map[string][]api.Record

// addRequiredRecords adds the records that authd requires for d, and imported keys as TXT records.
// If paste is set, it adds all keys that way, and no DKIM CNAMEs.
func (c customerDNS) addRequiredRecords(d api.DomainDetails, paste bool) {
	for _, r := range d.Domain.Records {
		if !paste || r.Purpose != api.PurposeDKIM {
			c[r.Name] = append(c[r.Name], r)
		}
	}
	for _, k := range d.Keys {
		name := k.Selector + "._domainkey." + d.Domain.Name
		if paste || k.Imported && d.Domain.Mode == api.ModeCNAME {
			c[name] = []api.Record{{Name: name, Type: "TXT", Value: k.PublicKey}}
		}
	}
}

// find returns the records that answer for name, which are NS records if the name is delegated.
func (c customerDNS) find(name string) []api.Record {
	for above := name; above != ""; _, above, _ = strings.Cut(above, ".") {
		if records := c[above]; records != nil && (above == name || records[0].Type == "NS") {
			return records
		}
	}
	return nil
}

// A customerProber serves the customers' DNS records to authd's checks.
type customerProber struct {
	*servertest.FakeCustomerDNS // provides all methods except Trace
	dns                         customerDNS
}

func (p customerProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) (all []dnsprobe.Trace, err error) {
	for _, q := range r.Questions {
		answer := servertest.FakeCustomerDNS{CNAMEs: map[string]string{}}
		for _, record := range p.dns.find(q.Name.Host()) {
			switch {
			case record.Type == "NS" && record.Name == q.Name.Host():
				answer.NS = append(answer.NS, servertest.MustName(record.Value))
			case record.Type == "CNAME":
				answer.CNAMEs[record.Name] = record.Value
			case record.Type == "TXT":
				answer.TXT = func(string) []string { return []string{record.Value} }
			}
		}
		traces, err := answer.Trace(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{q}})
		if err != nil {
			return nil, err
		}
		all = append(all, traces...)
	}
	return all, nil
}

// The remaining types avoid repeating RSA operations, which would take most of a run's time.

// reusedKeySource is a [keys.PairSource] that returns the same RSA keys in each run.
type reusedKeySource struct{ w *adversaryWorld }

func (reusedKeySource) NumReady() int { return keystest.NumPairs }

func (s reusedKeySource) TakePair(ctx context.Context, a keys.Algorithm) (*keys.Pair, error) {
	w := s.w
	if a != keys.RSA {
		return w.spareKeys.TakePair(ctx, a)
	}
	if w.numKeysUsed == len(w.generatedKeys) {
		p, err := w.spareKeys.TakePair(ctx, a)
		if err != nil {
			return nil, err
		}
		w.generatedKeys = append(w.generatedKeys, p)
		w.keyPairsByRecord[p.Payload()] = p
	}
	w.numKeysUsed++
	return w.generatedKeys[w.numKeysUsed-1], nil
}

type cachingKeyring struct {
	apiserver.Keyring
	f *adversaryFixture
}

func (m cachingKeyring) OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error) {
	if p, ok := m.f.keyPairsByRecord[k.Payload]; ok && len(k.SealedPrivateKey) > 0 {
		return p, nil
	}
	return m.Keyring.OpenKey(d, k)
}

type cachingDigestSigner struct{ f *adversaryFixture }

func (s cachingDigestSigner) Sign(_ context.Context, _ string, p *keys.Pair, digest []byte) ([]byte, error) {
	key := [2]string{p.Payload(), string(digest)}
	if signature, ok := s.f.signatureCache[key]; ok {
		return signature, nil
	}
	hash := crypto.SHA256
	if p.Algorithm() == keys.Ed25519 {
		hash = 0 // RFC 8463 signs the digest with PureEdDSA
	}
	signature, err := p.Signer().Sign(nil, digest, hash)
	if err == nil {
		s.f.signatureCache[key] = signature
	}
	return signature, err
}
