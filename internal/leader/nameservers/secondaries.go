package nameservers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/cluster"
	"authd/internal/leader/job"
	"authd/internal/parallel"
	"authd/state"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Secondaries are name servers that run other software and transfer the platform zones from the
// nodes. The leader notifies them of changes (NOTIFY) and polls their serials, so it knows which
// changes each one lacks. Some also transfer the delegated zones; see [delegatedZoneSync].
//
// This knowledge is kept only in the leader's memory. The next leader polls again.

const (
	// notifyBatchDelay is how long the leader collects changes before it notifies a secondary.
	notifyBatchDelay = 200 * time.Millisecond
	// minSerialPollInterval is the initial delay between polls of a secondary that is behind. It
	// doubles up to maxSerialPollInterval, and is reset when the secondary makes progress.
	minSerialPollInterval = 500 * time.Millisecond
	// maxSerialPollInterval is the time between polls of a secondary that is up to date or
	// unreachable.
	maxSerialPollInterval = 30 * time.Second
	// secondaryQueryTimeout limits one query or NOTIFY to a secondary.
	secondaryQueryTimeout = 3 * time.Second
	// maxSecondaryLag is how long a secondary may be behind before that is an issue.
	maxSecondaryLag = 5 * time.Minute
	// assumedDelegationTTL is the TTL of delegations in the largest parent zones, and twice that of
	// our own NS records. Resolvers may use a removed secondary or DS record for this long after
	// the last server has stopped returning it.
	assumedDelegationTTL = 48 * time.Hour
	// SecondaryPort is the port on which secondaries answer DNS queries.
	SecondaryPort = 53
)

// ErrUnsignedReply means that a secondary answers queries without TSIG and does not acknowledge
// NOTIFY. The public servers of a DNS provider may behave this way and still transfer the zones
// periodically.
var ErrUnsignedReply = errors.New("it ignores or refuses NOTIFY, which it must accept from every node. " +
	"Its log says why")

// A SecondaryState describes a secondary's copy of one platform zone, or of the catalog zone
// together with the delegated zones in it. If only a few delegated zones are outdated, each has a
// SecondaryState of its own. Times are in Unix seconds.
type SecondaryState struct {
	Name string       `cbor:"1,keyasint"`
	Zone dnsdata.Name `cbor:"2,keyasint"`
	// Serial is the secondary's serial, or 0 if it has never answered. If its addresses differ, the
	// oldest counts. PrimarySerial is the serial on the nodes.
	Serial        uint32 `cbor:"3,keyasint"`
	PrimarySerial uint32 `cbor:"4,keyasint"`
	// BehindSince is when the secondary fell behind, or 0 if it is up to date.
	BehindSince int64 `cbor:"5,keyasint"`
	// SyncedUntil is the cluster time before which the secondary has all changes, or 0 if that is
	// unknown.
	SyncedUntil int64 `cbor:"6,keyasint"`
	// AnsweredAt is when the secondary last answered, or 0 if it never has.
	AnsweredAt int64 `cbor:"7,keyasint"`
	// Problem explains why the last answer was missing or unusable. It is empty if the answer was
	// good.
	Problem string `cbor:"8,keyasint"`
	// StillReferredBy describes the server that still refers resolvers to a secondary that is being
	// removed. It is empty if there is none.
	StillReferredBy string `cbor:"9,keyasint"`
	// NewAddressesProblem describes the problem, if any, at the new addresses of a secondary that
	// is moving.
	NewAddressesProblem string `cbor:"10,keyasint,omitempty"`
	// IgnoredAddresses lists the unreachable addresses that do not count, each with the reason. It
	// is empty if all addresses count; see effectiveAddresses.
	IgnoredAddresses string `cbor:"11,keyasint,omitempty"`
	// IsDelegatedZone is set if Zone is a single delegated zone, which the state of the catalog
	// zone then leaves out.
	IsDelegatedZone bool `cbor:"12,keyasint,omitempty"`
}

// IsRejectingZone reports whether a single delegated zone has been outdated for so long that the
// secondary must be rejecting it.
func (s SecondaryState) IsRejectingZone(nowUnix int64) bool {
	return s.IsDelegatedZone && s.BehindSince != 0 && nowUnix-s.BehindSince >= int64(maxSecondaryLag/time.Second)
}

