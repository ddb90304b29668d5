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
	*fakeNode // holds the replicated state
	t         testing.TB
	rng       *mrand.Rand
	leader    *Leader
	cancel    context.CancelFunc
	done      chan struct{}
	termStart time.Time

	changed chan struct{} // closed at each state change; guarded by fakeNode.mu

	envMu        sync.Mutex // guards the fields below
	targets      map[zone.Name][]zone.Name
	isDelegation map[zone.Name]bool // the targets are name servers, not aliases
	deadZones    map[zone.Name]bool
	nodeDown     [3]bool   // nodes that do not answer the leader, which is node 0
	nodeIsolated [3]bool   // nodes that cannot reach customers' name servers
	resolverLies [3]bool   // nodes whose resolvers deny that any record exists
	busyZone     zone.Name // zone whose name servers are overloaded
	// removedAt is when a customer removed the record that pointed to each target. lastBlindSpot is
	// the last time at which the leader may have been unable to notice such a change.
	removedAt         map[zone.Name]time.Time
	lastBlindSpot     time.Time
	secondaryDown     bool
	transferDelay     time.Duration // time that the secondary needs to transfer a zone
	rejectedZone      zone.Name
	secondaryZones    map[zone.Name]*servedData // the secondary's copy of each zone
	primaryData       *servedData               // the data that the nodes serve
	keyGenFails       bool
	backup            state.State
	numDomainsCreated int
	eventCounts       map[string]int
}

// servedData holds the DNS data that one version of the state produces.
type servedData struct {
	index      uint64
	serials    map[zone.Name]uint32
	keyRecords map[zone.Name]string // TXT values of DKIM keys
}

// servedByNodes returns the DNS data that the nodes serve. The caller must hold envMu.
func (sim *simulation) servedByNodes(st state.State) *servedData {
	if sim.primaryData != nil && sim.primaryData.index >= st.Index() {
		return sim.primaryData
	}
	sim.primaryData = &servedData{st.Index(), map[zone.Name]uint32{}, map[zone.Name]string{}}
	for sec := range st.PlatformConfig().Secondaries() {
		for _, z := range slices.AppendSeq(st.DelegatedZonesChangedSince(state.Empty()), st.PlatformConfig().ZonesFollowedBy(sec)) {
			sim.primaryData.serials[z.Apex] = z.Serial
		}
	}
	for d := range st.Domains(state.ID{}) {
		for _, k := range d.Ring().Keys {
			if name, err := d.KeyName(k); err == nil {
				sim.primaryData.keyRecords[name] = k.Payload
			}
		}
	}
	return sim.primaryData
}

// secondaryCopyOf returns the secondary's copy of the zone that contains name, or nil if it has
// none. The caller must hold envMu.
func (sim *simulation) secondaryCopyOf(name zone.Name) *servedData {
	for ; name.NumLabels() > 1; name = name.Parent() {
		if data := sim.secondaryZones[name]; data != nil {
			return data
		}
	}
	return nil
}

// A nodeProber is one node's view of the customers' DNS.
type nodeProber struct {
	*simulation
	node int
}

