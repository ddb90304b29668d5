package domains

import (
	"context"
	"fmt"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
)

// This file turns an admin's report of stolen keys into an emergency: a [state.Rotation] that
// replaces the keys, and revokes them without waiting for mail in transit. That mail then fails
// DKIM, so the request says which keys of the selected domains the thief has:
//
//   - By default, those that have been active, because mail servers could fetch them.
//   - With AllKeys, also the next keys, which only the nodes have.
//   - With Selector, one key of one domain.
//   - With Selector and AllHolders, that key in every domain that has it. It must be an imported
//     key, because authd generates each of its own for one domain.
//
// A stolen key normally signs until its successor is ready. With StopSigning, it retires without
// that wait, even if the domain then has no key to sign with.
//
// Suppose that shop.example and blog.example were imported with the same key. An emergency for
// shop.example leaves it valid for blog.example. The response, which [rotationHandler.addExposure]
// builds, therefore names blog.example, and gives the [AllHoldersCommand].

// startEmergency starts the emergency that the request describes. The state machine rejects the
// remaining invalid requests, such as a selector together with AllKeys or with several domains.
func (h *rotationHandler) startEmergency(ctx context.Context, in *struct {
	request.WaitParam
	Body api.StartEmergencyRequest
}) (*rotationResponse, error) {
	body := in.Body
	selector := strings.ToLower(body.Selector) // as the import does
	spec := state.RotationSpec{StolenKeys: state.StolenSigned, Selector: selector, StopSigning: body.StopSigning}
	switch {
	case strings.TrimSpace(body.Reason) == "":
		return nil, request.InvalidField("reason", "an emergency requires a reason, which is recorded in the audit log")
	case body.AllHolders && (body.Selector == "" || len(body.Domains) != 1):
		return nil, request.InvalidField("all_holders", "name the shared key by one domain and its selector")
	case body.AllKeys:
		spec.StolenKeys = state.StolenAll
	case body.Selector != "":
		spec.StolenKeys = state.StolenOne
	}
	return h.start(ctx, in.WaitParam, body.Reason, body.Selection, spec, body.AllHolders)
}

// selectByKey widens spec, which names one domain and a selector, to all domains that have the
// imported key at that selector. It fails if the domain has revoked the key, unless the customer
// still publishes it as a pasted key, by which authd can identify it.
//
// [rotationHandler.start] calls it for AllHolders. By then, startEmergency has required exactly one
// domain, and parseSelection has found it in the same st.
func selectByKey(st state.State, spec *state.RotationSpec) error {
	d, _ := st.Domain(spec.Scope.Domains[0])
	for s, key := range d.ImportedKeys() {
		if s.Selector == spec.Selector {
			spec.Scope.Domains, spec.Scope.Key = nil, key
			spec.Selector = ""
			return nil
		}
	}
	const format = "%s has no imported key %q. If an emergency has revoked it there, name a domain " +
		"that still has it. To find one, run: authd rotation show ID"
	return request.NotFound("selector", format, d.Name.Host(), spec.Selector)
}

// AllHoldersCommand returns the command that starts an emergency in all domains that share the key
// at a selector of d.
func AllHoldersCommand(d *state.Domain, selector string) string {
	return fmt.Sprintf("authd rotation start-emergency %s --selector %s --all-holders --reason REASON", d.ID, selector)
}
