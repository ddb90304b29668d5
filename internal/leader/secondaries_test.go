package leader

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// StateChanged returns a channel that is closed after changeSignalInterval, as if the state had
// changed. If changeSignalInterval is zero, the channel never becomes ready.
func (n *fakeNode) StateChanged() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.changeSignalInterval == 0 {
		return nil
	}
	ch := make(chan struct{})
	time.AfterFunc(n.changeSignalInterval, func() { close(ch) })
	return ch
}

func (n *fakeNode) List() []cluster.Member {
	return []cluster.Member{{ID: "node-1", Address: n.peerAddress}}
}

// A fakeSecondary transfers a zone one second after it receives a NOTIFY for it.
type fakeSecondary struct {
	node *fakeNode

	mu               sync.Mutex // guards the fields below
	serials          map[dnsdata.Name]uint32
	down             bool         // does not answer at all
	failingAddr      netip.Addr   // address at which queries fail
	unreachableAddr  netip.Addr   // address at which queries fail with ErrNoAnswer
	transfersStuck   bool         // answers queries but transfers nothing
	rejectedZone     dnsdata.Name // zone that it never transfers
	refusesNotify    bool         // transfers from another secondary, and refuses NOTIFY from the nodes
	pollsWithoutTSIG bool         // ignores NOTIFY and transfers the zones within 90 seconds
	numNotifies      int
	numQueries       int
	parentDelegation string // the delegation in the parent zone
	dnssecSigned     bool
}

func (s *fakeSecondary) queryHost(_ context.Context, addr netip.Addr, apex dnsdata.Name) zone.ParentHost {
	s.mu.Lock()
	defer s.mu.Unlock()
	host := zone.ParentHost{Address: addr, Primary: apex}
	if s.dnssecSigned {
		host.SignedUntil = time.Now().AddDate(0, 0, 10).Unix()
	}
	return host
}

func (s *fakeSecondary) sendNotify(_ context.Context, sec *platform.Secondary, apex dnsdata.Name) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numNotifies++
	if s.down || slices.Contains(sec.Addresses, s.unreachableAddr) || slices.Contains(sec.Addresses, s.failingAddr) {
		return errors.New("no reply to NOTIFY")
	}
	current := serialInState(s.node.State(), apex)
	if s.pollsWithoutTSIG {
		time.AfterFunc(90*time.Second, func() { s.locked(func() { s.serials[apex] = max(s.serials[apex], current) }) })
		return ErrUnsignedReply
	}
	defer time.AfterFunc(time.Second, func() {
		current := serialInState(s.node.State(), apex)
		s.mu.Lock()
		defer s.mu.Unlock()
		canTransfer := !s.transfersStuck && !s.down && apex != s.rejectedZone
		if canTransfer && int32(current-s.serials[apex]) > 0 {
			s.serials[apex] = current
		}
	})
	if s.refusesNotify {
		return errors.New("NOTIFY failed with REFUSED")
	}
	return nil
}

func serialInState(st state.State, apex dnsdata.Name) uint32 {
	serial, _ := st.PlatformConfig().SerialOf(apex)
	for _, z := range st.Transfers().DelegatedZonesChangedSince(state.Empty()) {
		if z.Apex == apex {
			serial = z.Serial
		}
	}
	return serial
}

func (s *fakeSecondary) querySerial(_ context.Context, addr netip.Addr,
	_ *platform.Secondary, apex dnsdata.Name) (uint32, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numQueries++
	if s.down || addr == s.failingAddr {
		return 0, errors.New("no reply")
	}
	if addr == s.unreachableAddr {
		return 0, fmt.Errorf("%w at %s: network is unreachable", ErrNoAnswer, addr)
	}
	if s.serials[apex] == 0 {
		return 0, errors.New("no such zone")
	}
	return s.serials[apex], nil
}

