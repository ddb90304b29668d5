package node

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"authd/state"
	"authd/state/accounts"
	"authd/zone"
)

const undoneHeader = `# These commands repeat the most urgent changes between the backup and %s.
# First delete the lines that would repeat a mistake, or the work of an attacker.
# Other changes, as to pools, records, From domains and signing scopes, are only in the audit log.
# Run this once, because a second emergency would replace the new keys. If a command fails, repeat only that one.
# If this restore replaces an earlier one, the script of that one still applies too.
`

// listUndone returns a shell script that repeats the urgent changes that led from backup to old.
// A restore never applies them by itself, because one of them may be its reason.
func listUndone(backup, old state.State) string {
	s := undoneScript{backup: backup, old: old}
	fmt.Fprintf(&s.text, undoneHeader, time.Unix(old.Time(), 0).UTC().Format(time.RFC3339))
	s.revokeTokens()
	s.repeatEmergencies()
	s.admitTenants()
	s.updateDomains()
	s.importDomains()
	s.suspendTenants() // last, because a suspended tenant gets no domain
	return s.text.String()
}

// An undoneScript builds the result of [listUndone]. Root runs it, while customers and the node's
// user control the states, so none of their text may reach the shell unquoted.
type undoneScript struct {
	backup, old state.State
	text        strings.Builder
}

// addLine adds one line. It drops control characters, which could end a comment or a here-document,
// or hide a command from the reader. Arguments of commands also need [quoteShell].
func (s *undoneScript) addLine(format string, args ...any) {
	for _, r := range fmt.Sprintf(format, args...) {
		if !unicode.IsControl(r) {
			s.text.WriteRune(r)
		}
	}
	s.text.WriteByte('\n')
}

var plainShellWord = regexp.MustCompile(`^[\w.-]+$`)

