package state

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/internal/cow"
	"authd/zone"
	"authd/zone/dnsdata"
)

// The property test checks that:
//   - three replicas that apply the same log are equal, regardless of batching and snapshot
//     restores;
//   - an incrementally published DNS index equals one built from scratch;
//   - zone ownership stays exclusive.
//
// With rapid's default of 100 runs, these constants yield well over 10,000 commands.
const (
	batchesPerRun       = 25
	maxCommandsPerBatch = 10
)

func TestReplicasAgreeOnRandomLogs(t *testing.T) {
	commands, rejections := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		run := newRandomLogRun(t)
		for range batchesPerRun {
			run.applyRandomBatch()
		}
		run.finish()
		commands += run.numCommands
		rejections += run.numRejections
	})
	want := 10_000
	if !testenv.Integration {
		want /= 5 // the quick size has a fifth of the checks
	}
	if commands < want {
		t.Errorf("ran %d commands, want at least %d", commands, want)
	}
	if rejections == 0 || rejections > commands*3/4 {
		t.Errorf("%d of %d commands were rejected, want some but at most three quarters; fix the generator",
			rejections, commands)
	}
	t.Logf("%d commands, %d rejected", commands, rejections)
}

// DNS checks run continuously, and the leader proposes only the results that differ from the state.
// The state machine must agree that they differ, or the information is lost.
func TestOnlyReportsThatChangeStateAreProposed(t *testing.T) {
	applied := 0
	rapid.Check(t, func(t *rapid.T) {
		r := newRandomLogRun(t)
		for range 3 {
			r.applyRandomBatch()
		}
		st := r.replicas[0]
		for range 20 {
			r.generator.now += rapid.SampledFrom([]int64{1, 60, 120}).Draw(t, "later")
			c := r.generator.dnsCheck(st).(RecordDNSCheck)
			differs := func(st State) bool {
				changes, _ := st.PreviewDNSCheck(c, r.generator.now)
				return changes
			}
			if !differs(st) {
				continue
			}
			next, results, _ := st.Apply(st.Index()+1, []Entry{{At: r.generator.now, Actor: "admin-1", Command: c}})
			if results[0].Rejection != nil {
				continue
			}
			if !results[0].Changed || differs(next) {
				t.Fatalf("applying %+v: Changed = %t, still differs = %t; want true and false",
					c, results[0].Changed, differs(next))
			}
			st = next
			applied++
		}
	})
	if applied == 0 {
		t.Error("no result was applied")
	}
}

// A randomLogRun is a random log and three replicas that apply it.
type randomLogRun struct {
	t                  *rapid.T
	generator          commandGenerator
	replicas           [3]State
	dnsIndex           *zone.Index  // published incrementally from the first replica
	publishedState     State        // the state that dnsIndex reflects
	unpublishedDelta   AnswersDelta // changes since publishedState
	raftIndex          uint64
	numCommands        int
	numRejections      int
	applier            *Applier              // applies all entries since the last publication as one batch
	tombstonedIDs      map[ID]bool           // IDs of removed domains
	tombstonedNames    map[dnsdata.Name]bool // targets that were bound to removed domains
	recordsByApex      map[dnsdata.Name]recordSet
	logWithStateHashes []byte // the log, with a state hash after each entry
	isConverting       bool   // the sweep after a new storage version has not ended
}

func newRandomLogRun(t *rapid.T) *randomLogRun {
	r := &randomLogRun{
		t:               t,
		publishedState:  Empty(),
		dnsIndex:        zone.NewIndex(),
		tombstonedIDs:   make(map[ID]bool),
		tombstonedNames: make(map[dnsdata.Name]bool),
	}
	r.generator = commandGenerator{t: t, now: startTime}
	for i := range r.replicas {
		r.replicas[i] = Empty()
	}
	entries := make([]Entry, 0, 16)
	for _, c := range bootstrapCommands() {
		entries = append(entries, Entry{At: startTime, Actor: "admin-1", Command: c})
	}
	if r.generator.oneIn("verification", 2) {
		entries = append(entries, Entry{
			At:      startTime,
			Actor:   "admin-1",
			Command: SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}},
		})
	}
	if r.generator.oneIn("newest version", 2) {
		raise := SetStorageVersion{StorageVersion{Number: MaxStorageVersion}}
		entries = append(entries, Entry{At: startTime, Actor: "admin-1", Command: raise})
	}
	r.apply(entries)
	return r
}

