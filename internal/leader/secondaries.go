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
	notifyBatchDelay = 200 * time.Millisecond
	// secondaryFirst is the pause before the leader asks a secondary again that lacks a change. It doubles up to
	// secondaryEvery, and begins anew when the secondary gets on.
	minSerialPollInterval = 500 * time.Millisecond
	// secondaryEvery is the time between two checks of a secondary that has everything, or does not answer.
	maxSerialPollInterval = 30 * time.Second
	// secondaryAsk bounds one question.
	secondaryQueryTimeout = 3 * time.Second
	// secondaryLag is how long a secondary may lack changes before that is a problem.
	maxSecondaryLag = 5 * time.Minute
	// secondaryForgotten is how long a secondary that is leaving still counts after the last server stopped
	// naming it. That is the TTL of delegations in the largest parent zones. Our own NS records have half of it.
	delegationTTL = 48 * time.Hour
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
	return s.IsDelegatedZone && s.BehindSince != 0 && now-s.BehindSince >= int64(maxSecondaryLag/time.Second)
}

// Has says whether the secondary has a change that was made at a time of the cluster. serial is the zone's, as the
// caller has it.
func (s SecondaryState) HasChange(at int64, serial uint32) bool {
	return s.Zone != zone.CatalogName && s.Serial != 0 && int32(serial-s.Serial) <= 0 || s.SyncedUntil > at
}

// secondaries follows each secondary while the term goes on.
type secondaryMonitor struct {
	term *term

	mu       sync.Mutex // guards all, and what is in it
	watchers map[secondarySite]*secondaryWatcher
}

// site is a secondary at its addresses. While it moves, there are two.
type secondarySite struct{ name, addresses string }

func siteOf(s *platform.Secondary) secondarySite {
	return secondarySite{s.Name, fmt.Sprint(s.Addresses)}
}

// sites are the secondaries, and once more those that move, as new ones at their next addresses.
func secondarySites(st state.State) map[secondarySite]*platform.Secondary {
	bySite := make(map[secondarySite]*platform.Secondary)
	for sec := range st.PlatformConfig().Secondaries() {
		if moved, ok := sec.AfterMove(); ok {
			bySite[siteOf(&moved)] = &moved
		}
		bySite[siteOf(sec)] = sec
	}
	return bySite
}

// follower follows one secondary at one site. Its goroutine alone changes it.
type secondaryWatcher struct {
	*secondaryMonitor
	secondarySite
	zones map[zone.Name]*secondaryZone
	delegatedZones

	// joining: it answers all zones, and is about to get into the NS records. Keys wait for it from now on. need are
	// the serials that it must reach: keys were confirmed without it until then.
	joining         bool
	requiredSerials map[zone.Name]uint32
	requiredIndex   uint64 // the index of the machine whose delegated zones it must have
	// unnamed is since when no server names it, if it is leaving.
	unreferencedSince time.Time
	// count are the addresses that count, as of the last check; nil: there was none.
	effectiveAddrs []netip.Addr
}

// followed is a secondary's copy of one zone.
type secondaryZone struct {
	SecondaryState
	nextPollAt time.Time     // when it is asked again
	backoff    time.Duration // until the question after that
	// ahead is a serial later than ours that it had last time. Once is no proof: it may have copied the zone from a
	// node that is a moment ahead of this one.
	aheadSerial uint32
	// unsigned: Problem is ErrUnsigned, which keeps the secondary from nothing.
	unsigned bool
	// joining: the zone is new, and the secondary is about to get into its NS records. As in follower, keys wait for it from now on, and need
	// is the serial that it must reach.
	joining        bool
	requiredSerial uint32
}

func newSecondaryMonitor(t *term) *secondaryMonitor {
	return &secondaryMonitor{term: t, watchers: make(map[secondarySite]*secondaryWatcher)}
}

// run starts a follower for each secondary.
func (s *secondaryMonitor) run() {
	for {
		changed := s.term.Node.Changed()
		for site := range secondarySites(s.term.Node.State()) {
			s.mu.Lock()
			if s.watchers[site] == nil {
				w := &secondaryWatcher{secondaryMonitor: s, secondarySite: site, zones: make(map[zone.Name]*secondaryZone)}
				s.watchers[site] = w
				s.term.wg.Go(w.run)
			}
			s.mu.Unlock()
		}
		select {
		case <-changed:
		case <-s.term.ctx.Done():
			return
		}
		if !s.term.sleep(notifyBatchDelay) {
			return
		}
	}
}

