package nameservers

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
)

func mustGetTestSecondary(t testing.TB, n *leadertest.Node) platform.Secondary {
	t.Helper()
	s, ok := n.State().PlatformConfig().Secondary("backup1")
	if !ok {
		t.Fatal("secondary backup1 does not exist")
	}
	return *s
}

func TestSecondaryJoinsNSOnceItServesAllZones(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		s.Locked(func() { s.Down = true })
		time.Sleep(10 * time.Minute)
		if sec := mustGetTestSecondary(t, n); sec.ListedInNSAt != 0 {
			t.Error("unreachable secondary is listed in the NS records")
		}
		if issues := leadertest.FormatIssues(l.secondaries.Issues()); issues != "" {
			t.Errorf("issues for a secondary that is not set up yet = %s, want none", issues)
		}
		if queried := l.secondaries.Progress(n.State()); len(queried) != 0 {
			t.Error("keys wait for a secondary that is not set up yet")
		}
		s.Locked(func() { s.Down = false })
		time.Sleep(2 * maxSerialPollInterval)
		if one := mustGetTestSecondary(t, n); one.ListedInNSAt == 0 {
			t.Errorf("secondary serves all zones but is not listed in the NS records; states: %+v",
				l.secondaries.ListStates())
		}
	})
}

// A laggingOnceNode returns an earlier state from the first call of State.
type laggingOnceNode struct {
	*leadertest.Node
	earlier *state.State
}

func (n *laggingOnceNode) State() state.State {
	if st := n.earlier; st != nil {
		n.earlier = nil
		return *st
	}
	return n.Node.State()
}

// A secondary is added again just after its watcher has seen the removal. The monitor starts no new
// watcher, because the old one is still registered, so the old one must continue.
func TestWatcherContinuesIfSecondaryIsAddedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := leadertest.NewNode(t, state.MaxStorageVersion)
		s := leadertest.NewSecondary(n)
		s.Down = true
		removed := n.State()
		n.Apply(leadertest.PutSecondary())
		sec := mustGetTestSecondary(t, n)
		term, endTerm := leadertest.NewTerm(&laggingOnceNode{n, &removed}, leadertest.TermConfig())
		defer endTerm()
		monitor := NewSecondaryMonitor(term, Config{SendNotify: s.SendNotify, QuerySerial: s.QuerySerial}, n, nil)
		w := &secondaryWatcher{SecondaryMonitor: monitor, secondarySite: siteOf(&sec)}
		monitor.watchers[w.secondarySite] = w
		term.Go(w.run)
		synctest.Wait()
		if notifies, _ := s.TakeCounts(); notifies == 0 {
			t.Error("the secondary got no NOTIFY, want one for each zone")
		}
	})
}

