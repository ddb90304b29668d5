package auditlog

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"strconv"
	"time"

	"authd/cluster/state/audit"
)

// maxLineSize is an exclusive upper bound on the length of a line, in bytes.
const maxLineSize = 64 << 10

// A Line is one JSON line of a log file. It holds exactly one of an audit event, a key read, a gap,
// or a file header (PreviousSeq).
type Line struct {
	*audit.Event
	KeyRead *KeyRead `json:"key_read,omitempty"`
	Gap     *Gap     `json:"gap,omitempty"`
	// PreviousSeq is the sequence number of the last entry in the preceding files. It appears in
	// the first line of a file, so that the file can be verified without them.
	PreviousSeq uint64 `json:"previous_seq,omitempty"`
	// Hash is the chain's hash after this line. For an entry, it is the SHA-256 of the previous
	// hash and the entry. For a gap or a header, it is the hash of the entry that precedes the next
	// one.
	Hash string `json:"hash"`
}

// A Gap declares that the entries in the range (After, Until] are missing from the files or have
// been altered.
type Gap struct {
	After  uint64 `json:"after"`
	Until  uint64 `json:"until"`
	Reason string `json:"reason"`
}

// A KeyRead records the first time that a node delivered a private key to an access token.
type KeyRead struct {
	Seq           uint64    `json:"seq"`
	At            time.Time `json:"time"`
	Node          string    `json:"node"`
	TokenID       string    `json:"token_id"` // ID of the access token
	ClientAddress string    `json:"client_address"`
	DomainID      string    `json:"domain_id"` // ID of the domain
	Domain        string    `json:"domain"`
	Selector      string    `json:"selector"`
	Fingerprint   string    `json:"fingerprint"`
}

// hashAfter returns the hash of r when it follows an entry with hash prev. That is the SHA-256 of
// prev and the JSON of r as it appears in its line.
func (r *KeyRead) hashAfter(prev audit.Hash) (audit.Hash, error) {
	text, err := marshalWithoutHTMLEscape(r)
	if err != nil {
		return prev, err
	}
	return hashKeyRead(prev, text), nil
}

func hashKeyRead(prev audit.Hash, text []byte) audit.Hash {
	return sha256.Sum256(append(prev[:], text...))
}

// marshalWithoutHTMLEscape is like json.Marshal, but does not escape <, > and &, because an event's
// data is hashed as text.
func marshalWithoutHTMLEscape(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// appendLine appends the JSON encoding of l and a newline to b.
func appendLine(b []byte, l Line) ([]byte, error) {
	text, err := marshalWithoutHTMLEscape(l)
	return append(append(b, text...), '\n'), err
}

// appendEvent appends the same encoding of e as package json. It is written by hand for
// speed, because every node encodes an event for every change.
func appendEvent(b []byte, e *audit.Event) ([]byte, error) {
	b = strconv.AppendUint(append(b, `{"seq":`...), e.Seq, 10)
	b = strconv.AppendUint(append(b, `,"raft_index":`...), e.RaftIndex, 10)
	b = e.Time.AppendFormat(append(b, `,"time":"`...), time.RFC3339Nano)
	b = append(b, '"')
	for _, f := range [...]struct {
		name, text string
		always     bool
	}{
		{`,"type":`, e.Type, true},
		{`,"domain":`, e.Domain, false},
		{`,"domain_id":`, e.DomainID, false},
		{`,"tenant":`, e.Tenant, false},
		{`,"actor":`, e.Actor, true},
		{`,"client_address":`, e.ClientAddress, false},
		{`,"reason":`, e.Reason, false},
	} {
		if f.text == "" && !f.always {
			continue
		}
		b = append(b, f.name...)
		if needsNoEscaping(f.text) {
			b = append(append(append(b, '"'), f.text...), '"')
			continue
		}
		quoted, err := marshalWithoutHTMLEscape(f.text)
		if err != nil {
			return nil, err
		}
		b = append(b, quoted...)
	}
	b = append(append(b, `,"data":`...), e.Data...)
	return append(append(append(b, `,"hash":"`...), e.Hash...), `"}`...), nil
}

// needsNoEscaping reports whether text is printable ASCII that can appear in a JSON string
// unchanged.
func needsNoEscaping(text string) bool {
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c < ' ' || c > '~' || c == '"' || c == '\\':
			return false
		}
	}
	return true
}
