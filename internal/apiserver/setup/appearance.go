package setup

import (
	"context"
	"net/http"
	"net/mail"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

type appearanceResponse struct {
	ETag string `header:"ETag" doc:"Version of the appearance. Send it in If-Match."`
	Body api.Appearance
}

func (h *API) registerAppearance(routes *request.Routes) {
	tags := []string{"Platform"}
	request.Register(routes, huma.Operation{
		OperationID: "get-appearance", Method: http.MethodGet, Path: "/v1/appearance", Tags: tags,
		Summary: "Get the appearance of customer-facing pages",
	}, func(ctx context.Context, _ *struct{}) (*appearanceResponse, error) {
		st := request.FromContext(ctx).State
		return &appearanceResponse{request.FormatETag(st.Accounts().PlatformAppearance().ETag()), platformAppearance(st)}, nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "update-appearance", Method: http.MethodPatch, Path: "/v1/appearance", Tags: tags,
		Summary:     "Update the appearance of the platform",
		Description: "Omitted fields keep their values, and an empty string clears a field.",
	}, request.Edit(h.Writer, h.changeAppearance))
}

func (h *API) changeAppearance(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.AppearanceChange
}) (*appearanceResponse, error) {
	before := platformAppearance(request.FromContext(ctx).State)
	after, err := h.parseAppearance(applyAppearanceChange(before, in.Body))
	if err != nil {
		return nil, err
	}
	// Do not store the defaults, because the default name follows the brand.
	stored := request.FromContext(ctx).State.Accounts().PlatformAppearance()
	if in.Body.Name == nil {
		after.Name = stored.Name
	}
	if in.Body.Color == nil {
		after.Color = stored.Color
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, accounts.SetAppearance{Appearance: after})
	if err != nil {
		return nil, err
	}
	return &appearanceResponse{request.FormatETag(result.ETag), platformAppearance(h.Replica.State())}, nil
}

// defaultBrandColor is the color of the main button if none is configured.
const defaultBrandColor = "#1d56c9"

// platformAppearance returns the platform's appearance with defaults filled in. The default name is
// the capitalized brand.
func platformAppearance(st state.State) api.Appearance {
	a := st.Accounts().PlatformAppearance()
	if a.Name == "" {
		brand := st.Brand()
		a.Name = strings.ToUpper(brand[:1]) + brand[1:]
	}
	if a.Color == "" {
		a.Color = defaultBrandColor
	}
	return viewAppearance(a)
}

func viewAppearance(a accounts.Appearance) api.Appearance {
	return api.Appearance{Name: a.Name, Color: a.Color, Logo: a.Logo, HomeURL: a.HomeURL, ReturnURL: a.ReturnURL, HelpContact: a.Help, Tagline: a.Tagline, TaglineLanguage: a.TaglineLanguage, SetupBaseURL: a.Address}
}

func applyAppearanceChange(a api.Appearance, c api.AppearanceChange) api.Appearance {
	for _, field := range []struct{ from, to *string }{
		{c.Name, &a.Name}, {c.Color, &a.Color}, {c.Logo, &a.Logo}, {c.HomeURL, &a.HomeURL},
		{c.ReturnURL, &a.ReturnURL}, {c.HelpContact, &a.HelpContact}, {c.Tagline, &a.Tagline}, {c.TaglineLanguage, &a.TaglineLanguage}, {c.SetupBaseURL, &a.SetupBaseURL},
	} {
		if field.from != nil {
			*field.to = *field.from
		}
	}
	return a
}

// parseAppearance validates an appearance, whose values end up in pages that customers trust.
func (h *API) parseAppearance(in api.Appearance) (accounts.Appearance, error) {
	in.SetupBaseURL = strings.TrimSuffix(in.SetupBaseURL, "/")
	out := accounts.Appearance{
		Name: strings.TrimSpace(in.Name), Color: in.Color, Logo: in.Logo, HomeURL: in.HomeURL, ReturnURL: in.ReturnURL, Help: in.HelpContact, Tagline: in.Tagline, Address: in.SetupBaseURL,
	}
	if out.Name == "" {
		return out, request.InvalidField("name", "name is required: use a name that customers recognize")
	}
	for _, field := range [...][2]string{{"home_url", in.HomeURL}, {"return_url", in.ReturnURL}} {
		if field[1] != "" && request.ParseWebURL(field[1]) == nil {
			return out, request.InvalidField(field[0], "%q is not a web URL: it must begin with https://", request.TruncateInput(field[1]))
		}
	}
	if in.SetupBaseURL != "" && !request.IsWebOrigin(in.SetupBaseURL) {
		return out, request.InvalidField("setup_base_url", "%q must be https:// followed by a host name, with no path", request.TruncateInput(in.SetupBaseURL))
	}
	if in.HelpContact != "" && request.ParseWebURL(in.HelpContact) == nil && !isSafeEmailAddress(in.HelpContact) {
		return out, request.InvalidField("help_contact", "%q is not an email address or a web URL", request.TruncateInput(in.HelpContact))
	}
	if in.Tagline != "" {
		l := h.catalog.Find(in.TaglineLanguage)
		if l == nil {
			return out, request.InvalidField("tagline_language", "tagline_language must be the language of the tagline, one of: %s. Pages in other languages omit the tagline", strings.Join(h.catalog.Tags(), ", "))
		}
		out.TaglineLanguage = l.Tag
	}
	return out, checkLogo(in.Logo)
}

// isSafeEmailAddress reports whether text is an email address that is safe to use in a mailto:
// link.
func isSafeEmailAddress(text string) bool {
	a, err := mail.ParseAddress(text)
	return err == nil && a.Address == text && !strings.ContainsAny(text, "?&%\"")
}

// checkLogo returns an error if text is neither empty nor a valid logo.
func checkLogo(text string) error {
	if text == "" {
		return nil
	}
	if _, err := api.ParseLogo(text); err != nil {
		return request.InvalidField("logo", "%s", err)
	}
	return nil
}
