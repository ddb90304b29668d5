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
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Changed wakes who waits after a time, as if something had changed; 0: nothing does.
func (n *fakeNode) Changed() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.wakes == 0 {
		return nil
	}
	soon := make(chan struct{})
	time.AfterFunc(n.wakes, func() { close(soon) })
	return soon
}

func (n *fakeNode) List() []cluster.Member {
	return []cluster.Member{{ID: "node-1", Address: n.address}}
}

// fakeSecondary copies the platform zones a second after it is told that they changed.
type fakeSecondary struct {
	node *fakeNode

	mu        sync.Mutex // guards what follows
	serials   map[zone.Name]uint32
	down      bool       // it does not answer
	typo      netip.Addr // where nothing answers
	silent    netip.Addr // the same, of a secondary that also has other addresses
	stuck     bool       // it answers, and copies nothing
	missing   zone.Name  // which it does not copy
	follows   bool       // it copies the platform zones from another secondary, and refuses what the nodes tell it
	unsigned  bool       // it ignores NOTIFY and copies the zones within 90 seconds
	told      int
	asked     int
	delegated string // what the parent zone has
	signed    bool
}

func (s *fakeSecondary) serves(_ context.Context, at netip.Addr, apex zone.Name) zone.ParentHost {
	s.mu.Lock()
	defer s.mu.Unlock()
	host := zone.ParentHost{Address: at, Primary: apex}
	if s.signed {
		host.SignedUntil = time.Now().AddDate(0, 0, 10).Unix()
	}
	return host
}

func (s *fakeSecondary) notify(_ context.Context, one *platform.Secondary, apex zone.Name) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.told++; s.down || slices.Contains(one.Addresses, s.silent) || slices.Contains(one.Addresses, s.typo) {
		return errors.New("no reply to NOTIFY")
	}
	now := serialAt(s.node.State(), apex)
	if s.unsigned {
		time.AfterFunc(90*time.Second, func() { s.set(func() { s.serials[apex] = max(s.serials[apex], now) }) })
		return ErrUnsignedReply
	}
	defer time.AfterFunc(time.Second, func() {
		now := serialAt(s.node.State(), apex)
		s.mu.Lock()
		defer s.mu.Unlock()
		if !s.stuck && !s.down && apex != s.missing && int32(now-s.serials[apex]) > 0 {
			s.serials[apex] = now
		}
	})
	if s.follows {
		return errors.New("it replies with response code 5")
	}
	return nil
}

func serialAt(m state.State, apex zone.Name) uint32 {
	serial, _ := m.PlatformConfig().SerialOf(apex)
	for _, z := range m.DelegatedZonesChangedSince(state.Empty()) {
		if z.Apex == apex {
			serial = z.Serial
		}
	}
	return serial
}

func (s *fakeSecondary) serial(_ context.Context, at netip.Addr, _ *platform.Secondary, apex zone.Name) (uint32, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.asked++; s.down || at == s.typo {
		return 0, errors.New("no reply")
	}
	if at == s.silent {
		return 0, fmt.Errorf("%w at %s: network is unreachable", ErrNoAnswer, at)
	}
	if s.serials[apex] == 0 {
		return 0, errors.New("it has no such zone")
	}
	return s.serials[apex], nil
}

func (s *fakeSecondary) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// counts are how often it was told and asked since the last call.
func (s *fakeSecondary) counts() (told, asked int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	told, asked = s.told, s.asked
	s.told, s.asked = 0, 0
	return told, asked
}