// hasChange reports whether the secondary has a change that was made at the given cluster time. It
// does if its copy of the zone has reached serial, the zone's current serial on the calling node,
// or if it is known to have all changes up to a later time.
func (s SecondaryState) hasChange(atUnix int64, serial uint32) bool {
	hasSerial := s.Zone != zone.CatalogName && s.Serial != 0 && !isLaterSerial(serial, s.Serial)
	return hasSerial || s.SyncedUntil > atUnix
}

// A SecondaryMonitor runs a secondaryWatcher for each secondary during one term.
type SecondaryMonitor struct {
	term    *job.Term
	cfg     Config
	serving ServingNodes
	parents *ParentMonitor

	mu       sync.Mutex // guards watchers and their contents
	watchers map[secondarySite]*secondaryWatcher
}

// A secondarySite identifies a secondary at one set of addresses. A secondary that is moving
// has two sites.
type secondarySite struct{ name, addresses string }

func siteOf(s *platform.Secondary) secondarySite {
	return secondarySite{s.Name, fmt.Sprint(s.Addresses)}
}

// secondariesBySite returns all secondaries by site, which is a secondary's name together with its
// addresses. One that is moving also appears as a new secondary at its future addresses.
func secondariesBySite(st state.State) map[secondarySite]*platform.Secondary {
	bySite := make(map[secondarySite]*platform.Secondary)
	for sec := range st.PlatformConfig().Secondaries() {
		if moved, ok := sec.AtPendingAddresses(); ok {
			bySite[siteOf(&moved)] = &moved
		}
		bySite[siteOf(sec)] = sec
	}
	return bySite
}

// A secondaryWatcher notifies and polls one secondary name server at one set of addresses. Only its
// own goroutine modifies it.
type secondaryWatcher struct {
	*SecondaryMonitor
	secondarySite
	zones map[dnsdata.Name]*secondaryZone
	delegatedZoneSync

	// aboutToJoinNS is set once the secondary serves all zones and is about to be added to the NS
	// records. From then on, new keys wait for it. Earlier keys did not, so before it is added, it
	// must reach serialsRequiredToJoin, the nodes' serials at that moment.
	aboutToJoinNS          bool
	serialsRequiredToJoin  map[dnsdata.Name]uint32
	logIndexRequiredToJoin uint64 // log index whose delegated zones it must have
	// unreferencedSince is when the last server stopped referring to a secondary that is being
	// removed.
	unreferencedSince time.Time
	// effectiveAddrs holds the addresses that counted in the last poll, or nil before the first.
	effectiveAddrs []netip.Addr
}

// A secondaryZone tracks a secondary's copy of one zone.
type secondaryZone struct {
	SecondaryState
	nextPollAt  time.Time
	pollBackoff time.Duration // delay before the poll after that
	// A busy zone changes so often that the secondary may never have the latest serial. So the watcher
	// notes the nodes' serial in awaitedSerial, and the cluster time in awaitedAtUnix. Once the
	// secondary reaches that serial, it is synced until that time. awaitedAtUnix is 0 if no serial is
	// noted.
	awaitedSerial uint32
	awaitedAtUnix int64
	// serialAheadOfPrimary is the serial from the last poll if it was later than ours. A single
	// sighting proves nothing, because the secondary may have transferred the zone from a node that
	// is briefly ahead of this one.
	serialAheadOfPrimary uint32
	// replyLacksTSIG is set if Problem is ErrUnsignedReply, which does not disqualify the
	// secondary.
	replyLacksTSIG bool
	// aboutToJoinNS is set when the secondary is about to be added to the NS records of a new zone.
	// From then on, new keys wait for it, and it must reach serialRequiredToJoin.
	aboutToJoinNS        bool
	serialRequiredToJoin uint32
}

// NewSecondaryMonitor returns a monitor for the term t. Before it deletes a secondary, it asks parents
// whether a parent zone still lists that server.
func NewSecondaryMonitor(t *job.Term, cfg Config, serving ServingNodes, parents *ParentMonitor) *SecondaryMonitor {
	return &SecondaryMonitor{
		term:     t,
		cfg:      cfg,
		serving:  serving,
		parents:  parents,
		watchers: make(map[secondarySite]*secondaryWatcher),
	}
}

