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

// Most secondaries have an IPv4 and an IPv6 address, and many nodes have IPv4 alone. Such a node can't ask at the IPv6 address,
// so the IPv4 address decides whether the secondary has a change.

// ErrSilent is why an address of a secondary says nothing: no answer came from there.
var ErrNoAnswer = errors.New("no answer")

// decisive are the addresses of a name server that count. If all of its IPv6 addresses are silent, and all of its IPv4 addresses
// answer, there is no way over IPv6, and the IPv4 addresses count alone. The same goes for IPv4. Any other silent address
// counts: another server may be behind it, with an older copy.
func effectiveAddresses(addresses []netip.Addr, isUnreachable func(netip.Addr) bool) []netip.Addr {
	var reachable, unreachable [2]int // of IPv4 and of IPv6
	family := func(a netip.Addr) int {
		if a.Is4() {
			return 0
		}
		return 1
	}
	for _, a := range addresses {
		if isUnreachable(a) {
			unreachable[family(a)]++
		} else {
			reachable[family(a)]++
		}
	}
	for fam := range reachable {
		if reachable[fam] > 0 && unreachable[fam] == 0 && reachable[1-fam] == 0 {
			return slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return family(a) != fam })
		}
	}
	return addresses
}

// reached is a secondary with the addresses that count. It awaits no zone for which keys wait for it already. Call it with the mutex, or
// in the follower's goroutine.
func (w *secondaryWatcher) effectiveSecondary(sec *platform.Secondary) *platform.Secondary {
	if w == nil {
		return sec
	}
	out := *sec
	if w.effectiveAddrs != nil {
		out.Addresses = w.effectiveAddrs
	}
	out.PendingZones = slices.DeleteFunc(slices.Clone(sec.PendingZones), func(apex zone.Name) bool { return w.zones[apex] != nil && w.zones[apex].joining })
	return &out
}

// copyAt is what a secondary says of its copy of a zone at one of its addresses.
type serialResult struct {
	serial uint32
	err    error
}

// ask asks a secondary at all of its addresses for the serial of its copy of a zone.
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

// serial is the oldest serial that the secondary has at its addresses.
func (w *secondaryWatcher) queryOldestSerial(sec *platform.Secondary, apex zone.Name) (uint32, error) {
	return oldestSerial(w.querySerials(sec, apex))
}

func oldestSerial(results []serialResult) (serial uint32, err error) {
	for i, r := range results {
		if r.err != nil {
			return 0, r.err
		}
		if i == 0 || int32(serial-r.serial) > 0 {
			serial = r.serial
		}
	}
	return serial, nil
}

// serialReached is serial for the addresses that count. It notes which ones do, and says why the others don't.
func (w *secondaryWatcher) queryEffectiveSerial(sec *platform.Secondary, apex zone.Name) (serial uint32, ignored string, err error) {
	results := w.querySerials(sec, apex)
	resultAt := func(a netip.Addr) serialResult { return results[slices.Index(sec.Addresses, a)] }
	effective := effectiveAddresses(sec.Addresses, func(a netip.Addr) bool { return errors.Is(resultAt(a).err, ErrNoAnswer) })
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

// silentIn says which addresses gave no answer when all name servers of a platform zone were asked.
func unreachableIn(view *zone.ParentView) func(netip.Addr) bool {
	return func(a netip.Addr) bool { return hostAt(view, a).QueryProblem != "" }
}
