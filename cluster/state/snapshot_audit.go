package state

import (
	"fmt"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// A snapshotResult is the cached result of an idempotent request, as a snapshot stores it.
type snapshotResult struct {
	Key     [16]byte `cbor:"1,keyasint"`
	Request [16]byte `cbor:"2,keyasint"`
	ID      ID       `cbor:"3,keyasint"`
	Index   uint64   `cbor:"4,keyasint"`
	At      int64    `cbor:"5,keyasint"`
	Changed bool     `cbor:"6,keyasint"`
}

// writeAuditAndResults writes the events, without their hashes, and then the cached results, oldest
// first.
func (sw *snapshotWriter) writeAuditAndResults(t *tables) {
	sw.beginSection(sectionAudit)
	t.audit.ScanCanonical(func(event string) bool { return sw.writeItem([]byte(event)) })
	sw.beginSection(sectionResults)
	t.results.order.Scan(func(_ uint64, key string) bool {
		v, _ := t.results.byKey.Get(key)
		return sw.writeObject(snapshotResult{[16]byte(idFromKey(key)), v.request, v.id, v.index, v.at, v.changed})
	})
}

// readTrailingSections reads all sections that follow the domains, starting with the frame f.
func (r *snapshotReader) readTrailingSections(w *writer, f frame) error {
	chain := audit.Chain{}
	if w.loadedChain != nil {
		chain = *w.loadedChain
	}
	var events []string
	for f.section != sectionEnd {
		err := f.forEachItem(func(item string) error {
			switch f.section {
			case sectionAudit:
				if len(events) == audit.MaxEvents {
					return apply.ErrCorrupt
				}
				events = append(events, item)
				return nil
			case sectionResults:
				return decodeObject(item, w.loadResult)
			case sectionRotations:
				return decodeObject(item, w.loadRotation)
			case sectionKeyIndex:
				return r.readKeyShard(w, item)
			case sectionKeyShared:
				return r.readKeyShared(w, item)
			}
			return errUnknownSection
		})
		if err != nil {
			return fmt.Errorf("section %d: %w", f.section, err)
		}
		if f, err = r.nextFrame(); err != nil {
			return err
		}
	}
	if err := r.checkKeyCount(); err != nil {
		return err
	}
	log, err := audit.Load(chain, events)
	w.audit = log
	return err
}

func (w *writer) loadRotation(r BulkRotation) bool {
	_, duplicate := w.rotations.byNumber.Set(r.Number, &r)
	return !duplicate && r.Number > 0 && r.Number <= w.rotations.last && w.rotations.byNumber.Len() <= MaxRotations &&
		r.State >= RotationRunning && r.State <= RotationAborted && len(r.CanaryStages) > 0
}

func (w *writer) loadResult(v snapshotResult) bool {
	key := string(v.Key[:])
	_, duplicate := w.results.byKey.Get(key)
	w.results.add(key, cachedResult{request: v.Request, id: v.ID, index: v.Index, at: v.At, changed: v.Changed})
	return !duplicate && v.At >= 0 && w.results.order.Len() <= maxCachedResults
}
