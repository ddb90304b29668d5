package auditlog

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"strconv"
	"time"

	"authd/cluster/state/audit"
)

// maxLine is longer than any line, in bytes.
const maxLineSize = 64 << 10

// Line is one line of a file, as JSON. It is one of four things: an event of the audit, a key
// read, a gap, or what a file follows.
type Line struct {
	*audit.Event
	Read *KeyRead `json:"read,omitempty"`
	Gap  *Gap     `json:"gap,omitempty"`
	// Follows is the number of the last entry of the files before. It begins a file, so that the
	// file can be checked without them.
	PreviousSeq uint64 `json:"follows,omitempty"`
	// Hash is the chain's: of an entry SHA-256 of the hash before it and the entry (Next), of
	// the others that of the last entry before the next one.
	Hash string `json:"hash"`
}

// Gap says that the entries between (After, Until] are not in the files, or are not what they
// were.
type Gap struct {
	After  uint64 `json:"after"`
	Until  uint64 `json:"until"`
	Reason string `json:"why"`
}

// KeyRead is the first release of a private key to an access token on a node.
type KeyRead struct {
	Seq      uint64    `json:"seq"`
	At       time.Time `json:"at"`
	Node     string    `json:"node"`
	Token    string    `json:"token"`     // id of the access token
	Source   string    `json:"source"`    // client address
	DomainID string    `json:"domain_id"` // ID of the domain
	Domain   string    `json:"domain"`
	Selector string    `json:"selector"`
	Key      uint32    `json:"key"`
}

// Next is the hash of a key read that follows an entry with the hash before: SHA-256 of that
// hash and the JSON of the read as it stands in its line.
func (r *KeyRead) HashAfter(prev audit.Hash) (audit.Hash, error) {
	text, err := marshal(r)
	if err != nil {
		return prev, err
	}
	return hashKeyRead(prev, text), nil
}

func hashKeyRead(prev audit.Hash, text []byte) audit.Hash {
	return sha256.Sum256(append(prev[:], text...))
}

// marshal is json.Marshal that leaves <, > and & as they are: what is hashed of an event's
// data is its text.
func marshal(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// appendLine appends a line with its end.
func appendLine(b []byte, l Line) ([]byte, error) {
	text, err := marshal(l)
	return append(append(b, text...), '\n'), err
}

// appendEvent appends an event as encoding/json has it. Each node writes one for
// every change, so what is plain text is put together here.
func appendEvent(b []byte, e *audit.Event) ([]byte, error) {
	b = strconv.AppendUint(append(b, `{"seq":`...), e.Seq, 10)
	b = strconv.AppendUint(append(b, `,"index":`...), e.Index, 10)
	b = e.Time.AppendFormat(append(b, `,"time":"`...), time.RFC3339Nano)
	b = append(b, '"')
	for _, f := range [...]struct {
		name, text string
		always     bool
	}{
		{`,"type":`, e.Type, true}, {`,"domain":`, e.Domain, false}, {`,"domain_id":`, e.DomainID, false},
		{`,"tenant":`, e.Tenant, false}, {`,"actor":`, e.Actor, true}, {`,"source":`, e.Source, false}, {`,"reason":`, e.Reason, false},
	} {
		if f.text == "" && !f.always {
			continue
		}
		b = append(b, f.name...)
		if needsNoEscaping(f.text) {
			b = append(append(append(b, '"'), f.text...), '"')
			continue
		}
		quoted, err := marshal(f.text)
		if err != nil {
			return nil, err
		}
		b = append(b, quoted...)
	}
	b = append(append(b, `,"data":`...), e.Data...)
	return append(append(append(b, `,"hash":"`...), e.Hash...), `"}`...), nil
}

// plainJSON says whether encoding/json writes a text as it is.
func needsNoEscaping(text string) bool {
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c < ' ' || c > '~' || c == '"' || c == '\\':
			return false
		}
	}
	return true
}