// quoteShell returns text as one word for a POSIX shell.
func quoteShell(text string) string {
	if plainShellWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// optionalFlag returns a space and a flag, or "" if its value is empty.
func optionalFlag(name, value string) string {
	if value == "" {
		return ""
	}
	return " --" + name + "=" + quoteShell(value)
}

func (s *undoneScript) revokeTokens() {
	for t := range s.backup.Accounts().Tokens() {
		if _, ok := s.old.Accounts().Token(t.ID); !ok && t.Role != accounts.RoleAdmin {
			s.addLine("authd token revoke -- %s # %q", quoteShell(t.ID), t.Note)
		}
	}
	for t := range s.old.Accounts().Tokens() {
		if _, ok := s.backup.Accounts().Token(t.ID); !ok && t.Role != accounts.RoleAdmin {
			s.addLine("# The newer %s token %s is gone, so replace it: %q", t.Role, t.ID, t.Note)
		}
	}
}

// repeatEmergencies starts at most one emergency for each domain, because a second would count its
// new key as stolen. It covers all keys, because the backup's next key may have signed since.
func (s *undoneScript) repeatEmergencies() {
	isComplete := len(s.old.Rotations()) < state.MaxStoredRotations
	isForAll := false
	ids := map[string]bool{}
	for _, r := range s.old.Rotations() {
		was, isKnown := s.backup.Rotation(r.ID)
		isComplete = isComplete || isKnown && was.FinishedAt != 0 // the oldest finished one is dropped first
		if isKnown || !r.IsEmergency() {
			continue
		}
		s.addLine("# Emergency: %q", r.Reason)
		isForAll = isForAll || r.Scope.All
		if isForAll {
			continue
		}
		for _, st := range []state.State{s.backup, s.old} { // a domain may have changed its pool
			for d := range st.DomainsInScope(&r.RotationSpec) {
				if _, ok := s.backup.Domain(d.ID); ok {
					ids[d.ID.String()] = true
				}
			}
		}
	}
	selection := slices.Sorted(maps.Keys(ids))
	if isForAll {
		selection = []string{"--all"}
	}
	for args := range slices.Chunk(selection, state.MaxRotationDomainList) {
		s.addLine("authd rotation start-emergency --all-keys --reason 'stolen before the restore' %s",
			strings.Join(args, " "))
	}
	if !isComplete {
		s.addLine("echo 'WARNING: earlier emergencies may be missing here. Look for them in the audit log.'")
	}
}

// admitTenants adds the newer tenants, and ends suspensions. An ID may begin with a hyphen.
func (s *undoneScript) admitTenants() {
	for t := range s.old.Accounts().Tenants("") {
		if was, ok := s.backup.Accounts().Tenant(t.ID); !ok {
			s.addLine("authd tenant add%s%s -- %s", optionalFlag("name", t.Name), optionalFlag("pool", t.Pool),
				quoteShell(t.ID))
		} else if was.Suspended && !stayedSuspended(was, t) {
			s.addLine("authd tenant set --no-suspended -- %s", quoteShell(t.ID))
		}
	}
}

// stayedSuspended reports whether a tenant was suspended without a break, in which it could have
// added domains.
func stayedSuspended(was, now *accounts.Tenant) bool {
	return was.Suspended && now.Suspended && was.SuspendedAt == now.SuspendedAt
}

// suspendTenants also suspends deleted tenants, which cannot be deleted while they have domains.
func (s *undoneScript) suspendTenants() {
	for t := range s.old.Accounts().StoredTenants() {
		was, existed := s.backup.Accounts().Tenant(t.ID)
		switch {
		case existed && stayedSuspended(was, t):
		case existed && t.Deleted:
			s.addLine("authd tenant set --suspended -- %s # It was deleted.", quoteShell(t.ID))
		case t.Suspended && !t.Deleted:
			s.addLine("authd tenant set --suspended -- %s", quoteShell(t.ID))
		}
	}
}

// updateDomains deletes, restores or checks the backup's domains whose state has changed.
func (s *undoneScript) updateDomains() {
	for was := range s.backup.Domains(state.ID{}) {
		d, exists := s.old.Domain(was.ID)
		if exists && modeAndHosts(d) != modeAndHosts(was) {
			s.addLine("# Choose this domain's mode and hosts again: %s", importRow(d))
		}
		isDeleted := !exists || d.State == state.DomainDeleting
		wasDeleted := was.State == state.DomainDeleting
		switch {
		case isDeleted && !wasDeleted:
			s.addLine("authd domain delete %s # %s", was.ID, was.Name.Host())
		case wasDeleted && !isDeleted:
			s.addLine("authd domain restore %s # %s", was.ID, was.Name.Host())
		case !isDeleted && d.State != was.State:
			s.addLine("authd domain verify %s # %s", was.ID, was.Name.Host())
		}
	}
}

// importDomains adds the newer domains with their IDs, so that their customers' records stay valid.
func (s *undoneScript) importDomains() {
	var rows []string
	for d := range s.old.Domains(state.ID{}) {
		switch _, existed := s.backup.Domain(d.ID); {
		case existed || d.State == state.DomainDeleting:
		case d.Imported:
			s.addLine("# Import this from its original file, with its ID: %s", importRow(d))
		case d.IsClaim():
			s.addLine("# Never verified: %s", importRow(d))
		default:
			rows = append(rows, importRow(d))
			s.purgePredecessor(d)
		}
	}
	if len(rows) == 0 {
		return
	}
	// A row whose pool is newer than the backup must not hold up the others.
	s.addLine("authd domain import --skip-invalid - <<'END'")
	s.addLine(importColumns)
	for _, row := range rows {
		s.addLine("%s", row)
	}
	s.addLine("END")
}

// purgePredecessor repeats the purge that made room for d. Other purges become mere deletions, which
// the operator can still undo.
func (s *undoneScript) purgePredecessor(d *state.Domain) {
	for _, was := range s.backup.TenantDomainsNamed(d.Tenant, d.Name) {
		if _, exists := s.old.Domain(was.ID); !exists && was.Mode == d.Mode {
			s.addLine("authd domain purge --reason 'replaced by %s' %s # %s", d.ID, was.ID, was.Name.Host())
		}
	}
}

const importColumns = "tenant,domain,id,pool,mode,return_path_domain,tracking_domain,from_domains,allow_apex_delegation"

// importRow returns the [importColumns] of d. No valid field needs quotes.
func importRow(d *state.Domain) string {
	var from []string
	for _, n := range d.FromNames {
		from = append(from, n.Host())
	}
	return fmt.Sprintf("%s,%s,%s,%s,%s,%s,%t",
		d.Tenant, d.Name.Host(), d.ID, d.Pool, modeAndHosts(d), strings.Join(from, " "), d.AllowApexDelegation)
}

func modeAndHosts(d *state.Domain) string {
	if d.Mode == zone.ModeDelegated {
		return "delegated,,"
	}
	return "cname," + d.ReturnPathDomain().Host() + "," + d.TrackingDomain().Host()
}
