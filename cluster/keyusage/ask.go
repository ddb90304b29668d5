package keyusage

import (
	"context"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// gatherTime is how long nodes have to answer.
const replyTimeout = 5 * time.Second

// question is what one node asks another about its Record. Without a field, it asks which mail
// servers the node knows.
type request struct {
	Keys       *keysRequest       `cbor:"1,keyasint,omitempty"`
	Deliveries *deliveriesRequest `cbor:"2,keyasint,omitempty"`
	Signatures *signaturesRequest `cbor:"3,keyasint,omitempty"`
}

// Answer answers what another node's Record asks.
func (t *Tracker) HandleRequest(ctx context.Context, body []byte) (any, error) {
	var req request
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	return t.handle(ctx, req)
}

func (t *Tracker) handle(ctx context.Context, req request) (any, error) {
	switch {
	case req.Keys != nil:
		return t.handleKeysRequest(ctx, *req.Keys)
	case req.Deliveries != nil:
		return t.handleDeliveriesRequest(ctx, *req.Deliveries)
	case req.Signatures != nil:
		return t.handleSignaturesRequest(ctx, *req.Signatures)
	}
	return t.handleSignersRequest(), nil
}

// askAll asks every serving node, this one included. take gets one answer after the other.
func queryAllNodes[Reply any](ctx context.Context, t *Tracker, req request, onReply func(node string, reply Reply, err error)) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	var mu sync.Mutex // held while take runs
	var wg sync.WaitGroup
	for _, node := range t.config.ServingNodes() {
		wg.Go(func() {
			var reply Reply
			var err error
			if node == t.config.ID {
				var local any
				local, err = t.handle(ctx, req)
				reply, _ = local.(Reply)
			} else {
				err = t.config.CallNode(ctx, node, req, &reply)
			}
			mu.Lock()
			defer mu.Unlock()
			onReply(node, reply, err)
		})
	}
	wg.Wait()
}
