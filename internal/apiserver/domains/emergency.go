package domains

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// replacedBefore is what is still known of an emergency whose request is repeated: the keys. from is the selector that the
// caller named.
func replacedBefore(d *state.Domain, from string) (all []state.ReplacedKey) {
	ring := d.Ring()
	named, known := d.KeyBySelector(ring, from)
	if known {
		return []state.ReplacedKey{{Algorithm: named.Algorithm, Key: named.ID}}
	}
	for _, a := range d.Algorithms {
		k, _ := ring.LastReplacedKey(a)
		all = append(all, state.ReplacedKey{Algorithm: a, Key: k.ID})
	}
	return all
}

// emergency says what an emergency did, what it waits for, and which mail is at risk.
func (h *rings) emergency(ctx context.Context, m state.State, d *state.Domain, c *state.RotateKeys, result state.Result) *api.EmergencyResult {
	if result.OriginalIndex != 0 {
		result.Replaced = replacedBefore(d, c.FromSelector)
	}
	out := viewEmergency(m, d, c, result.Replaced)
	h.signersOnOld(ctx, m, d, out)
	copies, _ := h.leader.ListSecondaryStates(ctx)
	if behind := platform.LaggingSecondariesWarning(m, copies, d.Name, request.ClusterTime(m, h.now()), 0); behind != "" && m.HasUncountedQueries(d) {
		out.MailAtRisk += behind
		out.ExposureEndsAt = nil
	}
	return out
}

func viewEmergency(m state.State, d *state.Domain, c *state.RotateKeys, replaced []state.ReplacedKey) *api.EmergencyResult {
	ring := d.Ring()
	policy := m.Policy(d)
	out := &api.EmergencyResult{Active: []string{}, Old: []string{}, RevokedForSlot: []string{}, SignersOnOldKey: []api.Signer{}, UnreachableNodes: []string{}, Revoked: []string{}, OlderSelectors: []string{}, OldKeyAction: c.OldKeyAction.String()}
	var ready, expected, exposed latest
	var waits []string
	mailRevoked := false
	for _, did := range replaced {
		if active, ok := ring.ActiveKey(did.Algorithm); ok {
			out.Active = append(out.Active, d.Selector(active))
		}
		if words, at, waiting := awaited(d, ring, did.Algorithm); waiting {
			waits = append(waits, words)
			ready.add(at)
			expected.add(ring.EarliestSwitchAt(did.Algorithm, m.Time(), policy))
		}
		out.Old = append(out.Old, keyNames(d, ring, did.Key)...)
		for _, id := range append([]uint32{did.Key}, did.AlsoCompromised...) {
			if _, ok := ring.KeyByID(id); ok {
				exposed.add(ring.ExposedUntil(id, policy))
			}
		}
		out.Revoked = append(out.Revoked, keyNames(d, ring, did.Revoked...)...)
		out.RevokedForSlot = append(out.RevokedForSlot, keyNames(d, ring, did.RevokedForSlot...)...)
		mailRevoked = mailRevoked || c.OldKeyAction == keys.ActionRevoke && len(did.AlsoCompromised) > 0
	}
	for _, k := range ring.Keys {
		if name := d.Selector(k); k.Stage == keys.Retired && k.RevokeDeadline == 0 && !k.PublicOnly && !slices.Contains(out.Old, name) {
			out.OlderSelectors = append(out.OlderSelectors, name)
		}
	}
	out.RemainingTXTKeys = append([]string{}, stolenRecords(d, ring, out.Old)...)
	_, out.SPFAligns = d.EffectiveHost(state.PurposeBounce)
	out.WaitsFor = strings.Join(waits, "; ")
	out.ReadyAt, out.ExpectedAt, out.ExposureEndsAt = ready.moment(), expected.moment(), exposed.moment()
	out.MailAtRisk = atRisk(out, ring)
	if mailRevoked {
		out.MailAtRisk += ". Mail in transit that any of " + strings.Join(out.Revoked, " and ") + " signed before they were retired fails DKIM from now on"
	}
	return out
}