// A mistyped new address must never reach resolvers, and keys must not wait for it.
func TestSecondaryMovesOnlyToWorkingAddresses(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		move := func(to string) {
			next := leadertest.PutSecondary().(platform.PutSecondary)
			next.Addresses = []netip.Addr{netip.MustParseAddr(to)}
			next.Secret = nil
			n.Apply(next)
		}
		checkListedAddr := func(want string) {
			t.Helper()
			if sec := mustGetTestSecondary(t, n); sec.Addresses[0].String() != want || !sec.IsListedInNS() {
				t.Errorf("listed addresses = %s, want %s; states: %+v",
					sec.Addresses, want, l.secondaries.ListStates())
			}
		}
		time.Sleep(time.Minute)
		s.Locked(func() { s.FailingAddr = netip.MustParseAddr("203.0.113.45") })
		move("203.0.113.45")
		time.Sleep(10 * time.Minute)
		checkListedAddr("203.0.113.53")
		monitor := l.secondaries
		if queried := monitor.Progress(n.State()); len(queried) != 1 || leadertest.FormatIssues(monitor.Issues()) != "" {
			t.Errorf("after moving to a wrong address: keys wait for %+v, issues = %s; want only the old address and no issues", queried, leadertest.FormatIssues(monitor.Issues()))
		}
		states := l.secondaries.ListStates()
		if len(states) != 1 || states[0].Problem != "" || states[0].NewAddressesProblem != "no reply" {
			t.Errorf("states = %+v, want one with only a NewAddressesProblem", states)
		}
		move("203.0.113.54")
		time.Sleep(2 * maxSerialPollInterval)
		checkListedAddr("203.0.113.54")
		if states := l.secondaries.ListStates(); len(states) != 1 ||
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
			withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
				time.Sleep(time.Minute)
				monitor := l.secondaries
				next := leadertest.PutSecondary().(platform.PutSecondary)
				next.Name, next.Addresses = "backup2", c.addresses
				next.Secret = &nodes.Secret{Name: platform.SecondarySecretName("backup2"), Sealed: next.Secret.Sealed}
				s.Locked(func() { s.UnreachableAddr = c.unreachableAddr })
				n.Apply(platform.RemoveSecondary{Name: "backup1", Immediate: true}, next)
				time.Sleep(2 * maxSerialPollInterval)
				queried := monitor.Progress(n.State())
				if c.wantEffective == nil {
					states := l.secondaries.ListStates()
					if len(queried) != 0 || !strings.Contains(states[0].Problem, "no response at "+
						c.unreachableAddr.String()) || states[0].IgnoredAddresses != "" {
						t.Errorf("keys wait for %+v, states = %+v; want the secondary unlisted, with a problem that names the address", queried, states)
					}
					return
				}
				if len(queried) != 1 || !slices.Equal(queried[0].Addresses, c.wantEffective) {
					t.Fatalf("keys wait for %+v, want addresses %v; states: %+v",
						queried, c.wantEffective, l.secondaries.ListStates())
				}
				states := l.secondaries.ListStates()
				if !strings.Contains(states[0].IgnoredAddresses, "no response at "+c.unreachableAddr.String()) ||
					states[0].Problem != "" {
					t.Errorf("states = %+v, want the unreachable address in IgnoredAddresses and no problem", states)
				}
				s.Locked(func() { s.UnreachableAddr = netip.Addr{} })
				time.Sleep(2 * maxSerialPollInterval)
				if queried := monitor.Progress(n.State()); !slices.Equal(queried[0].Addresses, c.addresses) ||
					l.secondaries.ListStates()[0].IgnoredAddresses != "" {
					t.Errorf("after all addresses answer again, keys wait for %+v, want all addresses", queried)
				}
			})
		})
	}
}

// The secondary's operator must configure a new zone first. Meanwhile, keys in that zone do not
// wait for the secondary, because resolvers do not query it for that zone.
func TestNewZoneListsSecondaryAfterTransfer(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		time.Sleep(time.Minute)
		apex := parseName(t, "new.test.")
		s.Locked(func() { s.RejectedZone = apex })
		n.Apply(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")})
		time.Sleep(10 * time.Minute)
		sec := mustGetTestSecondary(t, n)
		monitor := l.secondaries
		queried := monitor.Progress(n.State())
		if n.State().PlatformConfig().IsInNSRRset(&sec, apex) || len(queried) != 1 || !queried[0].IsZonePending(apex) {
			t.Errorf("secondary lacks the new zone; progress() = %+v, want the zone pending and the secondary not in its NS records", queried)
		}
		if issues := leadertest.FormatIssues(monitor.Issues()); !strings.Contains(issues, "does not serve the new platform zone new.test yet (zone_refused)") || strings.Contains(issues, "blocks new keys") {
			t.Errorf("issues = %q, want one about the new zone that does not say that keys wait", issues)
		}
		s.Locked(func() { s.RejectedZone = "" })
		time.Sleep(2 * maxSerialPollInterval)
		if sec := mustGetTestSecondary(t, n); !n.State().PlatformConfig().IsInNSRRset(&sec, apex) ||
			leadertest.FormatIssues(monitor.Issues()) != "" {
			t.Errorf("after the transfer: secondary = %+v, issues = %s; want it listed in the new zone and no issues",
				sec, leadertest.FormatIssues(monitor.Issues()))
		}
	})
}

