// Package sso lets the platform's staff log in to the console with their accounts at the platform's own provider, such as
// Keycloak or Microsoft Entra. It uses OpenID Connect Core 1.0: the code flow, with PKCE (RFC 7636).
//
// Whoever comes back from the provider gets an ordinary access token for twelve hours, which names the person. So sessions and
// the audit need nothing new, and while the provider is away, tokens still log in.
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

// widest are the scopes that people may get, the widest first.
var allowedScopes = []string{"admin", "support", "read"}

// Config is what New needs. All but Claim and Scopes is required.
type Config struct {
	// Issuer is the provider's address, as its own documents have it.
	Issuer string
	// ClientID and ClientSecret are what the provider calls the console, and how it knows it.
	ClientID, ClientSecret string
	// Return is the address to which the provider sends people back: https://console.acme.example/login/return
	RedirectURL string
	// Claim has the names of a person's groups; empty: groups.
	GroupsClaim string
	// Groups gives a scope to the members of each group. A name may begin with a slash, as Keycloak writes it: see sameGroup.
	GroupScopes map[string]string
	// Scopes are what the provider is asked for besides openid, profile and email. Some tell groups only for the scope groups.
	ExtraScopes []string
	// Grant makes the access tokens: see Grants.
	IssueToken TokenIssuer
}

// Provider logs people in. It is safe for concurrent use.
type Provider struct {
	config Config
	client *http.Client

	mu         sync.Mutex // guards what follows
	discovered *oidc.Provider
}

// New makes a provider of what an operator wrote. It asks the provider nothing yet.
func New(c Config) (*Provider, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}
	if c.IssueToken == nil {
		return nil, errors.New("nothing makes access tokens: Grant is not set")
	}
	c.GroupsClaim = cmp.Or(c.GroupsClaim, "groups")
	return &Provider{config: c, client: &http.Client{Timeout: 10 * time.Second}}, nil
}

// Check says what an operator has to correct.
func (c *Config) Check() error {
	for name, address := range map[string]string{"issuer": c.Issuer, "address": c.RedirectURL} {
		u, err := url.Parse(address)
		if err != nil || u.Host == "" || u.Scheme != "https" && (u.Scheme != "http" || !isLoopbackHost(u.Hostname())) {
			return fmt.Errorf("%s: %q is not an address that begins with https://", name, address)
		}
	}
	if c.ClientID == "" || c.ClientSecret == "" {
		return errors.New("client_id and client_secret_file are needed: the provider has them")
	}
	if len(c.GroupScopes) == 0 {
		return errors.New(`groups are needed, such as dns-admins = "admin": without them, nobody may log in`)
	}
	for group, scope := range c.GroupScopes {
		if !slices.Contains(allowedScopes, scope) {
			return fmt.Errorf("group %q: %q is none of %s", group, scope, strings.Join(allowedScopes, ", "))
		}
	}
	return nil
}

func isLoopbackHost(host string) bool {
	return host == "localhost" || host == "127.0.0.1" || host == "::1"
}

// refusal is why somebody may not log in, as a sentence for that person.
func forbiddenError(text string) error {
	return &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden, Detail: text}
}

// kept is what the browser brings back. The caller encrypts it.
type loginState struct{ State, Nonce, Verifier string }

// Begin returns the provider's address at which a person logs in, and what their browser must keep until they come back.
func (p *Provider) BeginLogin(ctx context.Context) (authURL, savedState string, err error) {
	client, _, err := p.discover(ctx)
	if err != nil {
		return "", "", err
	}
	ls := loginState{rand.Text(), rand.Text(), oauth2.GenerateVerifier()}
	text, err := json.Marshal(ls)
	return client.AuthCodeURL(ls.State, oidc.Nonce(ls.Nonce), oauth2.S256ChallengeOption(ls.Verifier)), string(text), err
}

