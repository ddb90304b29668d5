package auditlog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
)

// find reads what the last files have and opens them where they end. A line cut short, by a
// kill, was never released. Called with mu held.
func (j *KeyAccessLog) find() (err error) {
	if err := os.MkdirAll(j.dir, 0o700); err != nil {
		return err
	}
	all, err := numbered(j.dir, j.name)
	if err != nil {
		return err
	}
	committed, _ := j.committed()
	j.repeats = max(j.repeats, committed.Repeats)
	j.seq, j.hash = 0, audit.Hash{}
	number, size, damaged, agrees := j.readEnd(all, committed)
	if damaged { // the file stays as it is, as proof
		number, size = number+1, 0
	}
	if err := j.open(number, size); err != nil {
		return err
	}
	if damaged {
		err = j.goOn(committed, j.cut)
	} else if !agrees {
		err = j.goOn(committed, fmt.Errorf("the cluster knows of %d entries, the last with hash %s, and the files of this node do not have it: they end with entry %d", committed.Seq, committed.Head, j.seq))
	}
	if err != nil {
		return errors.Join(err, j.close())
	}
	return nil
}

// readEnd reads the last two files, and says whether the newest is damaged and
// whether the entry that the cluster knows of is among what was read, as it was.
// Of older files nothing is remembered: their keys are noted anew when read.
func (j *KeyAccessLog) readEnd(all []numberedFile, committed nodes.KeyAccessHead) (last int, size int64, damaged, agrees bool) {
	last = 1
	agrees = committed.Seq == 0
	chain := Verifier{}
	for i, f := range all[max(0, len(all)-2):] {
		var err error
		last = f.number
		size, err = j.read(last, &chain, func(l *Line) {
			earlier := l.Read != nil && chain.Count == 1 && i == 0 && committed.Seq < l.Read.Seq
			agrees = agrees || earlier || chain.seq == committed.Seq && chain.hash == committed.Head
		})
		if damaged = err != nil; damaged {
			j.cut = fmt.Errorf("%s: %w", j.path(last), err)
			chain = Verifier{seq: chain.seq, hash: chain.hash}
		}
		j.seq, j.hash = chain.seq, chain.hash
	}
	return last, size, damaged, agrees
}

// goOn notes that entries are missing, and goes on behind all that the cluster knows
// of. Keys are released all the same: that is what the node is for, and nothing can
// undo what happened. Called with mu held.
func (j *KeyAccessLog) goOn(committed nodes.KeyAccessHead, why error) error {
	gap := Gap{After: j.seq, Until: max(j.seq, committed.Seq), Reason: why.Error()}
	hash := j.hash
	if committed.Seq >= j.seq {
		hash = committed.Head
	}
	line, err := appendLine(nil, Line{Gap: &gap, Hash: hash.String()})
	if err != nil {
		return err
	}
	if err := j.put(line, nil); err != nil {
		return err
	}
	j.seq, j.hash, j.cut = gap.Until, hash, why
	return nil
}

// Check opens the files, and notes where the cluster came to know of more than
// they have: a node that starts may learn that only later.
func (j *KeyAccessLog) Check() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.ready(); err != nil || j.writing {
		return err
	}
	if committed, _ := j.committed(); committed.Seq > j.seq || committed.Seq == j.seq && committed.Head != j.hash {
		j.failed = j.goOn(committed, fmt.Errorf("the cluster knows of %d entries, the last with hash %s, and the files of this node end with entry %d", committed.Seq, committed.Head, j.seq))
	}
	return j.failed
}

// Close closes the files, unless they are being written to. The next release opens them again.
func (j *KeyAccessLog) Close() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.opened || j.writing {
		return nil
	}
	j.opened = false
	return j.close()
}

// read follows the whole lines of a file, and gives how many bytes they are.
func (j *KeyAccessLog) read(number int, chain *Verifier, each func(*Line)) (size int64, err error) {
	file, err := os.Open(j.path(number))
	if err != nil {
		return 0, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, 2*readsFile))
	if err != nil {
		return 0, err
	}
	for {
		end := bytes.IndexByte(text, '\n')
		if end < 0 && len(text) >= maxLine {
			return size, fmt.Errorf("behind entry %d: %d bytes without an end of line", chain.seq, len(text))
		}
		if end < 0 {
			return size, nil
		}
		l, err := chain.VerifyLine(text[:end])
		if err != nil {
			return size, err
		}
		if l.Read != nil && len(j.known) < maxReleased {
			j.known[idOf(l.Read)] = struct{}{}
		}
		each(l)
		size += int64(end) + 1
		text = text[end+1:]
	}
}