// A new secondary that rejects one of two platform zones is left out of that zone's NS records
// only.
func TestRejectedPlatformZoneDoesNotBlockOthers(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		n.Apply(platform.RemoveSecondary{Name: "backup1", Immediate: true})
		apex := parseName(t, "new.test.")
		s.Locked(func() { s.RejectedZone = apex })
		n.Apply(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")}, leadertest.PutSecondary())
		time.Sleep(maxSecondaryLag + time.Minute)
		sec := mustGetTestSecondary(t, n)
		if sec.ListedInNSAt == 0 || !sec.IsZonePending(apex) || sec.IsZonePending(parseName(t, "p-dns.test.")) {
			t.Errorf("secondary = %+v, want it listed with only new.test pending; states: %+v",
				sec, l.secondaries.ListStates())
		}
		s.Locked(func() { s.RejectedZone = "" })
		time.Sleep(2 * maxSerialPollInterval)
		if sec := mustGetTestSecondary(t, n); sec.IsZonePending(apex) {
			t.Errorf("new.test is still pending although the secondary serves it; states: %+v",
				l.secondaries.ListStates())
		}
	})
}

// The signing secondary notifies the other secondaries of changes, so they may refuse NOTIFY from
// the nodes.
func TestSecondaryFedBySigningSecondaryMayRefuseNotify(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		signing := leadertest.PutSecondary().(platform.PutSecondary)
		signing.Name = "dnssec1"
		signing.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.52")}
		signing.SignsZones = true
		signing.Secret = &nodes.Secret{Name: platform.SecondarySecretName("dnssec1"), Sealed: signing.Secret.Sealed}
		s.Locked(func() { s.RefusesNotify = true })
		n.Apply(signing)
		time.Sleep(time.Minute)
		if mustGetTestSecondary(t, n).ListedInNSAt == 0 {
			t.Errorf("secondary that refuses NOTIFY is not listed; states: %+v",
				l.secondaries.ListStates())
		}
		s.Locked(func() { s.TransfersStuck = true })
		n.Apply(platform.PutZone{Apex: parseName(t, "p-dns.test"), Contact: parseName(t, "other.p-dns.test.")})
		time.Sleep(time.Minute)
		for _, c := range l.secondaries.ListStates() {
			if c.BehindSince == 0 || (c.Problem != "") != (c.Name == "dnssec1") {
				t.Errorf("state = %+v, want it behind, with a problem only for the signing secondary", c)
			}
		}
	})
}

// While the parent has a DS record, resolvers would reject the answers of a secondary without
// signatures.
func TestUnsignedSecondaryStaysOutOfNSWhileDSExists(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		signing := leadertest.PutSecondary().(platform.PutSecondary)
		signing.SignsZones, signing.Secret = true, nil
		n.Apply(signing, platform.RecordParentStatus{Apex: parseName(t, "p-dns.test."), HasDS: true})
		time.Sleep(10 * time.Minute)
		c := l.secondaries.ListStates()[0]
		if mustGetTestSecondary(t, n).ListedInNSAt != 0 || c.BehindSince != 0 ||
			!strings.Contains(c.Problem, "returns no valid signature at 203.0.113.53") {
			t.Errorf("ListedInNSAt = %d, state = %+v; want it unlisted and up to date, with a signature problem",
				mustGetTestSecondary(t, n).ListedInNSAt, c)
		}
		s.Locked(func() { s.DnssecSigned = true })
		time.Sleep(2 * maxSerialPollInterval)
		if mustGetTestSecondary(t, n).ListedInNSAt == 0 {
			t.Errorf("secondary serves signatures but is not listed; states: %+v",
				l.secondaries.ListStates())
		}
	})
}

