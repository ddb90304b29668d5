package state

import (
	"fmt"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// snapshotResult is one result of a request with a key.
type snapshotResult struct {
	Key     [16]byte `cbor:"1,keyasint"`
	Request [16]byte `cbor:"2,keyasint"`
	ID      ID       `cbor:"3,keyasint"`
	Index   uint64   `cbor:"4,keyasint"`
	At      int64    `cbor:"5,keyasint"`
	Changed bool     `cbor:"6,keyasint"`
}

// audit writes changes without their hashes, which follow from the base, and
// results in order of age.
func (i *snapshotWriter) audit(t *tables) {
	i.begin(sectionAudit)
	t.audit.ScanCanonical(func(event string) bool { return i.item([]byte(event)) })
	i.begin(sectionResults)
	t.results.order.Scan(func(_ uint64, key string) bool {
		v, _ := t.results.byKey.Get(key)
		return i.object(snapshotResult{[16]byte(idOf(key)), v.request, v.id, v.index, v.at, v.changed})
	})
}

// history reads the sections behind the domains.
func (r *snapshotReader) history(w *writer, f frame) error {
	saved := audit.Chain{}
	if w.chain != nil {
		saved = *w.chain
	}
	var window []string
	for f.section != sectionEnd {
		err := f.items(func(item string) error {
			switch f.section {
			case sectionAudit:
				if len(window) == audit.MaxEvents {
					return apply.ErrCorrupt
				}
				window = append(window, item)
				return nil
			case sectionResults:
				return object(item, w.readResult)
			case sectionRotations:
				return object(item, w.readRotation)
			case sectionKeyIndex:
				return r.readKeyShard(w, item)
			case sectionKeyShared:
				return r.readKeyShared(w, item)
			}
			return errSection
		})
		if err != nil {
			return fmt.Errorf("section %d: %w", f.section, err)
		}
		if f, err = r.next(); err != nil {
			return err
		}
	}
	if err := r.checkKeys(); err != nil {
		return err
	}
	log, err := audit.Load(saved, window)
	w.audit = log
	return err
}

func (w *writer) readRotation(r BulkRotation) bool {
	_, twice := w.rotations.byNumber.Set(r.Number, &r)
	return !twice && r.Number > 0 && r.Number <= w.rotations.last && w.rotations.byNumber.Len() <= MaxRotations &&
		r.State >= RotationRunning && r.State <= RotationAborted && len(r.CanaryStages) > 0
}

func (w *writer) readResult(v snapshotResult) bool {
	key := string(v.Key[:])
	_, twice := w.results.byKey.Get(key)
	w.results.add(key, keptResult{request: v.Request, id: v.ID, index: v.Index, at: v.At, changed: v.Changed})
	return !twice && v.At >= 0 && w.results.order.Len() <= maxResults
}
