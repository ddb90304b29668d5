// Package tokens serves the API operations that create, list and revoke access tokens. It does not
// authenticate requests; package request does. Start with [API].
package tokens

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
)

// DefaultAdminTokenTTL is how long an admin token is valid if the request specifies no expiry.
const DefaultAdminTokenTTL = 90 * 24 * time.Hour

// maxRFC3339Year is the last year that RFC 3339 can represent.
const maxRFC3339Year = 9999

// secretPrefix starts every token, so that secret scanners can recognize a token that was published
// by mistake.
const secretPrefix = "authd_"

// An API serves the operations for access tokens. Its fields are its dependencies.
type API struct {
	*request.Writer
	Now          func() time.Time
	MemberStatus func(context.Context) []cluster.MemberStatus
	// OnAdminTokenCreated is called for each new admin token, except for those issued for a console
	// login.
	OnAdminTokenCreated func()
}

// Register adds the operations for access tokens to routes.
func (a *API) Register(routes *request.Routes) {
	op := request.Op
	add := op("add-token", "POST /v1/tokens", "Add an access token, and show its secret once")
	add.DefaultStatus = http.StatusCreated
	routes.Register(op("list-tokens", "GET /v1/tokens", "List access tokens"), a.list)
	routes.Register(add, a.add)
	routes.Register(op("get-current-token", "GET /v1/tokens/self", "Get this request's access token"),
		a.getCurrent)
	routes.Register(op("revoke-token", "DELETE /v1/tokens/{id}", "Revoke an access token"), a.revoke)
}

func (a *API) list(ctx context.Context, in *request.PageParams) (*struct{ Body api.TokenList }, error) {
	all := request.FromContext(ctx).State.Accounts().Tokens()
	items, next, err := request.Paginate(*in, all, func(t *accounts.AccessToken) string { return t.ID }, viewToken)
	return request.Reply(api.TokenList{Items: items, NextCursor: next}), err
}

func (a *API) getCurrent(ctx context.Context, _ *struct{}) (*struct{ Body api.Token }, error) {
	return request.Reply(viewToken(request.FromContext(ctx).Caller.Rights())), nil
}

func (a *API) revoke(ctx context.Context, in *struct {
	ID string `path:"id" maxLength:"64"`
	request.WaitParam
	request.ReasonParam
}) (*struct{}, error) {
	request.FromContext(ctx).Consequences = func() []string { return a.describeUse(ctx, in.ID) }
	_, err := a.Write(ctx, in.WaitParam, in.Reason, accounts.RevokeAccessToken{ID: in.ID})
	return nil, err
}

// maxAgentSilence is how long after its last request an agent's token counts as in use. A running
// agent asks several times a minute.
const maxAgentSilence = 2 * time.Minute

// describeUse returns a warning about revoking the token id if any node has recently seen it in
// use, and otherwise nil. There is no warning for the caller's own token, because the caller knows
// that it is in use.
func (a *API) describeUse(ctx context.Context, id string) []string {
	req := request.FromContext(ctx)
	t, ok := req.State.Accounts().Token(id)
	if !ok || id == req.Caller.ID || t.IsExpired(a.Now().Unix()) {
		return nil
	}
	var usedAt int64
	for _, m := range a.MemberStatus(ctx) {
		usedAt = max(usedAt, m.TokenUses[id])
		for _, c := range m.Signers { // which also cover tenants' tokens, and agents whose node has died
			if c.TokenID == id {
				usedAt = max(usedAt, c.LastRequestAt)
			}
		}
	}
	idle := max(0, a.Now().Sub(time.Unix(usedAt, 0)).Truncate(time.Second))
	hasAgentStopped := t.Polls && idle > maxAgentSilence
	if idle > cluster.TokenUseRetention || hasAgentStopped {
		return nil
	}
	effect := "Requests with it will fail"
	if t.Role == accounts.RoleSigner {
		effect = "A mail server that still has it will defer all mail"
	}
	const format = "token_in_use: %s token %s (%s) was last used %v ago. %s, and a token cannot be restored"
	return []string{fmt.Sprintf(format, t.Role, id, cmp.Or(t.Note, "no note"), idle, effect)}
}

func (a *API) add(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.AddTokenRequest
}) (*struct{ Body api.CreatedToken }, error) {
	req := request.FromContext(ctx)
	if req.PreviousResult != nil {
		return nil, secretUnavailableError(req.NewObjectID())
	}
	t, err := parseToken(req.State, in.Body, a.Now())
	if err != nil {
		return nil, err
	}
	secret := GenerateSecret(t)
	t.ID = req.NewObjectID()
	out := api.CreatedToken{Secret: api.SecretString(secret), Details: viewToken(t)}
	results, err := a.WriteAll(ctx, in.WaitParam, in.Reason, accounts.AddAccessToken{Token: *t})
	if p := request.AsClientError(err); p != nil && p.Code == api.CodePropagationTimeout {
		out.PropagationWarning = p.Detail
	} else if err != nil {
		return nil, err
	}
	if results[0].FirstAppliedIndex != 0 {
		return nil, secretUnavailableError(t.ID)
	}
	isConsoleLogin := req.Caller.IsLocalRoot() && strings.HasSuffix(t.Note, api.SSOTokenNoteSuffix)
	if t.Role == accounts.RoleAdmin && !isConsoleLogin {
		a.OnAdminTokenCreated()
	}
	return request.Reply(out), nil
}