func (s *fakeSecondary) locked(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// takeCounts returns the number of NOTIFYs and queries since the last call.
func (s *fakeSecondary) takeCounts() (notifies, queries int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	notifies, queries = s.numNotifies, s.numQueries
	s.numNotifies, s.numQueries = 0, 0
	return notifies, queries
}

// withSecondary runs test in virtual time, with a leader that monitors one newly added secondary.
func withSecondary(t *testing.T, test func(l *Leader, n *fakeNode, s *fakeSecondary)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &fakeSecondary{serials: make(map[dnsdata.Name]uint32)}
		l, n := newTestLeader(t, func(c *Config) {
			c.SendNotify = s.sendNotify
			c.QuerySerial = s.querySerial
			c.QueryZoneHost = s.queryHost
			c.Now = time.Now
			c.QueryParentZone = func(context.Context, dnsdata.Name) (zone.ParentView, error) {
				s.mu.Lock()
				defer s.mu.Unlock()
				return zone.ParentView{
					Parent:  parseName(t, "test."),
					Servers: []zone.ParentServer{parentServerWith(t, s.parentDelegation)},
				}, nil
			}
		})
		s.node = n
		s.parentDelegation = defaultDelegation
		n.changeSignalInterval = time.Second
		n.apply(putTestSecondaryCommand())
		tm := l.term.Load()
		ctx, cancel := context.WithCancel(t.Context())
		tm.ctx = ctx
		tm.wg.Go(tm.secondaryMonitor.run)
		tm.wg.Go(tm.parentChecker.run)
		defer func() { cancel(); tm.wg.Wait() }()
		test(l, n, s)
	})
}

func (n *fakeNode) mustGetTestSecondary(t testing.TB) platform.Secondary {
	t.Helper()
	s, ok := n.State().PlatformConfig().Secondary("backup1")
	if !ok {
		t.Fatal("secondary backup1 does not exist")
	}
	return *s
}

func TestSecondaryJoinsNSOnceItServesAllZones(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		s.locked(func() { s.down = true })
		time.Sleep(10 * time.Minute)
		if sec := n.mustGetTestSecondary(t); sec.ListedInNSAt != 0 {
			t.Error("unreachable secondary is listed in the NS records")
		}
		if issues := formatIssues(l.term.Load().secondaryMonitor.issues()); issues != "" {
			t.Errorf("issues for a secondary that is not set up yet = %s, want none", issues)
		}
		if queried := l.term.Load().secondaryMonitor.progress(n.State()); len(queried) != 0 {
			t.Error("keys wait for a secondary that is not set up yet")
		}
		s.locked(func() { s.down = false })
		time.Sleep(2 * maxSerialPollInterval)
		if one := n.mustGetTestSecondary(t); one.ListedInNSAt == 0 {
			t.Errorf("secondary serves all zones but is not listed in the NS records; states: %+v",
				l.term.Load().secondaryMonitor.listStates())
		}
	})
}

// A staleOnceNode returns an earlier state from the first call of State.
type staleOnceNode struct {
	*fakeNode
	stale *state.State
}

func (n *staleOnceNode) State() state.State {
	if st := n.stale; st != nil {
		n.stale = nil
		return *st
	}
	return n.fakeNode.State()
}

// A secondary is added again just after its watcher has seen the removal. The monitor starts no new
// watcher, because the old one is still registered, so the old one must continue.
func TestWatcherContinuesIfSecondaryIsAddedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeSecondary{serials: make(map[dnsdata.Name]uint32), down: true}
		l, n := newTestLeader(t, func(c *Config) {
			c.SendNotify = s.sendNotify
			c.QuerySerial = s.querySerial
		})
		removed := n.State()
		n.apply(putTestSecondaryCommand())
		sec := n.mustGetTestSecondary(t)
		tm := l.term.Load()
		tm.Node = &staleOnceNode{n, &removed}
		ctx, cancel := context.WithCancel(t.Context())
		tm.ctx = ctx
		defer tm.wg.Wait()
		defer cancel()
		w := &secondaryWatcher{secondaryMonitor: tm.secondaryMonitor, secondarySite: siteOf(&sec)}
		tm.secondaryMonitor.watchers[w.secondarySite] = w
		tm.wg.Go(w.run)
		synctest.Wait()
		if notifies, _ := s.takeCounts(); notifies == 0 {
			t.Error("the secondary got no NOTIFY, want one for each zone")
		}
	})
}

