package apply

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/zone/dnsdata"
)

// Fields describes an object for the audit log. It maps the API's names of the object's settings to
// their values as text, and is nil if the object does not exist. It must not contain secrets.
type Fields map[string]string

// maxChangeSize limits the names and values in one change, in bytes.
const maxChangeSize = 16 << 10

// maxSmallChangeSize replaces maxChangeSize for changes that need no admin. It is lower because any
// number of those could fill the audit log, which nodes keep in memory.
const maxSmallChangeSize = 1 << 10

// NewChange returns the audit log's record of the fields that differ between before and after. If a
// value exceeds the size limit, it is omitted and not shortened, because an operator might copy the
// shortened value into a command.
func NewChange(object api.Object, id string, before, after Fields) api.Change {
	room := maxChangeSize
	if object == api.ObjectTenant || object == api.ObjectDomain {
		room = maxSmallChangeSize
	}
	all := Fields{}
	maps.Copy(all, before)
	maps.Copy(all, after)
	size := func(name string) int { return 2*len(name) + len(before[name]) + len(after[name]) }
	// Short fields come first, so that a long value cannot hide another change.
	names := slices.Sorted(maps.Keys(all))
	slices.SortStableFunc(names, func(a, b string) int { return size(a) - size(b) })

	c := api.Change{Object: object, ID: plainText(id)}
	var changed []string
	for _, name := range names {
		isUnsetFlag := all[name] == "false" && (before == nil || after == nil)
		switch {
		case before[name] == after[name], isUnsetFlag:
		case size(name) > room:
			c.OmittedFields++
		default:
			changed = append(changed, name)
			room -= size(name)
		}
	}
	c.Before = before.subset(changed)
	c.After = after.subset(changed)
	return c
}

func (f Fields) subset(names []string) Fields {
	if f == nil {
		return nil
	}
	out := Fields{}
	for _, name := range names {
		out[plainText(name)] = plainText(f[name])
	}
	return out
}

// plainText replaces the characters in s that JSON encoders escape in different ways. Events are
// hashed as JSON, and nodes of all releases must hash the same bytes.
func plainText(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || strings.ContainsRune("\x7f\u2028\u2029\ufffd", r) {
			return '?'
		}
		return r
	}, s)
}

// FormatTime formats Unix seconds, or 0 for no time, as a value of [Fields].
func FormatTime(at int64) string {
	if at == 0 {
		return ""
	}
	return time.Unix(at, 0).UTC().Format(time.RFC3339)
}

// FormatList formats a list as a value of [Fields].
func FormatList[T any](list []T, format func(T) string) string {
	texts := make([]string, len(list))
	for i, v := range list {
		texts[i] = format(v)
	}
	return strings.Join(texts, ", ")
}

// RecordFields returns a field for each RRset in sets that is not in except. Both lists must be
// sorted and valid.
func RecordFields(sets, except []dnsdata.RRset) Fields {
	f := Fields{}
	for _, s := range sets {
		for len(except) > 0 && CompareRRsets(except[0], s) < 0 {
			except = except[1:]
		}
		if len(except) > 0 && EqualRRsets(s, except[0]) {
			except = except[1:]
			continue
		}
		values := FormatList(s.Data, func(data []byte) string { return formatRDATA(s.Type, data) })
		f[s.Owner.Host()+" "+s.Type.String()] = fmt.Sprintf("%s (TTL %d)", values, s.TTL)
	}
	return f
}

// formatRDATA formats the types that mail depends on as in a zone file, and the others in the
// generic form (RFC 3597, section 5). Events are hashed, so they cannot use [dnsdata.RRset.Values],
// whose text may change with a dependency.
func formatRDATA(t dnsdata.Type, data []byte) string {
	switch t {
	case dnsdata.TypeA, dnsdata.TypeAAAA:
		if addr, ok := netip.AddrFromSlice(data); ok {
			return addr.String()
		}
	case dnsdata.TypeCNAME, dnsdata.TypeNS, dnsdata.TypePTR:
		if dnsdata.Name(data).IsCanonical() {
			return dnsdata.Name(data).String()
		}
	case dnsdata.TypeMX:
		if len(data) > 2 && dnsdata.Name(data[2:]).IsCanonical() {
			return fmt.Sprintf("%d %s", binary.BigEndian.Uint16(data), dnsdata.Name(data[2:]))
		}
	case dnsdata.TypeTXT:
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

// SetIfPresent copies an optional field of a patch to dst, unless it is nil.
func SetIfPresent[T any](dst, field *T) {
	if field != nil {
		*dst = *field
	}
}
