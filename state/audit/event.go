package audit

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"time"
)

// An Event is an entry of the audit log: the result of a change, and who made it, when and why. It
// never contains secrets. The fields are documented at api.Event.
//
// Fields must never be added, because older programs verify the hash. New information belongs in
// Data.
type Event struct {
	Seq           uint64          `json:"seq"`
	RaftIndex     uint64          `json:"raft_index"`
	Time          time.Time       `json:"time"`
	Type          string          `json:"type"`
	Domain        string          `json:"domain,omitempty"`
	DomainID      string          `json:"domain_id,omitempty"`
	Tenant        string          `json:"tenant,omitempty"`
	Actor         string          `json:"actor"`
	ClientAddress string          `json:"client_address,omitempty"`
	Reason        string          `json:"reason,omitempty"`
	Data          json.RawMessage `json:"data"`
	Hash          string          `json:"hash"`
}

// A Hash is an element of the audit log's hash chain. It covers one event and all events before it.
type Hash [sha256.Size]byte

// String returns h in lower-case hexadecimal, as in [Event.Hash].
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// appendCanonical appends the encoding that is stored and hashed. It consists of every field except
// Hash, in declaration order, each as a netstring: the length in bytes in decimal, ":", the bytes,
// and ",". Seq and RaftIndex are decimal, Time is in Unix seconds, and Data is the exact JSON text.
func (e *Event) appendCanonical(b []byte) []byte {
	var buf [20]byte
	b = appendNetstring(b, strconv.AppendUint(buf[:0], e.Seq, 10))
	b = appendNetstring(b, strconv.AppendUint(buf[:0], e.RaftIndex, 10))
	b = appendNetstring(b, strconv.AppendInt(buf[:0], e.Time.Unix(), 10))
	for _, field := range [...]string{e.Type, e.Domain, e.DomainID, e.Tenant, e.Actor, e.ClientAddress, e.Reason} {
		b = appendNetstring(b, field)
	}
	return appendNetstring(b, e.Data)
}

func appendNetstring[T string | []byte | json.RawMessage](b []byte, text T) []byte {
	b = append(strconv.AppendInt(b, int64(len(text)), 10), ':')
	return append(append(b, text...), ',')
}

var errMalformedEvent = errors.New("malformed event")

// parseAndVerifyEvent parses an untrusted event and verifies that it is in canonical encoding. It
// also returns the re-encoded event, reusing buf if that is large enough.
func parseAndVerifyEvent(canonical string, buf []byte) (*Event, []byte, error) {
	e, err := parseEvent(canonical)
	if err != nil {
		return nil, buf, err
	}
	buf = e.appendCanonical(buf[:0])
	if string(buf) != canonical || !json.Valid(e.Data) {
		return nil, buf, errMalformedEvent
	}
	return e, buf, nil
}

// parseEvent parses the output of appendCanonical.
func parseEvent(canonical string) (*Event, error) {
	var e Event
	var seq, index, at, data string
	rest := canonical
	for _, dst := range [...]*string{
		&seq, &index, &at, &e.Type, &e.Domain, &e.DomainID, &e.Tenant, &e.Actor, &e.ClientAddress, &e.Reason, &data,
	} {
		digits, tail, ok := strings.Cut(rest, ":")
		size, err := strconv.Atoi(digits)
		if !ok || err != nil || size < 0 || size >= len(tail) || tail[size] != ',' {
			return nil, errMalformedEvent
		}
		*dst, rest = tail[:size], tail[size+1:]
	}
	var err error
	var seconds int64
	if e.Seq, err = strconv.ParseUint(seq, 10, 64); err == nil {
		if e.RaftIndex, err = strconv.ParseUint(index, 10, 64); err == nil {
			seconds, err = strconv.ParseInt(at, 10, 64)
		}
	}
	e.Time = time.Unix(seconds, 0).UTC()
	e.Data = json.RawMessage(data)
	if err != nil || rest != "" {
		return nil, errMalformedEvent
	}
	return &e, nil
}

// mustDecodeStored decodes an event as a Log stores it: the hash followed by the canonical
// encoding.
func mustDecodeStored(stored string) *Event {
	e, err := parseEvent(stored[sha256.Size:])
	if err != nil {
		panic("decode in-memory event: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	e.Hash = hex.EncodeToString([]byte(stored[:sha256.Size]))
	return e
}

// These are positions of fields in the canonical encoding of an event.
const (
	typeFieldIndex     = 3
	domainIDFieldIndex = 5
)

func storedDomainID(stored string) string { return storedField(stored, domainIDFieldIndex) }

// storedField returns one field of a stored event without decoding the rest. That keeps it cheap to
// select a few of 100,000 events.
func storedField(stored string, index int) string {
	rest := stored[sha256.Size:]
	for field := index; ; field-- {
		size, at := 0, 0
		for ; rest[at] != ':'; at++ {
			size = 10*size + int(rest[at]-'0')
		}
		at++
		if field == 0 {
			return rest[at : at+size]
		}
		rest = rest[at+size+1:]
	}
}
