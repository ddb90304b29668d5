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
	entry[CheckState]{apply: in(clusterRules.checkState), quiet: true},
	entry[nodes.SetCookieSecret]{apply: telling("cluster.cookie_secret_changed", ofNodes((*nodes.Nodes).SetCookieSecret))},
	entry[SetKEK]{apply: in(clusterRules.setKEK)},
	entry[SetStorageVersion]{apply: in(clusterRules.setStorageVersion)},
	entry[accounts.SetAppearance]{apply: ofAccounts((*accounts.Accounts).SetAppearance)},
	entry[nodes.PutSecret]{apply: ofNodes((*nodes.Nodes).PutSecret)},
	entry[Reseal]{apply: in(clusterRules.reseal), quiet: true},
	entry[nodes.SetReads]{apply: ofNodes((*nodes.Nodes).SetReads), quiet: true},
	entry[Note]{apply: in(clusterRules.note)},

	entry[nodes.SetAuthority]{apply: telling("cluster.ca_changed", ofNodes((*nodes.Nodes).SetAuthority))},
	entry[nodes.InviteNode]{apply: ofNodes((*nodes.Nodes).InviteNode)},
	entry[nodes.AdmitNode]{apply: ofNodes((*nodes.Nodes).AdmitNode)},
	entry[nodes.SettleNode]{apply: ofNodes((*nodes.Nodes).SettleNode)},
	entry[nodes.SetOff]{apply: ofNodes((*nodes.Nodes).SetOff)},

	entry[platform.PutPlatform]{apply: ofZones((*platform.Zones).PutPlatform), creates: true, tag: func(t *tables, c platform.PutPlatform) apply.Tag { return t.tagOfPlatform(c.Apex) }},
	entry[platform.DropPlatform]{apply: ofZones((*platform.Zones).DropPlatform), tag: func(t *tables, c platform.DropPlatform) apply.Tag { return t.tagOfPlatform(c.Apex) }},
	entry[platform.NoteZone]{apply: ofZones((*platform.Zones).NoteZone)},
	entry[platform.NoteParent]{apply: ofZones((*platform.Zones).NoteParent), quiet: true},
	entry[platform.PutNameServer]{apply: ofZones((*platform.Zones).PutNameServer), creates: true, tag: func(t *tables, c platform.PutNameServer) apply.Tag { return t.tagOfServer(c.Label) }},
	entry[platform.DropNameServer]{apply: ofZones((*platform.Zones).DropNameServer), tag: func(t *tables, c platform.DropNameServer) apply.Tag { return t.tagOfServer(c.Label) }},
	entry[platform.PutSecondary]{apply: ofZones((*platform.Zones).PutSecondary), creates: true, tag: func(t *tables, c platform.PutSecondary) apply.Tag { return t.tagOfSecondary(c.Name) }},
	entry[platform.DropSecondary]{apply: ofZones((*platform.Zones).DropSecondary), tag: func(t *tables, c platform.DropSecondary) apply.Tag { return t.tagOfSecondary(c.Name) }},
	entry[platform.NoteSecondary]{apply: ofZones((*platform.Zones).NoteSecondary), tag: func(t *tables, c platform.NoteSecondary) apply.Tag { return t.tagOfSecondary(c.Name) }},
	entry[RaiseSerial]{apply: in(clusterRules.raiseSerial), quiet: true},
	entry[platform.PutPool]{apply: ofZones((*platform.Zones).PutPool), creates: true, tag: func(t *tables, c platform.PutPool) apply.Tag { return t.tagOfPool(c.ID) }},
	entry[platform.AdmitTenant]{apply: ofZones((*platform.Zones).AdmitTenant)},
	entry[platform.DropPool]{apply: ofZones((*platform.Zones).DropPool), tag: func(t *tables, c platform.DropPool) apply.Tag { return t.tagOfPool(c.ID) }},

	entry[accounts.AddTenant]{apply: ofAccounts((*accounts.Accounts).AddTenant)},
	entry[accounts.PatchTenant]{apply: ofAccounts((*accounts.Accounts).PatchTenant), tag: func(t *tables, c accounts.PatchTenant) apply.Tag { return t.tagOfTenant(c.ID) }},
	entry[accounts.AddAccessToken]{apply: ofAccounts((*accounts.Accounts).AddAccessToken)},
	entry[accounts.DropAccessToken]{apply: ofAccounts((*accounts.Accounts).DropAccessToken)},
	entry[accounts.EndSession]{apply: ofAccounts((*accounts.Accounts).EndSession), quiet: true},

	entry[accounts.AddWebhook]{apply: ofAccounts((*accounts.Accounts).AddWebhook)},
	entry[accounts.DropWebhook]{apply: ofAccounts((*accounts.Accounts).DropWebhook)},
	entry[accounts.RotateWebhookSecret]{apply: ofAccounts((*accounts.Accounts).RotateWebhookSecret)},
	entry[accounts.SetWebhook]{apply: ofAccounts((*accounts.Accounts).SetWebhook)},
	entry[accounts.NoteDeliveries]{apply: ofAccounts((*accounts.Accounts).NoteDeliveries), quiet: true},

	entry[AddDomain]{apply: in(domainRules.addDomain)},
	entry[PatchDomain]{apply: in(domainRules.patchDomain), tag: func(t *tables, c PatchDomain) apply.Tag { return t.tagOfDomain(c.ID) }},
	entry[NoteDNSCheck]{apply: in(domainRules.noteDNSCheck)},
	entry[MoveDomain]{apply: in(domainRules.moveDomain)},
	entry[AddLink]{apply: in(domainRules.addLink)},
	entry[RevokeLinks]{apply: in(domainRules.revokeLinks)},
	entry[WantLink]{apply: in(domainRules.wantLink)},
	entry[ChangeMode]{apply: in(domainRules.changeMode), tag: func(t *tables, c ChangeMode) apply.Tag { return t.tagOfDomain(c.Domain) }},
	entry[LeaveDomain]{apply: in(domainRules.leaveDomain), tag: func(t *tables, c LeaveDomain) apply.Tag { return t.tagOfDomain(c.ID) }},
	entry[RestoreDomain]{apply: in(domainRules.restoreDomain)},
	entry[ExpireDomain]{apply: in(domainRules.expireDomain)},
	entry[NoteVendor]{apply: in(domainRules.noteVendor)},
	entry[DropVendor]{apply: in(domainRules.dropVendor)},
	entry[CountReport]{apply: in(domainRules.countReport)},

	entry[SetRecords]{apply: in(recordRules.setRecords), creates: true, tag: func(t *tables, c SetRecords) apply.Tag { return t.tagOfRecords(c) }},

	entry[StepKey]{apply: in(keyRules.stepKey)},
	entry[RevokeKey]{apply: in(keyRules.revokeKey)},
	entry[RotateKeys]{apply: in(keyRules.rotateKeys)},
	entry[BringKey]{apply: in(keyRules.bringKey)},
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
	tag func(*tables, C) apply.Tag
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
	tag     func(*tables, Command) apply.Tag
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
		out.tag = func(t *tables, c Command) apply.Tag { return e.tag(t, c.(C)) }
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
