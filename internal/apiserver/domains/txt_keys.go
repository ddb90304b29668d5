package domains

import (
	"strings"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/keys"
)

// A customer's DNS may have a TXT copy of a key, from before an import or because the provider
// flattens CNAMEs. authd cannot change a copy, so a rotation may have to wait for the customer. This
// file describes what the customer must do.

// addRecordRemovalAdvice adds advice to the TXT records of d that are no longer needed. The
// customer should replace them with the CNAME records that authd asks for.
func addRecordRemovalAdvice(d *api.Domain) {
	for i := range d.Records {
		if r := &d.Records[i]; r.SafeToDelete && r.Advice == "" {
			r.Fix = api.FixType
			setAdvice(r, i18n.NewMessage("wrong-type-txt", "type", r.Type, "name", r.RelativeName, "value", strings.TrimSuffix(r.Value, ".")))
		}
	}
}

// viewNeededRecord returns the records that the customer must add before the next key can sign, or
// nil if none is due.
func viewNeededRecord(st state.State, d *state.Domain, ring keys.Ring) *api.NeededRecord {
	if !d.IsNextKeyRecordDue(ring, st.RotationPolicy(d), st.Time()) {
		return nil
	}
	out := &api.NeededRecord{CandidateNames: state.OwnerNames(d.RecordsNeededForNextKey(ring))}
	for _, a := range d.Algorithms {
		if ring.NeedsCustomerRecord(a) {
			out.RotationDueAt = request.UnixTimeOrNil(ring.RotationDueAt(a, st.RotationPolicy(d)))
			break // algorithms rotate separately, and the customer adds their records one at a time
		}
	}
	return out
}

// pastedRecordNames returns the names of the customer's TXT records that contain the keys with the
// given selectors.
func pastedRecordNames(d *state.Domain, ring keys.Ring, selectors []string) (names []string) {
	for _, selector := range selectors {
		k, _ := d.KeyBySelector(ring, selector)
		for _, r := range d.CustomerRecords() {
			if observed := d.Observation(r); r.Purpose == state.PurposeDKIM && observed.Status == state.StatusFound && observed.TXTKeyID == k.ID && k.ID != 0 {
				names = append(names, r.Owner.Host())
			}
		}
	}
	return names
}

// These are the values of WaitingFor for a rotation that only the customer can complete.
const (
	waitsForCustomerRecord = "customer_record_missing"
	waitsForRecordRemoval  = "customer_record_not_deleted"
)

// addCustomerBlockers adds to d's outcome in a bulk rotation what the customer must do, or until
// when caches keep the new key from verifying. In those cases it also reports whether SPF aligns,
// which lets mail pass DMARC in the meantime.
func addCustomerBlockers(st state.State, r *state.BulkRotation, d *state.Domain, ring keys.Ring, out *api.RotationOutcome) {
	needsRecord := false
	for a := range ring.PendingSwitch {
		needsRecord = needsRecord || ring.NeedsCustomerRecord(a)
	}
	missing := d.RecordsNeededForNextKey(ring)
	remaining := d.CompromisedTXTKeyRecords(ring)
	switch {
	case out.Outcome == state.RotationOutcomeWaiting && needsRecord && len(missing) > 0:
		out.WaitingFor = waitsForCustomerRecord
		out.WaitEndsAt = nil
		out.BlockingRecordNames = state.OwnerNames(missing)
	case out.Outcome == state.RotationOutcomeSwitched && r.Emergency && !r.Drill && len(remaining) > 0:
		out.WaitingFor = waitsForRecordRemoval
		out.BlockingRecordNames = state.OwnerNames(remaining)
	case out.Outcome == state.RotationOutcomeSwitched && !d.SignaturesVerifiableAt(ring, st.Time()):
		out.WaitingFor = "resolvers may still have cached the old key at the same selector, so receivers cannot verify the new one"
		var ready maxTimeAccumulator
		for _, k := range ring.SigningKeys() {
			ready.add(ring.VerifiableAt(k))
		}
		out.WaitEndsAt = ready.timeOrNil()
	default:
		return
	}
	_, aligns := d.WorkingHostFor(state.PurposeBounce)
	out.SPFAligns = &aligns
}
