package auditlog

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"time"

	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
)

const (
	// KeyAccessLogName is the name of the key access log's subdirectory of the data directory, and
	// the prefix of the files in it.
	KeyAccessLogName = "reads"
	// maxKeyAccessFileSize is the size in bytes at which a new file is started, after about 100,000
	// entries. [Retention] determines when old files are removed.
	maxKeyAccessFileSize = 32 << 20
	// maxRememberedReads limits the set of recorded key reads, which uses about 40 bytes per entry.
	// At the limit the set is cleared, and repeated reads are logged again.
	maxRememberedReads = 2_000_000
)

// ErrKeyReadNotRecorded indicates that a key read could not be recorded, so the key must not be
// delivered.
var ErrKeyReadNotRecorded = errors.New("cannot write key access log")

// A KeyAccessLog records the first delivery of each private key to each access token, before the
// key leaves the node. After a token has been stolen, the log shows which keys were exposed. A
// first delivery therefore waits for the disk, and is denied if the write fails. Repeated
// deliveries continue, because they reveal nothing new and mail would otherwise go out unsigned.
//
// The log is local to the node, so that mail servers can fetch keys without a quorum. Its head is
// committed to the Raft log once a minute, so that truncation can be detected.
type KeyAccessLog struct {
	// fileSeries belongs to the writer goroutine while writing is set, and is otherwise guarded by
	// mu.
	fileSeries
	nodeID string
	now    func() time.Time
	// committedHead returns the head of this log as recorded in the replicated state, and false if
	// none is recorded.
	committedHead func() (nodes.KeyAccessLogHead, bool)
	appended      chan struct{} // see Appended

	mu               sync.Mutex // guards the fields below
	recordedReads    map[keyAndTokenHash]struct{}
	numRepeatedReads uint64
	nextBatch        *keyReadBatch // waiting to be written, or nil
	currentBatch     *keyReadBatch // being written, or nil
	writing          bool
	lastErr          error // result of the last write or open
	gapErr           error // why entries are missing from the files; kept until restart

	opened   bool
	lastSeq  uint64 // sequence number of the last entry
	lastHash audit.Hash
}

// A keyAndTokenHash identifies a key together with the access token that received it. It is a
// SHA-256 truncated to 128 bits, which suffices because a token's holder cannot choose the input.
type keyAndTokenHash [16]byte

func keyTokenIDOf(r *KeyRead) (id keyAndTokenHash) {
	text := strconv.AppendQuote(make([]byte, 0, 100), r.TokenID) // presized, because this runs for every key request
	text = strconv.AppendQuote(text, r.DomainID)
	sum := sha256.Sum256(append(text, r.Fingerprint...))
	copy(id[:], sum[:])
	return id
}

// A keyReadBatch is a group of key reads that are written and synced together.
type keyReadBatch struct {
	reads []*KeyRead
	ids   map[keyAndTokenHash]struct{}
	done  chan struct{} // closed once err is set
	err   error
}

// NewKeyAccessLog returns the key access log of a node. The committed function returns the log's
// head as recorded in the replicated state, and false if none is recorded.
func NewKeyAccessLog(
	dataDir, node string, now func() time.Time, committed func() (nodes.KeyAccessLogHead, bool),
) *KeyAccessLog {
	return &KeyAccessLog{
		fileSeries: newFileSeries(dataDir, KeyAccessLogName, maxKeyAccessFileSize), nodeID: node, now: now,
		committedHead: committed, recordedReads: make(map[keyAndTokenHash]struct{}), appended: make(chan struct{}, 1),
	}
}

// Appended returns a channel that has a value when entries have been written since the last
// receive.
func (log *KeyAccessLog) Appended() <-chan struct{} { return log.appended }

// RecordKeyRead records that a private key is about to be delivered. For the first read of a key by
// a token, it waits until the entry is on disk; repeats are only counted. If it returns an error,
// which wraps [ErrKeyReadNotRecorded], the caller must not deliver the key.
func (log *KeyAccessLog) RecordKeyRead(r KeyRead) error {
	r.Node, r.At = log.nodeID, log.now().UTC().Truncate(time.Second)
	id := keyTokenIDOf(&r)
	log.mu.Lock()
	if err := log.ensureOpen(); err != nil {
		log.mu.Unlock()
		return fmt.Errorf("%w: %w", ErrKeyReadNotRecorded, err)
	}
	if _, ok := log.recordedReads[id]; ok {
		log.numRepeatedReads++
		log.mu.Unlock()
		return nil
	}
	b := log.addToBatch(&r, id)
	if !log.writing {
		log.writing = true
		go log.writeBatches()
	}
	log.mu.Unlock()
	<-b.done
	if b.err != nil {
		return fmt.Errorf("%w: %w", ErrKeyReadNotRecorded, b.err)
	}
	return nil
}

