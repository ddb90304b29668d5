package mailsim

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader"
	"authd/internal/leader/checks"
	"authd/internal/leader/nameservers"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file has the platform and the customers of the simulation in progress_test.go.

// progressRoundInterval is the time between two rounds of the leader's jobs. Longer rounds make the
// simulation cheaper, but a check must still be recent in the next one.
const progressRoundInterval = 9 * time.Minute

// A progressSim is a platform whose parts, and whose customers' DNS, can fail for months.
type progressSim struct {
	*simEnv
	node         *simNode
	secondServer *simDNS // of all customers; simEnv.zones is their first
	startedAt    time.Time
	episodes     []episode
	active       atomic.Uint32 // the conditions of the platform
	leaderlessAt time.Duration // when there was last no quorum
	customers    []*progressCustomer
	byZone       sync.Map // the customers, by the name of their zone

	mu       sync.Mutex   // guards the fields below
	resolver *simReceiver // the leader's, which has a cache
	copies   map[dnsdata.Name]zoneCopy
}

// A zoneCopy is the secondary's copy of a zone.
type zoneCopy struct {
	serial uint32
	index  *zone.Index
}

type progressCustomer struct {
	customerPlan
	history
	domain    string
	id        state.ID
	records   []api.Record // that authd asks for
	receivers []*simReceiver

	active     atomic.Uint32 // the customer's conditions
	numQueries atomic.Int64  // that reached the provider this week
	// keyAtStart holds the key that signed when each condition began. deletedSelector is that of the
	// next key when twoCNAMEs began.
	keyAtStart      map[condition]*signingKey
	deletedSelector string
	brokenRecords   map[string]bool // the names at which a server lacks the right record
}

func (c *progressCustomer) recordName(selector string) string {
	return selector + "._domainkey." + c.domain
}

func newProgressSim(t *testing.T, episodes []episode, plans []customerPlan) *progressSim {
	time.Sleep(time.Until(time.Unix(servertest.StartTime, 0)))
	t.Cleanup(func() { time.Sleep(time.Hour) }) // lets the API server's background work end
	s := &progressSim{
		simEnv: &simEnv{
			Env:    servertest.New(t),
			logger: slog.New(slog.DiscardHandler),
			zones:  &simDNS{records: map[simQuestion][]string{}},
		},
		secondServer: &simDNS{records: map[simQuestion][]string{}},
		episodes:     episodes,
		copies:       map[dnsdata.Name]zoneCopy{},
	}
	s.SetDNSVerification(true)
	s.node = s.newSimNode()
	s.authd = s.node.replyToDNS
	s.resolver = &simReceiver{authd: s.authd, zones: s.zones, cache: map[simQuestion]simCacheEntry{}}
	node, prober := faultyNode{s.node, s}, faultyProber{s.zones, s}
	s.leader = leader.New(leader.Config{
		Node: node, Serving: node, Keyring: node, KEKs: s.KEKs,
		Checks: checks.Config{Prober: prober},
		Logger: s.logger, Now: time.Now, Random: rand.Reader,
		NameServers:      nameservers.Config{SendNotify: s.transferZone, QuerySerial: s.querySecondary},
		MinRoundInterval: progressRoundInterval, MaxRoundInterval: progressRoundInterval,
	})
	s.Configure(func(c *apiserver.Config) {
		c.LocalNode = s.node
		c.Keyring = s.node
		c.Leader = s.leader
		c.CustomerDNS = prober
		c.Logger = s.logger
		c.Now = time.Now
	})
	s.stopLeader = s.start(s.leader.Lead)
	planNeedsSecondary := func(p customerPlan) bool { return needsSecondary(p.episodes) }
	if needsSecondary(episodes) || slices.ContainsFunc(plans, planNeedsSecondary) {
		const body = `{"addresses":["203.0.113.53"],"serves_delegated_zones":true}`
		s.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/copy", body)
		synctest.Sleep(time.Hour) // until it is in the NS records
	}

	s.startedAt = time.Now()
	for i, plan := range plans {
		s.addCustomer(plan, keystest.Pair(keystest.NumPairs-1-i))
	}
	for range 12 {
		synctest.Sleep(10 * time.Minute)
		for _, c := range s.customers {
			s.sendMail(c)
		}
	}
	for _, c := range s.customers {
		if c.key == nil {
			t.Fatalf("%s has no key after two hours: %+v", c.domain, s.GetDomainAs("admin", c.domain).Problems)
		}
		for i, e := range c.episodes {
			if e.begin == beforeSwitch {
				c.episodes[i].begin = s.GetDomainAs("admin", c.domain).NextRotationAt.Sub(s.startedAt) - 15*time.Minute
			}
		}
	}
	return s
}

