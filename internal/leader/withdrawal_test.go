package leader

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"authd/cluster"
	"authd/internal/leader/job"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
)

// A machineFault is what is wrong with a machine of an [outageWorld].
type machineFault string

const (
	noFault    machineFault = ""
	silent     machineFault = "silent" // dead, or cut off from the leader
	flapping   machineFault = "flapping"
	notServing machineFault = "not serving"
	lagging    machineFault = "lagging"
	leaderless machineFault = "without a leader"
	markedDown machineFault = "marked down"
)

// A machine N has the addresses 192.0.2.1N, at which its peers reach it, and 2001:db8::1N.
type machine struct {
	id         string // of its node, or "" if it is no member
	ipv4, ipv6 netip.Addr
	local      []netip.Addr // the addresses that it can bind
	fault      machineFault
}

// anycast is an address that all machines have.
var anycast = netip.MustParseAddr("192.0.2.53")

// An outageWorld runs the withdrawal job in simulated time, and sees its work only through DNS.
type outageWorld struct {
	*leadertest.Cluster
	t           *testing.T
	machines    []*machine
	numNodes    int      // ever added
	serverNames []string // of a delegated domain, ID.ns1 and ID.ns2
	numSteps    int
	stop        func()
	// anycastOwner is the machine to which anycast leads, if it was the only one to respond to the last
	// poll that any did.
	anycastOwner *machine

	indexed      state.State
	fresh, stale *zone.Responder
}

// newOutageWorld takes the addresses of ns1, ns2 and so on, as for [outageWorld.parse]. Its domain is
// delegated to the first two.
func newOutageWorld(t *testing.T, numMachines int, servers ...string) *outageWorld {
	w := &outageWorld{Cluster: leadertest.NewCluster(t), t: t}
	for i := range numMachines {
		m := &machine{
			ipv4: netip.MustParseAddr(fmt.Sprint("192.0.2.1", i+1)),
			ipv6: netip.MustParseAddr(fmt.Sprint("2001:db8::1", i+1)),
		}
		m.local = []netip.Addr{m.ipv4, m.ipv6, anycast}
		w.machines = append(w.machines, m)
		w.join(m)
	}
	w.publish(servers[:2]...)
	settings := w.State().Settings()
	settings.ACMEDirectoryURL = "https://ca.example/directory"
	settings.VerificationDisabled = true
	name := parseName(t, "send.shop.test.")
	w.Apply(state.SetSettings{Settings: settings}, accounts.AddTenant{ID: "shop", Name: "shop"}, state.AddDomain{
		ID: state.ID{1}, Name: name, Mode: zone.ModeDelegated, Tenant: "shop", Pool: "default",
		RegisteredDomain: name.Parent(), PurchasedDomain: name.Parent(),
		Keys: []keys.Key{{Payload: "v=DKIM1; k=rsa; p=AAAA", SealedPrivateKey: []byte("sealed")}},
	})
	for _, r := range w.Domain(state.ID{1}).CustomerRecords() {
		if r.Owner == name {
			w.serverNames = append(w.serverNames, r.Target.String())
		}
	}
	if len(w.serverNames) < 2 {
		t.Fatalf("the domain is delegated to %q, want at least two names", w.serverNames)
	}
	w.publish(servers...)
	w.elect()
	t.Cleanup(func() { w.stop() })
	return w
}

// parse returns the addresses in a list such as "1 2 v2 any": the IPv4 addresses of two machines, the
// IPv6 address of the second, and the anycast address.
func (w *outageWorld) parse(list string) (addresses []netip.Addr) {
	for field := range strings.FieldsSeq(list) {
		switch {
		case field == "any":
			addresses = append(addresses, anycast)
		case field[0] == 'v':
			addresses = append(addresses, w.machines[field[1]-'1'].ipv6)
		default:
			addresses = append(addresses, w.machines[field[0]-'1'].ipv4)
		}
	}
	return sortedSet(addresses)
}

func sortedSet(list []netip.Addr) []netip.Addr {
	return slices.Compact(slices.SortedFunc(slices.Values(list), netip.Addr.Compare))
}

