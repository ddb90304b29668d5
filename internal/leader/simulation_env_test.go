package leader

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	mrand "math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/zone"
)

// A simulation runs a platform for years of virtual time without an operator. It has all the
// leader's jobs, three nodes, a secondary, and customers who edit their DNS. Everything around the
// leader can fail.
type simulation struct {
	*fakeNode  // holds the replicated state
	t          testing.TB
	rng        *mrand.Rand
	leader     *Leader
	cancelTerm context.CancelFunc
	termDone   chan struct{}
	termStart  time.Time

	stateChanged chan struct{} // closed at each state change; guarded by fakeNode.mu

	envMu                    sync.Mutex // guards the fields below
	customerTargetsByName    map[zone.Name][]zone.Name
	isDelegation             map[zone.Name]bool // the targets are name servers, not aliases
	unreachableCustomerZones map[zone.Name]bool
	nodeDown                 [3]bool   // nodes that do not answer the leader, which is node 0
	nodeCannotReachCustomers [3]bool   // nodes that cannot reach customers' name servers
	resolverDeniesRecords    [3]bool   // nodes whose resolvers deny that any record exists
	overloadedCustomerZone   zone.Name // zone whose name servers are overloaded
	// removalTimeByTarget is when a customer removed the record that pointed to each target.
	// lastVisibilityChangeAt is the last time at which the leader may have been unable to notice
	// such a change.
	removalTimeByTarget     map[zone.Name]time.Time
	lastVisibilityChangeAt  time.Time
	secondaryDown           bool
	zoneTransferDelay       time.Duration // time that the secondary needs to transfer a zone
	zoneRejectedBySecondary zone.Name
	secondaryZones          map[zone.Name]*servedDNSData // the secondary's copy of each zone
	primaryData             *servedDNSData               // the data that the nodes serve
	keyGenFails             bool
	backup                  state.State
	numDomainsCreated       int
	eventCounts             map[string]int
}

// servedDNSData holds the DNS data that one version of the state produces.
type servedDNSData struct {
	logIndex   uint64
	serials    map[zone.Name]uint32
	keyRecords map[zone.Name]string // TXT values of DKIM keys
}

// servedByNodes returns the DNS data that the nodes serve. The caller must hold envMu.
func (sim *simulation) servedByNodes(st state.State) *servedDNSData {
	if sim.primaryData != nil && sim.primaryData.logIndex >= st.Index() {
		return sim.primaryData
	}
	sim.primaryData = &servedDNSData{st.Index(), map[zone.Name]uint32{}, map[zone.Name]string{}}
	for sec := range st.PlatformConfig().Secondaries() {
		for _, z := range slices.AppendSeq(st.DelegatedZonesChangedSince(state.Empty()), st.PlatformConfig().ZonesTransferredBy(sec)) {
			sim.primaryData.serials[z.Apex] = z.Serial
		}
	}
	for d := range st.Domains(state.ID{}) {
		for _, k := range d.Ring().Keys {
			if name, err := d.KeyRecordName(k); err == nil {
				sim.primaryData.keyRecords[name] = k.Payload
			}
		}
	}
	return sim.primaryData
}

// secondaryCopyOf returns the secondary's copy of the zone that contains name, or nil if it has
// none. The caller must hold envMu.
func (sim *simulation) secondaryCopyOf(name zone.Name) *servedDNSData {
	for ; name.NumLabels() > 1; name = name.Parent() {
		if data := sim.secondaryZones[name]; data != nil {
			return data
		}
	}
	return nil
}

// A simulatedNodeProber is one node's view of the customers' DNS.
type simulatedNodeProber struct {
	*simulation
	nodeIndex int
}

