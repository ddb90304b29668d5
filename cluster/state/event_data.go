package state

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// noted are the events that a Note may tell.
var noted = []string{"node.added", "node.removed", "cluster.leader_changed", "cluster.restored", "cluster.recovered"}

// note tells of a change that happened outside the machine.
func (w clusterRules) note(c Note) Result {
	if !slices.Contains(noted, c.Event) {
		return refused(apply.Invalid("event", "%s: want one of %s", apply.Quote(c.Event), strings.Join(noted, ", ")))
	}
	for _, text := range append([]string{c.Node, c.Address}, c.Lost...) {
		if r := apply.CheckTitle("note", text); r != nil {
			return refused(r)
		}
	}
	f := apply.NewFacts()
	if c.Event == "node.added" || c.Event == "node.removed" {
		f.Text("id", c.Node)
		f.Text("address", c.Address)
		f.Flag("voter", c.Voter)
	} else {
		f.Text("id", w.settings().ClusterID)
		f.Text("node", c.Node)
		f.Texts("lost", c.Lost)
	}
	w.Tell(c.Event, "", f)
	return done
}

// tellDomain tells what a domain is now; of a removed one what it was.
func (w *writer) tellDomain(kind string, d *Domain) {
	f := apply.NewFacts()
	f.Text("state", either(kind == "domain.removed", "removed", d.State.String()))
	f.Text("mode", either(d.Mode == zone.CNAME, "cname", "delegated"))
	f.Text("pool", d.Pool)
	f.Moment("verified_at", d.ProvenAt)
	f.Flag("unresolvable", d.Unresolvable())
	seenFacts(f, d)
	f.Texts("asked", w.cause.asked)
	if kind != "domain.removed" {
		f.Moment("gone_at", w.endsAt(d))
	}
	f.Text("dmarc", d.DMARC)
	f.Labels(d.Labels)
	f.Texts("ready_at", w.readyAt(d))
	f.Text("signs_up_to", d.SignsUpTo().Host())
	w.tellOf(kind, d, f)
}

// seenFacts writes the names at which the customer's DNS does not have what it should.
func seenFacts(f *apply.Facts, d *Domain) {
	missing, wrong := []string{}, []string{}
	for i, r := range d.CustomerRecords() {
		if d.Mode != zone.CNAME && i > 0 {
			break // all stand for the delegation
		}
		switch d.Status(r).Status {
		case Missing:
			missing = append(missing, r.Owner.Host())
		case Wrong:
			wrong = append(wrong, r.Owner.Host())
		}
	}
	f.Texts("missing", missing)
	f.Texts("wrong", wrong)
}

// tellKeys tells what became of a domain's keys: an event for each whose stage changed, or
// that is waited for in another way.
func (w *writer) tellKeys(d *Domain, was, ring keys.Ring) {
	for _, k := range ring.Keys {
		had, _ := was.ByID(k.ID)
		switch {
		case k.Stage != had.Stage:
			w.tellKey(stageEvent(k.Stage), d, k)
		case k.Stage == keys.Standby && k.ConfirmedAt != had.ConfirmedAt:
			w.tellKey("key.confirmed", d, k)
		case k.Stage == keys.Retired && (k.RetiredUntil != had.RetiredUntil || k.SwitchBy != had.SwitchBy):
			w.tellKey("key.retired", d, k)
		case was.MayGoOn(had) && !ring.MayGoOn(k) && ring.RolledFrom[k.Algorithm] == k.ID:
			w.tellKey("key.retired", d, k) // it was stolen, and mail vendors have to know
		}
	}
	for _, k := range was.Keys {
		if _, stays := ring.ByID(k.ID); !stays {
			w.tellKey("key.removed", d, k)
		}
	}
	for _, a := range d.Algorithms {
		had, waited := was.PendingSwitch[a]
		wish, waits := ring.PendingSwitch[a]
		k, _ := ring.ByID(max(wish.Key, had.Key)) // of one of the two, or the same
		k.Algorithm = a
		switch {
		case waits && wish != had:
			w.tellKey("key.replacing", d, k)
		case waited && !waits && k.Stage == keys.Active:
			w.tellKey("key.kept", d, k)
		}
	}
}

// cause is what events of a domain say beside who did it.
type cause struct {
	asked     []string // servers of the customer's that showed whose the domain is
	emergency bool
	rotation  string // id of the rotation of many domains; empty: none
}

func stageEvent(s keys.Stage) string {
	switch s {
	case keys.Standby:
		return "key.published"
	case keys.Active:
		return "key.activated"
	case keys.Retired:
		return "key.retired"
	}
	return "key.revoked"
}

func (w *writer) tellKey(kind string, d *Domain, k keys.Key) {
	w.tellOf(kind, d, w.factsOfKey(kind, d, k))
}

func (w *writer) factsOfKey(kind string, d *Domain, k keys.Key) *apply.Facts {
	f := apply.NewFacts()
	if k.ID != 0 {
		f.Text("selector", d.Selector(k))
		f.Text("stage", either(kind == "key.removed", "removed", k.Stage.String()))
	}
	f.Text("algorithm", k.Algorithm.String())
	f.Flag("imported", k.Imported)
	f.Flag("public_only", k.PublicOnly)
	if k.Stage == keys.Retired {
		f.Moment("retired_until", max(k.RetiredUntil, k.SwitchBy))
	}
	f.Flag("emergency", w.cause.emergency)
	f.Text("rotation", w.cause.rotation)
	return f
}

func (w *writer) tellRotation(kind string, r *Rotation) {
	f := apply.NewFacts()
	f.Text("id", r.ID.String())
	f.Text("state", r.State.String())
	f.Flag("emergency", r.Emergency)
	f.Flag("drill", r.Drill)
	f.Text("pool", r.Scope.Pool)
	f.Text("tenant", r.Scope.Tenant)
	f.Number("total", int64(r.Total))
	f.Number("begun", int64(r.Begun))
	f.Number("switched", int64(r.Switched))
	f.Number("waiting", int64(r.Waiting))
	f.Number("skipped", int64(r.Skipped))
	f.Text("direction", r.Direction())
	f.Text("old", r.Old.String())
	f.Text("compromised", r.Compromised())
	w.Tell(kind, r.Tenant, f)
}

func either[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
