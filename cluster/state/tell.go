package state

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
)

// These are for the rules of subjects with a package of their own: see apply.Writer.

func (w *writer) Time() int64 { return w.time }

func (w *writer) StorageVersion() uint16 { return w.storageVersion() }

func (w *writer) Reason() string { return plain(w.entry.Reason, apply.MaxReasonLen) }

func (w *writer) LastEventSeq() uint64 {
	last, _ := w.audit.Head()
	return last
}

// Tell adds an event that concerns no domain.
func (w *writer) Emit(kind, tenant string, data *apply.EventData) {
	w.event(&audit.Event{Type: kind, Tenant: tenant, Data: data.JSON()})
}

// And these are for the rules of platform zones and pools: see platform.Writer.

func (w *writer) HasTenant(id string) bool {
	_, ok := w.accounts.Tenant(id)
	return ok
}

func (w *writer) Secrets() *nodes.Nodes { return &w.nodes }

func (w *writer) IsDomainID(label string) bool {
	_, err := ParseID(label)
	return err == nil
}

func (w *writer) OverlappingDomains(apex zone.Name) []string {
	around := w.indexes[byName].in(apex)
	for above := apex.Parent(); around == nil && above != zone.Root; above = above.Parent() {
		around = w.indexes[byName].at(above)
	}
	return texts(around)
}

func (w *writer) DomainsBoundTo(n zone.Name, below bool) []string {
	if below {
		return texts(w.indexes[byBound].in(n))
	}
	return texts(w.indexes[byBound].at(n))
}

func (w *writer) WasBound(n zone.Name) bool { return w.goneBound.Has(hash16(string(n))) }

// PlatformChanged publishes a platform zone, and has keys follow if resolvers find it again, or no more.
func (w *writer) ZoneChanged(was, is *platform.Zone) {
	switch {
	case was == nil:
		w.delta.platform(is.Number)
	case is == nil:
		w.delta.platform(was.Number)
	case was.Answers() != is.Answers():
		w.delta.platform(is.Number)
		keepFirst(w.before.zones, is.Number, was.Answers())
	}
	if was != nil && is != nil && was.UnresolvableSince != is.UnresolvableSince {
		w.sweep(sweepAll)
	}
}

// PoolChanged publishes a pool, and has its domains' keys follow if they are due at other times now.
func (w *writer) PoolChanged(was, is *platform.Pool) {
	w.noteFormerAlsoSigns(was, is)
	if is == nil {
		w.delta.pool(was.Number, was.ID)
		w.sweeps = slices.DeleteFunc(slices.Clone(w.sweeps), func(s sweep) bool { return s.Pool == was.Number })
		return
	}
	w.delta.pool(is.Number, is.ID)
	if was == nil {
		return
	}
	keepFirst(w.before.pools, is.Number, was)
	if is.DomainCount() > 0 && !was.Policy.EqualDurations(is.Policy) {
		w.sweep(is.Number)
	}
}

// tellOf adds an event of a domain.
func (w *writer) tellOf(kind string, d *Domain, data *apply.EventData) {
	w.event(&audit.Event{Type: kind, Domain: d.Name.Host(), DomainID: d.ID.String(), Tenant: d.Tenant, Data: data.JSON()})
}

// event adds an event, by whoever the entry that is applied is.
func (w *writer) event(e *audit.Event) {
	e.Index, e.Time = w.index, time.Unix(w.time, 0)
	e.Actor, e.Source, e.Reason = plain(w.entry.Actor, maxActor), plain(w.entry.Source, maxSource), w.Reason()
	if w.entry.Undo != nil { // the first event of a change has it
		begin := bytes.TrimSuffix(e.Data, []byte("}"))
		if len(begin) > 1 {
			begin = append(begin, ',')
		}
		e.Data = slices.Concat(begin, []byte(`"undo":`), w.entry.Undo, []byte("}"))
		w.entry.Undo = nil
	}
	w.audit.Add(e)
}

// plain bounds a text and makes it one that JSON carries unchanged.
func plain(s string, most int) string {
	if len(s) > most {
		s = s[:most]
	}
	return strings.ToValidUTF8(s, "?")
}
