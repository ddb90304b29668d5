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
	readsFile = 32 << 20
	// maxReleased bounds what a node remembers as released, at some 40 bytes each.
	// Past it the journal begins to have entries again for keys that it had.
	maxReleased = 2_000_000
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
	files
	node string
	now  func() time.Time
	// committed is where the cluster says that the journal ended, and from when on.
	committed func() (nodes.KeyAccessHead, bool)
	grew      chan struct{} // has a value once there are entries that nobody was told of

	mu      sync.Mutex // guards all below
	known   map[readID]struct{}
	repeats uint64
	batch   *readBatch // waits to be written; nil: none
	current *readBatch // is being written; nil: none
	writing bool
	failed  error // of the last write or opening; nil: none
	cut     error // entries are missing from the files; stays until the next start

	opened bool
	seq    uint64 // of the last entry
	hash   audit.Hash
}

// readID stands for a key and the access token it was released to: half of a SHA-256,
// since whoever holds a token chooses nothing that goes into it.
type readID [16]byte

func idOf(r *KeyRead) (id readID) {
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
		files: newFiles(dataDir, KeyAccessLogName, readsFile), node: node, now: now,
		committed: committed, known: make(map[readID]struct{}), grew: make(chan struct{}, 1),
	}
}

// Grew has a value once there are entries that nobody was told of.
func (j *KeyAccessLog) Appended() <-chan struct{} { return j.grew }

// Release notes that a private key is about to leave this node. It waits until a first release
// is on the disk; others are counted. Where it fails the key must not leave: ErrJournal.
func (j *KeyAccessLog) RecordKeyRead(r KeyRead) error {
	r.Node, r.At = j.node, j.now().UTC().Truncate(time.Second)
	id := idOf(&r)
	j.mu.Lock()
	if err := j.ready(); err != nil {
		j.mu.Unlock()
		return fmt.Errorf("%w: %w", ErrKeyAccessLog, err)
	}
	if _, ok := j.known[id]; ok {
		j.repeats++
		j.mu.Unlock()
		return nil
	}
	b := j.join(&r, id)
	if !j.writing {
		j.writing = true
		go j.write()
	}
	j.mu.Unlock()
	<-b.done
	if b.err != nil {
		return fmt.Errorf("%w: %w", ErrKeyAccessLog, b.err)
	}
	return nil
}

// join puts a first release into the batch that is to be written with it.
func (j *KeyAccessLog) join(r *KeyRead, id readID) *readBatch {
	for _, b := range []*readBatch{j.current, j.batch} {
		if b == nil {
			continue
		}
		if _, ok := b.ids[id]; ok {
			j.repeats++
			return b
		}
	}
	if j.batch == nil {
		j.batch = &readBatch{ids: make(map[readID]struct{}), done: make(chan struct{})}
	}
	j.batch.ids[id] = struct{}{}
	j.batch.reads = append(j.batch.reads, r)
	return j.batch
}

// ready opens the files. What was released before is in them, so that without
// them nothing is known to be a repeat.
func (j *KeyAccessLog) ready() error {
	if j.opened {
		return nil
	}
	j.failed = j.find()
	j.opened = j.failed == nil
	return j.failed
}

// write writes batches until none waits. It holds mu but while the disk works.
func (j *KeyAccessLog) write() {
	j.mu.Lock()
	defer j.mu.Unlock()
	for j.batch != nil {
		b := j.batch
		j.batch, j.current = nil, b
		j.mu.Unlock()
		b.err = j.add(b.reads)
		j.mu.Lock()
		j.current, j.failed = nil, b.err
		if b.err == nil {
			if len(j.known)+len(b.ids) > maxReleased {
				clear(j.known)
			}
			for id := range b.ids {
				j.known[id] = struct{}{}
			}
		}
		close(b.done)
	}
	j.writing = false
}

// add writes entries. Of seq and hash the writer is the only user but for Head.
func (j *KeyAccessLog) add(reads []*KeyRead) error {
	var lines []byte
	seq, hash := j.seq, j.hash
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
	var first []byte
	if j.seq > 0 {
		var err error
		if first, err = appendLine(nil, Line{PreviousSeq: j.seq, Hash: j.hash.String()}); err != nil {
			return err
		}
	}
	if err := j.put(lines, first); err != nil {
		return err
	}
	j.mu.Lock()
	j.seq, j.hash = seq, hash
	j.mu.Unlock()
	select {
	case j.grew <- struct{}{}:
	default:
	}
	return nil
}

// Head is where the journal ends, and how often what it has was read again.
func (j *KeyAccessLog) Head() (seq uint64, hash audit.Hash, repeats uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.seq, j.hash, j.repeats
}

// Problems says why first releases are refused, and what is missing.
func (j *KeyAccessLog) Problems() (list []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.failed != nil {
		list = append(list, "journal of key reads: "+j.failed.Error()+"; keys that a signer has not read here before are refused")
	}
	if j.cut != nil {
		list = append(list, "journal of key reads: "+j.cut.Error())
	}
	return list
}