// A mistyped new address must never reach resolvers, and keys must not wait for it.
func TestSecondaryMovesOnlyToWorkingAddresses(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		move := func(to string) {
			next := putTestSecondaryCommand().(platform.PutSecondary)
			next.Addresses = []netip.Addr{netip.MustParseAddr(to)}
			next.Secret = nil
			n.apply(next)
		}
		checkListedAddr := func(want string) {
			t.Helper()
			if sec := n.mustGetTestSecondary(t); sec.Addresses[0].String() != want || !sec.IsListedInNS() {
				t.Errorf("listed addresses = %s, want %s; states: %+v",
					sec.Addresses, want, l.term.Load().secondaryMonitor.listStates())
			}
		}
		time.Sleep(time.Minute)
		s.locked(func() { s.failingAddr = netip.MustParseAddr("203.0.113.45") })
		move("203.0.113.45")
		time.Sleep(10 * time.Minute)
		checkListedAddr("203.0.113.53")
		monitor := l.term.Load().secondaryMonitor
		if queried := monitor.progress(n.State()); len(queried) != 1 || formatIssues(monitor.issues()) != "" {
			t.Errorf("after moving to a wrong address: keys wait for %+v, issues = %s; want only the old address and no issues", queried, formatIssues(monitor.issues()))
		}
		states := l.term.Load().secondaryMonitor.listStates()
		if len(states) != 1 || states[0].Problem != "" || states[0].NewAddressesProblem != "no reply" {
			t.Errorf("states = %+v, want one with only a NewAddressesProblem", states)
		}
		move("203.0.113.54")
		time.Sleep(2 * maxSerialPollInterval)
		checkListedAddr("203.0.113.54")
		if states := l.term.Load().secondaryMonitor.listStates(); len(states) != 1 ||
			states[0].BehindSince != 0 || states[0].NewAddressesProblem != "" {
			t.Errorf("states after the move = %+v, want one that is up to date", states)
		}
		if len(monitor.watchers) != 1 {
			t.Errorf("got %d watchers after the move, want 1", len(monitor.watchers))
		}
	})
}

