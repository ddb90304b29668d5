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

// years is a platform that lives for years without an operator: the whole leader, three nodes, a secondary,
// customers who edit their DNS. Everything around the leader can fail.
type years struct {
	*fakeNode // holds the machine
	t         testing.TB
	r         *mrand.Rand
	leader    *Leader
	end       context.CancelFunc
	done      chan struct{}
	led       time.Time // when the term began

	news chan struct{} // closed at each change; fakeNode.mu guards it

	w     sync.Mutex // guards what follows
	leads map[zone.Name][]zone.Name
	cut   map[zone.Name]bool // they are name servers
	dead  map[zone.Name]bool
	quiet [3]bool   // nodes that do not answer the leader. The leader is 0
	blind [3]bool   // nodes that reach no customer's name server
	lies  [3]bool   // nodes whose resolvers say that nothing is there
	busy  zone.Name // whose name servers have no time for anybody
	// gone is when a customer removed the record that pointed to a name, and unsure when the leader last could not know of such changes.
	gone   map[zone.Name]time.Time
	unsure time.Time
	down   bool          // the secondary
	lag    time.Duration // until it has copied a zone
	reject zone.Name
	copies map[zone.Name]*served // what it has of each zone
	latest *served               // what the nodes have
	noKeys bool                  // the key generator fails
	backup state.State
	born   int
	count  map[string]int
}

// served is what a machine has in DNS.
type served struct {
	index   uint64
	serials map[zone.Name]uint32
	texts   map[zone.Name]string // of keys
}

// serve gives what the nodes have in DNS. Call it with w.
func (y *years) serve(m state.State) *served {
	if y.latest != nil && y.latest.index >= m.Index() {
		return y.latest
	}
	y.latest = &served{m.Index(), map[zone.Name]uint32{}, map[zone.Name]string{}}
	for one := range m.PlatformConfig().Secondaries() {
		for _, z := range slices.AppendSeq(m.DelegatedZonesChangedSince(state.Empty()), m.PlatformConfig().ZonesFollowedBy(one)) {
			y.latest.serials[z.Apex] = z.Serial
		}
	}
	for d := range m.Domains(state.ID{}) {
		for _, k := range d.Ring().Keys {
			if name, err := d.KeyName(k); err == nil {
				y.latest.texts[name] = k.Payload
			}
		}
	}
	return y.latest
}

// copyOf is the secondary's copy of the zone that has a name; nil: it has none. Call it with w.
func (y *years) copyOf(name zone.Name) *served {
	for ; name.NumLabels() > 1; name = name.Parent() {
		if has := y.copies[name]; has != nil {
			return has
		}
	}
	return nil
}

// eyes are how one node sees the customers' DNS.
type eyes struct {
	*years
	node int
}

func (e eyes) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	e.w.Lock()
	defer e.w.Unlock()
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t, z := &traces[i], zoneOf(q.Name)
		t.Question, t.Zone = q, z
		if z == e.busy {
			dnsprobe.MarkServerBusy(ctx)
		}
		first := hostOf(z)
		for server := first; server < first+2; server++ {
			if e.dead[z] || z == e.busy || e.blind[e.node] {
				t.Failures = append(t.Failures, serverName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: serverName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			if to := e.leads[q.Name]; len(to) > 0 && !e.lies[e.node] {
				v.TTL = 3600
				switch {
				case e.cut[q.Name] && q.Type == zone.TypeNS:
					v.Outcome = dnsprobe.OutcomeRecords
					for _, n := range to {
						v.Records = append(v.Records, dnsprobe.RR{Type: zone.TypeNS, Value: n.String(), Name: n})
					}
				case e.cut[q.Name]:
					v.Outcome = dnsprobe.OutcomeNoData
				case to[0] == astray:
					v.Aliases = to[:1]
				default:
					v.Outcome, v.Aliases = dnsprobe.OutcomeOwnZone, to[:1]
				}
			}
			if t.Views = append(t.Views, v); len(t.Views) == r.ServersPerZone {
				break
			}
		}
	}
	return traces, nil
}

// astray is where customers point their records by mistake.
var astray, _ = zone.ParseName("mail.elsewhere.test.")

// hostOf are the servers of a zone. Two of three zones are at one large DNS host, the others have servers of their own.
func hostOf(z zone.Name) int {
	if alone(z) {
		return 100 + serversOf(z)
	}
	return 0
}

func alone(z zone.Name) bool {
	sum := 0
	for i := range len(z) {
		sum += int(z[i])
	}
	return sum%3 == 0
}

