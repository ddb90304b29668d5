package domainconnect

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"
	"unicode"

	"authd/api"
	"authd/internal/dnscheck/dnsprobe"
)

// The customer's DNS determines which provider is contacted, so these limits apply to every
// request.
const (
	requestTimeout    = 5 * time.Second
	maxResponseSize   = 64 << 10
	maxURLLen         = 500
	maxDisplayNameLen = 60 // in characters
)

// A Config configures a [Finder].
type Config struct {
	// LookupTXT returns the TXT records of a name, or none if it has none. It is required.
	LookupTXT func(ctx context.Context, name string) ([]string, error)
	// AllowedNetworks lists non-public networks in which a provider may be contacted. There, it may
	// be addressed by IP address and over plain HTTP, which "authd dev" relies on.
	AllowedNetworks []netip.Prefix
}

// A Finder discovers the Domain Connect support of customers' DNS providers. It is safe for
// concurrent use.
type Finder struct {
	config Config
	client *http.Client
}

// NewFinder returns a Finder with the given configuration.
func NewFinder(c Config) *Finder {
	f := &Finder{config: c}
	control := dnsprobe.Allowlist(c.AllowedNetworks).DialControl(errors.New("provider has no public address"))
	dialer := &net.Dialer{Timeout: requestTimeout, Control: control}
	f.client = &http.Client{
		Timeout: requestTimeout,
		Transport: &http.Transport{ // no proxy, which would bypass the address check
			DialContext:            dialer.DialContext,
			TLSHandshakeTimeout:    requestTimeout,
			DisableKeepAlives:      true,
			MaxResponseHeaderBytes: maxResponseSize,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return f
}

// Settings holds a DNS provider's Domain Connect settings for one zone.
type Settings struct {
	Name        string `json:"providerName"`
	DisplayName string `json:"providerDisplayName"`
	SyncUXURL   string `json:"urlSyncUX"` // base URL of the customer's consent page
	APIURL      string `json:"urlAPI"`
}

// ErrNotSupported means that a zone's provider does not support the synchronous Domain Connect
// flow.
var ErrNotSupported = errors.New("the DNS provider does not offer Domain Connect")

// DiscoverSettings finds the provider of zone through its _domainconnect TXT record and fetches the
// provider's settings.
func (f *Finder) DiscoverSettings(ctx context.Context, zone string) (Settings, error) {
	name := "_domainconnect." + zone
	texts, err := f.config.LookupTXT(ctx, name)
	if err != nil {
		return Settings{}, fmt.Errorf("look up %s: %w", name, err)
	}
	if len(texts) == 0 {
		return Settings{}, ErrNotSupported
	}
	base, err := f.validateBaseURL("https://" + texts[0])
	if err != nil {
		return Settings{}, fmt.Errorf("parse %s: %w", name, err)
	}
	var s Settings
	found, err := f.getJSON(ctx, base+"/v2/"+url.PathEscape(zone)+"/settings", &s)
	if err != nil {
		return Settings{}, fmt.Errorf("fetch Domain Connect settings of %s: %w", zone, err)
	}
	if !found || s.SyncUXURL == "" { // a former provider's record, or a provider with only the OAuth flow
		return Settings{}, ErrNotSupported
	}
	if s.APIURL, err = f.validateBaseURL(s.APIURL); err == nil {
		s.SyncUXURL, err = f.validateBaseURL(s.SyncUXURL)
	}
	if err != nil {
		return Settings{}, fmt.Errorf("invalid Domain Connect settings of %s: %w", zone, err)
	}
	s.Name = SanitizeName(cmp.Or(s.DisplayName, s.Name))
	return s, nil
}

// SupportsTemplate reports whether the provider with settings s has registered the template t.
func (f *Finder) SupportsTemplate(ctx context.Context, s Settings, t api.DomainConnectTemplate) (bool, error) {
	supported, err := f.getJSON(ctx, s.APIURL+TemplatePath(t), nil)
	if err != nil {
		return false, fmt.Errorf("query DNS provider for template: %w", err)
	}
	return supported, nil
}

// validateBaseURL checks an untrusted base URL and returns it without a trailing slash.
func (f *Finder) validateBaseURL(text string) (string, error) {
	u, err := url.Parse(strings.TrimRight(text, "/"))
	if err != nil || len(text) > maxURLLen {
		return "", errors.New("invalid URL")
	}
	ip, err := netip.ParseAddr(u.Hostname())
	allowlisted := err == nil && dnsprobe.Allowlist(f.config.AllowedNetworks).Contains(ip)
	public := err != nil && u.Scheme == "https" && u.Port() == "" && strings.Contains(u.Hostname(), ".")
	isForbiddenHost := !allowlisted && !public
	if isForbiddenHost || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return "", fmt.Errorf("invalid URL %q: want https:// and a public host name", u.Redacted())
	}
	if allowlisted {
		u.Scheme = "http"
	}
	return u.String(), nil
}

// getJSON fetches rawURL and reports whether the resource exists. If v is not nil, it decodes the
// JSON response into v.
func (f *Finder) getJSON(ctx context.Context, rawURL string, v any) (bool, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, rawURL, nil)
	if err != nil {
		return false, err
	}
	req.Header.Set("Accept", "application/json")
	req.Header.Set("User-Agent", "authd")
	resp, err := f.client.Do(req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return false, nil
	case resp.StatusCode/100 != 2:
		return false, fmt.Errorf("unexpected HTTP status %d", resp.StatusCode)
	case v == nil:
		return true, nil
	}
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxResponseSize)).Decode(v); err != nil {
		return false, fmt.Errorf("decode response: %w", err)
	}
	return true, nil
}

// SanitizeName makes an untrusted display name safe to show. It replaces runs of spaces and
// non-printable characters with one space, and truncates the result to 60 characters.
func SanitizeName(name string) string {
	name = strings.Join(strings.FieldsFunc(name, func(c rune) bool { return !unicode.IsPrint(c) || c == ' ' }), " ")
	if runes := []rune(name); len(runes) > maxDisplayNameLen {
		name = string(runes[:maxDisplayNameLen])
	}
	return name
}
