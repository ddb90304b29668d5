package leader

import (
	"bytes"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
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

// Trouble, then a month in which the platform is healthy, again and again, without an operator. Then nothing waits, each domain is what its
// customer's DNS says, and what stayed wrong for long was told. AUTHD_YEARS=10 lets five seeds live for as many years.
func TestYearsWithoutAnOperator(t *testing.T) {
	days, seeds := 180, 1
	if testing.Short() {
		days = 45
	}
	if years, err := strconv.Atoi(os.Getenv("AUTHD_YEARS")); err == nil {
		days, seeds = 365*years, 5
	}
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // the heap is tiny, so the collector would run all the time
	for seed := range seeds {
		t.Run(fmt.Sprint("seed", seed+1), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { live(t, uint64(seed+1), time.Duration(days)*day) })
		})
	}
}

func live(t *testing.T, seed uint64, life time.Duration) {
	y := newYears(t, seed)
	y.settle(residents)
	y.lead()
	defer func() { y.fall() }()
	began := time.Now()
	time.Sleep(3 * day)
	for d := range y.State().Domains(state.ID{}) { // a healthy world is quiet
		if d.State != state.DomainVerified {
			t.Fatalf("to begin with, %s is %s: %+v", d.Name.Host(), d.State, d.Observed)
		}
	}
	if said := y.leader.Issues(); len(said) > 0 {
		t.Fatalf("to begin with, the list has %+v", said)
	}
	for episode := 1; time.Since(began) < life; episode++ {
		y.trouble(episode)
		y.heal()
		time.Sleep(30 * day)
		if len(y.unrest()) > 0 {
			time.Sleep(hour) // a scheduled switch may be waiting for its DNS check at this very moment
		}
		for _, f := range y.unrest() {
			t.Errorf("seed %d, episode %d: after a healthy month, %s: %s", seed, episode, f.kind, f.what)
		}
		y.operator()
	}
	y.set(func() { t.Logf("seed %d: %v", seed, y.count) })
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
			since, ok := wrong[f.kind+f.what]
			if !ok || f.domain != nil && y.seeing() < 2 || f.domain == nil && since.Before(y.led) { // nobody can know, or a new leader counts anew
				since = time.Now()
			}
			now[f.kind+f.what] = since
			if time.Since(since) > f.bound && !told[f.what] && !y.voice(f, since) {
				told[f.what] = true
				y.t.Errorf("episode %d: nobody was told for %s: %s: %s. The list has %q", episode, time.Since(since), f.kind, f.what, codes(y.leader.Issues()))
			}
		}
		wrong = now
	}
}

// happen is one thing that happens.
func (y *years) happen() {
	d := y.any()
	if d == nil {
		y.settle(1)
		return
	}
	did := y.note
	tenant := fmt.Sprint("t", y.r.IntN(3))
	id := state.ID{0: 0xff, 1: byte(y.r.Uint32()), 2: byte(y.r.Uint32()), 3: byte(y.r.Uint32())}
	scope := state.RotationScope{Tenant: tenant}
	if y.r.IntN(2) == 0 {
		scope = state.RotationScope{All: true}
	}
	total := uint32(y.State().DomainCount())
	switch y.r.IntN(29) {
	case 0, 1:
		did("records deleted")
		y.edit(d, noRecord)
	case 2:
		did("records half there")
		y.edit(d, func(i int) bool { return y.r.IntN(2) == 0 })
	case 3, 4:
		did("records added")
		y.edit(d, everyRecord)
	case 5:
		did("zone dies or comes back")
		y.see(func() { y.dead[zoneOf(d.Name)] = !y.dead[zoneOf(d.Name)] })
	case 6:
		did("domain added")
		if d := y.join(); y.born%2 == 0 { // its customer adds the records in the last second
			time.AfterFunc(time.Until(time.Unix(d.DeleteAt, 0))-time.Second, func() { y.edit(d, everyRecord) })
		}
	case 7:
		did("domain leaves")
		y.apply("api", state.DeleteDomain{ID: d.ID})
	case 8:
		did("tenant suspended or not")
		t, _ := y.State().Accounts().Tenant(tenant)
		is := !t.Suspended
		y.apply("api", accounts.PatchTenant{ID: tenant, Suspended: &is})
	case 9, 10:
		did("node silent or not")
		y.see(func() { i := 1 + y.r.IntN(2); y.quiet[i] = !y.quiet[i] && !y.quiet[3-i] })
	case 11, 12:
		did("node sees no DNS or does")
		y.see(func() { i := y.r.IntN(3); y.blind[i] = !y.blind[i] })
	case 13:
		did("resolver lies or not")
		y.see(func() { i := y.r.IntN(3); y.lies[i] = !y.lies[i] })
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
			if y.reject = ""; d.Mode == zone.ModeDelegated {
				y.reject = d.Name
			}
		})
	case 17, 18:
		did("planned rotation")
		y.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, OldKeyAction: keys.ActionRetire, Total: total, CanaryStages: []uint8{30, 100}, PauseDuration: 3600}})
	case 19:
		did("drill")
		y.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Drill: true, OldKeyAction: keys.ActionRetire, Total: total, CanaryStages: []uint8{30, 100}, PauseDuration: 3600}})
	case 20:
		did("emergency of many")
		y.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Emergency: true, StoreCompromised: y.r.IntN(3) == 0, OldKeyAction: keys.ActionRevokeWhenSwitched, Total: total}})
	case 21:
		did("emergency of one")
		y.apply("api", state.RotateKeys{Domain: d.ID, To: state.RotateEmergency, OldKeyAction: keys.ActionRevoke})
	case 22:
		did("backup saved")
		y.backup = y.State()
	case 23:
		if y.backup.Index() != 0 {
			did("backup restored")
			y.restore()
		}
	case 24:
		did("records moved to a wrong name")
		y.mislead(d)
	case 25:
		did("secondary lags or not")
		y.set(func() { y.lag = []time.Duration{0, 2 * time.Minute, hour}[y.r.IntN(3)] })
	case 26:
		did("key generator fails or not")
		y.set(func() { y.noKeys = !y.noKeys && y.r.IntN(2) == 0 })
	case 27:
		if y.r.IntN(4) == 0 { // no command removes a tenant: a platform removes its domains, and suspends it
			did("tenant removed")
			for d := range y.State().Domains(state.ID{}) {
				if d.Tenant == tenant {
					y.apply("api", state.DeleteDomain{ID: d.ID})
				}
			}
			y.apply("api", accounts.PatchTenant{ID: tenant, Suspended: new(true)})
		}
	case 28:
		did("domain added with its records")
		y.settle(1)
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
	y.see(func() {}) // what the leader knew since the backup is lost
}