// needsSecondary reports whether an episode is about the secondary, whose polls take much CPU time.
func needsSecondary(episodes []episode) bool {
	return slices.ContainsFunc(episodes, func(e episode) bool { return e.condition&(zoneRejected|deadSecondary) != 0 })
}

func (s *progressSim) age() time.Duration { return time.Since(s.startedAt) }

func (s *progressSim) has(c condition) bool { return condition(s.active.Load())&c != 0 }

func (s *progressSim) conditionsOf(c *progressCustomer) condition {
	return condition(s.active.Load() | c.active.Load())
}

// customerOf returns the customer in whose zone name is, or nil.
func (s *progressSim) customerOf(name dnsdata.Name) *progressCustomer {
	for name.NumLabels() > 2 {
		name = name.Parent()
	}
	value, _ := s.byZone.Load(name)
	c, _ := value.(*progressCustomer)
	return c
}

// addCustomer adds a domain and its records. If the plan is for an import, pair is its key.
func (s *progressSim) addCustomer(plan customerPlan, pair *keys.Pair) {
	c := &progressCustomer{
		customerPlan: plan,
		history:      history{allKeys: map[string]*signingKey{}, trueAt: map[string]time.Duration{}},
		keyAtStart:   map[condition]*signingKey{},
	}
	s.byZone.Store(servertest.MustName(plan.name+".example"), c)
	item := api.ImportItem{Tenant: plan.name, Domain: plan.name + ".example", Mode: plan.mode, Pool: "default"}
	if plan.mode == api.ModeDelegated {
		item.Domain = "send." + item.Domain
	}
	var d api.Domain
	if plan.isImported {
		item.ExistingKeys = []api.ExistingPrivateKey{{Selector: "old1", PrivateKey: api.SecretString(pair.PKCS8())}}
		if plan.episodes[0].condition == oneCNAME {
			item.DKIMSelectors = []string{"old1", "old2"}
		}
		d = s.MustImport(item)
	} else {
		d = s.AddDomain(item.Tenant, item.Domain, item.Mode)
	}
	c.domain = d.Name
	c.id = s.StoredDomain(d.ID).ID
	c.records = d.Records
	c.receivers = []*simReceiver{
		{name: "cold", authd: s.authd, zones: s.zones},
		{name: "caching", authd: s.authd, zones: s.zones, cache: map[simQuestion]simCacheEntry{}},
		{name: "unlucky", authd: s.secondaryFor(c), zones: s.secondServer},
	}
	s.customers = append(s.customers, c)
	s.sendMail(c)
	s.updateCustomer(c)
	s.publish(c)
}

// runUntil lets time pass until the platform has the given age. It begins and ends the episodes,
// and sends mail whenever anything changes.
func (s *progressSim) runUntil(age time.Duration) {
	all := slices.Clone(s.episodes)
	for _, c := range s.customers {
		all = append(all, c.episodes...)
	}
	for s.age() < age {
		next := age
		for _, e := range all {
			for _, at := range []time.Duration{e.begin, e.end} {
				if at > s.age() {
					next = min(next, at)
				}
			}
		}
		select {
		case <-s.node.StateChanged():
		case <-time.After(next - s.age()):
		}
		synctest.Wait()
		for _, c := range s.customers {
			s.sendMail(c)
			s.noteConditions(c)
		}
		s.updatePlatform()
		for _, c := range s.customers {
			s.updateCustomer(c)
		}
		synctest.Wait() // a new leader acts at once
		for _, c := range s.customers {
			s.sendMail(c)
			s.noteConditions(c)
		}
	}
}

// conditionsAt returns the conditions of the episodes that last at the given age.
func conditionsAt(episodes []episode, age time.Duration) (active condition) {
	for _, e := range episodes {
		if e.begin != beforeSwitch && e.begin <= age && age < e.end {
			active |= e.condition
		}
	}
	return active
}

func (s *progressSim) updatePlatform() {
	if s.has(noQuorum) {
		s.leaderlessAt = s.age()
	}
	active := conditionsAt(s.episodes, s.age())
	changed := active ^ condition(s.active.Swap(uint32(active)))
	if changed == 0 {
		return
	}
	for _, c := range s.customers {
		c.changedAt = s.age()
	}
	if changed&active&noQuorum != 0 {
		s.stopLeader()
	} else if changed&noQuorum != 0 {
		s.stopLeader = s.start(s.leader.Lead)
	}
}

