package state

import (
	"fmt"
	"reflect"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
)

// commandsByCode is the table of all commands, indexed by code. A new command needs a type with a
// Code method and an entry here. The test that pins the codes lists the remaining steps.
var commandsByCode = newCommandTable(
	commandDef[SetSettings]{apply: adaptRule(clusterRules.setSettings), currentETag: func(t *tables, _ SetSettings) apply.ETag { return State{t: t}.SettingsETag() }},
	commandDef[Reschedule]{apply: adaptRule(clusterRules.reschedule)},
	commandDef[CheckConsistency]{apply: adaptRule(clusterRules.requestConsistencyCheck)},
	commandDef[AdvanceTime]{apply: adaptRule(clusterRules.advanceTime)},
	commandDef[nodes.SetCookieSecret]{apply: auditSecret("dns-cookies", adaptNodesRule((*nodes.Nodes).SetCookieSecret))},
	commandDef[SetKEK]{apply: adaptRule(clusterRules.setKEK)},
	commandDef[SetStorageVersion]{apply: adaptRule(clusterRules.setStorageVersion)},
	commandDef[nodes.PutSecret]{apply: adaptNodesRule((*nodes.Nodes).PutSecret)},
	commandDef[Reseal]{apply: adaptRule(clusterRules.reseal)},
	commandDef[nodes.RecordKeyAccessHead]{apply: adaptNodesRule((*nodes.Nodes).RecordKeyAccessHead)},
	commandDef[RecordClusterEvent]{apply: adaptRule(clusterRules.recordClusterEvent)},

	commandDef[nodes.SetCA]{apply: auditSecret("node-ca", adaptNodesRule((*nodes.Nodes).SetCA))},
	commandDef[nodes.AdmitNode]{apply: adaptNodesRule((*nodes.Nodes).AdmitNode)},
	commandDef[nodes.EndJoin]{apply: adaptNodesRule((*nodes.Nodes).EndJoin)},
	commandDef[nodes.MarkDown]{apply: adaptNodesRule((*nodes.Nodes).MarkDown)},

	commandDef[platform.PutZone]{apply: adaptPlatformRule((*platform.Config).PutZone), createsObject: true, currentETag: func(t *tables, c platform.PutZone) apply.ETag { return t.zoneETag(c.Apex) }},
	commandDef[platform.RemoveZone]{apply: adaptPlatformRule((*platform.Config).RemoveZone), currentETag: func(t *tables, c platform.RemoveZone) apply.ETag { return t.zoneETag(c.Apex) }},
	commandDef[platform.RecordZoneStatus]{apply: adaptPlatformRule((*platform.Config).RecordZoneStatus)},
	commandDef[platform.RecordParentStatus]{apply: adaptPlatformRule((*platform.Config).RecordParentStatus)},
	commandDef[platform.PutNameServer]{apply: adaptPlatformRule((*platform.Config).PutNameServer), createsObject: true, currentETag: func(t *tables, c platform.PutNameServer) apply.ETag { return t.nameServerETag(c.Label) }},
	commandDef[platform.RemoveNameServer]{apply: adaptPlatformRule((*platform.Config).RemoveNameServer), currentETag: func(t *tables, c platform.RemoveNameServer) apply.ETag { return t.nameServerETag(c.Label) }},
	commandDef[platform.PutSecondary]{apply: adaptPlatformRule((*platform.Config).PutSecondary), createsObject: true, currentETag: func(t *tables, c platform.PutSecondary) apply.ETag { return t.secondaryETag(c.Name) }},
	commandDef[platform.RemoveSecondary]{apply: adaptPlatformRule((*platform.Config).RemoveSecondary), currentETag: func(t *tables, c platform.RemoveSecondary) apply.ETag { return t.secondaryETag(c.Name) }},
	commandDef[platform.RecordSecondaryStatus]{apply: adaptPlatformRule((*platform.Config).RecordSecondaryStatus), currentETag: func(t *tables, c platform.RecordSecondaryStatus) apply.ETag { return t.secondaryETag(c.Name) }},
	commandDef[RaiseSerial]{apply: adaptRule(clusterRules.raiseSerial)},
	commandDef[platform.PutPool]{apply: adaptPlatformRule((*platform.Config).PutPool), createsObject: true, currentETag: func(t *tables, c platform.PutPool) apply.ETag { return t.poolETag(c.ID) }},
	commandDef[platform.RemovePool]{apply: (*writer).removePool, currentETag: func(t *tables, c platform.RemovePool) apply.ETag { return t.poolETag(c.ID) }},

	commandDef[accounts.AddTenant]{apply: (*writer).addTenant},
	commandDef[accounts.PatchTenant]{apply: (*writer).patchTenant, currentETag: func(t *tables, c accounts.PatchTenant) apply.ETag { return t.tenantETag(c.ID) }},
	commandDef[accounts.DeleteTenant]{
		apply:       (*writer).deleteTenant,
		currentETag: func(t *tables, c accounts.DeleteTenant) apply.ETag { return t.tenantETag(c.ID) },
	},
	commandDef[accounts.AddAccessToken]{apply: adaptAccountsRule((*accounts.Accounts).AddAccessToken)},
	commandDef[accounts.RevokeAccessToken]{apply: adaptAccountsRule((*accounts.Accounts).RevokeAccessToken)},
	commandDef[AcknowledgeChanges]{apply: (*writer).acknowledgeChanges},
	commandDef[accounts.EndSession]{apply: adaptAccountsRule((*accounts.Accounts).EndSession)},

	commandDef[accounts.AddWebhook]{apply: adaptAccountsRule((*accounts.Accounts).AddWebhook)},
	commandDef[accounts.RemoveWebhook]{apply: adaptAccountsRule((*accounts.Accounts).RemoveWebhook)},
	commandDef[accounts.ReplayWebhook]{apply: adaptAccountsRule((*accounts.Accounts).ReplayWebhook)},
	commandDef[accounts.RecordDeliveries]{apply: adaptAccountsRule((*accounts.Accounts).RecordDeliveries)},

	commandDef[AddDomain]{apply: adaptRule(domainRules.addDomain)},
	commandDef[PatchDomain]{apply: adaptRule(domainRules.patchDomain), currentETag: func(t *tables, c PatchDomain) apply.ETag { return t.domainETag(c.ID) }},
	commandDef[SetFromNames]{
		apply:       adaptRule(domainRules.setFromNames),
		currentETag: func(t *tables, c SetFromNames) apply.ETag { return t.domainETag(c.ID) },
	},
	commandDef[RecordDNSCheck]{apply: adaptRule(domainRules.recordDNSCheck)},
	commandDef[TransferDomain]{apply: adaptRule(domainRules.transferDomain)},
	commandDef[AddSetupLink]{apply: adaptRule(domainRules.addSetupLink)},
	commandDef[ChangeMode]{apply: adaptRule(domainRules.changeMode), currentETag: func(t *tables, c ChangeMode) apply.ETag { return t.domainETag(c.Domain) }},
	commandDef[DeleteDomain]{apply: adaptRule(domainRules.deleteDomain), currentETag: func(t *tables, c DeleteDomain) apply.ETag { return t.domainETag(c.ID) }},
	commandDef[RestoreDomain]{apply: adaptRule(domainRules.restoreDomain)},
	commandDef[RecordDMARCReport]{apply: adaptRule(domainRules.recordDMARCReport)},

	commandDef[SetRecords]{apply: adaptRule(recordRules.setRecords), createsObject: true, currentETag: func(t *tables, c SetRecords) apply.ETag { return t.recordsETag(c) }},

	commandDef[AdvanceDomain]{apply: adaptRule(keyRules.advanceDomain)},
	commandDef[RecordWatermarks]{apply: adaptRule(keyRules.recordWatermarks)},
	commandDef[RequestRotation]{apply: adaptRule(keyRules.requestRotation)},
	commandDef[StartRotation]{apply: adaptRule(keyRules.startRotation)},
	commandDef[AdvanceRotations]{apply: adaptRule(keyRules.advanceRotations)},
	commandDef[CancelRotation]{apply: adaptRule(keyRules.cancelRotation)},
)