// withSecondary runs a test in virtual time, with a leader that follows a new secondary.
func withSecondary(t *testing.T, test func(l *Leader, n *fakeNode, s *fakeSecondary)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &fakeSecondary{serials: make(map[zone.Name]uint32)}
		l, n := newLeader(t, func(c *Config) {
			c.SendNotify, c.QuerySerial, c.QueryZoneHost, c.Now = s.notify, s.serial, s.serves, time.Now
			c.QueryParent = func(context.Context, zone.Name) (zone.ParentView, error) {
				s.mu.Lock()
				defer s.mu.Unlock()
				return zone.ParentView{Parent: parseName(t, "test."), Servers: []zone.ParentServer{parentSays(t, s.delegated)}}, nil
			}
		})
		s.node, s.delegated, n.wakes = n, bothServers, time.Second
		n.apply(addBackup())
		of := l.term.Load()
		ctx, end := context.WithCancel(t.Context())
		of.ctx = ctx
		of.wg.Go(of.secondaries.run)
		of.wg.Go(of.parents.run)
		defer func() { end(); of.wg.Wait() }()
		test(l, n, s)
	})
}

func (n *fakeNode) backup(t testing.TB) platform.Secondary {
	t.Helper()
	s, ok := n.State().PlatformConfig().Secondary("backup1")
	if !ok {
		t.Fatal("the secondary is gone")
	}
	return *s
}

func TestSecondaryIsListedWhenItAnswersAllZones(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		s.set(func() { s.down = true })
		time.Sleep(10 * time.Minute)
		if one := n.backup(t); one.ListedAt != 0 {
			t.Error("it is in the NS records, and does not answer")
		}
		if said := texts(l.term.Load().secondaries.wrong()); said != "" {
			t.Errorf("one that is not set up yet is a problem: %s", said)
		}
		if asked := l.term.Load().secondaries.asked(n.State()); len(asked) != 0 {
			t.Error("keys wait for a secondary that is not set up yet")
		}
		s.set(func() { s.down = false })
		time.Sleep(2 * secondaryEvery)
		if one := n.backup(t); one.ListedAt == 0 {
			t.Errorf("it answers all zones, and is not in the NS records: %+v", l.SecondaryStates())
		}
	})
}

// A typing error reaches no resolver, and keys do not wait for the wrong address. The next leader finds the same.
func TestSecondaryMovesToAddressesWhereItAnswers(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		move := func(to string) {
			next := addBackup().(platform.PutSecondary)
			next.Addresses, next.Secret = []netip.Addr{netip.MustParseAddr(to)}, nil
			n.apply(next)
		}
		public := func(want string) {
			t.Helper()
			if one := n.backup(t); one.Addresses[0].String() != want || !one.IsListed() {
				t.Errorf("resolvers are sent to %s, want %s: %+v", one.Addresses, want, l.SecondaryStates())
			}
		}
		time.Sleep(time.Minute)
		s.set(func() { s.typo = netip.MustParseAddr("203.0.113.45") })
		move("203.0.113.45")
		time.Sleep(10 * time.Minute)
		public("203.0.113.53")
		of := l.term.Load().secondaries
		if asked := of.asked(n.State()); len(asked) != 1 || texts(of.wrong()) != "" {
			t.Errorf("a typing error keeps keys from signing: %+v, %s", asked, texts(of.wrong()))
		}
		if all := l.SecondaryStates(); len(all) != 1 || all[0].Problem != "" || all[0].MoveProblem != "no reply" {
			t.Errorf("%+v", all)
		}
		move("203.0.113.54")
		time.Sleep(2 * secondaryEvery)
		public("203.0.113.54")
		if all := l.SecondaryStates(); len(all) != 1 || all[0].BehindSince != 0 || all[0].MoveProblem != "" {
			t.Errorf("after the move: %+v", all)
		}
		if len(of.all) != 1 {
			t.Errorf("the leader follows %d addresses of one secondary", len(of.all))
		}
	})
}

