package leader

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	mrand "math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"authd/cluster"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/checks"
	"authd/internal/leader/leadertest"
	"authd/internal/leader/nameservers"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A simulation runs a platform for years of virtual time without an operator. It has all the
// leader's jobs, three nodes, a secondary, and customers who edit their DNS. Everything around the
// leader can fail.
type simulation struct {
	*leadertest.Node // supplies the methods that the simulation does not replace; its state is unused
	t                testing.TB
	rng              *mrand.Rand
	leader           *Leader
	cancelTerm       context.CancelFunc
	termDone         chan struct{}
	termStart        time.Time

	mu           sync.Mutex    // guards st and stateChanged
	st           state.State   // the replicated state
	stateChanged chan struct{} // closed at each state change

	envMu                    sync.Mutex // guards the fields below
	customerTargetsByName    map[dnsdata.Name][]dnsdata.Name
	isDelegation             map[dnsdata.Name]bool // the targets are name servers, not aliases
	unreachableCustomerZones map[dnsdata.Name]bool
	nodeDown                 [3]bool      // nodes that do not answer the leader, which is node 0
	isFirewalled             bool         // the leader cannot reach any name server
	firewallOpenedAt         time.Time    // when isFirewalled last became false
	overloadedCustomerZone   dnsdata.Name // zone whose name servers are overloaded
	// changeTimeByCustomerZone is when each zone was last edited, or its outage began or ended.
	changeTimeByCustomerZone map[dnsdata.Name]time.Time
	// removalTimeByTarget is when a customer removed the record that pointed to each target.
	// lastVisibilityChangeAt is the last time at which the leader may have been unable to notice
	// such a change.
	removalTimeByTarget     map[dnsdata.Name]time.Time
	lastVisibilityChangeAt  time.Time
	secondaryDown           bool
	zoneTransferDelay       time.Duration // time that the secondary needs to transfer a zone
	zoneRejectedBySecondary dnsdata.Name
	secondaryZones          map[dnsdata.Name]*servedDNSData // the secondary's copy of each zone
	primaryData             *servedDNSData                  // the data that the nodes serve
	keyGenFails             bool
	backup                  state.State
	numDomainsCreated       int
	eventCounts             map[string]int
}

// servedDNSData holds the DNS data that one version of the state produces.
type servedDNSData struct {
	logIndex   uint64
	serials    map[dnsdata.Name]uint32
	keyRecords map[dnsdata.Name]string // TXT values of DKIM keys
}

// servedByNodes returns the DNS data that the nodes serve. The caller must hold envMu.
func (sim *simulation) servedByNodes(st state.State) *servedDNSData {
	if sim.primaryData != nil && sim.primaryData.logIndex >= st.Index() {
		return sim.primaryData
	}
	sim.primaryData = &servedDNSData{st.Index(), map[dnsdata.Name]uint32{}, map[dnsdata.Name]string{}}
	for sec := range st.PlatformConfig().Secondaries() {
		for _, z := range slices.AppendSeq(st.Transfers().DelegatedZonesChangedSince(state.Empty()),
			st.PlatformConfig().ZonesTransferredBy(sec)) {
			sim.primaryData.serials[z.Apex] = z.Serial
		}
	}
	for d := range st.Domains(state.ID{}) {
		for k := range d.Slots() {
			if name, ok := d.KeyRecordName(k.Selector); ok {
				sim.primaryData.keyRecords[name] = k.Key.Payload
			}
		}
	}
	return sim.primaryData
}

// secondaryCopyOf returns the secondary's copy of the zone that contains name, or nil if it has
// none. The caller must hold envMu.
func (sim *simulation) secondaryCopyOf(name dnsdata.Name) *servedDNSData {
	for ; name.NumLabels() > 1; name = name.Parent() {
		if data := sim.secondaryZones[name]; data != nil {
			return data
		}
	}
	return nil
}

// A simulatedProber is the leader's view of the customers' DNS.
type simulatedProber struct{ *simulation }

func (p simulatedProber) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	if !p.seesDNS() {
		return ctx, dnsprobe.ErrTLDUnreachable
	}
	return ctx, nil
}

