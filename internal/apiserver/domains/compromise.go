package domains

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// viewCompromise converts the result of [state.State.CompromisedKeyExposures] to its API form. It
// returns nil if no key of d is exposed.
func viewCompromise(st state.State, d *state.Domain, now time.Time) *api.CompromiseWarning {
	exposures := st.CompromisedKeyExposures(d, request.ClusterTime(st, now))
	if len(exposures) == 0 {
		return nil
	}
	out := &api.CompromiseWarning{Domain: d.Name.Host(), DomainID: d.ID.String()}
	out.Code = api.DiagnosisKeyCompromised
	out.Responsible = api.ResponsibleNone
	ring := d.Ring()
	var sentences, remedies []string
	var until int64
	openEnded, pasted := false, false
	for _, e := range exposures {
		key := api.CompromisedKey{ID: e.Key.ID, ExposureReason: e.Kind.String(), VerifiesUntil: request.UnixTimeOrNil(e.CachedUntil)}
		key.Selector = exposedSelector(d, e)
		out.Keys = append(out.Keys, key)
		sentences = append(sentences, describeExposure(d, e))
		if responsible, remedy := exposureRemedy(d, ring, e); remedy != "" && !slices.Contains(remedies, remedy) {
			remedies = append(remedies, remedy)
			if out.Responsible != api.ResponsibleOperator {
				out.Responsible = responsible
			}
		}
		until = max(until, e.CachedUntil)
		openEnded = openEnded || e.CachedUntil == 0
		pasted = pasted || e.Kind == keys.ExposureTXTKey
	}
	if openEnded {
		until = 0
	}
	if len(remedies) == 0 {
		remedies = []string{"Wait."}
	}
	out.ExpectedEndAt = request.UnixTimeOrNil(until)
	out.Message = strings.Join(append(sentences, DescribeExposureEnd(until, pasted)), " ")
	out.Remedy = strings.Join(remedies, " ") + " See \"A key was stolen\" in docs/how-to/runbook.md."
	return out
}

// DescribeExposureEnd returns a sentence that states until when forged mail verifies. The until
// argument is in Unix seconds, or 0 if unknown. The pasted argument reports whether a customer's
// own DNS has a copy of one of the keys.
func DescribeExposureEnd(until int64, pasted bool) string {
	switch {
	case pasted:
		return "Forged mail passes DKIM until the customer deletes the key's TXT record, which authd cannot change."
	case until == 0:
		return "Forged mail passes DKIM, and the end of the exposure is not known yet."
	}
	return "Forged mail may pass DKIM until " + request.UnixTime(until).Format(time.RFC3339) + "."
}

// exposedSelector returns the selector of an exposed key, or "" if d no longer has the key.
func exposedSelector(d *state.Domain, e keys.Exposure) string {
	if e.Key.ID != 0 {
		return d.Selector(e.Key)
	}
	return ""
}

// describeExposure returns a sentence that explains why a compromised key still verifies.
func describeExposure(d *state.Domain, e keys.Exposure) string {
	selector := exposedSelector(d, e)
	if selector == "" {
		return fmt.Sprintf("Resolvers may still have cached a compromised key or record that was deleted from %s.", d.Name.Host())
	}
	key := fmt.Sprintf("compromised key %s of %s", selector, d.Name.Host())
	switch e.Kind {
	case keys.ExposureSigning:
		return "The " + key + " is still active."
	case keys.ExposurePublished:
		return "The " + key + " is still published."
	case keys.ExposureTXTKey:
		return "The " + key + " is in a TXT record in the customer's DNS."
	}
	return "Resolvers may still have cached the " + key + "."
}

// exposureRemedy returns the party that can end an exposure sooner, and how. The remedy is empty if
// the exposure can only be waited out.
func exposureRemedy(d *state.Domain, ring keys.Ring, e keys.Exposure) (responsible api.ResponsibleParty, remedy string) {
	k, name := e.Key, d.Name.Host()
	if e.Kind == keys.ExposureCached {
		return api.ResponsibleNone, ""
	}
	missing := state.OwnerNames(d.RecordsNeededForNextKey(ring))
	switch {
	case k.Stage == keys.Active && !ring.PendingSwitch[k.Algorithm].IsEmergency():
		command := "authd rotate %s --emergency --reason REASON"
		isStandby := func(o keys.Key) bool { return o.Compromised && o.Stage == keys.Standby }
		if slices.ContainsFunc(ring.Keys, isStandby) {
			command = "authd rotate %s --emergency --compromise-scope all_keys --reason REASON"
		}
		return api.ResponsibleOperator, "Replace the key: " + fmt.Sprintf(command, name) + "."
	case k.Stage == keys.Active && ring.NeedsCustomerRecord(k.Algorithm) && len(missing) > 0:
		return api.ResponsibleCustomer, "Add the record " + strings.Join(slices.Compact(missing), " or ") + ", so that the next key can be activated."
	case e.Kind == keys.ExposureTXTKey && k.Stage != keys.Active:
		return api.ResponsibleCustomer, fmt.Sprintf("Delete the TXT record %s._domainkey.%s.", exposedSelector(d, e), name)
	case e.Kind == keys.ExposureTXTKey:
		return api.ResponsibleCustomer, fmt.Sprintf("Once the next key is active, delete the TXT record %s._domainkey.%s.", d.Selector(k), name)
	case k.Stage != keys.Active && k.RevokeDeadline == 0:
		return api.ResponsibleOperator, fmt.Sprintf("Revoke the key: authd key revoke %s %s --reason REASON.", name, d.Selector(k))
	case e.CachedUntil == 0:
		return api.ResponsibleOperator, fmt.Sprintf("If this persists, find out why the next step is blocked: authd show %s.", name)
	}
	return api.ResponsibleNone, ""
}

// viewCompromises returns the compromised-key warnings for domains. It returns at most
// maxAttentionDomains warnings.
func viewCompromises(st state.State, domains []*state.Domain, now time.Time) []api.CompromiseWarning {
	var list []api.CompromiseWarning
	for _, d := range domains {
		if len(list) == maxAttentionDomains {
			break
		}
		if c := viewCompromise(st, d, now); c != nil {
			list = append(list, *c)
		}
	}
	return list
}