// Signatures expire even if the zone does not change, so an unreachable signing secondary is an
// issue although it is up to date.
func TestUnreachableSigningSecondaryRaisesIssue(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		signing := leadertest.PutSecondary().(platform.PutSecondary)
		signing.SignsZones, signing.Secret = true, nil
		n.Apply(signing)
		time.Sleep(10 * time.Minute)
		if issues := leadertest.FormatIssues(l.secondaries.Issues()); issues != "" ||
			mustGetTestSecondary(t, n).ListedInNSAt == 0 {
			t.Errorf("issues while the signing secondary answers = %q, want none and the secondary listed", issues)
		}
		s.Locked(func() { s.Down = true })
		time.Sleep(maxSecondaryLag + maxSerialPollInterval)
		if issues := leadertest.FormatIssues(l.secondaries.Issues()); !strings.Contains(issues, "signing secondary backup1 is not responding for p-dns.test") ||
			!strings.Contains(issues, "(signing_secondary_down)") {
			t.Errorf("issues while the signing secondary is down = %q, want one that reports it", issues)
		}
	})
}

// On a busy platform, the name servers of a DNS provider that transfers only periodically are
// always behind.
func TestAlwaysLaggingSecondaryStillJoinsNS(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		s.Locked(func() { s.PollsWithoutTSIG = true })
		for i := range 60 {
			n.Apply(platform.PutZone{
				Apex:    parseName(t, "p-dns.test."),
				Contact: parseName(t, []string{"a.test.", "b.test."}[i%2]),
			})
			time.Sleep(10 * time.Second)
		}
		c := l.secondaries.ListStates()[0]
		blamesNotify := strings.Contains(c.Problem, "accept from every node") && !strings.Contains(c.Problem, "TSIG")
		if mustGetTestSecondary(t, n).ListedInNSAt == 0 || !blamesNotify {
			t.Errorf("state = %+v, want the secondary listed, with a problem about NOTIFY and not TSIG", c)
		}
		time.Sleep(10 * time.Minute)
		if c := l.secondaries.ListStates()[0]; c.BehindSince != 0 || c.Problem != "" {
			t.Errorf("state after the changes stopped = %+v, want it up to date without a problem", c)
		}
	})
}

func TestNotifyRepeatsOnlyWhileSecondaryIsBehind(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		change := func(contact string) {
			n.Apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, contact)})
		}
		onlyState := func() SecondaryState {
			states := l.secondaries.ListStates()
			if len(states) != 1 {
				t.Fatalf("states = %+v, want exactly one", states)
			}
			return states[0]
		}
		time.Sleep(time.Minute)
		s.TakeCounts()
		time.Sleep(time.Hour)
		if notifies, queries := s.TakeCounts(); notifies != 0 || queries > 130 {
			t.Errorf("an hour without changes caused %d NOTIFYs and %d queries, want 0 and at most 130",
				notifies, queries)
		}
		change("a.p-dns.test.")
		time.Sleep(5 * time.Second)
		if c := onlyState(); c.BehindSince != 0 || c.Serial != c.PrimarySerial || c.Problem != "" {
			t.Errorf("state 5s after a change = %+v, want it up to date", c)
		}

		s.Locked(func() { s.TransfersStuck = true })
		change("b.p-dns.test.")
		changedAt := time.Now()
		time.Sleep(10 * time.Minute)
		c := onlyState()
		if c.BehindSince < changedAt.Unix() || c.BehindSince > changedAt.Unix()+2 ||
			c.hasChange(n.State().Time(), c.PrimarySerial) {
			t.Errorf("want the secondary behind since %d, got state %+v", changedAt.Unix(), c)
		}
		issues := leadertest.FormatIssues(l.secondaries.Issues())
		if !strings.Contains(issues, "secondary_behind: secondary backup1 is out of date for p-dns.test") {
			t.Errorf("issues = %q, want secondary_behind for backup1", issues)
		}
		if notifies, _ := s.TakeCounts(); notifies < 10 || notifies > 40 {
			t.Errorf("got %d NOTIFYs in ten minutes, want 10 to 40", notifies)
		}
		s.Locked(func() { s.TransfersStuck = false })
		time.Sleep(2 * maxSerialPollInterval)
		if c := onlyState(); c.BehindSince != 0 {
			t.Errorf("state after recovery = %+v, want BehindSince 0", c)
		}
	})
}