func (w *outageWorld) publish(servers ...string) {
	for i, list := range servers {
		w.Apply(platform.PutNameServer{Label: fmt.Sprint("ns", i+1), Addresses: w.parse(list)})
	}
}

// join makes m a new member.
func (w *outageWorld) join(m *machine) {
	w.numNodes++
	m.id = fmt.Sprint("node-", w.numNodes)
	m.fault = noFault
}

func (w *outageWorld) setFault(m *machine, fault machineFault) {
	m.fault = fault
	if m.id != "" {
		w.Apply(nodes.MarkDown{Node: m.id, Down: fault == markedDown})
	}
}

// responds reports whether m answers the leader now. A flapping machine does so for 20 s out of 40.
func (w *outageWorld) responds(m *machine) bool {
	return m.id != "" && m.fault != silent && (m.fault != flapping || w.numSteps%8 < 4)
}

func (w *outageWorld) memberStatus(context.Context) (list []cluster.MemberStatus) {
	isSilent := func(m *machine) bool { return !w.responds(m) }
	if responding := slices.DeleteFunc(slices.Clone(w.machines), isSilent); len(responding) == 1 {
		w.anycastOwner = responding[0]
	} else if len(responding) > 1 {
		w.anycastOwner = nil
	}
	for _, m := range w.machines {
		s := cluster.MemberStatus{Member: cluster.Member{ID: m.id, Address: m.ipv4.String() + ":7301"}}
		if w.responds(m) {
			s.Healthy = true
			s.ServingDNS = m.fault != notServing
			s.NoLeader = m.fault == leaderless
			s.LocalAddresses = m.local
			if m.fault != lagging {
				s.AppliedIndex = w.State().Index()
			}
		}
		if m.id != "" {
			list = append(list, s)
		}
	}
	return list
}

// elect starts a new term, which knows only the state.
func (w *outageWorld) elect() {
	if w.stop != nil {
		w.stop()
	}
	term, end := leadertest.NewTerm(w.Node, leadertest.TermConfig())
	w.stop = end
	term.Go((&withdrawalJob{term: term, memberStatus: w.memberStatus}).run)
	synctest.Wait()
}

const outageStep = 5 * time.Second

func (w *outageWorld) pass(d time.Duration) {
	for range d / outageStep {
		w.numSteps++
		synctest.Sleep(outageStep)
	}
}

// resolve returns the addresses of the names at a node that is up to date, or at a stale one.
func (w *outageWorld) resolve(isStale bool, names ...string) (list []netip.Addr) {
	if st := w.State(); st != w.indexed {
		index := st.BuildDNSIndex()
		index.SetStaleAt(time.Time{})
		w.stale = zone.NewResponder(index, "")
		w.stale.BeginBatch(time.Now())
		w.fresh = zone.NewResponder(st.BuildDNSIndex(), "")
		w.indexed = st
	}
	r := w.fresh
	if isStale {
		r = w.stale
	}
	for _, name := range names {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
			query, _ := new(dns.Msg).SetQuestion(name, qtype).Pack()
			var reply dns.Msg
			if err := reply.Unpack(r.Reply(nil, query, true)); err != nil || reply.Rcode != dns.RcodeSuccess {
				w.t.Fatalf("reply for %s = %v, %v; want NOERROR", name, &reply, err)
			}
			for _, rr := range reply.Answer {
				list = append(list, netip.MustParseAddr(dns.Field(rr, 1)))
			}
		}
	}
	return sortedSet(list)
}

// wantOffered checks the addresses of the domain's name servers.
func (w *outageWorld) wantOffered(when, want string) {
	w.t.Helper()
	if got := w.resolve(false, w.serverNames...); !slices.Equal(got, w.parse(want)) {
		w.t.Errorf("%s, the domain's name servers have %v, want %v", when, got, w.parse(want))
	}
}

