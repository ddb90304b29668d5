package sso

import (
	"context"
	"net/http"
	"time"

	"authd/api"
)

// Grant makes an access token for a person.
type TokenIssuer func(ctx context.Context, user, scope string) (token string, err error)

// tokenTime is how long the access token of somebody who logged in with an account is valid. A session of the console is no longer.
const tokenTTL = 12 * time.Hour

// Grants makes access tokens through an API that asks for none. A person's earlier tokens go when they have expired.
func NewTokenIssuer(root http.RoundTripper, now func() time.Time) TokenIssuer {
	return func(ctx context.Context, user, scope string) (string, error) {
		c, err := api.NewClient(api.Config{Nodes: []string{"http://localhost"}, Transport: root, UserAgent: "authd-pages"})
		if err != nil {
			return "", err
		}
		note, issuedAt := user+api.LoginNoteSuffix, now()
		for t, err := range c.Tokens(ctx) {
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
		created, err := c.AddToken(ctx, api.NewToken{Scope: scope, Note: note, ExpiresAt: &expiresAt})
		return string(created.Token), err
	}
}
