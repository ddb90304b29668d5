package leader

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/leader/leadertest"
	"authd/internal/leader/nameservers"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
)

// A keyTest runs the key jobs of a leader in virtual time. It is also their keyring, and
// checks the nodes for them.
type keyTest struct {
	*leadertest.Node
	t          *testing.T
	leader     *Leader
	term       *term
	stopJobs   func()
	nodeDown   atomic.Bool
	keyDelay   atomic.Int64 // a time.Duration
	badKeys    atomic.Bool  // makes the state machine reject new keys
	urgentKeys atomic.Int64
}

func fakeKey() keys.Key {
	return keys.Key{Payload: "v=DKIM1; k=rsa; p=" + rand.Text(), SealedPrivateKey: []byte(rand.Text() + rand.Text())}
}

func (k *keyTest) GenerateKeys(_ context.Context, _ state.ID,
	_ []keys.Algorithm, urgent bool) ([]keys.Key, error) {
	time.Sleep(time.Duration(k.keyDelay.Load()))
	if urgent {
		k.urgentKeys.Add(1)
	}
	key := fakeKey()
	if k.badKeys.Load() {
		key.Payload += "\n"
	}
	return []keys.Key{key}, nil
}

func (k *keyTest) CheckServed(context.Context, cluster.Member, state.State) error {
	if k.nodeDown.Load() {
		return errors.New("connection refused")
	}
	return nil
}

func withKeyJobs(t *testing.T, test func(*testing.T, *keyTest)) {
	withKeyJobsAt(t, state.MaxStorageVersion, test)
}

func withKeyJobsAt(t *testing.T, version uint16, test func(*testing.T, *keyTest)) {
	synctest.Test(t, func(t *testing.T) {
		n := leadertest.NewNode(t, version)
		n.SetChangeSignalInterval(time.Second / 4)
		spec := platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all"}
		spec.RotationPolicy = keys.DefaultPolicy()
		n.Apply(state.SetSettings{Settings: state.Settings{ClusterID: "test", VerificationDisabled: true}})
		n.Apply(platform.PutPool{ID: "default", Spec: spec})
		k := &keyTest{Node: n, t: t}
		cfg := testConfig(n)
		cfg.Keyring = k
		cfg.Serving = k
		k.leader = New(cfg)
		k.startJobs()
		defer func() { k.stopJobs() }()
		test(t, k)
	})
}

// startJobs runs the jobs in a new term, until k.stopJobs is called.
func (k *keyTest) startJobs() {
	k.term, k.stopJobs = beginTerm(k.leader)
	startKeyJobs(k.term)
}

func startKeyJobs(tm *term) {
	tm.Repeat(tm.keyJob.takeSteps)
	tm.Repeat(tm.keyJob.publishKeys)
	tm.Repeat(tm.watermarkJob.record)
	tm.Repeat(tm.revocationJob.confirm)
}

// add adds a verified domain. Tenants whose names differ only in a number share a registered domain.
func (k *keyTest) add(tenant string, first ...keys.Key) state.ID {
	return k.addWith(tenant, func(c *state.AddDomain) { c.Keys = first })
}

// addWith is like add, but lets edit change the command.
func (k *keyTest) addWith(tenant string, edit func(*state.AddDomain)) state.ID {
	if _, ok := k.State().Accounts().Tenant(tenant); !ok {
		k.Apply(accounts.AddTenant{ID: tenant, Name: tenant})
	}
	i := k.State().DomainCount()
	name := parseName(k.t, fmt.Sprintf("c%d.%s.test.", i, strings.TrimRight(tenant, "0123456789")))
	c := state.AddDomain{
		ID: state.ID{byte(i >> 8), byte(i), 1}, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
		RegisteredDomain: name.Parent(), PurchasedDomain: name.Parent(),
	}
	edit(&c)
	k.Apply(c)
	return c.ID
}

// hasStage reports whether the first slot of a domain is in stage.
func (k *keyTest) hasStage(id state.ID, stage keys.Stage) bool {
	d, _ := k.State().Domain(id)
	return d.Rings[0].Slots[0].Stage == stage
}

