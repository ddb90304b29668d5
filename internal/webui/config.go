package webui

import (
	"errors"
	"log/slog"
	"net/http"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// Config holds the dependencies that every [Site] has. All fields are required.
type Config struct {
	// APITransport returns a transport that calls the API on behalf of the browser at client
	// (host:port).
	APITransport func(client string) http.RoundTripper
	// Appearance returns the platform's branding. Visitors without a token cannot ask the API.
	Appearance func() api.Appearance
	// Logger receives server-side errors.
	Logger *slog.Logger
	// Catalog holds the translations of the text that customers read.
	Catalog *i18n.Catalog
	// Now returns the current time.
	Now func() time.Time
}

// Validate returns an error if a field is missing.
func (c Config) Validate() error {
	if c.APITransport == nil || c.Appearance == nil || c.Logger == nil || c.Catalog == nil || c.Now == nil {
		return errors.New("APITransport, Appearance, Logger, Catalog and Now are required")
	}
	return nil
}

// Language returns the language that r asks for in its query, or else in Accept-Language.
func (c Config) Language(r *http.Request) *i18n.Language {
	return c.Catalog.Negotiate(r.URL.Query().Get("language"), r.Header.Get("Accept-Language"))
}

// Client returns a client that calls the API with token on behalf of the sender of r.
func (c Config) Client(r *http.Request, token string) *api.Client {
	client, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://localhost"},
		Transport:     c.APITransport(r.RemoteAddr),
		Token:         token,
		UserAgent:     "authd-pages",
		RetryTimeout:  2 * time.Second,
		Language:      c.Language(r).Tag, // for problems, and for the DNS provider's return URL
	})
	if err != nil {
		panic(err) // the node URL above is invalid
	}
	return client
}
