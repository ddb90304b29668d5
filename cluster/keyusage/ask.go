package keyusage

import (
	"context"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// gatherTime is how long nodes have to answer.
const gatherTime = 5 * time.Second

// question is what one node asks another about its Record. Without a field, it asks which mail
// servers the node knows.
type question struct {
	Keys       *keysAsk   `cbor:"1,keyasint,omitempty"`
	Deliveries *handedAsk `cbor:"2,keyasint,omitempty"`
	Signatures *signedAsk `cbor:"3,keyasint,omitempty"`
}

// Answer answers what another node's Record asks.
func (r *Tracker) HandleRequest(ctx context.Context, ask []byte) (any, error) {
	var q question
	if err := cbor.Unmarshal(ask, &q); err != nil {
		return nil, err
	}
	return r.answer(ctx, q)
}

func (r *Tracker) answer(ctx context.Context, q question) (any, error) {
	switch {
	case q.Keys != nil:
		return r.tellKeys(ctx, *q.Keys)
	case q.Deliveries != nil:
		return r.tellHanded(ctx, *q.Deliveries)
	case q.Signatures != nil:
		return r.tellSigned(ctx, *q.Signatures)
	}
	return r.tellSigners(), nil
}

// askAll asks every serving node, this one included. take gets one answer after the other.
func askAll[Reply any](ctx context.Context, r *Tracker, q question, take func(node string, reply Reply, err error)) {
	ctx, cancel := context.WithTimeout(ctx, gatherTime)
	defer cancel()
	var mu sync.Mutex // held while take runs
	var wg sync.WaitGroup
	for _, node := range r.c.ServingNodes() {
		wg.Go(func() {
			var reply Reply
			var err error
			if node == r.c.ID {
				var own any
				own, err = r.answer(ctx, q)
				reply, _ = own.(Reply)
			} else {
				err = r.c.CallNode(ctx, node, q, &reply)
			}
			mu.Lock()
			defer mu.Unlock()
			take(node, reply, err)
		})
	}
	wg.Wait()
}
