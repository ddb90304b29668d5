package node

import (
	"fmt"
	"os"
	"strings"

	"authd/internal/sso"
)

// validate returns an error if single sign-on is configured but cannot work.
func (c *oidcConfig) validate() error {
	if c.Issuer == "" {
		return nil
	}
	config, err := c.ssoConfig()
	if err == nil {
		if err = config.Check(); err != nil {
			err = fmt.Errorf("web.oidc: %w", err)
		}
	}
	if err != nil {
		return fmt.Errorf("%w; until this is fixed, console login requires an access token", err)
	}
	return nil
}

// ssoConfig builds the single sign-on configuration from c and its client secret file.
func (c *oidcConfig) ssoConfig() (sso.Config, error) {
	if err := checkSecretFile("web.oidc.client_secret_file", c.ClientSecretFile); err != nil {
		return sso.Config{}, err
	}
	secret, err := os.ReadFile(c.ClientSecretFile)
	if err != nil {
		return sso.Config{}, fmt.Errorf("web.oidc.client_secret_file: %w", err)
	}
	return sso.Config{
		Issuer:           c.Issuer,
		ClientID:         c.ClientID,
		ClientSecret:     strings.TrimSpace(string(secret)),
		RedirectURL:      strings.TrimSuffix(c.ConsoleURL, "/") + "/login/return",
		GroupsClaim:      c.GroupsClaim,
		ExtraOAuthScopes: c.Scopes,
		RoleByGroup:      c.Groups,
	}, nil
}

// newProvider returns the single sign-on provider that c describes. [oidcConfig.validate]
// reports the same errors at startup.
func (c *oidcConfig) newProvider(issueToken sso.TokenIssuer) (*sso.Provider, error) {
	config, err := c.ssoConfig()
	if err != nil {
		return nil, err
	}
	config.IssueToken = issueToken
	return sso.New(config)
}