// End returns an access token for a person who comes back with an answer of the provider. The error is an
// *api.Problem with a sentence for that person if they may not log in.
func (p *Provider) FinishLogin(ctx context.Context, savedState string, params url.Values) (token string, err error) {
	var ls loginState
	if json.Unmarshal([]byte(savedState), &ls) != nil || ls.State == "" || subtle.ConstantTimeCompare([]byte(params.Get("state")), []byte(ls.State)) != 1 {
		return "", forbiddenError("This log-in did not begin in this browser, or it took too long. Begin again.")
	}
	if errCode := params.Get("error"); errCode != "" {
		return "", fmt.Errorf("the provider refused the log-in: %.200q", errCode+": "+params.Get("error_description"))
	}
	client, provider, err := p.discover(ctx)
	if err != nil {
		return "", err
	}
	ctx = oidc.ClientContext(ctx, p.client)
	oauthToken, err := client.Exchange(ctx, params.Get("code"), oauth2.VerifierOption(ls.Verifier))
	if err != nil {
		return "", fmt.Errorf("asking the provider who logged in: %w", err)
	}
	raw, _ := oauthToken.Extra("id_token").(string)
	id, err := provider.Verifier(&oidc.Config{ClientID: p.config.ClientID}).Verify(ctx, raw)
	if err != nil {
		return "", fmt.Errorf("checking what the provider says of a person: %w", err)
	}
	if subtle.ConstantTimeCompare([]byte(id.Nonce), []byte(ls.Nonce)) != 1 {
		return "", errors.New("the provider answered another log-in")
	}
	claims, err := p.fetchClaims(ctx, provider, oauthToken, id)
	if err != nil {
		return "", err
	}
	scope, err := p.scopeForClaims(claims)
	if err != nil {
		return "", err
	}
	return p.config.IssueToken(ctx, userName(claims, id.Subject), scope)
}

// personData is all that the provider says of a person.
func (p *Provider) fetchClaims(ctx context.Context, provider *oidc.Provider, oauthToken *oauth2.Token, id *oidc.IDToken) (map[string]any, error) {
	claims := map[string]any{}
	if err := id.Claims(&claims); err != nil {
		return nil, fmt.Errorf("reading what the provider says of a person: %w", err)
	}
	if _, ok := claims[p.config.GroupsClaim]; ok || hasGroupOverage(claims, p.config.GroupsClaim) || provider.UserInfoEndpoint() == "" {
		return claims, nil
	}
	info, err := provider.UserInfo(ctx, oauth2.StaticTokenSource(oauthToken)) // many providers have groups only there
	if err == nil && info.Subject == id.Subject {
		err = info.Claims(&claims)
	}
	if err != nil {
		return nil, fmt.Errorf("asking the provider for a person's groups: %w", err)
	}
	return claims, nil
}

// personIn is how the audit calls a person. Anybody may write any e-mail address into some accounts, so only one that the
// provider has checked counts.
func userName(claims map[string]any, subject string) string {
	email, _ := claims["email"].(string)
	if verified, _ := claims["email_verified"].(bool); verified && email != "" {
		return email
	}
	name, _ := claims["preferred_username"].(string)
	return strings.TrimSpace(name + " (" + subject + ")")
}

// provider asks for the provider's addresses and keys, once.
func (p *Provider) discover(ctx context.Context) (*oauth2.Config, *oidc.Provider, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.discovered == nil {
		// The provider keeps the context, to ask for new keys.
		discovered, err := oidc.NewProvider(oidc.ClientContext(context.WithoutCancel(ctx), p.client), p.config.Issuer)
		if err != nil {
			return nil, nil, fmt.Errorf("asking the provider where people log in: %w", err)
		}
		p.discovered = discovered
	}
	return &oauth2.Config{
		ClientID: p.config.ClientID, ClientSecret: p.config.ClientSecret, RedirectURL: p.config.RedirectURL, Endpoint: p.discovered.Endpoint(),
		Scopes: append([]string{oidc.ScopeOpenID, "profile", "email"}, p.config.ExtraScopes...),
	}, p.discovered, nil
}
