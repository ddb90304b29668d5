package state

import (
	"fmt"
	"reflect"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
)

// commands is the one table of all commands, by code. A new command takes its type with a
// Code method (command.go), and an entry here; TestCommandsArePinned says what else.
var commands = tableOf(
	entry[SetSettings]{apply: in(clusterRules.setSettings)},
	entry[Reschedule]{apply: in(clusterRules.reschedule), quiet: true},
	entry[CheckConsistency]{apply: in(clusterRules.checkState), quiet: true},
	entry[nodes.SetCookieSecret]{apply: telling("cluster.cookie_secret_changed", ofNodes((*nodes.Nodes).SetCookieSecret))},
	entry[SetKEK]{apply: in(clusterRules.setKEK)},
	entry[SetStorageVersion]{apply: in(clusterRules.setStorageVersion)},
	entry[accounts.SetAppearance]{apply: ofAccounts((*accounts.Accounts).SetAppearance)},
	entry[nodes.PutSecret]{apply: ofNodes((*nodes.Nodes).PutSecret)},
	entry[Reseal]{apply: in(clusterRules.reseal), quiet: true},
	entry[nodes.RecordKeyAccessHead]{apply: ofNodes((*nodes.Nodes).RecordKeyAccessHead), quiet: true},
	entry[RecordClusterEvent]{apply: in(clusterRules.note)},

	entry[nodes.SetCA]{apply: telling("cluster.ca_changed", ofNodes((*nodes.Nodes).SetCA))},
	entry[nodes.InviteNode]{apply: ofNodes((*nodes.Nodes).InviteNode)},
	entry[nodes.AdmitNode]{apply: ofNodes((*nodes.Nodes).AdmitNode)},
	entry[nodes.CloseInvitation]{apply: ofNodes((*nodes.Nodes).CloseInvitation)},
	entry[nodes.MarkDown]{apply: ofNodes((*nodes.Nodes).MarkDown)},

	entry[platform.PutZone]{apply: ofZones((*platform.Config).PutZone), creates: true, tag: func(t *tables, c platform.PutZone) apply.ETag { return t.tagOfPlatform(c.Apex) }},
	entry[platform.RemoveZone]{apply: ofZones((*platform.Config).RemoveZone), tag: func(t *tables, c platform.RemoveZone) apply.ETag { return t.tagOfPlatform(c.Apex) }},
	entry[platform.RecordZoneStatus]{apply: ofZones((*platform.Config).RecordZoneStatus)},
	entry[platform.RecordParentStatus]{apply: ofZones((*platform.Config).RecordParentStatus), quiet: true},
	entry[platform.PutNameServer]{apply: ofZones((*platform.Config).PutNameServer), creates: true, tag: func(t *tables, c platform.PutNameServer) apply.ETag { return t.tagOfServer(c.Label) }},
	entry[platform.RemoveNameServer]{apply: ofZones((*platform.Config).RemoveNameServer), tag: func(t *tables, c platform.RemoveNameServer) apply.ETag { return t.tagOfServer(c.Label) }},
	entry[platform.PutSecondary]{apply: ofZones((*platform.Config).PutSecondary), creates: true, tag: func(t *tables, c platform.PutSecondary) apply.ETag { return t.tagOfSecondary(c.Name) }},
	entry[platform.RemoveSecondary]{apply: ofZones((*platform.Config).RemoveSecondary), tag: func(t *tables, c platform.RemoveSecondary) apply.ETag { return t.tagOfSecondary(c.Name) }},
	entry[platform.RecordSecondaryStatus]{apply: ofZones((*platform.Config).RecordSecondaryStatus), tag: func(t *tables, c platform.RecordSecondaryStatus) apply.ETag { return t.tagOfSecondary(c.Name) }},
	entry[RaiseSerial]{apply: in(clusterRules.raiseSerial), quiet: true},
	entry[platform.PutPool]{apply: ofZones((*platform.Config).PutPool), creates: true, tag: func(t *tables, c platform.PutPool) apply.ETag { return t.tagOfPool(c.ID) }},
	entry[platform.SetPoolTenant]{apply: ofZones((*platform.Config).SetPoolTenant)},
	entry[platform.RemovePool]{apply: ofZones((*platform.Config).RemovePool), tag: func(t *tables, c platform.RemovePool) apply.ETag { return t.tagOfPool(c.ID) }},

	entry[accounts.AddTenant]{apply: ofAccounts((*accounts.Accounts).AddTenant)},
	entry[accounts.PatchTenant]{apply: ofAccounts((*accounts.Accounts).PatchTenant), tag: func(t *tables, c accounts.PatchTenant) apply.ETag { return t.tagOfTenant(c.ID) }},
	entry[accounts.AddAccessToken]{apply: ofAccounts((*accounts.Accounts).AddAccessToken)},
	entry[accounts.RevokeAccessToken]{apply: ofAccounts((*accounts.Accounts).RevokeAccessToken)},
	entry[accounts.EndSession]{apply: ofAccounts((*accounts.Accounts).EndSession), quiet: true},

	entry[accounts.AddWebhook]{apply: ofAccounts((*accounts.Accounts).AddWebhook)},
	entry[accounts.RemoveWebhook]{apply: ofAccounts((*accounts.Accounts).RemoveWebhook)},
	entry[accounts.RotateWebhookSecret]{apply: ofAccounts((*accounts.Accounts).RotateWebhookSecret)},
	entry[accounts.SetWebhook]{apply: ofAccounts((*accounts.Accounts).SetWebhook)},
	entry[accounts.RecordDeliveries]{apply: ofAccounts((*accounts.Accounts).RecordDeliveries), quiet: true},

	entry[AddDomain]{apply: in(domainRules.addDomain)},
	entry[PatchDomain]{apply: in(domainRules.patchDomain), tag: func(t *tables, c PatchDomain) apply.ETag { return t.tagOfDomain(c.ID) }},
	entry[RecordDNSCheck]{apply: in(domainRules.noteDNSCheck)},
	entry[TransferDomain]{apply: in(domainRules.moveDomain)},
	entry[AddSetupLink]{apply: in(domainRules.addLink)},
	entry[RevokeSetupLinks]{apply: in(domainRules.revokeLinks)},
	entry[RequestSetupLink]{apply: in(domainRules.wantLink)},
	entry[ChangeMode]{apply: in(domainRules.changeMode), tag: func(t *tables, c ChangeMode) apply.ETag { return t.tagOfDomain(c.Domain) }},
	entry[DeleteDomain]{apply: in(domainRules.leaveDomain), tag: func(t *tables, c DeleteDomain) apply.ETag { return t.tagOfDomain(c.ID) }},
	entry[RestoreDomain]{apply: in(domainRules.restoreDomain)},
	entry[ExpireDomain]{apply: in(domainRules.expireDomain)},
	entry[RecordVendorStatus]{apply: in(domainRules.noteVendor)},
	entry[ForgetVendor]{apply: in(domainRules.dropVendor)},
	entry[RecordDMARCReport]{apply: in(domainRules.countReport)},

	entry[SetRecords]{apply: in(recordRules.setRecords), creates: true, tag: func(t *tables, c SetRecords) apply.ETag { return t.tagOfRecords(c) }},

	entry[StepKey]{apply: in(keyRules.stepKey)},
	entry[RevokeKey]{apply: in(keyRules.revokeKey)},
	entry[RotateKeys]{apply: in(keyRules.rotateKeys)},
	entry[ImportKey]{apply: in(keyRules.bringKey)},
	entry[StartRotation]{apply: in(keyRules.startRotation)},
	entry[AdvanceRotation]{apply: in(keyRules.advanceRotation)},
	entry[ControlRotation]{apply: in(keyRules.controlRotation)},
)

