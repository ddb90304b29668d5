package state

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// emit appends an event to the audit log, with the time, actor and reason of the current entry.
// Webhooks receive it unless webhookType is empty.
func (w *writer) emit(webhookType string, about api.DomainEvent, data api.EventData) {
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(data); err != nil {
		panic("encode event: " + err.Error() + ": this is a bug: stop this node and report it")
	}
	w.audit.Add(&audit.Event{
		RaftIndex:     w.raftIndex,
		Time:          time.Unix(w.time, 0),
		Type:          cmp.Or(webhookType, string(data.Object)),
		Domain:        about.DomainName,
		DomainID:      about.DomainID,
		Tenant:        about.Tenant,
		Actor:         sanitizeText(w.entry.Actor, maxActorLen),
		ClientAddress: sanitizeText(w.entry.Source, maxClientAddressLen),
		Reason:        w.Reason(),
		Data:          bytes.TrimSpace(text.Bytes()),
	})
}

// Audit implements [apply.Writer].
func (w *writer) Audit(object api.Object, id string, before, after apply.Fields) {
	w.emit("", api.DomainEvent{}, api.EventData{Change: apply.NewChange(object, id, before, after)})
}

// EmitTenant implements [apply.Writer].
func (w *writer) EmitTenant(e api.TenantEvent, before, after apply.Fields) {
	var webhookType string
	if before != nil && after != nil {
		webhookType = api.EventTenantUpdated
	}
	change := apply.NewChange(api.ObjectTenant, e.Tenant, before, after)
	w.emit(webhookType, api.DomainEvent{TenantEvent: e}, api.EventData{Change: change})
}

func (d *Domain) event() api.DomainEvent {
	return api.DomainEvent{
		TenantEvent: api.TenantEvent{Tenant: d.Tenant},
		DomainID:    d.ID.String(),
		DomainName:  d.Name.Host(),
	}
}

// auditDomain is like Audit, which adds a change to the audit log, for an object that belongs to d.
func (w *writer) auditDomain(object api.Object, d *Domain, before, after apply.Fields) {
	w.emit("", d.event(), api.EventData{Change: apply.NewChange(object, "", before, after)})
}

func (w *writer) emitDomain(webhookType string, d *Domain, before, after apply.Fields) {
	change := apply.NewChange(api.ObjectDomain, "", before, after)
	// Mail servers learn of removed From names only from this field, so it is kept whatever its
	// size.
	const field = "from_domains"
	if before[field] != after[field] && change.Before[field] != before[field] {
		change.OmittedFields--
		change.Before[field] = before[field]
		if after != nil {
			change.After[field] = after[field]
		}
	}
	w.emit(webhookType, d.event(), api.EventData{Change: change})
}

func (w *writer) emitDomainUpdated(old, d *Domain) {
	w.emitDomain(api.EventDomainUpdated, d, old.fields(), d.fields())
}

// emitScopeChange emits an event if the edit e has changed the names that the domain can sign for.
// It emits none if the domain's state has changed too, because that has an event of its own.
func (w *writer) emitScopeChange(e domainEdit) {
	if e.Changed && e.next.State == e.old.State && e.next.SigningScope() != e.old.SigningScope() {
		w.emitDomainUpdated(e.old, e.next)
	}
}

func (d *Domain) fields() apply.Fields {
	mode := "delegated"
	var bounce, tracking dnsdata.Name
	if d.Mode == zone.ModeCNAME {
		mode = "cname"
		bounce, tracking = d.ReturnPathDomain(), d.TrackingDomain()
	}
	var scopeLimit dnsdata.Name
	if d.ScopeLimitLabelCount != 0 {
		scopeLimit = d.Name.Suffix(int(d.ScopeLimitLabelCount))
	}
	return apply.Fields{
		"mode":                mode,
		"tenant":              d.Tenant,
		"state":               d.State.String(),
		"delete_at":           apply.FormatTime(d.DeleteAt),
		"pool":                d.Pool,
		"dmarc_policy":        d.DMARC,
		"from_domains":        apply.FormatList(d.FromNames, dnsdata.Name.Host),
		"signing_scope":       d.SigningScope().Host(),
		"signing_scope_limit": scopeLimit.Host(),
		"dkim_selectors":      strings.Join(d.CustomerNames.DKIMSelectors, ", "),
		"return_path_domain":  bounce.Host(),
		"tracking_domain":     tracking.Host(),
	}
}

// A healthChange holds two versions of a domain that differ in problems or ownership. For a new
// domain old is nil, and for a purged one next is nil.
type healthChange struct{ old, next *Domain }

