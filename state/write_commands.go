package state

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/fxamacker/cbor/v2"

	"authd/api"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
)

// A Command is a change to the state. Only the types in this package's command table can be
// applied.
type Command interface {
	Code() apply.Code
}

// An Entry is a command together with the metadata that its proposer adds.
type Entry struct {
	At           int64  // proposer's clock in Unix seconds; the state's time never decreases
	Actor        string // token ID, or a name such as "key-rotator"
	ActorKind    ActorKind
	Source       string // client address, if any
	Reason       string
	Idempotency  Idempotency // zero if the request has no idempotency key
	Precondition Precondition
	Command      Command

	encodedCommand []byte // cached encoding of Command, or nil
}

// An ActorKind identifies how the actor of an entry was authenticated. The values are stored in the
// log.
type ActorKind uint8

const (
	ActorNode      ActorKind = 0 // authd itself, or an operator on a node's local socket
	ActorToken     ActorKind = 1 // the access token whose ID is Entry.Actor
	ActorSetupLink ActorKind = 2 // the holder of a setup link
)

// commandsByCode is the table of all commands, indexed by code. A row has the function that applies
// the command, and one that returns what it acts on, its [target]. CONTRIBUTING.md lists the steps
// for a new one.
var commandsByCode = newCommandTable(
	define((*writer).setSettings, func(SetSettings) target { return target{etag: settingsETag} }),
	define((*writer).reschedule, noTenant),
	define((*writer).requestConsistencyCheck, noTenant),
	define((*writer).advanceTime, noTenant),
	define(auditSecret("dns-cookies", onNodes((*nodes.Nodes).SetCookieSecret)), noTenant),
	define((*writer).setKEK, noTenant),
	define((*writer).setStorageVersion, noTenant),
	define(onNodes((*nodes.Nodes).PutSecret), noTenant),
	define((*writer).reseal, noTenant),
	define((*writer).recordClusterEvent, noTenant),

	define(auditSecret("node-ca", onNodes((*nodes.Nodes).SetCA)), noTenant),
	define(onNodes((*nodes.Nodes).AdmitNode), noTenant),
	define(onNodes((*nodes.Nodes).EndJoin), noTenant),
	define(onNodes((*nodes.Nodes).MarkDown), noTenant),

	define(onPlatform((*platform.Config).PutZone), func(c platform.PutZone) target {
		return target{etag: zoneETag(c.Apex), creates: true}
	}),
	define(onPlatform((*platform.Config).RemoveZone), func(c platform.RemoveZone) target {
		return target{etag: zoneETag(c.Apex)}
	}),
	define(onPlatform((*platform.Config).RecordZoneStatus), noTenant),
	define(onPlatform((*platform.Config).RecordParentStatus), noTenant),
	define(onPlatform((*platform.Config).RecordPublishedNodes), noTenant),
	define(onPlatform((*platform.Config).PutNameServer), func(c platform.PutNameServer) target {
		return target{etag: nameServerETag(c.Label), creates: true}
	}),
	define(onPlatform((*platform.Config).RemoveNameServer), func(c platform.RemoveNameServer) target {
		return target{etag: nameServerETag(c.Label)}
	}),
	define(onPlatform((*platform.Config).PutSecondary), func(c platform.PutSecondary) target {
		return target{etag: secondaryETag(c.Name), creates: true}
	}),
	define(onPlatform((*platform.Config).RemoveSecondary), func(c platform.RemoveSecondary) target {
		return target{etag: secondaryETag(c.Name)}
	}),
	define(onPlatform((*platform.Config).RecordSecondaryStatus), func(c platform.RecordSecondaryStatus) target {
		return target{etag: secondaryETag(c.Name)}
	}),
	define((*writer).raiseSerial, noTenant),
	define(onPlatform((*platform.Config).PutPool), func(c platform.PutPool) target {
		return target{etag: poolETag(c.ID), creates: true}
	}),
	define((*writer).removePool, func(c platform.RemovePool) target { return target{etag: poolETag(c.ID)} }),

	define((*writer).addTenant, noTenant),
	define((*writer).patchTenant, func(c accounts.PatchTenant) target {
		return target{tenant: c.ID, effect: administers, etag: tenantETag(c.ID)}
	}),
	define((*writer).deleteTenant, func(c accounts.DeleteTenant) target {
		return target{tenant: c.ID, effect: administers, etag: tenantETag(c.ID)}
	}),
	define(onAccounts((*accounts.Accounts).AddAccessToken), noTenant),
	define(onAccounts((*accounts.Accounts).RevokeAccessToken), noTenant),
	define(onAccounts((*accounts.Accounts).MarkTokenPolling), noTenant),
	define(onAccounts((*accounts.Accounts).EndSession), noTenant),

	define(onAccounts((*accounts.Accounts).AddWebhook), noTenant),
	define(onAccounts((*accounts.Accounts).RemoveWebhook), noTenant),
	define(onAccounts((*accounts.Accounts).ReplayWebhook), noTenant),
	define(onAccounts((*accounts.Accounts).RecordDeliveries), noTenant),

	define((*writer).addDomain, func(c AddDomain) target { return target{tenant: c.Tenant} }),
	define((*writer).patchDomain, func(c PatchDomain) target {
		// An admin must be able to take an abuser out of a pool.
		return target{domain: c.ID, effect: administers, etag: domainETag(c.ID)}
	}),
	define((*writer).chooseHosts, func(c ChooseHosts) target { return target{domain: c.ID, etag: domainETag(c.ID)} }),
	define((*writer).setFromNames, func(c SetFromNames) target { return target{domain: c.ID, etag: domainETag(c.ID)} }),
	define((*writer).recordDNSCheck, func(c RecordDNSCheck) target { return target{domain: c.ID, effect: maintains} }),
	define((*writer).addSetupLink, func(c AddSetupLink) target { return target{domain: c.Domain} }),
	define((*writer).changeMode, func(c ChangeMode) target { return target{domain: c.Domain} }),
	define((*writer).deleteDomain, func(c DeleteDomain) target {
		return target{domain: c.ID, effect: administers, etag: domainETag(c.ID)}
	}),
	define((*writer).restoreDomain, func(c RestoreDomain) target { return target{domain: c.ID} }),
	define((*writer).recordDMARCReport, noTenant),
	define((*writer).setRecords, SetRecords.target),

	define((*writer).advanceDomain, func(c AdvanceDomain) target { return target{domain: c.ID, effect: maintains} }),
	define((*writer).recordWatermarks, noTenant),
	define((*writer).requestRotation, func(c RequestRotation) target { return target{domain: c.Domain} }),
	define((*writer).startRotation, StartRotation.target),
	define((*writer).advanceRotations, noTenant),
	define((*writer).confirmRevocation, noTenant),
	define((*writer).cancelRotation, noTenant),
)

