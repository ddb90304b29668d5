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
	callTime   = 5 * time.Second
	replyBytes = 64 << 10
	maxAddress = 500
	maxName    = 60 // characters of a provider's name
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
	http   *http.Client
}

// New makes a Finder.
func NewFinder(c Config) (*Finder, error) {
	if c.LookupTXT == nil {
		return nil, errors.New("making a finder of DNS providers: TXT is required")
	}
	f := &Finder{config: c}
	dialer := &net.Dialer{Timeout: callTime, Control: dnsprobe.Allowlist(c.AllowedNetworks).DialControl(errors.New("it has no public address"))}
	f.http = &http.Client{
		Timeout: callTime,
		Transport: &http.Transport{ // without a proxy, which would connect where we must not
			DialContext: dialer.DialContext, TLSHandshakeTimeout: callTime, DisableKeepAlives: true, MaxResponseHeaderBytes: replyBytes,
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
	base, err := f.address("https://" + texts[0])
	if err != nil {
		return Settings{}, fmt.Errorf("reading %s: %w", name, err)
	}
	var s Settings
	found, err := f.get(ctx, base+"/v2/"+url.PathEscape(zone)+"/settings", &s)
	if err != nil {
		return Settings{}, fmt.Errorf("asking the DNS provider of %s for its settings: %w", zone, err)
	}
	if !found || s.SyncUXURL == "" { // a former provider's record; or a provider that only has OAuth
		return Settings{}, ErrNotSupported
	}
	if s.APIURL, err = f.address(s.APIURL); err == nil {
		s.SyncUXURL, err = f.address(s.SyncUXURL)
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
	known, err := f.get(ctx, s.APIURL+TemplatePath(t), nil)
	if err != nil {
		return false, fmt.Errorf("asking the DNS provider for the template: %w", err)
	}
	return known, nil
}

// address checks an address that a stranger wrote, to which a path is added.
func (f *Finder) address(text string) (string, error) {
	u, err := url.Parse(strings.TrimRight(text, "/"))
	if err != nil || len(text) > maxAddress {
		return "", errors.New("there is no web address")
	}
	ip, err := netip.ParseAddr(u.Hostname())
	near := err == nil && dnsprobe.Allowlist(f.config.AllowedNetworks).Contains(ip)
	public := err != nil && u.Scheme == "https" && u.Port() == "" && strings.Contains(u.Hostname(), ".")
	if !near && !public || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return "", fmt.Errorf("%q is not the address of a public web server: https:// and a name", u.Redacted())
	}
	if near {
		u.Scheme = "http"
	}
	return u.String(), nil
}

// get says whether there is something at an address, and reads it as JSON, if into is not nil.
func (f *Finder) get(ctx context.Context, address string, into any) (bool, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return false, err
	}
	r.Header.Set("Accept", "application/json")
	r.Header.Set("User-Agent", "authd")
	reply, err := f.http.Do(r)
	if err != nil {
		return false, err
	}
	defer reply.Body.Close()
	switch {
	case reply.StatusCode == http.StatusNotFound:
		return false, nil
	case reply.StatusCode/100 != 2:
		return false, fmt.Errorf("it answers %d", reply.StatusCode)
	case into == nil:
		return true, nil
	}
	if err := json.NewDecoder(io.LimitReader(reply.Body, replyBytes)).Decode(into); err != nil {
		return false, fmt.Errorf("reading its answer: %w", err)
	}
	return true, nil
}

// Plain is a name that a stranger chose, short and on one line, without characters that nobody sees.
func SanitizeName(name string) string {
	name = strings.Join(strings.FieldsFunc(name, func(c rune) bool { return !unicode.IsPrint(c) || c == ' ' }), " ")
	if short := []rune(name); len(short) > maxName {
		name = string(short[:maxName])
	}
	return name
}