func (s *progressSim) updateCustomer(c *progressCustomer) {
	active := conditionsAt(c.episodes, s.age())
	changed := active ^ condition(c.active.Swap(uint32(active)))
	if changed == 0 {
		return
	}
	c.changedAt = s.age()
	for _, r := range c.receivers {
		r.resolve(c.recordName(c.key.selector), "TXT") // mail has just arrived, which fills the cache
	}
	for _, one := range []condition{oneCNAME, pastedKey, partialRecords} {
		if changed&active&one != 0 {
			c.keyAtStart[one] = c.key
		}
	}
	if changed&active&twoCNAMEs != 0 {
		isOther := func(r api.Record) bool {
			return r.Purpose == api.PurposeDKIM && r.Name != c.recordName(c.key.selector)
		}
		c.deletedSelector, _, _ = strings.Cut(c.records[slices.IndexFunc(c.records, isOther)].Name, ".")
		if next := s.SelectorsByStage(c.domain)[api.KeyStandby]; len(next) > 0 {
			c.deletedSelector = next[0]
		}
	}
	if changed&suspendedTenant != 0 {
		s.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+c.name, fmt.Sprintf(`{"suspended":%t}`, active&suspendedTenant != 0))
	}
	if changed&^(suspendedTenant|zoneRejected|providerBlock) != 0 {
		c.editedAt = s.age()
		s.publish(c)
	}
}

// publish writes the zone of c to both its servers, as its conditions have left it.
func (s *progressSim) publish(c *progressCustomer) {
	active := condition(c.active.Load())
	// removes reports whether a condition leaves only the signing key's record, and r is another.
	removes := func(one condition, r api.Record) bool {
		return active&one != 0 && r.Name != c.recordName(c.keyAtStart[one].selector)
	}
	var first, second []api.Record
	c.brokenRecords = map[string]bool{}
	for _, r := range c.records {
		isDKIM := r.Purpose == api.PurposeDKIM
		isDeleted := active&twoCNAMEs != 0 && r.Name == c.recordName(c.deletedSelector)
		switch {
		case isDKIM && (isDeleted || active&pastedKey != 0 || removes(oneCNAME, r)):
			c.brokenRecords[r.Name] = true
		case (isDKIM || r.Purpose == api.PurposeDelegation) && removes(partialRecords, r):
			c.brokenRecords[r.Name] = true
			first = append(first, r)
		default:
			first, second = append(first, r), append(second, r)
		}
	}
	var extra []api.Record
	// An imported copy has a selector of its own, so it stays when the CNAMEs are added.
	if k := c.keyAtStart[pastedKey]; k != nil && (active&pastedKey != 0 || c.isImported) {
		extra = append(extra, api.Record{Name: c.recordName(k.selector), Type: "TXT", Value: k.record})
	}
	if active&foreignNS != 0 {
		c.brokenRecords[c.domain] = true
		extra = append(extra, api.Record{Name: c.domain, Type: "NS", Value: "ns.elsewhere.example"})
	}
	for server, records := range map[*simDNS][]api.Record{s.zones: first, s.secondServer: second} {
		server.remove(c.records...)
		if k := c.keyAtStart[pastedKey]; k != nil {
			server.remove(api.Record{Name: c.recordName(k.selector), Type: "TXT"})
		}
		if active&silentServers == 0 { // to a receiver, a silent server is as good as an empty one
			server.add(slices.Concat(records, extra)...)
		}
	}
}

// currentKey returns the key that a mail server would use for c, or nil if there is none. It
// ignores a suspension, so that the oracle also learns the age of a suspended tenant's keys.
func (s *progressSim) currentKey(c *progressCustomer) *signingKey {
	d, _ := s.node.State().Domain(c.id)
	slots := d.SigningKeys()
	if len(slots) == 0 {
		return nil
	}
	record := slots[0].Key.Payload
	if c.allKeys[record] != nil {
		return c.allKeys[record]
	}
	pair, err := s.node.OpenKey(d, slots[0].Key)
	s.must(err)
	block, _ := pem.Decode([]byte(pair.PKCS8()))
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	s.must(err)
	k := &signingKey{selector: slots[0].Selector, record: record, firstSigned: s.age()}
	k.message = s.sign(messageFrom("news@"+c.domain), c.domain, k.selector, private.(crypto.Signer))
	if name, ok := d.KeyRecordName(k.selector); ok {
		k.servedAt = name.Host()
		if !slices.Contains(s.authd.query(simQuestion{k.servedAt, "TXT"}).values, record) {
			s.failf(c, "%s signs, but authd does not serve it", k.selector)
		}
	}
	c.allKeys[record] = k
	return k
}