func (r *randomLogRun) applyRandomBatch() {
	n := rapid.IntRange(1, maxCommandsPerBatch).Draw(r.t, "commands")
	entries := make([]Entry, n)
	for i := range entries {
		entries[i] = r.generator.entry(r.replicas[0])
	}
	r.apply(entries)
	for i := 1; i < len(r.replicas); i++ {
		if rapid.IntRange(0, 9).Draw(r.t, "restore") == 0 {
			// Until the sweep after a new storage version ends, domains keep their old answers.
			reader := &snapshotReader{rerender: !r.isConverting, shareMemoryWith: Empty()}
			st, err := readState(reader, bytes.NewReader(mustSnapshot(r.t, r.replicas[i])))
			if err != nil {
				r.t.Fatalf("replica %d: readState with rerender = %t: %v", i, reader.rerender, err)
			}
			r.replicas[i] = st
		}
	}
	if rapid.IntRange(0, 2).Draw(r.t, "publish") == 0 {
		r.publish()
	}
}

func (r *randomLogRun) apply(entries []Entry) {
	data, err := EncodeBatch(entries)
	if err != nil {
		r.t.Fatal(err)
	}
	r.raftIndex++
	before := r.replicas[0]
	if r.applier == nil {
		r.applier = before.NewApplier()
	}
	var first []Result
	for i := range r.replicas {
		entries, err := DecodeBatch(data)
		if err != nil {
			r.t.Fatal(err)
		}
		next, results, delta := r.replicas[i].Apply(r.raftIndex, entries)
		r.replicas[i] = next
		if i == 0 {
			first = results
			r.unpublishedDelta.Merge(delta)
		} else if fmt.Sprint(results) != fmt.Sprint(first) {
			for k := range results {
				if fmt.Sprint(results[k]) != fmt.Sprint(first[k]) {
					r.t.Fatalf("replica %d returned %q for %T, but replica 0 returned %q",
						i, results[k].describe(), entries[k].Command, first[k].describe())
				}
			}
		}
	}
	if entries, err = DecodeBatch(data); err != nil {
		r.t.Fatal(err)
	}
	if results := r.applier.Apply(r.raftIndex, entries); fmt.Sprint(results) != fmt.Sprint(first) {
		r.t.Fatalf("results of entry %d with a shared NewApplier = %v, want %v", r.raftIndex, results, first)
	}
	wasRaised := r.replicas[0].storageVersion() > before.storageVersion()
	r.isConverting = (r.isConverting || wasRaised) && r.replicas[0].IsRescheduling()
	r.checkChecksums()
	r.logWithStateHashes = appendEntryWithStateHash(r.logWithStateHashes, data, r.replicas[0])
	r.numCommands += len(entries)
	for i, result := range first {
		if result.Rejection != nil {
			r.numRejections++
			if result.Changed {
				r.t.Fatalf("%T was rejected, but Changed = true: %s", entries[i].Command, result.describe())
			}
		}
	}
	r.checkRejectionsHaveNoEffect(before, entries, first)
	r.checkTombstones(before)
	oldZones := r.recordsByApex
	r.recordsByApex = platformZoneRecordsByApex(r.t, r.replicas[0])
	checkPlatformZoneChanges(r.t, before, r.replicas[0], oldZones, r.recordsByApex, entries)
	checkDelegatedZoneChanges(r.t, before, r.replicas[0])
	checkZoneOwners(r.t, r.replicas[0])
}

// checkChecksums checks that all replicas have the same checksum, whether or not they were restored
// from a snapshot, and that it equals a recomputed one.
func (r *randomLogRun) checkChecksums() {
	want := r.replicas[0].Checksum()
	for i, st := range r.replicas {
		if st.Checksum() != want {
			r.t.Fatalf("replica %d: Checksum() = %x, want %x as on replica 0", i, st.Checksum(), want)
		}
		if recomputed := recomputeChecksum(st); recomputed != want {
			r.t.Fatalf("replica %d: Checksum() = %x, but recomputeChecksum = %x", i, want, recomputed)
		}
	}
}