// Start starts to watch the secondaries, until the term ends. Without [Config.SendNotify] and
// [Config.QuerySerial], it does nothing.
func (s *SecondaryMonitor) Start() {
	if s.cfg.SendNotify != nil && s.cfg.QuerySerial != nil {
		s.term.Go(s.run)
	}
}

// run starts a watcher for each new secondary, and for each new set of addresses of a secondary,
// until the term ends.
func (s *SecondaryMonitor) run() {
	for {
		changed := s.term.StateChanged()
		for site := range secondariesBySite(s.term.State()) {
			s.mu.Lock()
			if s.watchers[site] == nil {
				w := &secondaryWatcher{
					SecondaryMonitor: s,
					secondarySite:    site,
					zones:            make(map[dnsdata.Name]*secondaryZone),
				}
				s.watchers[site] = w
				s.term.Go(w.run)
			}
			s.mu.Unlock()
		}
		select {
		case <-changed:
		case <-s.term.Context().Done():
			return
		}
		if !s.term.Sleep(notifyBatchDelay) {
			return
		}
	}
}

// run watches one secondary until it is removed or has moved to other addresses.
func (w *secondaryWatcher) run() {
	for {
		changed := w.term.StateChanged()
		st := w.term.State()
		sec, ok := secondariesBySite(st)[w.secondarySite]
		if !ok {
			if w.unregisterIfRemoved() {
				return
			}
			continue
		}
		w.runRound(st, sec)
		select {
		case <-changed:
		case <-time.After(max(w.nextPollTime().Sub(w.term.Now()), notifyBatchDelay)):
		case <-w.term.Context().Done():
			return
		}
		if !w.term.Sleep(notifyBatchDelay) {
			return
		}
	}
}

// unregisterIfRemoved deletes w from the monitor if its secondary no longer exists at the addresses
// that w watches (its site), and reports whether it did. It reads the state under the lock, because
// the monitor starts no watcher for a site that is added again while w is still registered.
func (w *secondaryWatcher) unregisterIfRemoved() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := secondariesBySite(w.term.State())[w.secondarySite]; ok {
		return false
	}
	delete(w.watchers, w.secondarySite)
	return true
}

// isLaterSerial reports whether a follows b in serial number arithmetic (RFC 1982, section 3.2).
func isLaterSerial(a, b uint32) bool { return int32(a-b) > 0 }

func (w *secondaryWatcher) maxPollInterval() time.Duration {
	return max(maxSerialPollInterval, w.term.MinRoundInterval)
}