// Nodes without IPv6 cannot query a secondary's IPv6 address, so keys wait only for its IPv4
// address, and vice versa. An unreachable address in a family that otherwise works may belong to a
// separate server, so it still counts.
func TestUnreachableAddressFamilyIsIgnored(t *testing.T) {
	v4 := netip.MustParseAddr("203.0.113.53")
	v6 := netip.MustParseAddr("2001:db8:1::53")
	other := netip.MustParseAddr("203.0.113.54")
	for _, c := range []struct {
		name            string
		addresses       []netip.Addr
		unreachableAddr netip.Addr
		wantEffective   []netip.Addr // nil if the secondary must not be listed
	}{
		{"no IPv6", []netip.Addr{v4, v6}, v6, []netip.Addr{v4}},
		{"no IPv4", []netip.Addr{v4, v6}, v4, []netip.Addr{v6}},
		{"second server unreachable", []netip.Addr{v4, other}, other, nil},
		{"one of two IPv4 addresses unreachable", []netip.Addr{v4, other, v6}, other, nil},
		{"only address unreachable", []netip.Addr{v4}, v4, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
				time.Sleep(time.Minute)
				monitor := l.term.Load().secondaryMonitor
				next := putTestSecondaryCommand().(platform.PutSecondary)
				next.Name, next.Addresses = "backup2", c.addresses
				next.Secret = &nodes.Secret{Name: platform.SecondarySecretName("backup2"), Sealed: next.Secret.Sealed}
				s.locked(func() { s.unreachableAddr = c.unreachableAddr })
				n.apply(platform.RemoveSecondary{Name: "backup1", Immediate: true}, next)
				time.Sleep(2 * maxSerialPollInterval)
				queried := monitor.progress(n.State())
				if c.wantEffective == nil {
					states := l.term.Load().secondaryMonitor.listStates()
					if len(queried) != 0 || !strings.Contains(states[0].Problem, "no response at "+
						c.unreachableAddr.String()) || states[0].IgnoredAddresses != "" {
						t.Errorf("keys wait for %+v, states = %+v; want the secondary unlisted, with a problem that names the address", queried, states)
					}
					return
				}
				if len(queried) != 1 || !slices.Equal(queried[0].Addresses, c.wantEffective) {
					t.Fatalf("keys wait for %+v, want addresses %v; states: %+v",
						queried, c.wantEffective, l.term.Load().secondaryMonitor.listStates())
				}
				states := l.term.Load().secondaryMonitor.listStates()
				if !strings.Contains(states[0].IgnoredAddresses, "no response at "+c.unreachableAddr.String()) ||
					states[0].Problem != "" {
					t.Errorf("states = %+v, want the unreachable address in IgnoredAddresses and no problem", states)
				}
				s.locked(func() { s.unreachableAddr = netip.Addr{} })
				time.Sleep(2 * maxSerialPollInterval)
				if queried := monitor.progress(n.State()); !slices.Equal(queried[0].Addresses, c.addresses) ||
					l.term.Load().secondaryMonitor.listStates()[0].IgnoredAddresses != "" {
					t.Errorf("after all addresses answer again, keys wait for %+v, want all addresses", queried)
				}
			})
		})
	}
}

// The secondary's operator must configure a new zone first. Meanwhile, keys in that zone do not
// wait for the secondary, because resolvers do not query it for that zone.
func TestNewZoneListsSecondaryAfterTransfer(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(time.Minute)
		apex := parseName(t, "new.test.")
		s.locked(func() { s.rejectedZone = apex })
		n.apply(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")})
		time.Sleep(10 * time.Minute)
		sec := n.mustGetTestSecondary(t)
		monitor := l.term.Load().secondaryMonitor
		queried := monitor.progress(n.State())
		if n.State().PlatformConfig().IsInNSRRset(&sec, apex) || len(queried) != 1 || !queried[0].IsZonePending(apex) {
			t.Errorf("secondary lacks the new zone; progress() = %+v, want the zone pending and the secondary not in its NS records", queried)
		}
		if issues := formatIssues(monitor.issues()); !strings.Contains(issues, "does not serve the new platform zone new.test yet (zone_refused)") || strings.Contains(issues, "blocks new keys") {
			t.Errorf("issues = %q, want one about the new zone that does not claim that keys wait", issues)
		}
		s.locked(func() { s.rejectedZone = "" })
		time.Sleep(2 * maxSerialPollInterval)
		if sec := n.mustGetTestSecondary(t); !n.State().PlatformConfig().IsInNSRRset(&sec, apex) ||
			formatIssues(monitor.issues()) != "" {
			t.Errorf("after the transfer: secondary = %+v, issues = %s; want it listed in the new zone and no issues",
				sec, formatIssues(monitor.issues()))
		}
	})
}

// A new secondary that rejects one of two platform zones is left out of that zone's NS records
// only.
func TestRejectedPlatformZoneDoesNotBlockOthers(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		n.apply(platform.RemoveSecondary{Name: "backup1", Immediate: true})
		apex := parseName(t, "new.test.")
		s.locked(func() { s.rejectedZone = apex })
		n.apply(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")}, putTestSecondaryCommand())
		time.Sleep(maxSecondaryLag + time.Minute)
		sec := n.mustGetTestSecondary(t)
		if sec.ListedInNSAt == 0 || !sec.IsZonePending(apex) || sec.IsZonePending(parseName(t, "p-dns.test.")) {
			t.Errorf("secondary = %+v, want it listed with only new.test pending; states: %+v",
				sec, l.term.Load().secondaryMonitor.listStates())
		}
		s.locked(func() { s.rejectedZone = "" })
		time.Sleep(2 * maxSerialPollInterval)
		if sec := n.mustGetTestSecondary(t); sec.IsZonePending(apex) {
			t.Errorf("new.test is still pending although the secondary serves it; states: %+v",
				l.term.Load().secondaryMonitor.listStates())
		}
	})
}