// Nodes without IPv6 can't ask at a secondary's IPv6 address. Keys then wait for its IPv4 address alone, and the other way round. A silent
// address beside another one of its kind may be that of another server, so keys wait for it.
func TestSecondaryCountsByTheAddressesThatTheNodesReach(t *testing.T) {
	four, six, other := netip.MustParseAddr("203.0.113.53"), netip.MustParseAddr("2001:db8:1::53"), netip.MustParseAddr("203.0.113.54")
	for _, c := range []struct {
		name      string
		addresses []netip.Addr
		silent    netip.Addr
		counts    []netip.Addr // nil: it does not serve
	}{
		{"no IPv6", []netip.Addr{four, six}, six, []netip.Addr{four}},
		{"no IPv4", []netip.Addr{four, six}, four, []netip.Addr{six}},
		{"another server is silent", []netip.Addr{four, other}, other, nil},
		{"one of two servers is silent at IPv4", []netip.Addr{four, other, six}, other, nil},
		{"the only address", []netip.Addr{four}, four, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
				time.Sleep(time.Minute)
				of := l.term.Load().secondaries
				next := addBackup().(platform.PutSecondary)
				next.Name, next.Addresses = "backup2", c.addresses
				next.Secret = &nodes.Secret{Name: platform.SecondarySecretName("backup2"), Sealed: next.Secret.Sealed}
				s.set(func() { s.silent = c.silent })
				n.apply(platform.RemoveSecondary{Name: "backup1", Immediate: true}, next)
				time.Sleep(2 * secondaryEvery)
				asked := of.asked(n.State())
				if c.counts == nil {
					if all := l.SecondaryStates(); len(asked) != 0 || !strings.Contains(all[0].Problem, "no answer at "+c.silent.String()) || all[0].IgnoredAddresses != "" {
						t.Errorf("it counts as one that serves: %+v, %+v", asked, all)
					}
					return
				}
				if len(asked) != 1 || !slices.Equal(asked[0].Addresses, c.counts) {
					t.Fatalf("keys wait for %+v, want %v: %+v", asked, c.counts, l.SecondaryStates())
				}
				if all := l.SecondaryStates(); !strings.Contains(all[0].IgnoredAddresses, "no answer at "+c.silent.String()) || all[0].Problem != "" {
					t.Errorf("the silent address is not named: %+v", all)
				}
				s.set(func() { s.silent = netip.Addr{} })
				time.Sleep(2 * secondaryEvery)
				if asked := of.asked(n.State()); !slices.Equal(asked[0].Addresses, c.addresses) || l.SecondaryStates()[0].IgnoredAddresses != "" {
					t.Errorf("it answers everywhere again, and keys wait for %+v alone", asked)
				}
			})
		})
	}
}

// Its operator has to give it the new zone first. Keys in that zone don't wait meanwhile, because no resolver asks it there.
func TestNewZoneGetsASecondaryOnceItAnswers(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(time.Minute)
		apex := parseName(t, "new.test.")
		s.set(func() { s.missing = apex })
		n.apply(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")})
		time.Sleep(10 * time.Minute)
		one, of := n.backup(t), l.term.Load().secondaries
		if asked := of.asked(n.State()); n.State().PlatformConfig().IsInNSRRset(&one, apex) || len(asked) != 1 || !asked[0].IsZonePending(apex) {
			t.Errorf("it does not have the zone, and resolvers or keys count on it: %+v", asked)
		}
		if said := texts(of.wrong()); !strings.Contains(said, "does not have the new platform zone new.test yet") || strings.Contains(said, "new keys wait") {
			t.Errorf("the check says %q", said)
		}
		s.set(func() { s.missing = "" })
		time.Sleep(2 * secondaryEvery)
		if one := n.backup(t); !n.State().PlatformConfig().IsInNSRRset(&one, apex) || texts(of.wrong()) != "" {
			t.Errorf("it answers the new zone: %+v, %s", one, texts(of.wrong()))
		}
	})
}

