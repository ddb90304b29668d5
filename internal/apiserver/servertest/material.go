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

// This is what the API needs of a *keyring.Maker: IDs, keys and secrets.

func (r *Replica) NewID() (state.ID, error) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.NumIDs++
	return state.ID{0: byte(r.NumIDs), 1: byte(r.NumIDs >> 8), 15: 1}, nil
}

func (r *Replica) NewDomainID(zone.Name, string) (state.ID, error) { return r.NewID() }

// Proves takes the first byte of an ID for the proof.
func (r *Replica) VerifyDomainID(id state.ID, _ zone.Name, _ string) keyring.IDProof {
	return keyring.IDProof(id[0] % 3)
}

func (r *Replica) DerivedKey(purpose string) (key [32]byte, err error) {
	return sha256.Sum256([]byte(purpose)), r.DerivedKeyErr
}

func (r *Replica) OpenSecret(name string) ([]byte, error) {
	s, ok := r.State().Nodes().Secret(name)
	if !ok {
		return nil, keyring.ErrNoSecret
	}
	return slices.Clone(s.Sealed[keys.SealedOverhead:]), nil
}

func (r *Replica) SealSecret(name string, plaintext []byte) (nodes.Secret, error) {
	return nodes.Secret{Name: name, Sealed: append(make([]byte, keys.SealedOverhead), plaintext...)}, nil
}

func (r *Replica) GenerateInitialKeys(ctx context.Context, _ fairqueue.Flow, domainID state.ID, mode keys.SelectorMode, algorithms []keys.Algorithm) (active, standby []keys.Material, err error) {
	if r.KeySourceBlocked {
		<-ctx.Done()
		return nil, nil, fmt.Errorf("taking a key: %w", ctx.Err())
	}
	id := uint32(1)
	for _, list := range []*[]keys.Material{&active, &standby} {
		for _, a := range algorithms {
			pair, err := r.source.TakePair(ctx, a)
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
	return keys.Material{Algorithm: p.Algorithm(), Selector: selector, Sealed: sealed, Payload: p.Payload(), ID: id}, err
}

func (r *Replica) GenerateNextKeys(ctx context.Context, _ fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error) {
	d, ok := r.State().Domain(id)
	if !ok {
		return nil, errors.New("no such domain")
	}
	ring := d.Ring()
	var list []keys.Material
	for i, a := range algorithms {
		pair, err := r.source.TakePair(ctx, a)
		if err != nil {
			return nil, err
		}
		slot, err := ring.NextPlacement(a, r.ClusterTime)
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

func (r *Replica) SealImportedKey(domainID state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error) {
	if selector == "" {
		selector = r.newSelector()
	}
	m, err := r.sealKey(domainID, id, selector, p)
	m.Imported = true
	return m, err
}

func (r *Replica) OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error) {
	if r.FailReads {
		return nil, errors.New("no such key-encryption key")
	}
	r.NumKeyOpens++
	compact, err := r.KEKs.Open(keys.SealBinding{Owner: d.ID.String(), Selector: k.Selector, KeyID: k.ID}, k.Sealed)
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompact(k.Payload, compact)
}
