package state

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
)

// The following methods implement [apply.Writer] for the subpackages.

func (w *writer) Time() int64 { return w.time }

func (w *writer) StorageVersion() uint16 { return w.storageVersion() }

func (w *writer) Reason() string { return sanitizeText(w.entry.Reason, apply.MaxReasonLen) }

func (w *writer) LastEventSeq() uint64 {
	last, _ := w.audit.Head()
	return last
}

// The following methods implement [platform.Writer].

func (w *writer) Secrets() *nodes.Nodes { return &w.nodes }

func (w *writer) IsDomainID(label string) bool {
	_, err := ParseID(label)
	return err == nil
}

func (w *writer) OverlappingDomains(apex zone.Name) []string {
	ids := w.indexes[indexByName].inSubtree(apex, 1)
	for parent := range apex.Parent().Suffixes() {
		if ids != nil {
			break
		}
		ids = w.indexes[indexByName].lookup(parent)
	}
	return idStrings(ids)
}

func (w *writer) DomainsBoundTo(n zone.Name, includeBelow bool) []string {
	if includeBelow {
		return idStrings(w.indexes[indexByBoundTarget].inSubtree(n, 1))
	}
	return idStrings(w.indexes[indexByBoundTarget].lookup(n))
}

func (w *writer) WasBound(n zone.Name) bool { return w.nameTombstones.Has(truncatedSHA256(string(n))) }

// ZoneChanged marks a platform zone for publication, and reschedules all domains if its
// resolvability changed.
func (w *writer) ZoneChanged(old, next *platform.Zone) {
	switch {
	case old == nil:
		w.delta.addZone(next.Number, true)
	case next == nil:
		w.delta.addZone(old.Number, true)
	case old.Answers() != next.Answers():
		w.delta.addZone(next.Number, true)
		setIfAbsent(w.beforeEntry.zones, next.Number, old.Answers())
	}
	if old != nil && next != nil && old.UnresolvableSince != next.UnresolvableSince {
		w.queueReschedule(rescheduleAllPools)
	}
}

// PoolChanged marks a pool for publication, and reschedules its domains if its rotation policy or
// an input of their health changed.
func (w *writer) PoolChanged(old, next *platform.Pool) {
	w.recordFormerCosigner(old, next)
	if next == nil {
		w.delta.addPool(old.Number, old.ID)
		w.cancelReschedule(old.Number)
		return
	}
	w.delta.addPool(next.Number, next.ID)
	if old == nil {
		return
	}
	setIfAbsent(w.beforeEntry.pools, next.Number, old)
	isSamePolicy := old.RotationPolicy.Period == next.RotationPolicy.Period &&
		slices.Equal(old.RotationPolicy.Algorithms, next.RotationPolicy.Algorithms)
	hasSameHosts := usesBounceHost(old) == usesBounceHost(next) && usesTrackingHost(old) == usesTrackingHost(next)
	isSameAlignment := slices.Equal(alignmentTags(old.DMARC), alignmentTags(next.DMARC))
	if next.DomainCount() > 0 && !(isSamePolicy && hasSameHosts && isSameAlignment) {
		w.queueReschedule(next.Number)
	}
}

// sanitizeText truncates s to limit bytes and replaces invalid UTF-8, so that it survives a round
// trip through JSON.
func sanitizeText(s string, limit int) string {
	return strings.ToValidUTF8(s[:min(len(s), limit)], "?")
}
