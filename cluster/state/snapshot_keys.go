package state

import (
	"encoding/binary"
	"fmt"
	"strings"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

// shardNumberSize is the size of the number that precedes each shard in a snapshot, in bytes.
const shardNumberSize = 4

// writeKeyIndex writes the public key index in its in-memory encoding.
func (sw *snapshotWriter) writeKeyIndex(x *publicKeyIndex) {
	sw.beginSection(sectionKeyIndex)
	x.shards.Scan(func(number uint32, shard string) bool {
		return shard == "" || sw.writeItem(append(binary.BigEndian.AppendUint32(nil, number), shard...))
	})
	sw.beginSection(sectionSharedKeys)
	x.sharedKeyEntries.Scan(func(key string, _ struct{}) bool { return sw.writeItem([]byte(key)) })
}

// readKeyShard validates and loads one shard of the public key index. When rerendering, it only
// validates it, because the index is rebuilt.
func (r *snapshotReader) readKeyShard(w *writer, item string) error {
	if len(item) < shardNumberSize+keyIndexEntrySize || (len(item)-shardNumberSize)%keyIndexEntrySize != 0 {
		return apply.ErrCorrupt
	}
	number := binary.BigEndian.Uint32([]byte(item))
	shard := item[shardNumberSize:]
	if number >= cow.ArraySize {
		return apply.ErrCorrupt
	}
	last := ""
	for rest := shard; rest != ""; rest = rest[keyIndexEntrySize:] {
		isInShard := uint32(rest[0])>>(8-hashSuffixShardOverlapBits) == number%(1<<hashSuffixShardOverlapBits)
		if rest[:keyHashSuffixSize] <= last || !isInShard {
			return apply.ErrCorrupt
		}
		last = rest[:keyHashSuffixSize]
		r.keysNotYetIndexed--
	}
	if r.rerender {
		return nil
	}
	duplicate := w.publicKeys.shards.Get(number) != ""
	w.publicKeys.shards.Set(number, strings.Clone(shard)) // copy, so that the frame can be freed
	return corruptIf(duplicate)
}

func (r *snapshotReader) readSharedKeyEntry(w *writer, item string) error {
	if len(item) != keyHashSize+idPrefixSize {
		return apply.ErrCorrupt
	}
	r.keysNotYetIndexed--
	if r.rerender {
		return nil
	}
	h := publicKeyHash([]byte(item[:keyHashSize]))
	shard := w.publicKeys.shards.Get(h.shard())
	offset, found := h.searchShard(shard)
	if !found || shard[offset+keyHashSuffixSize:][:idPrefixSize] >= item[keyHashSize:] {
		return apply.ErrCorrupt // the shard must hold the lowest ID that has the key
	}
	_, duplicate := w.publicKeys.sharedKeyEntries.Set(strings.Clone(item), struct{}{})
	return corruptIf(duplicate)
}

// checkKeyCount verifies that the public key index has one entry for each key of the domains.
func (r *snapshotReader) checkKeyCount() error {
	if !r.rerender && r.keysNotYetIndexed != 0 {
		return fmt.Errorf("public key index does not match the domains: %w", apply.ErrCorrupt)
	}
	return nil
}