func (eyes) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}
func (eyes) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }
func (eyes) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}

func (y *years) apply(who string, commands ...state.Command) []state.Result {
	y.mu.Lock()
	defer y.mu.Unlock()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: max(y.machine.Time(), time.Now().Unix()), Actor: who, Command: c}
	}
	m, results, _ := y.machine.Apply(y.machine.Index()+1, entries)
	y.entries += len(commands)
	for i, c := range commands {
		if end, ok := c.(state.ExpireDomain); ok && results[i].Changed {
			y.checkEnd(m, end.ID)
		}
	}
	for d := range m.Domains(state.ID{}) {
		if old, ok := y.machine.Domain(d.ID); ok && m.CanSign(d) && old.Answers != d.Answers {
			y.checkSwitch(old, d, commands[0])
		}
	}
	y.replace(m)
	return results
}

// checkEnd fails if a pending domain ends although a node can see all its records. Call it with mu.
func (y *years) checkEnd(after state.State, id state.ID) {
	d, ok := y.machine.Domain(id)
	if _, stays := after.Domain(id); !ok || stays || d.State != state.DomainPending {
		return
	}
	y.note("pending domain ended")
	if found, of, dead := y.truth(d); found == of && !dead && y.seeing() > 0 {
		y.t.Errorf("%s: %s ended, and all of its records were there", today(), d.Name.Host())
	}
}

// checkSwitch fails if a key begins to sign that a receiver cannot find, and if the leader could have known that. Call it with mu.
func (y *years) checkSwitch(old, d *state.Domain, by state.Command) {
	was := old.Ring()
	before, _ := was.ActiveKey(keys.RSA2048)
	k, ok := d.Ring().ActiveKey(keys.RSA2048)
	if !ok || k.ID == before.ID {
		return
	}
	y.note("key began to sign")
	name, err := d.KeyName(k)
	must(y.t, err)
	y.w.Lock()
	defer y.w.Unlock()
	if has := y.copyOf(name); has != nil && has.texts[name] != k.Payload && !was.PendingSwitch[k.Algorithm].IsEmergency() {
		y.t.Errorf("%s: %s signs with key %d, and the secondary does not have it", today(), d.Name.Host(), k.ID)
	}
	var gone time.Time
	for _, r := range d.CustomerRecords() {
		if r.Purpose == state.PurposeDelegation || r.Target == name {
			if slices.Contains(y.leads[r.Owner], r.Target) {
				return
			}
			gone = later(gone, y.gone[r.Target])
		}
	}
	knows := 2 * day // by the daily check
	stolen := was.PendingSwitch[k.Algorithm].IsEmergency()
	switch by := by.(type) {
	case state.StepKey:
		if was.SwitchCanWait(k.Algorithm) {
			knows = 2 * freshFor
		}
	case state.RotateKeys:
		stolen = by.To == state.RotateEmergency
	case state.AdvanceRotation:
		r, _ := y.machine.Rotations().Get(by.ID)
		stolen = r.Emergency && !r.Drill
	}
	switch {
	case stolen && (d.Mode == zone.ModeDelegated || k.Selector == before.Selector): // nobody finds the stolen key either
	case !gone.IsZero() && (y.dead[zoneOf(d.Name)] || y.blind != [3]bool{} || y.lies != [3]bool{} || time.Since(later(gone, y.unsure)) < knows):
	default:
		y.t.Errorf("%s: after %T, %s (%v, %s) signs with key %d, and its record is gone since %s", today(), by, d.Name.Host(), d.Mode, d.State, k.ID, gone.UTC())
	}
}

func today() string { return time.Now().UTC().Format(time.DateTime) }

// note counts what happens.
func (y *years) note(what string) {
	y.w.Lock()
	defer y.w.Unlock()
	y.count[what]++
}

// replace has a new machine, and wakes who waits for it. Call it with mu.
func (y *years) replace(m state.State) {
	y.machine = m
	close(y.news)
	y.news = make(chan struct{})
}

func (y *years) Changed() <-chan struct{} {
	y.mu.Lock()
	defer y.mu.Unlock()
	return y.news
}

func (y *years) Propose(ctx context.Context, who cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	y.w.Lock()
	alone := y.quiet[1] && y.quiet[2]
	y.w.Unlock()
	if alone {
		return nil, 0, errors.New("no majority")
	}
	return y.apply(who.ID, commands...), y.State().Index(), nil
}

