package domains

import (
	"context"
	"fmt"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
)

func (h *rotationHandler) startEmergency(ctx context.Context, in *struct {
	request.WaitParam
	Body api.StartEmergencyRequest
}) (*rotationResponse, error) {
	body := in.Body
	spec := state.RotationSpec{Leak: state.LeakSigned, Selector: body.Selector, StopSigning: body.StopSigning}
	switch {
	case strings.TrimSpace(body.Reason) == "":
		return nil, request.InvalidField("reason", "an emergency requires a reason, which is recorded in the audit log")
	case body.AllHolders && (body.Selector == "" || len(body.Domains) != 1):
		return nil, request.InvalidField("all_holders", "name the shared key by one domain and its selector")
	case body.AllKeys:
		spec.Leak = state.LeakAll
	case body.Selector != "":
		spec.Leak = state.LeakOne
	}
	return h.start(ctx, in.WaitParam, body.Reason, body.Selection, spec, body.AllHolders)
}

// selectByKey replaces the one domain and the selector in spec with the key that they name.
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
