package platform

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"net/mail"
	"net/url"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/web/domainconnect"
	"authd/internal/web/logo"
	"authd/state"
	"authd/state/apply"
	"authd/zone/dnsdata"
)

func (a *API) registerSettings(routes *request.Routes) {
	routes.Register(request.Op("get-settings", "GET /v1/settings", "Get the settings"), getSettings)
	routes.Register(request.Op("update-settings", "PATCH /v1/settings", "Change the settings",
		"Omitted fields keep their values, and an empty string restores the default.",
		"Setting `domain_connect_provider` creates a signing key, and clearing it deletes the key.",
	), request.Edit(a.Writer, a.updateSettings))
}

func getSettings(ctx context.Context, _ *struct{}) (*reply[api.Settings], error) {
	st := request.FromContext(ctx).State
	return newReply(st.Settings().ETag(), viewSettings(st)), nil
}

func (a *API) updateSettings(ctx context.Context, in *struct {
	WriteParams
	Body api.SettingsChange
}) (*reply[api.Settings], error) {
	st := request.FromContext(ctx).State
	old := st.Settings()
	s, err := a.patchSettings(old, in.Body)
	switch hidden := s.HideNodesBehindSecondaries; {
	case err != nil, hidden == old.HideNodesBehindSecondaries:
	case hidden:
		err = a.checkCanHideNodes(ctx, st)
	default:
		err = a.checkCanPublishNodes(ctx, st)
	}
	if err != nil {
		return nil, err
	}
	c := state.SetSettings{Settings: s}
	_, hasKey := st.Nodes().Secret(state.DomainConnectSecretName)
	if s.DomainConnect.Provider == "" {
		c.Settings.DomainConnect.PublicKey = ""
	} else if !hasKey && in.Body.DomainConnectProvider != nil {
		if err := a.addDomainConnectKey(&c); err != nil {
			return nil, err
		}
	}
	etag, err := a.write(ctx, in.WriteParams, c)
	if err != nil {
		return nil, err
	}
	return newReply(etag, viewSettings(a.Writer.LocalNode.State())), nil
}

// patchSettings returns old with the fields that the request sets. The branding ends up in pages
// that customers trust, so each value is checked.
func (a *API) patchSettings(old state.Settings, in api.SettingsChange) (state.Settings, error) {
	s := old
	look := &s.Appearance
	apply.SetIfPresent(&s.Brand, in.BrandLabel)
	apply.SetIfPresent(&s.HideNodesBehindSecondaries, in.HiddenPrimaries)
	apply.SetIfPresent(&s.StorageVersionPinned, in.StorageVersionPinned)
	apply.SetIfPresent(&s.VerificationDisabled, in.VerificationDisabled)
	apply.SetIfPresent(&look.Color, in.Color)
	apply.SetIfPresent(&look.Tagline, in.Tagline)
	apply.SetIfPresent(&look.TaglineLanguage, in.TaglineLanguage)
	err := cmp.Or(
		parseField("dmarc_report_host", &s.DMARCReportHost, in.DMARCReportHost, dnsdata.ParseHostInput),
		parseField("acme_directory", &s.ACMEDirectoryURL, in.ACMEDirectory, checked(checkACMEDirectory)),
		parseField("domain_connect_provider", &s.DomainConnect.Provider, in.DomainConnectProvider, parseProviderID),
		parseField("name", &look.Name, in.Name, parsePlatformName),
		parseField("logo", &look.Logo, in.Logo, checked(checkLogo)),
		parseField("home_url", &look.HomeURL, in.HomeURL, checked(checkWebURL)),
		parseField("return_url", &look.ReturnURL, in.ReturnURL, checked(checkWebURL)),
		parseField("help_contact", &look.HelpContact, in.HelpContact, checked(checkHelpContact)),
		parseField("setup_base_url", &look.SetupBaseURL, in.SetupBaseURL, parseOrigin),
	)
	switch language := a.Catalog.Find(look.TaglineLanguage); {
	case err != nil:
	case s.VerificationDisabled && !old.VerificationDisabled && !a.CanDisableVerification:
		err = request.InvalidField("verification_disabled", "verification cannot be disabled on this cluster; "+
			"to try authd without it, start a new cluster with authd dev")
	case s.VerificationDisabled && in.ACMEDirectory != nil && *in.ACMEDirectory != "":
		err = request.InvalidField("acme_directory", "authd dev does not support ACME")
	case look.Tagline == "" && in.Tagline == nil && look.TaglineLanguage != old.Appearance.TaglineLanguage:
		err = request.InvalidField("tagline_language", "tagline_language has no effect without a tagline: set both")
	case look.Tagline == "":
		look.TaglineLanguage = ""
	case language != nil:
		look.TaglineLanguage = language.Tag
	case in.Tagline != nil || in.TaglineLanguage != nil:
		err = request.InvalidField("tagline_language",
			"tagline_language must be the language of the tagline, one of: %s", strings.Join(a.Catalog.Tags(), ", "))
	}
	return s, err
}