// noteHealthChange remembers d for [writer.finishHealth], which emits its events at the end of the
// command. It does so if d is new, or differs from old in its problems or in anything that decides
// who can use a name.
func (w *writer) noteHealthChange(old, d *Domain) {
	changesOwnership := old == nil || old.State != d.State ||
		old.health.HasProof() != d.health.HasProof() || old.SigningScope() != d.SigningScope()
	if changesOwnership || old.ShownProblems().Differs(d.ShownProblems()) {
		w.healthChanges = append(w.healthChanges, healthChange{old, d})
	}
}

// finishHealth runs at the end of a command, and emits the events about the states and problems of
// the domains that it changed. A command may store a domain several times, and webhooks should not
// see the steps in between. So the events compare each domain's first version with its last. A
// purged domain gets none.
func (w *writer) finishHealth() {
	last := map[ID]*Domain{}
	for _, c := range w.healthChanges {
		if c.next != nil {
			last[c.next.ID] = c.next
		} else {
			delete(last, c.old.ID)
		}
	}
	// The domains may belong to other tenants than the actor's.
	w.withoutActor(func() {
		for _, c := range w.healthChanges {
			if c.next != nil && last[c.next.ID] != nil {
				w.emitHealthEvents(c.old, last[c.next.ID])
				delete(last, c.next.ID)
			}
		}
	})
}

// emitHealthEvents emits the events for the change in state or problems from old to d. Each event
// describes all present problems, and not just the difference, so that a receiver can understand it
// without the earlier events.
func (w *writer) emitHealthEvents(old, d *Domain) {
	isNewState := old == nil || old.State != d.State
	if d.State == DomainVerified && isNewState {
		w.emitDomain(api.EventDomainVerified, d, nil, apply.Fields{"status": w.auditedStatus(d)})
	}
	isNewlyLost := d.State == DomainLost && isNewState
	hasNewProblems := old != nil && old.ShownProblems().Differs(d.ShownProblems())
	if isNewlyLost || hasNewProblems {
		fields := apply.Fields{
			"state":       d.State.String(),
			"status":      w.auditedStatus(d),
			"problems":    strings.Join(problemCodes(d.ShownProblems()), ", "),
			"records":     strings.Join(w.recordsWithProblems(d), ", "),
			"verified_at": apply.FormatTime(d.VerifiedAt),
		}
		w.dropFieldsAfterVersion4(fields)
		w.emitDomain(api.EventDomainProblemsChanged, d, nil, fields)
	} else if has := d.health.HasProof(); !isNewState && has != old.health.HasProof() {
		// The problems need not change with this, but it decides who owns a shared name.
		w.auditDomain(api.ObjectDomain, d, apply.Fields{}, apply.Fields{"has_records": strconv.FormatBool(has)})
	}
	isKnown := old != nil && old.NeedsRepair() && !d.health.AsksMoreThan(w.formerProblems(old, d))
	if d.NeedsRepair() && !isKnown {
		canSend := strconv.FormatBool(d.CanSend())
		w.emitDomain(api.EventDomainNeedsRepair, d, nil, apply.Fields{"can_send": canSend})
	}
}

// problemCodes returns the distinct codes of problems, as the API spells them.
func problemCodes(problems health.Problems) (codes []string) {
	for _, p := range problems {
		if code := strings.ReplaceAll(p.Code, "-", "_"); !slices.Contains(codes, code) {
			codes = append(codes, code)
		}
	}
	return codes
}

// recordsWithProblems names the customer's records at which d has a problem other than a tip.
func (st State) recordsWithProblems(d *Domain) (names []string) {
	for _, r := range st.CheckedRecords(d) {
		if p, _ := d.Problems().About(r.Subject); p.Severity == health.Tip {
			continue
		}
		name := r.Owner.Host() + " " + r.Type
		if r.Purpose == PurposeDelegation { // They all have the same owner.
			name += " " + r.Target.Host()
		}
		names = append(names, name)
	}
	for i, from := range d.FromNames {
		if p, _ := d.Problems().About(health.FromName(i)); p.Responsible == health.Customer {
			names = append(names, "DMARC for "+from.Host())
		}
	}
	if p, _ := d.Problems().About(health.Policy); p.Severity != health.Tip {
		names = append(names, "DMARC policy")
	}
	return names
}

// emitKeyEvents emits an event for each key whose stage differs between old and d.
func (w *writer) emitKeyEvents(old, d *Domain) {
	for before := range old.Slots() {
		if s, _ := d.SlotBySelector(before.Selector); s.Key.Payload != before.Key.Payload {
			before.Stolen = before.Stolen || s.Stolen
			w.emitKey(api.EventKeyRevoked, d, before, keyFields(before), nil)
		}
	}
	for s := range d.Slots() {
		var webhookType string
		if s.Stage == keys.Active {
			webhookType = api.EventKeyActivated
		}
		switch before, _ := old.SlotBySelector(s.Selector); {
		case s.Key.Payload != before.Key.Payload:
			w.emitKey(webhookType, d, s, nil, keyFields(s))
		case s.Stage != before.Stage:
			w.emitKey(webhookType, d, s, keyFields(before), keyFields(s))
		}
	}
}

