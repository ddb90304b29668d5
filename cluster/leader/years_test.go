package leader

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/keys"
	"authd/zone"
)

const (
	idle      = 5 * time.Minute // between two rounds of the leader's work
	hour      = time.Hour
	day       = 24 * hour
	residents = 12 // domains that there are
)

// Trouble, then a fortnight in which the platform is healthy, again and again, without an operator. Then nothing waits, each domain is what its
// customer's DNS says, and what stayed wrong for long was told. AUTHD_YEARS=10 lets five seeds live for as many years.
func TestYearsWithoutAnOperator(t *testing.T) {
	days, seeds := 180, 1
	if years, err := strconv.Atoi(os.Getenv("AUTHD_YEARS")); err == nil {
		days, seeds = 365*years, 5
	}
	for seed := range seeds {
		synctest.Test(t, func(t *testing.T) { live(t, uint64(seed+1), time.Duration(days)*day) })
	}
}

func live(t *testing.T, seed uint64, life time.Duration) {
	y := newYears(t, seed)
	for range residents {
		id := y.join()
		d, _ := y.Machine().Domain(id)
		y.edit(d, func(int) bool { return true })
	}
	y.lead()
	defer func() { y.fall() }()
	began := time.Now()
	time.Sleep(3 * day)
	for d := range y.Machine().Domains(state.ID{}) { // a healthy world is quiet
		if d.State != state.Verified {
			t.Fatalf("to begin with, %s is %s: %+v", d.Name.Host(), d.State, d.Seen)
		}
	}
	if said := y.leader.Wrong(); len(said) > 0 {
		t.Fatalf("to begin with, the list has %+v", said)
	}
	for episode := 1; time.Since(began) < life; episode++ {
		y.trouble(episode)
		y.heal()
		time.Sleep(14 * day)
		for _, f := range y.unrest() {
			t.Errorf("seed %d, episode %d: after a healthy fortnight, %s: %s", seed, episode, f.kind, f.what)
		}
		y.operator()
	}
	t.Logf("seed %d: %v", seed, y.count)
}

// trouble lets some days of it happen. Each hour, what has been wrong for long must have been told.
func (y *years) trouble(episode int) {
	wrong := map[string]time.Time{}
	told := map[string]bool{}
	for range 24 * (3 + y.r.IntN(12)) {
		if y.r.IntN(3) == 0 {
			y.happen()
		}
		time.Sleep(hour)
		now := map[string]time.Time{}
		for _, f := range y.wrong() {
			since, ok := wrong[f.what]
			if !ok || f.domain != nil && !y.knowable() {
				since = time.Now()
			}
			now[f.what] = since
			if time.Since(since) > f.bound && !told[f.what] && !y.voice(f, since) {
				told[f.what] = true
				y.t.Errorf("episode %d: nobody was told for %s: %s: %s", episode, time.Since(since), f.kind, f.what)
			}
		}
		wrong = now
	}
}

// happen is one thing that happens.
func (y *years) happen() {
	d := y.any()
	did := func(what string) { y.count[what]++ }
	tenant := fmt.Sprint("t", y.r.IntN(3))
	id := state.ID{0: 0xff, 1: byte(y.r.Uint32()), 2: byte(y.r.Uint32()), 3: byte(y.r.Uint32())}
	scope := state.RotationScope{Tenant: tenant}
	if y.r.IntN(2) == 0 {
		scope = state.RotationScope{All: true}
	}
	total := uint32(y.Machine().DomainCount())
	switch y.r.IntN(24) {
	case 0, 1:
		did("records deleted")
		y.edit(d, func(int) bool { return false })
	case 2:
		did("records half there")
		y.edit(d, func(i int) bool { return y.r.IntN(2) == 0 })
	case 3, 4:
		did("records added")
		y.edit(d, func(int) bool { return true })
	case 5:
		did("zone dies or comes back")
		y.set(func() { y.dead[zoneOf(d.Name)] = !y.dead[zoneOf(d.Name)] })
	case 6:
		did("domain added")
		y.join()
	case 7:
		did("domain leaves")
		y.apply("api", state.LeaveDomain{ID: d.ID})
	case 8:
		did("tenant suspended or not")
		t, _ := y.Machine().Accounts().Tenant(tenant)
		is := !t.Suspended
		y.apply("api", accounts.PatchTenant{ID: tenant, Suspended: &is})
	case 9, 10:
		did("node silent or not")
		y.set(func() { i := 1 + y.r.IntN(2); y.quiet[i] = !y.quiet[i] && !y.quiet[3-i] })
	case 11, 12:
		did("node sees no DNS or does")
		y.set(func() { i := y.r.IntN(3); y.blind[i] = !y.blind[i] })
	case 13:
		did("resolver lies or not")
		y.set(func() { i := y.r.IntN(3); y.lies[i] = !y.lies[i] })
	case 14:
		did("another leader")
		y.fall()
		time.Sleep(20 * time.Second)
		y.lead()
	case 15:
		did("secondary down or up")
		y.set(func() { y.down = !y.down })
	case 16:
		did("secondary rejects a zone")
		y.set(func() {
			if y.reject = ""; d.Mode == zone.Delegated {
				y.reject = d.Name
			}
		})
	case 17, 18:
		did("planned rotation")
		y.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Old: keys.ActionRetire, Total: total, Canary: []uint8{30, 100}, Pause: 3600}})
	case 19:
		did("drill")
		y.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Drill: true, Old: keys.ActionRetire, Total: total, Canary: []uint8{30, 100}, Pause: 3600}})
	case 20:
		did("emergency of many")
		y.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Emergency: true, Store: y.r.IntN(3) == 0, Old: keys.ActionSwitch, Total: total}})
	case 21:
		did("emergency of one")
		y.apply("api", state.RotateKeys{Domain: d.ID, To: state.ToNextInEmergency, Old: keys.ActionRevoke})
	case 22:
		did("backup saved")
		y.backup = y.Machine()
	case 23:
		if y.backup.Index() != 0 {
			did("backup restored")
			y.restore()
		}
	}
}

