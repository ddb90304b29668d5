package request

import "authd/state/accounts"

// An access is the set of callers that an operation admits.
type access uint16

const (
	admin access = 1 << iota
	app
	staff
	signer
	backup
	tlsProxy
	metrics
	root   // root on a node's local socket, who is also an admin
	link   // the holder of a setup link
	public // anyone, even without a token

	conditional // not a caller: the operation honors If-Match and If-None-Match
	ownCopy     // not a caller: the node answers without catching up; see [Routes.CatchesUp]
)

// routeTable says who may call each operation. A role admits a whole operation, so handlers do not
// test it. Rules that depend on the state are in the state machine.
var routeTable = map[string]access{
	"add-tenant":       admin | app,
	"list-tenants":     admin | app | staff,
	"get-tenant":       admin | app | staff,
	"update-tenant":    admin | app | conditional,
	"delete-tenant":    admin | app | conditional,
	"get-sender":       admin | app | staff | ownCopy,
	"add-domain":       admin | app,
	"list-domains":     admin | app | staff,
	"get-domain":       admin | app | staff,
	"get-dmarc-totals": admin | app | staff,
	"delete-domain":    admin | app | conditional,
	"restore-domain":   admin | app,
	"purge-domain":     admin | app | conditional,
	"verify-domain":    admin | app | staff,
	"rotate-key":       admin | app,
	"add-setup-link":   admin | app | staff,
	"choose-hosts":     admin | app | conditional,
	"set-from-domains": admin | app | conditional,

	"get-setup":         link,
	"check-setup":       link,
	"update-setup-mode": link,

	"get-signing-keys":     admin | signer | ownCopy,
	"list-signing-changes": admin | signer | ownCopy,
	"sign-digest":          admin | signer | ownCopy,
	"check-alignment":      admin | signer | ownCopy,
	"submit-dmarc-report":  admin | signer | ownCopy,

	"get-domain-details": admin | staff,
	"update-domain":      admin | conditional,
	"import-domains":     admin,
	"start-rotation":     admin,
	"start-emergency":    admin,
	"list-rotations":     admin | staff,
	"get-rotation":       admin | staff,
	"cancel-rotation":    admin,

	"list-pools":            admin | staff,
	"get-pool":              admin | staff,
	"set-pool":              admin | conditional,
	"delete-pool":           admin | conditional,
	"list-zones":            admin | staff,
	"get-zone":              admin | staff,
	"set-zone":              admin | conditional,
	"delete-zone":           admin | conditional,
	"check-zone-delegation": admin | staff,
	"list-nameservers":      admin | staff,
	"get-nameserver":        admin | staff,
	"set-nameserver":        admin | conditional,
	"delete-nameserver":     admin | conditional,
	"get-secondary-config":  admin,
	"list-records":          admin | staff,
	"update-records":        admin | conditional,
	"get-settings":          admin | staff,
	"update-settings":       admin | conditional,

	"add-token":                admin,
	"list-tokens":              admin | staff,
	"get-current-token":        admin | app | staff | signer,
	"revoke-token":             admin,
	"revoke-compromised-token": admin,

	"add-webhook":    admin,
	"list-webhooks":  admin | staff,
	"get-webhook":    admin | staff,
	"test-webhook":   admin,
	"replay-webhook": admin,
	"delete-webhook": admin,

	"get-status":                admin | staff | ownCopy,
	"list-audit-events":         admin | staff,
	"check-certificate-allowed": admin | staff | tlsProxy | ownCopy,

	"invite-node":        root, // a join token carries the KEK
	"update-node":        admin,
	"set-node-address":   admin,
	"delete-node":        admin,
	"rotate-kek":         admin,
	"confirm-time":       admin,
	"get-backup":         admin | backup,
	"confirm-backup":     admin | backup,
	"report-backup-copy": admin | backup,

	"get-readiness": public,
	"get-metrics":   admin | staff | metrics | ownCopy,
	"get-openapi":   public,
	"get-health":    public,
}

var accessByRole = map[accounts.Role]access{
	accounts.RoleAdmin:    admin,
	accounts.RoleApp:      app,
	accounts.RoleStaff:    staff,
	accounts.RoleSigner:   signer,
	accounts.RoleBackup:   backup,
	accounts.RoleTLSProxy: tlsProxy,
	accounts.RoleMetrics:  metrics,
}

func (a access) allows(caller Identity) bool {
	has := public | accessByRole[caller.Role]
	if caller.SetupLink != nil {
		has |= link
	}
	if caller.IsLocalRoot() {
		has |= root
	}
	return a&has != 0
}

// CatchesUp reports whether a node catches up with the leader before it serves the route with the
// given pattern. Mail and monitoring must not wait for the leader, so the public operations and
// those marked ownCopy are the exceptions.
func (rs *Routes) CatchesUp(pattern string) bool {
	rt, ok := rs.byPattern[pattern]
	return ok && rt.access&(public|ownCopy) == 0
}
