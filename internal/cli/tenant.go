package cli

import (
	"cmp"
	"fmt"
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
	Set  tenantSetCmd  `cmd:"" help:"Suspend a tenant, or change its name, its limits and what its customers see."`
}

func (tenantCmd) Help() string {
	return `Each domain belongs to a tenant. A tenant can have an access token of its own, which reaches only its domains.

    authd tenant add acme --name "Acme Incorporated"
    authd tenant list
    authd token create --scope tenant:acme
`
}

// tenantAddCmd implements "authd tenant add".
type tenantAddCmd struct {
	ID   string `arg:"" help:"Short ID: a to z, 0 to 9 and hyphens. It never changes."`
	Name string `placeholder:"TEXT" help:"The name that the tenant's customers read. Without one, they see only that the request is from a customer of yours."`
}

func (tenantAddCmd) Help() string {
	return `A tenant is an account at your platform, and owns domains. The command fails if the ID is taken. To change a tenant or
its limits, use "authd tenant set".

Examples:

    authd tenant add wonka --name "Wonka Industries"
    authd domain add wonka.example --tenant wonka
`
}

func (c *tenantAddCmd) Run(s *session) error {
	// The API accepts a repeated request without changing anything, so it cannot tell the user that
	// the ID is taken.
	_, err := s.api.Tenant(s.Ctx, c.ID)
	if err == nil {
		return hintError{fmt.Errorf("tenant %s already exists", c.ID), "choose another ID, or change the tenant with: authd tenant set " + c.ID}
	}
	if !api.HasCode(err, api.CodeNotFound) {
		return err
	}
	t, err := s.api.AddTenant(s.Ctx, api.NewTenant{ID: c.ID, Name: c.Name})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(t, "tenant %s added", t.ID)
}

type tenantListCmd struct{}

func (tenantListCmd) Help() string { return "    authd tenant list\n" }

func (c *tenantListCmd) Run(s *session) error {
	items, err := collectAll(s.api.Tenants(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) { printTenants(w, items...) })
}

func printTenants(w io.Writer, tenants ...api.Tenant) {
	writeRow(w, "ID", "NAME", "DOMAINS", "MAX-DOMAINS", "BYTES", "MAX-BYTES", "MAX-CHANGES", "SUSPENDED", "CREATED")
	for _, t := range tenants {
		writeRow(w, t.ID, t.Name, strconv.Itoa(t.Domains), strconv.Itoa(t.MaxDomains), strconv.Itoa(t.Bytes), strconv.Itoa(t.MaxBytes), strconv.Itoa(t.MaxChanges), yesNo(t.Suspended), formatTime(&t.CreatedAt))
	}
}

type tenantShowCmd struct {
	ID string `arg:"" help:"Tenant."`
}

func (tenantShowCmd) Help() string { return "    authd tenant show acme\n" }

