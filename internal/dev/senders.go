package dev

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"

	"authd/api"
	"authd/internal/node"
)

const (
	// fallbackPoolID is the only seeded pool that has a fallback address.
	fallbackPoolID = "with-fallback"
	// appTokenFile holds the token with which the user's application calls the API.
	appTokenFile = "app.token"
)

// fallbackOwner is the platform's own tenant, whose domain signs fallback mail.
var fallbackOwner = demoCustomer{seedBrand, "Mailer", "send.mailer.example", api.ModeDelegated}

// seedSenders adds the app token, and the tenants for which the sender request answers fallback,
// defer and reject. The tenant acme already gets send. The domain of fallbackOwner must be verified.
//
// The new tenants get no domains, because a pending domain would expire and change the answer.
func (d *localCluster) seedSenders(ctx context.Context, c *api.Client) error {
	pool := seedPoolSpec
	pool.Open = new(true)
	pool.FallbackAddress = new("via-{tenant}@" + fallbackOwner.domain)
	_, err := c.SetPool(ctx, fallbackPoolID, pool)
	if err != nil {
		return err
	}
	for _, tenant := range []api.AddTenantRequest{
		{ID: "newcomer", Name: "Newcomer", Pool: fallbackPoolID},
		{ID: "waiting", Name: "Waiting"},
		{ID: suspendedCustomer.tenant, Name: suspendedCustomer.name},
	} {
		if _, err := c.AddTenant(ctx, tenant); err != nil {
			return err
		}
	}
	if _, err := c.UpdateTenant(ctx, suspendedCustomer.tenant, api.TenantPatch{Suspended: new(true)}); err != nil {
		return err
	}
	_, err = ensureToken(ctx, c, d.path(appTokenFile), api.AddTokenRequest{
		Role: "app",
		Note: "your application in authd dev",
	})
	return err
}

// ensureToken returns the token in the file at path. If the file does not exist, it first creates
// the token and saves it there.
func ensureToken(ctx context.Context, admin *api.Client, path string, request api.AddTokenRequest) (string, error) {
	text, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return strings.TrimSpace(string(text)), err
	}
	created, err := admin.AddToken(ctx, request)
	if err != nil {
		return "", err
	}
	return string(created.Secret), node.CreateSecretFile(path, []byte(created.Secret+"\n"))
}
