package node

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"authd/state"
	"authd/state/accounts"
	"authd/zone"
)

const undoneHeader = `# These commands repeat the most urgent changes between the backup and %s.
# First delete the lines that would repeat a mistake, or the work of an attacker.
# Other changes, as to pools, records, From names and signing scopes, are only in the audit log.
`

// listUndone returns a shell script that repeats the urgent changes that led from backup to old.
// A restore never applies them by itself, because one of them may be its reason. Root runs the
// script, so no text from either state may reach the shell unescaped.
func listUndone(backup, old state.State) string {
	var b, suspensions strings.Builder
	fmt.Fprintf(&b, undoneHeader, time.Unix(old.Time(), 0).UTC().Format(time.RFC3339))
	for t := range backup.Accounts().Tokens() {
		if _, ok := old.Accounts().Token(t.ID); !ok && t.Role != accounts.RoleAdmin {
			fmt.Fprintf(&b, "authd token revoke %s # %q\n", url.QueryEscape(t.ID), t.Note)
		}
	}
	listEmergencies(&b, backup, old)
	for t := range old.Accounts().Tenants("") {
		was, ok := backup.Accounts().Tenant(t.ID)
		if wasSuspended := ok && was.Suspended; t.Suspended && !wasSuspended {
			fmt.Fprintf(&suspensions, "authd tenant set --suspended -- %s\n", t.ID)
		} else if wasSuspended && !t.Suspended {
			fmt.Fprintf(&b, "authd tenant set --no-suspended -- %s\n", t.ID)
		}
	}
	for was := range backup.Domains(state.ID{}) {
		verb := "verify"
		switch d, ok := old.Domain(was.ID); {
		case ok && d.State == was.State, !ok && was.State == state.DomainDeleting:
			continue
		case !ok || d.State == state.DomainDeleting:
			verb = "delete"
		case was.State == state.DomainDeleting:
			verb = "restore"
		}
		fmt.Fprintf(&b, "authd domain %s %s # %q\n", verb, was.ID, was.Name.Host())
	}
	listNewDomains(&b, backup, old)
	return b.String() + suspensions.String() // an import refuses suspended tenants
}

// listEmergencies repeats the emergencies that only old has, but once for each domain, because a second
// would burn its new key. They cover all keys, because the backup's next key may have signed since.
func listEmergencies(b *strings.Builder, backup, old state.State) {
	isComplete := len(old.Rotations()) < state.MaxStoredRotations
	ids, isForAll := map[string]bool{}, false
	for _, r := range old.Rotations() {
		was, isKnown := backup.Rotation(r.ID)
		isComplete = isComplete || isKnown && was.FinishedAt != 0 // the oldest finished one is dropped first
		if isKnown || !r.IsEmergency() {
			continue
		}
		fmt.Fprintf(b, "# Emergency: %q\n", r.Reason)
		for _, st := range []state.State{backup, old} { // a domain may have changed its pool
			for d := range st.DomainsInScope(&r.RotationSpec) {
				if _, ok := backup.Domain(d.ID); ok {
					ids[d.ID.String()] = true
				}
			}
		}
		isForAll = isForAll || r.Scope.All
	}
	if isForAll {
		ids = map[string]bool{"--all": true}
	}
	for args := range slices.Chunk(slices.Sorted(maps.Keys(ids)), 5000) { // the command's limit
		fmt.Fprintf(b, "authd rotation start-emergency --all-keys --reason 'stolen before the restore' %s\n",
			strings.Join(args, " "))
	}
	if !isComplete {
		b.WriteString("echo 'WARNING: earlier emergencies may be missing here. Look for them in the audit log.'\n")
	}
}

// listNewDomains writes an import of the domains that only old has. No field can need quotes.
func listNewDomains(b *strings.Builder, backup, old state.State) {
	var rows strings.Builder
	for d := range old.Domains(state.ID{}) {
		if _, ok := backup.Domain(d.ID); ok || d.State == state.DomainDeleting {
			continue
		}
		var from []string
		for _, n := range d.FromNames {
			from = append(from, n.Host())
		}
		modeAndHosts := "delegated,,"
		if d.Mode == zone.ModeCNAME {
			modeAndHosts = "cname," + d.ReturnPathDomain().Host() + "," + d.TrackingDomain().Host()
		}
		row := fmt.Sprintf("%s,%s,%s,%s,%s,%s,%t",
			d.Tenant, d.Name.Host(), d.ID, d.Pool, modeAndHosts, strings.Join(from, " "), d.AllowApexDelegation)
		row = strings.ReplaceAll(row, "\n", "")
		switch {
		case d.Imported:
			fmt.Fprintf(b, "# Import this from its original file, with its ID: %s\n", row)
		case d.IsClaim():
			fmt.Fprintf(b, "# Never verified: %s\n", row)
		default:
			fmt.Fprintln(&rows, row)
		}
	}
	if rows.Len() > 0 {
		const columns = "tenant,domain,id,pool,mode,return_path_domain,tracking_domain,from_domains,allow_apex_delegation"
		fmt.Fprintf(b, "authd domain import - <<'END'\n%s\n%sEND\n", columns, &rows)
	}
}
