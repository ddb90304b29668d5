package domainconnect

import (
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
	"authd/internal/dnsprobe"
)

// A provider is whoever the customer's DNS names. So nobody waits for long, and all that comes is checked.
const (
	requestTimeout    = 5 * time.Second
	maxResponseSize   = 64 << 10
	maxURLLen         = 500
	maxDisplayNameLen = 60 // characters of a provider's name
)

// Config is what New needs.
type Config struct {
	// TXT gives the texts of a name's TXT records; none if it has no such records. Required.
	LookupTXT func(ctx context.Context, name string) ([]string, error)
	// Allow are networks in which a provider may be besides the Internet. There it may be named by its
	// address, and speak without TLS: authd dev plays one.
	AllowedNetworks []netip.Prefix
}

// Finder asks customers' DNS providers. It is safe for concurrent use.
type Finder struct {
	config Config
	client *http.Client
}

// New makes a Finder.
func NewFinder(c Config) (*Finder, error) {
	if c.LookupTXT == nil {
		return nil, errors.New("making a finder of DNS providers: TXT is required")
	}
	f := &Finder{config: c}
	dialer := &net.Dialer{Timeout: requestTimeout, Control: dnsprobe.Allowlist(c.AllowedNetworks).DialControl(errors.New("it has no public address"))}
	f.client = &http.Client{
		Timeout: requestTimeout,
		Transport: &http.Transport{ // without a proxy, which would connect where we must not
			DialContext: dialer.DialContext, TLSHandshakeTimeout: requestTimeout, DisableKeepAlives: true, MaxResponseHeaderBytes: maxResponseSize,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return f, nil
}

// Settings are what a provider says of a domain.
type Settings struct {
	Name        string `json:"providerName"`
	DisplayName string `json:"providerDisplayName"`
	SyncUXURL   string `json:"urlSyncUX"` // where customers agree
	APIURL      string `json:"urlAPI"`
}

// ErrNone says that a zone's provider has no Domain Connect with a page for the customer.
var ErrNotSupported = errors.New("the DNS provider does not offer Domain Connect")

// Find asks the provider of a zone for its settings.
func (f *Finder) DiscoverSettings(ctx context.Context, zone string) (Settings, error) {
	name := "_domainconnect." + zone
	texts, err := f.config.LookupTXT(ctx, name)
	if err != nil {
		return Settings{}, fmt.Errorf("looking for %s: %w", name, err)
	}
	if len(texts) == 0 {
		return Settings{}, ErrNotSupported
	}
	base, err := f.validateBaseURL("https://" + texts[0])
	if err != nil {
		return Settings{}, fmt.Errorf("reading %s: %w", name, err)
	}
	var s Settings
	found, err := f.getJSON(ctx, base+"/v2/"+url.PathEscape(zone)+"/settings", &s)
	if err != nil {
		return Settings{}, fmt.Errorf("asking the DNS provider of %s for its settings: %w", zone, err)
	}
	if !found || s.SyncUXURL == "" { // a former provider's record; or a provider that only has OAuth
		return Settings{}, ErrNotSupported
	}
	if s.APIURL, err = f.validateBaseURL(s.APIURL); err == nil {
		s.SyncUXURL, err = f.validateBaseURL(s.SyncUXURL)
	}
	if err != nil {
		return Settings{}, fmt.Errorf("reading the settings of %s: %w", zone, err)
	}
	if s.DisplayName != "" {
		s.Name = s.DisplayName
	}
	s.Name = SanitizeName(s.Name)
	return s, nil
}

// Knows says whether a provider has a template.
func (f *Finder) SupportsTemplate(ctx context.Context, s Settings, t api.DomainConnectTemplate) (bool, error) {
	supported, err := f.getJSON(ctx, s.APIURL+TemplatePath(t), nil)
	if err != nil {
		return false, fmt.Errorf("asking the DNS provider for the template: %w", err)
	}
	return supported, nil
}

// address checks an address that a stranger wrote, to which a path is added.
func (f *Finder) validateBaseURL(text string) (string, error) {
	u, err := url.Parse(strings.TrimRight(text, "/"))
	if err != nil || len(text) > maxURLLen {
		return "", errors.New("there is no web address")
	}
	ip, err := netip.ParseAddr(u.Hostname())
	allowlisted := err == nil && dnsprobe.Allowlist(f.config.AllowedNetworks).Contains(ip)
	public := err != nil && u.Scheme == "https" && u.Port() == "" && strings.Contains(u.Hostname(), ".")
	if !allowlisted && !public || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return "", fmt.Errorf("%q is not the address of a public web server: https:// and a name", u.Redacted())
	}
	if allowlisted {
		u.Scheme = "http"
	}
	return u.String(), nil
}

// get says whether there is something at an address, and reads it as JSON, if into is not nil.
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
		return false, fmt.Errorf("it answers %d", resp.StatusCode)
	case v == nil:
		return true, nil
	}
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxResponseSize)).Decode(v); err != nil {
		return false, fmt.Errorf("reading its answer: %w", err)
	}
	return true, nil
}

// Plain is a name that a stranger chose, short and on one line, without characters that nobody sees.
func SanitizeName(name string) string {
	name = strings.Join(strings.FieldsFunc(name, func(c rune) bool { return !unicode.IsPrint(c) || c == ' ' }), " ")
	if runes := []rune(name); len(runes) > maxDisplayNameLen {
		name = string(runes[:maxDisplayNameLen])
	}
	return name
}
