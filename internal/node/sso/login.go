// Package sso lets the platform's staff log in to the console through the platform's own identity
// provider, such as Keycloak or Microsoft Entra. It implements the authorization code flow of
// OpenID Connect Core 1.0 with PKCE (RFC 7636). Start with [Provider].
//
// It keeps no sessions. A successful login yields an ordinary access token that names the user and
// is valid for twelve hours. Sessions and the audit log therefore need no special case, and other
// tokens still work while the identity provider is down.
package sso

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"authd/api"
)

// grantableRoles lists the token roles that a login can grant, widest first.
var grantableRoles = []string{"admin", "staff"}

// A Config configures a [Provider]. All fields except GroupsClaim and ExtraOAuthScopes are
// required.
type Config struct {
	// Issuer is the identity provider's issuer URL, exactly as in its discovery document.
	Issuer string
	// ClientID and ClientSecret are the console's credentials at the identity provider.
	ClientID, ClientSecret string
	// RedirectURL is where the identity provider sends users after login, such as
	// https://console.acme.example/login/return.
	RedirectURL string
	// GroupsClaim is the claim that lists a user's groups. Empty means "groups".
	GroupsClaim string
	// RoleByGroup maps each group to the token role that its members get. A leading slash in
	// a name, as Keycloak sends it, is ignored.
	RoleByGroup map[string]string
	// ExtraOAuthScopes lists the OAuth scopes to request besides openid, profile and email. Some
	// providers send groups only for the scope "groups".
	ExtraOAuthScopes []string
	// IssueToken creates the access tokens; see [NewTokenIssuer].
	IssueToken TokenIssuer
}

// A Provider logs users in through an OpenID Connect identity provider. It is safe for concurrent
// use.
type Provider struct {
	config Config
	client *http.Client

	mu              sync.Mutex // guards cachedDiscovery
	cachedDiscovery *oidc.Provider
}

// New returns a Provider, or an error if c is invalid. It does not contact the identity provider.
func New(c Config) (*Provider, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}
	c.GroupsClaim = cmp.Or(c.GroupsClaim, "groups")
	return &Provider{config: c, client: &http.Client{Timeout: 10 * time.Second}}, nil
}

// Check validates the fields that an operator configures.
func (c *Config) Check() error {
	for name, address := range map[string]string{"issuer": c.Issuer, "console_url": c.RedirectURL} {
		u, err := url.Parse(address)
		hasHost := err == nil && u.Host != ""
		isHTTPS := hasHost && u.Scheme == "https"
		isLoopbackHTTP := hasHost && u.Scheme == "http" && isLoopbackHost(u.Hostname())
		if !isHTTPS && !isLoopbackHTTP {
			return fmt.Errorf("%s: %q is not an https:// URL", name, address)
		}
	}
	if c.ClientID == "" || c.ClientSecret == "" {
		return errors.New("client_id and client_secret_file are required: get them from the identity provider")
	}
	if len(c.RoleByGroup) == 0 {
		return errors.New(`group_roles is required, with entries such as dns-admins = "admin": ` +
			"without it, no user can log in")
	}
	for group, role := range c.RoleByGroup {
		if !slices.Contains(grantableRoles, role) {
			return fmt.Errorf("group %q: role %q is not one of %s", group, role, strings.Join(grantableRoles, ", "))
		}
	}
	return nil
}

func isLoopbackHost(host string) bool {
	return host == "localhost" || host == "127.0.0.1" || host == "::1"
}

// forbiddenError returns an API error that denies a login, with text as the explanation for the
// user.
func forbiddenError(text string) error {
	return &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden, Detail: text}
}

// A loginState holds the secrets of a login in progress. The caller encrypts it and stores it in
// the browser.
type loginState struct{ State, Nonce, Verifier string }

// BeginLogin returns the identity provider's login URL, and the state that the user's browser must
// keep for [Provider.FinishLogin].
func (p *Provider) BeginLogin(ctx context.Context) (authURL, savedState string, err error) {
	client, _, err := p.discover(ctx)
	if err != nil {
		return "", "", err
	}
	ls := loginState{rand.Text(), rand.Text(), oauth2.GenerateVerifier()}
	text, err := json.Marshal(ls)
	authURL = client.AuthCodeURL(ls.State, oidc.Nonce(ls.Nonce), oauth2.S256ChallengeOption(ls.Verifier))
	return authURL, string(text), err
}

