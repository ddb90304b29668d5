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

// This file determines which domains need attention. A domain's group in the state usually decides.
// The leader adds the domains whose last DNS check found a problem that the state does not show, or
// does not show yet.

// attentionGroups lists the groups that contain domains in need of attention, worst first. In
// GroupHealthy, only the leader's suspects need it.
var attentionGroups = [...]state.DomainGroup{state.GroupLost, state.GroupDegraded, state.GroupTXTKeys, state.GroupIncomplete, state.GroupHealthy, state.GroupMisconfigured}

// maxScannedPasted limits the scan of domains whose customers paste keys as TXT records.
const maxScannedPasted = 500

// suspectDomains holds the sorted IDs of the domains in which the leader's last DNS check found a
// problem.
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

// needsAttention reports whether d needs attention. It is normal for a customer who pastes keys to
// lack the record of the next key until that record is due.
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

// attentionDomains returns an iterator over the domains that need attention, each with its position
// for use in a cursor. It begins at the ID from in attentionGroups[group].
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

// attentionDomainsInGroup returns an iterator over the domains in group g that need attention,
// beginning at the ID from.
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
			scanned++
			if g == state.GroupTXTKeys && scanned > maxScannedPasted || s.needsAttention(st, d) && !yield(d) {
				return
			}
		}
	}
}

// countAttention returns the number of domains that need attention.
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

// attentionDomainsAfter is like attentionDomains, but begins at the position that ended the
// previous page, or at the start if position is empty.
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