// run follows one secondary until it is removed, or has moved away.
func (w *secondaryWatcher) run() {
	for {
		changed := w.term.Node.Changed()
		st := w.term.Node.State()
		sec, ok := secondarySites(st)[w.secondarySite]
		if !ok {
			w.mu.Lock()
			delete(w.watchers, w.secondarySite)
			w.mu.Unlock()
			return
		}
		w.runRound(st, sec)
		select {
		case <-changed:
		case <-time.After(max(w.nextPollTime().Sub(w.term.Now()), notifyBatchDelay)):
		case <-w.term.ctx.Done():
			return
		}
		if !w.term.sleep(notifyBatchDelay) {
			return
		}
	}
}

// soonest is when a zone is due to be asked about.
func (w *secondaryWatcher) nextPollTime() time.Time {
	earliest := w.term.Now().Add(max(maxSerialPollInterval, w.term.MinRoundInterval))
	switch {
	case w.catalogUnreachable || len(w.staleZones) == 0:
	case len(w.queue) > 0:
		return w.term.Now()
	case w.nextPassAt.Before(earliest):
		earliest = w.nextPassAt
	}
	for _, z := range w.zones {
		if z.nextPollAt.Before(earliest) {
			earliest = z.nextPollAt
		}
	}
	return earliest
}

// round goes through all zones that are due, and proposes what follows.
func (w *secondaryWatcher) runRound(st state.State, sec *platform.Secondary) {
	w.mu.Lock()
	due := w.dueZones(st, sec)
	w.mu.Unlock()
	if slices.ContainsFunc(due, func(p platform.ZoneSerial) bool { return w.zones[p.Apex].isBehind() }) {
		w.waitForAllNodes(st.Index()) // if a node is away, the secondary copies the zone from another one
	}
	for _, p := range due {
		w.checkZone(st, sec, p)
	}
	w.checkDelegatedZones(w.effectiveSecondary(sec))
	w.listIfReady(sec)
	w.listInPendingZones(sec)
	w.removeIfForgotten(st, sec)
}

// due are the zones to ask about. It takes new ones in, and forgets those that are gone.
func (w *secondaryWatcher) dueZones(st state.State, sec *platform.Secondary) (list []platform.ZoneSerial) {
	now, old := w.term.Now(), w.zones
	w.zones = make(map[zone.Name]*secondaryZone)
	for p := range st.PlatformConfig().ZonesFollowedBy(sec) {
		z := old[p.Apex]
		if z == nil {
			z = &secondaryZone{SecondaryState: SecondaryState{Name: w.name, Zone: p.Apex}, nextPollAt: now}
		}
		w.zones[p.Apex] = z
		if z.setWantSerial(st, p, now) || !now.Before(z.nextPollAt) {
			list = append(list, p)
		}
	}
	w.addChangedZones(st, sec)
	return list
}

// want notes the serial that the nodes have, and says whether it is news for a secondary that had everything.
func (z *secondaryZone) setWantSerial(st state.State, p platform.ZoneSerial, now time.Time) (fellBehind bool) {
	wasCurrent := z.Serial != 0 && !z.isBehind()
	if z.PrimarySerial = p.Serial; !z.isBehind() {
		z.BehindSince, z.SyncedUntil = 0, st.Time()
		return false
	}
	if z.BehindSince == 0 {
		z.BehindSince = now.Unix()
	}
	if wasCurrent {
		z.backoff = minSerialPollInterval
	}
	return wasCurrent
}

// behind says whether the secondary lacks a change (RFC 1982 section 3.2).
func (z *secondaryZone) isBehind() bool { return z.Serial == 0 || int32(z.PrimarySerial-z.Serial) > 0 }