// heal repairs all that is the platform's, and some customers' DNS.
func (y *years) heal() {
	y.see(func() {
		y.quiet, y.blind, y.lies, y.down, y.lag, y.reject, y.noKeys = [3]bool{}, [3]bool{}, [3]bool{}, false, 0, "", false
	})
	for i := range 3 {
		no := false
		y.apply("api", accounts.PatchTenant{ID: fmt.Sprint("t", i), Suspended: &no})
	}
}

// operator removes customers who are gone for good, and brings new ones. It ends what stands, so that each episode finds its own faults.
func (y *years) operator() {
	for r := range y.State().Rotations().All() {
		if !r.HasEnded() {
			y.apply("api", state.ControlRotation{ID: r.ID, Verb: state.VerbAbort})
		}
	}
	for d := range y.State().Domains(state.ID{}) {
		if d.State != state.DomainVerified {
			y.see(func() { y.dead[zoneOf(d.Name)] = false })
			if y.r.IntN(2) == 0 {
				y.edit(d, everyRecord)
			} else {
				y.apply("api", state.DeleteDomain{ID: d.ID, Immediate: true})
			}
		}
	}
	y.settle(residents - y.State().DomainCount())
	time.Sleep(2 * 24 * hour)
}

// fault is something that is not as it should be.
type fault struct {
	kind, what string
	domain     *state.Domain
	bound      time.Duration // how long it may be so in silence
	code       string        // of the entry that tells of it, besides "waits"; empty: none does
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
	for d := range y.State().Domains(state.ID{}) {
		found, _, dead := y.truth(d)
		works := found > 0 && !dead
		switch {
		case d.State == state.DomainVerified && !works:
			kind := "a domain counts as verified, and its records are gone"
			if dead {
				kind = fmt.Sprintf("a domain counts as verified, and its zone is dead (own servers %t)", alone(zoneOf(d.Name)))
			}
			bound := 4 * day // each domain is checked once a day, and the leader may be blind at that time
			if dead {
				bound = 5 * day // so long may a DNS host be down
			}
			list = append(list, fault{kind, d.Name.Host(), d, bound, ""})
		case (d.State == state.DomainDegraded || d.State == state.DomainLost) && works:
			list = append(list, fault{"a domain counts as " + d.State.String() + ", and all is there", d.Name.Host(), d, day + 2*hour, ""})
		}
	}
	m := y.State()
	for _, task := range m.DueTasksAfter(state.DueTask{}, 1000, time.Now().Add(-hour).Unix()) {
		d, _ := m.Domain(task.Domain)
		late := fault{kind: "a step is late: " + task.Step.Kind.String(), what: d.Name.Host(), bound: 90 * time.Minute}
		switch {
		case task.Expire:
			late.kind = "a domain ends late"
		case task.Step.Kind == keys.StepRevoke: // due until mail servers and receivers let go of the key
			continue
		case task.Step.Kind == keys.StepConfirm:
			late.code = "rotation"
		case task.Step.Kind == keys.StepPublish && y.noKeys: // the keys are made in turn, so only the first domains are named
			late.code = "waits " + string(failingStep)
		}
		list = append(list, late)
	}
	for r := range m.Rotations().All() {
		if r.State == state.RotationRunning && !r.Emergency && !y.goesOn(m, r) { // the API tells of emergencies
			list = append(list, fault{kind: "a rotation waits, and none of its domains has a step to come", what: r.ID.String(), bound: hour})
		}
	}
	return list
}