func (p nodeProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	p.envMu.Lock()
	defer p.envMu.Unlock()
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t, z := &traces[i], registrableOf(q.Name)
		t.Question, t.Zone = q, z
		if z == p.busyZone {
			dnsprobe.MarkServerBusy(ctx)
		}
		first := firstServerOf(z)
		for server := first; server < first+2; server++ {
			if p.deadZones[z] || z == p.busyZone || p.nodeIsolated[p.node] {
				t.Failures = append(t.Failures, serverName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: serverName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			if to := p.targets[q.Name]; len(to) > 0 && !p.resolverLies[p.node] {
				v.TTL = 3600
				switch {
				case p.isDelegation[q.Name] && q.Type == zone.TypeNS:
					v.Outcome = dnsprobe.OutcomeRecords
					for _, n := range to {
						v.Records = append(v.Records, dnsprobe.RR{Type: zone.TypeNS, Value: n.String(), Name: n})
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

// firstServerOf returns the number of the first of a zone's two name servers. Two thirds of the
// zones are at one large DNS provider, and the others have their own servers.
func firstServerOf(z zone.Name) int {
	if hasOwnServers(z) {
		return 100 + providerServerOf(z)
	}
	return 0
}

func hasOwnServers(z zone.Name) bool {
	sum := 0
	for i := range len(z) {
		sum += int(z[i])
	}
	return sum%3 == 0
}

func (nodeProber) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}
func (nodeProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }
func (nodeProber) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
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
			sim.checkExpiry(st, expire.ID)
		}
	}
	for d := range st.Domains(state.ID{}) {
		if old, ok := sim.st.Domain(d.ID); ok && st.CanSign(d) && old.Answers != d.Answers {
			sim.checkKeySwitch(old, d, commands[0])
		}
	}
	sim.setState(st)
	return results
}

// checkExpiry fails the test if a pending domain is deleted although a node can see all its
// records. The caller must hold mu.
func (sim *simulation) checkExpiry(after state.State, id state.ID) {
	d, ok := sim.st.Domain(id)
	if _, stays := after.Domain(id); !ok || stays || d.State != state.DomainPending {
		return
	}
	sim.countEvent("pending domain ended")
	if found, total, deadZones := sim.actualRecords(d); found == total && !deadZones && sim.numNodesSeeingDNS() > 0 {
		sim.t.Errorf("%s: %s expired although all its records exist", nowString(), d.Name.Host())
	}
}

// checkKeySwitch fails the test if a key starts to sign although receivers cannot find its record
// and the leader could have known that. The caller must hold mu.
func (sim *simulation) checkKeySwitch(old, d *state.Domain, cmd state.Command) {
	oldRing := old.Ring()
	before, _ := oldRing.ActiveKey(keys.RSA2048)
	k, ok := d.Ring().ActiveKey(keys.RSA2048)
	if !ok || k.ID == before.ID {
		return
	}
	sim.countEvent("key began to sign")
	name, err := d.KeyName(k)
	must(sim.t, err)
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if data := sim.secondaryCopyOf(name); data != nil && data.keyRecords[name] != k.Payload && !oldRing.PendingSwitch[k.Algorithm].IsEmergency() {
		sim.t.Errorf("%s: %s signs with key %d, which the secondary does not serve", nowString(), d.Name.Host(), k.ID)
	}
	var removedAt time.Time
	for _, r := range d.CustomerRecords() {
		if r.Purpose == state.PurposeDelegation || r.Target == name {
			if slices.Contains(sim.targets[r.Owner], r.Target) {
				return
			}
			removedAt = laterTime(removedAt, sim.removedAt[r.Target])
		}
	}
	detectionDelay := 2 * day // allows for the daily scan
	stolen := oldRing.PendingSwitch[k.Algorithm].IsEmergency()
	switch cmd := cmd.(type) {
	case state.StepKey:
		if oldRing.SwitchCanWait(k.Algorithm) {
			detectionDelay = 2 * switchCheckTTL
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
	case !removedAt.IsZero() && (sim.deadZones[registrableOf(d.Name)] || sim.nodeIsolated != [3]bool{} || sim.resolverLies != [3]bool{} || time.Since(laterTime(removedAt, sim.lastBlindSpot)) < detectionDelay):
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
	close(sim.changed)
	sim.changed = make(chan struct{})
}

func (sim *simulation) Changed() <-chan struct{} {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	return sim.changed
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

func (sim *simulation) CallHelper(ctx context.Context, helperIndex int, req, reply any) bool {
	i := 1 + helperIndex%2
	if sim.isNodeDown(i) {
		return false
	}
	body, _ := cbor.Marshal(req)
	resp, err := sim.helpers[i-1].HandleHelperCall(ctx, body)
	if err != nil {
		return false
	}
	out, _ := cbor.Marshal(resp)
	return cbor.Unmarshal(out, reply) == nil
}

func (sim *simulation) FetchedDomains(context.Context, int, int, int64) (ids []state.ID) {
	return nil
}
func (sim *simulation) Signers(context.Context) ([]keyusage.SignerStatus, []string) { return nil, nil }
func (sim *simulation) KeyReportsAt(_ context.Context, now int64, refs []keyusage.KeyRef) []keyusage.KeyReport {
	reports := make([]keyusage.KeyReport, len(refs))
	for i := range reports {
		reports[i].CountedSince = now - 40*24*3600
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
		return nil, errNoDomain
	}
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	if sim.keyGenFails {
		return nil, errors.New("key generator failed")
	}
	place, err := d.Ring().NextPlacement(algorithms[0], time.Now().Unix())
	if err != nil {
		return nil, err
	}
	if place.Selector == "" {
		place.Selector, _ = keys.NewUniqueSelector(rand.Reader, time.Now())
	}
	text := fmt.Sprintf("%x", mrand.Uint64())
	return []keys.Material{{Algorithm: algorithms[0], ID: place.ID, Selector: place.Selector, Payload: "v=DKIM1; k=rsa; p=" + text, Sealed: []byte("sealed key of " + text)}}, nil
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
	if current := sim.servedByNodes(st); apex != sim.rejectedZone && current.serials[apex] != 0 {
		time.AfterFunc(time.Second+sim.transferDelay, func() {
			sim.envMu.Lock()
			defer sim.envMu.Unlock()
			if data := sim.secondaryZones[apex]; !sim.secondaryDown && apex != sim.rejectedZone && (data == nil || int32(current.serials[apex]-data.serials[apex]) > 0) {
				sim.secondaryZones[apex] = current
				if apex == zone.CatalogName {
					// The secondary deletes the zones that have left the catalog (RFC 9432, section
					// 5.3), except for the one that it rejects.
					maps.DeleteFunc(sim.secondaryZones, func(name zone.Name, _ *servedData) bool {
						return current.serials[name] == 0 && name != sim.rejectedZone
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
	sim := &simulation{fakeNode: &fakeNode{t: t, st: state.Empty()}, t: t, rng: mrand.New(mrand.NewPCG(seed, 0)), changed: make(chan struct{}),
		targets: map[zone.Name][]zone.Name{}, isDelegation: map[zone.Name]bool{}, deadZones: map[zone.Name]bool{}, removedAt: map[zone.Name]time.Time{},
		secondaryZones: map[zone.Name]*servedData{}, eventCounts: map[string]int{}}
	config := func(i int) Config {
		return Config{Node: sim, Serving: sim, Keyring: sim, KeyUsage: sim, KEKs: keys.NewMemoryKEKs([32]byte{1}), Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
			Now: time.Now, Random: rand.Reader, Prober: nodeProber{sim, i}, QueryTXT: sim.queryTXT, SendNotify: sim.sendNotify, QuerySerial: sim.querySerial, MaxRoundInterval: simRoundInterval, RejectionBackoff: 3 * simRoundInterval, minRoundInterval: simRoundInterval}
	}
	for i := range 3 {
		l, err := New(config(i))
		must(t, err)
		if i == 0 {
			sim.leader = l
		} else {
			sim.helpers = append(sim.helpers, l)
		}
	}
	policy := keys.DefaultPolicy()
	policy.Period = 30 * 24 * time.Hour
	policy.MinRetireInterval = 7 * 24 * time.Hour
	policy.RetireInterval = 7 * 24 * time.Hour
	policy.MaxRetireInterval = 9 * 24 * time.Hour
	backup := putBackupSecondary().(platform.PutSecondary)
	backup.ServesDelegated = true
	sim.mustApply(state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "mailer"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: policy}}, backup)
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
	sim.cancel = cancel
	sim.done = make(chan struct{})
	sim.termStart = time.Now()
	go func() { defer close(sim.done); sim.leader.Lead(ctx) }()
}

func (sim *simulation) endTerm() { sim.cancel(); <-sim.done }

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
	r := sim.apply("api", state.AddDomain{ID: id, Name: name, Mode: mode, Tenant: fmt.Sprint("t", sim.rng.IntN(3)), Pool: "default", RegisteredDomain: registrableOf(name), PaidDomain: registrableOf(name)})
	if r[0].Rejection != nil {
		sim.t.Fatalf("AddDomain was rejected: %v", r[0].Rejection)
	}
	d, _ := sim.State().Domain(id)
	return d
}

// setRecords makes the customer's DNS contain exactly the required records of d for which include
// returns true.
func (sim *simulation) setRecords(d *state.Domain, include func(i int) bool) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	records := d.CustomerRecords()
	for _, r := range records {
		if slices.Contains(sim.targets[r.Owner], r.Target) {
			sim.removedAt[r.Target] = time.Now()
		}
	}
	for _, r := range records {
		delete(sim.targets, r.Owner)
	}
	for i, r := range records {
		sim.isDelegation[r.Owner] = r.Type == "NS"
		if include(i) {
			sim.targets[r.Owner] = append(sim.targets[r.Owner], r.Target)
		}
	}
}

// addConfiguredDomains adds domains whose customers have created all their records.
func (sim *simulation) addConfiguredDomains(count int) (list []*state.Domain) {
	for range count {
		d := sim.addDomain()
		sim.setRecords(d, allRecords)
		list = append(list, d)
	}
	return list
}

func allRecords(int) bool { return true }
func noRecords(int) bool  { return false }

// pointRecordsAtWrongTarget makes all of d's records point to wrongTarget.
func (sim *simulation) pointRecordsAtWrongTarget(d *state.Domain) {
	sim.setRecords(d, noRecords)
	sim.locked(func() {
		for _, r := range d.CustomerRecords() {
			sim.targets[r.Owner] = []zone.Name{wrongTarget}
		}
	})
}

func (sim *simulation) locked(change func()) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	change()
}

// changeVisibility runs a change to the nodes' view of the customers' DNS, and records that the
// leader may have missed something until now.
func (sim *simulation) changeVisibility(change func()) {
	sim.locked(func() { change(); sim.lastBlindSpot = time.Now() })
}

// randomDomain returns a random domain, or nil if there is none.
func (sim *simulation) randomDomain() *state.Domain {
	all := slices.Collect(sim.State().Domains(state.ID{}))
	if len(all) == 0 {
		return nil
	}
	return all[sim.rng.IntN(len(all))]
}
