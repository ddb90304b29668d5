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
	maxEventText     = 200 // bytes of one text
	maxEventList     = 4   // elements of a list
	MaxEventDataSize = 600 // bytes past which a list takes no more elements
)

// Facts writes an event's data: one JSON object. What is empty, false or 0 is left out. What
// is cut short to keep the event small is followed by "truncated": true. encoding/json writes
// some texts otherwise from one release to the next, and all nodes must write the same.
type EventData struct {
	b   []byte
	cut bool
}

// NewFacts gives room for usual data, so that it is made without a copy.
func NewEventData() *EventData { return &EventData{b: make([]byte, 0, 256)} }

// separate begins the object, or goes on behind a field.
func (f *EventData) separate() {
	if len(f.b) == 0 {
		f.b = append(f.b, '{')
	} else if f.b[len(f.b)-1] != '{' {
		f.b = append(f.b, ',')
	}
}

func (f *EventData) name(name string) {
	f.separate()
	f.b = append(append(append(f.b, '"'), name...), `":`...)
}

// Text adds a text, cut at maxEventText bytes.
func (f *EventData) AddString(name, value string) {
	if value != "" {
		f.name(name)
		f.WriteQuoted(value)
	}
}

// Quoted writes a text such that every JSON library that reads it writes the same bytes
// again: valid UTF-8 without control characters.
func (f *EventData) WriteQuoted(s string) {
	if len(s) > maxEventText {
		s, f.cut = s[:maxEventText], true
	}
	s = strings.ToValidUTF8(s, "?")
	f.b = append(f.b, '"')
	for i := range len(s) {
		switch c := s[i]; {
		case c < ' ' || c == 0x7f:
			f.b = append(f.b, '?')
		case c == '"' || c == '\\':
			f.b = append(f.b, '\\', c)
		default:
			f.b = append(f.b, c)
		}
	}
	f.b = append(f.b, '"')
}

// Number adds a number.
func (f *EventData) AddInt(name string, n int64) {
	if n != 0 {
		f.name(name)
		f.b = strconv.AppendInt(f.b, n, 10)
	}
}

// Flag adds a flag that is set.
func (f *EventData) AddBool(name string, is bool) {
	if is {
		f.name(name)
		f.b = append(f.b, "true"...)
	}
}

// Moment adds a time, given in seconds since 1970.
func (f *EventData) AddTime(name string, at int64) {
	if at != 0 {
		f.name(name)
		f.b = append(time.Unix(at, 0).UTC().AppendFormat(append(f.b, '"'), time.RFC3339), '"')
	}
}

// Span adds a duration, in seconds.
func (f *EventData) AddDuration(name string, d time.Duration) { f.AddInt(name, int64(d/time.Second)) }

// List writes the first elements of a list of n.
func (f *EventData) AddList(name string, n int, element func(i int)) {
	if n == 0 {
		return
	}
	f.name(name)
	f.b = append(f.b, '[')
	for i := range n {
		if i == maxEventList || len(f.b) > MaxEventDataSize {
			f.cut = true
			break
		}
		if i > 0 {
			f.b = append(f.b, ',')
		}
		element(i)
	}
	f.b = append(f.b, ']')
}

// Texts adds the first elements of a list.
func (f *EventData) AddStrings(name string, list []string) {
	f.AddList(name, len(list), func(i int) { f.WriteQuoted(list[i]) })
}

// Object writes an element of a list: an object with the fields that write gives it.
func (f *EventData) WriteObject(write func()) {
	f.b = append(f.b, '{')
	write()
	f.b = append(f.b, '}')
}

// Labels writes the first ones in order of their names.
func (f *EventData) AddLabels(labels map[string]string) {
	if len(labels) == 0 {
		return
	}
	f.name("labels")
	f.b = append(f.b, '{')
	for i, name := range slices.Sorted(maps.Keys(labels)) {
		if i == maxEventList || len(f.b) > MaxEventDataSize {
			f.cut = true
			break
		}
		if i > 0 {
			f.b = append(f.b, ',')
		}
		f.WriteQuoted(name)
		f.b = append(f.b, ':')
		f.WriteQuoted(labels[name])
	}
	f.b = append(f.b, '}')
}

// JSON ends the object.
func (f *EventData) JSON() []byte {
	f.AddBool("truncated", f.cut)
	if len(f.b) == 0 {
		return append(f.b, "{}"...)
	}
	return append(f.b, '}')
}