func TestSerialIsRaisedWhenSecondaryIsAhead(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		apex := parseName(t, "p-dns.test.")
		time.Sleep(time.Minute)
		p, _ := n.State().PlatformConfig().ZoneByApex(apex)
		s.Locked(func() { s.Serials[apex] = p.Serial + 1_000_000 })
		time.Sleep(2 * maxSerialPollInterval)
		if current, _ := n.State().PlatformConfig().ZoneByApex(apex); current.Serial != p.Serial+1_000_001 {
			t.Errorf("serial went from %d to %d, want it one past the secondary's, which was a million ahead",
				p.Serial, current.Serial)
		}
		time.Sleep(2 * maxSerialPollInterval)
		if c := l.secondaries.ListStates()[0]; c.Serial != p.Serial+1_000_001 || c.BehindSince != 0 {
			t.Errorf("state = %+v, want it up to date with the raised serial", c)
		}
	})
}

func TestRemovedSecondaryIsKeptUntilCachesExpire(t *testing.T) {
	testenv.MarkSlow(t)
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		time.Sleep(time.Minute)
		n.SetChangeSignalInterval(time.Minute)
		s.Locked(func() { s.ParentDelegation = leadertest.DefaultDelegation + " backup1=203.0.113.53" })
		time.Sleep(2 * parentCheckInterval)
		n.Apply(platform.RemoveSecondary{Name: "backup1"})
		time.Sleep(assumedDelegationTTL + time.Hour)
		if mustGetTestSecondary(t, n).DeletingSince == 0 ||
			len(l.secondaries.Progress(n.State())) != 1 {
			t.Error("keys do not wait for a removed secondary that the parent still lists")
		}
		c := l.secondaries.ListStates()[0]
		if !strings.Contains(c.StillReferredBy, "the parent zone test;") {
			t.Errorf("state = %+v, want StillReferredBy to name the parent zone", c)
		}
		s.Locked(func() { s.ParentDelegation = leadertest.DefaultDelegation })
		time.Sleep(assumedDelegationTTL - time.Minute)
		mustGetTestSecondary(t, n)
		time.Sleep(5 * time.Minute)
		if _, exists := n.State().PlatformConfig().Secondary("backup1"); exists {
			t.Errorf("secondary still exists %s after the last reference to it was removed; states: %+v",
				assumedDelegationTTL, l.secondaries.ListStates())
		}
		time.Sleep(time.Minute)
		if states := l.secondaries.ListStates(); len(states) != 0 {
			t.Errorf("states after the removal = %+v, want none", states)
		}
	})
}

func TestKeysDoNotWaitForSecondaryMarkedDown(t *testing.T) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		time.Sleep(time.Minute)
		monitor := l.secondaries
		if len(monitor.Progress(n.State())) != 1 {
			t.Fatal("keys do not wait for a listed secondary")
		}
		s.Locked(func() { s.Down = true })
		n.Apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(true)})
		time.Sleep(time.Hour)
		sec := mustGetTestSecondary(t, n)
		if sec.IsListedInNS() || len(monitor.Progress(n.State())) != 0 || leadertest.FormatIssues(monitor.Issues()) != "" {
			t.Errorf("marked down: secondary = %+v, issues = %s; want it unlisted and ignored, with no issues",
				sec, leadertest.FormatIssues(monitor.Issues()))
		}
		n.Apply(platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "other.p-dns.test.")})
		s.Locked(func() { s.Down = false })
		time.Sleep(2 * maxSerialPollInterval)
		if c := l.secondaries.ListStates()[0]; c.BehindSince != 0 {
			t.Errorf("state of a running secondary that is marked down = %+v, want it kept up to date", c)
		}
		n.Apply(platform.RecordSecondaryStatus{Name: "backup1", MarkedDown: new(false)})
		if sec := mustGetTestSecondary(t, n); !sec.IsListedInNS() || len(monitor.Progress(n.State())) != 1 {
			t.Errorf("marked up again: secondary = %+v, want it listed and waited for", sec)
		}
	})
}