// everywhere waits until all serving nodes have a change, and says whether they do. A secondary that asked a node
// without it would believe that it has everything.
func (w *secondaryWatcher) waitForAllNodes(index uint64) bool {
	ctx, cancel := context.WithTimeout(w.term.ctx, secondaryQueryTimeout)
	defer cancel()
	var wg sync.WaitGroup
	missing := make(chan struct{}, 1)
	for _, member := range w.term.Serving.List() {
		wg.Go(func() {
			if _, err := w.term.Serving.ConfirmApplied(ctx, member, index); err != nil {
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
func (w *secondaryWatcher) checkZone(st state.State, sec *platform.Secondary, p platform.ZoneSerial) {
	z := w.zones[p.Apex]
	var problem string
	unsigned := false
	if z.isBehind() {
		ctx, cancel := context.WithTimeout(w.term.ctx, secondaryQueryTimeout)
		// If another secondary signs the zone, this one copies it from there, and may refuse what the nodes tell it.
		signer, signed := st.PlatformConfig().SigningSecondary()
		viaSigner := signed && signer.Name != w.name && p.Apex != zone.CatalogName
		if err := w.term.SendNotify(ctx, w.effectiveSecondary(sec), p.Apex); err != nil && !viaSigner {
			problem, unsigned = oneLine(err.Error()), errors.Is(err, ErrUnsignedReply)
		}
		cancel()
	}
	serial, ignored, err := w.queryEffectiveSerial(sec, p.Apex)
	if err != nil {
		problem, unsigned = oneLine(err.Error()), false
	} else if reason := w.checkSignatures(st, w.effectiveSecondary(sec), p.Apex); reason != "" {
		problem, unsigned = reason, false
	}
	w.mu.Lock()
	now := w.term.Now()
	z.Problem, z.unsigned, z.IgnoredAddresses = problem, unsigned, ignored
	if err == nil {
		advanced := z.Serial != serial
		z.Serial, z.AnsweredAt = serial, now.Unix()
		if advanced {
			z.backoff = minSerialPollInterval
		}
	}
	if z.setWantSerial(st, p, now); unsigned && !z.isBehind() {
		z.Problem, z.unsigned = "", false
	}
	if p.Apex == zone.CatalogName {
		w.recordCatalogReply(st, sec, err == nil)
	}
	if z.isBehind() || err != nil {
		z.nextPollAt, z.backoff = now.Add(z.backoff), min(max(2*z.backoff, minSerialPollInterval), max(maxSerialPollInterval, w.term.MinRoundInterval))
	} else {
		z.nextPollAt, z.backoff = now.Add(max(maxSerialPollInterval, w.term.MinRoundInterval)), minSerialPollInterval
	}
	w.mu.Unlock()
	if err == nil {
		w.raiseSerialIfAhead(z, p.Apex, serial)
	}
}

// raise raises a zone's serial if the secondary has a later one: it would never take a copy with an earlier one.
func (w *secondaryWatcher) raiseSerialIfAhead(z *secondaryZone, apex zone.Name, serial uint32) {
	ours, ok := w.term.Node.State().PlatformConfig().SerialOf(apex)
	if !ok || int32(serial-ours) <= 0 {
		z.aheadSerial = 0
		return
	}
	if z.aheadSerial != serial {
		z.aheadSerial, z.nextPollAt = serial, w.term.Now().Add(minSerialPollInterval)
		return
	}
	w.term.Logger.Warn("a secondary has a later serial than the nodes; theirs is raised past it", "secondary", w.name, "zone", apex.Host(), "serial", serial, "ours", ours)
	w.propose(state.RaiseSerial{Apex: apex, ReportedSerial: serial})
}

func (w *secondaryWatcher) propose(c state.Command) { w.proposeIf(state.Condition{}, c) }

func (w *secondaryWatcher) proposeIf(condition state.Condition, c state.Command) {
	ctx, cancel := context.WithTimeout(w.term.ctx, proposeTimeout)
	defer cancel()
	results, _, err := w.term.Node.Propose(ctx, cluster.Actor{ID: "secondaries", Precondition: condition}, c)
	switch {
	case err != nil && w.term.ctx.Err() == nil:
		w.term.Logger.Warn("a change of a secondary is not committed; the leader tries again", "secondary", w.name, "error", err)
	case err == nil && results[0].Rejection != nil:
		w.term.Logger.Warn("a change of a secondary was refused", "secondary", w.name, "reason", results[0].Rejection.Message)
	}
}