func (y *years) List() (list []cluster.Member) {
	for i := range y.quiet {
		list = append(list, cluster.Member{ID: fmt.Sprint("node-", i+1)})
	}
	return list
}

func (y *years) isQuiet(i int) bool {
	y.w.Lock()
	defer y.w.Unlock()
	return y.quiet[i]
}

func (y *years) ConfirmApplied(_ context.Context, m cluster.Member, _ uint64) (string, error) {
	if i := int(m.ID[5] - '1'); y.isQuiet(i) {
		return "", errors.New("no answer")
	}
	return "192.0.2.1:53", nil
}

func (y *years) CallHelper(ctx context.Context, turn int, ask, reply any) bool {
	i := 1 + turn%2
	if y.isQuiet(i) {
		return false
	}
	body, _ := cbor.Marshal(ask)
	said, err := y.others[i-1].HandleHelperCall(ctx, body)
	if err != nil {
		return false
	}
	out, _ := cbor.Marshal(said)
	return cbor.Unmarshal(out, reply) == nil
}

func (y *years) FetchedDomains(context.Context, int, int, int64) (ids []state.ID) {
	return nil
}
func (y *years) Signers(context.Context) ([]keyusage.SignerStatus, []string) { return nil, nil }
func (y *years) KeyReportsAt(_ context.Context, now int64, of []keyusage.KeyRef) []keyusage.KeyReport {
	uses := make([]keyusage.KeyReport, len(of))
	for i := range uses {
		uses[i].CountedSince = now - 40*24*3600
		for n := range y.quiet {
			if y.isQuiet(n) {
				uses[i].UnreachableNodes = append(uses[i].UnreachableNodes, fmt.Sprint("node-", n+1))
			}
		}
	}
	return uses
}

func (y *years) GenerateNextKeys(_ context.Context, _ fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error) {
	d, ok := y.State().Domain(id)
	if !ok {
		return nil, errNoDomain
	}
	y.w.Lock()
	defer y.w.Unlock()
	if y.noKeys {
		return nil, errors.New("the key generator fails")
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

// texts answers for the nodes and for the secondary.
func (y *years) texts(_ context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error) {
	m := y.State()
	y.w.Lock()
	defer y.w.Unlock()
	second := strings.HasPrefix(server, "203.0.113.")
	if second && y.down {
		return nil, errors.New("i/o timeout")
	}
	told := make([]zone.TXTAnswer, len(names))
	for i, name := range names {
		has := y.serve(m)
		if second {
			has = y.copyOf(name)
		}
		if has == nil || has.texts[name] == "" {
			told[i].Problem = "NXDOMAIN"
		} else {
			told[i].Text = has.texts[name]
		}
	}
	return told, nil
}

func (y *years) notify(_ context.Context, _ *platform.Secondary, apex zone.Name) error {
	m := y.State()
	y.w.Lock()
	defer y.w.Unlock()
	if y.down {
		return errors.New("no reply to NOTIFY")
	}
	if now := y.serve(m); apex != y.reject && now.serials[apex] != 0 {
		time.AfterFunc(time.Second+y.lag, func() {
			y.w.Lock()
			defer y.w.Unlock()
			if has := y.copies[apex]; !y.down && apex != y.reject && (has == nil || int32(now.serials[apex]-has.serials[apex]) > 0) {
				y.copies[apex] = now
				if apex == zone.CatalogName { // it deletes the zones that have left the catalog (RFC 9432 section 5.3), but for the one that it is stuck with
					maps.DeleteFunc(y.copies, func(name zone.Name, _ *served) bool { return now.serials[name] == 0 && name != y.reject })
				}
			}
		})
	}
	return nil
}

func (y *years) serial(_ context.Context, _ netip.Addr, _ *platform.Secondary, apex zone.Name) (uint32, error) {
	y.w.Lock()
	defer y.w.Unlock()
	if y.down {
		return 0, errors.New("no reply")
	}
	if y.copies[apex] == nil {
		return 0, errors.New("it has no such zone")
	}
	return y.copies[apex].serials[apex], nil
}

func newYears(t testing.TB, seed uint64) *years {
	y := &years{fakeNode: &fakeNode{t: t, machine: state.Empty()}, t: t, r: mrand.New(mrand.NewPCG(seed, 0)), news: make(chan struct{}),
		leads: map[zone.Name][]zone.Name{}, cut: map[zone.Name]bool{}, dead: map[zone.Name]bool{}, gone: map[zone.Name]time.Time{},
		copies: map[zone.Name]*served{}, count: map[string]int{}}
	config := func(i int) Config {
		return Config{Node: y, Serving: y, Keyring: y, KeyUsage: y, KEKs: keys.NewMemoryKEKs([32]byte{1}), Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
			Now: time.Now, Random: rand.Reader, Prober: eyes{y, i}, QueryTXT: y.texts, SendNotify: y.notify, QuerySerial: y.serial, MaxRoundInterval: idle, RejectionBackoff: 3 * idle, MinRoundInterval: idle}
	}
	for i := range 3 {
		l, err := New(config(i))
		must(t, err)
		if i == 0 {
			y.leader = l
		} else {
			y.others = append(y.others, l)
		}
	}
	policy := keys.DefaultPolicy()
	policy.Period, policy.MinRetireInterval, policy.RetireInterval, policy.MaxRetireInterval = 30*24*time.Hour, 7*24*time.Hour, 7*24*time.Hour, 9*24*time.Hour
	backup := addBackup().(platform.PutSecondary)
	backup.ServesDelegated = true
	y.must(state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "mailer"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: policy}}, backup)
	for i := range 3 {
		y.must(accounts.AddTenant{ID: fmt.Sprint("t", i), Name: fmt.Sprint("t", i)})
	}
	return y
}

