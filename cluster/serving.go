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

	"golang.org/x/sync/errgroup"

	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// ServingNodes tracks the members that must serve each change in DNS, and checks that they do. It
// is safe for concurrent use.
type ServingNodes struct {
	node         *Node
	dnsClient    *zone.Client
	listening    atomic.Bool
	dnsAddresses atomic.Pointer[dnsAddresses] // nil until the listener is open
}

// dnsAddresses holds the arguments of [ServingNodes.SetDNSAddresses].
type dnsAddresses struct{ forPeers, forSelf netip.AddrPort }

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
	// confirmAttemptTimeout limits one check of a node. Between attempts, WaitPropagated checks
	// again which nodes it must wait for.
	confirmAttemptTimeout = 2 * time.Second
	// confirmRetryDelay is the delay before a node is checked again.
	confirmRetryDelay = 200 * time.Millisecond
)

// WaitPropagated waits until every serving node answers DNS queries with the change at index, as
// [ServingNodes.CheckServed] determines.
//
// If a node is unreachable, WaitPropagated waits until ctx is done or an operator marks the node
// down. The error lists the nodes that did not confirm, each with the reason.
func (s *ServingNodes) WaitPropagated(ctx context.Context, index uint64) error {
	// The other nodes' serials are compared with this node's, so it must apply the change first.
	if err := s.node.waitAppliedUnlessDiverged(ctx, index); err != nil {
		return fmt.Errorf("waiting for the local node %s to serve index %d: %w", s.node.config.ID, index, err)
	}
	st := s.node.State()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var waiting []string
	for _, m := range s.List() {
		wg.Go(func() {
			if err := s.waitForNode(ctx, m.ID, st); err != nil {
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

// waitForNode waits until one node serves every change in st or is no longer a serving node. If it
// gives up, it returns the reason why the node failed the check.
func (s *ServingNodes) waitForNode(ctx context.Context, id string, st state.State) (reason error) {
	for {
		serving := s.List()
		i := slices.IndexFunc(serving, func(m Member) bool { return m.ID == id })
		if i < 0 {
			return nil
		}
		attemptCtx, cancel := context.WithTimeout(ctx, confirmAttemptTimeout)
		err := s.CheckServed(attemptCtx, serving[i], st)
		cancel()
		if err == nil {
			return nil
		}
		// An attempt that ctx cut short is less informative than the previous one.
		if reason == nil || ctx.Err() == nil {
			reason = err
		}
		select {
		case <-time.After(confirmRetryDelay):
		case <-ctx.Done():
			return reason
		case <-s.node.fence.tripped:
			return reason
		case <-s.node.ctx.Done():
			return reason
		}
	}
}

// CheckServed returns an error unless m serves every change in st. The member must confirm that it
// has applied st durably. CheckServed then asks its DNS listener for the serial of each platform
// zone, because another process may own the port.
func (s *ServingNodes) CheckServed(ctx context.Context, m Member, st state.State) error {
	server, err := s.ConfirmApplied(ctx, m, st.Index())
	if err != nil || server == "" {
		return err // closed listeners open only after the node has caught up
	}
	// Ask for all zones at once. A round trip for each could exceed the deadline of every attempt.
	var group errgroup.Group
	for z := range st.PlatformConfig().AllZones() {
		if _, ok := s.node.State().PlatformConfig().ZoneByNumber(z.Number); !ok {
			continue // a later change has removed the zone
		}
		group.Go(func() error { return s.CheckSerial(ctx, server, z.Apex, z.Serial) })
	}
	return group.Wait()
}

// CheckSerial returns an error unless the DNS server has at least the given serial of a zone, in
// serial number arithmetic (RFC 1982, section 3.2).
func (s *ServingNodes) CheckSerial(ctx context.Context, server string, apex dnsdata.Name, want uint32) error {
	querySOA := s.node.config.QuerySOA
	if querySOA == nil {
		querySOA = s.dnsClient.QuerySOA
	}
	serial, err := querySOA(ctx, server, apex)
	if err == nil && int32(want-serial) > 0 {
		return fmt.Errorf("%s returns serial %d of %s instead of %d", server, serial, apex.Host(), want)
	}
	return err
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
	if m.ID == s.node.config.ID {
		address = s.dnsAddresses.Load().forSelf
	}
	return dialableAddress(address, m.Address), nil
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

// SetDNSAddresses sets the addresses at which the peers and this node itself can query its DNS
// listener. They differ behind NAT. An unspecified IP address stands for the host of the node's
// peer address, and zero values mean that there is no listener. Call it before
// [ServingNodes.SetListening].
func (s *ServingNodes) SetDNSAddresses(forPeers, forSelf netip.AddrPort) {
	s.dnsAddresses.Store(&dnsAddresses{forPeers, forSelf})
}

// dnsAddress returns the address of this node's DNS listener, or "" if there is none.
func (s *ServingNodes) dnsAddress() string {
	if a := s.dnsAddresses.Load(); a != nil && a.forPeers.IsValid() {
		return a.forPeers.String()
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
