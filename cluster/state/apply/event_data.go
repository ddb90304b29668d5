package apply

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// These limits keep events small, because the state retains many of them.
const (
	maxEventStringLen = 200 // in bytes
	maxEventListLen   = 4   // in elements
	MaxEventDataSize  = 600 // size in bytes beyond which lists are truncated
)

// An EventData builds the payload of an event, which is one JSON object. Fields that are empty,
// false or 0 are omitted. If a string or list exceeds its limit, it is shortened and the object
// gets the field "truncated": true.
//
// It does not use encoding/json, whose escaping varies between Go releases, because all nodes must
// produce identical bytes.
type EventData struct {
	buf       []byte
	truncated bool
}

// NewEventData returns an empty EventData with enough capacity for a typical event.
func NewEventData() *EventData { return &EventData{buf: make([]byte, 0, 256)} }

// writeSeparator writes the opening brace or the comma that precedes a field.
func (e *EventData) writeSeparator() {
	if len(e.buf) == 0 {
		e.buf = append(e.buf, '{')
	} else if e.buf[len(e.buf)-1] != '{' {
		e.buf = append(e.buf, ',')
	}
}

func (e *EventData) writeKey(key string) {
	e.writeSeparator()
	e.buf = append(append(append(e.buf, '"'), key...), `":`...)
}

// AddString adds a string field, unless value is empty. Long values are truncated.
func (e *EventData) AddString(name, value string) {
	if value != "" {
		e.writeKey(name)
		e.WriteQuoted(value)
	}
}

// WriteQuoted writes s as a JSON string. It replaces control characters and invalid UTF-8 with "?",
// so that any JSON library re-encodes the result to the same bytes.
func (e *EventData) WriteQuoted(s string) {
	if len(s) > maxEventStringLen {
		s, e.truncated = s[:maxEventStringLen], true
	}
	e.writeString(s)
}

// writeString is like WriteQuoted, but does not truncate s.
func (e *EventData) writeString(s string) {
	s = strings.ToValidUTF8(s, "?")
	e.buf = append(e.buf, '"')
	for i := range len(s) {
		switch c := s[i]; {
		case c < ' ' || c == 0x7f:
			e.buf = append(e.buf, '?')
		case c == '"' || c == '\\':
			e.buf = append(e.buf, '\\', c)
		default:
			e.buf = append(e.buf, c)
		}
	}
	e.buf = append(e.buf, '"')
}

// AddInt adds an integer field, unless n is 0.
func (e *EventData) AddInt(name string, n int64) {
	if n != 0 {
		e.writeKey(name)
		e.buf = strconv.AppendInt(e.buf, n, 10)
	}
}

// AddBool adds a boolean field, unless value is false.
func (e *EventData) AddBool(name string, value bool) {
	if value {
		e.writeKey(name)
		e.buf = append(e.buf, "true"...)
	}
}

// AddTime adds a timestamp field in RFC 3339 format. The argument is in Unix seconds, and 0 omits
// the field.
func (e *EventData) AddTime(name string, at int64) {
	if at != 0 {
		e.writeKey(name)
		e.buf = append(time.Unix(at, 0).UTC().AppendFormat(append(e.buf, '"'), time.RFC3339), '"')
	}
}

// AddList adds an array of n elements, calling writeElem to write each. It truncates long arrays
// and omits empty ones.
func (e *EventData) AddList(name string, n int, writeElem func(i int)) {
	if n == 0 {
		return
	}
	e.writeKey(name)
	e.buf = append(e.buf, '[')
	for i := range n {
		if i == maxEventListLen || len(e.buf) > MaxEventDataSize {
			e.truncated = true
			break
		}
		if i > 0 {
			e.buf = append(e.buf, ',')
		}
		writeElem(i)
	}
	e.buf = append(e.buf, ']')
}

// AddStrings adds an array of strings, which is truncated as by [EventData.AddList].
func (e *EventData) AddStrings(name string, list []string) {
	e.AddList(name, len(list), func(i int) { e.WriteQuoted(list[i]) })
}

// WriteObject writes a JSON object as an array element. It calls writeFields to add the fields.
func (e *EventData) WriteObject(writeFields func()) {
	e.buf = append(e.buf, '{')
	writeFields()
	e.buf = append(e.buf, '}')
}

// AddLabels adds the field "labels", an object that is sorted by key and truncated like an array.
func (e *EventData) AddLabels(labels map[string]string) {
	if len(labels) == 0 {
		return
	}
	e.writeKey("labels")
	e.buf = append(e.buf, '{')
	for i, name := range slices.Sorted(maps.Keys(labels)) {
		if i == maxEventListLen || len(e.buf) > MaxEventDataSize {
			e.truncated = true
			break
		}
		if i > 0 {
			e.buf = append(e.buf, ',')
		}
		e.WriteQuoted(name)
		e.buf = append(e.buf, ':')
		e.WriteQuoted(labels[name])
	}
	e.buf = append(e.buf, '}')
}

// JSON closes the object and returns its encoding. It must be called only once.
func (e *EventData) JSON() []byte {
	e.AddBool("truncated", e.truncated)
	if len(e.buf) == 0 {
		return append(e.buf, "{}"...)
	}
	return append(e.buf, '}')
}