func TestFailedNodeIsWithdrawnAndReturns(t *testing.T) {
	for _, fault := range []machineFault{silent, notServing, lagging, leaderless, markedDown} {
		synctest.Test(t, func(t *testing.T) {
			const all, rest = "1 2 3 v1 v2 v3 any", "2 3 v2 v3 any"
			w := newOutageWorld(t, 3, "1 v1 any", "2 3 v2 v3")
			w.setFault(w.machines[0], fault)
			w.elect() // the new leader may never hear of the IPv6 address
			w.pass(55 * time.Second)
			w.wantOffered("55 s after the node is "+string(fault), all)
			w.pass(outageStep)
			w.wantOffered("a minute after the node is "+string(fault), rest)

			w.setFault(w.machines[0], noFault)
			w.elect()
			w.pass(175 * time.Second)
			w.wantOffered("175 s after the repair", rest)
			w.pass(outageStep)
			w.wantOffered("three minutes after the repair", all)
		})
	}
}

func TestWithdrawalByLayout(t *testing.T) {
	for _, tt := range []struct {
		name    string
		servers []string
		want    string // after the first machine has died
	}{
		{"two published nodes", []string{"1", "2"}, "1 2"},
		{"unpublished nodes stay so", []string{"1", "2 3"}, "2 3"},
		{"the third node has only IPv6", []string{"1", "2 v3"}, "1 2 v3"},
		{"the only IPv6 address", []string{"v1", "1 2 3"}, "2 3"},
		{"only IPv6", []string{"v1", "v2 v3"}, "v2 v3"},
		{"the domain does not know ns3", []string{"1 2", "1 2", "3"}, "2 3"},
		{"only anycast", []string{"any", "any"}, "any"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newOutageWorld(t, 5, tt.servers...)
			w.setFault(w.machines[0], silent)
			w.pass(2 * time.Minute)
			w.wantOffered(tt.name, tt.want)
			for _, name := range w.serverNames {
				if len(w.resolve(false, name)) == 0 {
					t.Errorf("%s: %s has no address", tt.name, name)
				}
			}
		})
	}
}

// Each change makes secondaries transfer the platform zones.
func TestRestartsAndFlappingChangeLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newOutageWorld(t, 3, "1", "2 3")
		before := w.ProposedCommandCount()
		for range 3 {
			for _, m := range w.machines {
				w.setFault(m, silent)
				w.pass(30 * time.Second)
				w.setFault(m, notServing)
				w.pass(20 * time.Second)
				w.setFault(m, noFault)
				w.pass(time.Minute)
			}
		}
		if n := w.ProposedCommandCount() - before; n != 0 {
			t.Errorf("rolling restarts caused %d commands, want none", n)
		}
		w.setFault(w.machines[1], flapping)
		w.pass(time.Hour)
		w.wantOffered("while a node flaps", "1 3")
		if n := w.ProposedCommandCount() - before; n != 1 {
			t.Errorf("an hour of flapping caused %d commands, want 1", n)
		}
	})
}

func TestSecondFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newOutageWorld(t, 5, "1", "2 3")
		w.setFault(w.machines[2], silent)
		w.pass(2 * time.Minute)
		w.setFault(w.machines[0], silent)
		w.pass(2 * time.Minute)
		w.wantOffered("after the second failure", "1 2")
		w.setFault(w.machines[2], noFault)
		w.pass(outageStep)
		w.wantOffered("as soon as the first is back", "2 3")
	})
}

func TestAddressMovesToAnotherMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newOutageWorld(t, 3, "1", "2 3")
		w.setFault(w.machines[0], silent)
		w.pass(2 * time.Minute)
		w.machines[1].local = append(w.machines[1].local, w.machines[0].ipv4)
		w.pass(outageStep)
		w.wantOffered("after a working machine took the dead one's address", "1 2 3")
	})
}

func TestMachineThatBindsAnyAddressDoesNotPreventWithdrawal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newOutageWorld(t, 3, "1", "2 3")
		w.machines[1].local = w.parse("1 2 3")
		w.setFault(w.machines[0], silent)
		w.pass(2 * time.Minute)
		w.wantOffered("with ip_nonlocal_bind on one machine", "2 3")
	})
}

