package auditlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"authd/cluster/state/audit"
)

// Chain checks the lines of files one after the other. The zero value begins with whatever line
// comes first: older files may be archived elsewhere.
type Verifier struct {
	seq     uint64
	hash    audit.Hash
	started bool
	// Gaps are where lines say that entries are missing.
	Gaps []Gap
	// Count is the number of entries seen, First that of the first one, and Reads says that they
	// are key reads.
	Count       int
	First       uint64
	HasKeyReads bool
}

// After is a chain that goes on behind an entry.
func NewVerifierAfter(seq uint64, hash audit.Hash) Verifier {
	return Verifier{seq: seq, hash: hash, started: true}
}

// End is the last entry's number, and the hash that the chain has with it.
func (v *Verifier) Head() (uint64, audit.Hash) { return v.seq, v.hash }

// Line checks one line, to the byte, without its end.
func (v *Verifier) VerifyLine(line []byte) (*Line, error) {
	if len(line) >= maxLineSize {
		return nil, fmt.Errorf("behind entry %d: a line of %d bytes", v.seq, len(line))
	}
	var l Line
	if err := json.Unmarshal(line, &l); err != nil {
		return nil, fmt.Errorf("behind entry %d: not a line that authd wrote: %w", v.seq, err)
	}
	read := rawKeyRead(line)
	encoded, err := marshal(l)
	if err != nil || read == nil && !bytes.Equal(encoded, line) || !l.hasOneKind() {
		return nil, fmt.Errorf("behind entry %d: not a line that authd wrote, as far as this release knows", v.seq)
	}
	hash, err := audit.ParseHash(l.Hash)
	if err != nil {
		return nil, fmt.Errorf("behind entry %d: %w", v.seq, err)
	}
	switch {
	case l.Gap != nil:
		err = v.verifyGap(l.Gap, hash)
	case l.PreviousSeq != 0:
		err = v.verifyHeader(l.PreviousSeq, hash)
	case l.Read != nil:
		v.HasKeyReads = true
		err = v.verifyEntry(l.Read.Seq, hash, func(prev audit.Hash) (audit.Hash, error) { return hashKeyRead(prev, read), nil })
	default:
		l.Event.Hash = l.Hash
		err = v.VerifyEvent(l.Event)
	}
	return &l, err
}

// rawRead is the key read in a line as it stands there, with fields that a later release may have
// added: a new field is no tampering. nil: the line has none. (What is new in an event goes into its
// data, whose text is hashed.)
func rawKeyRead(line []byte) []byte {
	const prefix, hashKey, suffix = `{"read":`, `,"hash":"`, `"}`
	rest, ok := bytes.CutPrefix(line, []byte(prefix))
	size := len(rest) - len(hashKey) - 2*len(audit.Hash{}) - len(suffix)
	if !ok || size <= 0 || !bytes.HasPrefix(rest[size:], []byte(hashKey)) || !json.Valid(rest[:size]) {
		return nil
	}
	return rest[:size]
}

// one says whether a line is one thing.
func (l *Line) hasOneKind() bool {
	n := 0
	for _, present := range []bool{l.Event != nil, l.Read != nil, l.Gap != nil, l.PreviousSeq != 0} {
		if present {
			n++
		}
	}
	return n == 1
}

// Event checks an event that did not come as a line.
func (v *Verifier) VerifyEvent(e *audit.Event) error {
	hash, err := audit.ParseHash(e.Hash)
	if err != nil {
		return fmt.Errorf("entry %d: %w", e.Seq, err)
	}
	return v.verifyEntry(e.Seq, hash, func(prev audit.Hash) (audit.Hash, error) { return e.ChainHash(prev), nil })
}

func (v *Verifier) verifyEntry(seq uint64, hash audit.Hash, hashAfter func(prev audit.Hash) (audit.Hash, error)) error {
	if seq == 0 || v.started && seq != v.seq+1 {
		return fmt.Errorf("entry %d follows entry %d: entries were added or taken away", seq, v.seq)
	}
	// The first entry ever follows nothing; of another the one before is not given.
	if v.started || seq == 1 {
		want, err := hashAfter(v.hash)
		if err != nil {
			return err
		}
		if want != hash {
			return fmt.Errorf("entry %d is not what it was: its hash should be %s", seq, want)
		}
	}
	v.seq, v.hash, v.started = seq, hash, true
	if v.Count++; v.Count == 1 {
		v.First = seq
	}
	return nil
}

// gap goes on behind what is missing. After a restore of a backup that is an earlier place.
func (v *Verifier) verifyGap(g *Gap, hash audit.Hash) error {
	if v.started && g.After != v.seq || g.Until > 1<<62 {
		return fmt.Errorf("a gap after entry %d follows entry %d", g.After, v.seq)
	}
	v.Gaps = append(v.Gaps, *g)
	v.seq, v.hash, v.started = g.Until, hash, true
	return nil
}

// follows checks that no file is missing between two.
func (v *Verifier) verifyHeader(seq uint64, hash audit.Hash) error {
	if seq > 1<<62 || v.started && (seq != v.seq || hash != v.hash) {
		return fmt.Errorf("this file follows entry %d, the one before it ends with entry %d: a file between them is missing, or was altered", seq, v.seq)
	}
	v.seq, v.hash, v.started = seq, hash, true
	return nil
}

// Empty says that there was nothing to check.
func (v *Verifier) CheckNotEmpty() error {
	if v.Count == 0 && len(v.Gaps) == 0 {
		return errors.New("no entries in the files given")
	}
	return nil
}