func (p simulatedProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	p.envMu.Lock()
	defer p.envMu.Unlock()
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t, z := &traces[i], leadertest.RegistrableDomainOf(q.Name)
		t.Question, t.Zone = q, z
		if z == p.overloadedCustomerZone {
			dnsprobe.MarkServerBusy(ctx)
		}
		first := leadertest.FirstProviderServerNumber(z)
		for server := first; server < first+2; server++ {
			if p.unreachableCustomerZones[z] || z == p.overloadedCustomerZone || p.isFirewalled {
				t.ServerFailures = append(t.ServerFailures, leadertest.NameServerName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: leadertest.NameServerName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			if to := p.customerTargetsByName[q.Name]; len(to) > 0 {
				v.TTL = 3600
				switch {
				case p.isDelegation[q.Name] && q.Type == dnsdata.TypeNS:
					v.Outcome = dnsprobe.OutcomeRecords
					for _, n := range to {
						v.Records = append(v.Records, dnsprobe.RR{Type: dnsdata.TypeNS, Value: n.String(), TargetName: n})
					}
				case p.isDelegation[q.Name]:
					v.Outcome = dnsprobe.OutcomeNoData
				case to[0] == wrongTarget:
					v.Aliases = to[:1]
				default:
					v.Outcome = dnsprobe.OutcomeUnqueriedZone
					v.Aliases = to[:1]
				}
			}
			t.Views = append(t.Views, v)
			if len(t.Views) == r.ServersPerZone {
				break
			}
		}
	}
	return traces, nil
}

// wrongTarget is the name to which customers point their records by mistake.
var wrongTarget, _ = dnsdata.ParseName("mail.elsewhere.test.")

func (simulatedProber) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}
func (simulatedProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (simulatedProber) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }
func (simulatedProber) NSECDenialTTL(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}

func (sim *simulation) apply(actor string, commands ...state.Command) []state.Result {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: max(sim.st.Time(), time.Now().Unix()), Actor: actor, Command: c}
	}
	st, results, _ := sim.st.Apply(sim.st.Index()+1, entries)
	for old := range sim.st.Domains(state.ID{}) {
		if d, ok := st.Domain(old.ID); ok && st.Sending().CanSign(d) {
			sim.assertKeySwitchSafe(old, d)
		} else if !ok && actor == keyActor {
			sim.assertExpiryJustified(st, old.ID)
		}
	}
	sim.setState(st)
	return results
}

// assertExpiryJustified fails the test if a pending domain is deleted although all its records exist
// and the leader could have known that. The caller must hold mu.
func (sim *simulation) assertExpiryJustified(after state.State, id state.ID) {
	d, ok := sim.st.Domain(id)
	if _, stays := after.Domain(id); !ok || stays || d.State != state.DomainPending {
		return
	}
	sim.countEvent("pending domain ended")
	if found, total, dead := sim.countCustomerRecords(d); found < total || dead {
		return
	}
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	expiry := time.Unix(d.DeleteAt, 0)
	// The last check may run as soon as the time is up, and its result counts while it is recent. A
	// customer who acts between that check and the deletion has missed the deadline.
	changedAt := sim.changeTimeByCustomerZone[leadertest.RegistrableDomainOf(d.Name)]
	isTooLate := !changedAt.Before(expiry) && time.Since(changedAt) < recentCheckAge
	// Behind a firewall, the leader waits a day for the last check. It learns of a repair only by
	// trying again, which takes one round to request the check, and one to start it.
	seemsFirewalled := sim.isFirewalled || time.Since(sim.firewallOpenedAt) <= 2*simRoundInterval
	hasTimedOut := seemsFirewalled && time.Since(expiry) >= day
	if !isTooLate && !hasTimedOut {
		sim.t.Errorf("%s: %s expired although all its records exist", nowString(), d.Name.Host())
	}
}

