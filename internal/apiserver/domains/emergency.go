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
	named, known := d.KeyAt(ring, from)
	if known {
		return []state.ReplacedKey{{Algorithm: named.Algorithm, Key: named.ID}}
	}
	for _, a := range d.Algorithms {
		k, _ := ring.LastReplaced(a)
		all = append(all, state.ReplacedKey{Algorithm: a, Key: k.ID})
	}
	return all
}

// emergency says what an emergency did, what it waits for, and which mail is at risk.
func (h *rings) emergency(ctx context.Context, m state.Machine, d *state.Domain, c *state.RotateKeys, result state.Result) *api.Emergency {
	if result.First != 0 {
		result.Replaced = replacedBefore(d, c.From)
	}
	out := viewEmergency(m, d, c, result.Replaced)
	h.signersOnOld(ctx, m, d, out)
	copies, _ := h.leader.Secondaries(ctx)
	if behind := platform.BehindSecondaries(m, copies, d.Name, request.TimeOf(m, h.now()), 0); behind != "" && m.HidesQueries(d) {
		out.MailAtRisk += behind
		out.ExposureEndsAt = nil
	}
	return out
}

func viewEmergency(m state.Machine, d *state.Domain, c *state.RotateKeys, replaced []state.ReplacedKey) *api.Emergency {
	ring := d.Ring()
	policy := m.Policy(d)
	out := &api.Emergency{Active: []string{}, Old: []string{}, RevokedForSlot: []string{}, SignersOnOld: []api.Signer{}, SilentNodes: []string{}, Revoked: []string{}, Older: []string{}, OldBecomes: c.Old.String()}
	var ready, expected, exposed latest
	var waits []string
	mailRevoked := false
	for _, did := range replaced {
		if active, ok := ring.Active(did.Algorithm); ok {
			out.Active = append(out.Active, d.Selector(active))
		}
		if words, at, waiting := awaited(d, ring, did.Algorithm); waiting {
			waits = append(waits, words)
			ready.add(at)
			expected.add(ring.Outlook(did.Algorithm, m.Time(), policy))
		}
		out.Old = append(out.Old, keyNames(d, ring, did.Key)...)
		for _, id := range append([]uint32{did.Key}, did.Stolen...) {
			if _, ok := ring.ByID(id); ok {
				exposed.add(ring.ExposedUntil(id, policy))
			}
		}
		out.Revoked = append(out.Revoked, keyNames(d, ring, did.Revoked...)...)
		out.RevokedForSlot = append(out.RevokedForSlot, keyNames(d, ring, did.ForSlot...)...)
		mailRevoked = mailRevoked || c.Old == keys.ActionRevoke && len(did.Stolen) > 0
	}
	for _, k := range ring.Keys {
		if name := d.Selector(k); k.Stage == keys.Retired && k.SwitchBy == 0 && !k.PublicOnly && !slices.Contains(out.Old, name) {
			out.Older = append(out.Older, name)
		}
	}
	out.StillPasted = append([]string{}, stolenRecords(d, ring, out.Old)...)
	_, out.SPFAligns = d.UsedHost(state.PurposeBounce)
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
		if k, ok := r.ByID(id); ok {
			names = append(names, d.Selector(k))
		}
	}
	return names
}

// signersOnOld finds who signs with the keys that an emergency replaces.
func (h *rings) signersOnOld(ctx context.Context, m state.Machine, d *state.Domain, out *api.Emergency) {
	ctx, cancel := context.WithTimeout(ctx, request.NodesTime)
	defer cancel()
	ring, hold := d.Ring(), m.Policy(d).Hold(m.Time())
	for _, old := range out.Old {
		k, ok := d.KeyAt(ring, old)
		if !ok {
			continue
		}
		if use, ok := h.uses.KeyUse(ctx, d.ID, k.ID)[k.ID]; ok {
			for _, s := range use.OnOld(hold, request.TimeOf(m, h.now())) {
				if signer := request.From(ctx).Who.ViewSigner(s.Signer); !slices.Contains(out.SignersOnOld, signer) {
					out.SignersOnOld = append(out.SignersOnOld, signer)
				}
			}
			out.SilentNodes = request.Merged(out.SilentNodes, request.From(ctx).Who.Nodes(use.Missing))
		}
	}
}

// awaited is what an algorithm's switch waits for, and until when; 0 where that
// is not known yet.
func awaited(d *state.Domain, r keys.Ring, a keys.Algorithm) (words string, at int64, waiting bool) {
	_, emergency := r.PendingSwitch[a]
	if _, signing := r.Active(a); signing && !emergency || r.LeftAt != 0 {
		return "", 0, false
	}
	standby, ok := r.Standby(a)
	missing := state.Owners(d.Awaited(r))
	switch {
	case !ok && r.NeedsRecord(a) && len(missing) > 0:
		return "the customer has to add the DNS record " + strings.Join(missing, " or "), 0, true
	case !ok:
		return fmt.Sprintf("the next %s key is to be published first", a), 0, true
	case standby.ConfirmedAt == 0:
		return fmt.Sprintf("every serving node has to confirm that it answers %s", d.Selector(standby)), 0, true
	}
	return fmt.Sprintf("caches may not know %s before its ready time", d.Selector(standby)), r.ReadyAt(standby), true
}

// atRisk says which mail fails because of an emergency.
func atRisk(e *api.Emergency, r keys.Ring) string {
	old := strings.Join(e.Old, " and ")
	revokes := e.OldBecomes == keys.ActionRevoke.String()
	switching := e.OldBecomes == keys.ActionSwitch.String()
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
	if e.WaitsFor != "" && !revokes && r.Mode == keys.Slots {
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
	return request.MomentOrNil(l.at)
}
