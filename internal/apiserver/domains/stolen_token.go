package domains

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
)

// This file handles the report of stolen tokens. Revoking them is not enough, because the thief
// keeps the private keys that they have fetched. So the same request starts an emergency, which
// replaces the keys that the tokens could read:
//
//   - For a signer token of one tenant, those of that tenant, except imported ones.
//   - For any other signer token, or an admin token, those of all tenants.
//   - For the other roles, none. They cannot read keys, so no emergency starts.
//
// With an admin token, the thief may also have created tokens that would fetch the new keys. So all
// tokens from the time of the theft on are revoked too, except the caller's. The caller gives that
// time as created_since, which always starts an emergency for all tenants.

type compromisedTokenResponse struct {
	Body api.RevokeCompromisedTokenResult
}

// revokeCompromisedToken revokes tokens and starts the emergency for their keys. Both commands are
// in one log entry, so the attacker cannot act between them. Each has its own result: the tokens
// are revoked even if the emergency is rejected.
func (h *rotationHandler) revokeCompromisedToken(ctx context.Context, in *struct {
	ID           string    `path:"id" maxLength:"64"`
	OtherTokens  []string  `query:"other_tokens" maxItems:"79" doc:"IDs of the other stolen tokens, separated by commas."`
	CreatedSince time.Time `query:"created_since" doc:"When an admin token may first have been stolen. Also revokes all tokens but yours that were created from then on, and replaces all keys. Required if any other token is newer than a stolen admin token."`
	request.WaitParam
	request.ReasonParam
}) (*compromisedTokenResponse, error) {
	st := h.LocalNode.State()
	ids := slices.Compact(slices.Sorted(slices.Values(append(in.OtherTokens, in.ID))))
	stolen, err := findStolenTokens(st, ids)
	if err != nil {
		return nil, err
	}
	callerID := request.FromContext(ctx).Caller.ID
	revocation := accounts.RevokeAccessToken{ID: ids[0], OtherIDs: ids[1:], SparedID: callerID}
	var review []string
	switch since := in.CreatedSince; {
	case since.IsZero():
		revocation.CreatedSince, err = impliedCreatedSince(st, stolen, callerID)
	case since.Unix() > request.ClusterTime(st, h.Now()):
		const format = "%s is in the future, so nothing was revoked: give the earliest possible time of the theft"
		err = request.InvalidField("created_since", format, since.Format(time.RFC3339))
	default:
		revocation.CreatedSince = max(since.Unix(), 1)
		review = append(review, "All tokens that were created since "+since.Format(time.RFC3339)+" are revoked too, "+
			"except yours. Older ones stay valid. For details, run: authd audit list --type token")
	}
	if err != nil {
		return nil, err
	}
	tenants := signerTenants(stolen)
	if revocation.CreatedSince != 0 || slices.Contains(tenants, "") {
		tenants = []string{""} // An admin can read all keys, and so can the tokens that it creates.
	}
	if len(tenants) > 1 {
		// An emergency selects one tenant or all. If we chose all, the tokens of just two accounts
		// could make every customer's mail in transit fail.
		const format = "the tokens are limited to different tenants, such as %s and %s, so nothing was revoked: " +
			"make one request for each tenant's tokens"
		return nil, request.InvalidField("other_tokens", format, tenants[0], tenants[1])
	}

	// The emergency comes first, in case the caller is revoking its own token.
	var commands []state.Command
	if len(tenants) > 0 {
		id, err := h.Keyring.NewID()
		if err != nil {
			return nil, err
		}
		commands = append(commands, state.StartRotation{ID: id, RotationSpec: state.EmergencyForTheft(tenants[0])})
	}
	reason := "token " + in.ID + " was stolen"
	if n := len(ids) - 1; n > 0 {
		reason += ", with " + english.Count(n, "other")
	}
	results, index, err := h.Writer.Propose(ctx, cmp.Or(in.Reason, reason), append(commands, revocation)...)
	if err != nil {
		return nil, err
	}
	// The tokens may have been revoked before.
	if r := results[len(results)-1].Rejection; r != nil && r.Kind != apply.KindNotFound {
		return nil, request.FromRejection(r)
	}
	var out api.RevokeCompromisedTokenResult
	if len(tenants) > 0 {
		if r := results[0].Rejection; r != nil {
			p := request.FromRejection(r)
			p.Detail = "each token was revoked, but its keys were not; fix this and repeat the request: " + p.Detail
			return nil, p
		}
		resp, err := h.respond(ctx, results[0].ID.String())
		if err != nil {
			return nil, err
		}
		out.Rotation = &resp.Body
	}
	review = append(review, listRevokedTokens(st, h.LocalNode.State(), ids)...)
	for _, t := range stolen {
		if text := describeOtherAccess(t); text != "" {
			review = append(review, text)
		}
	}
	out.Review = strings.Join(review, "\n")
	return &compromisedTokenResponse{out}, h.Writer.AwaitPropagationIfRequested(ctx, in.WaitParam, index)
}