// One of two platform zones keeps a new secondary out of that zone alone.
func TestPlatformZoneThatASecondaryRefusesCountsForItself(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		n.apply(platform.RemoveSecondary{Name: "backup1", Immediate: true})
		apex := parseName(t, "new.test.")
		s.set(func() { s.missing = apex })
		n.apply(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")}, addBackup())
		time.Sleep(secondaryLag + time.Minute)
		if one := n.backup(t); one.ListedAt == 0 || !one.IsZonePending(apex) || one.IsZonePending(parseName(t, "p-dns.test.")) {
			t.Errorf("it is to be in the NS records of the other zone: %+v, %+v", one, l.SecondaryStates())
		}
		s.set(func() { s.missing = "" })
		time.Sleep(2 * secondaryEvery)
		if one := n.backup(t); one.IsZonePending(apex) {
			t.Errorf("it answers both zones: %+v", l.SecondaryStates())
		}
	})
}

// The secondary that signs the platform zones tells the others of changes. They may refuse to hear it from the nodes.
func TestFollowerOfASigningSecondaryMayRefuseWhatNodesTell(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		signer := addBackup().(platform.PutSecondary)
		signer.Name, signer.Addresses, signer.SignsZones = "signer1", []netip.Addr{netip.MustParseAddr("203.0.113.52")}, true
		signer.Secret = &nodes.Secret{Name: platform.SecondarySecretName("signer1"), Sealed: signer.Secret.Sealed}
		s.set(func() { s.follows = true })
		n.apply(signer)
		time.Sleep(time.Minute)
		if n.backup(t).ListedAt == 0 {
			t.Errorf("it never serves: %+v", l.SecondaryStates())
		}
		s.set(func() { s.stuck = true })
		n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test"), Contact: parseName(t, "other.p-dns.test.")})
		time.Sleep(time.Minute)
		for _, c := range l.SecondaryStates() {
			if c.BehindSince == 0 || (c.Problem != "") != (c.Name == "signer1") {
				t.Errorf("only the server that signs has to hear what the nodes tell: %+v", c)
			}
		}
	})
}

// By the DS record, resolvers would refuse its answers.
func TestSecondaryWithoutSignaturesIsNotListedWhileThereIsADSRecord(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		signer := addBackup().(platform.PutSecondary)
		signer.SignsZones, signer.Secret = true, nil
		n.apply(signer, platform.RecordParentStatus{Apex: parseName(t, "p-dns.test."), HasDS: true})
		time.Sleep(10 * time.Minute)
		if c := l.SecondaryStates()[0]; n.backup(t).ListedAt != 0 || c.BehindSince != 0 || !strings.Contains(c.Problem, "gives no valid signature at 203.0.113.53") {
			t.Errorf("listed at %d: %+v", n.backup(t).ListedAt, c)
		}
		s.set(func() { s.signed = true })
		time.Sleep(2 * secondaryEvery)
		if n.backup(t).ListedAt == 0 {
			t.Errorf("it has signatures, and is not listed: %+v", l.SecondaryStates())
		}
	})
}

// Signatures end also where nothing changes.
func TestServerThatSignsIsMissedInAQuietZone(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		signer := addBackup().(platform.PutSecondary)
		signer.SignsZones, signer.Secret = true, nil
		n.apply(signer)
		time.Sleep(10 * time.Minute)
		if said := texts(l.term.Load().secondaries.wrong()); said != "" || n.backup(t).ListedAt == 0 {
			t.Errorf("it answers: %q", said)
		}
		s.set(func() { s.down = true })
		time.Sleep(secondaryLag + secondaryEvery)
		if said := texts(l.term.Load().secondaries.wrong()); !strings.Contains(said, "backup1, which signs p-dns.test, does not answer") {
			t.Errorf("it is silent: %q", said)
		}
	})
}

// New customers come all the time, so the name servers of a DNS company always lack something.
func TestServersOfADNSCompanyAreListedAlthoughTheyAreAlwaysBehind(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		s.set(func() { s.unsigned = true })
		for i := range 60 {
			n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, []string{"a.test.", "b.test."}[i%2])})
			time.Sleep(10 * time.Second)
		}
		if c := l.SecondaryStates()[0]; n.backup(t).ListedAt == 0 || !strings.Contains(c.Problem, "does not sign its replies") {
			t.Errorf("%+v", c)
		}
		time.Sleep(10 * time.Minute)
		if c := l.SecondaryStates()[0]; c.BehindSince != 0 || c.Problem != "" {
			t.Errorf("it has everything: %+v", c)
		}
	})
}

