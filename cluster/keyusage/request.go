package keyusage

import (
	"context"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// replyTimeout is how long queryAllNodes waits for the nodes to reply.
const replyTimeout = 5 * time.Second

// A request is a query to another node's Tracker. At most one field is set. An empty request asks
// for the signers that the node knows.
type request struct {
	Keys       *keysRequest       `cbor:"1,keyasint,omitempty"`
	Deliveries *deliveriesRequest `cbor:"2,keyasint,omitempty"`
	Signatures *signaturesRequest `cbor:"3,keyasint,omitempty"`
}

// HandleRequest decodes a request from another node's Tracker and returns the reply.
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

// queryAllNodes sends req to every serving node concurrently, including this one. It calls onReply
// once per node, and never concurrently.
func queryAllNodes[Reply any](ctx context.Context, t *Tracker, req request, onReply func(node string, reply Reply, err error)) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	var mu sync.Mutex // serializes calls to onReply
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
