package leader

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/cluster"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// What whole nodes do under a leader is tested in package cluster. Here is what needs none.

// fakeNode has a machine and no cluster.
type fakeNode struct {
	Node
	ServingNodes
	Keyring
	KeyUsage
	t       testing.TB
	mu      sync.Mutex // guards machine, entries and stuck
	machine state.State
	entries int           // that were proposed
	stuck   bool          // nothing is committed
	active  []state.ID    // domains that mail servers use
	others  []*Leader     // of the other nodes
	wakes   time.Duration // see Changed
	address string        // of node-1's link
}

func (n *fakeNode) State() state.State {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine
}

func (n *fakeNode) SetLeaderJobs(cluster.LeaderJobs) {}

func (n *fakeNode) ConfirmApplied(context.Context, cluster.Member, uint64) (string, error) {
	return "192.0.2.1:53", nil
}

// apply changes the machine.
func (n *fakeNode) apply(commands ...state.Command) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: max(n.machine.Time(), time.Now().Unix()), Actor: "test", Command: c}
	}
	m, results, _ := n.machine.Apply(n.machine.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			n.t.Fatalf("%T: %v", commands[i], r.Rejection)
		}
	}
	n.machine = m
}

// newLeader is a leader in a term whose goroutines do not run, and its node, which has the
// testCluster zone p-dns.test with ns1 and ns2.
func newLeader(t testing.TB, change func(*Config)) (*Leader, *fakeNode) {
	t.Helper()
	n := &fakeNode{t: t, machine: state.Empty()}
	n.apply(
		state.SetSettings{Settings: state.Settings{ClusterID: "test"}},
		platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
	)
	c := Config{Node: n, Serving: n, Keyring: n, KeyUsage: n, KEKs: keys.NewMemoryKEKs([32]byte{1}), Logger: slog.New(slog.DiscardHandler), Now: time.Now, Random: rand.Reader}
	change(&c)
	l, err := New(c)
	must(t, err)
	of := &term{Config: l.c, leader: l, ctx: context.Background()}
	of.rotator, of.propagation = newRotator(of), &propagation{term: of, waits: make(map[propagationKey]PropagationWait)}
	of.dnsChecks, of.parents, of.hooks, of.secondaries = newDNSChecks(of), &parentChecks{term: of}, newWebhooks(of), newSecondaries(of)
	of.ended, of.certificate = newEndedKeys(of), &certificates{term: of}
	l.term.Store(of)
	return l, n
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parseName(t testing.TB, text string) zone.Name {
	t.Helper()
	n, err := zone.ParseName(text)
	must(t, err)
	return n
}

func TestANodeAnswersForTheLeaderInItsTermAlone(t *testing.T) {
	l, _ := newLeader(t, func(*Config) {})
	if reply, err := l.HandleLeaderCall([]byte{0xa0}); err != nil || reply == nil {
		t.Errorf("the leader says %v, %v", reply, err)
	}
	if _, err := l.HandleLeaderCall([]byte("no CBOR")); err == nil {
		t.Error("a question that cannot be read is answered")
	}
	l.term.Store(nil)
	if _, err := l.HandleLeaderCall([]byte{0xa0}); err == nil {
		t.Error("a node that does not lead answers as the leader")
	}
}

func TestMissingPartsAreNamed(t *testing.T) {
	n, c := &fakeNode{}, Config{}
	for _, part := range []struct {
		name string
		set  func()
	}{
		{"Node", func() { c.Node = n }}, {"Serving", func() { c.Serving = n }}, {"Material", func() { c.Keyring = n }}, {"Usage", func() { c.KeyUsage = n }},
		{"KEKs", func() { c.KEKs = keys.NewMemoryKEKs([32]byte{1}) }}, {"Logger", func() { c.Logger = slog.New(slog.DiscardHandler) }},
		{"Now", func() { c.Now = time.Now }}, {"Random", func() { c.Random = rand.Reader }},
	} {
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), part.name+" is not set") {
			t.Errorf("without %s: %v", part.name, err)
		}
		part.set()
	}
	if _, err := New(c); err != nil {
		t.Error(err)
	}
}

