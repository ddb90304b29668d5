package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
)

// bbolt verifies only its meta pages. If a byte of an entry changed on disk, this node would apply
// the wrong data and diverge from the others forever. Every entry therefore has a checksum in its
// Extensions field, which hashicorp/raft does not use. The values of the stable store have one too,
// because a corrupt vote could be counted for another node.

// ErrCorrupt indicates that stored data does not match its checksum.
var ErrCorrupt = errors.New("corrupt data on disk")

const checksumSize = 4

func entryChecksum(l *raft.Log) []byte {
	table := crc32.MakeTable(crc32.Castagnoli)
	var header [25]byte
	binary.BigEndian.PutUint64(header[:], l.Index)
	binary.BigEndian.PutUint64(header[8:], l.Term)
	header[16] = byte(l.Type)
	binary.BigEndian.PutUint64(header[17:], uint64(l.AppendedAt.UnixNano()))
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(header[:], table), table, l.Data))
}

// withChecksums returns copies of logs with their checksums set. It does not modify the originals,
// which Raft sends to other nodes.
func withChecksums(logs []*raft.Log) []*raft.Log {
	entries := make([]raft.Log, len(logs))
	stored := make([]*raft.Log, len(logs))
	for i, l := range logs {
		entries[i] = *l
		entries[i].Extensions = entryChecksum(l)
		stored[i] = &entries[i]
	}
	return stored
}

// verifyEntry verifies the index and checksum of an entry that was read, and removes the checksum.
func verifyEntry(index uint64, l *raft.Log) error {
	sum := l.Extensions
	l.Extensions = nil
	if l.Index != index || string(sum) != string(entryChecksum(l)) {
		return fmt.Errorf("entry %d: %w", index, ErrCorrupt)
	}
	return nil
}

// valueWithChecksum returns value followed by a checksum of key and value. [verifyValue] is its
// inverse.
func valueWithChecksum(key, value []byte) []byte {
	table := crc32.MakeTable(crc32.Castagnoli)
	sum := crc32.Update(crc32.Checksum(key, table), table, value)
	return binary.BigEndian.AppendUint32(append(make([]byte, 0, len(value)+checksumSize), value...), sum)
}

func verifyValue(key, stored []byte) ([]byte, error) {
	n := len(stored) - checksumSize
	if n < 0 || string(valueWithChecksum(key, stored[:n])) != string(stored) {
		return nil, fmt.Errorf("value of %q: %w", key, ErrCorrupt)
	}
	return stored[:n], nil
}

// Set implements raft.StableStore.
func (s *Log) Set(key, value []byte) error {
	return s.runOrFence("writing state", func() error { return s.bolt.Set(key, valueWithChecksum(key, value)) })
}

// Get implements raft.StableStore.
func (s *Log) Get(key []byte) (value []byte, err error) {
	err = s.runOrFence("reading state", func() error {
		stored, err := s.bolt.Get(key)
		if err == nil {
			value, err = verifyValue(key, stored)
		}
		return err
	})
	return value, err
}

// SetUint64 implements raft.StableStore.
func (s *Log) SetUint64(key []byte, value uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 implements raft.StableStore.
func (s *Log) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, s.runOrFence("reading state", func() error { return fmt.Errorf("value of %q: %w", key, ErrCorrupt) })
	}
	return binary.BigEndian.Uint64(value), nil
}
