package apply

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"authd/zone"
)

// Fields describes an object for the audit log. It maps the API's names of the object's settings to
// their values as text, and is nil if the object does not exist. It must not contain secrets.
type Fields map[string]string

// maxChangeSize limits the names and values in one change, in bytes.
const maxChangeSize = 16 << 10

// maxSmallChangeSize replaces maxChangeSize for changes that need no admin. They can fill the audit
// log, which nodes keep in memory.
const maxSmallChangeSize = 1 << 10

// AddChange adds the field "change" with the values that differ, unless there are none. It omits
// values that do not fit instead of shortening them, because operators copy them into commands. Call
// it last, because its size counts toward the limit for later lists.
func (e *EventData) AddChange(before, after Fields) { e.addChange(before, after, maxChangeSize) }

// AddSmallChange is like [EventData.AddChange], with a lower limit for changes that need no admin.
func (e *EventData) AddSmallChange(before, after Fields) {
	e.addChange(before, after, maxSmallChangeSize)
}

func (e *EventData) addChange(before, after Fields, limit int) {
	all := Fields{}
	maps.Copy(all, before)
	maps.Copy(all, after)
	sizeOf := func(name string) int { return 2*len(name) + len(before[name]) + len(after[name]) }
	// Short fields come first, so that long labels cannot hide a change of the pool.
	names := slices.Sorted(maps.Keys(all))
	slices.SortStableFunc(names, func(a, b string) int { return sizeOf(a) - sizeOf(b) })
	var changed []string
	var size, omitted int
	for _, name := range names {
		n := sizeOf(name)
		switch {
		case before[name] == after[name]:
		case size+n > limit:
			omitted++
		default:
			changed = append(changed, name)
			size += n
		}
	}
	if len(changed) == 0 && omitted == 0 {
		return
	}
	slices.Sort(changed)
	addValues := func(key string, values Fields) {
		if values == nil {
			return
		}
		e.writeKey(key)
		e.WriteObject(func() {
			for _, name := range changed {
				e.writeSeparator()
				e.writeString(name)
				e.buf = append(e.buf, ':')
				e.writeString(values[name])
			}
		})
	}
	e.writeKey("change")
	e.WriteObject(func() {
		addValues("before", before)
		addValues("after", after)
		e.AddInt("omitted_fields", int64(omitted))
	})
}

// FormatList formats a list as a value of [Fields].
func FormatList[T any](list []T, format func(T) string) string {
	texts := make([]string, len(list))
	for i, v := range list {
		texts[i] = format(v)
	}
	return strings.Join(texts, ", ")
}

// FormatHost formats a name, which may be unset, as a value of [Fields].
func FormatHost(n zone.Name) string {
	if n == "" {
		return ""
	}
	return n.Host()
}

// RecordFields returns a field for each RRset in sets that is not in except. Both lists must be
// sorted and valid.
func RecordFields(sets, except []zone.RRset) Fields {
	f := Fields{}
	for _, s := range sets {
		if i, ok := slices.BinarySearchFunc(except, s, CompareRRsets); ok && EqualRRsets(s, except[i]) {
			continue
		}
		values := FormatList(s.Data, func(data []byte) string { return formatRDATA(s.Type, data) })
		f[s.Owner.Host()+" "+s.Type.String()] = fmt.Sprintf("%s (TTL %d)", values, s.TTL)
	}
	return f
}

// formatRDATA formats the types that mail depends on as in a zone file, and the others in the
// generic form (RFC 3597, section 5). Events are hashed, so they cannot use [zone.RRset.Values],
// whose text may change with a dependency.
func formatRDATA(t zone.Type, data []byte) string {
	switch t {
	case zone.TypeA, zone.TypeAAAA:
		if addr, ok := netip.AddrFromSlice(data); ok {
			return addr.String()
		}
	case zone.TypeCNAME, zone.TypeNS, zone.TypePTR:
		if IsCanonicalName(zone.Name(data)) {
			return zone.Name(data).String()
		}
	case zone.TypeMX:
		if len(data) > 2 && IsCanonicalName(zone.Name(data[2:])) {
			return fmt.Sprintf("%d %s", binary.BigEndian.Uint16(data), zone.Name(data[2:]))
		}
	case zone.TypeTXT:
		var text []byte
		for rest := data; len(rest) > 0; {
			end := min(1+int(rest[0]), len(rest))
			text = append(text, rest[1:end]...)
			rest = rest[end:]
		}
		if IsPrintableASCII(string(text)) {
			return fmt.Sprintf("%q", text)
		}
	}
	return fmt.Sprintf(`\# %d %x`, len(data), data)
}