func TestPropagationCheckTellsWhatAListenerAnswersOfEachKey(t *testing.T) {
	l, n := newLeader(t, func(c *Config) {
		c.QueryTXT = func(_ context.Context, server string, names []zone.Name) (told []zone.TXTAnswer, err error) {
			for _, name := range names {
				one := zone.TXTAnswer{Text: "key of " + name.Host()}
				if strings.HasPrefix(name.Host(), "nothing") {
					one = zone.TXTAnswer{Problem: "NXDOMAIN"}
				}
				told = append(told, one)
			}
			return told, nil
		}
	})
	a, b, nothing := parseName(t, "a.test."), parseName(t, "b.test."), parseName(t, "nothing.test.")
	whys := l.term.Load().propagation.ask(t.Context(), cluster.Member{ID: "node-1"}, n.State().Index(), []record{
		{name: a, text: "key of a.test"}, {name: b, text: "key of b.test"}, {name: nothing, text: "x"}, {name: a, text: "another"}, {},
	})
	want := []string{"", "", "192.0.2.1:53 answers NXDOMAIN", "192.0.2.1:53 answers another record", ""}
	if fmt.Sprintf("%q", whys) != fmt.Sprintf("%q", want) {
		t.Errorf("%q, want %q", whys, want)
	}
}

// theft has a leader whose tenants say that keys were stolen. Those whose names begin with "old" are not new.
func theft(t *testing.T, tenants ...string) (l *Leader, n *fakeNode, stolen func(i int, tenant string) state.ID) {
	l, n = newLeader(t, func(*Config) {})
	n.apply(
		state.SetSettings{Settings: state.Settings{ClusterID: "test", VerificationDisabled: true}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: keys.DefaultPolicy()}},
	)
	for _, tenant := range tenants {
		add := accounts.AddTenant{ID: tenant, Name: tenant}
		if strings.HasPrefix(tenant, "old") {
			add.MaxChanges = accounts.DefaultTenantChanges
		}
		n.apply(add)
	}
	return l, n, func(i int, tenant string) state.ID {
		id := state.ID{0: byte(i), 1: byte(i >> 8), 2: 1}
		name := parseName(t, fmt.Sprintf("c%d.%s.test.", i, tenant))
		key := keys.Material{Algorithm: keys.RSA2048, ID: 1, Payload: "v=DKIM1; k=rsa; p=" + id.String(), Sealed: []byte("sealed key of " + id.String())}
		add := state.AddDomain{ID: id, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default", RegisteredDomain: name.Parent(), PaidDomain: name.Parent(), Active: []keys.Material{key}}
		n.apply(add, state.RotateKeys{Domain: id, To: state.RotateEmergency, OldKeyAction: keys.ActionRevokeWhenSwitched})
		return id
	}
}

// A tenant says that the keys of all its domains were stolen. Another one's stolen key is replaced in the next round all the same.
func TestStolenKeysOfOneTenantDelayNobodyElses(t *testing.T) {
	l, n, stolen := theft(t, "flood", "acme")
	for i := range 2 * pageTasks {
		stolen(i, "flood")
	}
	id := stolen(0xffff, "acme")
	found := l.term.Load().rotator.find(n.State())
	if len(found.publish) != shareKeys+1 || found.publish[shareKeys].Domain != id {
		t.Errorf("the next round makes keys for %+v", found.publish)
	}
}

// Strangers say so in many accounts.
func TestStolenKeysOfManyAccountsLeaveRoomForOthers(t *testing.T) {
	l, n, stolen := theft(t, "free0", "free1", "free2", "old")
	for i := range 2 * pageTasks {
		stolen(i, fmt.Sprint("free", i%3))
	}
	id := stolen(0xffff, "old")
	found := l.term.Load().rotator.find(n.State())
	if len(found.publish) != shareKeys+1 || found.publish[shareKeys].Domain != id {
		t.Errorf("the next round makes keys for %+v", found.publish)
	}
}

// Strangers revoke keys all day. The staff still hears of a mail server that signs with another customer's revoked key.
func TestEndedKeysOfStrangersLeaveRoomForOthers(t *testing.T) {
	l, n, stolen := theft(t, "free0", "free1", "old")
	revoked := func(i int, tenant string) state.ID {
		id := stolen(i, tenant)
		d, _ := n.State().Domain(id)
		n.apply(state.RevokeKey{Domain: id, Selector: d.Selector(d.Ring().Keys[0]), Force: true})
		return id
	}
	id := revoked(0xffff, "old")
	for i := range maxEnded + 2 {
		revoked(i, fmt.Sprint("free", i%2))
	}
	e := l.term.Load().ended
	e.find()
	if _, ok := e.watched[keyusage.KeyRef{Domain: id, Key: 1}]; !ok || len(e.watched) > maxEnded/2+1 {
		t.Errorf("%d keys are watched, the customer's among them: %t", len(e.watched), ok)
	}
}