// The signing secondary notifies the other secondaries of changes, so they may refuse NOTIFY from
// the nodes.
func TestSecondaryFedBySigningSecondaryMayRefuseNotify(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		signer := putTestSecondaryCommand().(platform.PutSecondary)
		signer.Name = "signer1"
		signer.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.52")}
		signer.SignsZones = true
		signer.Secret = &nodes.Secret{Name: platform.SecondarySecretName("signer1"), Sealed: signer.Secret.Sealed}
		s.locked(func() { s.refusesNotify = true })
		n.apply(signer)
		time.Sleep(time.Minute)
		if n.mustGetTestSecondary(t).ListedInNSAt == 0 {
			t.Errorf("secondary that refuses NOTIFY is not listed; states: %+v",
				l.term.Load().secondaryMonitor.listStates())
		}
		s.locked(func() { s.transfersStuck = true })
		n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test"), Contact: parseName(t, "other.p-dns.test.")})
		time.Sleep(time.Minute)
		for _, c := range l.term.Load().secondaryMonitor.listStates() {
			if c.BehindSince == 0 || (c.Problem != "") != (c.Name == "signer1") {
				t.Errorf("state = %+v, want it behind, with a problem only for the signing secondary", c)
			}
		}
	})
}

// While the parent has a DS record, resolvers would reject the answers of a secondary without
// signatures.
func TestUnsignedSecondaryStaysOutOfNSWhileDSExists(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		signer := putTestSecondaryCommand().(platform.PutSecondary)
		signer.SignsZones, signer.Secret = true, nil
		n.apply(signer, platform.RecordParentStatus{Apex: parseName(t, "p-dns.test."), HasDS: true})
		time.Sleep(10 * time.Minute)
		c := l.term.Load().secondaryMonitor.listStates()[0]
		if n.mustGetTestSecondary(t).ListedInNSAt != 0 || c.BehindSince != 0 ||
			!strings.Contains(c.Problem, "returns no valid signature at 203.0.113.53") {
			t.Errorf("ListedInNSAt = %d, state = %+v; want it unlisted and up to date, with a signature problem",
				n.mustGetTestSecondary(t).ListedInNSAt, c)
		}
		s.locked(func() { s.dnssecSigned = true })
		time.Sleep(2 * maxSerialPollInterval)
		if n.mustGetTestSecondary(t).ListedInNSAt == 0 {
			t.Errorf("secondary serves signatures but is not listed; states: %+v",
				l.term.Load().secondaryMonitor.listStates())
		}
	})
}

// Signatures expire even if the zone does not change, so an unreachable signing secondary is an
// issue although it is up to date.
func TestUnreachableSigningSecondaryRaisesIssue(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		signer := putTestSecondaryCommand().(platform.PutSecondary)
		signer.SignsZones, signer.Secret = true, nil
		n.apply(signer)
		time.Sleep(10 * time.Minute)
		if issues := formatIssues(l.term.Load().secondaryMonitor.issues()); issues != "" ||
			n.mustGetTestSecondary(t).ListedInNSAt == 0 {
			t.Errorf("issues while the signing secondary answers = %q, want none and the secondary listed", issues)
		}
		s.locked(func() { s.down = true })
		time.Sleep(maxSecondaryLag + maxSerialPollInterval)
		if issues := formatIssues(l.term.Load().secondaryMonitor.issues()); !strings.Contains(issues, "signing secondary backup1 is not responding for p-dns.test") ||
			!strings.Contains(issues, "(signing_secondary_down)") {
			t.Errorf("issues while the signing secondary is down = %q, want one that reports it", issues)
		}
	})
}