// nextPollTime returns the time at which the next zone is due to be polled.
func (w *secondaryWatcher) nextPollTime() time.Time {
	earliest := w.term.Now().Add(w.maxPollInterval())
	switch {
	case w.catalogUnreachable || len(w.outdatedZones) == 0:
	case len(w.zonesLeftInPass) > 0:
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

// runRound checks all zones that are due, and proposes any resulting change to the secondary's
// status.
func (w *secondaryWatcher) runRound(st state.State, sec *platform.Secondary) {
	w.mu.Lock()
	due := w.dueZones(st, sec)
	w.mu.Unlock()
	if slices.ContainsFunc(due, func(p platform.ZoneSerial) bool { return w.zones[p.Apex].isBehind() }) {
		w.waitForAllNodes(st.Index()) // on failure, go on: the secondary transfers from another node
	}
	for _, p := range due {
		w.checkZone(st, sec, p)
	}
	w.checkDelegatedZones(w.effectiveSecondary(sec))
	w.addToNSIfReady(sec)
	w.addToPendingZonesNS(sec)
	w.removeIfCachesExpired(st, sec)
}

// dueZones returns the zones to poll now. It also starts to track new zones and forgets removed
// ones.
func (w *secondaryWatcher) dueZones(st state.State, sec *platform.Secondary) (list []platform.ZoneSerial) {
	now := w.term.Now()
	old := w.zones
	w.zones = make(map[dnsdata.Name]*secondaryZone)
	for p := range st.PlatformConfig().ZonesTransferredBy(sec) {
		z := old[p.Apex]
		if z == nil {
			z = &secondaryZone{SecondaryState: SecondaryState{Name: w.name, Zone: p.Apex}, nextPollAt: now}
		}
		w.zones[p.Apex] = z
		fellBehind := z.setPrimarySerial(st, p, now)
		if fellBehind || !now.Before(z.nextPollAt) {
			list = append(list, p)
		}
	}
	w.addChangedZones(st, sec)
	return list
}

// setPrimarySerial records the serial that the zone has on the nodes, and compares the secondary's
// with it. It updates z.BehindSince, and z.SyncedUntil, the time up to which the secondary has all
// changes. It reports whether the secondary was up to date before, and is behind now.
func (z *secondaryZone) setPrimarySerial(st state.State, p platform.ZoneSerial, now time.Time) (fellBehind bool) {
	wasCurrent := z.Serial != 0 && !z.isBehind()
	z.PrimarySerial = p.Serial
	if z.Serial == p.Serial {
		z.SyncedUntil = st.Time()
	}
	if !z.isBehind() {
		z.BehindSince = 0
		z.awaitedAtUnix = 0
		return false
	}
	if z.Serial != 0 && !isLaterSerial(z.awaitedSerial, z.Serial) {
		z.SyncedUntil = max(z.SyncedUntil, z.awaitedAtUnix)
		z.awaitedAtUnix = 0
	}
	if z.awaitedAtUnix == 0 {
		z.awaitedSerial = p.Serial
		z.awaitedAtUnix = st.Time()
	}
	if z.BehindSince == 0 {
		z.BehindSince = now.Unix()
	}
	if wasCurrent {
		z.pollBackoff = minSerialPollInterval
	}
	return wasCurrent
}

// isBehind reports whether the secondary's serial is older than the nodes'.
func (z *secondaryZone) isBehind() bool {
	return z.Serial == 0 || isLaterSerial(z.PrimarySerial, z.Serial)
}

// waitForAllNodes waits until all serving nodes have applied index, and reports whether they did so
// in time. After a NOTIFY, a secondary asks any node for the serial. If that node lagged, the
// secondary would conclude that it is up to date.
func (w *secondaryWatcher) waitForAllNodes(index uint64) bool {
	ctx, cancel := context.WithTimeout(w.term.Context(), secondaryQueryTimeout)
	defer cancel()
	var group errgroup.Group
	for _, member := range w.serving.List() {
		group.Go(func() error {
			_, err := w.serving.ConfirmApplied(ctx, member, index)
			return err
		})
	}
	return group.Wait() == nil
}

// checkZone notifies the secondary if it is behind, and polls its serial.
func (w *secondaryWatcher) checkZone(st state.State, sec *platform.Secondary, p platform.ZoneSerial) {
	z := w.zones[p.Apex]
	var problem string
	unsigned := false
	if z.isBehind() {
		ctx, cancel := context.WithTimeout(w.term.Context(), secondaryQueryTimeout)
		// If another secondary signs the zone, this one transfers it from there and may refuse
		// NOTIFY from the nodes.
		signing, signed := st.PlatformConfig().DNSSECSigningSecondary()
		viaSigningSecondary := signed && signing.Name != w.name && p.Apex != zone.CatalogName
		if err := w.cfg.SendNotify(ctx, w.effectiveSecondary(sec), p.Apex); err != nil && !viaSigningSecondary {
			problem = oneLine(err.Error())
			unsigned = errors.Is(err, ErrUnsignedReply)
		}
		cancel()
	}
	serial, ignored, err := w.queryEffectiveSerial(sec, p.Apex)
	if err != nil {
		problem = oneLine(err.Error())
		unsigned = false
	} else if err := w.checkSignatures(st, w.effectiveSecondary(sec), p.Apex); err != nil {
		problem = err.Error()
		unsigned = false
	}
	w.mu.Lock()
	now := w.term.Now()
	z.Problem = problem
	z.replyLacksTSIG = unsigned
	z.IgnoredAddresses = ignored
	if err == nil {
		advanced := z.Serial != serial
		hasTransferred := advanced && z.Serial != 0 && p.Apex != zone.CatalogName
		// The transfer of a platform zone shows that the server works, and so lets the watcher blame an
		// outdated delegated zone on that zone alone. This does not apply to a new secondary, which must
		// first show that it can transfer delegated zones at all.
		if hasTransferred && sec.ListedInNSAt != 0 {
			w.lastTransferAtUnix = now.Unix()
		}
		z.Serial = serial
		z.AnsweredAt = now.Unix()
		if advanced {
			z.pollBackoff = minSerialPollInterval
		}
	}
	z.setPrimarySerial(st, p, now)
	if unsigned && !z.isBehind() {
		z.Problem = ""
		z.replyLacksTSIG = false
	}
	if p.Apex == zone.CatalogName {
		w.recordCatalogReply(st, sec, err == nil)
	}
	if z.isBehind() || err != nil {
		z.nextPollAt = now.Add(z.pollBackoff)
		z.pollBackoff = min(max(2*z.pollBackoff, minSerialPollInterval), w.maxPollInterval())
	} else {
		z.nextPollAt = now.Add(w.maxPollInterval())
		z.pollBackoff = minSerialPollInterval
	}
	w.mu.Unlock()
	if err == nil {
		w.raiseSerialIfAhead(z, p.Apex, serial)
	}
}

// raiseSerialIfAhead raises a zone's serial if two consecutive polls have found a later one on the
// secondary, which would otherwise never transfer the zone again.
func (w *secondaryWatcher) raiseSerialIfAhead(z *secondaryZone, apex dnsdata.Name, serial uint32) {
	ours, ok := w.term.State().PlatformConfig().SerialOf(apex)
	if !ok || !isLaterSerial(serial, ours) {
		z.serialAheadOfPrimary = 0
		return
	}
	if z.serialAheadOfPrimary != serial {
		z.serialAheadOfPrimary = serial
		z.nextPollAt = w.term.Now().Add(minSerialPollInterval)
		return
	}
	w.term.Logger.Warn("secondary has a later serial than the nodes; raising theirs past it", "secondary", w.name,
		"zone", apex.Host(), "serial", serial, "primary_serial", ours)
	w.propose(state.RaiseSerial{Apex: apex, ReportedSerial: serial})
}

func (w *secondaryWatcher) propose(c state.Command) { w.proposeIf(state.Precondition{}, c) }

func (w *secondaryWatcher) proposeIf(condition state.Precondition, c state.Command) {
	_, err := w.term.Commit(cluster.Actor{ID: "secondary-monitor", Precondition: condition}, c)
	if err != nil && w.term.Context().Err() == nil {
		w.term.Logger.Warn("change to a secondary not confirmed; the leader will retry",
			"secondary", w.name, "error", err)
	}
}

// Most secondaries have both an IPv4 and an IPv6 address, but many nodes have only IPv4. Such a
// node cannot query the IPv6 address, so the IPv4 address alone determines whether the secondary
// has a change.

// ErrNoAnswer indicates that an address of a secondary did not respond to a query.
var ErrNoAnswer = errors.New("no response")

// effectiveAddresses returns the addresses of a name server whose answers count. If all addresses
// of one IP family are unreachable and all of the other answer, this node has no route for the
// first family, and only the second counts. In any other case all addresses count, because an
// unreachable one may belong to a separate server with an older copy.
func effectiveAddresses(addresses []netip.Addr, isUnreachable func(netip.Addr) bool) []netip.Addr {
	reachable := slices.DeleteFunc(slices.Clone(addresses), isUnreachable)
	for _, isOtherFamily := range []func(netip.Addr) bool{netip.Addr.Is4, netip.Addr.Is6} {
		family := slices.DeleteFunc(slices.Clone(addresses), isOtherFamily)
		if len(family) > 0 && slices.Equal(family, reachable) {
			return family
		}
	}
	return addresses
}

// effectiveSecondary returns a copy of sec for deciding whether a new key must wait for that
// secondary. The copy omits the addresses to which this node has no route; see effectiveAddresses.
// Keys do not wait for the zones in ZonesNotYetLoaded. So the copy removes from that list the zones
// whose NS records are about to include sec, where it must already have every key. If w is nil,
// effectiveSecondary returns sec itself. The caller must hold the mutex or be the watcher's
// goroutine.
func (w *secondaryWatcher) effectiveSecondary(sec *platform.Secondary) *platform.Secondary {
	if w == nil {
		return sec
	}
	out := *sec
	if w.effectiveAddrs != nil {
		out.Addresses = w.effectiveAddrs
	}
	out.ZonesNotYetLoaded = slices.DeleteFunc(slices.Clone(sec.ZonesNotYetLoaded), func(apex dnsdata.Name) bool {
		return w.zones[apex] != nil && w.zones[apex].aboutToJoinNS
	})
	return &out
}

// A serialResult is the result of querying one address of a secondary for a zone's serial.
type serialResult struct {
	serial uint32
	err    error
}

// querySerials queries all addresses of a secondary concurrently for the serial of apex.
func (w *secondaryWatcher) querySerials(sec *platform.Secondary, apex dnsdata.Name) []serialResult {
	return parallel.Map(sec.Addresses, func(address netip.Addr) serialResult {
		ctx, cancel := context.WithTimeout(w.term.Context(), secondaryQueryTimeout)
		defer cancel()
		serial, err := w.cfg.QuerySerial(ctx, address, sec, apex)
		return serialResult{serial, err}
	})
}

// oldestSerial returns the oldest serial in results, or the first error.
func oldestSerial(results []serialResult) (serial uint32, err error) {
	for i, r := range results {
		if r.err != nil {
			return 0, r.err
		}
		if i == 0 || isLaterSerial(serial, r.serial) {
			serial = r.serial
		}
	}
	return serial, nil
}

// queryEffectiveSerial returns the oldest serial that any of the secondary's addresses has for the
// zone. It leaves out an IP family to which this node has no route, and returns the errors of those
// addresses in ignored. It stores the remaining addresses in w.effectiveAddrs.
func (w *secondaryWatcher) queryEffectiveSerial(
	sec *platform.Secondary, apex dnsdata.Name,
) (serial uint32, ignored string, err error) {
	results := w.querySerials(sec, apex)
	resultAt := func(a netip.Addr) serialResult { return results[slices.Index(sec.Addresses, a)] }
	effective := effectiveAddresses(sec.Addresses, func(a netip.Addr) bool {
		return errors.Is(resultAt(a).err, ErrNoAnswer)
	})
	w.mu.Lock()
	w.effectiveAddrs = effective
	w.mu.Unlock()
	var counted []serialResult
	var reasons []string
	for _, a := range sec.Addresses {
		if slices.Contains(effective, a) {
			counted = append(counted, resultAt(a))
		} else {
			reasons = append(reasons, oneLine(resultAt(a).err.Error()))
		}
	}
	serial, err = oldestSerial(counted)
	return serial, strings.Join(reasons, ", "), err
}

// unreachableAddrPredicate returns a function that reports whether an address failed to answer
// during the check that produced view.
func unreachableAddrPredicate(view *zone.ParentView) func(netip.Addr) bool {
	return func(a netip.Addr) bool { return queriedHostAt(view, a).QueryProblem != "" }
}

// addToNSIfReady adds the secondary, or its new addresses, to the NS records once it serves the
// zones. Resolvers query it from then on. A zone that it rejects does not keep it out of the other
// zones' NS records.
//
// The secondary must have every key that may sign. So this takes two steps. First, the function
// makes new keys wait for the secondary before they sign. It then adds the secondary once that has
// all changes up to the first step.
func (w *secondaryWatcher) addToNSIfReady(sec *platform.Secondary) {
	w.mu.Lock()
	rejected, healthy := w.rejectedZones()
	isCandidate := sec.ListedInNSAt == 0 && sec.DeletingSince == 0 && healthy
	// Asking for log index 1 tests whether the secondary has had some version of every delegated zone.
	lacksDelegatedZones := isCandidate && sec.ServesDelegatedZones && !w.hasDelegatedZonesAt(1)
	if !isCandidate || lacksDelegatedZones {
		w.aboutToJoinNS = false
		w.mu.Unlock()
		return
	}
	if !w.aboutToJoinNS {
		w.aboutToJoinNS = true
		w.serialsRequiredToJoin = make(map[dnsdata.Name]uint32)
		st := w.term.State()
		for p := range st.PlatformConfig().ZonesTransferredBy(sec) {
			w.serialsRequiredToJoin[p.Apex] = p.Serial
		}
		w.logIndexRequiredToJoin = st.Index()
	}
	ready := !sec.ServesDelegatedZones || w.hasDelegatedZonesAt(w.logIndexRequiredToJoin)
	for apex, serial := range w.serialsRequiredToJoin {
		z := w.zones[apex]
		lacksSerial := z != nil && isLaterSerial(serial, z.Serial)
		if lacksSerial && !slices.Contains(rejected, apex) {
			ready = false
		}
	}
	w.mu.Unlock()
	if !ready {
		return
	}
	if current, ok := w.term.State().PlatformConfig().Secondary(w.name); ok && current.ListedInNSAt != 0 {
		w.propose(platform.RecordSecondaryStatus{
			Name:              w.name,
			VerifiedAddresses: sec.Addresses,
			PendingZones:      rejected,
		})
	} else {
		w.propose(platform.RecordSecondaryStatus{Name: w.name, ListedInNS: new(true), PendingZones: rejected})
	}
}

// addToPendingZonesNS adds the secondary to the NS records of each new platform zone once it serves
// that zone.
func (w *secondaryWatcher) addToPendingZonesNS(sec *platform.Secondary) {
	for _, apex := range sec.ZonesNotYetLoaded {
		w.mu.Lock()
		z := w.zones[apex]
		if z == nil || !z.isServed() {
			if z != nil {
				z.aboutToJoinNS = false
			}
			w.mu.Unlock()
			continue
		}
		if !z.aboutToJoinNS {
			z.aboutToJoinNS = true
			z.serialRequiredToJoin, _ = w.term.State().PlatformConfig().SerialOf(apex)
		}
		ready := !isLaterSerial(z.serialRequiredToJoin, z.Serial)
		w.mu.Unlock()
		if ready {
			w.propose(platform.RecordSecondaryStatus{Name: w.name, LoadedZone: apex})
		}
	}
}

// rejectedZones returns the platform zones that the secondary has failed to serve for so long that
// it must be rejecting them. The healthy result reports whether it serves all other zones,
// including at least one platform zone.
func (w *secondaryWatcher) rejectedZones() (list []dnsdata.Name, healthy bool) {
	for apex, z := range w.zones {
		switch {
		case z.isServed():
			healthy = healthy || apex != zone.CatalogName
		case apex == zone.CatalogName || z.BehindSince == 0 || !w.isOverdue(z.BehindSince):
			return nil, false
		default:
			list = append(list, apex)
		}
	}
	slices.Sort(list)
	return list, healthy
}

// isOverdue reports whether maxSecondaryLag has passed since the given time. A secondary that has
// lacked a change for that long is assumed to be failing, not just slow.
func (s *SecondaryMonitor) isOverdue(sinceUnix int64) bool {
	return s.term.Now().Sub(time.Unix(sinceUnix, 0)) >= maxSecondaryLag
}

func (z *secondaryZone) isServed() bool {
	isAnswerUsable := z.Problem == "" || z.replyLacksTSIG
	return z.Serial != 0 && isAnswerUsable
}

// removeIfCachesExpired completes the removal of a secondary once no resolver can have it cached.
func (w *secondaryWatcher) removeIfCachesExpired(st state.State, sec *platform.Secondary) {
	if sec.DeletingSince == 0 || len(sec.PendingAddresses) > 0 {
		// It is not being removed, or it is returning at new addresses.
		w.unreferencedSince = time.Time{}
		return
	}
	if sec.MarkedDown {
		// Resolvers no longer query it.
		w.proposeRemoval(sec)
		return
	}
	now := w.term.Now()
	refs := w.findRemainingReferrals(st, sec)
	w.mu.Lock()
	for apex, z := range w.zones {
		z.StillReferredBy = refs[apex]
	}
	w.mu.Unlock()
	switch {
	case len(refs) > 0:
		w.unreferencedSince = time.Time{}
	case w.unreferencedSince.IsZero():
		if w.waitForAllNodes(st.Index()) {
			// The wait for caches starts only now, because a lagging node would still list the secondary.
			w.unreferencedSince = now
		}
	case now.Sub(w.unreferencedSince) >= assumedDelegationTTL:
		w.proposeRemoval(sec)
	}
}

// proposeRemoval deletes the secondary, unless it has been modified in the meantime.
func (w *secondaryWatcher) proposeRemoval(sec *platform.Secondary) {
	unmodified := state.Precondition{ETags: []apply.ETag{sec.ETag()}}
	w.proposeIf(unmodified, platform.RemoveSecondary{Name: w.name, Immediate: true})
}

// findRemainingReferrals describes, for each zone, the server that still refers resolvers to a
// secondary that is being removed. That server is either the parent zone, or another secondary
// whose copy predates the removal.
func (w *secondaryWatcher) findRemainingReferrals(st state.State, sec *platform.Secondary) map[dnsdata.Name]string {
	refs := make(map[dnsdata.Name]string)
	for p := range st.PlatformConfig().AllZones() {
		host, err := p.Apex.Child(w.name)
		if err != nil {
			continue
		}
		if err := w.parents.checkNotListed(p.Apex, host); err != nil {
			refs[p.Apex] = err.Error()
		}
	}
	for _, s := range w.ListStates() {
		p, exists := st.PlatformConfig().ZoneByApex(s.Zone)
		other, ok := st.PlatformConfig().Secondary(s.Name)
		servesZone := ok && exists && other.MayBeQueried() && !other.IsZonePending(s.Zone)
		if servesZone && !s.hasChange(sec.DeletingSince, p.Serial) && refs[s.Zone] == "" {
			refs[s.Zone] = "secondary " + s.Name + " still serves an older copy of the zone that lists it"
		}
	}
	return refs
}

// ListStates returns the state of every zone on every secondary, sorted by secondary and zone.
func (s *SecondaryMonitor) ListStates() (list []SecondaryState) {
	st := s.term.State()
	s.mu.Lock()
	defer s.mu.Unlock()
	for sec := range st.PlatformConfig().Secondaries() {
		moved, isMoving := sec.AtPendingAddresses()
		for _, z := range s.zoneStatesAtAddresses(sec) {
			if isMoving {
				z.NewAddressesProblem = "it has not been checked at the new addresses yet"
			}
			for _, atNew := range s.zoneStatesAtAddresses(&moved) {
				if atNew.Zone == z.Zone {
					z.NewAddressesProblem = atNew.Problem
					if z.NewAddressesProblem == "" && atNew.BehindSince != 0 {
						z.NewAddressesProblem = fmt.Sprintf("it has serial %d, and the nodes have %d", atNew.Serial,
							atNew.PrimarySerial)
					}
				}
			}
			list = append(list, z)
		}
	}
	slices.SortFunc(list, func(a, b SecondaryState) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Zone.Host(), b.Zone.Host()))
	})
	return list
}