// checkRejectionsHaveNoEffect checks that the batch produces the same state without its rejected
// commands.
func (r *randomLogRun) checkRejectionsHaveNoEffect(before State, entries []Entry, results []Result) {
	var accepted []Entry
	at := before.Time()
	for i, e := range entries {
		at = max(at, e.At)
		e.At = at // a rejected command still advances the time
		if results[i].Rejection == nil {
			accepted = append(accepted, e)
		}
	}
	next, _, _ := before.Apply(r.raftIndex, accepted)
	if want := r.replicas[0]; !bytes.Equal(mustSnapshot(r.t, withIndexAndTimeOf(next, want)), mustSnapshot(r.t, want)) {
		r.t.Fatal("a rejected command changed the state")
	}
}

// checkTombstones checks that the ID and the bound targets of a removed domain are never reused.
func (r *randomLogRun) checkTombstones(before State) {
	after := r.replicas[0]
	for d := range before.Domains(ID{}) {
		if d.State == DomainLost && len(d.adminBoundTargets()) == 0 {
			continue // one batch may make it an unproven claim and remove it, which leaves no tombstone
		}
		if _, ok := after.Domain(d.ID); !ok && (!d.WasNeverVerified() || len(d.adminBoundTargets()) > 0) {
			r.tombstonedIDs[d.ID] = true
			for _, n := range d.adminBoundTargets() {
				r.tombstonedNames[n] = true
			}
		}
	}
	for id := range r.tombstonedIDs {
		if _, ok := after.Domain(id); ok || !after.IsTombstoned(id) {
			r.t.Fatalf("ID %s of a removed domain is in use or has no tombstone", id)
		}
	}
	for d := range after.Domains(ID{}) {
		for _, n := range d.adminBoundTargets() {
			if r.tombstonedNames[n] {
				r.t.Fatalf("bound target %s of a removed domain was reused by domain %s", n, d.ID)
			}
		}
	}
}

func (r *randomLogRun) publish() {
	batched, delta := r.applier.Finish()
	r.applier = nil
	if !bytes.Equal(mustSnapshot(r.t, batched), mustSnapshot(r.t, r.replicas[0])) ||
		batched.Checksum() != r.replicas[0].Checksum() {
		r.t.Fatal("applying entries with a shared Applier and one at a time produced different states")
	}
	if fmt.Sprint(delta) != fmt.Sprint(r.unpublishedDelta) {
		r.t.Fatalf("delta with a shared Applier = %v, want %v", delta, r.unpublishedDelta)
	}
	e := r.dnsIndex.Edit()
	r.replicas[0].PublishChangesToIndex(e, r.publishedState, r.unpublishedDelta)
	e.Commit()
	r.publishedState, r.unpublishedDelta = r.replicas[0], AnswersDelta{}
	if diff := r.dnsIndex.Diff(r.replicas[0].BuildDNSIndex()); diff != nil {
		r.t.Fatalf("incrementally published index differs from a rebuilt one:\n%s",
			strings.Join(diff[:min(len(diff), 5)], "\n"))
	}
	checkZoneTransferMatchesAnswers(r.t, r.publishedState, r.dnsIndex)
}

func (r *randomLogRun) finish() {
	for r.isConverting { // the invariants compare each domain's answers with newly rendered ones
		r.apply([]Entry{{At: r.generator.now, Actor: "admin-1", Command: Reschedule{}}})
	}
	if r.applier != nil {
		r.publish()
	}
	want := mustSnapshot(r.t, r.replicas[0])
	for i, st := range r.replicas {
		if !bytes.Equal(mustSnapshot(r.t, st), want) {
			r.t.Fatalf("snapshot of replica %d differs from that of replica 0", i)
		}
	}
	checkStateInvariants(r.t, r.replicas[0])
}

// checkInvariants calls checkStateInvariants on the fixture's state.
func (f *fixture) checkInvariants() {
	f.t.Helper()
	checkStateInvariants(f.t, f.st)
}

// finishSweep ends the sweep that follows a new storage version. Until then, domains keep their old
// answers, which checkStateInvariants would compare with newly rendered ones.
func finishSweep(st State) State {
	for st.IsRescheduling() {
		st, _, _ = st.Apply(st.Index()+1, []Entry{{At: st.time, Actor: "admin-1", Command: Reschedule{}}})
	}
	return st
}