// On a busy platform, the name servers of a DNS provider that transfers only periodically are
// always behind.
func TestAlwaysLaggingSecondaryStillJoinsNS(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		s.locked(func() { s.pollsWithoutTSIG = true })
		for i := range 60 {
			n.apply(platform.PutZone{
				Apex:    parseName(t, "p-dns.test."),
				Contact: parseName(t, []string{"a.test.", "b.test."}[i%2]),
			})
			time.Sleep(10 * time.Second)
		}
		c := l.term.Load().secondaryMonitor.listStates()[0]
		blamesNotify := strings.Contains(c.Problem, "accept from every node") && !strings.Contains(c.Problem, "TSIG")
		if n.mustGetTestSecondary(t).ListedInNSAt == 0 || !blamesNotify {
			t.Errorf("state = %+v, want the secondary listed, with a problem about NOTIFY and not TSIG", c)
		}
		time.Sleep(10 * time.Minute)
		if c := l.term.Load().secondaryMonitor.listStates()[0]; c.BehindSince != 0 || c.Problem != "" {
			t.Errorf("state after the changes stopped = %+v, want it up to date without a problem", c)
		}
	})
}

func TestNotifyRepeatsOnlyWhileSecondaryIsBehind(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		change := func(contact string) {
			n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, contact)})
		}
		onlyState := func() SecondaryState {
			states := l.term.Load().secondaryMonitor.listStates()
			if len(states) != 1 {
				t.Fatalf("states = %+v, want exactly one", states)
			}
			return states[0]
		}
		time.Sleep(time.Minute)
		s.takeCounts()
		time.Sleep(time.Hour)
		if notifies, queries := s.takeCounts(); notifies != 0 || queries > 130 {
			t.Errorf("an hour without changes caused %d NOTIFYs and %d queries, want 0 and at most 130",
				notifies, queries)
		}
		change("a.p-dns.test.")
		time.Sleep(5 * time.Second)
		if c := onlyState(); c.BehindSince != 0 || c.Serial != c.PrimarySerial || c.Problem != "" {
			t.Errorf("state 5s after a change = %+v, want it up to date", c)
		}

		s.locked(func() { s.transfersStuck = true })
		change("b.p-dns.test.")
		changedAt := time.Now()
		time.Sleep(10 * time.Minute)
		c := onlyState()
		if c.BehindSince < changedAt.Unix() || c.BehindSince > changedAt.Unix()+2 ||
			c.hasChange(n.State().Time(), c.PrimarySerial) {
			t.Errorf("want the secondary behind since %d, got state %+v", changedAt.Unix(), c)
		}
		issues := formatIssues(l.term.Load().secondaryMonitor.issues())
		if !strings.Contains(issues, "secondary_behind: secondary backup1 is out of date for p-dns.test") {
			t.Errorf("issues = %q, want secondary_behind for backup1", issues)
		}
		if notifies, _ := s.takeCounts(); notifies < 10 || notifies > 40 {
			t.Errorf("got %d NOTIFYs in ten minutes, want 10 to 40", notifies)
		}
		s.locked(func() { s.transfersStuck = false })
		time.Sleep(2 * maxSerialPollInterval)
		if c := onlyState(); c.BehindSince != 0 {
			t.Errorf("state after recovery = %+v, want BehindSince 0", c)
		}
	})
}

func TestSerialIsRaisedWhenSecondaryIsAhead(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		apex := parseName(t, "p-dns.test.")
		time.Sleep(time.Minute)
		p, _ := n.State().PlatformConfig().ZoneByApex(apex)
		s.locked(func() { s.serials[apex] = p.Serial + 1_000_000 })
		time.Sleep(2 * maxSerialPollInterval)
		if current, _ := n.State().PlatformConfig().ZoneByApex(apex); current.Serial != p.Serial+1_000_001 {
			t.Errorf("serial went from %d to %d, want it one past the secondary's, which was a million ahead",
				p.Serial, current.Serial)
		}
		time.Sleep(2 * maxSerialPollInterval)
		if c := l.term.Load().secondaryMonitor.listStates()[0]; c.Serial != p.Serial+1_000_001 || c.BehindSince != 0 {
			t.Errorf("state = %+v, want it up to date with the raised serial", c)
		}
	})
}

