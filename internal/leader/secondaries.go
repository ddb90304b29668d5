package leader

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Secondaries are name servers that run other software. Each copies the platform zones from the nodes. The
// leader tells them of changes (NOTIFY), and asks them which serial they have. So it knows which changes each
// of them lacks. Some copy the delegated zones too: see delegated.go.
//
// What it knows is in its memory alone. The next leader asks again.

const (
	// secondaryGather is how long the leader gathers changes before it tells a secondary.
	secondaryGather = 200 * time.Millisecond
	// secondaryFirst is the pause before the leader asks a secondary again that lacks a change. It doubles up to
	// secondaryEvery, and begins anew when the secondary gets on.
	secondaryFirst = 500 * time.Millisecond
	// secondaryEvery is the time between two checks of a secondary that has everything, or does not answer.
	secondaryEvery = 30 * time.Second
	// secondaryAsk bounds one question.
	secondaryAsk = 3 * time.Second
	// secondaryLag is how long a secondary may lack changes before that is a problem.
	secondaryLag = 5 * time.Minute
	// secondaryForgotten is how long a secondary that is leaving still counts after the last server stopped
	// naming it. That is the TTL of delegations in the largest parent zones. Our own NS records have half of it.
	secondaryForgotten = 48 * time.Hour
	// SecondaryPort is where secondaries answer DNS, as all name servers.
	SecondaryPort = 53
)

// ErrUnsigned means that a secondary answers queries without TSIG and does not acknowledge NOTIFY.
// The public servers of a DNS company may behave this way and still copy the zones periodically.
var ErrUnsignedReply = errors.New("it does not sign its replies, so it is told of no changes. If a DNS company runs it, ask which address takes NOTIFY, and run: authd server set NAME ADDRESS --notify OTHER-ADDRESS. Otherwise it lacks the key: authd server show NAME --for all prints it")

// SecondaryState is what the leader knows of a secondary's copy of a platform zone, or of the catalog and the zones in
// it together. If the secondary lacks a few of these, each has a state of its own. Times are seconds since 1970.
type SecondaryState struct {
	Name string    `cbor:"1,keyasint"`
	Zone zone.Name `cbor:"2,keyasint"`
	// Serial is what it has, and Want what the nodes have. Of several addresses, the oldest serial counts. 0: it
	// never answered.
	Serial        uint32 `cbor:"3,keyasint"`
	PrimarySerial uint32 `cbor:"4,keyasint"`
	// BehindSince is since when it lacks a change; 0: it has all.
	BehindSince int64 `cbor:"5,keyasint"`
	// HasUntil: it has all changes that the cluster's time dates before this; 0: not known.
	SyncedUntil int64 `cbor:"6,keyasint"`
	// AnsweredAt is when it last answered; 0: never.
	AnsweredAt int64 `cbor:"7,keyasint"`
	// Problem is why its last answer is missing or useless; empty: it was good.
	Problem string `cbor:"8,keyasint"`
	// Named says, of a secondary that is leaving, who still names it to resolvers; empty: nobody.
	ReferredBy string `cbor:"9,keyasint"`
	// Next says, of a secondary that moves, what is wrong at its next addresses; empty: nothing.
	MoveProblem string `cbor:"10,keyasint,omitempty"`
	// Silent says which addresses do not answer, and why. The others decide: see decisive. Empty: all answer, or all count.
	IgnoredAddresses string `cbor:"11,keyasint,omitempty"`
	// Alone: Zone is that of one domain, and the state of the catalog does not count it.
	IsDelegatedZone bool `cbor:"12,keyasint,omitempty"`
}

// Refuses says whether the secondary has lacked a change of one domain's zone for so long that it must refuse the zone. Only
// that domain waits for it.
func (s SecondaryState) IsRejectingZone(now int64) bool {
	return s.IsDelegatedZone && s.BehindSince != 0 && now-s.BehindSince >= int64(secondaryLag/time.Second)
}

// Has says whether the secondary has a change that was made at a time of the cluster. serial is the zone's, as the
// caller has it.
func (s SecondaryState) HasChange(at int64, serial uint32) bool {
	return s.Zone != zone.CatalogName && s.Serial != 0 && int32(serial-s.Serial) <= 0 || s.SyncedUntil > at
}

// secondaries follows each secondary while the term goes on.
type secondaries struct {
	term *term

	mu  sync.Mutex // guards all, and what is in it
	all map[site]*follower
}

// site is a secondary at its addresses. While it moves, there are two.
type site struct{ name, addresses string }

func siteOf(s *platform.Secondary) site { return site{s.Name, fmt.Sprint(s.Addresses)} }