// A target says which tenant, domain or other object a command acts on. The checks of permissions
// and preconditions, which run before every command, use only this description of it.
type target struct {
	domain ID     // the one existing domain that the command names, if any
	tenant string // the tenant that it affects; it defaults to the owner of domain
	effect effect // on that tenant
	// etag returns the ETag of the object that the command changes, or 0 if there is no such
	// object. It is nil if the command accepts no [Precondition].
	etag    func(State) apply.ETag
	creates bool // the command adds its object if that is missing
}

// An effect says whether a command could help its tenant to send, decides something else for the
// tenant, or is maintenance that every domain needs. That determines whether the command is allowed
// for a suspended tenant, or for one of the platform's own. The zero value is the most restricted.
type effect uint8

const (
	enablesSending effect = iota // it could help the tenant to send, so a suspension forbids it
	administers                  // it decides something else for the tenant
	maintains                    // it records what a node saw, or moves keys, which every domain needs
)

// noTenant returns the target of a command that concerns no single tenant.
func noTenant[C Command](C) target { return target{} }

// A commandInfo describes how to decode and apply one type of command.
type commandInfo struct {
	code               apply.Code
	name               string
	decode             func(body []byte) (Command, error)
	target             func(Command) target
	apply              func(*writer, Command) Result
	minStorageVersion  uint16 // the version that introduced the command, or 0 for the first
	hasVersionedFields bool   // some field has a storageVersionTag
}