func (k *keyTest) startEmergency() {
	spec := state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenSigned}
	k.Apply(state.StartRotation{ID: state.ID{1}, RotationSpec: spec})
}

func TestFirstKeyWaitsOnlyBrieflyForNodes(t *testing.T) {
	for down, wait := range map[bool]time.Duration{false: 0, true: 20 * time.Second} {
		withKeyJobs(t, func(t *testing.T, k *keyTest) {
			k.nodeDown.Store(down)
			id := k.add("acme")
			time.Sleep(wait + time.Second/2)
			if !k.hasStage(id, keys.NextKey) {
				t.Errorf("node down = %t: the key is not a next key after %s", down, wait)
			}
			time.Sleep(2 * time.Second)
			if !k.hasStage(id, keys.Active) {
				t.Errorf("node down = %t: the key is not active two seconds after %s", down, wait)
			}
		})
	}
}

// A dead node is no reason to write.
func TestIdleKeyJobsWriteNothing(t *testing.T) {
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		id := k.add("acme", fakeKey())
		wantIdle := func(serversBehind bool) {
			t.Helper()
			time.Sleep(time.Minute)
			index := k.State().Index()
			time.Sleep(time.Hour)
			if n := k.State().Index() - index; n != 0 {
				t.Errorf("%d log entries in an idle hour, want none", n)
			}
			if m := k.State().Watermarks(); m.ServersBehind() != serversBehind {
				t.Errorf("watermarks = %+v, want servers behind: %t", m, serversBehind)
			}
		}
		wantIdle(false)
		k.nodeDown.Store(true)
		k.Apply(state.RequestRotation{Domain: id})
		wantIdle(true)
		if n := k.urgentKeys.Load(); n != 0 {
			t.Errorf("%d planned keys were generated with priority, want none", n)
		}
	})
}

func TestOldKeyIsRevokedAfter22DaysDespiteSilentMailServer(t *testing.T) {
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		token := accounts.AccessToken{ID: "mx", Hash: [32]byte{1}, Role: accounts.RoleSigner}
		k.Apply(accounts.AddAccessToken{Token: token})
		k.Apply(accounts.MarkTokenPolling{ID: token.ID})
		id := k.add("acme", fakeKey())
		time.Sleep(2 * time.Hour)
		k.Apply(state.RequestRotation{Domain: id})
		time.Sleep(time.Minute)
		// From now on, the leader must wake up for the revocation by itself.
		k.stopJobs()
		k.leader.cfg.MaxRoundInterval = 24 * time.Hour
		k.SetChangeSignalInterval(24 * time.Hour)
		k.startJobs()
		time.Sleep(22*24*time.Hour - 2*time.Minute)
		if !k.hasStage(id, keys.Retired) {
			t.Error("the old key is not retired a minute before 22 days have passed")
		}
		time.Sleep(2 * time.Minute)
		if !k.hasStage(id, keys.Empty) {
			t.Error("the old key is not revoked a minute after 22 days have passed")
		}
	})
}

func TestEmergencyWaitsForNeitherGeneratorNorDeadNode(t *testing.T) {
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		var last state.ID
		for range 3 * maxStepsPerRound {
			last = k.add("acme", fakeKey())
		}
		time.Sleep(61 * time.Minute)
		k.keyDelay.Store(int64(4 * time.Second))
		k.nodeDown.Store(true)
		k.startEmergency()
		time.Sleep(time.Second)
		if !k.hasStage(last, keys.Retired) {
			t.Error("the last domain has not switched after a second")
		}
		time.Sleep(10*time.Minute + time.Second)
		if k.hasStage(last, keys.Retired) {
			t.Error("the last stolen key is still published after the grace period")
		}
	})
}

func TestSwitchesSlowDownAfterBurst(t *testing.T) {
	testenv.MarkSlow(t)
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		var last state.ID
		for range 4 * maxStepsPerRound {
			last = k.add("acme", fakeKey())
		}
		synctest.Sleep(61*time.Minute + time.Millisecond)
		k.term.keyJob.mailServersBusyUntil = time.Now().Add(maxSwitchBurst * switchInterval)
		k.startEmergency()
		for _, want := range []keys.Stage{keys.Active, keys.Retired} {
			time.Sleep(3 * time.Second)
			if !k.hasStage(last, want) {
				t.Errorf("the last of 1,024 keys is not %s, want 200 switches a second", want)
			}
		}
	})
}

