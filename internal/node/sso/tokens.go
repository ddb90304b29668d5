package sso

import (
	"context"
	"net/http"
	"time"

	"authd/api"
)

// A TokenIssuer creates an access token with the given role for a user who has logged in.
type TokenIssuer func(ctx context.Context, user, role string) (token string, err error)

// tokenTTL is the lifetime of an access token issued at login. A console session lasts no longer.
const tokenTTL = 12 * time.Hour

// NewTokenIssuer returns a TokenIssuer that creates tokens through root, an API transport that
// needs no authentication. It also revokes the user's expired tokens from earlier logins.
// asUser returns the context with which the audit log attributes those requests to the user.
func NewTokenIssuer(
	root http.RoundTripper, asUser func(ctx context.Context, user string) context.Context, now func() time.Time,
) TokenIssuer {
	return func(ctx context.Context, user, role string) (string, error) {
		c, err := api.NewClient(api.ClientConfig{
			NodeAddresses: []string{"http://localhost"},
			Transport:     root,
			UserAgent:     "authd-pages",
		})
		if err != nil {
			return "", err
		}
		ctx = asUser(ctx, user)
		note, issuedAt := user+api.SSOTokenNoteSuffix, now()
		for t, err := range c.ListTokens(ctx) {
			if err != nil {
				return "", err
			}
			if t.Note != note || t.ExpiresAt == nil || t.ExpiresAt.After(issuedAt) {
				continue
			}
			if err := c.RevokeToken(ctx, t.ID); err != nil {
				return "", err
			}
		}
		expiresAt := issuedAt.Add(tokenTTL).UTC().Truncate(time.Second)
		created, err := c.AddToken(ctx, api.AddTokenRequest{Role: role, Note: note, ExpiresAt: &expiresAt})
		return string(created.Secret), err
	}
}
