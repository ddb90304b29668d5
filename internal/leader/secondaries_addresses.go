package leader

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"authd/cluster/state/platform"
	"authd/zone"
)

// Most secondaries have both an IPv4 and an IPv6 address, but many nodes have only IPv4. Such a
// node cannot query the IPv6 address, so the IPv4 address alone determines whether the secondary
// has a change.

// ErrNoAnswer indicates that an address of a secondary did not respond to a query.
var ErrNoAnswer = errors.New("no response")

// effectiveAddresses returns the addresses of a name server whose answers count. If all addresses
// of one IP family are unreachable and all of the other answer, this node has no route for the
// first family, and only the second counts. In any other case all addresses count, because an
// unreachable one may belong to a separate server with an older copy.
func effectiveAddresses(addresses []netip.Addr, isUnreachable func(netip.Addr) bool) []netip.Addr {
	reachable := slices.DeleteFunc(slices.Clone(addresses), isUnreachable)
	for _, isOtherFamily := range []func(netip.Addr) bool{netip.Addr.Is4, netip.Addr.Is6} {
		family := slices.DeleteFunc(slices.Clone(addresses), isOtherFamily)
		if len(family) > 0 && slices.Equal(family, reachable) {
			return family
		}
	}
	return addresses
}

// effectiveSecondary returns a copy of sec with only the addresses that count, and without the
// pending zones whose keys already wait for it. If w is nil, it returns sec. The caller must hold
// the mutex or be the watcher's goroutine.
func (w *secondaryWatcher) effectiveSecondary(sec *platform.Secondary) *platform.Secondary {
	if w == nil {
		return sec
	}
	out := *sec
	if w.effectiveAddrs != nil {
		out.Addresses = w.effectiveAddrs
	}
	out.ZonesNotYetLoaded = slices.DeleteFunc(slices.Clone(sec.ZonesNotYetLoaded), func(apex zone.Name) bool {
		return w.zones[apex] != nil && w.zones[apex].aboutToJoinNS
	})
	return &out
}

// A serialResult is the result of querying one address of a secondary for a zone's serial.
type serialResult struct {
	serial uint32
	err    error
}

// querySerials queries all addresses of a secondary concurrently for the serial of apex.
func (w *secondaryWatcher) querySerials(sec *platform.Secondary, apex zone.Name) []serialResult {
	results := make([]serialResult, len(sec.Addresses))
	var wg sync.WaitGroup
	for i, address := range sec.Addresses {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(w.term.ctx, secondaryQueryTimeout)
			defer cancel()
			results[i].serial, results[i].err = w.term.QuerySerial(ctx, address, sec, apex)
		})
	}
	wg.Wait()
	return results
}

// oldestSerial returns the oldest serial in results, or the first error.
func oldestSerial(results []serialResult) (serial uint32, err error) {
	for i, r := range results {
		if r.err != nil {
			return 0, r.err
		}
		if i == 0 || isLaterSerial(serial, r.serial) {
			serial = r.serial
		}
	}
	return serial, nil
}

// queryEffectiveSerial returns the oldest serial at the addresses that count. It stores
// those in w.effectiveAddrs, and returns the errors of the others in ignored.
func (w *secondaryWatcher) queryEffectiveSerial(
	sec *platform.Secondary, apex zone.Name,
) (serial uint32, ignored string, err error) {
	results := w.querySerials(sec, apex)
	resultAt := func(a netip.Addr) serialResult { return results[slices.Index(sec.Addresses, a)] }
	effective := effectiveAddresses(sec.Addresses, func(a netip.Addr) bool {
		return errors.Is(resultAt(a).err, ErrNoAnswer)
	})
	w.mu.Lock()
	w.effectiveAddrs = effective
	w.mu.Unlock()
	var counted []serialResult
	var reasons []string
	for _, a := range sec.Addresses {
		if slices.Contains(effective, a) {
			counted = append(counted, resultAt(a))
		} else {
			reasons = append(reasons, oneLine(resultAt(a).err.Error()))
		}
	}
	serial, err = oldestSerial(counted)
	return serial, strings.Join(reasons, ", "), err
}

// unreachableAddrPredicate returns a function that reports whether an address failed to answer
// during the check that produced view.
func unreachableAddrPredicate(view *zone.ParentView) func(netip.Addr) bool {
	return func(a netip.Addr) bool { return queriedHostAt(view, a).QueryProblem != "" }
}
