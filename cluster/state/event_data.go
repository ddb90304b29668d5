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
func (w clusterRules) note(c RecordClusterEvent) Result {
	if !slices.Contains(noted, c.Event) {
		return refused(apply.Invalid("event", "%s: want one of %s", apply.Quote(c.Event), strings.Join(noted, ", ")))
	}
	for _, text := range append([]string{c.Node, c.Address}, c.LostNodes...) {
		if r := apply.CheckDisplayText("note", text); r != nil {
			return refused(r)
		}
	}
	f := apply.NewEventData()
	if c.Event == "node.added" || c.Event == "node.removed" {
		f.AddString("id", c.Node)
		f.AddString("address", c.Address)
		f.AddBool("voter", c.Voter)
	} else {
		f.AddString("id", w.settings().ClusterID)
		f.AddString("node", c.Node)
		f.AddStrings("lost", c.LostNodes)
	}
	w.Emit(c.Event, "", f)
	return done
}

// tellDomain tells what a domain is now; of a removed one what it was.
func (w *writer) tellDomain(kind string, d *Domain) {
	f := apply.NewEventData()
	f.AddString("state", either(kind == "domain.removed", "removed", d.State.String()))
	f.AddString("mode", either(d.Mode == zone.ModeCNAME, "cname", "delegated"))
	f.AddString("pool", d.Pool)
	f.AddTime("verified_at", d.VerifiedAt)
	f.AddBool("unresolvable", d.IsUnresolvable())
	seenFacts(f, d)
	f.AddStrings("asked", w.cause.asked)
	if kind != "domain.removed" {
		f.AddTime("gone_at", w.endsAt(d))
	}
	f.AddString("dmarc", d.DMARC)
	f.AddLabels(d.Labels)
	f.AddStrings("ready_at", w.readyAt(d))
	f.AddString("signs_up_to", d.SigningScope().Host())
	w.tellOf(kind, d, f)
}

// seenFacts writes the names at which the customer's DNS does not have what it should.
func seenFacts(f *apply.EventData, d *Domain) {
	missing, wrong := []string{}, []string{}
	for i, r := range d.CustomerRecords() {
		if d.Mode != zone.ModeCNAME && i > 0 {
			break // all stand for the delegation
		}
		switch d.Observation(r).Status {
		case StatusMissing:
			missing = append(missing, r.Owner.Host())
		case StatusWrong:
			wrong = append(wrong, r.Owner.Host())
		}
	}
	f.AddStrings("missing", missing)
	f.AddStrings("wrong", wrong)
}

// tellKeys tells what became of a domain's keys: an event for each whose stage changed, or
// that is waited for in another way.
func (w *writer) tellKeys(d *Domain, was, ring keys.Ring) {
	for _, k := range ring.Keys {
		had, _ := was.KeyByID(k.ID)
		switch {
		case k.Stage != had.Stage:
			w.tellKey(stageEvent(k.Stage), d, k)
		case k.Stage == keys.Standby && k.ConfirmedAt != had.ConfirmedAt:
			w.tellKey("key.confirmed", d, k)
		case k.Stage == keys.Retired && (k.InUseUntil != had.InUseUntil || k.RevokeDeadline != had.RevokeDeadline):
			w.tellKey("key.retired", d, k)
		case was.VendorMayKeepSigning(had) && !ring.VendorMayKeepSigning(k) && ring.RollbackTarget[k.Algorithm] == k.ID:
			w.tellKey("key.retired", d, k) // it was stolen, and mail vendors have to know
		}
	}
	for _, k := range was.Keys {
		if _, stays := ring.KeyByID(k.ID); !stays {
			w.tellKey("key.removed", d, k)
		}
	}
	for _, a := range d.Algorithms {
		had, waited := was.PendingSwitch[a]
		wish, waits := ring.PendingSwitch[a]
		k, _ := ring.KeyByID(max(wish.KeyID, had.KeyID)) // of one of the two, or the same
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

func (w *writer) factsOfKey(kind string, d *Domain, k keys.Key) *apply.EventData {
	f := apply.NewEventData()
	if k.ID != 0 {
		f.AddString("selector", d.Selector(k))
		f.AddString("stage", either(kind == "key.removed", "removed", k.Stage.String()))
	}
	f.AddString("algorithm", k.Algorithm.String())
	f.AddBool("imported", k.Imported)
	f.AddBool("public_only", k.PublicOnly)
	if k.Stage == keys.Retired {
		f.AddTime("retired_until", max(k.InUseUntil, k.RevokeDeadline))
	}
	f.AddBool("emergency", w.cause.emergency)
	f.AddString("rotation", w.cause.rotation)
	return f
}

func (w *writer) tellRotation(kind string, r *BulkRotation) {
	f := apply.NewEventData()
	f.AddString("id", r.ID.String())
	f.AddString("state", r.State.String())
	f.AddBool("emergency", r.Emergency)
	f.AddBool("drill", r.Drill)
	f.AddString("pool", r.Scope.Pool)
	f.AddString("tenant", r.Scope.Tenant)
	f.AddInt("total", int64(r.Total))
	f.AddInt("begun", int64(r.Started))
	f.AddInt("switched", int64(r.Switched))
	f.AddInt("waiting", int64(r.Waiting))
	f.AddInt("skipped", int64(r.Skipped))
	f.AddString("direction", r.Direction())
	f.AddString("old", r.OldKeyAction.String())
	f.AddString("compromised", r.CompromiseKind())
	w.Emit(kind, r.Tenant, f)
}

func either[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