// A customer signs up behind a crowd, on a machine that needs a second for each key.
func TestFirstKeyDoesNotQueueBehindCrowd(t *testing.T) {
	crowdSize := 5000
	if !testenv.Integration {
		crowdSize = 500 // its keys still take longer than the customer may wait
	}
	for name, addCrowd := range map[string]func(*keyTest){
		"import": func(k *keyTest) {
			for i := range crowdSize {
				k.addWith(fmt.Sprint("old", i, "x"), func(c *state.AddDomain) { c.Imported = true })
			}
		},
		"emergency": func(k *keyTest) {
			k.term.keyJob.mailServersBusyUntil = time.Now().Add(time.Hour) // its switches are paced
			for i := range crowdSize {
				k.add(fmt.Sprint("old", i, "x"), fakeKey())
			}
			spec := state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenAll}
			k.Apply(state.StartRotation{ID: state.ID{1}, RotationSpec: spec})
		},
		"free accounts": func(k *keyTest) {
			for i := range crowdSize {
				k.add(fmt.Sprint("free", i%30))
			}
		},
		"three tenants": func(k *keyTest) {
			for i := range crowdSize {
				k.add(fmt.Sprint("agency", i%3, "x"))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withKeyJobs(t, func(t *testing.T, k *keyTest) {
				k.keyDelay.Store(int64(time.Second))
				synctest.Wait()
				addCrowd(k)
				time.Sleep(10 * time.Second)
				id := k.add("acme")
				time.Sleep(time.Minute)
				if !k.hasStage(id, keys.Active) {
					t.Error("the new customer has no active key after a minute")
				}
				if n := k.urgentKeys.Load(); n < 60 {
					t.Errorf("the leader generated %d urgent keys in 70 seconds, want at least 60", n)
				}
			})
		})
	}
}

func TestBacklogOfKeysIsReportedUntilItEnds(t *testing.T) {
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		k.keyDelay.Store(int64(2 * time.Second))
		var ids []state.ID
		for i := range 60 {
			ids = append(ids, k.addWith("crowd", func(c *state.AddDomain) { c.Imported = i%2 == 0 }))
		}
		if got := k.term.keyJob.backlogIssues(); len(got) > 0 {
			t.Errorf("issues at once = %v, want none", got)
		}
		time.Sleep(time.Minute + time.Second)
		waiting := 0
		for _, id := range ids {
			if !k.hasStage(id, keys.NextKey) && !k.hasStage(id, keys.Active) {
				waiting++
			}
		}
		got, want := k.term.keyJob.backlogIssues(), fmt.Sprintf(" %d domains", waiting)
		if len(got) != 1 || got[0].Cause != cluster.CauseKeyBacklog || !strings.Contains(got[0].Message, want) {
			t.Errorf("issues after a minute = %v, want a backlog of%s", got, want)
		}
		time.Sleep(2 * time.Minute)
		if got := k.term.keyJob.backlogIssues(); len(got) > 0 {
			t.Errorf("issues while only next keys are missing = %v, want none", got)
		}
	})
}

func TestSignUpsDoNotStarveEmergency(t *testing.T) {
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		k.keyDelay.Store(int64(time.Second))
		id := k.add("acme", fakeKey())
		for i := range 300 {
			k.add(fmt.Sprint("new", i, "x"))
		}
		k.startEmergency()
		time.Sleep(10 * time.Second)
		if d, _ := k.State().Domain(id); d.Rings[0].Slots[1].Stage != keys.NextKey {
			t.Error("the stolen key has no successor after ten seconds")
		}
	})
}

