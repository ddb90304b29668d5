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
func decisive(addresses []netip.Addr, silent func(netip.Addr) bool) []netip.Addr {
	var answer, quiet [2]int // of IPv4 and of IPv6
	family := func(a netip.Addr) int {
		if a.Is4() {
			return 0
		}
		return 1
	}
	for _, a := range addresses {
		if silent(a) {
			quiet[family(a)]++
		} else {
			answer[family(a)]++
		}
	}
	for f := range answer {
		if answer[f] > 0 && quiet[f] == 0 && answer[1-f] == 0 {
			return slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return family(a) != f })
		}
	}
	return addresses
}

// reached is a secondary with the addresses that count. It awaits no zone for which keys wait for it already. Call it with the mutex, or
// in the follower's goroutine.
func (f *follower) reached(one *platform.Secondary) *platform.Secondary {
	if f == nil {
		return one
	}
	out := *one
	if f.count != nil {
		out.Addresses = f.count
	}
	out.PendingZones = slices.DeleteFunc(slices.Clone(one.PendingZones), func(apex zone.Name) bool { return f.zones[apex] != nil && f.zones[apex].joining })
	return &out
}

// copyAt is what a secondary says of its copy of a zone at one of its addresses.
type copyAt struct {
	serial uint32
	err    error
}

// ask asks a secondary at all of its addresses for the serial of its copy of a zone.
func (f *follower) ask(one *platform.Secondary, apex zone.Name) []copyAt {
	copies := make([]copyAt, len(one.Addresses))
	var wg sync.WaitGroup
	for i, address := range one.Addresses {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(f.term.ctx, secondaryAsk)
			defer cancel()
			copies[i].serial, copies[i].err = f.term.QuerySerial(ctx, address, one, apex)
		})
	}
	wg.Wait()
	return copies
}

// serial is the oldest serial that the secondary has at its addresses.
func (f *follower) serial(one *platform.Secondary, apex zone.Name) (uint32, error) {
	return oldest(f.ask(one, apex))
}

func oldest(all []copyAt) (serial uint32, err error) {
	for i, one := range all {
		if one.err != nil {
			return 0, one.err
		}
		if i == 0 || int32(serial-one.serial) > 0 {
			serial = one.serial
		}
	}
	return serial, nil
}

// serialReached is serial for the addresses that count. It notes which ones do, and says why the others don't.
func (f *follower) serialReached(one *platform.Secondary, apex zone.Name) (serial uint32, silent string, err error) {
	copies := f.ask(one, apex)
	at := func(a netip.Addr) copyAt { return copies[slices.Index(one.Addresses, a)] }
	count := decisive(one.Addresses, func(a netip.Addr) bool { return errors.Is(at(a).err, ErrNoAnswer) })
	f.mu.Lock()
	f.count = count
	f.mu.Unlock()
	var left []copyAt
	var why []string
	for _, a := range one.Addresses {
		if slices.Contains(count, a) {
			left = append(left, at(a))
		} else {
			why = append(why, oneLine(at(a).err.Error()))
		}
	}
	serial, err = oldest(left)
	return serial, strings.Join(why, ", "), err
}

// silentIn says which addresses gave no answer when all name servers of a platform zone were asked.
func silentIn(view *zone.ParentView) func(netip.Addr) bool {
	return func(a netip.Addr) bool { return answerAt(view, a).QueryProblem != "" }
}