func TestNoWithdrawalBeforeStorageVersion5(t *testing.T) {
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	n.EditState(func(st *state.State) { *st = state.Empty() })
	j := &withdrawalJob{term: job.NewTerm(t.Context(), n, leadertest.TermConfig())}
	j.memberStatus = func(context.Context) []cluster.MemberStatus {
		t.Error("the job polls the members, although it cannot record the result")
		return nil
	}
	j.poll(outageStep)
}

// A machineRecord is what the oracle of [TestWithdrawalSimulation] remembers about a machine.
type machineRecord struct {
	failedFor, workedFor time.Duration // without interruption, in this term and layout
	everFailedFor        time.Duration
	isKnown              bool // it has responded since it was published, or since the restore
}

// TestWithdrawalSimulation kills, cuts off, flaps, deletes and restores nodes, while leaders and the
// name servers' addresses change. After each step, it compares the answers with what has happened.
func TestWithdrawalSimulation(t *testing.T) {
	layouts := [][]string{
		{"1", "2 3"}, {"1", "2"}, {"1 v1 any", "2 3 v2 v3"}, {"1 2", "3 4 5"}, {"v1", "1 2 3 4"}, {"3", "3"}, {"2 v2", "4 5"},
	}
	faults := []machineFault{silent, silent, flapping, notServing, lagging, leaderless, markedDown}
	numWithdrawn := 0
	seed := testenv.Get(t, 1)
	for run := range testenv.Size(14, 1000) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, uint64(run)))
			layout := layouts[run%len(layouts)]
			w := newOutageWorld(t, 5, layout...)
			records := make([]machineRecord, len(w.machines))
			restartClocks := func(isKnown bool) {
				for i, r := range records {
					records[i] = machineRecord{everFailedFor: r.everFailedFor, isKnown: r.isKnown && isKnown}
				}
			}
			for step := range 500 {
				when := fmt.Sprintf("run %d, step %d", run, step)
				m := w.machines[random.IntN(len(w.machines))]
				switch n := random.IntN(400); {
				case n < 12:
					w.setFault(m, faults[random.IntN(len(faults))])
				case n < 32 && m.id == "":
					w.join(m)
					records[slices.Index(w.machines, m)].isKnown = false
				case n < 32:
					w.setFault(m, noFault)
				case n < 34:
					m.id = ""
				case n < 37:
					w.elect()
					restartClocks(true)
				case n < 39:
					layout = layouts[random.IntN(len(layouts))]
					w.publish(layout...)
					restartClocks(false)
				case n < 40:
					w.restoreOn(m)
					w.wantOffered(when+", after a restore", strings.Join(layout, " "))
					w.elect()
					restartClocks(false)
				}
				w.checkSafety(when, layout)
				before, offeredBefore := w.State(), w.resolve(false, w.serverNames...)
				w.pass(outageStep)
				w.checkSafety(when, layout)
				if !slices.Equal(w.resolve(false, w.serverNames...), offeredBefore) {
					w.checkAnnounced(when, before)
				}
				numWithdrawn += w.checkProgress(when, w.parse(strings.Join(layout, " ")), records)
				if t.Failed() {
					t.FailNow()
				}
			}
		})
	}
	if numWithdrawn == 0 {
		t.Error("the simulation never required a withdrawal")
	}
}

// restoreOn replaces the cluster with a new one of only m.
func (w *outageWorld) restoreOn(m *machine) {
	w.stop()
	st, err := w.State().ForNewCluster(max(time.Now().Unix(), w.State().Time()), w.State().StorageVersion())
	if err != nil {
		w.t.Fatal(err)
	}
	w.EditState(func(current *state.State) { *current = st })
	for _, other := range w.machines {
		other.id = ""
	}
	w.join(m)
}

