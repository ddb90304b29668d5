package state

import (
	"errors"
	"fmt"

	"authd/cluster/state/apply"

	"github.com/fxamacker/cbor/v2"
)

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