func checkACMEDirectory(text string) error {
	if u, err := url.Parse(text); err != nil || u.Scheme != "https" || u.Host == "" {
		return fmt.Errorf("%q must be an https URL, such as https://acme-v02.api.letsencrypt.org/directory",
			request.TruncateInput(text))
	}
	return nil
}

func parseProviderID(text string) (string, error) {
	const maxLen = 64 // the limit of the public template repository
	n, err := dnsdata.ParseHostInput(text)
	if err != nil {
		return "", err
	}
	if len(n.Host()) > maxLen {
		return "", fmt.Errorf("%s is longer than %d characters", request.TruncateInput(n.Host()), maxLen)
	}
	return n.Host(), nil
}

func parsePlatformName(text string) (string, error) {
	if name := strings.TrimSpace(text); name != "" {
		return name, nil
	}
	return "", errors.New("the name is blank: use one that customers recognize")
}

func checkLogo(text string) error {
	_, err := logo.Parse(text)
	return err
}

func checkWebURL(text string) error {
	if request.ParseWebURL(text) == nil {
		return fmt.Errorf("%q is not a web URL: it must begin with https://", request.TruncateInput(text))
	}
	return nil
}

func checkHelpContact(text string) error {
	a, err := mail.ParseAddress(text)
	isSafeInMailto := err == nil && a.Address == text && !strings.ContainsAny(text, `?&%"`)
	if !isSafeInMailto && checkWebURL(text) != nil {
		return fmt.Errorf("%q is not an email address or a web URL", request.TruncateInput(text))
	}
	return nil
}

func parseOrigin(text string) (string, error) {
	if origin := strings.TrimSuffix(text, "/"); request.IsWebOrigin(origin) {
		return origin, nil
	}
	return "", fmt.Errorf("%q must be https:// followed by a host name, with no path", request.TruncateInput(text))
}

// addDomainConnectKey generates the key that signs Domain Connect URLs, and adds it to c.
func (a *API) addDomainConnectKey(c *state.SetSettings) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return fmt.Errorf("generate Domain Connect key: %w", err)
	}
	texts, err := domainconnect.PublicKeyRecords(key.Public())
	if err != nil {
		return err
	}
	plaintext := x509.MarshalPKCS1PrivateKey(key)
	defer clear(plaintext)
	secret, err := a.Secrets.SealSecret(state.DomainConnectSecretName, plaintext)
	c.DomainConnectKey = secret.Sealed
	c.Settings.DomainConnect.PublicKey = strings.Join(texts, " ")
	return err
}

func viewSettings(st state.State) api.Settings {
	s := st.Settings()
	return api.Settings{
		BrandLabel:            s.Brand,
		HiddenPrimaries:       s.HideNodesBehindSecondaries,
		DMARCReportHost:       s.DMARCReportHost.Host(),
		ACMEDirectory:         s.ACMEDirectoryURL,
		DomainConnectProvider: s.DomainConnect.Provider,
		StorageVersionPinned:  s.StorageVersionPinned,
		VerificationDisabled:  s.VerificationDisabled,
		Appearance:            Appearance(st),
	}
}

// Appearance returns the platform's branding, with defaults filled in.
func Appearance(st state.State) api.Appearance {
	a, word := api.Appearance(st.Settings().Appearance), st.Brand()
	if first, ok := st.PlatformConfig().FirstZone(); ok && st.Settings().Brand == "" {
		word = cmp.Or(request.RegisteredDomain(first.Apex), first.Apex).FirstLabel() // acme, for p.acme.example
	}
	a.Name = cmp.Or(a.Name, strings.ToUpper(word[:1])+word[1:])
	a.Color = cmp.Or(a.Color, "#1d56c9")
	return a
}