func (y *years) restore() {
	var b bytes.Buffer
	must(y.t, y.backup.WriteSnapshot(&b))
	y.mu.Lock()
	defer y.mu.Unlock()
	s, err := state.LoadRestore(&b, y.machine, max(y.machine.Time(), time.Now().Unix()), false)
	must(y.t, err)
	next, _ := s.Finish(y.machine)
	y.replace(next.WithIndex(y.machine.Index() + 1))
}

// heal repairs all that is the platform's, and some customers' DNS.
func (y *years) heal() {
	y.set(func() {
		y.quiet, y.blind, y.lies, y.down, y.reject = [3]bool{}, [3]bool{}, [3]bool{}, false, ""
	})
	for i := range 3 {
		no := false
		y.apply("api", accounts.PatchTenant{ID: fmt.Sprint("t", i), Suspended: &no})
	}
}

// operator removes customers who are gone for good, and brings new ones. It ends what stands, so that each episode finds its own faults.
func (y *years) operator() {
	for r := range y.Machine().Rotations().All() {
		if !r.Ended() {
			y.apply("api", state.ControlRotation{ID: r.ID, Verb: state.RotationAbort})
		}
	}
	for d := range y.Machine().Domains(state.ID{}) {
		if d.State != state.Verified {
			y.set(func() { y.dead[zoneOf(d.Name)] = false })
			if y.r.IntN(2) == 0 {
				y.edit(d, func(int) bool { return true })
			} else {
				y.apply("api", state.LeaveDomain{ID: d.ID, Now: true})
			}
		}
	}
	for y.Machine().DomainCount() < residents {
		id := y.join()
		if d, ok := y.Machine().Domain(id); ok {
			y.edit(d, func(int) bool { return true })
		}
	}
	time.Sleep(2 * 24 * hour)
}

// fault is something that is not as it should be.
type fault struct {
	kind, what string
	domain     *state.Domain
	bound      time.Duration // how long it may be so in silence
}

// truth is the state that a domain should have by its customer's DNS.
func (y *years) truth(d *state.Domain) (found, of int, dead bool) {
	y.w.Lock()
	defer y.w.Unlock()
	for _, r := range d.CustomerRecords() {
		if r.Purpose == state.PurposeDelegation || r.Purpose == state.PurposeDKIM {
			of++
			if slices.Contains(y.leads[r.Owner], r.Target) {
				found++
			}
		}
	}
	return found, of, y.dead[zoneOf(d.Name)]
}

// wrong is what is wrong now, while there is trouble.
func (y *years) wrong() (list []fault) {
	for d := range y.Machine().Domains(state.ID{}) {
		found, _, dead := y.truth(d)
		works := found > 0 && !dead
		switch {
		case d.State == state.Verified && !works:
			kind := "a domain counts as verified, and its records are gone"
			if dead {
				kind = fmt.Sprintf("a domain counts as verified, and its zone is dead (own servers %t)", alone(zoneOf(d.Name)))
			}
			bound := 4 * day // each domain is checked once a day, and the leader may be blind at that time
			if dead {
				bound = 5 * day // so long may a DNS host be down
			}
			list = append(list, fault{kind, d.Name.Host(), d, bound})
		case (d.State == state.Degraded || d.State == state.Lost) && works:
			list = append(list, fault{"a domain counts as " + d.State.String() + ", and all is there", d.Name.Host(), d, day + 2*hour})
		}
	}
	m := y.Machine()
	for _, task := range m.DueAfter(state.Task{}, 1000, time.Now().Unix()-24*3600) {
		if d, _ := m.Domain(task.Domain); !task.Expire && task.Step.Kind != keys.StepRevoke {
			found, of, dead := y.truth(d)
			list = append(list, fault{fmt.Sprintf("a step is a day late: %s at a domain that is %s (all records %t, dead %t)", task.Step.Kind, d.State, found == of, dead), d.Name.Host(), nil, 2 * hour})
		}
	}
	if y.ended > 0 {
		list = append(list, fault{"a domain ended, and all of its records were there", fmt.Sprint(y.ended), nil, 0})
	}
	for r := range m.Rotations().All() {
		if r.State == state.RotationRunning && (r.Waiting > 0 || !r.Walked) {
			list = append(list, fault{"a rotation makes no progress", fmt.Sprintf("%s %d/%d waiting %d", r.ID, r.Stage, r.Begun, r.Waiting), nil, 24 * hour})
		}
	}
	return list
}