func (y *years) must(commands ...state.Command) {
	for i, r := range y.apply("admin", commands...) {
		if r.Rejection != nil {
			y.t.Fatalf("%T: %v", commands[i], r.Rejection)
		}
	}
}

func (y *years) lead() {
	ctx, end := context.WithCancel(context.Background())
	y.end, y.done, y.led = end, make(chan struct{}), time.Now()
	go func() { defer close(y.done); y.leader.Lead(ctx) }()
}

func (y *years) fall() { y.end(); <-y.done }

// join adds a domain whose customer has added nothing yet.
func (y *years) join() *state.Domain {
	y.born++
	var id state.ID
	binary.BigEndian.PutUint64(id[:8], uint64(y.born)*0x9e3779b97f4a7c15)
	id[15] = byte(y.born)
	mode := zone.ModeCNAME
	if y.r.IntN(2) == 0 {
		mode = zone.ModeDelegated
	}
	name := parseName(y.t, fmt.Sprintf("send.c%d.test.", y.born))
	r := y.apply("api", state.AddDomain{ID: id, Name: name, Mode: mode, Tenant: fmt.Sprint("t", y.r.IntN(3)), Pool: "default", RegisteredDomain: zoneOf(name), PaidDomain: zoneOf(name)})
	if r[0].Rejection != nil {
		y.t.Fatalf("a new domain is refused: %v", r[0].Rejection)
	}
	d, _ := y.State().Domain(id)
	return d
}

// edit has a customer's DNS contain some of the records; each says which.
func (y *years) edit(d *state.Domain, has func(i int) bool) {
	y.w.Lock()
	defer y.w.Unlock()
	records := d.CustomerRecords()
	for _, r := range records {
		if slices.Contains(y.leads[r.Owner], r.Target) {
			y.gone[r.Target] = time.Now()
		}
	}
	for _, r := range records {
		delete(y.leads, r.Owner)
	}
	for i, r := range records {
		y.cut[r.Owner] = r.Type == "NS"
		if has(i) {
			y.leads[r.Owner] = append(y.leads[r.Owner], r.Target)
		}
	}
}

// settle adds domains whose customers have added all records.
func (y *years) settle(count int) (list []*state.Domain) {
	for range count {
		d := y.join()
		y.edit(d, everyRecord)
		list = append(list, d)
	}
	return list
}

func everyRecord(int) bool { return true }
func noRecord(int) bool    { return false }

// mislead has a customer's records point to a wrong name.
func (y *years) mislead(d *state.Domain) {
	y.edit(d, noRecord)
	y.set(func() {
		for _, r := range d.CustomerRecords() {
			y.leads[r.Owner] = []zone.Name{astray}
		}
	})
}

func (y *years) set(change func()) {
	y.w.Lock()
	defer y.w.Unlock()
	change()
}

// see changes what nodes see of customers' DNS.
func (y *years) see(change func()) {
	y.set(func() { change(); y.unsure = time.Now() })
}

// any is one of the domains; nil: there is none.
func (y *years) any() *state.Domain {
	all := slices.Collect(y.State().Domains(state.ID{}))
	if len(all) == 0 {
		return nil
	}
	return all[y.r.IntN(len(all))]
}
