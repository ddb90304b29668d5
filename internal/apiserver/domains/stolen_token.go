package domains

import (
	"cmp"
	"context"
	"fmt"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
)

// maxReportedGrants limits each list in the response about a stolen token.
const maxReportedGrants = 1000

type compromisedTokenResponse struct {
	Body api.RevokeCompromisedTokenResult
}

// revokeCompromisedToken revokes a token and starts the rotation that ends its grants. Both
// commands are in one log entry, so the attacker cannot act between them.
func (h *bulkRotationHandler) revokeCompromisedToken(ctx context.Context, in *struct {
	ID string `path:"id" maxLength:"64"`
	request.WaitParam
	request.ReasonParam
}) (*compromisedTokenResponse, error) {
	st := h.Replica.State()
	t, isValid := st.Accounts().Token(in.ID)
	if !isValid {
		var ok bool
		if t, ok = st.Accounts().RevokedToken(in.ID); !ok {
			return nil, request.NotFound("id", "token %q not found among the valid tokens or the last %d revoked ones. Check the ID. If the token was revoked earlier, run: authd rotate --all --emergency",
				request.TruncateInput(in.ID), accounts.MaxRememberedRevokedTokens)
		}
	}
	out := api.RevokeCompromisedTokenResult{RemainingGrants: accessLeftAfterRevocation(t)}
	var commands []state.Command
	spec, hasGrants := st.CompromisedTokenRotation(t)
	if hasGrants {
		id, err := h.keyring.NewID()
		if err != nil {
			return nil, err
		}
		h.estimateTotalAndEnd(&spec)
		addCompromisedTokenGrants(st, spec, &out)
		// The rotation comes first, in case the caller is revoking its own token.
		commands = append(commands, state.StartRotation{ID: id, RotationSpec: spec})
	}
	if isValid {
		commands = append(commands, accounts.RevokeAccessToken{ID: t.ID})
	}
	if len(commands) == 0 {
		return &compromisedTokenResponse{out}, nil
	}
	results, index, err := h.Propose(ctx, cmp.Or(in.ReasonParam.Reason, "token "+t.ID+" was compromised"), commands...)
	if err != nil {
		return nil, err
	}
	// Another request may have revoked the token in the meantime.
	if r := results[len(results)-1].Rejection; isValid && r != nil && r.Kind != apply.KindNotFound {
		return nil, request.FromRejection(r)
	}
	if hasGrants {
		if r := results[0].Rejection; r != nil {
			p := request.FromRejection(r)
			p.Detail = "the token was revoked, but its grants were not; fix this problem and repeat the request: " + p.Detail
			return nil, p
		}
		resp, err := h.currentRotationResponse(ctx, results[0].ID)
		if err != nil {
			return nil, err
		}
		out.Rotation = &resp.Body
		h.staleNodes.warn(ctx)
	}
	return &compromisedTokenResponse{out}, h.AwaitPropagationIfRequested(ctx, in.WaitParam, index)
}

// addCompromisedTokenGrants adds to out the keys that the rotation cannot revoke.
func addCompromisedTokenGrants(st state.State, spec state.RotationSpec, out *api.RevokeCompromisedTokenResult) {
	r := &state.BulkRotation{RotationSpec: spec, StartedAt: st.Time()}
	scanned := 0
	pasted := 0
	imported := 0
	for d := range st.DomainsInRotation(r, state.ID{}, &scanned) {
		ring := d.Ring()
		for _, k := range st.CompromisedKeys(spec.CompromisedToken, d, ring) {
			if k.Imported {
				imported++
			}
			if !ring.HasCustomerTXTCopy(*k) {
				continue
			}
			pasted++
			if pasted > maxReportedGrants {
				out.Truncated = true
				continue
			}
			name := keyRecordName(d, k)
			out.RemainingGrants = append(out.RemainingGrants, api.RemainingSendAsGrant{
				Domain: d.Name.Host(), RecordName: name, Responsible: "customer",
				Remedy: fmt.Sprintf("The TXT record %s is a copy of a compromised key. Have the customer delete it and add the records listed by: authd show %s", name, d.ID),
			})
		}
	}
	if imported > 0 {
		out.RemainingGrants = append(out.RemainingGrants, api.RemainingSendAsGrant{
			Responsible: "customer",
			Remedy: fmt.Sprintf("The token had access to %s. Customers who have not migrated to authd may still publish the same keys. Have them delete those records.",
				request.Pluralize(uint32(imported), "imported key")),
		})
	}
}

// accessLeftAfterRevocation returns the access that an attacker who stole t may keep, apart from
// grants in individual domains.
func accessLeftAfterRevocation(t *accounts.AccessToken) []api.RemainingSendAsGrant {
	list := []api.RemainingSendAsGrant{}
	var review string
	switch {
	case t.Scope == accounts.ScopeAdmin:
		review = "An admin token can publish records, change pools, and add tokens, webhooks and nodes. Such changes are not reverted."
	case t.Scope == accounts.ScopeApp:
		review = "The token could add and delete domains, change their pools and DMARC policies, and add webhooks and setup links. Such changes are not reverted."
	case t.Scope == accounts.ScopeSupport:
		review = "The token could add setup links, which remain valid."
	case t.Scope == accounts.ScopeBackup:
		review = "The token could download backups. If the key-encryption key was stolen too, run: authd rotate --all --emergency --compromise-scope all_keys --reason REASON"
		return append(list, api.RemainingSendAsGrant{Responsible: "operator", Remedy: review})
	default:
		return list
	}
	return append(list, api.RemainingSendAsGrant{Responsible: "operator", Remedy: review + " Review them with: authd audit list --actor " + t.ID})
}