// sites are the secondaries, and once more those that move, as new ones at their next addresses.
func sites(m state.State) map[site]*platform.Secondary {
	all := make(map[site]*platform.Secondary)
	for one := range m.PlatformConfig().Secondaries() {
		if next, ok := one.AfterMove(); ok {
			all[siteOf(&next)] = &next
		}
		all[siteOf(one)] = one
	}
	return all
}

// follower follows one secondary at one site. Its goroutine alone changes it.
type follower struct {
	*secondaries
	site
	zones map[zone.Name]*followed
	delegated

	// joining: it answers all zones, and is about to get into the NS records. Keys wait for it from now on. need are
	// the serials that it must reach: keys were confirmed without it until then.
	joining bool
	need    map[zone.Name]uint32
	needAt  uint64 // the index of the machine whose delegated zones it must have
	// unnamed is since when no server names it, if it is leaving.
	unnamed time.Time
	// count are the addresses that count, as of the last check; nil: there was none.
	count []netip.Addr
}

// followed is a secondary's copy of one zone.
type followed struct {
	SecondaryState
	next  time.Time     // when it is asked again
	pause time.Duration // until the question after that
	// ahead is a serial later than ours that it had last time. Once is no proof: it may have copied the zone from a
	// node that is a moment ahead of this one.
	ahead uint32
	// unsigned: Problem is ErrUnsigned, which keeps the secondary from nothing.
	unsigned bool
	// joining: the zone is new, and the secondary is about to get into its NS records. As in follower, keys wait for it from now on, and need
	// is the serial that it must reach.
	joining bool
	need    uint32
}

func newSecondaries(t *term) *secondaries {
	return &secondaries{term: t, all: make(map[site]*follower)}
}

// run starts a follower for each secondary.
func (s *secondaries) run() {
	for {
		changed := s.term.Node.Changed()
		for at := range sites(s.term.Node.State()) {
			s.mu.Lock()
			if s.all[at] == nil {
				f := &follower{secondaries: s, site: at, zones: make(map[zone.Name]*followed)}
				s.all[at] = f
				s.term.wg.Go(f.run)
			}
			s.mu.Unlock()
		}
		select {
		case <-changed:
		case <-s.term.ctx.Done():
			return
		}
		if !s.term.sleep(secondaryGather) {
			return
		}
	}
}

// run follows one secondary until it is removed, or has moved away.
func (f *follower) run() {
	for {
		changed := f.term.Node.Changed()
		m := f.term.Node.State()
		one, ok := sites(m)[f.site]
		if !ok {
			f.mu.Lock()
			delete(f.all, f.site)
			f.mu.Unlock()
			return
		}
		f.round(m, one)
		select {
		case <-changed:
		case <-time.After(max(f.soonest().Sub(f.term.Now()), secondaryGather)):
		case <-f.term.ctx.Done():
			return
		}
		if !f.term.sleep(secondaryGather) {
			return
		}
	}
}

// soonest is when a zone is due to be asked about.
func (f *follower) soonest() time.Time {
	soonest := f.term.Now().Add(max(secondaryEvery, f.term.MinRoundInterval))
	switch {
	case f.silent || len(f.lacks) == 0:
	case len(f.turn) > 0:
		return f.term.Now()
	case f.next.Before(soonest):
		soonest = f.next
	}
	for _, z := range f.zones {
		if z.next.Before(soonest) {
			soonest = z.next
		}
	}
	return soonest
}

// round goes through all zones that are due, and proposes what follows.
func (f *follower) round(m state.State, one *platform.Secondary) {
	f.mu.Lock()
	due := f.due(m, one)
	f.mu.Unlock()
	if slices.ContainsFunc(due, func(p platform.ZoneSerial) bool { return f.zones[p.Apex].behind() }) {
		f.everywhere(m.Index()) // if a node is away, the secondary copies the zone from another one
	}
	for _, p := range due {
		f.check(m, one, p)
	}
	f.checkDelegated(f.reached(one))
	f.join(one)
	f.joinZones(one)
	f.leave(m, one)
}

// due are the zones to ask about. It takes new ones in, and forgets those that are gone.
func (f *follower) due(m state.State, one *platform.Secondary) (list []platform.ZoneSerial) {
	now, before := f.term.Now(), f.zones
	f.zones = make(map[zone.Name]*followed)
	for p := range m.PlatformConfig().ZonesFollowedBy(one) {
		z := before[p.Apex]
		if z == nil {
			z = &followed{SecondaryState: SecondaryState{Name: f.name, Zone: p.Apex}, next: now}
		}
		f.zones[p.Apex] = z
		if z.want(m, p, now) || !now.Before(z.next) {
			list = append(list, p)
		}
	}
	f.takeIn(m, one)
	return list
}

