package apply

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Bounds of an event's data: the machine remembers many events.
const (
	maxEventStringLen = 200 // bytes of one text
	maxEventListLen   = 4   // elements of a list
	MaxEventDataSize  = 600 // bytes past which a list takes no more elements
)

// Facts writes an event's data: one JSON object. What is empty, false or 0 is left out. What
// is cut short to keep the event small is followed by "truncated": true. encoding/json writes
// some texts otherwise from one release to the next, and all nodes must write the same.
type EventData struct {
	buf       []byte
	truncated bool
}

// NewFacts gives room for usual data, so that it is made without a copy.
func NewEventData() *EventData { return &EventData{buf: make([]byte, 0, 256)} }

// separate begins the object, or goes on behind a field.
func (e *EventData) writeSeparator() {
	if len(e.buf) == 0 {
		e.buf = append(e.buf, '{')
	} else if e.buf[len(e.buf)-1] != '{' {
		e.buf = append(e.buf, ',')
	}
}

func (e *EventData) writeKey(writeKey string) {
	e.writeSeparator()
	e.buf = append(append(append(e.buf, '"'), writeKey...), `":`...)
}

// Text adds a text, cut at maxEventText bytes.
func (e *EventData) AddString(name, value string) {
	if value != "" {
		e.writeKey(name)
		e.WriteQuoted(value)
	}
}

// Quoted writes a text such that every JSON library that reads it writes the same bytes
// again: valid UTF-8 without control characters.
func (e *EventData) WriteQuoted(s string) {
	if len(s) > maxEventStringLen {
		s, e.truncated = s[:maxEventStringLen], true
	}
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

// Number adds a number.
func (e *EventData) AddInt(name string, n int64) {
	if n != 0 {
		e.writeKey(name)
		e.buf = strconv.AppendInt(e.buf, n, 10)
	}
}

// Flag adds a flag that is set.
func (e *EventData) AddBool(name string, value bool) {
	if value {
		e.writeKey(name)
		e.buf = append(e.buf, "true"...)
	}
}

// Moment adds a time, given in seconds since 1970.
func (e *EventData) AddTime(name string, at int64) {
	if at != 0 {
		e.writeKey(name)
		e.buf = append(time.Unix(at, 0).UTC().AppendFormat(append(e.buf, '"'), time.RFC3339), '"')
	}
}

// Span adds a duration, in seconds.
func (e *EventData) AddDuration(name string, d time.Duration) { e.AddInt(name, int64(d/time.Second)) }

// List writes the first elements of a list of n.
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

// Texts adds the first elements of a list.
func (e *EventData) AddStrings(name string, list []string) {
	e.AddList(name, len(list), func(i int) { e.WriteQuoted(list[i]) })
}

// Object writes an element of a list: an object with the fields that write gives it.
func (e *EventData) WriteObject(writeFields func()) {
	e.buf = append(e.buf, '{')
	writeFields()
	e.buf = append(e.buf, '}')
}

// Labels writes the first ones in order of their names.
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

// JSON ends the object.
func (e *EventData) JSON() []byte {
	e.AddBool("truncated", e.truncated)
	if len(e.buf) == 0 {
		return append(e.buf, "{}"...)
	}
	return append(e.buf, '}')
}
