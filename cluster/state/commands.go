package state

import (
	"fmt"
	"reflect"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
)

// commands is the table of all commands, indexed by code. A new command needs a type with a Code
// method and an entry here. The test that pins the codes lists the remaining steps.
var commands = newCommandTable(
	commandDef[SetSettings]{apply: bindRule(clusterRules.setSettings)},
	commandDef[Reschedule]{apply: bindRule(clusterRules.reschedule), emitsNoEvent: true},
	commandDef[CheckConsistency]{apply: bindRule(clusterRules.checkConsistency), emitsNoEvent: true},
	commandDef[nodes.SetCookieSecret]{apply: withClusterEvent("cluster.cookie_secret_changed", nodesRule((*nodes.Nodes).SetCookieSecret))},
	commandDef[SetKEK]{apply: bindRule(clusterRules.setKEK)},
	commandDef[SetStorageVersion]{apply: bindRule(clusterRules.setStorageVersion)},
	commandDef[accounts.SetAppearance]{apply: accountsRule((*accounts.Accounts).SetAppearance)},
	commandDef[nodes.PutSecret]{apply: nodesRule((*nodes.Nodes).PutSecret)},
	commandDef[Reseal]{apply: bindRule(clusterRules.reseal), emitsNoEvent: true},
	commandDef[nodes.RecordKeyAccessHead]{apply: nodesRule((*nodes.Nodes).RecordKeyAccessHead), emitsNoEvent: true},
	commandDef[RecordClusterEvent]{apply: bindRule(clusterRules.recordClusterEvent)},

	commandDef[nodes.SetCA]{apply: withClusterEvent("cluster.ca_changed", nodesRule((*nodes.Nodes).SetCA))},
	commandDef[nodes.InviteNode]{apply: nodesRule((*nodes.Nodes).InviteNode)},
	commandDef[nodes.AdmitNode]{apply: nodesRule((*nodes.Nodes).AdmitNode)},
	commandDef[nodes.CloseInvitation]{apply: nodesRule((*nodes.Nodes).CloseInvitation)},
	commandDef[nodes.MarkDown]{apply: nodesRule((*nodes.Nodes).MarkDown)},

	commandDef[platform.PutZone]{apply: platformRule((*platform.Config).PutZone), createsObject: true, etag: func(t *tables, c platform.PutZone) apply.ETag { return t.zoneETag(c.Apex) }},
	commandDef[platform.RemoveZone]{apply: platformRule((*platform.Config).RemoveZone), etag: func(t *tables, c platform.RemoveZone) apply.ETag { return t.zoneETag(c.Apex) }},
	commandDef[platform.RecordZoneStatus]{apply: platformRule((*platform.Config).RecordZoneStatus)},
	commandDef[platform.RecordParentStatus]{apply: platformRule((*platform.Config).RecordParentStatus), emitsNoEvent: true},
	commandDef[platform.PutNameServer]{apply: platformRule((*platform.Config).PutNameServer), createsObject: true, etag: func(t *tables, c platform.PutNameServer) apply.ETag { return t.nameServerETag(c.Label) }},
	commandDef[platform.RemoveNameServer]{apply: platformRule((*platform.Config).RemoveNameServer), etag: func(t *tables, c platform.RemoveNameServer) apply.ETag { return t.nameServerETag(c.Label) }},
	commandDef[platform.PutSecondary]{apply: platformRule((*platform.Config).PutSecondary), createsObject: true, etag: func(t *tables, c platform.PutSecondary) apply.ETag { return t.secondaryETag(c.Name) }},
	commandDef[platform.RemoveSecondary]{apply: platformRule((*platform.Config).RemoveSecondary), etag: func(t *tables, c platform.RemoveSecondary) apply.ETag { return t.secondaryETag(c.Name) }},
	commandDef[platform.RecordSecondaryStatus]{apply: platformRule((*platform.Config).RecordSecondaryStatus), etag: func(t *tables, c platform.RecordSecondaryStatus) apply.ETag { return t.secondaryETag(c.Name) }},
	commandDef[RaiseSerial]{apply: bindRule(clusterRules.raiseSerial), emitsNoEvent: true},
	commandDef[platform.PutPool]{apply: platformRule((*platform.Config).PutPool), createsObject: true, etag: func(t *tables, c platform.PutPool) apply.ETag { return t.poolETag(c.ID) }},
	commandDef[platform.SetPoolTenant]{apply: platformRule((*platform.Config).SetPoolTenant)},
	commandDef[platform.RemovePool]{apply: platformRule((*platform.Config).RemovePool), etag: func(t *tables, c platform.RemovePool) apply.ETag { return t.poolETag(c.ID) }},

	commandDef[accounts.AddTenant]{apply: accountsRule((*accounts.Accounts).AddTenant)},
	commandDef[accounts.PatchTenant]{apply: accountsRule((*accounts.Accounts).PatchTenant), etag: func(t *tables, c accounts.PatchTenant) apply.ETag { return t.tenantETag(c.ID) }},
	commandDef[accounts.AddAccessToken]{apply: accountsRule((*accounts.Accounts).AddAccessToken)},
	commandDef[accounts.RevokeAccessToken]{apply: accountsRule((*accounts.Accounts).RevokeAccessToken)},
	commandDef[accounts.EndSession]{apply: accountsRule((*accounts.Accounts).EndSession), emitsNoEvent: true},

	commandDef[accounts.AddWebhook]{apply: accountsRule((*accounts.Accounts).AddWebhook)},
	commandDef[accounts.RemoveWebhook]{apply: accountsRule((*accounts.Accounts).RemoveWebhook)},
	commandDef[accounts.RotateWebhookSecret]{apply: accountsRule((*accounts.Accounts).RotateWebhookSecret)},
	commandDef[accounts.SetWebhook]{apply: accountsRule((*accounts.Accounts).SetWebhook)},
	commandDef[accounts.RecordDeliveries]{apply: accountsRule((*accounts.Accounts).RecordDeliveries), emitsNoEvent: true},

	commandDef[AddDomain]{apply: bindRule(domainRules.addDomain)},
	commandDef[PatchDomain]{apply: bindRule(domainRules.patchDomain), etag: func(t *tables, c PatchDomain) apply.ETag { return t.domainETag(c.ID) }},
	commandDef[RecordDNSCheck]{apply: bindRule(domainRules.recordDNSCheck)},
	commandDef[TransferDomain]{apply: bindRule(domainRules.transferDomain)},
	commandDef[AddSetupLink]{apply: bindRule(domainRules.addSetupLink)},
	commandDef[RevokeSetupLinks]{apply: bindRule(domainRules.revokeSetupLinks)},
	commandDef[RequestSetupLink]{apply: bindRule(domainRules.requestSetupLink)},
	commandDef[ChangeMode]{apply: bindRule(domainRules.changeMode), etag: func(t *tables, c ChangeMode) apply.ETag { return t.domainETag(c.Domain) }},
	commandDef[DeleteDomain]{apply: bindRule(domainRules.deleteDomain), etag: func(t *tables, c DeleteDomain) apply.ETag { return t.domainETag(c.ID) }},
	commandDef[RestoreDomain]{apply: bindRule(domainRules.restoreDomain)},
	commandDef[ExpireDomain]{apply: bindRule(domainRules.expireDomain)},
	commandDef[RecordVendorStatus]{apply: bindRule(domainRules.recordVendorStatus)},
	commandDef[ForgetVendor]{apply: bindRule(domainRules.forgetVendor)},
	commandDef[RecordDMARCReport]{apply: bindRule(domainRules.recordDMARCReport)},

	commandDef[SetRecords]{apply: bindRule(recordRules.setRecords), createsObject: true, etag: func(t *tables, c SetRecords) apply.ETag { return t.recordsETag(c) }},

	commandDef[StepKey]{apply: bindRule(keyRules.stepKey)},
	commandDef[RevokeKey]{apply: bindRule(keyRules.revokeKey)},
	commandDef[RotateKeys]{apply: bindRule(keyRules.rotateKeys)},
	commandDef[ImportKey]{apply: bindRule(keyRules.importKey)},
	commandDef[StartRotation]{apply: bindRule(keyRules.startRotation)},
	commandDef[AdvanceRotation]{apply: bindRule(keyRules.advanceRotation)},
	commandDef[ControlRotation]{apply: bindRule(keyRules.controlRotation)},
)

