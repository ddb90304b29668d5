package servertest

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"authd/cluster/fairqueue"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
	"authd/zone"
)

// The methods in this file replace the node's keyring, which generates IDs, keys and secrets.

// NewID returns the next ID of a predictable sequence.
func (r *Replica) NewID() (state.ID, error) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.NumGeneratedIDs++
	return state.ID{0: byte(r.NumGeneratedIDs), 1: byte(r.NumGeneratedIDs >> 8), 15: 1}, nil
}

// NewDomainID is like NewID, and ignores the domain and tenant.
func (r *Replica) NewDomainID(zone.Name, string) (state.ID, error) { return r.NewID() }

// VerifyDomainID derives its result from the first byte of id, so that tests can choose it.
func (r *Replica) VerifyDomainID(id state.ID, _ zone.Name, _ string) keyring.DomainIDProof {
	return keyring.DomainIDProof(id[0] % 3)
}

// DerivedKey returns the SHA-256 hash of purpose, and r.DerivedKeyErr.
func (r *Replica) DerivedKey(purpose string) (key [32]byte, err error) {
	return sha256.Sum256([]byte(purpose)), r.DerivedKeyErr
}

// OpenSecret returns a secret that SealSecret has wrapped.
func (r *Replica) OpenSecret(name string) ([]byte, error) {
	s, ok := r.State().Nodes().Secret(name)
	if !ok {
		return nil, keyring.ErrNoSecret
	}
	return slices.Clone(s.Sealed[keys.SealedOverhead:]), nil
}

// SealSecret pads plaintext to the length of a sealed secret, without encrypting it.
func (r *Replica) SealSecret(name string, plaintext []byte) (nodes.Secret, error) {
	return nodes.Secret{Name: name, Sealed: append(make([]byte, keys.SealedOverhead), plaintext...)}, nil
}

// GenerateInitialKeys returns an active and a standby key for each algorithm.
func (r *Replica) GenerateInitialKeys(ctx context.Context, _ fairqueue.Flow, domainID state.ID, mode keys.SelectorMode, algorithms []keys.Algorithm) (active, standby []keys.Material, err error) {
	if r.KeySourceBlocked {
		<-ctx.Done()
		return nil, nil, fmt.Errorf("generate key: %w", ctx.Err())
	}
	id := uint32(1)
	for _, list := range []*[]keys.Material{&active, &standby} {
		for _, a := range algorithms {
			pair, err := r.keySource.TakePair(ctx, a)
			if err != nil {
				return nil, nil, err
			}
			selector := keys.SlotLabel(a, 1)
			if list == &standby {
				selector = keys.SlotLabel(a, 2)
			}
			if mode == keys.UniqueSelectors {
				selector = r.newSelector()
			}
			m, err := r.sealKey(domainID, id, selector, pair)
			if err != nil {
				return nil, nil, err
			}
			*list, id = append(*list, m), id+1
		}
	}
	return active, standby, nil
}

func (r *Replica) newSelector() string {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.numSelectors++
	return fmt.Sprintf("2701-aaaa%02d", r.numSelectors)
}

func (r *Replica) sealKey(domainID state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error) {
	sealed, err := r.KEKs.Seal(rand.Reader, keys.SealBinding{Owner: domainID.String(), Selector: selector, KeyID: id}, p.CompactPrivateKey())
	return keys.Material{Algorithm: p.Algorithm(), Selector: selector, SealedPrivateKey: sealed, Payload: p.Payload(), SealedForKeyID: id}, err
}

// GenerateNextKeys returns a new standby key for each algorithm.
func (r *Replica) GenerateNextKeys(ctx context.Context, _ fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error) {
	d, ok := r.State().Domain(id)
	if !ok {
		return nil, errors.New("no such domain")
	}
	ring := d.Ring()
	var list []keys.Material
	for i, a := range algorithms {
		pair, err := r.keySource.TakePair(ctx, a)
		if err != nil {
			return nil, err
		}
		slot, err := ring.NextIDAndSelector(a, r.ClusterTime)
		if err != nil {
			return nil, err
		}
		if ring.Mode == keys.UniqueSelectors {
			slot.Selector = r.newSelector()
		}
		m, err := r.sealKey(id, slot.ID+uint32(i), slot.Selector, pair)
		if err != nil {
			return nil, err
		}
		list = append(list, m)
	}
	return list, nil
}

// SealImportedKey seals p, and chooses a selector if none is given.
func (r *Replica) SealImportedKey(domainID state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error) {
	if selector == "" {
		selector = r.newSelector()
	}
	m, err := r.sealKey(domainID, id, selector, p)
	m.Imported = true
	return m, err
}

// OpenKey decrypts the private key of k, unless r.FailKeyOpensAndSnapshots is set.
func (r *Replica) OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error) {
	if r.FailKeyOpensAndSnapshots {
		return nil, errors.New("no such key-encryption key")
	}
	r.NumKeyOpens++
	compact, err := r.KEKs.Open(keys.SealBinding{Owner: d.ID.String(), Selector: k.Selector, KeyID: k.ID}, k.SealedPrivateKey)
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompactKey(k.Payload, compact)
}
