// Package tokens serves the API operations that create, list and revoke access tokens. It does not
// authenticate requests; package request does. Start with [API].
package tokens

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// DefaultAdminTokenTTL is how long an admin token is valid if the request specifies no expiry.
const DefaultAdminTokenTTL = 90 * 24 * time.Hour

// maxRFC3339Year is the last year that RFC 3339 can represent.
const maxRFC3339Year = 9999

// secretPrefix starts every token, so that secret scanners can recognize a leaked one.
const secretPrefix = "authd_"

// An API serves the operations for access tokens. Its fields are its dependencies.
type API struct {
	*request.Writer
	Now    func() time.Time
	NodeID string // the ID of the local node
	// DerivedKey derives a key from the cluster's root secret.
	DerivedKey func(purpose string) ([32]byte, error)
	// OnAdminTokenCreated is called for each new admin token, except for those issued for a console
	// login.
	OnAdminTokenCreated func()
}

// Register adds the operations for access tokens to routes.
func (h *API) Register(routes *request.Routes) {
	tags := []string{"Operations"}
	request.Register(routes, huma.Operation{
		OperationID: "list-tokens", Method: http.MethodGet, Path: "/v1/tokens", Tags: tags, Summary: "List access tokens",
	}, func(ctx context.Context, in *request.PageParams) (*struct{ Body api.TokenList }, error) {
		var out struct{ Body api.TokenList }
		var err error
		out.Body.Items, out.Body.NextCursor, err = request.Paginate(*in, request.FromContext(ctx).State.Accounts().Tokens(), func(t *accounts.AccessToken) string { return t.ID }, viewToken)
		return &out, err
	})
	request.Register(routes, huma.Operation{
		OperationID: "get-current-token", Method: http.MethodGet, Path: "/v1/tokens/self", Tags: tags, Summary: "Get the access token used for this request, without its secret",
	}, func(ctx context.Context, _ *struct{}) (*struct{ Body api.Token }, error) {
		caller := request.FromContext(ctx).Caller
		if caller.Token == nil {
			// The request came through the local socket.
			return &struct{ Body api.Token }{api.Token{ID: caller.ID, Role: string(caller.Role), AllowedSubnets: []string{}}}, nil
		}
		return &struct{ Body api.Token }{viewToken(caller.Token)}, nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "add-token", Method: http.MethodPost, Path: "/v1/tokens", Tags: tags, DefaultStatus: http.StatusCreated,
		Summary:     "Add an access token",
		Description: "The token's secret is shown only in this response.",
	}, h.addToken)
	request.Register(routes, huma.Operation{
		OperationID: "revoke-token", Method: http.MethodDelete, Path: "/v1/tokens/{id}", Tags: tags, Summary: "Revoke an access token",
	}, func(ctx context.Context, in *struct {
		ID string `path:"id" maxLength:"64"`
		request.WaitParam
		request.ReasonParam
	}) (*struct{}, error) {
		_, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, accounts.RevokeAccessToken{ID: in.ID})
		return nil, err
	})
}

type createdResponse struct {
	request.LocationHeader
	Body api.CreatedToken
}

func (h *API) addToken(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.AddTokenRequest
}) (*createdResponse, error) {
	req := request.FromContext(ctx)
	if req.PreviousResult != nil && in.Body.LocalMilter == "" {
		return nil, secretUnavailableError(req.NewObjectID())
	}
	access, err := h.parseNewToken(req.State, in.Body)
	if err != nil {
		return nil, err
	}
	if in.Body.LocalMilter != "" {
		if access.Role != accounts.RoleSigner {
			return nil, request.InvalidField("local_milter", "a milter's token must have role signer")
		}
		created, err := h.milterToken(ctx, access, in.Body.LocalMilter == "add")
		return &createdResponse{request.LocationHeader{Location: "/v1/tokens/" + created.Details.ID}, created}, err
	}
	secret := GenerateSecret(&access)
	access.ID = req.NewObjectID()
	results, err := h.WriteAll(ctx, in.WaitParam, in.ReasonParam.Reason, accounts.AddAccessToken{Token: access})
	created := api.CreatedToken{Secret: api.SecretString(secret), Details: viewToken(&access)}
	if apiErr, ok := errors.AsType[*request.Error](err); ok && apiErr.Code == api.CodePropagationTimeout {
		created.PropagationWarning = apiErr.Detail
	} else if err != nil {
		return nil, err
	}
	if results[0].FirstAppliedIndex != 0 {
		return nil, secretUnavailableError(req.NewObjectID())
	}
	if access.Role == accounts.RoleAdmin && !(req.Caller.ID == request.LocalActorID && strings.HasSuffix(access.Note, api.SSOTokenNoteSuffix)) {
		// Tokens for staff logins are not counted, because they are created every day.
		h.OnAdminTokenCreated()
	}
	return &createdResponse{request.LocationHeader{Location: "/v1/tokens/" + access.ID}, created}, nil
}