// secretUnavailableError returns the error for a repeated request that has already created the
// token with the given ID. The secret is not stored, and a client would mistake a response without
// it for a usable token.
func secretUnavailableError(id string) *request.Error {
	return request.Conflict(state.IdempotencyKeyHeader,
		"an earlier request with this Idempotency-Key added token %s, and its secret cannot be shown again; "+
			"revoke %s, and add another token with a new Idempotency-Key", id, id)
}

// GenerateSecret returns a new token secret, which is a recognizable prefix followed by 256 random
// bits. It sets access.Hash to the hash of the secret and access.ID to a random ID. Only the hash
// is replicated.
func GenerateSecret(access *accounts.AccessToken) string {
	var b [32 + 8]byte
	rand.Read(b[:]) // never fails
	secret := secretPrefix + base64.RawURLEncoding.EncodeToString(b[:32])
	access.Hash = sha256.Sum256([]byte(secret))
	access.ID = hex.EncodeToString(b[32:])
	return secret
}

func parseToken(st state.State, in api.AddTokenRequest, now time.Time) (*accounts.AccessToken, error) {
	expiresAt, err := parseExpiry(in, now)
	if err := cmp.Or(checkSignerOptions(st, in), err); err != nil {
		return nil, err
	}
	t := &accounts.AccessToken{
		Role:                      accounts.Role(in.Role),
		Note:                      in.Note,
		CreatedAt:                 now.Unix(),
		ExpiresAt:                 expiresAt,
		Tenant:                    in.Tenant,
		SignerEnforcesFromDomains: in.EnforcesFrom,
		RemoteSigningOnly:         in.KeyLocation != "",
		MaxSignaturesPerMinute:    in.MaxSignaturesPerMinute,
	}
	for i, text := range in.AllowedSubnets {
		field := apply.IndexedField("allowed_subnets", i)
		p, err := netip.ParsePrefix(text)
		if err != nil {
			const format = "invalid subnet %q: must be in CIDR notation, such as 192.0.2.0/24"
			return nil, request.InvalidField(field, format, request.TruncateInput(text))
		}
		if p != p.Masked() {
			return nil, request.InvalidField(field, "%s has host bits set; use %s", p, p.Masked())
		}
		t.AllowedSubnets = append(t.AllowedSubnets, p)
	}
	return t, nil
}

func checkSignerOptions(st state.State, in api.AddTokenRequest) error {
	var option string
	switch {
	case in.Tenant != "":
		option = "tenant"
	case in.EnforcesFrom:
		option = "enforces_from"
	case in.KeyLocation != "":
		option = "key_location"
	}
	_, tenantExists := st.Accounts().Tenant(in.Tenant)
	switch {
	case option != "" && in.Role != string(accounts.RoleSigner):
		return request.InvalidField(option,
			"%s applies only to tokens with role signer, not to role %s", option, in.Role)
	case in.Tenant != "" && !tenantExists:
		return request.InvalidField("tenant",
			"tenant %q not found; specify exactly one tenant from authd tenant list", in.Tenant)
	case in.KeyLocation != "" && !in.EnforcesFrom && in.Tenant == "":
		return request.InvalidField("key_location",
			"remote signing requires a known sending tenant: limit the token to one tenant, "+
				"or set enforces_from if your mail servers restrict each tenant to its own From domains")
	case in.MaxSignaturesPerMinute > 0 && in.KeyLocation == "":
		return request.InvalidField("max_signatures_per_minute",
			"max_signatures_per_minute requires key_location=nodes, "+
				"because authd cannot limit a mail server that has the private keys")
	}
	return nil
}

// parseExpiry returns when a new token expires, in Unix seconds, or 0 for never.
func parseExpiry(in api.AddTokenRequest, now time.Time) (int64, error) {
	switch at := in.ExpiresAt; {
	case in.TTL != "" && (at != nil || in.NeverExpires):
		return 0, request.InvalidField("ttl", "ttl cannot be combined with expires_at or never_expires")
	case in.TTL != "":
		ttl, err := time.ParseDuration(in.TTL)
		if err != nil || ttl < time.Second {
			return 0, request.InvalidField("ttl",
				"invalid ttl %q: must be a duration of at least 1s, such as 720h", request.TruncateInput(in.TTL))
		}
		return now.Add(ttl).Unix(), nil
	case at == nil && !in.NeverExpires && in.Role == string(accounts.RoleAdmin):
		return now.Add(DefaultAdminTokenTTL).Unix(), nil
	case at == nil:
		return 0, nil
	case in.NeverExpires:
		return 0, request.InvalidField("never_expires", "expires_at and never_expires cannot be combined")
	case !at.After(now):
		return 0, request.InvalidField("expires_at", "%s is in the past", at.Format(time.RFC3339))
	case at.UTC().Year() > maxRFC3339Year:
		return 0, request.InvalidField("expires_at",
			"%s is after the year %d; set never_expires instead", at.Format(time.RFC3339), maxRFC3339Year)
	}
	return in.ExpiresAt.Unix(), nil
}

func viewToken(t *accounts.AccessToken) api.Token {
	out := api.Token{
		ID:                     t.ID,
		Role:                   string(t.Role),
		AllowedSubnets:         request.Strings(t.AllowedSubnets),
		ExpiresAt:              request.UnixTimeOrNil(t.ExpiresAt),
		CreatedAt:              request.UnixTime(t.CreatedAt),
		Note:                   t.Note,
		Tenant:                 t.Tenant,
		EnforcesFrom:           t.SignerEnforcesFromDomains,
		MaxSignaturesPerMinute: t.MaxSignaturesPerMinute,
	}
	if t.RemoteSigningOnly {
		out.KeyLocation = "nodes"
	}
	return out
}
