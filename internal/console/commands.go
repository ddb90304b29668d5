package console

import (
	"fmt"

	"authd/api"
)

// A command is a command line that changes the object on a page. Staff paste it into a shell, so it
// contains only IDs and selectors, never free text.
type command struct{ Purpose, Line string }

// domainCommands returns the commands that apply to d. They use its ID, because several tenants may
// have added the same name.
func domainCommands(d api.Domain) []command {
	if d.State == api.DomainDeleting {
		return []command{{"Restore the domain", "authd domain restore " + d.ID}}
	}
	list := []command{
		{"Rotate the key", "authd key rotate " + d.ID},
		{"Replace a compromised key", fmt.Sprintf("authd key rotate %s --emergency --reason TEXT", d.ID)},
	}
	for _, k := range d.Keys {
		if k.Stage == api.KeyRetired {
			list = append(list, command{"Revoke a retired key", fmt.Sprintf("authd key revoke %s %s --reason TEXT", d.ID, k.Selector)})
		}
	}
	return append(list,
		command{"Revoke all setup links", fmt.Sprintf("authd domain set %s --revoke-setup-links", d.ID)},
		command{"Transfer the domain", fmt.Sprintf("authd domain set %s --tenant TENANT", d.ID)},
		command{"Delete the domain", "authd domain delete " + d.ID},
	)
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

func rotationCommands(r api.BulkRotation) (list []command) {
	switch r.State {
	case api.RotationRunning:
		list = append(list, command{"Pause the rotation", "authd rotation pause " + r.ID})
	case api.RotationPaused:
		list = append(list, command{"Resume the rotation", "authd rotation resume " + r.ID})
	}
	if r.EndedAt == nil {
		list = append(list, command{"Start no more domains", "authd rotation abort " + r.ID})
	}
	if r.Direction == api.DirectionForward {
		list = append(list, command{"Return to the previous keys", fmt.Sprintf("authd rotation abort %s --rollback", r.ID)})
	}
	return list
}

func webhookCommands(w api.Webhook) []command {
	return []command{
		{"Send a test message", "authd webhook test " + w.ID},
		{"Retry delivery now", "authd webhook replay " + w.ID},
	}
}