func (c *tenantShowCmd) Run(s *session) error {
	t, err := s.api.Tenant(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(t, func(w io.Writer) { printTenants(w, t) })
}

type tenantSetCmd struct {
	ID         string  `arg:"" help:"Short ID: a to z, 0 to 9 and hyphens. It never changes."`
	Name       string  `placeholder:"TEXT" help:"The name that the tenant's customers read. Without one, they see only that the request is from a customer of yours."`
	Suspended  *bool   `negatable:"" help:"Mail servers get no keys for this tenant any more. DNS still answers, so mail that is on its way verifies."`
	MaxDomains *uint32 `name:"max-domains" placeholder:"N" help:"The most domains that the tenant's own tokens can add; 0: the default, 10000."`
	MaxBytes   *uint32 `name:"max-bytes" placeholder:"N" help:"The most memory that its domains take, in bytes, without the first 8192 of each; 0: the default, 16777216."`
	MaxChanges *uint32 `name:"max-changes" placeholder:"N" help:"The most changes in an hour, through each node; 0: the default, 3600."`
	Frame      *string `placeholder:"ORIGINS" help:"Comma-separated sites that may show the tenant's set-up pages in a frame; empty: none."`
	Language   *string `placeholder:"TAG" help:"The language of these pages, such as de or pt-BR; empty: that of each customer's browser."`
	Reason     string  `help:"Why, for the audit."`
}

func (tenantSetCmd) Help() string {
	return `Adds the tenant if there is none with this ID.

    authd tenant set acme --name "Acme Incorporated"
    authd tenant set acme --suspended --reason "abuse report 4711"
    authd tenant set acme --no-suspended
    authd tenant set acme --max-domains 50000
    authd tenant set acme --frame https://app.acme.example --language de

The limits are for the tenant's own tokens. Imports, and tokens with scope admin, have no limits. A limit
below what the tenant has removes nothing.

--max-domains also counts domains that are leaving. --max-bytes counts the memory of records, labels and keys,
without the first 8192 bytes of each domain. A new tenant gets a tenth of each default, plus a hundredth for each
registered domain with a verified name. Limits that you set apply at once.

--max-changes is per hour. A tenant that changes nothing saves up three hours' worth, so it can add thousands of
domains at once. It can make 20 changes a second, or a thousandth of N if that is more. After that, its requests
get 429 with the time to wait. New tenants for which you set no limit share one tenant's allowance,
plus a few changes each.
`
}

func (c *tenantSetCmd) Run(s *session) error {
	before, err := s.api.Tenant(s.Ctx, c.ID)
	added := api.HasCode(err, api.CodeNotFound)
	if added {
		before, err = s.api.AddTenant(s.Ctx, api.NewTenant{ID: c.ID, Name: c.Name})
	}
	if err != nil {
		return err
	}
	t, err := c.applyFlags(s, before)
	if err != nil {
		return err
	}
	switch {
	case added:
		return s.printLineOrJSON(t, "tenant %s added", t.ID)
	case c.Suspended != nil && t.Suspended:
		return s.printLineOrJSON(t, "tenant %s suspended\nKeys that were already fetched stay valid, and so do its records. authd show DOMAIN lists them.", t.ID)
	case c.Suspended != nil:
		return s.printLineOrJSON(t, "tenant %s signs again", t.ID)
	case t.Name != before.Name:
		return s.printLineOrJSON(t, "tenant %s is called %q", t.ID, t.Name)
	case c.Frame != nil:
		return s.printLineOrJSON(t, "tenant %s: set-up pages can be within %s", t.ID, cmp.Or(strings.Join(t.FrameAncestors, ", "), "no other page"))
	case c.Language != nil:
		return s.printLineOrJSON(t, "tenant %s: the language of new set-up links is %s", t.ID, cmp.Or(t.Language, "that of each customer's browser"))
	}
	return s.printLineOrJSON(t, "tenant %s: %d domains, at most %d by its own tokens; %d bytes past 8192 each, at most %d; at most %d changes an hour", t.ID, t.Domains, t.MaxDomains, t.Bytes, t.MaxBytes, t.MaxChanges)
}

// applyFlags updates the existing tenant t as the flags request, and returns the result.
func (c *tenantSetCmd) applyFlags(s *session, t api.Tenant) (api.Tenant, error) {
	var err error
	body := api.TenantPatch{MaxDomains: c.MaxDomains, MaxBytes: c.MaxBytes, MaxChanges: c.MaxChanges, Language: c.Language}
	if c.Name != "" && c.Name != t.Name {
		body.Name = &c.Name
	}
	if c.Frame != nil {
		origins := strings.FieldsFunc(*c.Frame, func(r rune) bool { return r == ',' || r == ' ' })
		body.FrameAncestors = &origins
	}
	if body != (api.TenantPatch{}) {
		if t, err = s.api.ChangeTenant(s.Ctx, c.ID, body, api.WithReason(c.Reason)); err != nil {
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
