package platform

import (
	"net/netip"
	"reflect"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

func tellPlatform(w Writer, kind string, p *Platform) {
	f := apply.NewFacts()
	f.Text("zone", p.Apex.Host())
	f.Text("contact", p.Contact.Host())
	f.Flag("customers", !p.Own)
	w.Tell(kind, "", f)
}

func tellServer(w Writer, kind string, s *NameServer) {
	f := apply.NewFacts()
	f.Text("label", s.Label)
	f.List("addresses", len(s.Addresses), func(i int) { f.Quoted(s.Addresses[i].String()) })
	w.Tell(kind, "", f)
}

func tellSecondary(w Writer, kind string, s *Secondary) {
	f := apply.NewFacts()
	f.Text("name", s.Name)
	f.List("addresses", len(s.Addresses), func(i int) { f.Quoted(s.Addresses[i].String()) })
	f.Flag("listed", s.Listed())
	f.Moment("leaving_at", s.LeavingAt)
	f.Flag("off", s.Off)
	f.Flag("delegated", s.Delegated)
	f.Flag("signs", s.Signs)
	f.List("notify", len(s.Notify), func(i int) { f.Quoted(s.Notify[i].String()) })
	f.List("next", len(s.Next), func(i int) { f.Quoted(s.Next[i].String()) })
	w.Tell(kind, "", f)
}

func tellPool(w Writer, kind string, p *Pool) {
	f := apply.NewFacts()
	f.Text("id", p.ID)
	fieldFacts(f, reflect.ValueOf(p.PoolSpec))
	w.Tell(kind, "", f)
}

// eventTag is the tag with a field's name in events.
const eventTag = "event"

// fieldFacts writes the fields of an object that have a name in events.
func fieldFacts(f *apply.Facts, of reflect.Value) {
	for i := range of.NumField() {
		name, ok := of.Type().Field(i).Tag.Lookup(eventTag)
		if !ok {
			continue
		}
		switch v := of.Field(i).Interface().(type) {
		case string:
			f.Text(name, v)
		case zone.Name:
			f.Text(name, v.Host())
		case bool:
			f.Flag(name, v)
		case []string:
			f.Texts(name, v)
		case []netip.Addr:
			f.List(name, len(v), func(i int) { f.Quoted(v[i].String()) })
		case []zone.MX:
			f.List(name, len(v), func(i int) { f.Quoted(v[i].Host.Host()) })
		case map[string]string:
			f.Labels(v)
		case keys.Policy:
			policyFacts(f, v)
		default:
			panic("no event can tell a " + of.Field(i).Type().String() + ": add it here")
		}
	}
}

func policyFacts(f *apply.Facts, p keys.Policy) {
	f.List("algorithms", len(p.Algorithms), func(i int) { f.Quoted(p.Algorithms[i].String()) })
	for _, d := range p.Delays() {
		f.Span(d.Name, *d.Value)
	}
}

func either[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
