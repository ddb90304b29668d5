package keyring

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/keys"
)

// Config is what New needs. All fields are required.
type Config struct {
	// Machine is the state as applied here.
	State func() state.State
	// KEKs encrypts and decrypts, Source makes key pairs.
	KEKs   keys.KEKStore
	Source keys.PairSource
	Now    func() time.Time
	Random io.Reader
}

// Maker makes, encrypts and opens keys and secrets. Safe for concurrent use.
type Keyring struct {
	config    Config
	pairQueue *fairqueue.Queue // who gets the next key
	sealer    *sealer
}

// New returns a Maker.
func New(config Config) *Keyring {
	return &Keyring{config: config, pairQueue: fairqueue.New(1), sealer: &sealer{config: config}}
}

// NewID draws an ID that proves nothing: for all that has one beside domains. See NewDomainID.
func (kr *Keyring) NewID() (state.ID, error) {
	var id state.ID
	if _, err := io.ReadFull(kr.config.Random, id[:]); err != nil {
		return id, fmt.Errorf("drawing ID: %w", err)
	}
	return id, kr.checkIDUnused(id)
}

// takePair takes a pair from the source. RSA pairs take time to make, so who wants one
// waits for its turn: see Turns.
func (kr *Keyring) takePair(ctx context.Context, flow fairqueue.Flow, a keys.Algorithm, emergency bool) (*keys.Pair, error) {
	if a == keys.RSA2048 {
		if err := kr.pairQueue.Acquire(ctx, flow, emergency); err != nil {
			return nil, fmt.Errorf("taking a key of %s: %w", a, err)
		}
		defer kr.pairQueue.Release()
	}
	var p *keys.Pair
	var err error
	if urgent, ok := kr.config.Source.(keys.UrgentPairSource); ok && emergency {
		p, err = urgent.TakePairNow(a) // on a busy host, Take yields only one pair a second
	} else {
		p, err = kr.config.Source.TakePair(ctx, a)
	}
	if err != nil {
		return nil, fmt.Errorf("taking a key of %s: %w", a, err)
	}
	return p, nil
}

// standbyPatience is how long a new domain waits for its second keys. A busy machine makes a key in one to two seconds.
const standbyTimeout = 3 * time.Second

// FirstKeys makes the first keys of a new domain: an active one for each
// algorithm, waiting for the source, and a standby for each, unless others wait for a
// key or the source has none within standbyPatience. A standby that comes with the domain needs no
// ready time, because its name was never answered before. Each key takes a turn of a flow.
func (kr *Keyring) GenerateInitialKeys(ctx context.Context, flow fairqueue.Flow, domainID state.ID, mode keys.SelectorMode, algorithms []keys.Algorithm) (active, standby []keys.Material, err error) {
	id := uint32(1) // keys.Start counts through active, then standby
	for _, a := range algorithms {
		p, err := kr.takePair(ctx, flow, a, false)
		if err != nil {
			return nil, nil, err
		}
		m, err := kr.sealPair(domainID, initialPlacement(mode, id, a, 1), p)
		if err != nil {
			return nil, nil, err
		}
		active, id = append(active, m), id+1
	}
	standbyCtx, cancel := context.WithTimeout(ctx, standbyTimeout)
	defer cancel()
	for _, a := range algorithms {
		if a == keys.RSA2048 && kr.pairQueue.HasOtherWaiters(flow) {
			continue
		}
		p, err := kr.takePair(standbyCtx, flow, a, false)
		if err != nil {
			continue
		}
		m, err := kr.sealPair(domainID, initialPlacement(mode, id, a, 2), p)
		if err != nil {
			return nil, nil, err
		}
		standby, id = append(standby, m), id+1
	}
	return active, standby, nil
}

// firstPlace is where keys.Start puts a key of a new ring.
func initialPlacement(mode keys.SelectorMode, id uint32, a keys.Algorithm, slot uint8) keys.Placement {
	p := keys.Placement{ID: id}
	if mode == keys.FixedSlots {
		p.Selector = keys.SlotLabel(a, slot)
	}
	return p
}

// NextKeys makes sealed key material for a domain, a key of each algorithm, to be
// put into its ring by one command in that order: takes checked pairs from the
// source, mints selectors (in minted mode) and seals for the next places in the
// ring as it is now. It takes a turn of a flow. In an emergency, that is one of the registered domain, and goes before the others.
func (kr *Keyring) GenerateNextKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error) {
	d, ok := kr.config.State().Domain(id)
	if !ok {
		return nil, fmt.Errorf("making keys: no domain %s", id)
	}
	ring := d.Ring()
	at := kr.config.Now().Unix()
	list := make([]keys.Material, len(algorithms))
	for i, a := range algorithms {
		placement, err := ring.NextPlacement(a, max(at, kr.config.State().Time()))
		if err != nil {
			return nil, fmt.Errorf("finding a place for a key of %s: %w", a, err)
		}
		placement.ID += uint32(i)
		_, emergency := ring.PendingSwitch[a]
		if emergency = emergency && d.State != state.DomainPending; emergency {
			flow = fairqueue.Flow{Bucket: string(cmp.Or(d.PaidDomain, d.Name)), Account: d.Tenant}
		}
		p, err := kr.takePair(ctx, flow, a, emergency)
		if err != nil {
			return nil, err
		}
		if list[i], err = kr.sealPair(id, placement, p); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// Import makes sealed key material from a pair that the operator brings with a
// new domain, as its id-th key counted from 1. In slots mode selector is the slot.
func (kr *Keyring) SealImportedKey(domainID state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error) {
	if err := p.SelfTest(); err != nil {
		return keys.Material{}, fmt.Errorf("checking the key of selector %q: %w", selector, err)
	}
	m, err := kr.sealPair(domainID, keys.Placement{ID: id, Selector: selector}, p)
	m.Imported = true
	return m, err
}

// seal seals a pair for a place, minting its selector where the place has none.
// Pairs of a keys.Source were checked by signing already.
func (kr *Keyring) sealPair(id state.ID, placement keys.Placement, p *keys.Pair) (keys.Material, error) {
	var err error
	if placement.Selector == "" {
		if placement.Selector, err = keys.NewUniqueSelector(kr.config.Random, kr.config.Now()); err != nil {
			return keys.Material{}, err
		}
	}
	sealed, err := kr.sealer.seal(keys.SealBinding{Owner: id.String(), Selector: placement.Selector, KeyID: placement.ID}, p.CompactPrivateKey())
	if err != nil {
		return keys.Material{}, fmt.Errorf("sealing key %q: %w", placement.Selector, err)
	}
	return keys.Material{
		Algorithm: p.Algorithm(), Selector: placement.Selector, ID: placement.ID,
		Sealed: sealed, Payload: p.Payload(),
	}, nil
}

// OpenKey opens the sealed key for a signer.
func (kr *Keyring) OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error) {
	if k.PublicOnly {
		return nil, fmt.Errorf("opening key %q: its private key is kept elsewhere", k.Selector)
	}
	compact, err := kr.config.KEKs.Open(keys.SealBinding{Owner: d.ID.String(), Selector: k.Selector, KeyID: k.ID}, k.Sealed)
	if err != nil {
		return nil, fmt.Errorf("opening key %q: %w", k.Selector, err)
	}
	p, err := keys.PairFromCompact(k.Payload, compact)
	if err != nil {
		return nil, fmt.Errorf("opening key %q: %w", k.Selector, err)
	}
	return p, nil
}