// FinishLogin completes a login with the query parameters of the identity provider's redirect, and
// returns an access token. If the user may not log in, the error wraps an [api.Problem] with a
// message for that user.
func (p *Provider) FinishLogin(ctx context.Context, savedState string, params url.Values) (token string, err error) {
	var ls loginState
	hasState := json.Unmarshal([]byte(savedState), &ls) == nil && ls.State != ""
	if !hasState || subtle.ConstantTimeCompare([]byte(params.Get("state")), []byte(ls.State)) != 1 {
		return "", forbiddenError("This login expired or was started in another browser. Log in again.")
	}
	if errCode := params.Get("error"); errCode != "" {
		return "", fmt.Errorf("identity provider rejected the login: %.200q",
			errCode+": "+params.Get("error_description"))
	}
	client, provider, err := p.discover(ctx)
	if err != nil {
		return "", err
	}
	ctx = oidc.ClientContext(ctx, p.client)
	oauthToken, err := client.Exchange(ctx, params.Get("code"), oauth2.VerifierOption(ls.Verifier))
	if err != nil {
		return "", fmt.Errorf("exchange authorization code: %w", err)
	}
	raw, _ := oauthToken.Extra("id_token").(string)
	id, err := provider.Verifier(&oidc.Config{ClientID: p.config.ClientID}).Verify(ctx, raw)
	if err != nil {
		return "", fmt.Errorf("verify ID token: %w", err)
	}
	if subtle.ConstantTimeCompare([]byte(id.Nonce), []byte(ls.Nonce)) != 1 {
		return "", errors.New("verify ID token: nonce does not match this login")
	}
	claims, err := p.fetchClaims(ctx, provider, oauthToken, id)
	if err != nil {
		return "", err
	}
	role, err := p.roleForClaims(claims)
	if err != nil {
		return "", err
	}
	return p.config.IssueToken(ctx, userName(claims, id.Subject), role)
}

// fetchClaims returns the claims of the ID token. If they lack the groups claim, it adds the claims
// from the UserInfo endpoint.
func (p *Provider) fetchClaims(
	ctx context.Context, provider *oidc.Provider, oauthToken *oauth2.Token, id *oidc.IDToken,
) (map[string]any, error) {
	claims := map[string]any{}
	if err := id.Claims(&claims); err != nil {
		return nil, fmt.Errorf("decode ID token claims: %w", err)
	}
	_, hasGroups := claims[p.config.GroupsClaim]
	if hasGroups || hasGroupOverage(claims, p.config.GroupsClaim) || provider.UserInfoEndpoint() == "" {
		return claims, nil
	}
	info, err := provider.UserInfo(ctx, oauth2.StaticTokenSource(oauthToken)) // many providers return groups only here
	if err == nil && info.Subject == id.Subject {
		err = info.Claims(&claims)
	}
	if err != nil {
		return nil, fmt.Errorf("fetch groups from UserInfo endpoint: %w", err)
	}
	return claims, nil
}

// userName returns the name under which a user appears in the audit log. It uses the email address
// only if that is verified, because some providers let users enter any address.
func userName(claims map[string]any, subject string) string {
	email, _ := claims["email"].(string)
	if verified, _ := claims["email_verified"].(bool); verified && email != "" {
		return email
	}
	name, _ := claims["preferred_username"].(string)
	return strings.TrimSpace(name + " (" + subject + ")")
}

// discover fetches and caches the identity provider's metadata, and returns it with the OAuth
// configuration.
func (p *Provider) discover(ctx context.Context) (*oauth2.Config, *oidc.Provider, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cachedDiscovery == nil {
		// The oidc.Provider keeps the context to fetch new keys later.
		discovered, err := oidc.NewProvider(oidc.ClientContext(context.WithoutCancel(ctx), p.client), p.config.Issuer)
		if err != nil {
			return nil, nil, fmt.Errorf("discover OpenID Connect provider: %w", err)
		}
		p.cachedDiscovery = discovered
	}
	return &oauth2.Config{
		ClientID:     p.config.ClientID,
		ClientSecret: p.config.ClientSecret,
		RedirectURL:  p.config.RedirectURL,
		Endpoint:     p.cachedDiscovery.Endpoint(),
		Scopes:       append([]string{oidc.ScopeOpenID, "profile", "email"}, p.config.ExtraOAuthScopes...),
	}, p.cachedDiscovery, nil
}
