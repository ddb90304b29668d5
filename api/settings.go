package api

import (
	"context"
	"net/http"
	"net/url"
	"strings"
)

// Settings holds the cluster-wide settings. [SettingsChange] describes each.
type Settings struct {
	ETagged

	BrandLabel            string `json:"brand_label"`
	HiddenPrimaries       bool   `json:"hidden_primaries"`
	DMARCReportHost       string `json:"dmarc_report_host"`
	ACMEDirectory         string `json:"acme_directory"`
	DomainConnectProvider string `json:"domain_connect_provider"`
	StorageVersionPinned  bool   `json:"storage_version_pinned"`
	VerificationDisabled  bool   `json:"verification_disabled"`
	Appearance
}

// An Appearance is the part of the [Settings] that brands the setup pages and the console.
type Appearance struct {
	Name            string `json:"name"`
	Color           string `json:"color"`
	Logo            string `json:"logo,omitempty"`
	HomeURL         string `json:"home_url,omitempty"`
	ReturnURL       string `json:"return_url,omitempty"`
	HelpContact     string `json:"help_contact,omitempty"`
	Tagline         string `json:"tagline,omitempty"`
	TaglineLanguage string `json:"tagline_language,omitempty"`
	SetupBaseURL    string `json:"setup_base_url,omitempty"`
}

// EmbeddingOrigin returns the only origin that may show the setup page in a frame, which is that of
// the return URL. It returns "" if there is none.
func (a Appearance) EmbeddingOrigin() string {
	u, err := url.Parse(a.ReturnURL)
	// The API has validated the URL, but the result becomes part of a Content-Security-Policy.
	if err != nil || u.Host == "" || strings.ContainsAny(u.Host, " ;,'\"*") {
		return ""
	}
	return u.Scheme + "://" + u.Host
}

// A SettingsChange changes the [Settings]. Nil leaves a field unchanged, and an empty string
// restores its default.
type SettingsChange struct {
	BrandLabel *string `json:"brand_label,omitzero" maxLength:"20" doc:"Prefix of new customers' record names."`

	HiddenPrimaries *bool `json:"hidden_primaries,omitzero" negatable:"" doc:"Whether only secondaries are public."`

	DMARCReportHost *string `json:"dmarc_report_host,omitzero" doc:"Host in a platform zone that gets DMARC reports."`

	ACMEDirectory *string `json:"acme_directory,omitzero" doc:"CA for setup.ZONE and api.ZONE, which are in DNS only while it is set. Accepts its terms."`

	DomainConnectProvider *string `json:"domain_connect_provider,omitzero" doc:"Your domain. Enables one-click setup."`

	StorageVersionPinned *bool `json:"storage_version_pinned,omitzero" negatable:"" doc:"Keeps downgrades possible."`

	VerificationDisabled *bool `json:"verification_disabled,omitzero" kong:"-" doc:"Only authd dev can set it."`

	Name *string `json:"name,omitzero" maxLength:"60" doc:"Name of the platform, as customers see it."`

	Color *string `json:"color,omitzero" pattern:"^(#[0-9a-f]{6})?$" doc:"Color of the main button, as #rrggbb."`

	Logo *string `json:"logo,omitzero" maxLength:"50000" doc:"PNG or SVG data URL." help:"PNG or SVG file."`

	HomeURL *string `json:"home_url,omitzero" maxLength:"500" doc:"URL to which the logo links."`

	ReturnURL *string `json:"return_url,omitzero" maxLength:"500" doc:"URL after setup. Its site may embed the page."`

	HelpContact *string `json:"help_contact,omitzero" maxLength:"500" doc:"Mail address or URL of your support."`

	Tagline *string `json:"tagline,omitzero" maxLength:"300" doc:"One sentence on the benefit to the customer."`

	TaglineLanguage *string `json:"tagline_language,omitzero" doc:"Only pages in this language show the tagline."`

	SetupBaseURL *string `json:"setup_base_url,omitzero" maxLength:"500" doc:"Public base URL of setup links."`
}

// GetSettings returns the cluster's settings.
func (c *Client) GetSettings(ctx context.Context) (Settings, error) {
	return c.get[Settings](ctx, v1Path("settings"))
}

// UpdateSettings changes the cluster's settings atomically.
func (c *Client) UpdateSettings(ctx context.Context, s SettingsChange, options ...RequestOption) (Settings, error) {
	return c.write[Settings](ctx, http.MethodPatch, v1Path("settings"), s, options)
}