// checkStateInvariants checks that st survives a snapshot round trip, and that its incrementally
// maintained indexes and counters equal those recomputed from its objects.
func checkStateInvariants(t fataler, st State) {
	t.Helper()
	written := mustSnapshot(t, st)
	reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(written))
	if err != nil {
		t.Fatalf("ReadUntrustedSnapshot: %v", err)
	}
	if !bytes.Equal(mustSnapshot(t, reloaded), written) {
		t.Fatal("snapshot changed after a round trip")
	}
	loaded, err := LoadTrustedSnapshot(bytes.NewReader(written), Empty())
	if err != nil {
		t.Fatalf("LoadTrustedSnapshot: %v", err)
	}
	sharing, err := LoadTrustedSnapshot(bytes.NewReader(written), st)
	if err != nil {
		t.Fatalf("LoadTrustedSnapshot with a base state: %v", err)
	}
	for _, other := range []State{reloaded, loaded, sharing} {
		compareDerivedState(t, st, other)
	}
	checkZoneOwners(t, st)
	checkRotationCounts(t, st)
	checkQueues(t, st)
	checkDomainStates(t, st)
	checkSigningDomains(t, st)
}

// checkSigningDomains compares ChooseDomain with an oracle, for every sender and every name at,
// above and directly below a domain.
func checkSigningDomains(t fataler, st State) {
	t.Helper()
	var all []*Domain
	senders := map[string]DomainFilter{"": AllDomainsFilter(), "no tenant": {}}
	from := make(map[dnsdata.Name]bool)
	for d := range st.Domains(ID{}) {
		all = append(all, d)
		senders[d.Tenant] = TenantDomainFilter(d.Tenant)
		if below, err := d.Name.Child("below"); err == nil {
			from[below] = true
		}
		for _, n := range d.FromNames {
			if n.IsWildcard() {
				n = mustName("any." + n.Parent().Host())
			}
			from[n] = true
		}
		for n := d.Name; n != dnsdata.Root; n = n.Parent() {
			from[n] = true
		}
	}
	for n := range from {
		for desc, sender := range senders {
			want, wantReason := signingDomainByScan(st, all, n, sender)
			c := st.Sending().ChooseDomain(n, sender)
			got, gotReason := c.Signer, c.Reason
			if gotReason == UnsignedNotListed {
				gotReason = UnsignedAwaitingRecords // both defer
			}
			if wantReason != gotReason || (want == nil) != (got == nil) || want != nil && want.ID != got.ID {
				t.Fatalf("ChooseDomain(%s, %q) = %s, %d; want %s, %d",
					n, desc, idOrNone(got), gotReason, idOrNone(want), wantReason)
			}
		}
	}
}

func idOrNone(d *Domain) string {
	if d == nil {
		return "none"
	}
	return d.ID.String()
}

// signingDomainByScan is the oracle for [Sending.ChooseDomain]. It uses no index.
func signingDomainByScan(st State, all []*Domain, from dnsdata.Name,
	s DomainFilter) (best *Domain, reason UnsignedReason) {
	var signers []*Domain
	entry, listers := listersByScan(all, from)
	owners := ownersByScan(listers, func(d *Domain) bool { return d.SignsFor(entry.WithoutWildcard()) })
	isListed, nearest := len(listers) > 0, 0
	for _, d := range all {
		tenant, _ := st.Accounts().Tenant(d.Tenant)
		isInZone := from.In(d.Name) || d.Name.In(from) && from.In(d.ExpectedSigningScope(d.CustomerZoneApex()))
		hasListed := slices.Contains(listers, d)
		if !d.WasNeverVerified() && from.In(d.Name) {
			nearest = max(nearest, d.Name.NumLabels())
		}
		waits := hasListed || !d.WasNeverVerified() && d.SignsFor(from) || d.lists(from) && d.awaitsScopeFor(from)
		for above := range from.Parent().Suffixes() {
			waits = waits || d.lists(above.Wildcard()) && d.awaitsScopeFor(above)
		}
		if !s.AnyTenant && (!d.WasNeverVerified() || d.State == DomainPending && !tenant.Suspended) {
			waits = waits || d.lists(from) || isInZone
		}
		if waits && s.AllowsTenant(d.Tenant) {
			reason = max(reason, UnsignedAwaitingRecords)
		}
		switch {
		case d.State != DomainVerified, !hasListed:
		case !s.AllowsTenant(d.Tenant), s.AnyTenant && !slices.Contains(owners, d.Tenant):
		case tenant.Suspended:
			reason = UnsignedSuspended
		default:
			signers = append(signers, d)
		}
	}
	for _, d := range all {
		isNearest := from.In(d.Name) && d.Name.NumLabels() == nearest
		needsNoWildcard := st.storageVersion() < 7 && st.isPlatformTenant(d.Tenant)
		if !isListed && isNearest && needsNoWildcard && st.Sending().CanSign(d) && s.AllowsTenant(d.Tenant) {
			signers = append(signers, d)
		}
	}
	if len(signers) == 0 {
		if hasDepartedByScan(st, all, listers, from, s) {
			reason = UnsignedSuspended
		}
		return nil, reason
	}
	return slices.MinFunc(signers, func(a, b *Domain) int {
		return cmp.Or(slices.Compare(signingRank(a, entry), signingRank(b, entry)),
			cmp.Compare(a.ID.tableKey(), b.ID.tableKey()))
	}), UnsignedNoDomain
}

