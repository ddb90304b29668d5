package domains

import (
	"bytes"
	"context"
	"iter"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state"
)

// Which domains need somebody. The groups of the machine say most of it. The leader knows the rest: where the last DNS check
// found something wrong that the domain's state does not show, or does not show yet.

// troubles are the groups of such domains, the worst first. Of GroupWell, only those that the leader names need somebody.
var troubles = [...]state.DomainGroup{state.GroupLost, state.GroupDegraded, state.GroupTXTKeys, state.GroupIncomplete, state.GroupHealthy, state.GroupMisconfigured}

// maxPasting is how many customers who paste keys are asked about.
const maxPasting = 500

// doubts are the domains that the leader names, in order of ID.
type doubts []state.ID

func (h *DNSChecker) doubted(ctx context.Context) doubts {
	ctx, cancel := context.WithTimeout(ctx, adviceTime)
	defer cancel()
	return h.leader.SuspectDomains(ctx)
}

func compareIDs(a, b state.ID) int { return bytes.Compare(a[:], b[:]) }

func (list doubts) has(id state.ID) bool {
	_, found := slices.BinarySearchFunc(list, id, compareIDs)
	return found
}

// needs says whether a domain needs somebody. A customer who pastes keys lacks the record of the next one until it is due.
func (list doubts) needs(m state.State, d *state.Domain) bool {
	switch g := d.Group(); g {
	case state.GroupTXTKeys:
		return viewNeedsRecord(m, d, d.Ring()) != nil || list.has(d.ID)
	case state.GroupHealthy:
		return list.has(d.ID)
	default:
		return slices.Contains(troubles[:], g)
	}
}

// all walks the domains that need somebody, from an ID in one of the groups on. Each domain comes with its place.
func (list doubts) all(m state.State, group int, from state.ID) iter.Seq2[string, *state.Domain] {
	return func(yield func(string, *state.Domain) bool) {
		for ; group < len(troubles); group++ {
			for d := range list.in(m, troubles[group], from) {
				if !yield(strconv.Itoa(group)+" "+d.ID.String(), d) {
					return
				}
			}
			from = state.ID{}
		}
	}
}

// in walks the domains of one group that need somebody, from an ID on.
func (list doubts) in(m state.State, g state.DomainGroup, from state.ID) iter.Seq[*state.Domain] {
	return func(yield func(*state.Domain) bool) {
		if g == state.GroupHealthy {
			at, _ := slices.BinarySearchFunc(list, from, compareIDs)
			for _, id := range list[at:] {
				if d, ok := m.Domain(id); ok && d.Group() == g && !yield(d) {
					return
				}
			}
			return
		}
		walked := 0
		for d := range m.DomainsInGroup(g, from) {
			if walked++; g == state.GroupTXTKeys && walked > maxPasting || list.needs(m, d) && !yield(d) {
				return
			}
		}
	}
}

// count is how many domains need somebody.
func (list doubts) count(m state.State) (n int) {
	for _, g := range troubles {
		if g != state.GroupHealthy && g != state.GroupTXTKeys {
			n += m.GroupCount(g)
			continue
		}
		for range list.in(m, g, state.ID{}) {
			n++
		}
	}
	return n
}

// after is all, from the place on that a page ended with; empty: from the first one.
func (list doubts) after(m state.State, place string) (iter.Seq2[string, *state.Domain], error) {
	if place == "" {
		return list.all(m, 0, state.ID{}), nil
	}
	first, second, _ := strings.Cut(place, " ")
	group, bad := strconv.Atoi(first)
	id, worse := state.ParseID(second)
	if bad != nil || worse != nil || group < 0 || group >= len(troubles) {
		return nil, badPlace(place)
	}
	return list.all(m, group, id), nil
}
