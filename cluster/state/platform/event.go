package platform

import (
	"net/netip"
	"reflect"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

func tellPlatform(w Writer, kind string, p *Zone) {
	f := apply.NewEventData()
	f.AddString("zone", p.Apex.Host())
	f.AddString("contact", p.Contact.Host())
	f.AddBool("customers", !p.Internal)
	w.Emit(kind, "", f)
}

func tellServer(w Writer, kind string, s *NameServer) {
	f := apply.NewEventData()
	f.AddString("label", s.Label)
	f.AddList("addresses", len(s.Addresses), func(i int) { f.WriteQuoted(s.Addresses[i].String()) })
	w.Emit(kind, "", f)
}

func tellSecondary(w Writer, kind string, s *Secondary) {
	f := apply.NewEventData()
	f.AddString("name", s.Name)
	f.AddList("addresses", len(s.Addresses), func(i int) { f.WriteQuoted(s.Addresses[i].String()) })
	f.AddBool("listed", s.IsListed())
	f.AddTime("leaving_at", s.DeletingSince)
	f.AddBool("off", s.MarkedDown)
	f.AddBool("delegated", s.ServesDelegated)
	f.AddBool("signs", s.SignsZones)
	f.AddList("notify", len(s.Notify), func(i int) { f.WriteQuoted(s.Notify[i].String()) })
	f.AddList("next", len(s.NextAddresses), func(i int) { f.WriteQuoted(s.NextAddresses[i].String()) })
	w.Emit(kind, "", f)
}

func tellPool(w Writer, kind string, p *Pool) {
	f := apply.NewEventData()
	f.AddString("id", p.ID)
	fieldFacts(f, reflect.ValueOf(p.PoolSpec))
	w.Emit(kind, "", f)
}

// eventTag is the tag with a field's name in events.
const eventTag = "event"

// fieldFacts writes the fields of an object that have a name in events.
func fieldFacts(f *apply.EventData, of reflect.Value) {
	for i := range of.NumField() {
		name, ok := of.Type().Field(i).Tag.Lookup(eventTag)
		if !ok {
			continue
		}
		switch v := of.Field(i).Interface().(type) {
		case string:
			f.AddString(name, v)
		case zone.Name:
			f.AddString(name, v.Host())
		case bool:
			f.AddBool(name, v)
		case []string:
			f.AddStrings(name, v)
		case []netip.Addr:
			f.AddList(name, len(v), func(i int) { f.WriteQuoted(v[i].String()) })
		case []zone.MX:
			f.AddList(name, len(v), func(i int) { f.WriteQuoted(v[i].Host.Host()) })
		case map[string]string:
			f.AddLabels(v)
		case keys.Policy:
			policyFacts(f, v)
		default:
			panic("no event can tell a " + of.Field(i).Type().String() + ": add it here")
		}
	}
}

func policyFacts(f *apply.EventData, p keys.Policy) {
	f.AddList("algorithms", len(p.Algorithms), func(i int) { f.WriteQuoted(p.Algorithms[i].String()) })
	for _, d := range p.Durations() {
		f.AddDuration(d.Name, *d.Value)
	}
}

func either[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
