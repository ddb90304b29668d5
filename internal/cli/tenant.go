package cli

import (
	"cmp"
	"io"
	"strconv"
	"strings"

	"authd/api"
)

// tenantCmd implements "authd tenant".
type tenantCmd struct {
	clientFlags

	Add  tenantAddCmd  `cmd:"" help:"Add a tenant."`
	List tenantListCmd `cmd:"" help:"List tenants."`
	Show tenantShowCmd `cmd:"" help:"Show a tenant."`
	Set  tenantSetCmd  `cmd:"" help:"Suspend a tenant, or change its name, pool and setup page settings."`
}

func (tenantCmd) Help() string {
	return `A tenant is an account on your platform. Every domain belongs to one.

    authd tenant add acme --name "Acme Incorporated"
    authd tenant list
`
}

// tenantAddCmd implements "authd tenant add".
type tenantAddCmd struct {
	ID   string `arg:"" help:"Permanent tenant ID, consisting of A-Z, a-z, 0-9, underscores and hyphens."`
	Name string `placeholder:"TEXT" help:"Display name shown to the tenant's customers. Without it, they see only that the request comes from one of your customers."`
	Pool string `placeholder:"ID" help:"Pool of the tenant's domains (default: default)."`
}

func (tenantAddCmd) Help() string {
	return `A tenant is an account on your platform that owns domains. The command fails if the ID is already in
use. To change a tenant, use "authd tenant set".

Examples:

    authd tenant add wonka --name "Wonka Industries"
    authd domain add wonka.example --tenant wonka
`
}

func (c *tenantAddCmd) Run(s *session) error {
	// The API accepts a repeated request without changing anything, so it cannot tell the user that
	// the ID is taken.
	_, err := s.api.GetTenant(s.Ctx, c.ID)
	if err := (objectWrite{addNew, "tenant", c.ID}).check(err); err != nil {
		return err
	}
	t, err := s.api.AddTenant(s.Ctx, api.AddTenantRequest{ID: c.ID, Name: c.Name, Pool: c.Pool})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(t, "tenant %s added", t.ID)
}

type tenantListCmd struct{}

func (tenantListCmd) Help() string { return "    authd tenant list\n" }

func (c *tenantListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListTenants(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) { printTenants(w, items...) })
}

func printTenants(w io.Writer, tenants ...api.Tenant) {
	writeRow(w, "ID", "NAME", "DOMAINS", "SUSPENDED", "CREATED", "POOL")
	for _, t := range tenants {
		writeRow(w, t.ID, t.Name, strconv.Itoa(t.DomainCount), yesNo(t.Suspended), formatTime(&t.CreatedAt), cmp.Or(t.Pool, "default"))
	}
}

type tenantShowCmd struct {
	ID string `arg:"" help:"Tenant ID."`
}

func (tenantShowCmd) Help() string { return "    authd tenant show acme\n" }

func (c *tenantShowCmd) Run(s *session) error {
	t, err := s.api.GetTenant(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(t, func(w io.Writer) { printTenants(w, t) })
}

type tenantSetCmd struct {
	ID             string  `arg:"" help:"Tenant ID."`
	Name           string  `placeholder:"TEXT" help:"Display name shown to the tenant's customers. Without it, they see only that the request comes from one of your customers."`
	Pool           *string `placeholder:"ID" help:"Pool of the tenant's new domains. Existing domains stay in their pools."`
	Suspended      *bool   `negatable:"" help:"Stop delivering the tenant's keys to signers. Its DNS records are still served, so mail in transit verifies."`
	FrameAncestors *string `placeholder:"ORIGINS" help:"Comma-separated origins that may embed the tenant's setup pages in a frame. An empty value clears the list."`
	Language       *string `placeholder:"TAG" help:"Language of the tenant's setup pages, such as de or pt-BR. An empty value selects the language of the customer's browser."`
	Reason         string  `help:"Reason to record in the audit log."`
}

func (tenantSetCmd) Help() string {
	return `Changes only the specified settings. To add a tenant, use "authd tenant add".

    authd tenant set acme --name "Acme Incorporated"
    authd tenant set acme --suspended --reason "abuse report 4711"
    authd tenant set acme --no-suspended
    authd tenant set acme --frame-ancestors https://app.acme.example --language de
`
}

func (c *tenantSetCmd) Run(s *session) error {
	before, err := s.api.GetTenant(s.Ctx, c.ID)
	if err := (objectWrite{setExisting, "tenant", c.ID}).check(err); err != nil {
		return err
	}
	t, err := c.applyFlags(s, before)
	if err != nil {
		return err
	}
	switch {
	case c.Suspended != nil && t.Suspended:
		return s.printLineOrJSON(t, "tenant %s suspended\nIts DNS records and any keys that signers already fetched remain valid. To list them, run: authd domain show DOMAIN", t.ID)
	case c.Suspended != nil:
		return s.printLineOrJSON(t, "tenant %s resumed", t.ID)
	case t.Name != before.Name:
		return s.printLineOrJSON(t, "tenant %s renamed to %q", t.ID, t.Name)
	case c.Pool != nil:
		return s.printLineOrJSON(t, "tenant %s: new domains join pool %s", t.ID, cmp.Or(t.Pool, "default"))
	case c.FrameAncestors != nil:
		return s.printLineOrJSON(t, "tenant %s: setup pages can be embedded by %s", t.ID, cmp.Or(strings.Join(t.FrameAncestors, ", "), "no tenant-specific origin"))
	case c.Language != nil:
		return s.printLineOrJSON(t, "tenant %s: the language of new setup links is %s", t.ID, cmp.Or(t.Language, "chosen by the customer's browser"))
	}
	return s.printLineOrJSON(t, "tenant %s is unchanged", t.ID)
}

// applyFlags updates the existing tenant t as the flags request, and returns the result.
func (c *tenantSetCmd) applyFlags(s *session, t api.Tenant) (api.Tenant, error) {
	var err error
	body := api.TenantPatch{Pool: c.Pool, Language: c.Language}
	if c.Name != "" && c.Name != t.Name {
		body.Name = &c.Name
	}
	if c.FrameAncestors != nil {
		origins := strings.FieldsFunc(*c.FrameAncestors, func(r rune) bool { return r == ',' || r == ' ' })
		body.FrameAncestors = &origins
	}
	if body != (api.TenantPatch{}) {
		if t, err = s.api.UpdateTenant(s.Ctx, c.ID, body, api.WithReason(c.Reason)); err != nil {
			return t, err
		}
	}
	if c.Suspended == nil || *c.Suspended == t.Suspended {
		return t, nil
	}
	if *c.Suspended {
		return s.api.SuspendTenant(s.Ctx, c.ID, api.WithReason(c.Reason))
	}
	return s.api.ResumeTenant(s.Ctx, c.ID, api.WithReason(c.Reason))
}