// A faultyNode adds the conditions of the platform to a simNode.
type faultyNode struct {
	*simNode
	sim *progressSim
}

func (n faultyNode) CheckServed(context.Context, cluster.Member, state.State) error {
	if n.sim.has(deadNode) {
		return errors.New("no answer")
	}
	return nil
}

func (n faultyNode) GenerateKeys(
	ctx context.Context, id state.ID, algorithms []keys.Algorithm, urgent bool,
) ([]keys.Key, error) {
	if n.sim.has(missingKEK) {
		return nil, errors.New("no key-encryption key")
	}
	return n.simNode.GenerateKeys(ctx, id, algorithms, urgent)
}

// A faultyProber is the leader's view of the customers' DNS.
type faultyProber struct {
	*simDNS
	sim *progressSim
}

func (p faultyProber) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	if p.sim.has(operatorFirewall) {
		return ctx, dnsprobe.ErrTLDUnreachable
	}
	return ctx, nil
}

func (p faultyProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	traces, err := p.simDNS.Trace(ctx, r)
	for i, t := range traces {
		c := p.sim.customerOf(t.Question.Name)
		if c == nil {
			continue
		}
		active := p.sim.conditionsOf(c)
		asksBoth := r.ServersPerZone != 1
		if active&operatorFirewall == 0 {
			c.numQueries.Add(1)
			if asksBoth {
				c.numQueries.Add(1)
			}
		}
		switch {
		case active&obstacles != 0:
			traces[i].Views, traces[i].ServerFailures = nil, []string{"timeout"}
		case active&partialRecords != 0 && asksBoth:
			other, _ := p.sim.secondServer.Trace(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{t.Question}})
			other[0].Views[0].Server = "ns2.provider.example/192.0.2.2"
			traces[i].Views = append(t.Views, other[0].Views[0])
		}
	}
	return traces, err
}

// IsBogus asks the resolver, as the real prober does. authd's own checks thus fill its cache.
func (p faultyProber) IsBogus(ctx context.Context, q zone.Question) (bool, error) {
	if q.Type == dnsdata.TypeTXT {
		p.ResolveTXT(ctx, q.Name)
	}
	return false, nil
}

func (p faultyProber) ResolveTXT(_ context.Context, name dnsdata.Name) (records []dnsprobe.RR) {
	p.sim.mu.Lock()
	defer p.sim.mu.Unlock()
	for _, text := range p.sim.resolver.resolve(name.Host(), "TXT") {
		records = append(records, dnsprobe.RR{Type: dnsdata.TypeTXT, Value: text, TXTStrings: []string{text}})
	}
	return records
}

// transferZone handles a NOTIFY at the secondary.
func (s *progressSim) transferZone(_ context.Context, sec *platform.Secondary, apex dnsdata.Name) error {
	if s.has(deadSecondary) {
		return errors.New("no reply")
	}
	if c := s.customerOf(apex); c != nil && s.conditionsOf(c)&zoneRejected != 0 {
		return nil
	}
	st := s.node.State()
	zones := st.Transfers().DelegatedZonesChangedSince(state.Empty())
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, z := range slices.AppendSeq(zones, st.PlatformConfig().ZonesTransferredBy(sec)) {
		if z.Apex == apex {
			s.copies[apex] = zoneCopy{z.Serial, st.BuildDNSIndex()}
		}
	}
	return nil
}

func (s *progressSim) querySecondary(
	_ context.Context, _ netip.Addr, _ *platform.Secondary, apex dnsdata.Name,
) (uint32, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if z, ok := s.copies[apex]; ok && !s.has(deadSecondary) {
		return z.serial, nil
	}
	return 0, errors.New("no reply")
}

// secondaryFor returns a name server that answers from the secondary's copy of the zone with the
// keys of c. Without a copy, a receiver asks a node.
func (s *progressSim) secondaryFor(c *progressCustomer) nameServer {
	apex := servertest.MustName(simPlatformZone)
	if c.mode == api.ModeDelegated {
		apex = servertest.MustName(c.domain)
	}
	return func(query []byte) []byte {
		s.mu.Lock()
		z, ok := s.copies[apex]
		s.mu.Unlock()
		if !ok {
			return s.authd(query)
		}
		return bytes.Clone(zone.NewResponder(z.index, "").Reply(nil, query, true))
	}
}
