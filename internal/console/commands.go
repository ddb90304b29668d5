package console

import (
	"fmt"

	"authd/api"
)

// A command is a command line that changes the object on a page. Staff paste it into a shell, so it
// contains only IDs, never free text.
type command struct{ Purpose, Line string }

// domainCommands returns the commands that apply to d. They use its ID, because several tenants may
// have added the same name.
func domainCommands(d api.Domain) []command {
	if d.State == api.DomainDeleting {
		return []command{{"Restore the domain", "authd domain restore " + d.ID}}
	}
	return []command{
		{"Rotate the key", "authd domain rotate " + d.ID},
		{"Replace a stolen key", fmt.Sprintf("authd rotation start-emergency %s --reason TEXT", d.ID)},
		{"Transfer the domain", fmt.Sprintf("authd domain transfer %s --tenant TENANT", d.ID)},
		{"Delete the domain", "authd domain delete " + d.ID},
	}
}

func tenantCommands(t api.Tenant) []command {
	if t.Suspended {
		return []command{{"Resume the tenant", fmt.Sprintf("authd tenant set %s --no-suspended", t.ID)}}
	}
	return []command{
		{"Add a domain", "authd domain add DOMAIN --tenant " + t.ID},
		{"Suspend the tenant", fmt.Sprintf("authd tenant set %s --suspended", t.ID)},
	}
}
