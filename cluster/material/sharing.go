package material

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/keys"
)

const (
	// maxLent is how many pairs one call carries, and lendTime how long the node that
	// is asked waits for the first: its key generator makes some twenty a second.
	maxLent  = 16
	lendTime = 5 * time.Second
	// lendPause is the pause before it checks again what it could do without.
	lendPause = 50 * time.Millisecond
	// lendRest is how long a node is left alone that had none or did not answer, and
	// badRest one that gave what is no good.
	lendRest = 5 * time.Second
	badRest  = 10 * time.Minute
	// admittedFew is how many pairs a node remembers at least, to take none twice. It
	// is more than can wait for their place in the machine, which knows the others.
	admittedFew = 4 * keys.MaxStock
)

// sharing shares RSA keys between the nodes. If a node needs a key and has none ready, it
// asks all voters for keys that they can spare. So a leader that rotates many domains uses the
// key generators of all nodes.
//
// The sender encrypts a key for the node that asked, and forgets it. So each key is in one place
// at a time. If a call fails, the key is lost, and nothing else.
//
// The node that asked opens and checks each key, for 3 % of what it cost to make. Keys are
// not sealed for their domain by the node that made them: a key would be lost each time the
// domain changed meanwhile.
type sharing struct {
	c      Config
	sealer *sealer
	pool   keys.Shared // nil: the source shares nothing

	taken, refused atomic.Uint64

	// mu guards what follows.
	mu            sync.Mutex
	asking        map[string]bool // nodes that are being asked
	resting       map[string]time.Time
	recent, older map[[sha256.Size]byte]bool // public keys of pairs admitted
}

func newSharing(c Config, s *sealer) *sharing {
	m := &sharing{c: c, sealer: s, asking: make(map[string]bool), resting: make(map[string]time.Time), recent: make(map[[sha256.Size]byte]bool)}
	m.pool, _ = c.Source.(keys.Shared)
	return m
}

// question asks a node for pairs that it can do without.
type question struct {
	Most int `cbor:"1,keyasint"`
}

type reply struct {
	Pairs []sealedPair `cbor:"1,keyasint"`
}

// Answer answers what another node's Maker asks.
func (mk *Maker) Answer(ctx context.Context, peer string, ask []byte) (any, error) {
	var q question
	if err := cbor.Unmarshal(ask, &q); err != nil {
		return nil, err
	}
	pairs, err := mk.sharing.give(ctx, peer, q.Most)
	return reply{Pairs: pairs}, err
}

// sealedPair is a pair on its way from one node to another.
type sealedPair struct {
	Payload string `cbor:"1,keyasint"`
	Sealed  []byte `cbor:"2,keyasint"` // under the cluster's key-encryption key
}

// passage binds a sealed pair to its public key and its way: it opens for no other
// node, and for no key of a domain, whose IDs look otherwise.
func passage(from, to, payload string) keys.Binding {
	return keys.Binding{Owner: "pair from " + from + " to " + to, Selector: payload}
}

// run asks the voters whenever this node's key generator had no pair ready.
func (m *sharing) run() {
	if m.pool == nil {
		return
	}
	var asked sync.WaitGroup
	defer asked.Wait()
	for {
		select {
		case <-m.pool.Starved():
		case <-m.c.Life.Done():
			return
		}
		if m.c.Fenced() || !m.sealer.holds() {
			continue
		}
		for _, node := range m.c.Voters() {
			if m.begin(node) {
				asked.Go(func() { m.end(node, m.takeFrom(node)) })
			}
		}
	}
}

// begin says whether a node is to be asked now. One goroutine asks each, so that a slow
// node holds up nobody.
func (m *sharing) begin(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.asking[id] || time.Now().Before(m.resting[id]) {
		return false
	}
	m.asking[id] = true
	return true
}

func (m *sharing) end(id string, rest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.asking, id)
	m.resting[id] = time.Now().Add(rest)
}

