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

// reconstructReplacedKeys infers which keys an earlier emergency rotation replaced, for a repeated
// request whose stored result does not list them. The fromSelector argument is the selector that
// the caller specified, if any.
func reconstructReplacedKeys(d *state.Domain, fromSelector string) (replaced []state.ReplacedKey) {
	ring := d.Ring()
	key, ok := d.KeyBySelector(ring, fromSelector)
	if ok {
		return []state.ReplacedKey{{Algorithm: key.Algorithm, KeyID: key.ID}}
	}
	for _, a := range d.Algorithms {
		k, _ := ring.LastReplacedKey(a)
		replaced = append(replaced, state.ReplacedKey{Algorithm: a, KeyID: k.ID})
	}
	return replaced
}

// emergencyResult describes what an emergency rotation did, what it is waiting for, and which mail
// is at risk.
func (h *keyHandler) emergencyResult(ctx context.Context, st state.State, d *state.Domain, c *state.RotateKeys, result state.Result) *api.EmergencyRotationResult {
	if result.FirstAppliedIndex != 0 {
		result.ReplacedKeys = reconstructReplacedKeys(d, c.FromSelector)
	}
	out := viewEmergency(st, d, c, result.ReplacedKeys)
	h.addSignersOnOldKeys(ctx, st, d, out)
	secondaries, _ := h.leader.ListSecondaryStates(ctx)
	if behind := platform.LaggingSecondariesWarning(st, secondaries, d.Name, request.ClusterTime(st, h.now()), 0); behind != "" && st.SecondariesMayServeKeys(d) {
		out.MailAtRisk += behind
		out.ExposureEndsAt = nil
	}
	return out
}

func viewEmergency(st state.State, d *state.Domain, c *state.RotateKeys, replaced []state.ReplacedKey) *api.EmergencyRotationResult {
	ring := d.Ring()
	policy := st.RotationPolicy(d)
	out := &api.EmergencyRotationResult{ActiveSelectors: []string{}, ReplacedSelectors: []string{}, RevokedToFreeSelector: []string{}, SignersOnOldKey: []api.Signer{}, UnreachableNodes: []string{}, AlsoRevokedSelectors: []string{}, OlderUnrevokedSelectors: []string{}, OldKeyAction: api.OldKeyAction(c.OldKeyAction.String())}
	var ready, expected, exposed maxTimeAccumulator
	var waits []string
	mailRevoked := false
	for _, change := range replaced {
		if active, ok := ring.ActiveKey(change.Algorithm); ok {
			out.ActiveSelectors = append(out.ActiveSelectors, d.Selector(active))
		}
		if text, readyAt, waiting := describeKeySwitchWait(d, ring, change.Algorithm); waiting {
			waits = append(waits, text)
			ready.add(readyAt)
			expected.add(ring.EarliestSwitchAt(change.Algorithm, st.Time(), policy))
		}
		out.ReplacedSelectors = append(out.ReplacedSelectors, selectorsOf(d, ring, change.KeyID)...)
		for _, id := range append([]uint32{change.KeyID}, change.CompromisedRetiredKeyIDs...) {
			if _, ok := ring.KeyByID(id); ok {
				exposed.add(ring.ExposedUntil(id, policy))
			}
		}
		out.AlsoRevokedSelectors = append(out.AlsoRevokedSelectors, selectorsOf(d, ring, change.OtherRevokedKeyIDs...)...)
		out.RevokedToFreeSelector = append(out.RevokedToFreeSelector, selectorsOf(d, ring, change.RevokedToFreeSlot...)...)
		mailRevoked = mailRevoked || c.OldKeyAction == keys.ActionRevoke && len(change.CompromisedRetiredKeyIDs) > 0
	}
	for _, k := range ring.Keys {
		if name := d.Selector(k); k.Stage == keys.Retired && k.RevokeDeadline == 0 && !slices.Contains(out.ReplacedSelectors, name) {
			out.OlderUnrevokedSelectors = append(out.OlderUnrevokedSelectors, name)
		}
	}
	out.CompromisedTXTRecords = append([]string{}, pastedRecordNames(d, ring, out.ReplacedSelectors)...)
	_, out.SPFAligns = d.WorkingHostFor(state.PurposeBounce)
	out.WaitingFor = strings.Join(waits, "; ")
	out.SwitchAt = ready.timeOrNil()
	out.EstimatedSwitchAt = expected.timeOrNil()
	out.ExposureEndsAt = exposed.timeOrNil()
	out.MailAtRisk = describeMailAtRisk(out, ring)
	if mailRevoked {
		out.MailAtRisk += ". Mail in transit that was signed with any of " + strings.Join(out.AlsoRevokedSelectors, " and ") + " before their retirement now fails DKIM"
	}
	return out
}