// assertKeySwitchSafe fails the test if a key starts to sign although receivers cannot find its
// record and the leader could have known that. The caller must hold mu.
func (sim *simulation) assertKeySwitchSafe(old, d *state.Domain) {
	before := append(old.SigningKeys(), keys.Slot{})[0]
	k := append(d.SigningKeys(), keys.Slot{})[0]
	if k.Stage != keys.Active || k.Key.Payload == before.Key.Payload {
		return
	}
	sim.countEvent("key began to sign")
	name, _ := d.KeyRecordName(k.Selector)
	replaced, _ := d.SlotBySelector(before.Selector)
	isPlanned := old.Status() == health.Ready && replaced.Stage == keys.Retired && !replaced.Stolen
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if data := sim.secondaryCopyOf(name); isPlanned && data != nil && data.keyRecords[name] != k.Key.Payload {
		sim.t.Errorf("%s: %s signs with %s, which the secondary does not serve", nowString(), d.Name, k.Selector)
	}
	var removedAt time.Time
	for _, r := range d.CustomerRecords() {
		if r.Purpose == state.PurposeDelegation || r.Target == name {
			if slices.Contains(sim.customerTargetsByName[r.Owner], r.Target) {
				return
			}
			removedAt = laterTime(removedAt, sim.removalTimeByTarget[r.Target])
		}
	}
	// A switch that is not planned waits for no check. It relies on the scheduled ones, whose interval
	// can begin again under a new leader.
	visibleSince := laterTime(removedAt, sim.lastVisibilityChangeAt)
	var isRecent bool
	switch {
	case isPlanned:
		isRecent = time.Since(visibleSince) < 2*recentCheckAge
	case !old.Problems().CanSend() && time.Since(time.Unix(old.Health().ChangedAt(), 0)) > 7*day:
		isRecent = time.Since(laterTime(visibleSince, sim.termStart)) <= abandonedDetectionDelay
	default:
		isRecent = time.Since(laterTime(visibleSince, sim.termStart)) <= workingDetectionDelay
	}
	// A planned switch must wait until the leader sees the records again.
	isHidden := !isPlanned && (sim.unreachableCustomerZones[leadertest.RegistrableDomainOf(d.Name)] || sim.isFirewalled)
	if removedAt.IsZero() || !isHidden && !isRecent {
		sim.t.Errorf("%s: %s signs with %s, which was removed at %s", nowString(), d.Name, k.Selector, removedAt.UTC())
	}
}

func nowString() string { return time.Now().UTC().Format(time.DateTime) }

// countEvent counts an occurrence for the summary at the end of the test.
func (sim *simulation) countEvent(name string) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	sim.eventCounts[name]++
}

// setState installs a new state and wakes the goroutines that wait for a change. The caller must
// hold mu.
func (sim *simulation) setState(st state.State) {
	sim.st = st
	close(sim.stateChanged)
	sim.stateChanged = make(chan struct{})
}

func (sim *simulation) State() state.State {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	return sim.st
}

func (sim *simulation) StateChanged() <-chan struct{} {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	return sim.stateChanged
}

func (sim *simulation) Propose(ctx context.Context, actor cluster.Actor,
	commands ...state.Command) ([]state.Result, uint64, error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	sim.envMu.Lock()
	noQuorum := sim.nodeDown[1] && sim.nodeDown[2]
	sim.envMu.Unlock()
	if noQuorum {
		return nil, 0, errors.New("no quorum")
	}
	return sim.apply(actor.ID, commands...), sim.State().Index(), nil
}

func (sim *simulation) List() (list []cluster.Member) {
	for i := range sim.nodeDown {
		list = append(list, cluster.Member{ID: fmt.Sprint("node-", i+1)})
	}
	return list
}

func (sim *simulation) isNodeDown(i int) bool {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	return sim.nodeDown[i]
}

func (sim *simulation) ConfirmApplied(_ context.Context, m cluster.Member, _ uint64) (string, error) {
	if i := int(m.ID[5] - '1'); sim.isNodeDown(i) {
		return "", errors.New("no answer")
	}
	return "192.0.2.1:53", nil
}

func (sim *simulation) CheckServed(ctx context.Context, m cluster.Member, st state.State) error {
	_, err := sim.ConfirmApplied(ctx, m, st.Index())
	return err
}

func (sim *simulation) GenerateKeys(
	context.Context, state.ID, []keys.Algorithm, bool,
) ([]keys.Key, error) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if sim.keyGenFails {
		return nil, errors.New("key generator failed")
	}
	return []keys.Key{{Payload: "v=DKIM1; k=rsa; p=" + rand.Text(), SealedPrivateKey: []byte("sealed")}}, nil
}

