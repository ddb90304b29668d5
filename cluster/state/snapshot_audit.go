package state

import (
	"fmt"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// A snapshotIdempotentResult is the cached result of an idempotent request, as a snapshot stores
// it.
type snapshotIdempotentResult struct {
	IdempotencyKeyHash [16]byte `cbor:"1,keyasint"`
	RequestHash        [16]byte `cbor:"2,keyasint"`
	ID                 ID       `cbor:"3,keyasint"`
	Index              uint64   `cbor:"4,keyasint"`
	At                 int64    `cbor:"5,keyasint"`
	Changed            bool     `cbor:"6,keyasint"`
}

// writeAuditAndResults writes the events, without their hashes, and then the cached results, oldest
// first.
func (sw *snapshotWriter) writeAuditAndResults(t *tables) {
	sw.beginSection(sectionAudit)
	t.audit.ScanEncodedEvents(func(event string) bool { return sw.writeItem([]byte(event)) })
	sw.beginSection(sectionIdempotentResults)
	t.idempotentResults.keyBySeq.Scan(func(_ uint64, key string) bool {
		v, _ := t.idempotentResults.byKey.Get(key)
		hash := [16]byte([]byte(key))
		return sw.writeObject(snapshotIdempotentResult{
			hash, v.requestHash, v.objectID, v.raftIndex, v.appliedAt, v.changed,
		})
	})
}

// readSectionsAfterDomains reads all sections that follow the domains, starting with the frame f.
func (r *snapshotReader) readSectionsAfterDomains(w *writer, f snapshotFrame) error {
	chain := audit.ChainEnds{}
	if w.snapshotAuditChain != nil {
		chain = *w.snapshotAuditChain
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
			case sectionIdempotentResults:
				return decodeObject(item, w.loadIdempotentResult)
			case sectionRotations:
				return decodeObject(item, w.loadRotation)
			case sectionKeyIndex:
				return r.readKeyShard(w, item)
			case sectionSharedKeys:
				return r.readSharedKeyEntry(w, item)
			}
			return errUnknownSection
		})
		if err != nil {
			return fmt.Errorf("section %d: %w", f.section, err)
		}
		r.recycle(f)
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

func (w *writer) loadRotation(r Rotation) bool {
	isNew := r.ID != ID{} && w.rotation(r.ID) == nil
	w.rotations = append(w.rotations, &r)
	// A restore adds the unfinished rotations of the backup to those of the cluster.
	return isNew && r.Leak <= LeakOne && len(w.rotations) <= 2*maxStoredRotations
}

func (w *writer) loadIdempotentResult(v snapshotIdempotentResult) bool {
	key := string(v.IdempotencyKeyHash[:])
	_, duplicate := w.idempotentResults.byKey.Get(key)
	w.idempotentResults.add(key, cachedResult{
		requestHash: v.RequestHash,
		objectID:    v.ID,
		raftIndex:   v.Index,
		appliedAt:   v.At,
		changed:     v.Changed,
	})
	return !duplicate && v.At >= 0 && w.idempotentResults.keyBySeq.Len() <= maxCachedResults
}