// checkSafety checks what must hold at all times, given the addresses of ns1 and ns2.
func (w *outageWorld) checkSafety(when string, layout []string) {
	published := w.parse(strings.Join(layout, " "))
	countMachines := func(list []netip.Addr) (n int) {
		for _, m := range w.machines {
			if slices.Contains(list, m.ipv4) || m == w.anycastOwner && slices.Contains(list, anycast) {
				n++
			}
		}
		return n
	}
	for _, names := range [][]string{w.serverNames, {"api.p-dns.test."}, {"setup.p-dns.example."}} {
		for _, name := range names {
			got := w.resolve(false, name)
			if len(got) == 0 || !slices.Equal(sortedSet(append(got, published...)), published) {
				w.t.Errorf("%s: %s has %v, want some of %v", when, name, got, published)
			}
		}
		got := w.resolve(false, names...)
		if countMachines(got) < min(2, countMachines(published)) {
			w.t.Errorf("%s: %q have %v, want two nodes of %v", when, names, got, published)
		}
		if slices.Contains(got, anycast) != slices.Contains(published, anycast) {
			w.t.Errorf("%s: %q have %v, want the anycast address to stay", when, names, got)
		}
		if got := w.resolve(true, names...); !slices.Equal(got, published) {
			w.t.Errorf("%s: at a stale node, %q have %v, want %v", when, names, got, published)
		}
	}
	for i, list := range layout {
		if got := w.resolve(false, fmt.Sprintf("ns%d.p-dns.test.", i+1)); !slices.Equal(got, w.parse(list)) {
			w.t.Errorf("%s: ns%d has %v, want its glue %v", when, i+1, got, w.parse(list))
		}
	}
}

// checkAnnounced checks that secondaries and the audit log learn of a change since before.
func (w *outageWorld) checkAnnounced(when string, before state.State) {
	st, apex := w.State(), parseName(w.t, "p-dns.test.")
	old, _ := before.PlatformConfig().SerialOf(apex)
	if serial, _ := st.PlatformConfig().SerialOf(apex); serial == old {
		w.t.Errorf("%s: the addresses changed, but the serial is still %d", when, serial)
	}
	if _, _, ok := st.Transfers().PlatformZoneChanges(before, apex); ok {
		w.t.Errorf("%s: the domain's addresses changed, but secondaries get only the changes of shared records", when)
	}
	last, _ := before.AuditLog().Head()
	if len(slices.Collect(st.AuditLog().EventsAfter(last))) == 0 {
		w.t.Errorf("%s: the addresses changed without an audit entry", when)
	}
}

// checkProgress adds the last step to records. It checks that each machine is offered or withdrawn if
// it must be, and returns how many had to be withdrawn.
func (w *outageWorld) checkProgress(when string, published []netip.Addr, records []machineRecord) (numWithdrawn int) {
	numSound := 0
	for i, m := range w.machines {
		r := &records[i]
		r.isKnown = r.isKnown || w.responds(m)
		if w.responds(m) && (m.fault == noFault || m.fault == flapping) {
			r.workedFor += outageStep
			r.failedFor = 0
		} else {
			r.failedFor += outageStep
			r.everFailedFor += outageStep
			r.workedFor = 0
		}
		if r.workedFor > 3*time.Minute && slices.Contains(published, m.ipv4) {
			numSound++
		}
	}
	for _, names := range [][]string{w.serverNames, {"api.p-dns.test."}, {"setup.p-dns.example."}} {
		got := w.resolve(false, names...)
		for i, m := range w.machines {
			for _, a := range []netip.Addr{m.ipv4, m.ipv6} {
				switch r := records[i]; {
				case !slices.Contains(published, a):
				case r.workedFor > 3*time.Minute || r.everFailedFor < time.Minute:
					if !slices.Contains(got, a) {
						w.t.Errorf("%s: %q have %v, want %v too, whose machine has %+v", when, names, got, a, r)
					}
				case r.failedFor > time.Minute && r.isKnown && numSound >= 2:
					numWithdrawn++
					if slices.Contains(got, a) {
						w.t.Errorf("%s: %q still have %v, whose machine has %+v", when, names, a, r)
					}
				}
			}
		}
	}
	return numWithdrawn
}
