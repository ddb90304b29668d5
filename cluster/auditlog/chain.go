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
	seq   uint64
	hash  audit.Hash
	begun bool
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
	return Verifier{seq: seq, hash: hash, begun: true}
}

// End is the last entry's number, and the hash that the chain has with it.
func (c *Verifier) Head() (uint64, audit.Hash) { return c.seq, c.hash }

// Line checks one line, to the byte, without its end.
func (c *Verifier) VerifyLine(line []byte) (*Line, error) {
	if len(line) >= maxLine {
		return nil, fmt.Errorf("behind entry %d: a line of %d bytes", c.seq, len(line))
	}
	var l Line
	if err := json.Unmarshal(line, &l); err != nil {
		return nil, fmt.Errorf("behind entry %d: not a line that authd wrote: %w", c.seq, err)
	}
	read := rawRead(line)
	again, err := marshal(l)
	if err != nil || read == nil && !bytes.Equal(again, line) || !l.one() {
		return nil, fmt.Errorf("behind entry %d: not a line that authd wrote, as far as this release knows", c.seq)
	}
	hash, err := audit.ParseHash(l.Hash)
	if err != nil {
		return nil, fmt.Errorf("behind entry %d: %w", c.seq, err)
	}
	switch {
	case l.Gap != nil:
		err = c.gap(l.Gap, hash)
	case l.PreviousSeq != 0:
		err = c.follows(l.PreviousSeq, hash)
	case l.Read != nil:
		c.HasKeyReads = true
		err = c.entry(l.Read.Seq, hash, func(before audit.Hash) (audit.Hash, error) { return nextRead(before, read), nil })
	default:
		l.Event.Hash = l.Hash
		err = c.VerifyEvent(l.Event)
	}
	return &l, err
}

// rawRead is the key read in a line as it stands there, with fields that a later release may have
// added: a new field is no tampering. nil: the line has none. (What is new in an event goes into its
// data, whose text is hashed.)
func rawRead(line []byte) []byte {
	const begin, hash, end = `{"read":`, `,"hash":"`, `"}`
	rest, ok := bytes.CutPrefix(line, []byte(begin))
	size := len(rest) - len(hash) - 2*len(audit.Hash{}) - len(end)
	if !ok || size <= 0 || !bytes.HasPrefix(rest[size:], []byte(hash)) || !json.Valid(rest[:size]) {
		return nil
	}
	return rest[:size]
}

// one says whether a line is one thing.
func (l *Line) one() bool {
	things := 0
	for _, is := range []bool{l.Event != nil, l.Read != nil, l.Gap != nil, l.PreviousSeq != 0} {
		if is {
			things++
		}
	}
	return things == 1
}

// Event checks an event that did not come as a line.
func (c *Verifier) VerifyEvent(e *audit.Event) error {
	hash, err := audit.ParseHash(e.Hash)
	if err != nil {
		return fmt.Errorf("entry %d: %w", e.Seq, err)
	}
	return c.entry(e.Seq, hash, func(before audit.Hash) (audit.Hash, error) { return e.ChainHash(before), nil })
}

func (c *Verifier) entry(seq uint64, hash audit.Hash, next func(before audit.Hash) (audit.Hash, error)) error {
	if seq == 0 || c.begun && seq != c.seq+1 {
		return fmt.Errorf("entry %d follows entry %d: entries were added or taken away", seq, c.seq)
	}
	// The first entry ever follows nothing; of another the one before is not given.
	if c.begun || seq == 1 {
		want, err := next(c.hash)
		if err != nil {
			return err
		}
		if want != hash {
			return fmt.Errorf("entry %d is not what it was: its hash should be %s", seq, want)
		}
	}
	c.seq, c.hash, c.begun = seq, hash, true
	if c.Count++; c.Count == 1 {
		c.First = seq
	}
	return nil
}

// gap goes on behind what is missing. After a restore of a backup that is an earlier place.
func (c *Verifier) gap(g *Gap, hash audit.Hash) error {
	if c.begun && g.After != c.seq || g.Until > 1<<62 {
		return fmt.Errorf("a gap after entry %d follows entry %d", g.After, c.seq)
	}
	c.Gaps = append(c.Gaps, *g)
	c.seq, c.hash, c.begun = g.Until, hash, true
	return nil
}

// follows checks that no file is missing between two.
func (c *Verifier) follows(seq uint64, hash audit.Hash) error {
	if seq > 1<<62 || c.begun && (seq != c.seq || hash != c.hash) {
		return fmt.Errorf("this file follows entry %d, the one before it ends with entry %d: a file between them is missing, or was altered", seq, c.seq)
	}
	c.seq, c.hash, c.begun = seq, hash, true
	return nil
}

// Empty says that there was nothing to check.
func (c *Verifier) CheckNotEmpty() error {
	if c.Count == 0 && len(c.Gaps) == 0 {
		return errors.New("no entries in the files given")
	}
	return nil
}