func TestFailingTaskIsRetriedAndReported(t *testing.T) {
	withKeyJobs(t, func(t *testing.T, k *keyTest) {
		k.badKeys.Store(true)
		id := k.add("acme")
		time.Sleep(maxTaskFailure + time.Minute)
		issues := leadertest.FormatIssues(k.term.keyJob.issues())
		if n := k.urgentKeys.Load(); n > 120 || !strings.Contains(issues, "c0.acme.test") {
			t.Errorf("%d attempts and the issues %q, want at most 120 and the domain's name", n, issues)
		}
		if !strings.Contains(issues, "(unexpected)") {
			t.Errorf("issues = %q, want the cause unexpected", issues)
		}
		k.badKeys.Store(false)
		time.Sleep(3 * maxTaskBackoff)
		if issues := leadertest.FormatIssues(k.term.keyJob.issues()); issues != "" || !k.hasStage(id, keys.Active) {
			t.Errorf("issues after the fault = %q, want none and an active key", issues)
		}
	})
}

func TestServerWatermarkWaitsForSecondary(t *testing.T) {
	for _, stuck := range []string{"p-dns.test.", "send.c20.test."} {
		withDelegatedZones(t, func(l *Leader, n *leadertest.Node, s *leadertest.Secondary) {
			time.Sleep(time.Minute)
			s.Locked(func() { s.RejectedZone = parseName(t, stuck) })
			n.AddDelegatedDomain(t, 20)
			changedAt := n.State().KeyTime()
			for _, wantPassed := range []bool{false, true} {
				// The zone changes so often that the secondary is never quite current.
				for i := range 400 {
					contact := parseName(t, fmt.Sprintf("c%d.p-dns.test.", i))
					n.Apply(platform.PutZone{Apex: contact.Parent(), Contact: contact})
					time.Sleep(time.Second / 3)
				}
				if upTo, _, err := serversUpTo(l, n.State()); upTo > changedAt != wantPassed {
					t.Errorf("%s: serversUpTo() = %d, %v; want it past %d: %t", stuck, upTo, err, changedAt, wantPassed)
				}
				s.Locked(func() { s.RejectedZone = "" })
			}
		})
	}
}

func TestServerWatermarkPassesRejectedZone(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *leadertest.Node, s *leadertest.Secondary) {
		time.Sleep(time.Minute)
		s.Locked(func() { s.RejectedZone = parseName(t, "send.c20.test.") })
		n.AddDelegatedDomain(t, 20)
		changedAt := n.State().KeyTime()
		time.Sleep(time.Minute)
		contact := parseName(t, "other.p-dns.test.")
		n.Apply(platform.PutZone{Apex: contact.Parent(), Contact: contact})
		time.Sleep(5 * time.Minute) // until the zone counts as rejected
		if upTo, _, err := serversUpTo(l, n.State()); upTo <= changedAt {
			t.Errorf("serversUpTo() = %d, %v; want it past %d", upTo, err, changedAt)
		}
	})
}

func TestHiddenNodesNeedOneCurrentSecondary(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *leadertest.Node, s *leadertest.Secondary) {
		other := leadertest.PutSecondary().(platform.PutSecondary)
		other.Name = "backup2"
		other.Secret.Name = platform.SecondarySecretName(other.Name)
		other.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.54")}
		other.ServesDelegatedZones = true
		n.Apply(other)
		time.Sleep(time.Minute)
		settings := n.State().Settings()
		settings.HideNodesBehindSecondaries = true
		s.Locked(func() { s.FailingAddr = other.Addresses[0] })
		n.Apply(state.SetSettings{Settings: settings})
		changedAt := n.State().KeyTime()
		for _, allDown := range []bool{true, false} {
			s.Locked(func() { s.Down = allDown })
			time.Sleep(2 * time.Minute)
			n.Apply(state.RecordWatermarks{})
			time.Sleep(time.Minute)
			all, fastest, _ := serversUpTo(l, n.State())
			if all > changedAt || fastest > changedAt == allDown {
				t.Errorf("all down = %t: serversUpTo() = %d, %d after a change at %d", allDown, all, fastest, changedAt)
			}
		}
	})
}

