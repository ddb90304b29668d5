package setup

import (
	"cmp"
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

type appearanceReply struct{ Body api.Appearance }

// AppearanceOwner is whose appearance is meant; empty: the platform's.
type AppearanceOwner struct {
	Tenant string `query:"tenant" maxLength:"63" example:"acme" doc:"The look that this tenant's customers see. Left out: the platform's."`
}

func (h *API) registerAppearance(to *request.Routes) {
	tags := []string{"Platform"}
	request.Register(to, huma.Operation{
		OperationID: "appearance", Method: http.MethodGet, Path: "/v1/appearance", Tags: tags,
		Summary:     "How the platform looks to its customers",
		Description: "With a tenant's token, or the secret of a set-up link, it is what the tenant's customers see.",
	}, request.AccessPublic, func(ctx context.Context, in *AppearanceOwner) (*appearanceReply, error) {
		m, who := request.FromContext(ctx).State, request.FromContext(ctx).Caller
		if in.Tenant == "" {
			return &appearanceReply{appearanceOf(m, who.Tenant)}, nil
		}
		t, ok := m.Accounts().Tenant(in.Tenant)
		if !ok || !(request.AccessRead | request.AccessTenantOrApp).Allows(who) || !who.CanAccessTenant(in.Tenant) {
			return nil, request.TenantNotFound(in.Tenant)
		}
		if request.FromContext(ctx).StateOnly { // not what the tenant takes over from the platform
			return &appearanceReply{viewAppearance(t.Appearance)}, nil
		}
		return &appearanceReply{appearanceOf(m, in.Tenant)}, nil
	})
	request.Register(to, huma.Operation{
		OperationID: "change-appearance", Method: http.MethodPatch, Path: "/v1/appearance", Tags: tags,
		Summary: "Change how the platform looks to its customers, or give a tenant a look of its own",
		Description: "A field that is left out stays as it is. An empty text removes one. If a tenant has a name there, its customers see nothing of the platform's " +
			"look but its address. An empty name removes the tenant's look.",
	}, request.AccessAdmin, h.changeAppearance)
}

func (h *API) changeAppearance(ctx context.Context, in *struct {
	AppearanceOwner
	request.WaitParam
	request.ReasonParam
	Body api.AppearanceChange
}) (*appearanceReply, error) {
	before := appearance(request.FromContext(ctx).State)
	if in.Tenant != "" {
		t, ok := request.FromContext(ctx).State.Accounts().Tenant(in.Tenant)
		if !ok {
			return nil, request.TenantNotFound(in.Tenant)
		}
		before = viewAppearance(t.Appearance)
	}
	was, _ := h.readAppearance(before) // a tenant may have none yet
	after := accounts.Appearance{}
	if in.Tenant == "" || in.Body.Name == nil || *in.Body.Name != "" {
		var err error
		if after, err = h.readAppearance(changedAppearance(before, in.Body)); err != nil {
			return nil, err
		}
	}
	if in.Tenant != "" && after.Address != "" {
		return nil, request.Invalid("address", "the set-up pages of all tenants have one address: authd settings --address")
	}
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, accounts.SetAppearance{Appearance: after, Tenant: in.Tenant, Base: &was}); err != nil {
		return nil, err
	}
	return &appearanceReply{appearanceOf(h.Replica.State(), in.Tenant)}, nil
}

// usualColor fills the main button if nobody chose another.
const usualColor = "#1d56c9"

// appearance is how the platform looks. Its name is the platform's word if nobody chose another.
func appearance(m state.State) api.Appearance {
	a := m.Accounts().Appearance()
	if a.Name == "" {
		word := m.Brand()
		a.Name = strings.ToUpper(word[:1]) + word[1:]
	}
	if a.Color == "" {
		a.Color = usualColor
	}
	return viewAppearance(a)
}

// appearanceOf is what a tenant's customers see.
func appearanceOf(m state.State, tenant string) api.Appearance {
	platform := appearance(m)
	t, ok := m.Accounts().Tenant(tenant)
	if !ok || t.Appearance.Name == "" {
		return platform
	}
	own := viewAppearance(t.Appearance)
	own.Address, own.Color, own.TenantSpecific = platform.Address, cmp.Or(own.Color, usualColor), true
	return own
}

func viewAppearance(a accounts.Appearance) api.Appearance {
	return api.Appearance{Name: a.Name, Color: a.Color, Logo: a.Logo, HomeURL: a.HomeURL, ReturnURL: a.ReturnURL, Help: a.Help, Tagline: a.Tagline, TaglineLanguage: a.TaglineLanguage, Address: a.Address}
}

func changedAppearance(a api.Appearance, c api.AppearanceChange) api.Appearance {
	for _, text := range []struct{ given, to *string }{
		{c.Name, &a.Name}, {c.Color, &a.Color}, {c.Logo, &a.Logo}, {c.HomeURL, &a.HomeURL},
		{c.ReturnURL, &a.ReturnURL}, {c.Help, &a.Help}, {c.Tagline, &a.Tagline}, {c.TaglineLanguage, &a.TaglineLanguage}, {c.Address, &a.Address},
	} {
		if text.given != nil {
			*text.to = *text.given
		}
	}
	return a
}

// readAppearance checks what ends up in pages that customers trust.
func (h *API) readAppearance(in api.Appearance) (accounts.Appearance, error) {
	in.Address = strings.TrimSuffix(in.Address, "/")
	out := accounts.Appearance{
		Name: strings.TrimSpace(in.Name), Color: in.Color, Logo: in.Logo, HomeURL: in.HomeURL, ReturnURL: in.ReturnURL, Help: in.Help, Tagline: in.Tagline, Address: in.Address,
	}
	if out.Name == "" {
		return out, request.Invalid("name", "it needs a name that customers know")
	}
	for _, of := range [...][2]string{{"home", in.HomeURL}, {"return", in.ReturnURL}} {
		if of[1] != "" && request.ParseWebURL(of[1]) == nil {
			return out, request.Invalid(of[0], "%q is not the address of a page: it begins with https://", request.Truncate(of[1]))
		}
	}
	if in.Address != "" && !request.IsOrigin(in.Address) {
		return out, request.Invalid("address", "%q: want https:// and a host name, and nothing after it", request.Truncate(in.Address))
	}
	if in.Help != "" && request.ParseWebURL(in.Help) == nil && !isMailbox(in.Help) {
		return out, request.Invalid("help", "%q is neither an e-mail address nor the address of a page", request.Truncate(in.Help))
	}
	if in.Tagline != "" {
		l := h.words.Find(in.TaglineLanguage)
		if l == nil {
			return out, request.Invalid("lead_language", "say in which language the sentence in lead is: %s. Customers who read another one do not see it", strings.Join(h.words.Tags(), ", "))
		}
		out.TaglineLanguage = l.Tag
	}
	return out, checkLogo(in.Logo)
}

// isMailbox says whether a text is an e-mail address that a mailto: link can have.
func isMailbox(text string) bool {
	a, err := mail.ParseAddress(text)
	return err == nil && a.Address == text && !strings.ContainsAny(text, "?&%\"")
}

// checkLogo says what is wrong with a logo; empty: there is none.
func checkLogo(text string) error {
	if text == "" {
		return nil
	}
	if _, err := api.ParseLogo(text); err != nil {
		return request.Invalid("logo", "%s", err)
	}
	return nil
}