// entry is what the machine knows of one command.
type entry[C Command] struct {
	// apply carries it out: it checks everything first, then writes.
	apply func(*writer, C) Result
	// quiet: it tells no event, because nobody asks what it did. The others tell at least one if they change
	// something.
	quiet bool
	// tag is that of the object which the command changes, as the object is now; 0 where it
	// is not there. nil: the command takes no Condition.
	tag func(*tables, C) apply.ETag
	// creates: it adds its object where that is not there. The others refuse it as not found.
	creates bool
	// since is the storage version that the command came with; 0: FirstStorageVersion. Fields that came later have a tag: see
	// storageVersionTag.
	since uint16
}

// command is an entry whose command may be any.
type command struct {
	name    string
	decode  func(body []byte) (Command, error)
	apply   func(*writer, Command) Result
	quiet   bool
	tag     func(*tables, Command) apply.ETag
	creates bool
	since   uint16
	tagged  bool // it has fields with a storageVersionTag
}

func (e entry[C]) command() (apply.Code, command) {
	var c C
	out := command{
		name: reflect.TypeFor[C]().Name(), decode: decodeBody[C], quiet: e.quiet, creates: e.creates,
		since: e.since, tagged: hasTags(reflect.TypeFor[C](), map[reflect.Type]bool{}),
		apply: func(w *writer, c Command) Result { return e.apply(w, c.(C)) },
	}
	if e.tag != nil {
		out.tag = func(t *tables, c Command) apply.ETag { return e.tag(t, c.(C)) }
	}
	return c.Code(), out
}

func tableOf(entries ...interface{ command() (apply.Code, command) }) []command {
	var table []command
	for _, e := range entries {
		code, c := e.command()
		for int(code) >= len(table) {
			table = append(table, command{})
		}
		if had := table[code].name; had != "" {
			panic(fmt.Sprintf("code %d is of %s and of %s: codes are never reused", code, had, c.name))
		}
		table[code] = c
	}
	return table
}

// commandOf finds a command by its code.
func commandOf(code apply.Code) (*command, bool) {
	if int(code) >= len(commands) || commands[code].apply == nil {
		return nil, false
	}
	return &commands[code], true
}

func decodeBody[C Command](body []byte) (Command, error) {
	var c C
	if err := apply.Unmarshal(body, &c); err != nil {
		return nil, otherRelease("command code %d: %w", c.Code(), err)
	}
	if next, ok := Command(c).(SetStorageVersion); ok {
		if err := next.StorageVersion.Check(); err != nil {
			return nil, err
		}
	}
	return c, nil
}