func TestSecondaryIsToldUntilItHasAChangeAndThenLeftInPeace(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		change := func(contact string) {
			n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, contact)})
		}
		one := func() SecondaryState {
			all := l.SecondaryStates()
			if len(all) != 1 {
				t.Fatalf("%+v", all)
			}
			return all[0]
		}
		time.Sleep(time.Minute)
		s.counts()
		time.Sleep(time.Hour)
		if told, asked := s.counts(); told != 0 || asked > 130 {
			t.Errorf("in an hour without changes it was told %d times, and asked %d times", told, asked)
		}
		change("a.p-dns.test.")
		time.Sleep(5 * time.Second)
		if c := one(); c.BehindSince != 0 || c.Serial != c.PrimarySerial || c.Problem != "" {
			t.Errorf("5 s after a change: %+v", c)
		}

		s.set(func() { s.stuck = true })
		change("b.p-dns.test.")
		at := time.Now()
		time.Sleep(10 * time.Minute)
		c := one()
		if c.BehindSince < at.Unix() || c.BehindSince > at.Unix()+2 || c.HasChange(n.State().Time(), c.PrimarySerial) {
			t.Errorf("it has had no change since %d: %+v", at.Unix(), c)
		}
		if said := texts(l.term.Load().secondaries.wrong()); !strings.Contains(said, "secondary_behind: backup1 lacks changes in p-dns.test") {
			t.Errorf("the check says %q", said)
		}
		if told, _ := s.counts(); told < 10 || told > 40 {
			t.Errorf("it was told %d times in ten minutes", told)
		}
		s.set(func() { s.stuck = false })
		time.Sleep(2 * secondaryEvery)
		if c := one(); c.BehindSince != 0 {
			t.Errorf("it is back: %+v", c)
		}
	})
}

func TestSerialIsRaisedPastThatOfASecondary(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		apex := parseName(t, "p-dns.test.")
		time.Sleep(time.Minute)
		p, _ := n.State().PlatformConfig().ZoneByApex(apex)
		s.set(func() { s.serials[apex] = p.Serial + 1_000_000 })
		time.Sleep(2 * secondaryEvery)
		if now, _ := n.State().PlatformConfig().ZoneByApex(apex); now.Serial != p.Serial+1_000_001 {
			t.Errorf("the serial was %d, the secondary had a million more, and now it is %d", p.Serial, now.Serial)
		}
		time.Sleep(2 * secondaryEvery)
		if c := l.SecondaryStates()[0]; c.Serial != p.Serial+1_000_001 || c.BehindSince != 0 {
			t.Errorf("%+v", c)
		}
	})
}

func TestSecondaryThatLeavesCountsUntilResolversHaveForgottenIt(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(time.Minute)
		n.mu.Lock()
		n.wakes = time.Minute
		n.mu.Unlock()
		s.set(func() { s.delegated = bothServers + " backup1=203.0.113.53" })
		time.Sleep(2 * parentEvery)
		n.apply(platform.RemoveSecondary{Name: "backup1"})
		time.Sleep(secondaryForgotten + time.Hour)
		if n.backup(t).DeletingSince == 0 || len(l.term.Load().secondaries.asked(n.State())) != 1 {
			t.Error("keys do not wait for it, and the parent still lists it")
		}
		if c := l.SecondaryStates()[0]; !strings.Contains(c.ReferredBy, "test lists it") {
			t.Errorf("it does not say why it stays: %+v", c)
		}
		s.set(func() { s.delegated = bothServers })
		time.Sleep(secondaryForgotten - time.Minute)
		n.backup(t)
		time.Sleep(5 * time.Minute)
		if _, there := n.State().PlatformConfig().Secondary("backup1"); there {
			t.Errorf("nobody has named it for %s, and it is there: %+v", secondaryForgotten, l.SecondaryStates())
		}
		time.Sleep(time.Minute)
		if all := l.SecondaryStates(); len(all) != 0 {
			t.Errorf("the leader follows one that is gone: %+v", all)
		}
	})
}

