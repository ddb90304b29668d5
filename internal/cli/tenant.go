package cli

import (
	"cmp"

	"authd/api"
	"authd/internal/cmdenv"
)

// tenantCmd implements "authd tenant".
type tenantCmd struct {
	clientFlags

	Add    tenantAddCmd    `cmd:"" help:"Add a tenant."`
	List   tenantListCmd   `cmd:"" help:"List tenants."`
	Show   tenantShowCmd   `cmd:"" help:"Show a tenant."`
	Set    tenantSetCmd    `cmd:"" help:"Suspend a tenant, or change its name or pool."`
	Delete tenantDeleteCmd `cmd:"" help:"Delete a tenant that has no domains."`
}

func (tenantCmd) Help() string {
	return `A tenant is an account on your platform. Every domain belongs to one.

    authd tenant add stark --name "Stark Industries"
    authd tenant list
`
}

// tenantAddCmd implements "authd tenant add".
type tenantAddCmd struct {
	ID   string `arg:"" help:"Permanent tenant ID, consisting of A-Z, a-z, 0-9, underscores and hyphens."`
	Name string `placeholder:"TEXT" help:"Name on the setup page. Without it, the page names no sender."`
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
	if err := addNew.check("tenant", c.ID, err); err != nil {
		return err
	}
	t, err := s.api.AddTenant(s.Ctx, api.AddTenantRequest(*c))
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
	return printObjects(s, items, "id", "name", "domain_count", "suspended", "created_at", "pool")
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
	return s.printObject(t)
}

type tenantSetCmd struct {
	ID        string  `arg:"" help:"Tenant ID."`
	Name      *string `placeholder:"TEXT" help:"Name on the setup page. Without it, the page names no sender."`
	Pool      *string `placeholder:"ID" help:"Pool of the tenant's new domains. Existing domains stay in their pools."`
	Suspended *bool   `negatable:"" help:"Withhold its keys, and have the milter reject its login. DNS is unchanged."`
	Reason    string  `help:"Reason to record in the audit log."`

	AsApplication bool `help:"With --suspended, let your application lift the suspension, as after a payment."`
}

func (tenantSetCmd) Help() string {
	return `Changes only the specified settings. To add a tenant, use "authd tenant add".
Your application cannot lift a suspension that an admin has begun or repeated.

    authd tenant set acme --name "Acme Incorporated"
    authd tenant set acme --suspended --reason "abuse report 4711"
    authd tenant set acme --no-suspended
`
}

func (c *tenantSetCmd) Run(s *session) error {
	_, err := s.api.GetTenant(s.Ctx, c.ID)
	if err := setExisting.check("tenant", c.ID, err); err != nil {
		return err
	}
	patch := api.TenantPatch{Name: c.Name, Pool: c.Pool, Suspended: c.Suspended, AsApplication: c.AsApplication}
	t, err := s.api.UpdateTenant(s.Ctx, c.ID, patch, api.WithReason(c.Reason))
	switch {
	case err != nil:
		return err
	case c.Suspended != nil && t.Suspended:
		who := "Your application"
		if t.SuspendedByAdmin {
			who = "Only an admin"
		}
		return s.printLineOrJSON(t, "tenant %s suspended\n%s can lift the suspension.\nIts DNS records and any keys "+
			"that mail servers have remain valid. To list them, run: authd domain show DOMAIN", t.ID, who)
	case c.Suspended != nil:
		return s.printLineOrJSON(t, "tenant %s resumed", t.ID)
	case c.Pool != nil:
		return s.printLineOrJSON(t, "tenant %s: new domains join pool %s", t.ID, cmp.Or(t.Pool, "default"))
	case c.Name != nil:
		return s.printLineOrJSON(t, "tenant %s renamed to %q", t.ID, t.Name)
	}
	return s.printLineOrJSON(t, "tenant %s is unchanged", t.ID)
}

type tenantDeleteCmd struct {
	ID     string `arg:"" help:"Tenant ID."`
	Reason string `help:"Reason to record in the audit log."`
}

func (tenantDeleteCmd) Help() string {
	return `The ID can never be used again. Deleted domains count until they are purged, so suspend the tenant
in the meantime. Those that were not imported, and whose records were never found, are purged with it.

    authd tenant delete wonka
`
}

func (c *tenantDeleteCmd) Run(s *session) error {
	err := s.confirmAndDelete(func() error { return s.api.DeleteTenant(s.Ctx, c.ID, api.WithReason(c.Reason)) })
	if err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "tenant %s deleted", c.ID)
}

// defaultTenant owns the domains of a platform that has added no tenants.
const defaultTenant = "default"

// chooseTenant returns the tenant that will own a new domain, given id, the value of --tenant. An
// empty id means [defaultTenant]. That is an error once any other tenant exists, because the user
// may have forgotten the flag, and a domain cannot move to another tenant later.
//
// chooseTenant creates the default tenant on first use, so that a first domain takes one command.
// It creates no other tenant, because an unknown ID may be a typo.
func (s *session) chooseTenant(id string) (string, error) {
	if id == "" {
		page, err := s.api.ListTenantsPage(s.Ctx, "", "", 2)
		if err != nil {
			return "", err
		}
		for _, t := range page.Items {
			if t.ID != defaultTenant {
				return "", hintError{
					cmdenv.Usagef("--tenant is required, because there is a tenant other than %q", defaultTenant),
					"Name the domain's owner. To see the tenants, run: authd tenant list",
				}
			}
		}
	} else if id != defaultTenant {
		return id, nil
	}
	_, err := s.api.GetTenant(s.Ctx, defaultTenant)
	if api.HasCode(err, api.CodeNotFound) {
		_, err = s.api.AddTenant(s.Ctx, api.AddTenantRequest{ID: defaultTenant})
	}
	return defaultTenant, err
}