// listersByScan returns from or the wildcard that stands for it, and the domains that may use that.
func listersByScan(all []*Domain, from dnsdata.Name) (entry dnsdata.Name, listers []*Domain) {
	hasListed := func(d *Domain, n dnsdata.Name) bool {
		return !d.WasNeverVerified() && d.lists(n) && n.In(d.ExpectedSigningScope(d.CustomerZoneApex()))
	}
	entries := []dnsdata.Name{from}
	for above := range from.Parent().Suffixes() {
		entries = append(entries, above.Wildcard())
	}
	for _, entry := range entries {
		holders := slices.DeleteFunc(slices.Clone(all), func(d *Domain) bool { return !hasListed(d, entry) })
		if len(holders) == 0 {
			continue
		}
		for _, other := range all {
			for n := range from.SuffixesBelow(entry.WithoutWildcard()) {
				if hasListed(other, n) {
					holders = slices.DeleteFunc(holders, func(d *Domain) bool { return d != other })
				}
			}
		}
		return entry, holders
	}
	return from, nil
}

// hasDepartedByScan reports whether all listers of from in s are suspended, and have no successor.
func hasDepartedByScan(st State, all, listers []*Domain, from dnsdata.Name, s DomainFilter) bool {
	var createdAt []int64
	for _, d := range listers {
		if s.AllowsTenant(d.Tenant) {
			if !st.isDomainTenantSuspended(d) {
				return false
			}
			createdAt = append(createdAt, d.CreatedAt)
		}
	}
	return createdAt != nil && !slices.ContainsFunc(all, func(d *Domain) bool {
		reachesFromBelow := d.Name.In(from) && from.In(d.ExpectedSigningScope(d.CustomerZoneApex()))
		isNewerParent := from.In(d.Name) && d.CreatedAt > slices.Min(createdAt)
		return s.AllowsTenant(d.Tenant) && !st.isDomainTenantSuspended(d) && (d.lists(from) || reachesFromBelow || isNewerParent)
	})
}

// ownersByScan returns the tenants of the verified domains that match. Those that have their records
// displace the others.
func ownersByScan(all []*Domain, matches func(*Domain) bool) (owners []string) {
	all = slices.DeleteFunc(slices.Clone(all), func(d *Domain) bool { return d.State != DomainVerified || !matches(d) })
	for _, hasRecords := range []bool{true, false} {
		for _, d := range all {
			if hasRecords == d.health.HasProof() {
				owners = append(owners, d.Tenant)
			}
		}
		if owners != nil {
			break
		}
	}
	return owners
}

// signingRank returns a sort key for choosing among signing domains. It prefers one that may send
// from the name, then a verifiable key, then the closest name, then the earliest verification.
func signingRank(d *Domain, from dnsdata.Name) []int64 {
	unverifiable := int64(1)
	distance := int64(d.Name.NumLabels() - from.NumLabels())
	if d.SignaturesVerifiable() {
		unverifiable = 0
	}
	unapproved := int64(1)
	if d.canSendFrom(from) {
		unapproved = 0
	}
	inDoubt := int64(0)
	if d.isKeyInDoubt() {
		inDoubt = 1
	}
	return []int64{unapproved, unverifiable, inDoubt, max(distance, -distance), d.VerifiedAt}
}

