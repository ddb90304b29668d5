package state

import (
	"fmt"
	"reflect"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
)

// commandsByCode is the table of all commands, indexed by code. A new command needs a type with a
// Code method and an entry here. The test that pins the codes lists the remaining steps.
var commandsByCode = newCommandTable(
	define((*writer).setSettings),
	define((*writer).reschedule),
	define((*writer).requestConsistencyCheck),
	define((*writer).advanceTime),
	define(auditSecret("dns-cookies", onNodes((*nodes.Nodes).SetCookieSecret))),
	define((*writer).setKEK),
	define((*writer).setStorageVersion),
	define(onNodes((*nodes.Nodes).PutSecret)),
	define((*writer).reseal),
	define(onNodes((*nodes.Nodes).RecordKeyAccessHead)),
	define((*writer).recordClusterEvent),

	define(auditSecret("node-ca", onNodes((*nodes.Nodes).SetCA))),
	define(onNodes((*nodes.Nodes).AdmitNode)),
	define(onNodes((*nodes.Nodes).EndJoin)),
	define(onNodes((*nodes.Nodes).MarkDown)),

	define(onPlatform((*platform.Config).PutZone)),
	define(onPlatform((*platform.Config).RemoveZone)),
	define(onPlatform((*platform.Config).RecordZoneStatus)),
	define(onPlatform((*platform.Config).RecordParentStatus)),
	define(onPlatform((*platform.Config).PutNameServer)),
	define(onPlatform((*platform.Config).RemoveNameServer)),
	define(onPlatform((*platform.Config).PutSecondary)),
	define(onPlatform((*platform.Config).RemoveSecondary)),
	define(onPlatform((*platform.Config).RecordSecondaryStatus)),
	define((*writer).raiseSerial),
	define(onPlatform((*platform.Config).PutPool)),
	define((*writer).removePool),

	define((*writer).addTenant),
	define((*writer).patchTenant),
	define((*writer).deleteTenant),
	define(onAccounts((*accounts.Accounts).AddAccessToken)),
	define(onAccounts((*accounts.Accounts).RevokeAccessToken)),
	define((*writer).acknowledgeChanges),
	define(onAccounts((*accounts.Accounts).EndSession)),

	define(onAccounts((*accounts.Accounts).AddWebhook)),
	define(onAccounts((*accounts.Accounts).RemoveWebhook)),
	define(onAccounts((*accounts.Accounts).ReplayWebhook)),
	define(onAccounts((*accounts.Accounts).RecordDeliveries)),

	define((*writer).addDomain),
	define((*writer).patchDomain),
	define((*writer).setFromNames),
	define((*writer).recordDNSCheck),
	define((*writer).transferDomain),
	define((*writer).addSetupLink),
	define((*writer).changeMode),
	define((*writer).deleteDomain),
	define((*writer).restoreDomain),
	define((*writer).recordDMARCReport),

	define((*writer).setRecords),

	define((*writer).advanceDomain),
	define((*writer).recordWatermarks),
	define((*writer).requestRotation),
	define((*writer).startRotation),
	define((*writer).advanceRotations),
	define((*writer).cancelRotation),
)

// A commandInfo describes how to decode and apply one type of command.
type commandInfo struct {
	code               apply.Code
	name               string
	decode             func(body []byte) (Command, error)
	apply              func(*writer, Command) Result
	minStorageVersion  uint16 // the version that introduced the command, or 0 for the first
	hasVersionedFields bool   // some field has a storageVersionTag
}

// define describes the command that rule validates and then applies. A command that a later storage
// version introduces has a MinStorageVersion method.
func define[C Command](rule func(*writer, C) Result) commandInfo {
	var zero C
	info := commandInfo{
		code:               zero.Code(),
		name:               reflect.TypeFor[C]().Name(),
		decode:             decodeCommandBody[C],
		apply:              func(w *writer, c Command) Result { return rule(w, c.(C)) },
		hasVersionedFields: hasVersionTags(reflect.TypeFor[C](), map[reflect.Type]bool{}),
	}
	if c, ok := any(zero).(interface{ MinStorageVersion() uint16 }); ok {
		info.minStorageVersion = c.MinStorageVersion()
	}
	return info
}

// A subRule is a method by which T, the data of a subpackage, applies the command C.
type subRule[T, W, C any] = func(*T, W, C) (changed bool, r *apply.Rejection)

func onAccounts[C Command](rule subRule[accounts.Accounts, apply.Writer, C]) func(*writer, C) Result {
	return func(w *writer, c C) Result { return newResult(rule(&w.accounts, w, c)) }
}

func onNodes[C Command](rule subRule[nodes.Nodes, apply.Writer, C]) func(*writer, C) Result {
	return func(w *writer, c C) Result { return newResult(rule(&w.nodes, w, c)) }
}

func onPlatform[C Command](rule subRule[platform.Config, platform.Writer, C]) func(*writer, C) Result {
	return func(w *writer, c C) Result { return newResult(rule(&w.platformConfig, w, c)) }
}

// auditSecret wraps a command function so that it records each change of the named secret.
func auditSecret[C Command](name string, rule func(*writer, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		result := rule(w, c)
		if result.Changed {
			w.Audit(api.ObjectSecret, name, apply.Fields{}, apply.Fields{})
		}
		return result
	}
}

func newCommandTable(list ...commandInfo) (table []commandInfo) {
	for _, c := range list {
		for int(c.code) >= len(table) {
			table = append(table, commandInfo{})
		}
		if existing := table[c.code].name; existing != "" {
			panic(fmt.Sprintf("command code %d is assigned to both %s and %s", c.code, existing, c.name))
		}
		table[c.code] = c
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