// What is wrong with name servers, mail servers and DNS checks is seen by the leader alone.
func TestTheLeaderSaysWhatOnlyItSees(t *testing.T) {
	l, n := newLeader(t, func(*Config) {})
	of, now := l.term.Load(), time.Now()
	apex := parseName(t, "p-dns.test.")
	mx := keyusage.Signer{Name: "mx-1"}
	of.ended.using = []RevokedKeyUse{{Signer: mx, NumKeys: 1, Since: 1}}
	of.certificate.why = "the CA does not answer"
	of.dnsChecks.counts.preserved = 5
	of.dnsChecks.known = map[state.ID]*watched{{1}: {due: now.Add(-time.Hour).Unix(), next: now.Unix()}}
	if got, want := codes(append(l.Issues(), lagging(map[keyusage.Signer]int{mx: 2})...)), "customer_dns, revoked_keys mx-1, dns_checks_late, public_certificate, mail_server_lags mx-1"; got != want {
		t.Errorf("%s, want %s", got, want)
	}

	// A machine was lost, and its node removed. A name server still has its address. Behind NAT, no name server has the address of a node.
	w := of.parents
	w.zones = map[zone.Name]*checkedParent{apex: {last: ParentCheck{UnreachableServers: []silentServer{{Address: netip.MustParseAddr("192.0.2.53")}}}}}
	if got := codes(w.wrong(now)); got != "" {
		t.Errorf("behind NAT: %s", got)
	}
	n.address = "192.0.2.54:7301"
	if got := codes(w.wrong(now)); got != "server_address ns1" {
		t.Errorf("after a machine was lost: %s", got)
	}

	// Behind NAT, no node may ever reach the public addresses. If the parent zone is right, nobody knows what that means.
	view := zone.ParentView{Hosts: []zone.ParentHost{{Address: netip.MustParseAddr("192.0.2.53"), QueryProblem: "no reply"}}}
	unreached := ParentCheck{Zone: apex, Status: parentSame}
	unreached.resolves(n.State(), []zone.ParentServer{parentSays(t, "ns1=192.0.2.53")}, &view, now)
	for want, differences := range map[string][]ParentDifference{"zone_unknown p-dns.test": nil, "parents p-dns.test": {{Kind: faultGlue, Name: apex}}} {
		w.zones, unreached.Differences = map[zone.Name]*checkedParent{apex: {}}, differences
		w.note(unreached, now)
		w.note(unreached, now)
		if got := codes(w.wrong(now)); got != want {
			t.Errorf("never reached: %q, want %q", got, want)
		}
	}

	// If a check that somebody asked for has reached them before, the machine notes that.
	if notes := w.above(n.State()); len(notes) != 0 {
		t.Errorf("never reached: %+v", notes)
	}
	w.reached.Store(apex, true)
	if notes := w.above(n.State()); len(notes) != 1 || !notes[0].Resolvable {
		t.Errorf("reached once: %+v", notes)
	}

	// A zone that was never found is about to be delegated. One that was found is an alarm, unless another node finds it.
	down := ParentCheck{Zone: apex, Status: parentDiffers, DownReason: "no server answers"}
	for _, c := range []struct{ found, elsewhere, harm bool }{{false, false, false}, {true, false, true}, {true, true, false}} {
		w.zones = map[zone.Name]*checkedParent{apex: {}}
		n.apply(platform.RecordParentStatus{Apex: apex, Resolvable: c.found})
		down.elsewhere = c.elsewhere
		w.note(down, now)
		w.note(down, now)
		if got := w.wrong(now); codes(got) != "zone_not_found p-dns.test" || got[0].BreaksMail != c.harm {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func codes(list []cluster.Issue) string {
	var all []string
	for _, w := range list {
		all = append(all, strings.TrimSpace(w.Code+" "+w.Subject))
	}
	return strings.Join(all, ", ")
}
