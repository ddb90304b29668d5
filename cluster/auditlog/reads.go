package auditlog

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
)

const (
	// ReadsName names the directory of key reads in the data directory, and its files.
	KeyAccessLogName = "reads"
	// readsFile is the size at which a file is closed and the next one begun, some
	// 100,000 entries. Retention says when files are removed.
	maxKeyAccessFileSize = 32 << 20
	// maxReleased bounds what a node remembers as released, at some 40 bytes each.
	// Past it the journal begins to have entries again for keys that it had.
	maxRememberedReads = 2_000_000
)

// ErrJournal: the key must not leave, because that cannot be written down.
var ErrKeyAccessLog = errors.New("the journal of key reads cannot be written")

// Reads writes down which key was first released to whom, before it leaves.
// Whoever takes a node's disk or a token can read keys, and this is how one finds
// out afterwards which; so a first release waits for the disk, and where the disk
// does not take it there is none. What was released before goes on: nothing new
// would be learnt, and mail would be sent without signatures.
//
// The journal is the node's own, so that mail servers get keys without a quorum. How far it
// goes is written to the log once a minute, so that nobody can cut off its end unseen.
type KeyAccessLog struct {
	// files is the writer's alone, or of who holds mu while nobody writes.
	fileSeries
	node string
	now  func() time.Time
	// committed is where the cluster says that the journal ended, and from when on.
	committed func() (nodes.KeyAccessHead, bool)
	appended  chan struct{} // has a value once there are entries that nobody was told of

	mu           sync.Mutex // guards all below
	recorded     map[readID]struct{}
	repeats      uint64
	nextBatch    *readBatch // waits to be written; nil: none
	currentBatch *readBatch // is being written; nil: none
	writing      bool
	lastErr      error // of the last write or opening; nil: none
	gapErr       error // entries are missing from the files; stays until the next start

	opened bool
	seq    uint64 // of the last entry
	hash   audit.Hash
}

// readID stands for a key and the access token it was released to: half of a SHA-256,
// since whoever holds a token chooses nothing that goes into it.
type readID [16]byte

func readIDOf(r *KeyRead) (id readID) {
	text := strconv.AppendQuote(make([]byte, 0, 100), r.Token) // each request of a mail server comes by here
	text = strconv.AppendQuote(text, r.DomainID)
	sum := sha256.Sum256(strconv.AppendUint(text, uint64(r.Key), 10))
	copy(id[:], sum[:])
	return id
}

// readBatch are first releases that are written and synced together.
type readBatch struct {
	reads []*KeyRead
	ids   map[readID]struct{}
	done  chan struct{} // closed once err stands
	err   error
}

// NewReads makes the journal of a node. committed says where the cluster knows that the journal
// ended, and false where the cluster knows nothing.
func NewKeyAccessLog(dataDir, node string, now func() time.Time, committed func() (nodes.KeyAccessHead, bool)) *KeyAccessLog {
	return &KeyAccessLog{
		fileSeries: newFileSeries(dataDir, KeyAccessLogName, maxKeyAccessFileSize), node: node, now: now,
		committed: committed, recorded: make(map[readID]struct{}), appended: make(chan struct{}, 1),
	}
}

// Grew has a value once there are entries that nobody was told of.
func (log *KeyAccessLog) Appended() <-chan struct{} { return log.appended }

// Release notes that a private key is about to leave this node. It waits until a first release
// is on the disk; others are counted. Where it fails the key must not leave: ErrJournal.
func (log *KeyAccessLog) RecordKeyRead(r KeyRead) error {
	r.Node, r.At = log.node, log.now().UTC().Truncate(time.Second)
	id := readIDOf(&r)
	log.mu.Lock()
	if err := log.ensureOpen(); err != nil {
		log.mu.Unlock()
		return fmt.Errorf("%w: %w", ErrKeyAccessLog, err)
	}
	if _, ok := log.recorded[id]; ok {
		log.repeats++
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
		return fmt.Errorf("%w: %w", ErrKeyAccessLog, b.err)
	}
	return nil
}

// join puts a first release into the batch that is to be written with it.
func (log *KeyAccessLog) addToBatch(r *KeyRead, id readID) *readBatch {
	for _, b := range []*readBatch{log.currentBatch, log.nextBatch} {
		if b == nil {
			continue
		}
		if _, ok := b.ids[id]; ok {
			log.repeats++
			return b
		}
	}
	if log.nextBatch == nil {
		log.nextBatch = &readBatch{ids: make(map[readID]struct{}), done: make(chan struct{})}
	}
	log.nextBatch.ids[id] = struct{}{}
	log.nextBatch.reads = append(log.nextBatch.reads, r)
	return log.nextBatch
}

// ready opens the files. What was released before is in them, so that without
// them nothing is known to be a repeat.
func (log *KeyAccessLog) ensureOpen() error {
	if log.opened {
		return nil
	}
	log.lastErr = log.openFiles()
	log.opened = log.lastErr == nil
	return log.lastErr
}

// write writes batches until none waits. It holds mu but while the disk works.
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
			if len(log.recorded)+len(b.ids) > maxRememberedReads {
				clear(log.recorded)
			}
			for id := range b.ids {
				log.recorded[id] = struct{}{}
			}
		}
		close(b.done)
	}
	log.writing = false
}

// add writes entries. Of seq and hash the writer is the only user but for Head.
func (log *KeyAccessLog) writeEntries(reads []*KeyRead) error {
	var lines []byte
	seq, hash := log.seq, log.hash
	for _, r := range reads {
		seq++
		r.Seq = seq
		next, err := r.HashAfter(hash)
		if err != nil {
			return err
		}
		hash = next
		if lines, err = appendLine(lines, Line{Read: r, Hash: hash.String()}); err != nil {
			return err
		}
	}
	var header []byte
	if log.seq > 0 {
		var err error
		if header, err = appendLine(nil, Line{PreviousSeq: log.seq, Hash: log.hash.String()}); err != nil {
			return err
		}
	}
	if err := log.appendLines(lines, header); err != nil {
		return err
	}
	log.mu.Lock()
	log.seq, log.hash = seq, hash
	log.mu.Unlock()
	select {
	case log.appended <- struct{}{}:
	default:
	}
	return nil
}

// Head is where the journal ends, and how often what it has was read again.
func (log *KeyAccessLog) Head() (seq uint64, hash audit.Hash, repeats uint64) {
	log.mu.Lock()
	defer log.mu.Unlock()
	return log.seq, log.hash, log.repeats
}

// Problems says why first releases are refused, and what is missing.
func (log *KeyAccessLog) Problems() (list []string) {
	log.mu.Lock()
	defer log.mu.Unlock()
	if log.lastErr != nil {
		list = append(list, "journal of key reads: "+log.lastErr.Error()+"; keys that a signer has not read here before are refused")
	}
	if log.gapErr != nil {
		list = append(list, "journal of key reads: "+log.gapErr.Error())
	}
	return list
}