// checkDomainStates checks each domain's timestamps against its state, and recomputes the counts
// per state and the index of signing scopes.
func checkDomainStates(t fataler, st State) {
	t.Helper()
	var states [DomainLost + 1]int
	scopeKeys := make(map[string]bool)
	zoneOwners := make(map[dnsdata.Name]ID)
	for d := range st.Domains(ID{}) {
		states[d.State]++
		for n := d.Name.Parent(); n != dnsdata.Root; n = n.Parent() {
			if d.SignsFor(n) {
				scopeKeys[nameIndexKey(n, d.ID)] = true
			}
		}
		expires := d.State == DomainPending && !d.Imported || d.State == DomainDeleting
		if (d.DeleteAt != 0) != expires || (d.DeletingSince != 0) != (d.State == DomainDeleting) {
			t.Fatalf("domain %s: state %s is inconsistent with DeletingSince %d, DeleteAt %d",
				d.ID, d.State, d.DeletingSince, d.DeleteAt)
		}
		if canSign := d.State == DomainVerified; canSign && d.VerifiedAt == 0 ||
			d.State == DomainPending && d.VerifiedAt != 0 {
			t.Fatalf("domain %s: state %s is inconsistent with VerifiedAt %d", d.ID, d.State, d.VerifiedAt)
		}
		if d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 {
			if other, ok := zoneOwners[d.Name]; ok {
				t.Fatalf("domains %s and %s both own the zone %s", other, d.ID, d.Name)
			}
			zoneOwners[d.Name] = d.ID
		}
	}
	for s, want := range states {
		if got := st.Lists().DomainCountInState(DomainState(s)); got != want {
			t.Fatalf("DomainCountInState(%s) = %d, want %d", DomainState(s), got, want)
		}
	}
	st.indexes[indexBySigningScope].Scan(func(key string, _ struct{}) bool {
		if !scopeKeys[key] {
			t.Fatalf("signing scope index has an extra entry for domain %s: %q", idAtEndOfKey(key), key)
		}
		delete(scopeKeys, key)
		return true
	})
	for key := range scopeKeys {
		t.Fatalf("signing scope index is missing an entry for domain %s: %q", idAtEndOfKey(key), key)
	}
}

// compareDerivedState checks that st and other have the same indexes, counters and DNS answers.
func compareDerivedState(t fataler, st, other State) {
	t.Helper()
	for _, c := range []struct{ name, maintained, rebuilt string }{
		{"indexes", dumpIndexes(st), dumpIndexes(other)},
		{"groups", fmt.Sprint(st.domainCounts), fmt.Sprint(other.domainCounts)},
		{"sealed", fmt.Sprint(st.keyCountsByKEK), fmt.Sprint(other.keyCountsByKEK)},
		{"requests", fmt.Sprint(st.requestCounts.Values()), fmt.Sprint(other.requestCounts.Values())},
		{"access hashes", dumpTokensByHash(st), dumpTokensByHash(other)},
		{"domains", dumpTable(&st.domains.Table), dumpTable(&other.domains.Table)},
		{"counts", dumpUsageCounts(st), dumpUsageCounts(other)},
	} {
		if c.maintained != c.rebuilt {
			t.Fatalf("%s: maintained incrementally:\n%s\nrebuilt from the snapshot:\n%s",
				c.name, c.maintained, c.rebuilt)
		}
	}
	if diff := st.BuildDNSIndex().Diff(other.BuildDNSIndex()); diff != nil {
		t.Fatalf("DNS answers differ after a snapshot round trip: %s", strings.Join(diff[:min(len(diff), 5)], "\n"))
	}
}

// checkRotationCounts compares the progress of each unfinished rotation with a scan of all domains.
func checkRotationCounts(t fataler, st State) {
	t.Helper()
	for _, r := range st.Rotations() {
		want, switched := 0, 0
		for d := range st.Domains(ID{}) {
			if !r.Awaits(d) {
				continue
			}
			want++
			signsWell := d.neededRing().Active() >= 0
			for _, s := range d.SigningKeys() {
				signsWell = signsWell && !s.Stolen
			}
			if r.IsEmergency() && signsWell && len(d.stolenKeys().Pasted) > 0 {
				switched++
			}
		}
		if r.Marking || r.Canceled {
			continue
		}
		listed := len(slices.Collect(st.KeyStatus().DomainsAwaiting(r, ID{})))
		if p := st.KeyStatus().RotationProgress(r); p.Waiting != want-switched || listed != want {
			t.Fatalf("rotation %s has the progress %+v and lists %d domains, want %d, of which %d have switched",
				r.ID, p, listed, want, switched)
		}
	}
}