// addToBatch adds r to the next batch, unless an unfinished batch already has the same read. It
// returns the batch to wait for.
func (log *KeyAccessLog) addToBatch(r *KeyRead, id keyAndTokenHash) *keyReadBatch {
	for _, b := range []*keyReadBatch{log.currentBatch, log.nextBatch} {
		if b == nil {
			continue
		}
		if _, ok := b.ids[id]; ok {
			log.numRepeatedReads++
			return b
		}
	}
	if log.nextBatch == nil {
		log.nextBatch = &keyReadBatch{ids: make(map[keyAndTokenHash]struct{}), done: make(chan struct{})}
	}
	log.nextBatch.ids[id] = struct{}{}
	log.nextBatch.reads = append(log.nextBatch.reads, r)
	return log.nextBatch
}

// ensureOpen opens the files if necessary. Until that succeeds, no read can be recognized as a
// repeat, because the earlier reads are loaded from them.
func (log *KeyAccessLog) ensureOpen() error {
	if log.opened {
		return nil
	}
	log.lastErr = log.openFiles()
	log.opened = log.lastErr == nil
	return log.lastErr
}

// writeBatches writes batches until none is waiting. It holds mu except during disk I/O.
func (log *KeyAccessLog) writeBatches() {
	log.mu.Lock()
	defer log.mu.Unlock()
	for log.nextBatch != nil {
		b := log.nextBatch
		log.nextBatch, log.currentBatch = nil, b
		log.mu.Unlock()
		b.err = log.writeEntries(b.reads)
		log.mu.Lock()
		log.currentBatch, log.lastErr = nil, b.err
		if b.err == nil {
			if len(log.recordedReads)+len(b.ids) > maxRememberedReads {
				clear(log.recordedReads)
			}
			for id := range b.ids {
				log.recordedReads[id] = struct{}{}
			}
		}
		close(b.done)
	}
	log.writing = false
}

// writeEntries appends reads to the files. It may read lastSeq and lastHash without holding mu,
// because nothing else modifies them while the writer is running.
func (log *KeyAccessLog) writeEntries(reads []*KeyRead) error {
	var lines []byte
	seq, hash := log.lastSeq, log.lastHash
	for _, r := range reads {
		seq++
		r.Seq = seq
		next, err := r.hashAfter(hash)
		if err != nil {
			return err
		}
		hash = next
		if lines, err = appendLine(lines, Line{KeyRead: r, Hash: hash.String()}); err != nil {
			return err
		}
	}
	if err := log.appendLines(lines, log.lastSeq, log.lastHash); err != nil {
		return err
	}
	log.mu.Lock()
	log.lastSeq, log.lastHash = seq, hash
	log.mu.Unlock()
	select {
	case log.appended <- struct{}{}:
	default:
	}
	return nil
}

// Head returns the sequence number and hash of the last entry, and the number of repeated reads.
func (log *KeyAccessLog) Head() (seq uint64, hash audit.Hash, repeats uint64) {
	log.mu.Lock()
	defer log.mu.Unlock()
	return log.lastSeq, log.lastHash, log.numRepeatedReads
}

// Problems describes why first reads are being denied and why entries are missing. It returns nil
// if the log is healthy.
func (log *KeyAccessLog) Problems() (list []string) {
	log.mu.Lock()
	defer log.mu.Unlock()
	if log.lastErr != nil {
		list = append(list, "key access log: "+log.lastErr.Error()+"; this node delivers a key only to signers that "+
			"have already fetched it here")
	}
	if log.gapErr != nil {
		list = append(list, "key access log: "+log.gapErr.Error())
	}
	return list
}

// openFiles reads the last files and opens the newest for appending. A partial last line, left by a
// kill, is discarded: its key was never delivered. The caller must hold mu.
func (log *KeyAccessLog) openFiles() (err error) {
	if err := os.MkdirAll(log.dir, 0o700); err != nil {
		return err
	}
	existing, err := listSeries(log.dir, log.name)
	if err != nil {
		return err
	}
	committed, _ := log.committedHead()
	log.numRepeatedReads = max(log.numRepeatedReads, committed.RepeatedFetches)
	log.lastSeq, log.lastHash = 0, audit.Hash{}
	number, size, corrupt, matchesCommitted := log.scanLastFiles(existing, committed)
	if corrupt {
		// Keep the corrupt file as evidence, and start a new one.
		number, size = number+1, 0
	}
	if err := log.open(number, size); err != nil {
		return err
	}
	if corrupt {
		err = log.recordGap(committed, log.gapErr)
	} else if !matchesCommitted {
		err = log.recordGap(committed, fmt.Errorf(
			"the cluster recorded entry %d with hash %s, but this node's files do not contain it and end at entry %d",
			committed.Seq, committed.LastEntryHash, log.lastSeq))
	}
	if err != nil {
		return errors.Join(err, log.close())
	}
	return nil
}

// lastFiles returns the last two files, or as many more as it takes to make up one of full size.
func (log *KeyAccessLog) lastFiles(files []numberedFile) []numberedFile {
	first, size := len(files), int64(0)
	for first > 0 && (len(files)-first < minRetainedFiles || size < log.maxFileSize) {
		first--
		size += files[first].info.Size()
	}
	return files[first:]
}