// A commandDef describes how to apply commands of type C.
type commandDef[C Command] struct {
	// apply validates the command and then applies it.
	apply func(*writer, C) Result
	// emitsNoEvent is set for bookkeeping commands. All others emit at least one event whenever
	// they change something.
	emitsNoEvent bool
	// etag returns the current ETag of the object that the command changes, or 0 if it does not
	// exist. It is nil if the command accepts no Condition.
	etag func(*tables, C) apply.ETag
	// createsObject is set if the command creates a missing object, instead of rejecting it as not
	// found.
	createsObject bool
	// minVersion is the storage version that introduced the command, or 0 for the first. Fields
	// that were added later have a storageVersionTag.
	minVersion uint16
}

// A commandInfo is a commandDef with the command's type erased.
type commandInfo struct {
	name               string
	decode             func(body []byte) (Command, error)
	apply              func(*writer, Command) Result
	emitsNoEvent       bool
	etag               func(*tables, Command) apply.ETag
	createsObject      bool
	minVersion         uint16
	hasVersionedFields bool // some field has a storageVersionTag
}

func (e commandDef[C]) info() (apply.Code, commandInfo) {
	var c C
	out := commandInfo{
		name: reflect.TypeFor[C]().Name(), decode: decodeBody[C], emitsNoEvent: e.emitsNoEvent, createsObject: e.createsObject,
		minVersion: e.minVersion, hasVersionedFields: hasVersionTags(reflect.TypeFor[C](), map[reflect.Type]bool{}),
		apply: func(w *writer, c Command) Result { return e.apply(w, c.(C)) },
	}
	if e.etag != nil {
		out.etag = func(t *tables, c Command) apply.ETag { return e.etag(t, c.(C)) }
	}
	return c.Code(), out
}

func newCommandTable(entries ...interface {
	info() (apply.Code, commandInfo)
}) []commandInfo {
	var table []commandInfo
	for _, e := range entries {
		code, c := e.info()
		for int(code) >= len(table) {
			table = append(table, commandInfo{})
		}
		if existing := table[code].name; existing != "" {
			panic(fmt.Sprintf("command code %d is assigned to both %s and %s: codes must never be reused", code, existing, c.name))
		}
		table[code] = c
	}
	return table
}

// lookupCommand returns the table entry for code.
func lookupCommand(code apply.Code) (*commandInfo, bool) {
	if int(code) >= len(commands) || commands[code].apply == nil {
		return nil, false
	}
	return &commands[code], true
}

func decodeBody[C Command](body []byte) (Command, error) {
	var c C
	if err := apply.Unmarshal(body, &c); err != nil {
		return nil, otherReleaseError("decode command with code %d: %w", c.Code(), err)
	}
	if next, ok := Command(c).(SetStorageVersion); ok {
		if err := next.StorageVersion.Check(); err != nil {
			return nil, err
		}
	}
	return c, nil
}
