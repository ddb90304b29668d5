package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"authd/zone"
)

// ServingNodes tracks the members that must serve each change in DNS, and checks that they do. It
// is safe for concurrent use.
type ServingNodes struct {
	node               *Node
	dnsClient          *zone.Client
	listening          atomic.Bool
	dnsListenerAddress atomic.Pointer[netip.AddrPort] // address of this node's DNS listener, or nil
}

// SetListening records whether this node's DNS listeners are open.
func (s *ServingNodes) SetListening(open bool) { s.listening.Store(open) }

// List returns the members that may be answering DNS queries. A partitioned node may still answer,
// so only nodes that an operator has marked down are omitted. If all are marked down, List returns
// all members, because every propagation check would pass with an empty list.
func (s *ServingNodes) List() []Member {
	st, all := s.node.State(), s.node.Members.list()
	if len(st.Nodes().DownNodes()) == 0 {
		return all
	}
	serving := slices.DeleteFunc(slices.Clone(all), func(member Member) bool {
		_, down := st.Nodes().MarkedDown(member.ID)
		return down
	})
	if len(serving) == 0 {
		return all
	}
	return serving
}

const (
	// confirmAttemptTimeout limits one RPC or one round of DNS queries. Between attempts,
	// WaitPropagated checks again which nodes it must wait for.
	confirmAttemptTimeout = time.Second
	// maxConfirmBackoff is the delay before a node is asked to confirm again. Retries of DNS
	// queries start at minConfirmBackoff and double, because the listener may be only a moment
	// behind.
	maxConfirmBackoff = 200 * time.Millisecond
	minConfirmBackoff = time.Millisecond
)