// keyNames names keys as signers do.
func keyNames(d *state.Domain, r keys.Ring, ids ...uint32) (names []string) {
	for _, id := range ids {
		if k, ok := r.KeyByID(id); ok {
			names = append(names, d.Selector(k))
		}
	}
	return names
}

// signersOnOld finds who signs with the keys that an emergency replaces.
func (h *rings) signersOnOld(ctx context.Context, m state.State, d *state.Domain, out *api.EmergencyResult) {
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	ring, hold := d.Ring(), m.Policy(d).EffectiveCacheTTL(m.Time())
	for _, old := range out.Old {
		k, ok := d.KeyBySelector(ring, old)
		if !ok {
			continue
		}
		if use, ok := h.uses.DomainKeyReports(ctx, d.ID, k.ID)[k.ID]; ok {
			for _, s := range use.SignersOnOldKey(hold, request.ClusterTime(m, h.now())) {
				if signer := request.FromContext(ctx).Caller.ViewSigner(s.Signer); !slices.Contains(out.SignersOnOldKey, signer) {
					out.SignersOnOldKey = append(out.SignersOnOldKey, signer)
				}
			}
			out.UnreachableNodes = request.SortedUnion(out.UnreachableNodes, request.FromContext(ctx).Caller.RedactNodes(use.UnreachableNodes))
		}
	}
}

// awaited is what an algorithm's switch waits for, and until when; 0 where that
// is not known yet.
func awaited(d *state.Domain, r keys.Ring, a keys.Algorithm) (words string, at int64, waiting bool) {
	_, emergency := r.PendingSwitch[a]
	if _, signing := r.ActiveKey(a); signing && !emergency || r.DeletingSince != 0 {
		return "", 0, false
	}
	standby, ok := r.StandbyKey(a)
	missing := state.OwnerNames(d.AwaitedRecords(r))
	switch {
	case !ok && r.NeedsCustomerRecord(a) && len(missing) > 0:
		return "the customer has to add the DNS record " + strings.Join(missing, " or "), 0, true
	case !ok:
		return fmt.Sprintf("the next %s key is to be published first", a), 0, true
	case standby.ConfirmedAt == 0:
		return fmt.Sprintf("every serving node has to confirm that it answers %s", d.Selector(standby)), 0, true
	}
	return fmt.Sprintf("caches may not know %s before its ready time", d.Selector(standby)), r.ReadyAt(standby), true
}

// atRisk says which mail fails because of an emergency.
func atRisk(e *api.EmergencyResult, r keys.Ring) string {
	old := strings.Join(e.Old, " and ")
	revokes := e.OldKeyAction == keys.ActionRevoke.String()
	switching := e.OldKeyAction == keys.ActionRevokeWhenSwitched.String()
	var words string
	switch {
	case old == "":
		words = "none: no key signed"
	case revokes && e.WaitsFor != "":
		words = "none until the switch; from then on mail signed with " + old + " that is still under way fails DKIM"
	case revokes:
		words = "mail signed with " + old + " that is still under way fails DKIM, at the latest from exposure_ends_at on"
	case switching:
		words = "mail signed with " + old + " fails DKIM if still under way at revocation, which happens when all mail servers have the new key or the emergency_wait of the pool is over"
	default:
		words = "none signed with " + old + ", which stays in DNS until its retirement ends; a thief's mail verifies too"
	}
	if len(e.RevokedForSlot) > 0 {
		words += ". Mail signed with " + strings.Join(e.RevokedForSlot, " and ") + ", revoked to free its slot, fails DKIM"
	}
	if e.WaitsFor != "" && !revokes && r.Mode == keys.FixedSlots {
		words += ". Where no slot is free at the switch, the key that was retired first is revoked then"
	}
	return words
}

// latest is the last of some times, not known where one of them is not.
type latest struct {
	at      int64
	unknown bool
}

func (l *latest) add(at int64) { l.at, l.unknown = max(l.at, at), l.unknown || at == 0 }

func (l *latest) moment() *time.Time {
	if l.unknown {
		return nil
	}
	return request.UnixTimeOrNil(l.at)
}