func keyFields(s keys.Slot) apply.Fields {
	return apply.Fields{
		"stage":    s.Stage.String(),
		"imported": strconv.FormatBool(s.Key.Imported),
		"leaked":   strconv.FormatBool(s.Stolen),
	}
}

func (w *writer) emitKey(webhookType string, d *Domain, s keys.Slot, before, after apply.Fields) {
	w.emit(webhookType, d.event(), api.EventData{
		Change: apply.NewChange(api.ObjectKey, s.Selector, before, after),
		Key: &api.KeyEvent{
			Selector:    s.Selector,
			Algorithm:   s.Key.Algorithm().String(),
			Fingerprint: s.Key.Fingerprint(),
			Leaked:      s.Stolen,
		},
	})
}

func (w *writer) emitRotation(webhookType string, r *Rotation) {
	about := api.DomainEvent{TenantEvent: api.TenantEvent{Tenant: r.Scope.Tenant}}
	if len(r.Scope.Domains) == 1 {
		if d, ok := w.Domain(r.Scope.Domains[0]); ok {
			about = d.event()
		}
	}
	fields := apply.Fields{
		"emergency":    strconv.FormatBool(r.IsEmergency()),
		"stop_signing": strconv.FormatBool(r.StopSigning),
		"canceled":     strconv.FormatBool(r.Canceled),
		"all":          strconv.FormatBool(r.Scope.All),
		"pool":         r.Scope.Pool,
		"tenant":       r.Scope.Tenant,
	}
	if r.FinishedAt != 0 {
		fields["domains"] = strconv.Itoa(r.Counts.Total)
	}
	w.emit(webhookType, about, api.EventData{
		Change:   apply.NewChange(api.ObjectRotation, r.ID.String(), nil, fields),
		Rotation: &api.RotationEvent{ID: r.ID.String(), Emergency: r.IsEmergency(), Canceled: r.Canceled},
	})
}

// RecordClusterEvent is the command that adds an event to the audit log for a change outside the
// state machine: of membership or time, or a restore or recovery. It changes nothing else.
type RecordClusterEvent struct {
	Action ClusterAction `cbor:"1,keyasint"`
	Node   string        `cbor:"2,keyasint"` // the node concerned, if any
	// Address and Voter describe a node that was added.
	Address string `cbor:"3,keyasint"`
	Voter   bool   `cbor:"4,keyasint"`
	// NodesRemovedByRecovery lists the nodes that a recovery removed from the cluster.
	NodesRemovedByRecovery []string `cbor:"5,keyasint"`
}

func (RecordClusterEvent) Code() apply.Code { return 11 }

// A ClusterAction is a change outside the state machine. The values are stored in the log.
type ClusterAction uint8

// The actions that [RecordClusterEvent] records.
const (
	NodeInvited ClusterAction = iota + 1
	NodeMoved
	NodeDeleted
	ClusterRestored
	ClusterRecovered
	TimeConfirmed
)

func (w *writer) recordClusterEvent(c RecordClusterEvent) Result {
	for _, text := range append([]string{c.Node, c.Address}, c.NodesRemovedByRecovery...) {
		if r := apply.CheckDisplayText("note", text); r != nil {
			return rejected(r)
		}
	}
	none := apply.Fields{}
	switch c.Action {
	case NodeInvited:
		fields := apply.Fields{"node": c.Node, "peer_address": c.Address, "voter": strconv.FormatBool(c.Voter)}
		w.Audit(api.ObjectJoinToken, "", nil, fields)
	case NodeMoved:
		w.Audit(api.ObjectNode, c.Node, none, apply.Fields{"peer_address": c.Address})
	case NodeDeleted:
		w.Audit(api.ObjectNode, c.Node, none, nil)
	case ClusterRestored:
		w.Audit(api.ObjectCluster, "", none, apply.Fields{"restored_from": "backup"})
	case ClusterRecovered:
		removed := strings.Join(c.NodesRemovedByRecovery, ", ")
		w.Audit(api.ObjectCluster, "", none, apply.Fields{"recovered_from": c.Node, "removed_nodes": removed})
	case TimeConfirmed:
		w.Audit(api.ObjectCluster, "", none, apply.Fields{"confirmed_time": apply.FormatTime(w.time)})
	default:
		return rejected(apply.Invalid("action", "unknown action %d", c.Action))
	}
	return resultChanged
}
