package platform

import (
	"cmp"
	"net/netip"
	"reflect"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// In the following functions, old is nil for an added object, and next is nil for a deleted one.

func emitZoneEvent(w Writer, eventType string, old, next *Zone) {
	p := cmp.Or(next, old)
	data := apply.NewEventData()
	data.AddString("zone", p.Apex.Host())
	data.AddString("contact", p.SOAContact.Host())
	data.AddBool("used_for_new_domains", !p.Internal)
	data.AddChange(old.fields(), next.fields())
	w.Emit(eventType, "", data)
}

func emitNameServerEvent(w Writer, eventType string, old, next *NameServer) {
	s := cmp.Or(next, old)
	data := apply.NewEventData()
	data.AddString("name", s.Label)
	data.AddList("addresses", len(s.Addresses), func(i int) { data.WriteQuoted(s.Addresses[i].String()) })
	data.AddChange(old.fields(), next.fields())
	w.Emit(eventType, "", data)
}

func emitSecondaryEvent(w Writer, eventType string, old, next *Secondary) {
	s := cmp.Or(next, old)
	data := apply.NewEventData()
	data.AddString("name", s.Name)
	data.AddList("addresses", len(s.Addresses), func(i int) { data.WriteQuoted(s.Addresses[i].String()) })
	data.AddBool("in_ns_records", s.IsListedInNS())
	data.AddTime("removed_from_ns_at", s.DeletingSince)
	data.AddBool("marked_down", s.MarkedDown)
	data.AddBool("serves_delegated_zones", s.ServesDelegatedZones)
	data.AddBool("signs_zones", s.SignsZones)
	data.AddList("notify_addresses", len(s.NotifyOverrides), func(i int) { data.WriteQuoted(s.NotifyOverrides[i].String()) })
	data.AddList("pending_addresses", len(s.PendingAddresses), func(i int) { data.WriteQuoted(s.PendingAddresses[i].String()) })
	data.AddChange(old.fields(), next.fields())
	w.Emit(eventType, "", data)
}

func emitPoolEvent(w Writer, eventType string, old, next *Pool) {
	p := cmp.Or(next, old)
	data := apply.NewEventData()
	data.AddString("id", p.ID)
	addEventTaggedFields(data, reflect.ValueOf(p.PoolSpec))
	data.AddString("fallback_address", p.Fallback.String())
	data.AddChange(old.fields(), next.fields())
	w.Emit(eventType, "", data)
}

// eventTag is the struct tag that holds a field's name in event data.
const eventTag = "event"

// addEventTaggedFields adds each field of the struct obj that has an eventTag to data.
func addEventTaggedFields(data *apply.EventData, obj reflect.Value) {
	for i := range obj.NumField() {
		name, ok := obj.Type().Field(i).Tag.Lookup(eventTag)
		if !ok {
			continue
		}
		switch v := obj.Field(i).Interface().(type) {
		case string:
			data.AddString(name, v)
		case zone.Name:
			data.AddString(name, v.Host())
		case bool:
			data.AddBool(name, v)
		case []string:
			data.AddStrings(name, v)
		case []netip.Addr:
			data.AddList(name, len(v), func(i int) { data.WriteQuoted(v[i].String()) })
		case []zone.MX:
			data.AddList(name, len(v), func(i int) { data.WriteQuoted(v[i].Host.Host()) })
		case map[string]string:
			data.AddLabels(v)
		case keys.Policy:
			addPolicyToEvent(data, v)
		default:
			panic("unsupported event field type " + obj.Field(i).Type().String() + ": add a case for it here")
		}
	}
}

func addPolicyToEvent(data *apply.EventData, p keys.Policy) {
	data.AddList("algorithms", len(p.Algorithms), func(i int) { data.WriteQuoted(p.Algorithms[i].String()) })
	data.AddInt("rotation_days", int64(p.Days()))
}

func ifElse[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