// checkQueues checks that the leader would learn of every key step that is due, now or later, and of
// every watermark that a key needs.
func checkQueues(t fataler, st State) {
	t.Helper()
	if st.IsRescheduling() {
		return
	}
	marks := st.Watermarks()
	for d := range st.Domains(ID{}) {
		for i := range d.Rings {
			r := &d.Rings[i]
			for _, later := range []keys.Time{0, 601, 3601, 23 * day, 100 * day} {
				f, _ := st.keyFacts(d, r, &marks, st.KeyTime()+later)
				if due := st.rotationDueAt(d, r); due <= f.Now {
					f.RotateBefore = due
				}
				isQueued := slices.ContainsFunc(d.due[:], func(at keys.Time) bool { return at != 0 && at <= f.Now })
				if step, ok := r.Next(&f, st.KeyTiming()); ok && !isQueued {
					t.Fatalf("%s has the step %+v at %d, but is queued for %v", d.Name, step, f.Now, d.due)
				}
			}
		}
		for s := range d.Slots() {
			needsServers := s.Stage == keys.NextKey && s.Since >= marks.Servers.UpTo()
			if needsServers && !marks.ServersBehind() {
				t.Fatalf("%s waits for a watermark that the leader would not record: %+v", d.Name, s)
			}
		}
	}
}

func dumpTable[K ~string | ~uint32, V any](m *cow.Table[K, V]) string {
	var b strings.Builder
	m.Scan(func(k K, v V) bool {
		fmt.Fprintf(&b, "%q %q\n", fmt.Sprint(k), fmt.Sprint(v))
		return true
	})
	return b.String()
}

func dumpIndexes(t State) string {
	var b strings.Builder
	for i := range t.indexes {
		fmt.Fprintln(&b, "index", i, dumpTable(&t.indexes[i].Table))
	}
	return b.String()
}

func dumpTokensByHash(t State) (found string) {
	for token := range t.accounts.Tokens() {
		if byHash, ok := t.accounts.TokenByHash(token.Hash); ok {
			found += byHash.ID + " "
		}
	}
	return found
}

func dumpUsageCounts(t State) string {
	var b strings.Builder
	intField := func(ptr any, field string) int64 { return reflect.ValueOf(ptr).Elem().FieldByName(field).Int() }
	for p := range t.platformConfig.Pools() {
		fmt.Fprintln(&b, "pool", p.ID, p.DomainCount(), intField(p, "numCNAMEDomains"))
	}
	for s := range t.platformConfig.NameServers() {
		fmt.Fprintln(&b, "server", s.Label, intField(s, "domains"))
	}
	for e := range t.accounts.Tenants("") {
		fmt.Fprintln(&b, "tenant", e.ID, e.DomainCount, e.NeverVerifiedCount)
	}
	for p := range t.platformConfig.AllZones() {
		fmt.Fprintln(&b, "platform", p.Number, p.DomainCount())
	}
	return b.String()
}

// checkZoneOwners checks that each zone has one owner, and that nested zones belong to the same
// tenant.
func checkZoneOwners(t fataler, st State) {
	t.Helper()
	type owned struct {
		name   dnsdata.Name
		tenant string
	}
	var all []owned
	for d := range st.Domains(ID{}) {
		if d.ownsZone() {
			all = append(all, owned{d.Name, d.Tenant})
		}
	}
	slices.SortFunc(all, func(a, b owned) int { return strings.Compare(a.name.SortKey(), b.name.SortKey()) })
	for i, a := range all {
		for _, b := range all[i+1:] {
			if !b.name.In(a.name) {
				break
			}
			if a.name == b.name || a.tenant != b.tenant {
				t.Fatalf("overlapping zones %s of %s and %s of %s are both verified",
					a.name, a.tenant, b.name, b.tenant)
			}
		}
	}
}

// SignsFor reports whether the customer's DNS allows d to sign mail with the given From domain.
func (d *Domain) SignsFor(from dnsdata.Name) bool {
	return from.In(d.Name) || d.Name.In(from) && from.In(d.SigningScope())
}
