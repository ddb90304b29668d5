package domains

import (
	"fmt"
	"strings"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/keys"
)

// Some customers cannot add aliases, and paste keys as TXT records. Nothing here can change such a record.
// So a rotation may wait for the customer, and this file says for what.

// unaliasedBounce is what a customer adds for the bounce host who cannot add an alias there: the pool's mail
// hosts, and an SPF record that includes the pool's, so that the platform's addresses can change. Who pastes
// keys has no aliases.
func bounceRecordsWithoutCNAME(st state.State, d *state.Domain) (records []api.Record) {
	pool, poolExists := st.PlatformConfig().Pool(d.Pool)
	include, ok := st.PlatformConfig().SPFIncludeName(d.Pool)
	if _, found := d.EffectiveHost(state.PurposeBounce); !ok || !poolExists || found || !d.UsesTXTKeys() || d.Names.Bounce == "" {
		return nil
	}
	name := d.Names.Bounce + "." + d.Name.Host()
	add := func(purpose state.Purpose, recordType, value string) {
		records = append(records, api.Record{
			Name: name, Type: recordType, Value: value, TTL: state.CustomerTTL,
			Purpose: string(purpose), Status: state.StatusUnknown.String(),
		})
	}
	for _, mx := range pool.MX {
		add(state.PurposeMX, "MX", fmt.Sprintf("%d %s", mx.Preference, mx.Host))
	}
	add(state.PurposeSPF, "TXT", `"v=spf1 include:`+include.Host()+` ~all"`)
	return records
}

// adviseRemoval says which TXT records are no longer needed. The customer deletes them, or puts the CNAMEs in their place that authd asks for.
func addRemovalAdvice(d *api.Domain) {
	for i := range d.Records {
		r := &d.Records[i]
		switch {
		case !r.SafeToRemove || r.Advice != "":
		case d.UsesTXTKeys:
			r.Fix = string(dnscheck.FixOther)
			setAdvice(r, i18n.NewMessage("key-old"))
		default:
			r.Fix = string(dnscheck.FixType)
			setAdvice(r, i18n.NewMessage("type-text", "type", r.Type, "name", r.Host, "value", strings.TrimSuffix(r.Value, ".")))
		}
	}
}

// viewNeedsRecord says which record the next key waits for; nil: it waits for none.
func viewNeededRecord(st state.State, d *state.Domain, ring keys.Ring) *api.NeededRecord {
	if !d.IsRecordDue(ring, st.Policy(d), st.Time()) {
		return nil
	}
	out := &api.NeededRecord{Records: state.OwnerNames(d.AwaitedRecords(ring))}
	for _, a := range d.Algorithms {
		if ring.NeedsCustomerRecord(a) {
			out.DueAt = request.UnixTimeOrNil(ring.RotationDueAt(a, st.Policy(d)))
			break // algorithms rotate apart, and the customer adds records for one after the other
		}
	}
	return out
}

// stolenRecords are the customer's TXT records with keys that an emergency replaces, or has replaced.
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

// What a rotation waits for, if only the customer can end that.
const (
	waitsForRecord  = "customer_record_missing"
	waitsForRemoval = "customer_record_still_there"
)

// customerWait adds to what became of a domain in a rotation what its customer has to do, and whether
// receivers can trust its mail meanwhile.
func addCustomerBlockers(st state.State, r *state.BulkRotation, d *state.Domain, ring keys.Ring, out *api.RotationOutcome) {
	needsRecord := false
	for a := range ring.PendingSwitch {
		needsRecord = needsRecord || ring.NeedsCustomerRecord(a)
	}
	missing, remaining := d.AwaitedRecords(ring), d.CompromisedTXTKeyRecords(ring)
	switch {
	case out.Outcome == state.OutcomeWaiting && needsRecord && len(missing) > 0:
		out.WaitsFor, out.ReadyAt, out.Records = waitsForRecord, nil, state.OwnerNames(missing)
	case out.Outcome == state.OutcomeSwitched && r.Emergency && !r.Drill && len(remaining) > 0:
		out.WaitsFor, out.Records = waitsForRemoval, state.OwnerNames(remaining)
	case out.Outcome == state.OutcomeSwitched && !d.IsVerifiableAt(ring, st.Time()):
		out.WaitsFor = "caches may still have the old key at the same selector, so receivers cannot verify the new one"
		var ready latestTime
		for _, k := range ring.SigningKeys() {
			ready.add(ring.VerifiableAt(k))
		}
		out.ReadyAt = ready.timeOrNil()
	default:
		return
	}
	_, aligns := d.EffectiveHost(state.PurposeBounce)
	out.SPFAligns = &aligns
}