// After --stop-signing, no key is active, but mail servers must follow the switch all the same.
func TestIsReplacingStolenKey(t *testing.T) {
	stopped := keys.Slot{Stage: keys.Retired, Stolen: true}
	for _, tt := range []struct {
		ring keys.Ring
		want bool
	}{
		{keys.Ring{Used: true, Slots: []keys.Slot{{Stage: keys.Active, Stolen: true}}}, true},
		{keys.Ring{Used: true, Slots: []keys.Slot{stopped, {Stage: keys.NextKey}}}, true},
		{keys.Ring{Used: true, Slots: []keys.Slot{stopped, {Stage: keys.Active}}}, false},
		{keys.Ring{Slots: []keys.Slot{{Stage: keys.NextKey}}}, false},
	} {
		if got := isReplacingStolenKey(state.Ring{Ring: tt.ring}); got != tt.want {
			t.Errorf("isReplacingStolenKey(%+v) = %t, want %t", tt.ring, got, tt.want)
		}
	}
}

// Version 5 stores no end, but its emergencies must not finish early either.
func TestEmergencyWaitsForNodeThatMissesOnlyTheRevocation(t *testing.T) {
	for _, version := range []uint16{5, state.MaxStorageVersion} {
		withKeyJobsAt(t, version, func(t *testing.T, k *keyTest) {
			k.add("acme")
			time.Sleep(3 * time.Hour)
			k.startEmergency()
			time.Sleep(time.Minute)
			for _, isDown := range []bool{true, false} {
				k.nodeDown.Store(isDown)
				time.Sleep(3 * time.Hour)
				st := k.State()
				if got := st.KeyStatus().IsRevoking(st.Rotations()[0], time.Now().Unix()); got != isDown {
					t.Errorf("version %d, node down = %t: IsRevoking() = %t", version, isDown, got)
				}
			}
		})
	}
}

// The watermark ignores a rejected zone, but the secondary goes on serving its old copy.
func TestEmergencyWaitsForRejectedZone(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *leadertest.Node, s *leadertest.Secondary) {
		startKeyJobs(l.term.Load())
		time.Sleep(2 * time.Hour)
		steal := func(i byte) {
			scope := state.RotationScope{Domains: []state.ID{{0: i, 2: 1}}}
			n.Apply(state.StartRotation{ID: state.ID{i}, RotationSpec: state.RotationSpec{Scope: scope, StolenKeys: state.StolenSigned}})
		}
		check := func(i byte, want bool) {
			t.Helper()
			if r, _ := n.State().Rotation(state.ID{i}); r.FinishedAt == 0 || r.Revoked != want {
				t.Errorf("emergency %d = %+v, want it finished, and Revoked = %t", i, r, want)
			}
		}
		s.Locked(func() { s.RejectedZone = parseName(t, "send.c7.test.") })
		steal(7)
		time.Sleep(time.Minute)
		n.AddDelegatedDomain(t, 20) // shows that the secondary works
		time.Sleep(2 * time.Hour)
		steal(3)
		time.Sleep(time.Hour)
		check(3, true)
		check(7, false)
		s.Locked(func() { s.RejectedZone = "" })
		time.Sleep(time.Hour)
		check(7, true)
	})
}

// withDelegatedZones runs test in virtual time, with a leader that monitors one newly added secondary.
// That also serves ten delegated zones.
func withDelegatedZones(t *testing.T, test func(l *Leader, n *leadertest.Node, s *leadertest.Secondary)) {
	synctest.Test(t, func(t *testing.T) {
		n := leadertest.NewNode(t, state.MaxStorageVersion)
		n.SetChangeSignalInterval(time.Second)
		n.AddDelegatedZones(t)
		s := leadertest.NewSecondary(n)
		cfg := testConfig(n)
		cfg.Keyring = &keyTest{Node: n}
		cfg.NameServers = nameservers.Config{SendNotify: s.SendNotify, QuerySerial: s.QuerySerial}
		l := New(cfg)
		tm, endTerm := beginTerm(l)
		defer endTerm()
		tm.secondaries.Start()
		test(l, n, s)
	})
}

// serversUpTo returns how far the name servers have followed st, as the watermark job of l sees it.
func serversUpTo(l *Leader, st state.State) (all, fastest keys.Time, blocker error) {
	tm := l.term.Load()
	return tm.watermarkJob.servers.upTo(tm.Context(), st)
}