// The leader can't send DNS queries, and the other nodes can. A new customer is verified all the same, and the list names the trouble.
func TestABlindLeaderVerifiesNewCustomers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		y := newYears(t, 1)
		y.blind[0] = true
		y.lead()
		defer y.fall()
		id := y.join()
		d, _ := y.Machine().Domain(id)
		y.edit(d, func(int) bool { return true })
		time.Sleep(hour)
		if d, _ := y.Machine().Domain(id); d.State != state.Verified {
			t.Errorf("after an hour, it is %s", d.State)
		}
		if said := codes(y.leader.Wrong()); !strings.Contains(said, "no_dns") {
			t.Errorf("the list has %q", said)
		}
	})
}

// One node's resolver says that nothing is there. No healthy domain is ever degraded for that.
func TestOneLyingResolverDegradesNobody(t *testing.T) {
	for liar := range 3 {
		synctest.Test(t, func(t *testing.T) {
			y := newYears(t, 1)
			for range residents {
				id := y.join()
				d, _ := y.Machine().Domain(id)
				y.edit(d, func(int) bool { return true })
			}
			y.lead()
			defer y.fall()
			time.Sleep(2 * day)
			y.set(func() { y.lies[liar] = true })
			for range 10 * 24 {
				time.Sleep(hour)
				if n := y.Machine().StateCount(state.Verified); n != residents {
					t.Fatalf("node-%d lies, and %d of %d domains are verified", liar+1, n, residents)
				}
			}
		})
	}
}

// knowable says whether two nodes see what customers' DNS has. Otherwise, nobody can tell anybody.
func (y *years) knowable() bool {
	y.w.Lock()
	defer y.w.Unlock()
	see := 0
	for i := range y.quiet {
		if !y.quiet[i] && !y.blind[i] && !y.lies[i] {
			see++
		}
	}
	return see >= 2
}

// voice says whether anybody was told of it.
func (y *years) voice(f fault, since time.Time) bool {
	m := y.Machine()
	for _, w := range y.leader.Wrong() {
		switch {
		case w.Code == "waits" && (f.domain == nil || strings.Contains(w.Says, f.domain.Name.Host())), f.domain == nil && w.Code == "rotation", f.domain != nil && (w.Code == "customer_dns" || w.Code == "resolvers" || w.Code == "no_dns"):
			return true
		}
	}
	if f.domain == nil {
		return false
	}
	if slices.Contains(y.leader.Doubted(y.t.Context()), f.domain.ID) {
		return true
	}
	for e := range m.Audit().Of(f.domain.ID.String()) {
		if e.Time.Before(since) {
			break
		}
		if strings.HasPrefix(e.Type, "domain.") {
			return true
		}
	}
	return false
}