// selectorsOf returns the selectors that signers use for the keys with the given IDs.
func selectorsOf(d *state.Domain, ring keys.Ring, ids ...uint32) (selectors []string) {
	for _, id := range ids {
		if k, ok := ring.KeyByID(id); ok {
			selectors = append(selectors, d.Selector(k))
		}
	}
	return selectors
}

// addSignersOnOldKeys adds to out the signers that still use the keys being replaced, and the nodes
// that did not report.
func (h *keyHandler) addSignersOnOldKeys(ctx context.Context, st state.State, d *state.Domain, out *api.EmergencyRotationResult) {
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	ring := d.Ring()
	cacheTTL := st.RotationPolicy(d).EffectiveSignerCacheTTL(st.Time())
	for _, old := range out.ReplacedSelectors {
		k, ok := d.KeyBySelector(ring, old)
		if !ok {
			continue
		}
		if report, ok := h.usage.DomainKeyReports(ctx, d.ID, k.ID)[k.ID]; ok {
			for _, s := range report.SignersOnOldKey(cacheTTL, request.ClusterTime(st, h.now())) {
				if signer := request.ViewSigner(s.Signer); !slices.Contains(out.SignersOnOldKey, signer) {
					out.SignersOnOldKey = append(out.SignersOnOldKey, signer)
				}
			}
			out.UnreachableNodes = request.SortedUnion(out.UnreachableNodes, report.UnreachableNodes)
		}
	}
}

// describeKeySwitchWait describes what the key switch for algorithm a is waiting for. The readyAt
// result is in Unix seconds, or 0 if not yet known.
func describeKeySwitchWait(d *state.Domain, ring keys.Ring, a keys.Algorithm) (text string, readyAt int64, waiting bool) {
	_, pending := ring.PendingSwitch[a]
	if _, hasActive := ring.ActiveKey(a); hasActive && !pending || ring.DeletingSince != 0 || !slices.Contains(d.Algorithms, a) {
		return "", 0, false
	}
	standby, ok := ring.StandbyKey(a)
	missing := state.OwnerNames(d.RecordsNeededForNextKey(ring))
	switch {
	case !ok && ring.NeedsCustomerRecord(a) && len(missing) > 0:
		return "the customer must add the DNS record " + strings.Join(missing, " or "), 0, true
	case !ok:
		return fmt.Sprintf("the next %s key has not been published yet", a), 0, true
	case standby.ServedByAllAt == 0:
		return fmt.Sprintf("not all serving nodes have confirmed the new key %s yet", d.Selector(standby)), 0, true
	}
	return fmt.Sprintf("resolvers may not see the new key %s until their caches expire", d.Selector(standby)), ring.ActivatableAt(standby), true
}

// describeMailAtRisk describes which mail fails DKIM because of an emergency rotation.
func describeMailAtRisk(e *api.EmergencyRotationResult, ring keys.Ring) string {
	old := strings.Join(e.ReplacedSelectors, " and ")
	revokes := e.OldKeyAction == api.OldKeyRevokeOnActivation
	revokesAfterSwitch := e.OldKeyAction == api.OldKeyRevokeAfterSignersSwitch
	var text string
	switch {
	case old == "":
		text = "no mail fails DKIM, because no key was active"
	case revokes && e.WaitingFor != "":
		text = "no mail fails DKIM until the key switch; after it, mail in transit that was signed with " + old + " fails DKIM"
	case revokes:
		text = "mail in transit that was signed with " + old + " fails DKIM as soon as the key expires from resolvers' caches"
	case revokesAfterSwitch:
		text = "mail signed with " + old + " fails DKIM if it is still in transit when the key is revoked, which happens once all mail servers have the new key or the pool's emergency_revoke_timeout expires"
	default:
		text = "mail signed with " + old + " still passes DKIM until the retire period ends, and so does mail that an attacker signs with it"
	}
	if len(e.RevokedToFreeSelector) > 0 {
		text += ". Mail signed with " + strings.Join(e.RevokedToFreeSelector, " and ") + " fails DKIM, because the key was revoked to free its selector"
	}
	if e.WaitingFor != "" && !revokes && ring.Mode == keys.FixedSlots {
		text += ". If no selector is free at the key switch, the oldest retired key is revoked"
	}
	return text
}

// A maxTimeAccumulator accumulates the maximum of several Unix times. The maximum is unknown if any
// of them is zero.
type maxTimeAccumulator struct {
	maxUnixTime    int64
	hasUnknownTime bool
}

func (l *maxTimeAccumulator) add(at int64) {
	l.maxUnixTime, l.hasUnknownTime = max(l.maxUnixTime, at), l.hasUnknownTime || at == 0
}

func (l *maxTimeAccumulator) timeOrNil() *time.Time {
	if l.hasUnknownTime {
		return nil
	}
	return request.UnixTimeOrNil(l.maxUnixTime)
}