// listRevokedTokens returns a line for each token that is in before but not in after, except those
// in named, which the caller knows. It quotes the notes, because the thief may have written them.
func listRevokedTokens(before, after state.State, named []string) (lines []string) {
	for t := range before.Accounts().Tokens() {
		if _, ok := after.Accounts().Token(t.ID); !ok && !slices.Contains(named, t.ID) {
			lines = append(lines, fmt.Sprintf("token %s revoked: %s, %q", t.ID, t.Role, t.Note))
		}
	}
	return lines
}

// findStolenTokens returns the rights that the tokens have or had.
func findStolenTokens(st state.State, ids []string) (tokens []*accounts.AccessToken, err error) {
	for _, id := range ids {
		t, ok := st.Accounts().Token(id)
		if !ok {
			t, ok = st.Accounts().RevokedToken(id)
		}
		if !ok {
			const format = "token %q not found among the valid tokens or the last %d revoked ones, so nothing was " +
				"revoked. Check the ID. If the token was revoked earlier, add one with its role and tenant, and " +
				"name that instead. For an admin token, also give the time of the theft"
			return nil, request.NotFound("id", format, request.TruncateInput(id), accounts.MaxRememberedRevokedTokens)
		}
		tokens = append(tokens, t)
	}
	return tokens, nil
}

// impliedCreatedSince chooses created_since for a request that reports stolen tokens, but lacks
// that field. All tokens created since that time are revoked too, because a thief with an admin
// token can create more. It returns the Unix time at which the oldest admin token in stolen was
// created, or 0 if there is none.
//
// It fails if a token from that time on exists that is neither stolen nor the caller's. That token
// may be the thief's or a mail server's, so the caller must give the time of the theft. If there is
// no such token, the result still matters: it revokes any that the thief creates during the
// request.
func impliedCreatedSince(st state.State, stolen []*accounts.AccessToken, callerID string) (int64, error) {
	var oldest *accounts.AccessToken
	var ids []string
	for _, t := range stolen {
		ids = append(ids, t.ID)
		if t.Role == accounts.RoleAdmin && (oldest == nil || t.CreatedAt < oldest.CreatedAt) {
			oldest = t
		}
	}
	if oldest == nil {
		return 0, nil
	}
	for t := range st.Accounts().Tokens() {
		if t.CreatedAt >= oldest.CreatedAt && t.ID != callerID && !slices.Contains(ids, t.ID) {
			const format = "admin token %s may have created others, such as %s, which could fetch the new keys. " +
				"Nothing was revoked. Repeat with the earliest possible time of the theft, which revokes all newer " +
				"tokens too: authd token revoke-compromised %s --created-since TIME"
			return 0, request.InvalidField("created_since", format, oldest.ID, t.ID, strings.Join(ids, " "))
		}
	}
	return max(oldest.CreatedAt, 1), nil
}

// signerTenants returns the distinct tenants to which the signer tokens in stolen are limited. A
// signer token that is not limited to a tenant contributes "".
func signerTenants(stolen []*accounts.AccessToken) (tenants []string) {
	for _, t := range stolen {
		if t.Role == accounts.RoleSigner && !slices.Contains(tenants, t.Tenant) {
			tenants = append(tenants, t.Tenant)
		}
	}
	return tenants
}

// describeOtherAccess says what the thief of t could do apart from using keys, or returns "".
func describeOtherAccess(t *accounts.AccessToken) string {
	review := " Such changes are not reverted. Review them with: authd audit list --actor " + t.ID
	switch t.Role {
	case accounts.RoleAdmin:
		return "Token " + t.ID + " could publish records, change pools, and add tokens and webhooks." + review +
			"\nThen replace the secrets of webhooks and secondaries: " +
			`see "An admin token" in docs/how-to/theft.md.`
	case accounts.RoleApp:
		return "Token " + t.ID + " could add and delete tenants and domains, suspend tenants, " +
			"and add setup links." + review
	case accounts.RoleStaff:
		return "Token " + t.ID + " could add setup links." + review
	case accounts.RoleBackup:
		return "Token " + t.ID + " could download backups. If the key-encryption key was stolen too, see " +
			"docs/how-to/theft.md#a-node-was-stolen."
	}
	return ""
}