func TestRemovedSecondaryIsKeptUntilCachesExpire(t *testing.T) {
	testenv.MarkSlow(t)
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(time.Minute)
		n.mu.Lock()
		n.changeSignalInterval = time.Minute
		n.mu.Unlock()
		s.locked(func() { s.parentDelegation = defaultDelegation + " backup1=203.0.113.53" })
		time.Sleep(2 * parentCheckInterval)
		n.apply(platform.RemoveSecondary{Name: "backup1"})
		time.Sleep(assumedDelegationTTL + time.Hour)
		if n.mustGetTestSecondary(t).DeletingSince == 0 ||
			len(l.term.Load().secondaryMonitor.progress(n.State())) != 1 {
			t.Error("keys do not wait for a removed secondary that the parent still lists")
		}
		c := l.term.Load().secondaryMonitor.listStates()[0]
		if !strings.Contains(c.StillReferredBy, "the parent zone test;") {
			t.Errorf("state = %+v, want StillReferredBy to name the parent zone", c)
		}
		s.locked(func() { s.parentDelegation = defaultDelegation })
		time.Sleep(assumedDelegationTTL - time.Minute)
		n.mustGetTestSecondary(t)
		time.Sleep(5 * time.Minute)
		if _, exists := n.State().PlatformConfig().Secondary("backup1"); exists {
			t.Errorf("secondary still exists %s after the last reference to it was removed; states: %+v",
				assumedDelegationTTL, l.term.Load().secondaryMonitor.listStates())
		}
		time.Sleep(time.Minute)
		if states := l.term.Load().secondaryMonitor.listStates(); len(states) != 0 {
			t.Errorf("states after the removal = %+v, want none", states)
		}
	})
}

func TestKeysDoNotWaitForSecondaryMarkedDown(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(time.Minute)
		monitor := l.term.Load().secondaryMonitor
		if len(monitor.progress(n.State())) != 1 {
			t.Fatal("keys do not wait for a listed secondary")
		}
		s.locked(func() { s.down = true })
		n.apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(true)})
		time.Sleep(time.Hour)
		sec := n.mustGetTestSecondary(t)
		if sec.IsListedInNS() || len(monitor.progress(n.State())) != 0 || formatIssues(monitor.issues()) != "" {
			t.Errorf("marked down: secondary = %+v, issues = %s; want it unlisted and ignored, with no issues",
				sec, formatIssues(monitor.issues()))
		}
		n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "other.p-dns.test.")})
		s.locked(func() { s.down = false })
		time.Sleep(2 * maxSerialPollInterval)
		if c := l.term.Load().secondaryMonitor.listStates()[0]; c.BehindSince != 0 {
			t.Errorf("state of a running secondary that is marked down = %+v, want it kept up to date", c)
		}
		n.apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(false)})
		if sec := n.mustGetTestSecondary(t); !sec.IsListedInNS() || len(monitor.progress(n.State())) != 1 {
			t.Errorf("marked up again: secondary = %+v, want it listed and waited for", sec)
		}
	})
}

func putTestSecondaryCommand() state.Command {
	return platform.PutSecondary{
		Name: "backup1", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
		Secret: &nodes.Secret{
			Name:   platform.SecondarySecretName("backup1"),
			Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32),
		},
	}
}

// formatIssues returns the code and message of each issue, one per line.
func formatIssues(list []cluster.Issue) (text string) {
	for _, issue := range list {
		text += fmt.Sprintf("%s: %s (%s)\n", issue.Kind, issue.Message, issue.Cause)
	}
	return text
}