// takeFrom takes pairs of a node while this one lacks some, and says how long to
// leave it alone.
func (m *sharing) takeFrom(node string) (rest time.Duration) {
	for m.c.Life.Err() == nil {
		lack := min(m.pool.Lack(), maxLent)
		if lack == 0 {
			return 0
		}
		ctx, cancel := context.WithTimeout(m.c.Life, 2*lendTime)
		var r reply
		err := m.c.Ask(ctx, node, question{lack}, &r)
		cancel()
		if err != nil {
			m.c.Logger.Debug("asking for keys", "peer", node, "error", err)
			return lendRest
		}
		if len(r.Pairs) == 0 {
			return lendRest
		}
		if err := m.takeAll(node, r.Pairs, lack); err != nil {
			if m.c.Life.Err() == nil {
				m.refused.Add(1)
				m.c.Logger.Warn("a key that another node made is refused, and no more are taken of it for some time", "peer", node, "error", err, "rest", badRest)
			}
			return badRest
		}
	}
	return 0
}

// takeAll checks pairs and puts them where this node's own are.
func (m *sharing) takeAll(from string, list []sealedPair, most int) error {
	if len(list) > most {
		return fmt.Errorf("%d pairs where %d were asked for", len(list), most)
	}
	for _, s := range list {
		p, err := m.admit(from, s)
		if err != nil {
			return err
		}
		if err := m.pool.Put(m.c.Life, p); err != nil {
			return err
		}
		m.taken.Add(1)
	}
	return nil
}

// admit opens a pair that another node made, and takes nothing on trust.
func (m *sharing) admit(from string, s sealedPair) (*keys.Pair, error) {
	compact, err := m.c.KEKs.Open(passage(from, m.c.ID, s.Payload), s.Sealed)
	if err != nil {
		return nil, err
	}
	defer clear(compact)
	p, err := keys.Admit(s.Payload, compact)
	if err != nil {
		return nil, err
	}
	if m.c.Machine().Publishes(s.Payload) || !m.first(s.Payload) {
		return nil, errors.New("the key is in use, or was given before")
	}
	return p, nil
}

// first says whether a public key was not admitted before, and notes it.
func (m *sharing) first(payload string) bool {
	sum := sha256.Sum256([]byte(payload))
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.recent[sum] || m.older[sum] {
		return false
	}
	if len(m.recent) == admittedFew {
		m.older, m.recent = m.recent, make(map[[sha256.Size]byte]bool)
	}
	m.recent[sum] = true
	return true
}

// forget lets a pair come back that this node gives away: nodes that lack pairs at the
// same time pass them on to each other.
func (m *sharing) forget(payload string) {
	sum := sha256.Sum256([]byte(payload))
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.recent, sum)
	delete(m.older, sum)
}

// give answers a node that lacks pairs with what this one can do without.
func (m *sharing) give(ctx context.Context, to string, most int) (list []sealedPair, err error) {
	if m.pool == nil || !m.pool.Makes() || m.c.Fenced() || !m.sealer.holds() {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, lendTime)
	defer cancel()
	for {
		for len(list) < min(most, maxLent) {
			p, ok := m.pool.TakeSpare()
			if !ok {
				break
			}
			s, err := m.sealFor(to, p)
			if err != nil {
				return nil, err
			}
			m.forget(s.Payload)
			list = append(list, s)
		}
		if len(list) > 0 {
			return list, nil
		}
		select {
		case <-time.After(lendPause):
		case <-ctx.Done():
			return nil, nil
		case <-m.c.Life.Done():
			return nil, nil
		}
	}
}

func (m *sharing) sealFor(to string, p *keys.Pair) (sealedPair, error) {
	compact := p.Compact()
	defer clear(compact)
	sealed, err := m.sealer.seal(passage(m.c.ID, to, p.Payload()), compact)
	return sealedPair{Payload: p.Payload(), Sealed: sealed}, err
}