// A commandDef describes how to apply commands of type C.
type commandDef[C Command] struct {
	// apply validates the command and then applies it.
	apply func(*writer, C) Result
	// currentETag returns the current ETag of the object that the command changes, or 0 if it does
	// not exist. It is nil if the command accepts no Condition.
	currentETag func(*tables, C) apply.ETag
	// createsObject is set if the command creates a missing object, instead of rejecting it as not
	// found.
	createsObject bool
	// minStorageVersion is the storage version that introduced the command, or 0 for the first.
	// Fields that were added later have a storageVersionTag.
	minStorageVersion uint16
}

// A commandInfo is a commandDef with the command's type erased.
type commandInfo struct {
	name               string
	decode             func(body []byte) (Command, error)
	apply              func(*writer, Command) Result
	currentETag        func(*tables, Command) apply.ETag
	createsObject      bool
	minStorageVersion  uint16
	hasVersionedFields bool // some field has a storageVersionTag
}

func (e commandDef[C]) info() (apply.Code, commandInfo) {
	var c C
	out := commandInfo{
		name: reflect.TypeFor[C]().Name(), decode: decodeCommandBody[C], createsObject: e.createsObject,
		minStorageVersion: e.minStorageVersion, hasVersionedFields: hasVersionTags(reflect.TypeFor[C](), map[reflect.Type]bool{}),
		apply: func(w *writer, c Command) Result { return e.apply(w, c.(C)) },
	}
	if e.currentETag != nil {
		out.currentETag = func(t *tables, c Command) apply.ETag { return e.currentETag(t, c.(C)) }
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
	if int(code) >= len(commandsByCode) || commandsByCode[code].apply == nil {
		return nil, false
	}
	return &commandsByCode[code], true
}

func decodeCommandBody[C Command](body []byte) (Command, error) {
	var c C
	if err := apply.Unmarshal(body, &c); err != nil {
		return nil, incompatibleReleaseError("decode command with code %d: %w", c.Code(), err)
	}
	if next, ok := Command(c).(SetStorageVersion); ok {
		if err := next.StorageVersion.Check(); err != nil {
			return nil, err
		}
	}
	return c, nil
}