// scanLastFiles reads the last files. It returns the number and valid size of the newest,
// whether that file is corrupt, and whether the files are consistent with the committed head. Reads
// in older files are not remembered, so they are logged again if they recur.
func (log *KeyAccessLog) scanLastFiles(
	existing []numberedFile, committed nodes.KeyAccessLogHead,
) (last int, size int64, corrupt, matchesCommitted bool) {
	last = 1
	matchesCommitted = committed.Seq == 0
	verifier := Verifier{}
	for i, f := range log.lastFiles(existing) {
		var err error
		last = f.number
		size, err = log.scanFile(last, &verifier, func(l *Line) {
			earlier := l.KeyRead != nil && verifier.NumEntries == 1 && i == 0 && committed.Seq < l.KeyRead.Seq
			expired := i == 0 && committed.Seq < l.PreviousSeq
			matchesCommitted = matchesCommitted || earlier || expired ||
				verifier.lastSeq == committed.Seq && verifier.lastHash == committed.LastEntryHash
		})
		corrupt = err != nil
		if corrupt {
			log.gapErr = fmt.Errorf("%s: %w", log.path(last), err)
			verifier = Verifier{lastSeq: verifier.lastSeq, lastHash: verifier.lastHash}
		}
		log.lastSeq, log.lastHash = verifier.lastSeq, verifier.lastHash
	}
	return last, size, corrupt, matchesCommitted
}

// recordGap writes a gap line and continues the log after the last entry that either the files or
// the replicated state have. Keys are still delivered, because that is the node's purpose and
// denying them would undo nothing. The caller must hold mu.
func (log *KeyAccessLog) recordGap(committed nodes.KeyAccessLogHead, reason error) error {
	gap := Gap{After: log.lastSeq, Until: max(log.lastSeq, committed.Seq), Reason: reason.Error()}
	hash := log.lastHash
	if committed.Seq >= log.lastSeq {
		hash = committed.LastEntryHash
	}
	line, err := appendLine(nil, Line{Gap: &gap, Hash: hash.String()})
	if err != nil {
		return err
	}
	if err := log.appendLines(line, 0, audit.Hash{}); err != nil {
		return err
	}
	log.lastSeq = gap.Until
	log.lastHash = hash
	log.gapErr = reason
	return nil
}

// CheckAgainstCommittedHead opens the files if necessary, and records a gap if the committed head
// is ahead of them or differs from them. A starting node may learn the committed head only after it
// has opened the files.
func (log *KeyAccessLog) CheckAgainstCommittedHead() error {
	log.mu.Lock()
	defer log.mu.Unlock()
	if err := log.ensureOpen(); err != nil || log.writing {
		return err
	}
	if committed, _ := log.committedHead(); committed.Seq > log.lastSeq ||
		committed.Seq == log.lastSeq && committed.LastEntryHash != log.lastHash {
		log.lastErr = log.recordGap(committed, fmt.Errorf(
			"the cluster recorded entry %d with hash %s, but this node's files end at entry %d",
			committed.Seq, committed.LastEntryHash, log.lastSeq))
	}
	return log.lastErr
}

// RotateIfOld is like [EventWriter.RotateIfOld]. It does nothing while a write is in progress.
func (log *KeyAccessLog) RotateIfOld(now time.Time) error {
	log.mu.Lock()
	defer log.mu.Unlock()
	if log.writing {
		return nil
	}
	return log.rotateIfOld(now, log.lastSeq, log.lastHash)
}

// Close closes the current file, unless a write is in progress. The next key read reopens it.
func (log *KeyAccessLog) Close() error {
	log.mu.Lock()
	defer log.mu.Unlock()
	if !log.opened || log.writing {
		return nil
	}
	log.opened = false
	return log.close()
}

// scanFile verifies the complete lines of a file, remembers their key reads, and calls visit for
// each line. It returns the total size of the valid lines.
func (log *KeyAccessLog) scanFile(number int, verifier *Verifier, visit func(*Line)) (size int64, err error) {
	file, err := os.Open(log.path(number))
	if err != nil {
		return 0, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, 2*maxKeyAccessFileSize))
	if err != nil {
		return 0, err
	}
	for {
		end := bytes.IndexByte(text, '\n')
		if end < 0 && len(text) >= maxLineSize {
			return size, fmt.Errorf("after entry %d: %d bytes without a newline", verifier.lastSeq, len(text))
		}
		if end < 0 {
			return size, nil
		}
		l, err := verifier.VerifyLine(text[:end])
		if err != nil {
			return size, err
		}
		if l.KeyRead != nil && len(log.recordedReads) < maxRememberedReads {
			log.recordedReads[keyTokenIDOf(l.KeyRead)] = struct{}{}
		}
		visit(l)
		size += int64(end) + 1
		text = text[end+1:]
	}
}