// WaitPropagated waits until every serving node answers DNS queries with the change at index. Each
// node must confirm that it has applied the change durably, and its DNS listener must answer
// questions in the same way as this node.
//
// If a node is unreachable, WaitPropagated waits until ctx is done or an operator marks the node
// down. The error lists the nodes that did not confirm, each with the reason.
func (s *ServingNodes) WaitPropagated(ctx context.Context, index uint64, questions ...zone.Question) error {
	// The other nodes' answers are compared with this node's, so it must apply the change first.
	if err := s.node.waitAppliedUnlessDiverged(ctx, index); err != nil {
		return fmt.Errorf("waiting for the local node %s to serve index %d: %w", s.node.config.ID, index, err)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var waiting []string
	for _, m := range s.List() {
		wg.Go(func() {
			if err := s.waitForNode(ctx, m.ID, index, questions); err != nil {
				mu.Lock()
				defer mu.Unlock()
				waiting = append(waiting, m.ID+" ("+err.Error()+")")
			}
		})
	}
	wg.Wait()
	if len(waiting) > 0 {
		cause := ctx.Err()
		if cause == nil {
			cause = errors.New("node closed or fenced")
		}
		slices.Sort(waiting)
		return fmt.Errorf("waiting for %s to serve index %d: %w", strings.Join(waiting, ", "), index, cause)
	}
	return nil
}

// waitForNode waits until one node serves the change at index or is no longer a serving node. If it
// gives up, it returns the reason why the node failed the check.
func (s *ServingNodes) waitForNode(
	ctx context.Context, id string, index uint64, questions []zone.Question,
) (reason error) {
	var check *zone.PropagationCheck
	backoff := maxConfirmBackoff
	for {
		serving := s.List()
		i := slices.IndexFunc(serving, func(m Member) bool { return m.ID == id })
		if i < 0 {
			return nil
		}
		if check == nil {
			check, reason = s.newPropagationCheck(ctx, serving[i], index, questions)
			if check != nil {
				backoff = minConfirmBackoff
			}
		}
		if check != nil {
			err := runPropagationCheck(ctx, check)
			if err == nil {
				return nil
			}
			// A wrong answer is more informative than a timeout.
			if _, isMismatch := errors.AsType[*zone.MismatchError](err); isMismatch || reason == nil ||
				ctx.Err() == nil {
				reason = err
			}
		}
		select {
		case <-time.After(backoff):
			backoff = min(2*backoff, maxConfirmBackoff)
		case <-ctx.Done():
			return reason
		case <-s.node.fence.tripped:
			return reason
		case <-s.node.ctx.Done():
			return reason
		}
	}
}

// newPropagationCheck asks m to confirm index, and returns a check of its DNS listener. The check
// has no questions if the listener is closed.
func (s *ServingNodes) newPropagationCheck(
	ctx context.Context, m Member, index uint64, questions []zone.Question,
) (*zone.PropagationCheck, error) {
	ctx, cancel := context.WithTimeout(ctx, confirmAttemptTimeout)
	defer cancel()
	server, err := s.ConfirmApplied(ctx, m, index)
	if err != nil {
		return nil, err
	}
	if server == "" {
		questions = nil // its listeners open only after it has caught up with its peers
	}
	return s.dnsClient.NewPropagationCheck(server, questions), nil
}

// ConfirmApplied asks m, which may be this node, to confirm that it has applied index and would
// still have it after a crash. It returns the address of the member's DNS server, or "" if its
// listeners are closed.
func (s *ServingNodes) ConfirmApplied(ctx context.Context, m Member, index uint64) (server string, err error) {
	r, err := s.callConfirmApplied(ctx, m, index)
	switch {
	case err != nil:
		return "", fmt.Errorf("no confirmation: %w", err)
	case r.AppliedIndex < index:
		return "", fmt.Errorf("it has applied only index %d of %d", r.AppliedIndex, index)
	case r.DNSAddress == "":
		return "", nil
	}
	address, err := netip.ParseAddrPort(r.DNSAddress)
	if err != nil {
		return "", errors.New("it reported an invalid DNS address")
	}
	return dialableAddress(address, m.Address), nil
}

func runPropagationCheck(ctx context.Context, check *zone.PropagationCheck) error {
	ctx, cancel := context.WithTimeout(ctx, confirmAttemptTimeout)
	defer cancel()
	return check.Poll(ctx)
}

// callConfirmApplied sends one confirmation request to m, or handles it locally if m is this node.
func (s *ServingNodes) callConfirmApplied(
	ctx context.Context, m Member, index uint64,
) (r confirmAppliedResponse, err error) {
	if m.ID == s.node.config.ID {
		return s.handleConfirmApplied(ctx, confirmAppliedRequest{index})
	}
	err = s.node.peerTransport.Call(ctx, m.ID, m.Address, rpcConfirmApplied, confirmAppliedRequest{index}, &r)
	return r, err
}

// SetDNSAddress sets the address at which this node and its peers can query its DNS listener. An
// unspecified IP address stands for the host of the node's peer address, and the zero value means
// that there is no listener. Call it before [ServingNodes.SetListening].
func (s *ServingNodes) SetDNSAddress(address netip.AddrPort) { s.dnsListenerAddress.Store(&address) }

// dnsAddress returns the address of this node's DNS listener, or "" if there is none.
func (s *ServingNodes) dnsAddress() string {
	if a := s.dnsListenerAddress.Load(); a != nil && a.IsValid() {
		return a.String()
	}
	return ""
}

// dialableAddress returns the address at which to query listener. It replaces an unspecified IP
// address with the host of peerAddress.
func dialableAddress(listener netip.AddrPort, peerAddress string) string {
	if host, _, err := net.SplitHostPort(peerAddress); err == nil && host != "" && listener.Addr().IsUnspecified() {
		return net.JoinHostPort(host, strconv.Itoa(int(listener.Port())))
	}
	return listener.String()
}

type confirmAppliedRequest struct {
	Index uint64 `cbor:"1,keyasint"`
}

type confirmAppliedResponse struct {
	AppliedIndex uint64 `cbor:"1,keyasint"`
	DNSAddress   string `cbor:"2,keyasint,omitempty"` // empty if the listener is closed
}

// handleConfirmApplied returns once this node serves the requested index and would still serve it
// after a crash.
func (s *ServingNodes) handleConfirmApplied(
	ctx context.Context, req confirmAppliedRequest,
) (confirmAppliedResponse, error) {
	if err := s.node.waitAppliedUnlessDiverged(ctx, req.Index); err != nil {
		return confirmAppliedResponse{}, err
	}
	if err := s.node.disk.Applied.Sync(req.Index); err != nil {
		s.node.fence.trip(err)
		return confirmAppliedResponse{}, err
	}
	return confirmAppliedResponse{AppliedIndex: s.node.State().Index(), DNSAddress: s.dnsAddress()}, nil
}
