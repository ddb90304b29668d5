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

// attentionGroupOrder lists the groups that contain domains in need of attention, worst first. In
// GroupHealthy, only the leader's suspects need it.
var attentionGroupOrder = [...]state.DomainHealthGroup{state.GroupLost, state.GroupDegraded, state.GroupMissingTXTKey, state.GroupMissingKeyRecord, state.GroupHealthy, state.GroupMisconfigured}

// maxScannedPastedKeyDomains limits the scan of domains whose customers have a TXT copy of a key.
const maxScannedPastedKeyDomains = 500

// dnsSuspectIDs holds the sorted IDs of the domains in which the leader's last DNS check found a
// problem.
type dnsSuspectIDs []state.ID

func (c *DNSChecker) fetchDNSSuspectIDs(ctx context.Context) dnsSuspectIDs {
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	return c.leader.DomainsWithUnconfirmedProblems(ctx)
}

func compareIDs(a, b state.ID) int { return bytes.Compare(a[:], b[:]) }

func (s dnsSuspectIDs) contains(id state.ID) bool {
	_, found := slices.BinarySearchFunc(s, id, compareIDs)
	return found
}

// needsAttention reports whether d needs attention. It is normal for an imported customer with a
// pasted key to lack the record of the next key until that record is due.
func (s dnsSuspectIDs) needsAttention(st state.State, d *state.Domain) bool {
	switch g := d.HealthGroup(); g {
	case state.GroupMissingTXTKey:
		return viewNeededRecord(st, d, d.Ring()) != nil || s.contains(d.ID)
	case state.GroupHealthy:
		return s.contains(d.ID)
	default:
		return slices.Contains(attentionGroupOrder[:], g)
	}
}

// attentionDomains returns an iterator over the domains that need attention, each with its position
// for use in a cursor. It begins at the ID from in attentionGroupOrder[group].
func (s dnsSuspectIDs) attentionDomains(st state.State, group int, from state.ID) iter.Seq2[string, *state.Domain] {
	return func(yield func(string, *state.Domain) bool) {
		for ; group < len(attentionGroupOrder); group++ {
			for d := range s.attentionDomainsInGroup(st, attentionGroupOrder[group], from) {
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
func (s dnsSuspectIDs) attentionDomainsInGroup(st state.State, g state.DomainHealthGroup, from state.ID) iter.Seq[*state.Domain] {
	return func(yield func(*state.Domain) bool) {
		if g == state.GroupHealthy {
			start, _ := slices.BinarySearchFunc(s, from, compareIDs)
			for _, id := range s[start:] {
				if d, ok := st.Domain(id); ok && d.HealthGroup() == g && !yield(d) {
					return
				}
			}
			return
		}
		scanned := 0
		for d := range st.DomainsInGroup(g, from) {
			scanned++
			if g == state.GroupMissingTXTKey && scanned > maxScannedPastedKeyDomains || s.needsAttention(st, d) && !yield(d) {
				return
			}
		}
	}
}

// countNeedingAttention returns the number of domains that need attention.
func (s dnsSuspectIDs) countNeedingAttention(st state.State) (n int) {
	for _, g := range attentionGroupOrder {
		if g != state.GroupHealthy && g != state.GroupMissingTXTKey {
			n += st.DomainCountInGroup(g)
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
func (s dnsSuspectIDs) attentionDomainsAfter(st state.State, position string) (iter.Seq2[string, *state.Domain], error) {
	if position == "" {
		return s.attentionDomains(st, 0, state.ID{}), nil
	}
	first, second, _ := strings.Cut(position, " ")
	group, groupErr := strconv.Atoi(first)
	id, idErr := state.ParseID(second)
	if groupErr != nil || idErr != nil || group < 0 || group >= len(attentionGroupOrder) {
		return nil, invalidCursorError(position)
	}
	return s.attentionDomains(st, group, id), nil
}