// zoneStatesAtAddresses returns the zone states of a secondary at the addresses in sec. The caller
// must hold s.mu.
func (s *SecondaryMonitor) zoneStatesAtAddresses(sec *platform.Secondary) (list []SecondaryState) {
	w := s.watchers[siteOf(sec)]
	if w == nil {
		return nil
	}
	for _, z := range w.zones {
		status := z.SecondaryState
		w.mergeIntoCatalogState(&status)
		list = append(list, status)
	}
	return append(list, w.statesOfZonesOutdatedAlone(sec.Name)...)
}

// Issues returns an issue for each zone in which a listed secondary has been behind for too long.
func (s *SecondaryMonitor) Issues() (list []cluster.Issue) {
	st := s.term.State()
	add := func(name string, cause cluster.Cause, since int64, format string, args ...any) {
		message := fmt.Sprintf(format, args...)
		list = append(list, cluster.Issue{
			Kind:    api.IssueSecondaryBehind,
			Cause:   cause,
			Subject: name,
			Since:   since,
			Message: message,
		})
	}
	for _, status := range s.ListStates() {
		sec, ok := st.PlatformConfig().Secondary(status.Name)
		switch apex := status.Zone.Host(); {
		case !ok || sec.ListedInNSAt == 0:
		case sec.SignsZones && status.AnsweredAt != 0 && s.isOverdue(status.AnsweredAt):
			add(status.Name, cluster.CauseSigningSecondaryDown, status.AnsweredAt,
				"signing secondary %s is not responding for %s. "+
					"New keys are blocked, and the DNSSEC signatures will expire", status.Name, apex)
		case !sec.MayBeQueried() || status.BehindSince == 0 || !s.isOverdue(status.BehindSince):
		case status.IsDelegatedZone:
			add(status.Name, cluster.CauseZoneRefused, status.BehindSince,
				"secondary %s has not transferred the zone %s, whose mail may fail: %s",
				status.Name, apex, status.Problem)
		case sec.IsZonePending(status.Zone) && !st.PlatformConfig().NodesHidden():
			add(status.Name, cluster.CauseZoneRefused, status.BehindSince,
				"secondary %s does not serve the new platform zone %s yet", status.Name, apex)
		default:
			problem := cmp.Or(status.Problem, fmt.Sprintf("it has serial %d, but the nodes have %d", status.Serial,
				status.PrimarySerial))
			add(status.Name, "", status.BehindSince, "secondary %s is out of date for %s, which delays new keys: %s",
				status.Name, apex, problem)
		}
	}
	return list
}
