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
		err = log.recordGap(committed, fmt.Errorf("the cluster recorded entry %d with hash %s, but this node's files do not contain it and end at entry %d", committed.Seq, committed.LastEntryHash, log.lastSeq))
	}
	if err != nil {
		return errors.Join(err, log.close())
	}
	return nil
}

// scanLastFiles reads the last two files. It returns the number and valid size of the newest,
// whether that file is corrupt, and whether the files are consistent with the committed head. Reads
// in older files are not remembered, so they are logged again if they recur.
func (log *KeyAccessLog) scanLastFiles(existing []numberedFile, committed nodes.KeyAccessLogHead) (last int, size int64, corrupt, matchesCommitted bool) {
	last = 1
	matchesCommitted = committed.Seq == 0
	verifier := Verifier{}
	for i, f := range existing[max(0, len(existing)-2):] {
		var err error
		last = f.number
		size, err = log.scanFile(last, &verifier, func(l *Line) {
			earlier := l.KeyRead != nil && verifier.NumEntries == 1 && i == 0 && committed.Seq < l.KeyRead.Seq
			matchesCommitted = matchesCommitted || earlier || verifier.lastSeq == committed.Seq && verifier.lastHash == committed.LastEntryHash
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
	if err := log.appendLines(line, nil); err != nil {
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
	if committed, _ := log.committedHead(); committed.Seq > log.lastSeq || committed.Seq == log.lastSeq && committed.LastEntryHash != log.lastHash {
		log.lastErr = log.recordGap(committed, fmt.Errorf("the cluster recorded entry %d with hash %s, but this node's files end at entry %d", committed.Seq, committed.LastEntryHash, log.lastSeq))
	}
	return log.lastErr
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