func TestSecondaryThatIsOffIsWaitedForByNothing(t *testing.T) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(time.Minute)
		of := l.term.Load().secondaries
		if len(of.asked(n.State())) != 1 {
			t.Fatal("keys do not wait for a secondary that serves")
		}
		s.set(func() { s.down = true })
		n.apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(true)})
		time.Sleep(time.Hour)
		if one := n.backup(t); one.IsListed() || len(of.asked(n.State())) != 0 || texts(of.wrong()) != "" {
			t.Errorf("it is off: %+v, %s", one, texts(of.wrong()))
		}
		n.apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "other.p-dns.test.")})
		s.set(func() { s.down = false })
		time.Sleep(2 * secondaryEvery)
		if c := l.SecondaryStates()[0]; c.BehindSince != 0 {
			t.Errorf("it runs again, and nobody told it of the changes: %+v", c)
		}
		n.apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(false)})
		if one := n.backup(t); !one.IsListed() || len(of.asked(n.State())) != 1 {
			t.Errorf("it is back, and does not count: %+v", one)
		}
	})
}

// A secondary that does not have a key's record holds the key, and only that of a domain in CNAME mode. An emergency goes on
// after ten minutes.
func TestKeysWaitForSecondariesAndEmergenciesForTenMinutes(t *testing.T) {
	at, facesAnswer := int64(0), true
	l, n := newLeader(t, func(c *Config) {
		c.Now = func() time.Time { return time.Unix(at, 0) }
		c.QueryTXT = func(_ context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error) {
			told := make([]zone.TXTAnswer, len(names))
			for i := range names {
				told[i].Text = "PS"
				if server == "203.0.113.53:53" || !facesAnswer && strings.HasPrefix(server, "203.0.113.") {
					told[i] = zone.TXTAnswer{Problem: "NXDOMAIN"}
				}
			}
			return told, nil
		}
	})
	n.apply(state.SetSettings{Settings: state.Settings{ClusterID: "test"}},
		addBackup(), platform.RecordSecondaryStatus{Name: "backup1", Listed: new(true)},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: keys.DefaultPolicy()}},
		accounts.AddTenant{ID: "acme", Name: "Acme"})
	ids, names := map[zone.Mode]state.ID{zone.ModeCNAME: {1}, zone.ModeDelegated: {2}}, map[zone.Mode]string{zone.ModeCNAME: "send.a.example.", zone.ModeDelegated: "send.b.example."}
	for mode, id := range ids {
		sealed := bytes.Repeat([]byte{1}, 60)
		n.apply(state.AddDomain{
			ID: id, Name: parseName(t, names[mode]), RegisteredDomain: parseName(t, names[mode]).Parent(), Mode: mode, Tenant: "acme", Pool: "default",
			Active:  []keys.Material{{Algorithm: keys.RSA2048, Selector: place(mode, "a", "k1"), Sealed: sealed, Payload: "PA", ID: 1}},
			Standby: []keys.Material{{Algorithm: keys.RSA2048, Selector: place(mode, "s", "k2"), Sealed: sealed, Payload: "PS", ID: 2}},
		})
	}
	// The customer's records are there, so the first key signs.
	n.apply(state.StepKey{Domain: ids[zone.ModeCNAME], Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 1}})
	d, _ := n.State().Domain(ids[zone.ModeCNAME])
	n.apply(state.RecordDNSCheck{ID: d.ID, Records: slices.Repeat([]state.ObservedRecord{{Status: state.StatusFound, ProvesOwnership: true}}, d.ObservedCount())})
	b := l.term.Load().propagation
	pass := func(mode zone.Mode) map[string][]state.DueTask {
		d, _ := n.State().Domain(ids[mode])
		k, _ := d.Ring().KeyByID(2)
		at = max(at, k.CreatedAt)
		return b.pass(t.Context(), confirmation{tasks: []state.DueTask{{Domain: d.ID, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}}}})
	}
	if passed := pass(zone.ModeDelegated); len(passed[""]) != 1 {
		t.Errorf("secondaries have no key of a delegated domain, and it waits: %v", b.waiting(state.ID{}))
	}
	if passed := pass(zone.ModeCNAME); len(passed) != 0 {
		t.Errorf("a key passed that the secondary does not answer: %v", passed)
	}
	if waits := b.waiting(ids[zone.ModeCNAME]); len(waits) != 1 || waits[0].Node != "secondary backup1" || !strings.Contains(waits[0].Reason, "NXDOMAIN") {
		t.Errorf("it waits for %+v", waits)
	}
	at += state.EmergencySecondaryTimeout
	if passed := pass(zone.ModeCNAME); len(passed) != 0 {
		t.Errorf("a planned key does not wait longer than ten minutes: %v", passed)
	}
	at -= state.EmergencySecondaryTimeout
	n.apply(state.RotateKeys{Domain: ids[zone.ModeCNAME], To: state.RotateEmergency, OldKeyAction: keys.ActionRevoke})
	if passed := pass(zone.ModeCNAME); len(passed) != 0 {
		t.Errorf("an emergency does not wait at all: %v", passed)
	}
	at += state.EmergencySecondaryTimeout
	if passed := pass(zone.ModeCNAME); len(passed["secondary backup1"]) != 1 {
		t.Errorf("after ten minutes an emergency still waits: %v", passed)
	}
	for i, name := range []string{"face1", "face2"} {
		face := addBackup().(platform.PutSecondary)
		face.Name, face.Addresses, face.ServesDelegated = name, []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(60 + i)})}, true
		face.Secret = &nodes.Secret{Name: platform.SecondarySecretName(name), Sealed: face.Secret.Sealed}
		n.apply(face, platform.RecordSecondaryStatus{Name: name, Listed: new(true)})
	}
	n.apply(state.SetSettings{Settings: state.Settings{ClusterID: "test", Settings: platform.Settings{HiddenNodes: true}}})
	if passed := pass(zone.ModeCNAME); !n.State().PlatformConfig().NodesHidden() || len(passed["secondary backup1"]) != 1 {
		t.Errorf("the nodes are hidden: %t, and two of three secondaries are not enough for an emergency: %v", n.State().PlatformConfig().NodesHidden(), passed)
	}
	facesAnswer = false
	if passed := pass(zone.ModeCNAME); len(passed) != 0 {
		t.Errorf("a key passed that nobody answers whom receivers ask: %v", passed)
	}
	facesAnswer = true
	n.apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(true)})
	if passed := pass(zone.ModeCNAME); len(passed[""]) != 1 {
		t.Errorf("a key waits for a secondary that is off: %v", passed)
	}
}

func place(mode zone.Mode, minted, slot string) string {
	if mode == zone.ModeCNAME {
		return slot
	}
	return "2601-" + minted + "aaaaa"
}

func addBackup() state.Command {
	return platform.PutSecondary{
		Name: "backup1", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
		Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup1"), Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)},
	}
}

// texts are what is wrong, in words.
func texts(list []cluster.Issue) (text string) {
	for _, w := range list {
		text += w.Code + ": " + w.Message + "\n"
	}
	return text
}

// SecondaryStates are what this node knows as the leader.
func (l *Leader) SecondaryStates() []SecondaryState {
	return askHere[[]SecondaryState](l, question{Kind: subjectSecondaries})
}