func (p simulatedNodeProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	p.envMu.Lock()
	defer p.envMu.Unlock()
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t, z := &traces[i], registrableDomainOf(q.Name)
		t.Question, t.Zone = q, z
		if z == p.overloadedCustomerZone {
			dnsprobe.MarkServerBusy(ctx)
		}
		first := firstNameServerNumber(z)
		for server := first; server < first+2; server++ {
			if p.unreachableCustomerZones[z] || z == p.overloadedCustomerZone || p.nodeCannotReachCustomers[p.nodeIndex] {
				t.ServerFailures = append(t.ServerFailures, fakeNameServerName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: fakeNameServerName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			if to := p.customerTargetsByName[q.Name]; len(to) > 0 && !p.resolverDeniesRecords[p.nodeIndex] {
				v.TTL = 3600
				switch {
				case p.isDelegation[q.Name] && q.Type == zone.TypeNS:
					v.Outcome = dnsprobe.OutcomeRecords
					for _, n := range to {
						v.Records = append(v.Records, dnsprobe.RR{Type: zone.TypeNS, Value: n.String(), TargetName: n})
					}
				case p.isDelegation[q.Name]:
					v.Outcome = dnsprobe.OutcomeNoData
				case to[0] == wrongTarget:
					v.Aliases = to[:1]
				default:
					v.Outcome = dnsprobe.OutcomeOwnZone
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
var wrongTarget, _ = zone.ParseName("mail.elsewhere.test.")

// firstNameServerNumber returns the number of the first of a zone's two name servers. Two thirds of
// the zones are at one large DNS provider, and the others have their own servers.
func firstNameServerNumber(z zone.Name) int {
	if hasDedicatedNameServers(z) {
		return 100 + firstProviderServerNumber(z)
	}
	return 0
}

func hasDedicatedNameServers(z zone.Name) bool {
	sum := 0
	for i := range len(z) {
		sum += int(z[i])
	}
	return sum%3 == 0
}

func (simulatedNodeProber) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}
func (simulatedNodeProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }
func (simulatedNodeProber) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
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
	sim.numProposed += len(commands)
	for i, c := range commands {
		if expire, ok := c.(state.ExpireDomain); ok && results[i].Changed {
			sim.assertExpiryJustified(st, expire.ID)
		}
	}
	for d := range st.Domains(state.ID{}) {
		if old, ok := sim.st.Domain(d.ID); ok && st.CanSign(d) && old.Answers != d.Answers {
			sim.assertKeySwitchSafe(old, d, commands[0])
		}
	}
	sim.setState(st)
	return results
}

// assertExpiryJustified fails the test if a pending domain is deleted although a node can see all
// its records. The caller must hold mu.
func (sim *simulation) assertExpiryJustified(after state.State, id state.ID) {
	d, ok := sim.st.Domain(id)
	if _, stays := after.Domain(id); !ok || stays || d.State != state.DomainPending {
		return
	}
	sim.countEvent("pending domain ended")
	if found, total, deadZones := sim.countCustomerRecords(d); found == total && !deadZones && sim.numNodesSeeingDNS() > 0 {
		sim.t.Errorf("%s: %s expired although all its records exist", nowString(), d.Name.Host())
	}
}

// assertKeySwitchSafe fails the test if a key starts to sign although receivers cannot find its
// record and the leader could have known that. The caller must hold mu.
func (sim *simulation) assertKeySwitchSafe(old, d *state.Domain, cmd state.Command) {
	oldRing := old.Ring()
	before, _ := oldRing.ActiveKey(keys.RSA2048)
	k, ok := d.Ring().ActiveKey(keys.RSA2048)
	if !ok || k.ID == before.ID {
		return
	}
	sim.countEvent("key began to sign")
	name, err := d.KeyRecordName(k)
	must(sim.t, err)
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if data := sim.secondaryCopyOf(name); data != nil && data.keyRecords[name] != k.Payload && !oldRing.PendingSwitch[k.Algorithm].IsEmergency() {
		sim.t.Errorf("%s: %s signs with key %d, which the secondary does not serve", nowString(), d.Name.Host(), k.ID)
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
	detectionDelay := 2 * day // allows for the daily scan
	stolen := oldRing.PendingSwitch[k.Algorithm].IsEmergency()
	switch cmd := cmd.(type) {
	case state.StepKey:
		if oldRing.NextSwitchIsRoutine(k.Algorithm) {
			detectionDelay = 2 * preSwitchCheckValidity
		}
	case state.RotateKeys:
		stolen = cmd.To == state.RotateEmergency
	case state.AdvanceRotation:
		r, _ := sim.st.Rotations().Get(cmd.ID)
		stolen = r.Emergency && !r.Drill
	}
	switch {
	case stolen && (d.Mode == zone.ModeDelegated || k.Selector == before.Selector):
		// Receivers cannot find the stolen key either.
	case !removedAt.IsZero() && (sim.unreachableCustomerZones[registrableDomainOf(d.Name)] || sim.nodeCannotReachCustomers != [3]bool{} || sim.resolverDeniesRecords != [3]bool{} || time.Since(laterTime(removedAt, sim.lastVisibilityChangeAt)) < detectionDelay):
	default:
		sim.t.Errorf("%s: after %T, %s (%v, %s) signs with key %d, whose record was removed at %s", nowString(), cmd, d.Name.Host(), d.Mode, d.State, k.ID, removedAt.UTC())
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

func (sim *simulation) StateChanged() <-chan struct{} {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	return sim.stateChanged
}

func (sim *simulation) Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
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

func (sim *simulation) CallHelperNode(ctx context.Context, helperIndex int, req, reply any) bool {
	i := 1 + helperIndex%2
	if sim.isNodeDown(i) {
		return false
	}
	body, _ := cbor.Marshal(req)
	resp, err := sim.otherNodes[i-1].HandleHelperCall(ctx, body)
	if err != nil {
		return false
	}
	out, _ := cbor.Marshal(resp)
	return cbor.Unmarshal(out, reply) == nil
}

func (sim *simulation) DomainsWithKeyFetches(context.Context, int, int, int64) (ids []state.ID) {
	return nil
}
func (sim *simulation) Signers(context.Context) ([]keyusage.SignerStatus, []string) { return nil, nil }
func (sim *simulation) KeyReports(_ context.Context, refs []keyusage.KeyRef) []keyusage.KeyReport {
	reports := make([]keyusage.KeyReport, len(refs))
	for i := range reports {
		for n := range sim.nodeDown {
			if sim.isNodeDown(n) {
				reports[i].UnreachableNodes = append(reports[i].UnreachableNodes, fmt.Sprint("node-", n+1))
			}
		}
	}
	return reports
}

func (sim *simulation) GenerateNextKeys(_ context.Context, _ fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error) {
	d, ok := sim.State().Domain(id)
	if !ok {
		return nil, errDomainNotFound
	}
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if sim.keyGenFails {
		return nil, errors.New("key generator failed")
	}
	place, err := d.Ring().NextIDAndSelector(algorithms[0], time.Now().Unix())
	if err != nil {
		return nil, err
	}
	if place.Selector == "" {
		place.Selector, _ = keys.NewUniqueSelector(rand.Reader, time.Now())
	}
	text := fmt.Sprintf("%x", mrand.Uint64())
	return []keys.Material{{Algorithm: algorithms[0], SealedForKeyID: place.ID, Selector: place.Selector, Payload: "v=DKIM1; k=rsa; p=" + text, SealedPrivateKey: []byte("sealed key of " + text)}}, nil
}

// queryTXT answers TXT queries for the nodes and for the secondary.
func (sim *simulation) queryTXT(_ context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error) {
	st := sim.State()
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	isSecondary := strings.HasPrefix(server, "203.0.113.")
	if isSecondary && sim.secondaryDown {
		return nil, errors.New("i/o timeout")
	}
	answers := make([]zone.TXTAnswer, len(names))
	for i, name := range names {
		data := sim.servedByNodes(st)
		if isSecondary {
			data = sim.secondaryCopyOf(name)
		}
		if data == nil || data.keyRecords[name] == "" {
			answers[i].Problem = "NXDOMAIN"
		} else {
			answers[i].Text = data.keyRecords[name]
		}
	}
	return answers, nil
}

func (sim *simulation) sendNotify(_ context.Context, _ *platform.Secondary, apex zone.Name) error {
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
			if data := sim.secondaryZones[apex]; !sim.secondaryDown && apex != sim.zoneRejectedBySecondary && (data == nil || int32(current.serials[apex]-data.serials[apex]) > 0) {
				sim.secondaryZones[apex] = current
				if apex == zone.CatalogName {
					// The secondary deletes the zones that have left the catalog (RFC 9432, section
					// 5.3), except for the one that it rejects.
					maps.DeleteFunc(sim.secondaryZones, func(name zone.Name, _ *servedDNSData) bool {
						return current.serials[name] == 0 && name != sim.zoneRejectedBySecondary
					})
				}
			}
		})
	}
	return nil
}

func (sim *simulation) querySerial(_ context.Context, _ netip.Addr, _ *platform.Secondary, apex zone.Name) (uint32, error) {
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
	sim := &simulation{fakeNode: &fakeNode{t: t, st: state.Empty()}, t: t, rng: mrand.New(mrand.NewPCG(seed, 0)), stateChanged: make(chan struct{}),
		customerTargetsByName: map[zone.Name][]zone.Name{}, isDelegation: map[zone.Name]bool{}, unreachableCustomerZones: map[zone.Name]bool{}, removalTimeByTarget: map[zone.Name]time.Time{},
		secondaryZones: map[zone.Name]*servedDNSData{}, eventCounts: map[string]int{}}
	config := func(i int) Config {
		return Config{Node: sim, Serving: sim, Keyring: sim, KeyUsage: sim, KEKs: keys.NewMemoryKEKs([32]byte{1}), Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
			Now: time.Now, Random: rand.Reader, Prober: simulatedNodeProber{sim, i}, QueryTXT: sim.queryTXT, SendNotify: sim.sendNotify, QuerySerial: sim.querySerial, MaxRotatorRoundInterval: simRoundInterval, RejectionBackoff: 3 * simRoundInterval, minRoundInterval: simRoundInterval}
	}
	for i := range 3 {
		l, err := New(config(i))
		must(t, err)
		if i == 0 {
			sim.leader = l
		} else {
			sim.otherNodes = append(sim.otherNodes, l)
		}
	}
	policy := keys.DefaultPolicy()
	policy.Period = 30 * 24 * time.Hour
	policy.MinRetireInterval = 7 * 24 * time.Hour
	policy.RetireInterval = 7 * 24 * time.Hour
	backup := putTestSecondaryCommand().(platform.PutSecondary)
	backup.ServesDelegatedZones = true
	sim.mustApply(state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "mailer"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: policy}}, backup)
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
	r := sim.apply("api", state.AddDomain{ID: id, Name: name, Mode: mode, Tenant: fmt.Sprint("t", sim.rng.IntN(3)), Pool: "default", RegisteredDomain: registrableDomainOf(name), PurchasedDomain: registrableDomainOf(name)})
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
			sim.customerTargetsByName[r.Owner] = []zone.Name{wrongTarget}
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
	sim.locked(func() { change(); sim.lastVisibilityChangeAt = time.Now() })
}

// randomDomain returns a random domain, or nil if there is none.
func (sim *simulation) randomDomain() *state.Domain {
	all := slices.Collect(sim.State().Domains(state.ID{}))
	if len(all) == 0 {
		return nil
	}
	return all[sim.rng.IntN(len(all))]
}