// goesOn says whether a rotation waits for a domain that has a step to come. If that step is late, it is a fault of its own.
func (y *years) goesOn(m state.State, r *state.BulkRotation) bool {
	for d := range m.Domains(state.ID{}) {
		if r.Outcome(d) == state.OutcomeWaiting && d.DueAt != 0 {
			return true
		}
	}
	return false
}

// seeing is how many nodes see what customers' DNS has.
func (y *years) seeing() int {
	y.w.Lock()
	defer y.w.Unlock()
	see := 0
	for i := range y.quiet {
		if !y.quiet[i] && !y.blind[i] && !y.lies[i] {
			see++
		}
	}
	return see
}

// voice says whether anybody was told of it.
func (y *years) voice(f fault, since time.Time) bool {
	m := y.State()
	for _, w := range y.leader.Issues() {
		if codes([]cluster.Issue{w}) == f.code || f.domain != nil && (w.Code == "customer_dns" || w.Code == "resolvers" || w.Code == "no_dns") {
			return true
		}
		if w.Code == "waits" && y.waitsFor(f.what, awaited(w.Subject)) {
			return true
		}
	}
	if f.domain == nil {
		return false
	}
	if slices.Contains(y.leader.SuspectDomains(y.t.Context()), f.domain.ID) {
		return true
	}
	for e := range m.AuditLog().EventsOfDomain(f.domain.ID.String()) {
		if e.Time.Before(since) {
			break
		}
		if strings.HasPrefix(e.Type, "domain.") {
			return true
		}
	}
	return false
}

// waitsFor says whether something is in an entry "waits", which has room for only three names.
func (y *years) waitsFor(what string, whom awaited) bool {
	w := &y.leader.term.Load().waits
	w.mu.Lock()
	defer w.mu.Unlock()
	times := w.all[wait{what, whom}]
	return times.last-times.since >= listWaitsAfter
}

// unrest is what still waits, or does not fit, after a month of health.
func (y *years) unrest() (list []fault) {
	m, now := y.State(), time.Now().Unix()
	add := func(kind, format string, args ...any) {
		list = append(list, fault{kind: kind, what: fmt.Sprintf(format, args...)})
	}
	for d := range m.Domains(state.ID{}) {
		found, of, dead := y.truth(d)
		want := state.DomainVerified
		switch {
		case d.State == state.DomainDeleting:
			continue
		case dead && d.VerifiedAt != 0:
			want = state.DomainDegraded
		case found == 0 && d.VerifiedAt != 0:
			want = state.DomainLost
		case found == 0 || dead:
			want = state.DomainPending
		}
		if d.State != want && !(dead && d.State == state.DomainLost) {
			why := ""
			if dead && alone(zoneOf(d.Name)) {
				why = " (its own name servers are dead)"
			} else if dead {
				why = " (dead at a host that answers for others)"
			}
			add(fmt.Sprintf("a domain is %s and should be %s%s", d.State, want, why), "%s (mode %v), %d of %d records, dead %t, seen %+v, silent %d", d.Name.Host(), d.Mode, found, of, dead, d.Observed, d.UnreachableSince)
		}
		if d.State == state.DomainVerified && found == of && !dead {
			ring := d.Ring()
			if _, ok := ring.ActiveKey(keys.RSA2048); !ok {
				add("a domain with all records has no key that signs", "%s %+v", d.Name.Host(), ring)
			} else if _, ok := ring.StandbyKey(keys.RSA2048); !ok {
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
		if r.HasEnded() {
			continue
		}
		add(fmt.Sprintf("a rotation is %s", r.State), "%+v", r)
	}
	late := map[string]int{}
	for _, task := range m.DueTasksAfter(state.DueTask{}, 1000, now-int64(2*hour/time.Second)) {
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
		add("a key waits for "+w.Node, "since %s: %s", time.Unix(w.Since, 0).UTC(), w.Reason)
	}
	for _, w := range y.leader.Issues() {
		add("the list has "+w.Code, "%s", w.Message)
	}
	for _, s := range y.leader.SecondaryStates() {
		if s.BehindSince != 0 && now-s.BehindSince > 3600 {
			add("a secondary is behind", "%+v", s)
		}
	}
	y.set(func() {
		for apex, serial := range y.serve(m).serials {
			if has := y.copies[apex]; (has == nil || has.serials[apex] != serial) && now-m.Time() > 60 { // else it is copying the last change
				add("the secondary does not have what the nodes have", "%s", apex.Host())
			}
		}
	})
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