// unrest is what still waits, or does not fit, after a fortnight of health.
func (y *years) unrest() (list []fault) {
	m, now := y.Machine(), time.Now().Unix()
	add := func(kind, format string, args ...any) {
		list = append(list, fault{kind: kind, what: fmt.Sprintf(format, args...)})
	}
	for d := range m.Domains(state.ID{}) {
		found, of, dead := y.truth(d)
		want := state.Verified
		switch {
		case d.State == state.Leaving:
			continue
		case dead && d.ProvenAt != 0:
			want = state.Degraded
		case found == 0 && d.ProvenAt != 0:
			want = state.Lost
		case found == 0 || dead:
			want = state.Pending
		}
		if d.State != want && !(dead && d.State == state.Lost) {
			why := ""
			if dead && alone(zoneOf(d.Name)) {
				why = " (its own name servers are dead)"
			} else if dead {
				why = " (dead at a host that answers for others)"
			}
			add(fmt.Sprintf("a domain is %s and should be %s%s", d.State, want, why), "%s (mode %v), %d of %d records, dead %t, seen %+v, silent %d", d.Name.Host(), d.Mode, found, of, dead, d.Seen, d.SilentSince)
		}
		if d.State == state.Verified && found == of && !dead {
			ring := d.Ring()
			if _, ok := ring.Active(keys.RSA2048); !ok {
				add("a domain with all records has no key that signs", "%s %+v", d.Name.Host(), ring)
			} else if _, ok := ring.Standby(keys.RSA2048); !ok {
				slots := ""
				for _, k := range ring.Keys {
					slots += fmt.Sprintf(" %d:%s", k.ID, k.Stage)
				}
				add("a domain with all records has no next key", "%s mode %v%s", d.Name.Host(), d.Mode, slots)
			}
			if len(ring.PendingSwitch) > 0 {
				add("a switch is still wished for", "%s %+v", d.Name.Host(), ring.PendingSwitch)
			}
		}
	}
	for r := range m.Rotations().All() {
		if r.Ended() {
			continue
		}
		add(fmt.Sprintf("a rotation is %s", r.State), "%+v", r)
	}
	late := map[string]int{}
	for _, task := range m.DueAfter(state.Task{}, 1000, now-int64(2*hour/time.Second)) {
		d, _ := m.Domain(task.Domain)
		what := "end"
		if !task.Expire {
			what = task.Step.Kind.String()
		}
		late[fmt.Sprintf("a step is overdue: %s, at a domain that is %s", what, d.State)]++
	}
	for k, n := range late {
		add(k, "%d", n)
	}
	for _, w := range y.leader.PropagationWaits() {
		add("a key waits for "+w.Node, "since %s: %s", time.Unix(w.Since, 0).UTC(), w.Why)
	}
	for _, w := range y.leader.Wrong() {
		add("the list has "+w.Code, "%s", w.Says)
	}
	for _, s := range y.leader.SecondaryStates() {
		if s.BehindSince != 0 && now-s.BehindSince > 3600 {
			add("a secondary is behind", "%+v", s)
		}
	}
	l := y.leader.term.Load().dnsChecks
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.awaited > 0 || l.counts.preserved > 0 {
		add("the leader waits for DNS checks", "%d awaited, %d preserved", l.awaited, l.counts.preserved)
	}
	for id, w := range l.known {
		if d, ok := m.Domain(id); ok && w.bad != nil {
			add("bad news waits for a second check, at a domain that is "+d.State.String(), "%s since %s", d.Name.Host(), time.Unix(w.bad.since, 0).UTC())
		}
	}
	return list
}

// Some trouble lasts for ever. What waits for its end goes on all the same, at its deadline.
func TestNoWaitLastsAsLongAsItsTrouble(t *testing.T) {
	for what, c := range map[string]struct {
		trouble func(*years, *state.Domain)
		waits   func(*years, *state.Domain) bool
	}{
		"two nodes reach no customer, and one customer's records are gone": {func(y *years, d *state.Domain) {
			y.set(func() { y.blind = [3]bool{1: true, 2: true} })
			y.edit(d, func(int) bool { return false })
		}, func(_ *years, d *state.Domain) bool { return d.State == state.Verified }},
		"the leader reaches no customer, and one customer's records are gone": {func(y *years, d *state.Domain) {
			y.set(func() { y.blind = [3]bool{true} })
			y.edit(d, func(int) bool { return false })
		}, func(_ *years, d *state.Domain) bool { return d.State == state.Verified }},
		"the leader's resolver says that nothing is there, and keys are to rotate": {func(y *years, d *state.Domain) {
			y.set(func() { y.lies = [3]bool{true} })
			y.apply("api", state.StartRotation{ID: state.ID{0: 0xff}, RotationSpec: state.RotationSpec{
				Scope: state.RotationScope{All: true}, Old: keys.ActionRetire, Total: residents, Canary: []uint8{100},
			}})
		}, func(y *years, _ *state.Domain) bool {
			r, _ := y.Machine().Rotations().Get(state.ID{0: 0xff})
			return !r.Ended()
		}},
		"a customer's own name servers are gone": {func(y *years, d *state.Domain) {
			y.set(func() { y.dead[zoneOf(d.Name)] = true })
		}, func(_ *years, d *state.Domain) bool { return d.State == state.Verified }},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				y := newYears(t, 1)
				var one state.ID
				for range residents {
					id := y.join()
					d, _ := y.Machine().Domain(id)
					y.edit(d, func(int) bool { return true })
					if alone(zoneOf(d.Name)) {
						one = id
					}
				}
				y.lead()
				defer func() { y.fall() }()
				time.Sleep(3 * day)
				d, _ := y.Machine().Domain(one)
				c.trouble(y, d)
				time.Sleep(7 * day)
				if d, _ = y.Machine().Domain(one); c.waits(y, d) {
					t.Errorf("after a week, it still waits: %s is %s, and the list has %+v", d.Name.Host(), d.State, y.leader.Wrong())
				}
			})
		})
	}
}
