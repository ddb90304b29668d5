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
var attentionGroups = [...]state.DomainGroup{state.GroupLost, state.GroupDegraded, state.GroupTXTKeys, state.GroupIncomplete, state.GroupHealthy, state.GroupMisconfigured}

// maxPasting is how many customers who paste keys are asked about.
const maxScannedPasted = 500

// doubts are the domains that the leader names, in order of ID.
type suspectDomains []state.ID

func (c *DNSChecker) fetchSuspects(ctx context.Context) suspectDomains {
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	return c.leader.SuspectDomains(ctx)
}

func compareIDs(a, b state.ID) int { return bytes.Compare(a[:], b[:]) }

func (s suspectDomains) contains(id state.ID) bool {
	_, found := slices.BinarySearchFunc(s, id, compareIDs)
	return found
}

// needs says whether a domain needs somebody. A customer who pastes keys lacks the record of the next one until it is due.
func (s suspectDomains) needsAttention(st state.State, d *state.Domain) bool {
	switch g := d.Group(); g {
	case state.GroupTXTKeys:
		return viewNeededRecord(st, d, d.Ring()) != nil || s.contains(d.ID)
	case state.GroupHealthy:
		return s.contains(d.ID)
	default:
		return slices.Contains(attentionGroups[:], g)
	}
}

// all walks the domains that need somebody, from an ID in one of the groups on. Each domain comes with its place.
func (s suspectDomains) attentionDomains(st state.State, group int, from state.ID) iter.Seq2[string, *state.Domain] {
	return func(yield func(string, *state.Domain) bool) {
		for ; group < len(attentionGroups); group++ {
			for d := range s.attentionDomainsInGroup(st, attentionGroups[group], from) {
				if !yield(strconv.Itoa(group)+" "+d.ID.String(), d) {
					return
				}
			}
			from = state.ID{}
		}
	}
}

// in walks the domains of one group that need somebody, from an ID on.
func (s suspectDomains) attentionDomainsInGroup(st state.State, g state.DomainGroup, from state.ID) iter.Seq[*state.Domain] {
	return func(yield func(*state.Domain) bool) {
		if g == state.GroupHealthy {
			start, _ := slices.BinarySearchFunc(s, from, compareIDs)
			for _, id := range s[start:] {
				if d, ok := st.Domain(id); ok && d.Group() == g && !yield(d) {
					return
				}
			}
			return
		}
		scanned := 0
		for d := range st.DomainsInGroup(g, from) {
			if scanned++; g == state.GroupTXTKeys && scanned > maxScannedPasted || s.needsAttention(st, d) && !yield(d) {
				return
			}
		}
	}
}

// count is how many domains need somebody.
func (s suspectDomains) countAttention(st state.State) (n int) {
	for _, g := range attentionGroups {
		if g != state.GroupHealthy && g != state.GroupTXTKeys {
			n += st.GroupCount(g)
			continue
		}
		for range s.attentionDomainsInGroup(st, g, state.ID{}) {
			n++
		}
	}
	return n
}

// after is all, from the place on that a page ended with; empty: from the first one.
func (s suspectDomains) attentionDomainsAfter(st state.State, position string) (iter.Seq2[string, *state.Domain], error) {
	if position == "" {
		return s.attentionDomains(st, 0, state.ID{}), nil
	}
	first, second, _ := strings.Cut(position, " ")
	group, groupErr := strconv.Atoi(first)
	id, idErr := state.ParseID(second)
	if groupErr != nil || idErr != nil || group < 0 || group >= len(attentionGroups) {
		return nil, invalidCursorError(position)
	}
	return s.attentionDomains(st, group, id), nil
}