// define returns the row of the command table for the command type C. rule is the function that
// applies it, and targetOf returns what it acts on. A command that a later storage version
// introduces must have a MinStorageVersion method.
func define[C Command](rule func(*writer, C) Result, targetOf func(C) target) commandInfo {
	var zero C
	info := commandInfo{
		code:               zero.Code(),
		name:               reflect.TypeFor[C]().Name(),
		decode:             decodeCommandBody[C],
		target:             func(c Command) target { return targetOf(c.(C)) },
		apply:              func(w *writer, c Command) Result { return rule(w, c.(C)) },
		hasVersionedFields: hasVersionTags(reflect.TypeFor[C](), map[reflect.Type]bool{}),
	}
	if c, ok := any(zero).(interface{ MinStorageVersion() uint16 }); ok {
		info.minStorageVersion = c.MinStorageVersion()
	}
	return info
}

// A subRule is a method that applies the command C to T, the data of a subpackage such as accounts.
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
	if next, ok := Command(c).(SetStorageVersion); ok && next.StorageVersion.Number > MaxStorageVersion {
		if err := next.StorageVersion.Check(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// batchFormatVersion is the first byte of a Raft log entry that holds commands. A change to the
// envelope needs a new version, which must be below 32, because package cluster uses the other
// values.
const batchFormatVersion = 1

// An entryEnvelope is the encoding of an Entry in the log.
type entryEnvelope struct {
	_           struct{} `cbor:",toarray"`
	Code        apply.Code
	At          int64
	Actor       string
	Source      string
	Reason      string
	Body        cbor.RawMessage
	Idempotency *Idempotency  // nil if not set
	If          *Precondition // nil if not set
	Kind        ActorKind
}

// maxEnvelopeOverhead is the maximum encoded size of an entry without its strings, ETags and
// command, and maxEncodedETagSize that of one ETag. Both are in bytes.
const (
	maxEnvelopeOverhead = 132
	maxEncodedETagSize  = 9
)

// Encode validates e and caches the encoding of its command for [EncodeBatch]. It returns an upper
// bound on the size of e in a batch, in bytes.
func (e *Entry) Encode() (size int, err error) {
	if e.Command == nil {
		return 0, errors.New("entry has no command")
	}
	if err := e.check(); err != nil {
		return 0, err
	}
	if e.encodedCommand == nil {
		if e.encodedCommand, err = apply.Marshal(e.Command); err != nil {
			return 0, fmt.Errorf("encode command with code %d: %w", e.Command.Code(), err)
		}
	}
	size = len(e.encodedCommand) + len(e.Actor) + len(e.Source) + len(e.Reason)
	return size + len(e.Precondition.ETags)*maxEncodedETagSize + maxEnvelopeOverhead, nil
}

// EncodeBatch encodes entries as the data of one Raft log entry. The encoding is deterministic. It
// fails if there are more than MaxBatchCommands entries or the result exceeds 4 MiB.
func EncodeBatch(entries []Entry) ([]byte, error) {
	if len(entries) == 0 || len(entries) > MaxBatchCommands {
		return nil, fmt.Errorf("encode batch: %d commands, want 1 to %d", len(entries), MaxBatchCommands)
	}
	out := make([]entryEnvelope, len(entries))
	for i := range entries {
		e := entries[i] // copy, because Encode modifies the entry
		if _, err := e.Encode(); err != nil {
			return nil, fmt.Errorf("encode batch: entry %d: %w", i, err)
		}
		out[i] = entryEnvelope{
			Code:   e.Command.Code(),
			At:     e.At,
			Actor:  e.Actor,
			Source: e.Source,
			Reason: e.Reason,
			Body:   e.encodedCommand,
			Kind:   e.ActorKind,
		}
		if e.Idempotency.isSet() {
			out[i].Idempotency = &entries[i].Idempotency
		}
		if e.Precondition.isSet() {
			out[i].If = &entries[i].Precondition
		}
	}
	data, err := apply.Marshal(out)
	if err != nil {
		return nil, fmt.Errorf("encode batch: %w", err)
	}
	if len(data)+1 > maxBatchBytes {
		return nil, fmt.Errorf("encode batch: %d bytes, want at most %d", len(data)+1, maxBatchBytes)
	}
	return append([]byte{batchFormatVersion}, data...), nil
}

// check validates the metadata of e.
func (e Entry) check() error {
	switch {
	case e.At < 0:
		return fmt.Errorf("time %d is before 1970", e.At)
	case len(e.Actor) > maxActorLen:
		return fmt.Errorf("actor has %d bytes, want at most %d", len(e.Actor), maxActorLen)
	case e.ActorKind > ActorSetupLink:
		return fmt.Errorf("unknown actor kind %d", e.ActorKind)
	case len(e.Source) > maxClientAddressLen:
		return fmt.Errorf("source has %d bytes, want at most %d", len(e.Source), maxClientAddressLen)
	case len(e.Reason) > apply.MaxReasonLen:
		return fmt.Errorf("reason has %d bytes, want at most %d", len(e.Reason), apply.MaxReasonLen)
	case len(e.Precondition.ETags) > MaxPreconditionETags:
		return fmt.Errorf("condition has %d ETags, want at most %d", len(e.Precondition.ETags), MaxPreconditionETags)
	}
	return nil
}

// DecodeBatch decodes the output of [EncodeBatch]. If the format or a command is not recognized,
// the error wraps [ErrIncompatibleRelease]. Log entries are protected by checksums on disk and in
// transit, so corruption is not the likely cause.
func DecodeBatch(data []byte) ([]Entry, error) {
	if len(data) == 0 {
		return nil, errors.New("decode batch: no data")
	}
	if len(data) > maxBatchBytes {
		return nil, fmt.Errorf("decode batch: %d bytes, want at most %d", len(data), maxBatchBytes)
	}
	if data[0] != batchFormatVersion {
		return nil, fmt.Errorf("decode batch: %w",
			incompatibleReleaseError("unsupported version %d, want %d", data[0], batchFormatVersion))
	}
	var in []entryEnvelope
	if err := apply.Unmarshal(data[1:], &in); err != nil {
		return nil, fmt.Errorf("decode batch: %w", incompatibleReleaseError("%w", err))
	}
	if len(in) == 0 || len(in) > MaxBatchCommands {
		return nil, fmt.Errorf("decode batch: %d commands, want 1 to %d", len(in), MaxBatchCommands)
	}
	entries := make([]Entry, len(in))
	for i, env := range in {
		info, ok := lookupCommand(env.Code)
		if !ok {
			return nil, fmt.Errorf("decode batch: entry %d: %w",
				i, incompatibleReleaseError("unknown command code %d", env.Code))
		}
		c, err := info.decode(env.Body)
		if err != nil {
			return nil, fmt.Errorf("decode batch: entry %d: %w", i, err)
		}
		entries[i] = Entry{
			At:        env.At,
			Actor:     env.Actor,
			ActorKind: env.Kind,
			Source:    env.Source,
			Reason:    env.Reason,
			Command:   c,
		}
		if env.Idempotency != nil {
			entries[i].Idempotency = *env.Idempotency
		}
		if env.If != nil {
			entries[i].Precondition = *env.If
		}
		if err := entries[i].check(); err != nil {
			return nil, fmt.Errorf("decode batch: entry %d: %w", i, err)
		}
	}
	return entries, nil
}
