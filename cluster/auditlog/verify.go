package auditlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"authd/cluster/state/audit"
)

// A Verifier checks the hash chain of a log, one line at a time. The zero value trusts the first
// line that it sees as the starting point, because older files may have been archived.
type Verifier struct {
	lastSeq  uint64
	lastHash audit.Hash
	started  bool
	// Gaps lists the ranges that the log itself declares to be missing.
	Gaps []Gap
	// NumEntries is the number of entries seen, and First is the sequence number of the first one.
	// HasKeyReads reports whether the entries are key reads instead of events.
	NumEntries  int
	FirstSeq    uint64
	HasKeyReads bool
}

// NewVerifierAfter returns a Verifier that expects the successor of the entry with the given
// sequence number and hash.
func NewVerifierAfter(seq uint64, hash audit.Hash) Verifier {
	return Verifier{lastSeq: seq, lastHash: hash, started: true}
}

// Head returns the sequence number and hash of the last verified entry.
func (v *Verifier) Head() (uint64, audit.Hash) { return v.lastSeq, v.lastHash }

// VerifyLine parses the next line, given without its newline, and verifies it byte for byte.
func (v *Verifier) VerifyLine(line []byte) (*Line, error) {
	if len(line) >= maxLineSize {
		return nil, fmt.Errorf("after entry %d: line of %d bytes is too long", v.lastSeq, len(line))
	}
	var l Line
	if err := json.Unmarshal(line, &l); err != nil {
		return nil, fmt.Errorf("after entry %d: malformed line: %w", v.lastSeq, err)
	}
	read := rawKeyRead(line)
	encoded, err := marshalWithoutHTMLEscape(l)
	if err != nil || read == nil && !bytes.Equal(encoded, line) || !l.hasExactlyOneKind() {
		return nil, fmt.Errorf("after entry %d: line is not in a format that this release of authd writes", v.lastSeq)
	}
	hash, err := audit.ParseHash(l.Hash)
	if err != nil {
		return nil, fmt.Errorf("after entry %d: %w", v.lastSeq, err)
	}
	switch {
	case l.Gap != nil:
		err = v.verifyGap(l.Gap, hash)
	case l.PreviousSeq != 0:
		err = v.verifyHeader(l.PreviousSeq, hash)
	case l.KeyRead != nil:
		v.HasKeyReads = true
		err = v.verifyEntry(l.KeyRead.Seq, hash, func(prev audit.Hash) (audit.Hash, error) {
			return hashKeyRead(prev, read), nil
		})
	default:
		l.Event.Hash = l.Hash
		err = v.VerifyEvent(l.Event)
	}
	return &l, err
}

// rawKeyRead returns the JSON of the key read in line exactly as written, or nil if the line holds
// none. Hashing the raw text keeps a field added by a later release from looking like tampering.
// Events need no such treatment, because new fields go into their data, which is hashed as text.
func rawKeyRead(line []byte) []byte {
	const prefix, hashKey, suffix = `{"key_read":`, `,"hash":"`, `"}`
	rest, ok := bytes.CutPrefix(line, []byte(prefix))
	size := len(rest) - len(hashKey) - 2*len(audit.Hash{}) - len(suffix)
	if !ok || size <= 0 || !bytes.HasPrefix(rest[size:], []byte(hashKey)) || !json.Valid(rest[:size]) {
		return nil
	}
	return rest[:size]
}

// hasExactlyOneKind reports whether l is exactly one of an event, a key read, a gap and a file
// header.
func (l *Line) hasExactlyOneKind() bool {
	n := 0
	for _, present := range []bool{l.Event != nil, l.KeyRead != nil, l.Gap != nil, l.PreviousSeq != 0} {
		if present {
			n++
		}
	}
	return n == 1
}

// VerifyEvent verifies the next event, for events that were not read from a file.
func (v *Verifier) VerifyEvent(e *audit.Event) error {
	hash, err := audit.ParseHash(e.Hash)
	if err != nil {
		return fmt.Errorf("entry %d: %w", e.Seq, err)
	}
	return v.verifyEntry(e.Seq, hash, func(prev audit.Hash) (audit.Hash, error) { return e.ChainHash(prev), nil })
}

func (v *Verifier) verifyEntry(seq uint64, hash audit.Hash, hashAfter func(prev audit.Hash) (audit.Hash, error)) error {
	if seq == 0 || v.started && seq != v.lastSeq+1 {
		return fmt.Errorf("entry %d follows entry %d: entries were added or removed", seq, v.lastSeq)
	}
	// Entry 1 follows the zero hash. Any other first entry cannot be checked, because its
	// predecessor is unknown.
	if v.started || seq == 1 {
		want, err := hashAfter(v.lastHash)
		if err != nil {
			return err
		}
		if want != hash {
			return fmt.Errorf("entry %d has been altered: its hash should be %s", seq, want)
		}
	}
	v.lastSeq = seq
	v.lastHash = hash
	v.started = true
	v.NumEntries++
	if v.NumEntries == 1 {
		v.FirstSeq = seq
	}
	return nil
}

// verifyGap checks that g starts at the last entry, and continues the chain at its end. After a
// backup has been restored, the end may lie before the start.
func (v *Verifier) verifyGap(g *Gap, hash audit.Hash) error {
	if v.started && g.After != v.lastSeq || g.Until > 1<<62 {
		return fmt.Errorf("a gap that starts after entry %d is recorded after entry %d", g.After, v.lastSeq)
	}
	v.Gaps = append(v.Gaps, *g)
	v.lastSeq = g.Until
	v.lastHash = hash
	v.started = true
	return nil
}

// verifyHeader checks the first line of a file against the end of the previous file, to detect a
// missing file.
func (v *Verifier) verifyHeader(seq uint64, hash audit.Hash) error {
	if seq > 1<<62 || v.started && (seq != v.lastSeq || hash != v.lastHash) {
		return fmt.Errorf("this file starts after entry %d, but the previous file ends at entry %d: "+
			"a file between them is missing or was altered", seq, v.lastSeq)
	}
	v.lastSeq = seq
	v.lastHash = hash
	v.started = true
	return nil
}

// CheckNotEmpty returns an error if v has seen neither entries nor gaps.
func (v *Verifier) CheckNotEmpty() error {
	if v.NumEntries == 0 && len(v.Gaps) == 0 {
		return errors.New("the files contain no entries")
	}
	return nil
}
