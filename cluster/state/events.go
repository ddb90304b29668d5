package state

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
)

// clusterEventTypes lists the event types that RecordClusterEvent may emit.
var clusterEventTypes = []string{
	"node.invited",
	"node.updated",
	"node.deleted",
	"cluster.leadership_transferred",
	"cluster.restored",
	"cluster.recovered",
	"cluster.time_confirmed",
}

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
		"from_domains":          apply.FormatList(d.FromNames, zone.Name.Host),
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
	data.AddString("status", d.Status().String())
	data.AddStrings("problems", d.problemCodes())
	if eventType != "domain.deleted" {
		data.AddTime("delete_at", d.DeleteAt)
	}
	data.AddString("dmarc_policy", d.DMARC)
	data.AddString("signing_scope", d.SigningScope().Host())
	return data
}

// problemCodes returns the distinct codes of the problems of d, as the API spells them.
func (d *Domain) problemCodes() (codes []string) {
	for _, p := range d.Problems() {
		if code := strings.ReplaceAll(p.Code, "-", "_"); !slices.Contains(codes, code) {
			codes = append(codes, code)
		}
	}
	return codes
}

func ifElse[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}
