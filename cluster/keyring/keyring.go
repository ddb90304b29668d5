package keyring

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"authd/keys"
	"authd/state"
)

// A Config configures a [Keyring]. All fields are required.
type Config struct {
	// State returns the state that this node has applied.
	State func() state.State
	// KEKs seals and opens keys and secrets, and PairSource supplies key pairs.
	KEKs       keys.KEKStore
	PairSource keys.PairSource
	Now        func() time.Time
	Random     io.Reader
}

// A Keyring generates IDs, DKIM keys and secrets, and encrypts and decrypts the latter two. It is
// safe for concurrent use.
type Keyring struct {
	config Config

	mu                 sync.Mutex // guards the fields below, which belong to CheckSealing
	lastCheckAt        time.Time
	checkedKEKVersions []uint16 // the node's KEK versions at lastCheckAt
	nextDomainToCheck  state.ID
	lastErr            error
}

// New returns a Keyring with the given configuration.
func New(config Config) *Keyring {
	return &Keyring{config: config}
}

// NewID generates a random ID.
func (kr *Keyring) NewID() (state.ID, error) {
	var id state.ID
	if _, err := io.ReadFull(kr.config.Random, id[:]); err != nil {
		return id, fmt.Errorf("generating ID: %w", err)
	}
	return id, kr.checkIDUnused(id)
}

// takePair takes a pair from the source.
func (kr *Keyring) takePair(ctx context.Context, a keys.Algorithm, urgent bool) (*keys.Pair, error) {
	if source, ok := kr.config.PairSource.(keys.UrgentPairSource); ok && urgent {
		return source.TakePairNow(a) // on a busy host, TakePair yields only one pair a second
	}
	return kr.config.PairSource.TakePair(ctx, a)
}

// GenerateKeys returns one new key per algorithm, encrypted so that it can be decrypted only as a
// key of the domain id. If urgent is set, it does not wait for idle CPUs.
func (kr *Keyring) GenerateKeys(
	ctx context.Context, id state.ID, algorithms []keys.Algorithm, urgent bool,
) ([]keys.Key, error) {
	list := make([]keys.Key, len(algorithms))
	for i, a := range algorithms {
		p, err := kr.takePair(ctx, a, urgent)
		if err != nil {
			return nil, fmt.Errorf("generating %s key: %w", a, err)
		}
		if list[i], err = kr.sealPair(id, p); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// SealImportedKey encrypts a pair from [keys.ParsePrivate], so that it can be decrypted only as a
// key of the domain id.
func (kr *Keyring) SealImportedKey(id state.ID, p *keys.Pair) (keys.Key, error) {
	k, err := kr.sealPair(id, p)
	k.Imported = true
	return k, err
}

// sealPair encrypts p so that it can be decrypted only as a key of the domain id.
// [keys.ParsePrivate] or the [keys.PairSource] must have checked p.
func (kr *Keyring) sealPair(id state.ID, p *keys.Pair) (keys.Key, error) {
	k := keys.Key{Payload: p.Payload()}
	compact := p.CompactPrivateKey()
	defer clear(compact)
	sealed, err := kr.seal(k.Binding(id.String()), compact)
	if err != nil {
		return keys.Key{}, fmt.Errorf("sealing key: %w", err)
	}
	k.SealedPrivateKey = sealed
	return k, nil
}

// OpenKey decrypts the private key of k, which must be a key of domain d.
func (kr *Keyring) OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error) {
	compact, err := kr.OpenCompactKey(d, k)
	if err != nil {
		return nil, err
	}
	defer clear(compact)
	p, err := keys.PairFromCompactKey(k.Payload, compact)
	if err != nil {
		return nil, fmt.Errorf("decrypting key %s: %w", k.Fingerprint(), err)
	}
	return p, nil
}

// OpenCompactKey is like [Keyring.OpenKey], but returns [keys.Pair.CompactPrivateKey], the form in
// which the key is stored, and so saves the cost of building a usable key from it. The caller
// should clear the result after use.
func (kr *Keyring) OpenCompactKey(d *state.Domain, k keys.Key) ([]byte, error) {
	compact, err := kr.config.KEKs.Open(k.Binding(d.ID.String()), k.SealedPrivateKey)
	if err != nil {
		return nil, fmt.Errorf("%w: decrypting key %s: %w", ErrWrongKEK, k.Fingerprint(), err)
	}
	return compact, nil
}

// checkIDUnused returns an error if id belongs to an existing or deleted domain.
func (kr *Keyring) checkIDUnused(id state.ID) error {
	st := kr.config.State()
	if _, used := st.Domain(id); used || st.IsTombstoned(id) {
		return errors.New("generating ID: the ID is already in use, so this host's random number generator is broken")
	}
	return nil
}