// want notes the serial that the nodes have, and says whether it is news for a secondary that had everything.
func (z *followed) want(m state.State, p platform.ZoneSerial, now time.Time) (news bool) {
	had := z.Serial != 0 && !z.behind()
	if z.PrimarySerial = p.Serial; !z.behind() {
		z.BehindSince, z.SyncedUntil = 0, m.Time()
		return false
	}
	if z.BehindSince == 0 {
		z.BehindSince = now.Unix()
	}
	if had {
		z.pause = secondaryFirst
	}
	return had
}

// behind says whether the secondary lacks a change (RFC 1982 section 3.2).
func (z *followed) behind() bool { return z.Serial == 0 || int32(z.PrimarySerial-z.Serial) > 0 }

// everywhere waits until all serving nodes have a change, and says whether they do. A secondary that asked a node
// without it would believe that it has everything.
func (f *follower) everywhere(index uint64) bool {
	ctx, cancel := context.WithTimeout(f.term.ctx, secondaryAsk)
	defer cancel()
	var wg sync.WaitGroup
	missing := make(chan struct{}, 1)
	for _, member := range f.term.Serving.List() {
		wg.Go(func() {
			if _, err := f.term.Serving.ConfirmApplied(ctx, member, index); err != nil {
				select {
				case missing <- struct{}{}:
				default:
				}
			}
		})
	}
	wg.Wait()
	return len(missing) == 0
}

// check tells the secondary of a change that it lacks, and asks it for its serial.
func (f *follower) check(m state.State, one *platform.Secondary, p platform.ZoneSerial) {
	z := f.zones[p.Apex]
	var problem string
	unsigned := false
	if z.behind() {
		ctx, cancel := context.WithTimeout(f.term.ctx, secondaryAsk)
		// If another secondary signs the zone, this one copies it from there, and may refuse what the nodes tell it.
		signer, signed := m.PlatformConfig().SigningSecondary()
		follows := signed && signer.Name != f.name && p.Apex != zone.CatalogName
		if err := f.term.SendNotify(ctx, f.reached(one), p.Apex); err != nil && !follows {
			problem, unsigned = oneLine(err.Error()), errors.Is(err, ErrUnsignedReply)
		}
		cancel()
	}
	serial, silent, err := f.serialReached(one, p.Apex)
	if err != nil {
		problem, unsigned = oneLine(err.Error()), false
	} else if why := f.notSigned(m, f.reached(one), p.Apex); why != "" {
		problem, unsigned = why, false
	}
	f.mu.Lock()
	now := f.term.Now()
	z.Problem, z.unsigned, z.IgnoredAddresses = problem, unsigned, silent
	if err == nil {
		got := z.Serial != serial
		z.Serial, z.AnsweredAt = serial, now.Unix()
		if got {
			z.pause = secondaryFirst
		}
	}
	if z.want(m, p, now); unsigned && !z.behind() {
		z.Problem, z.unsigned = "", false
	}
	if p.Apex == zone.CatalogName {
		f.noteAnswer(m, one, err == nil)
	}
	if z.behind() || err != nil {
		z.next, z.pause = now.Add(z.pause), min(max(2*z.pause, secondaryFirst), max(secondaryEvery, f.term.MinRoundInterval))
	} else {
		z.next, z.pause = now.Add(max(secondaryEvery, f.term.MinRoundInterval)), secondaryFirst
	}
	f.mu.Unlock()
	if err == nil {
		f.raise(z, p.Apex, serial)
	}
}

// raise raises a zone's serial if the secondary has a later one: it would never take a copy with an earlier one.
func (f *follower) raise(z *followed, apex zone.Name, serial uint32) {
	own, ok := f.term.Node.State().PlatformConfig().SerialOf(apex)
	if !ok || int32(serial-own) <= 0 {
		z.ahead = 0
		return
	}
	if z.ahead != serial {
		z.ahead, z.next = serial, f.term.Now().Add(secondaryFirst)
		return
	}
	f.term.Logger.Warn("a secondary has a later serial than the nodes; theirs is raised past it", "secondary", f.name, "zone", apex.Host(), "serial", serial, "ours", own)
	f.propose(state.RaiseSerial{Apex: apex, ReportedSerial: serial})
}

func (f *follower) propose(c state.Command) { f.proposeIf(state.Condition{}, c) }

func (f *follower) proposeIf(condition state.Condition, c state.Command) {
	ctx, cancel := context.WithTimeout(f.term.ctx, writeTime)
	defer cancel()
	results, _, err := f.term.Node.Propose(ctx, cluster.Actor{ID: "secondaries", Precondition: condition}, c)
	switch {
	case err != nil && f.term.ctx.Err() == nil:
		f.term.Logger.Warn("a change of a secondary is not committed; the leader tries again", "secondary", f.name, "error", err)
	case err == nil && results[0].Rejection != nil:
		f.term.Logger.Warn("a change of a secondary was refused", "secondary", f.name, "reason", results[0].Rejection.Message)
	}
}
