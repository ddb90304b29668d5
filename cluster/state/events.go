package state

import (
	"maps"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// clusterEventTypes lists the event types that RecordClusterEvent may emit.
var clusterEventTypes = []string{"node.invited", "node.updated", "node.deleted", "cluster.leadership_transferred", "cluster.restored", "cluster.recovered", "cluster.time_confirmed"}

// recordClusterEvent emits an event for a change outside the state machine.
func (w clusterRules) recordClusterEvent(c RecordClusterEvent) Result {
	if !slices.Contains(clusterEventTypes, c.EventType) {
		return rejected(apply.Invalid("event", "%s: want one of %s", apply.Quote(c.EventType), strings.Join(clusterEventTypes, ", ")))
	}
	for _, text := range append([]string{c.Node, c.Address}, c.NodesRemovedByRecovery...) {
		if r := apply.CheckDisplayText("note", text); r != nil {
			return rejected(r)
		}
	}
	data := apply.NewEventData()
	if strings.HasPrefix(c.EventType, "node.") {
		data.AddString("id", c.Node)
		data.AddString("peer_address", c.Address)
		data.AddBool("voter", c.Voter)
	} else {
		data.AddString("id", w.settings().ClusterID)
		data.AddString("node", c.Node)
		data.AddStrings("removed_nodes", c.NodesRemovedByRecovery)
	}
	w.Emit(c.EventType, "", data)
	return resultChanged
}

// emitDomainEvent emits an event that describes the current state of d, or its last state if it was
// deleted.
func (w *writer) emitDomainEvent(eventType string, d *Domain) {
	w.emitDataForDomain(eventType, d, w.domainEventData(eventType, d))
}

// emitDomainUpdated emits an event with the settings that differ between old and d.
func (w *writer) emitDomainUpdated(old, d *Domain) {
	data := w.domainEventData("domain.updated", d)
	data.AddSmallChange(old.fields(), d.fields())
	w.emitDataForDomain("domain.updated", d, data)
}

func (d *Domain) fields() apply.Fields {
	return apply.Fields{
		"mode":                  ifElse(d.Mode == zone.ModeCNAME, "cname", "delegated"),
		"pool":                  d.Pool,
		"dmarc_policy":          d.DMARC,
		"labels":                apply.FormatList(slices.Sorted(maps.Keys(d.Labels)), func(k string) string { return k + "=" + d.Labels[k] }),
		"signing_scope":         apply.FormatHost(d.signingScopeLimit()),
		"cname_labels.dkim":     strings.Join(d.CustomerNames.DKIMSelectors, ", "),
		"cname_labels.bounce":   d.CustomerNames.Bounce,
		"cname_labels.tracking": d.CustomerNames.Tracking,
	}
}

func (w *writer) domainEventData(eventType string, d *Domain) *apply.EventData {
	data := apply.NewEventData()
	data.AddString("state", ifElse(eventType == "domain.deleted", "deleted", d.State.String()))
	data.AddString("mode", ifElse(d.Mode == zone.ModeCNAME, "cname", "delegated"))
	data.AddString("pool", d.Pool)
	data.AddTime("verified_at", d.VerifiedAt)
	data.AddBool("unresolvable", d.IsUnresolvable())
	addBadRecordsToEvent(data, d)
	data.AddStrings("queried_nameservers", w.eventCtx.queriedServers)
	if eventType != "domain.deleted" {
		data.AddTime("delete_at", d.DeleteAt)
	}
	data.AddString("dmarc_policy", d.DMARC)
	data.AddLabels(d.Labels)
	data.AddString("signing_scope", d.SigningScope().Host())
	return data
}

// addBadRecordsToEvent adds the names of the customer's records that are missing or wrong.
func addBadRecordsToEvent(data *apply.EventData, d *Domain) {
	missing, wrong := []string{}, []string{}
	for i, r := range d.CustomerRecords() {
		if d.Mode != zone.ModeCNAME && i > 0 {
			break // all NS records share one observation
		}
		switch d.Observation(r).Status {
		case StatusMissing:
			missing = append(missing, r.Owner.Host())
		case StatusWrong:
			wrong = append(wrong, r.Owner.Host())
		}
	}
	data.AddStrings("missing_record_names", missing)
	data.AddStrings("incorrect_record_names", wrong)
}

// emitKeyEvents emits an event for each key whose stage, confirmation, retirement time or pending
// switch differs between oldRing and ring.
func (w *writer) emitKeyEvents(d *Domain, oldRing, ring keys.Ring) {
	for _, k := range ring.Keys {
		before, _ := oldRing.KeyByID(k.ID)
		switch {
		case k.Stage != before.Stage:
			w.emitKeyEvent(keyStageEventType(k.Stage), d, k)
		case k.Stage == keys.Standby && k.ServedByAllAt != before.ServedByAllAt:
			w.emitKeyEvent("key.propagated", d, k)
		case k.Stage == keys.Retired && (k.RevocationPostponedUntil != before.RevocationPostponedUntil || k.RevokeDeadline != before.RevokeDeadline):
			w.emitKeyEvent("key.retired", d, k)
		}
	}
	for _, k := range oldRing.Keys {
		if _, ok := ring.KeyByID(k.ID); !ok {
			w.emitKeyEvent("key.deleted", d, k)
		}
	}
	for _, a := range d.Algorithms {
		before, wasPending := oldRing.PendingSwitch[a]
		pending, isPending := ring.PendingSwitch[a]
		k, _ := ring.KeyByID(max(pending.OldKeyID, before.OldKeyID)) // if both keys are set, they are the same
		k.Algorithm = a
		switch {
		case isPending && pending != before:
			w.emitKeyEvent("key.rotation_scheduled", d, k)
		case wasPending && !isPending && k.Stage == keys.Active:
			w.emitKeyEvent("key.rotation_canceled", d, k)
		}
	}
}

// An eventContext holds details of the current command that are added to domain and key events.
type eventContext struct {
	queriedServers []string // the customer's name servers that a DNS check queried
	emergency      bool
	rotationID     string // ID of the bulk rotation, if any
}

func keyStageEventType(s keys.Stage) string {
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

func (w *writer) emitKeyEvent(eventType string, d *Domain, k keys.Key) {
	w.emitDataForDomain(eventType, d, w.keyEventData(eventType, d, k))
}

func (w *writer) keyEventData(eventType string, d *Domain, k keys.Key) *apply.EventData {
	data := apply.NewEventData()
	if k.ID != 0 {
		data.AddString("selector", d.Selector(k))
		data.AddString("stage", ifElse(eventType == "key.deleted", "deleted", k.Stage.String()))
	}
	data.AddString("algorithm", k.Algorithm.String())
	data.AddBool("imported", k.Imported)
	if k.Stage == keys.Retired {
		data.AddTime("retired_until", max(k.RevocationPostponedUntil, k.RevokeDeadline))
	}
	data.AddBool("emergency", w.eventCtx.emergency)
	data.AddString("bulk_rotation_id", w.eventCtx.rotationID)
	return data
}

func (w *writer) emitRotationEvent(eventType string, r *BulkRotation) {
	data := apply.NewEventData()
	data.AddString("id", r.ID.String())
	data.AddString("state", r.State.String())
	data.AddBool("emergency", r.Emergency)
	data.AddBool("drill", r.Drill)
	data.AddString("pool", r.Scope.Pool)
	data.AddString("tenant", r.Scope.Tenant)
	data.AddInt("total_domains", int64(r.Total))
	data.AddInt("started_domains", int64(r.NumDomainsStarted))
	data.AddInt("switched_domains", int64(r.Switched))
	data.AddInt("waiting_domains", int64(r.Waiting))
	data.AddInt("skipped_domains", int64(r.Skipped))
	data.AddString("direction", r.Direction())
	data.AddString("old_key_action", r.OldKeyAction.String())
	data.AddString("compromise_scope", r.CompromiseKind())
	w.Emit(eventType, r.Tenant, data)
}

func ifElse[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