func (sim *simulation) sendNotify(_ context.Context, _ *platform.Secondary, apex dnsdata.Name) error {
	st := sim.State()
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if sim.secondaryDown {
		return errors.New("no reply to NOTIFY")
	}
	if current := sim.servedByNodes(st); apex != sim.zoneRejectedBySecondary && current.serials[apex] != 0 {
		time.AfterFunc(time.Second+sim.zoneTransferDelay, func() {
			sim.envMu.Lock()
			defer sim.envMu.Unlock()
			data := sim.secondaryZones[apex]
			canTransfer := !sim.secondaryDown && apex != sim.zoneRejectedBySecondary
			if canTransfer && (data == nil || int32(current.serials[apex]-data.serials[apex]) > 0) {
				sim.secondaryZones[apex] = current
				if apex == zone.CatalogName {
					// The secondary deletes the zones that have left the catalog (RFC 9432, section
					// 5.3), except for the one that it rejects.
					maps.DeleteFunc(sim.secondaryZones, func(name dnsdata.Name, _ *servedDNSData) bool {
						return current.serials[name] == 0 && name != sim.zoneRejectedBySecondary
					})
				}
			}
		})
	}
	return nil
}

func (sim *simulation) querySerial(_ context.Context, _ netip.Addr,
	_ *platform.Secondary, apex dnsdata.Name) (uint32, error) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if sim.secondaryDown {
		return 0, errors.New("no reply")
	}
	if sim.secondaryZones[apex] == nil {
		return 0, errors.New("no such zone")
	}
	return sim.secondaryZones[apex].serials[apex], nil
}

func newSimulation(t testing.TB, seed uint64) *simulation {
	sim := &simulation{
		Node:                     leadertest.NewNode(t, state.MaxStorageVersion),
		st:                       state.Empty(),
		t:                        t,
		rng:                      mrand.New(mrand.NewPCG(seed, 0)),
		stateChanged:             make(chan struct{}),
		customerTargetsByName:    map[dnsdata.Name][]dnsdata.Name{},
		isDelegation:             map[dnsdata.Name]bool{},
		unreachableCustomerZones: map[dnsdata.Name]bool{},
		changeTimeByCustomerZone: map[dnsdata.Name]time.Time{},
		removalTimeByTarget:      map[dnsdata.Name]time.Time{},
		secondaryZones:           map[dnsdata.Name]*servedDNSData{},
		eventCounts:              map[string]int{},
	}
	sim.leader = New(Config{
		Node: sim, Serving: sim, Keyring: sim, KEKs: keystest.NewKEKs([32]byte{1}),
		Logger: slog.New(slog.DiscardHandler), Now: time.Now, Random: rand.Reader,
		Checks:           checks.Config{Prober: simulatedProber{sim}},
		NameServers:      nameservers.Config{SendNotify: sim.sendNotify, QuerySerial: sim.querySerial},
		MaxRoundInterval: simRoundInterval, MinRoundInterval: simRoundInterval,
	})
	policy := keys.DefaultPolicy()
	policy.Period = 30 * 24 * time.Hour
	backup := leadertest.PutSecondary().(platform.PutSecondary)
	backup.ServesDelegatedZones = true
	sim.mustApply(state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion}})
	sim.mustApply(state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "mailer"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{
			ID:   "default",
			Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: policy},
		}, backup)
	for i := range 3 {
		sim.mustApply(accounts.AddTenant{ID: fmt.Sprint("t", i), Name: fmt.Sprint("t", i)})
	}
	return sim
}

func (sim *simulation) mustApply(commands ...state.Command) {
	for i, r := range sim.apply("admin", commands...) {
		if r.Rejection != nil {
			sim.t.Fatalf("%T: %v", commands[i], r.Rejection)
		}
	}
}

func (sim *simulation) startTerm() {
	ctx, cancel := context.WithCancel(context.Background())
	sim.cancelTerm = cancel
	sim.termDone = make(chan struct{})
	sim.termStart = time.Now()
	go func() { defer close(sim.termDone); sim.leader.Lead(ctx) }()
}

func (sim *simulation) endTerm() { sim.cancelTerm(); <-sim.termDone }