// secretUnavailableError returns the error for a repeated request that has already created the
// token with the given ID. The secret is not stored, and a client would mistake a response without
// it for a usable token.
func secretUnavailableError(id string) *request.Error {
	return request.Errorf(http.StatusConflict, api.CodeConflict, state.IdempotencyKeyHeader,
		"an earlier request with this Idempotency-Key added token %s, and its secret cannot be shown again; revoke %s, and add another token with a new Idempotency-Key", id, id)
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

func (h *API) parseNewToken(st state.State, in api.AddTokenRequest) (accounts.AccessToken, error) {
	now := h.Now()
	out := accounts.AccessToken{
		Role: accounts.Role(in.Role), Note: in.Note, CreatedAt: now.Unix(), Tracked: in.Tracked,
		Tenant: in.Tenant, Pools: in.Pools, SignerEnforcesFromDomains: in.EnforcesFrom, RemoteSigningOnly: in.KeyLocation != "", MaxSignaturesPerMinute: in.MaxSignaturesPerMinute,
	}
	for _, limit := range []struct {
		field string
		isSet bool
	}{{"tenant", in.Tenant != ""}, {"pools", len(in.Pools) > 0}, {"enforces_from", in.EnforcesFrom}, {"key_location", in.KeyLocation != ""}} {
		if limit.isSet && out.Role != accounts.RoleSigner {
			return out, request.InvalidField(limit.field, "%s applies only to tokens with role signer, not to role %s", limit.field, request.TruncateInput(in.Role))
		}
	}
	if _, ok := st.Accounts().Tenant(in.Tenant); in.Tenant != "" && !ok {
		return out, request.InvalidField("tenant", "tenant %q not found; specify exactly one tenant from authd tenant list", request.TruncateInput(in.Tenant))
	}
	if in.KeyLocation != "" && !in.EnforcesFrom && in.Tenant == "" {
		return out, request.InvalidField("key_location", "remote signing requires a known sending tenant: limit the token to one tenant, or set enforces_from if your mail servers restrict each tenant to its own From domains")
	}
	if in.MaxSignaturesPerMinute > 0 && in.KeyLocation == "" {
		return out, request.InvalidField("max_signatures_per_minute", "max_signatures_per_minute requires key_location=nodes, because authd cannot limit a mail server that has the private keys")
	}
	for i, text := range in.AllowedSubnets {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return out, request.InvalidField(request.IndexedField("allowed_subnets", i), "invalid subnet %q: must be in CIDR notation, such as 192.0.2.0/24", request.TruncateInput(text))
		}
		if p != p.Masked() {
			return out, request.InvalidField(request.IndexedField("allowed_subnets", i), "%s has host bits set; use %s", p, p.Masked())
		}
		out.AllowedSubnets = append(out.AllowedSubnets, p)
	}
	switch {
	case in.TTL != "" && (in.ExpiresAt != nil || in.NeverExpires):
		return out, request.InvalidField("ttl", "ttl cannot be combined with expires_at or never_expires")
	case in.TTL != "":
		ttl, err := time.ParseDuration(in.TTL)
		if err != nil || ttl < time.Second {
			return out, request.InvalidField("ttl", "invalid ttl %q: must be a duration of at least 1s, such as 720h", request.TruncateInput(in.TTL))
		}
		out.ExpiresAt = now.Add(ttl).Unix()
	case in.ExpiresAt != nil && in.NeverExpires:
		return out, request.InvalidField("never_expires", "expires_at (%s) and never_expires cannot be combined", in.ExpiresAt.Format(time.RFC3339))
	case in.ExpiresAt == nil && !in.NeverExpires && out.Role == accounts.RoleAdmin:
		out.ExpiresAt = now.Add(DefaultAdminTokenTTL).Unix()
	}
	if in.ExpiresAt != nil {
		if !in.ExpiresAt.After(now) {
			return out, request.InvalidField("expires_at", "%s is in the past", in.ExpiresAt.Format(time.RFC3339))
		}
		if in.ExpiresAt.UTC().Year() > maxRFC3339Year {
			return out, request.InvalidField("expires_at", "%s is after the year %d; set never_expires for a token that is valid until it is revoked", in.ExpiresAt.Format(time.RFC3339), maxRFC3339Year)
		}
		out.ExpiresAt = in.ExpiresAt.Unix()
	}
	return out, nil
}

func viewToken(t *accounts.AccessToken) api.Token {
	out := api.Token{
		ID: t.ID, Role: string(t.Role), AllowedSubnets: []string{}, ExpiresAt: request.UnixTimeOrNil(t.ExpiresAt),
		CreatedAt: request.UnixTime(t.CreatedAt), Note: t.Note, Tenant: t.Tenant, Pools: t.Pools, EnforcesFrom: t.SignerEnforcesFromDomains, MaxSignaturesPerMinute: t.MaxSignaturesPerMinute,
		Tracked: t.Tracked, Signer: t.Signer,
	}
	if t.RemoteSigningOnly {
		out.KeyLocation = "nodes"
	}
	for _, s := range t.AllowedSubnets {
		out.AllowedSubnets = append(out.AllowedSubnets, s.String())
	}
	return out
}
