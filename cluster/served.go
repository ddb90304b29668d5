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
	"time"

	"authd/zone"
)

const (
	// confirmTry is how long one question may take. After it, Wait checks again which nodes
	// it must wait for.
	confirmAttemptTimeout = time.Second
	// confirmPause is the pause before a node is asked again. Its DNS listener is asked again
	// sooner at first, after firstPause, because it may be only a moment behind.
	maxConfirmBackoff = 200 * time.Millisecond
	minConfirmBackoff = time.Millisecond
)

// Wait waits until every serving node answers DNS with the change at an index. Each node
// must confirm that it has applied the change, and that a restart would not lose it. Its DNS
// listener must give the same answers to the questions as this node.
//
// If a node cannot be reached, Wait waits until ctx is done, or until an operator takes
// that the node is off. The error names the missing nodes, and says what is wrong
// with each.
func (s *ServingNodes) WaitPropagated(ctx context.Context, index uint64, questions ...zone.Question) error {
	// The others' answers are compared with this node's, so it must have the change first.
	if err := s.waitApplied(ctx, index); err != nil {
		return fmt.Errorf("waiting for %s itself to serve index %d: %w", s.self, index, err)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var waiting []string
	for _, m := range s.List() {
		wg.Go(func() {
			if reason := s.waitForNode(ctx, m.ID, index, questions); reason != "" {
				mu.Lock()
				defer mu.Unlock()
				waiting = append(waiting, m.ID+" ("+reason+")")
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

// awaitOne waits for one node. If it gives up, why says what was wrong with the node.
func (s *ServingNodes) waitForNode(ctx context.Context, id string, index uint64, questions []zone.Question) (reason string) {
	var check *zone.PropagationCheck
	backoff := maxConfirmBackoff
	for {
		serving := s.List()
		i := slices.IndexFunc(serving, func(m Member) bool { return m.ID == id })
		if i < 0 {
			return ""
		}
		if check == nil {
			check, reason = s.newPropagationCheck(ctx, serving[i], index, questions)
			if check != nil {
				backoff = minConfirmBackoff
			}
		}
		if check != nil {
			switch problem, err := runPropagationCheck(ctx, check); {
			case err == nil && problem == "":
				return ""
			case err == nil:
				reason = problem
			case reason == "" || ctx.Err() == nil: // a wrong answer says more than a timeout
				reason = err.Error()
			}
		}
		select {
		case <-time.After(backoff):
			backoff = min(2*backoff, maxConfirmBackoff)
		case <-ctx.Done():
			return reason
		case <-s.fence.tripped:
			return reason
		case <-s.nodeCtx.Done():
			return reason
		}
	}
}

// confirmed asks a node whether it has the change. If so, it returns the check of the node's
// DNS listener, which has no questions if the listener is closed.
func (s *ServingNodes) newPropagationCheck(ctx context.Context, m Member, index uint64, questions []zone.Question) (*zone.PropagationCheck, string) {
	ctx, cancel := context.WithTimeout(ctx, confirmAttemptTimeout)
	defer cancel()
	server, err := s.ConfirmApplied(ctx, m, index)
	if err != nil {
		return nil, err.Error()
	}
	if server == "" {
		questions = nil // its listeners are closed, and open only once it is as far as its peers
	}
	return s.client.NewPropagationCheck(server, questions), ""
}

// Confirm asks a member, or this node, whether it has applied an index and would still have it
// after a crash. server is the address of its DNS server; empty if its listeners are closed.
func (s *ServingNodes) ConfirmApplied(ctx context.Context, m Member, index uint64) (server string, err error) {
	r, err := s.callConfirm(ctx, m, index)
	switch {
	case err != nil:
		return "", fmt.Errorf("it cannot be asked: %w", err)
	case r.AppliedIndex < index:
		return "", fmt.Errorf("it is at index %d of %d", r.AppliedIndex, index)
	case r.DNSAddress == "":
		return "", nil
	}
	address, err := netip.ParseAddrPort(r.DNSAddress)
	if err != nil {
		return "", errors.New("it says that it answers at no address")
	}
	return dialableAddress(address, m.Address), nil
}

func runPropagationCheck(ctx context.Context, check *zone.PropagationCheck) (reason string, err error) {
	ctx, cancel := context.WithTimeout(ctx, confirmAttemptTimeout)
	defer cancel()
	return check.Poll(ctx)
}

// askConfirm asks a member, or this node, once.
func (s *ServingNodes) callConfirm(ctx context.Context, m Member, index uint64) (r confirmResponse, err error) {
	if m.ID == s.self {
		return s.handleConfirm(ctx, confirmRequest{index})
	}
	err = s.members.peers.Call(ctx, m.ID, m.Address, rpcConfirmApplied, confirmRequest{index}, &r)
	return r, err
}

// AnswersAt tells the node at which address its DNS listener can be asked, by itself and
// by other nodes. A wildcard stands for the host of the node link, the zero address for
// no listener. Call it before SetListening.
func (s *ServingNodes) SetDNSAddress(address netip.AddrPort) { s.address.Store(&address) }

// answersAt is where this node answers; empty where it does not.
func (s *ServingNodes) dnsAddress() string {
	if a := s.address.Load(); a != nil && a.IsValid() {
		return a.String()
	}
	return ""
}

// reached is how a listener is reached: a wildcard has the host of the node link.
func dialableAddress(listener netip.AddrPort, peerAddress string) string {
	if host, _, err := net.SplitHostPort(peerAddress); err == nil && host != "" && listener.Addr().IsUnspecified() {
		return net.JoinHostPort(host, strconv.Itoa(int(listener.Port())))
	}
	return listener.String()
}

type confirmRequest struct {
	Index uint64 `cbor:"1,keyasint"`
}

type confirmResponse struct {
	AppliedIndex uint64 `cbor:"1,keyasint"`
	DNSAddress   string `cbor:"2,keyasint,omitempty"` // where its DNS listener is; empty: closed
}

// confirm returns once this node answers with an index applied, and would still
// after a crash.
func (s *ServingNodes) handleConfirm(ctx context.Context, req confirmRequest) (confirmResponse, error) {
	if err := s.waitApplied(ctx, req.Index); err != nil {
		return confirmResponse{}, err
	}
	if err := s.waitForPredecessor(ctx); err != nil {
		return confirmResponse{}, err
	}
	if err := s.appliedFile.Sync(req.Index); err != nil {
		s.fence.trip(err)
		return confirmResponse{}, err
	}
	return confirmResponse{AppliedIndex: s.state().Index(), DNSAddress: s.dnsAddress()}, nil
}

// waitAlone waits until no predecessor answers beside this process.
func (s *ServingNodes) waitForPredecessor(ctx context.Context) error {
	if s.predecessorDone == nil {
		return nil
	}
	select {
	case <-s.predecessorDone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the process before this one may still be answering: %w", ctx.Err())
	case <-s.fence.tripped:
		return errFenced
	case <-s.nodeCtx.Done():
		return errors.New("node closed")
	}
}

// isAlone says whether no predecessor answers beside this process.
func (s *ServingNodes) isPredecessorDone() bool {
	if s.predecessorDone == nil {
		return true
	}
	select {
	case <-s.predecessorDone:
		return true
	default:
		return false
	}
}