// addDomain adds a domain whose customer has not created any records yet.
func (sim *simulation) addDomain() *state.Domain {
	sim.numDomainsCreated++
	var id state.ID
	binary.BigEndian.PutUint64(id[:8], uint64(sim.numDomainsCreated)*0x9e3779b97f4a7c15)
	id[15] = byte(sim.numDomainsCreated)
	mode := zone.ModeCNAME
	if sim.rng.IntN(2) == 0 {
		mode = zone.ModeDelegated
	}
	name := parseName(sim.t, fmt.Sprintf("send.c%d.test.", sim.numDomainsCreated))
	tenant := fmt.Sprint("t", sim.rng.IntN(3))
	if t, _ := sim.State().Accounts().Tenant(tenant); t.Suspended { // it could add no domain
		sim.mustApply(accounts.PatchTenant{ID: tenant, Suspended: new(false)})
	}
	r := sim.apply("api", state.AddDomain{
		ID: id, Name: name, Mode: mode, Tenant: tenant, Pool: "default",
		RegisteredDomain: leadertest.RegistrableDomainOf(name), PurchasedDomain: leadertest.RegistrableDomainOf(name),
	})
	if r[0].Rejection != nil {
		sim.t.Fatalf("AddDomain was rejected: %v", r[0].Rejection)
	}
	d, _ := sim.State().Domain(id)
	return d
}

// setCustomerRecords makes the customer's DNS contain exactly the required records of d for which
// include returns true.
func (sim *simulation) setCustomerRecords(d *state.Domain, include func(i int) bool) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	sim.changeTimeByCustomerZone[leadertest.RegistrableDomainOf(d.Name)] = time.Now()
	records := d.CustomerRecords()
	for _, r := range records {
		if slices.Contains(sim.customerTargetsByName[r.Owner], r.Target) {
			sim.removalTimeByTarget[r.Target] = time.Now()
		}
	}
	for _, r := range records {
		delete(sim.customerTargetsByName, r.Owner)
	}
	for i, r := range records {
		sim.isDelegation[r.Owner] = r.Type == "NS"
		if include(i) {
			sim.customerTargetsByName[r.Owner] = append(sim.customerTargetsByName[r.Owner], r.Target)
		}
	}
}

// addConfiguredDomains adds domains whose customers have created all their records.
func (sim *simulation) addConfiguredDomains(count int) (list []*state.Domain) {
	for range count {
		d := sim.addDomain()
		sim.setCustomerRecords(d, includeAllRecords)
		list = append(list, d)
	}
	return list
}

func includeAllRecords(int) bool { return true }
func includeNoRecords(int) bool  { return false }

// pointRecordsAtWrongTarget makes all of d's records point to wrongTarget.
func (sim *simulation) pointRecordsAtWrongTarget(d *state.Domain) {
	sim.setCustomerRecords(d, includeNoRecords)
	sim.locked(func() {
		for _, r := range d.CustomerRecords() {
			sim.customerTargetsByName[r.Owner] = []dnsdata.Name{wrongTarget}
		}
	})
}

func (sim *simulation) locked(change func()) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	change()
}

// changeNodesDNSView runs a change to the nodes' view of the customers' DNS, and records that the
// leader may have missed something until now.
func (sim *simulation) changeNodesDNSView(change func()) {
	sim.locked(func() {
		wasFirewalled := sim.isFirewalled
		change()
		sim.lastVisibilityChangeAt = time.Now()
		if wasFirewalled && !sim.isFirewalled {
			sim.firewallOpenedAt = time.Now()
		}
	})
}

// setZoneUnreachable begins or ends an outage of the customer's zone that contains d.
func (sim *simulation) setZoneUnreachable(d *state.Domain, isUnreachable bool) {
	sim.changeNodesDNSView(func() {
		sim.unreachableCustomerZones[leadertest.RegistrableDomainOf(d.Name)] = isUnreachable
		sim.changeTimeByCustomerZone[leadertest.RegistrableDomainOf(d.Name)] = time.Now()
	})
}

// randomDomain returns a random domain, or nil if there is none.
func (sim *simulation) randomDomain() *state.Domain {
	all := slices.Collect(sim.State().Domains(state.ID{}))
	if len(all) == 0 {
		return nil
	}
	return all[sim.rng.IntN(len(all))]
}

func laterTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
