package node

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/zone"
)

const undoneHeader = `# These commands repeat the most urgent changes between the backup and %s.
# First delete the lines that would repeat a mistake, or the work of an attacker.
# Other changes, as to pools, records, From domains and signing scopes, are only in the audit log.
# Repeat those only afterward, or the domains below may get other records than their customers have.
# Run this once, and before you release the mail. It asks no questions.
export AUTHD_YES=true
failed= purged=
quote() { printf '%%s\n' "$@" | sed "/[^[:alnum:]._=-]/ { s/'/'\\\\''/g; s/.*/'&'/; }" | paste -sd ' ' -; }
authd() { command authd "$@" || failed="$failed
  authd $(quote "$@")"; }

`

// undoneImport defines the shell function with which the script for after a restore imports the
// domains that the backup lacks. The function skips invalid rows, so that one tenant's bad row
// cannot keep out the other domains. It then repeats the import as a dry run, which fails if a row
// was skipped, and adds that to the script's list of failures.
const undoneImport = `import_domains() {
  rows=$(cat)
  authd domain import - --skip-invalid <<END
$rows
END
  printf '%s\n' "$rows" | command authd domain import - --dry-run >/dev/null 2>&1 || failed="$failed
  # Some domains are still missing. The import has listed their lines above, counting from its header."
}
`

const undoneFooter = `
[ -z "$purged" ] || echo "These domains had been purged. Now they are only deleted, so their keys are back in DNS.
If a former tenant may have those keys, purge the domains again, which cannot be undone:
  authd domain purge --reason 'purged before the restore'$purged" >&2
[ -z "$failed" ] || { printf '%s\n' "These commands FAILED or need attention. Repeat no others:$failed" >&2; exit 1; }
[ -z "$purged" ]
`

const postponedWarning = `WARNING: the domains marked "Postponed" in this script were not imported, ` +
	`because they would not get their records back. First repeat the changes to zones, name servers, pools ` +
	`and the brand label that preceded each of them. Then import it as in docs/how-to/rebuild.md.`

// listUndone finds the changes that a restore of backup would undo, by comparing it with old, a
// later state of the cluster. kept holds those that the restore must preserve: revoked tokens,
// suspended or deleted tenants, and stolen keys. script is a shell script that repeats the other
// urgent changes. The operator reviews and runs it, because one of those changes may be the very
// reason for the restore. With isExact, all changes go into the script, and kept is nil.
func listUndone(backup, old state.State, isExact bool) (kept *state.Endings, script string) {
	s := undoneScript{backup: backup, old: old, enabled: map[string]bool{}}
	ended := old.EndedSince(backup)
	if !isExact {
		kept = &ended
		s.backup = backup.WithEndings(state.Endings{Tenants: ended.Tenants})
	}
	// Build the domains' commands first. A suspended tenant's domains cannot be changed, so those
	// commands decide which suspensions the script must lift for a while.
	s.updateDomains()
	s.importDomains()
	domainLines := s.text.String()
	s.text.Reset()

	fmt.Fprintf(&s.text, undoneHeader, time.Unix(old.Time(), 0).UTC().Format(time.RFC3339))
	s.listNewerTokens()
	if isExact {
		for _, t := range ended.Tokens {
			s.addLine("authd token revoke -- %s # %q", quoteShell(t.ID), t.Note)
		}
		s.repeatEmergencies(ended.Thefts)
	}
	s.admitTenants()
	s.text.WriteString(domainLines)
	s.suspendTenants() // last, because a suspended tenant gets no domain
	if s.hasPostponed {
		s.addLine("echo %s", quoteShell(postponedWarning))
	}
	return kept, s.text.String() + undoneFooter
}

// An undoneScript builds the shell script that repeats the changes that a restore has undone (see
// [listUndone]). Root runs it, while customers and the node's user control the states, so none of
// their text may reach the shell unquoted.
type undoneScript struct {
	backup, old  state.State
	text         strings.Builder
	hasPostponed bool            // a domain must wait for changes that the script does not repeat
	enabled      map[string]bool // the tenants with commands that a suspension would refuse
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

func (s *undoneScript) listNewerTokens() {
	for t := range s.old.Accounts().Tokens() {
		if _, ok := s.backup.Accounts().Token(t.ID); !ok && t.Role != accounts.RoleAdmin {
			s.addLine("# The newer %s token %s is gone, so replace it: %q", t.Role, t.ID, t.Note)
		}
	}
}

const emergencyCommand = "authd rotation start-emergency --reason 'stolen before the restore'"

// repeatEmergencies adds the commands that repeat the emergencies that took place after the backup.
// They cover each key at most once, because a second emergency would treat the replacement key as
// stolen too. They include the keys that were only next keys in the backup, because those may have
// signed, and been stolen, since.
func (s *undoneScript) repeatEmergencies(thefts []state.Theft) {
	isForAll := false
	for _, r := range s.old.EmergenciesSince(s.backup) {
		s.addLine("# Emergency: %q", r.Reason)
		isForAll = isForAll || r.Scope.All
	}
	var selection []string
	if isForAll {
		selection = []string{"--all"}
	} else {
		for _, t := range thefts {
			if len(t.Selectors) > 0 && !s.spareImportedKeys(t) {
				selection = append(selection, t.Domain.String())
			}
		}
	}
	for args := range slices.Chunk(selection, state.MaxRotationDomainList) {
		s.addLine("%s --all-keys %s", emergencyCommand, strings.Join(args, " "))
	}
}

// spareImportedKeys reports whether the domain of t has an imported key that was not stolen. Other
// tenants may share such a key, so the script must not declare it stolen along with the rest. If
// there is one, the function adds an emergency command for each of the domain's other keys.
func (s *undoneScript) spareImportedKeys(t state.Theft) bool {
	d, _ := s.backup.Domain(t.Domain)
	var spared []string
	for slot := range d.ImportedKeys() {
		if !slices.Contains(t.Selectors, slot.Selector) {
			spared = append(spared, slot.Selector)
		}
	}
	if len(spared) == 0 {
		return false
	}
	for _, ring := range d.Rings {
		for _, slot := range ring.Slots {
			hadKey := slot.Stage != keys.Empty || slot.FirstSigned != 0
			if hadKey && !slices.Contains(spared, slot.Selector) {
				s.addLine("%s --selector=%s %s", emergencyCommand, quoteShell(slot.Selector), d.ID)
			}
		}
	}
	return true
}

// admitTenants adds the script's commands that create the tenants that are newer than the backup,
// and that lift suspensions. Some are lifted only until [undoneScript.suspendTenants] renews them.
// Each command has "--" before the tenant's ID, which may begin with a hyphen.
func (s *undoneScript) admitTenants() {
	for t := range s.old.Accounts().Tenants("") {
		if was, ok := s.backup.Accounts().Tenant(t.ID); !ok {
			s.addLine("authd tenant add%s%s -- %s", optionalFlag("name", t.Name), optionalFlag("pool", t.Pool),
				quoteShell(t.ID))
		} else if was.Suspended && !t.Suspended {
			s.addLine("authd tenant set --no-suspended -- %s", quoteShell(t.ID))
		} else if was.Suspended && s.enabled[t.ID] {
			s.addLine("authd tenant set --no-suspended -- %s # Only until its domains are back.", quoteShell(t.ID))
		} else if was.SuspendedByAdmin && !t.SuspendedByAdmin {
			s.addLine("authd tenant set --no-suspended -- %s # The application's suspension follows.", quoteShell(t.ID))
		}
	}
}

// suspendTenants adds the script's commands that suspend tenants as they were before the restore. A
// tenant that was deleted after the backup is suspended too, because it cannot be deleted while it
// has its restored domains. A suspension by root would count as an administrator's, so the commands
// for those that the application had made have the flag --as-application.
func (s *undoneScript) suspendTenants() {
	for t := range s.old.Accounts().StoredTenants() {
		was, existed := s.backup.Accounts().Tenant(t.ID)
		isStillSuspended := existed && was.Suspended && !s.enabled[t.ID]
		switch {
		case isStillSuspended && (t.Deleted || was.SuspendedByAdmin == t.SuspendedByAdmin):
		case existed && t.Deleted:
			s.addLine("authd tenant set --suspended -- %s # It was deleted.", quoteShell(t.ID))
		case t.SuspendedByAdmin:
			s.addLine("authd tenant set --suspended -- %s", quoteShell(t.ID))
		case t.Suspended:
			s.addLine("authd tenant set --suspended --as-application -- %s", quoteShell(t.ID))
		}
	}
}

// updateDomains adds the script's commands that repeat what happened to the backup's domains after
// it was saved. They restore, change, delete or verify those domains.
func (s *undoneScript) updateDomains() {
	for was := range s.backup.Domains(state.ID{}) {
		d, exists := s.old.Domain(was.ID)
		if !exists && s.revivesKeys(was) {
			// This is one line, so that an operator who wants the domain back removes both parts.
			s.addLine(`authd domain delete %s; purged="$purged %[1]s" # %s`, was.ID, was.Name.Host())
			continue
		}
		isDeleted := !exists || d.State == state.DomainDeleting
		wasDeleted := was.State == state.DomainDeleting
		if wasDeleted && isDeleted {
			continue
		}
		if wasDeleted {
			s.enabled[d.Tenant] = true
			s.addLine("authd domain restore %s # %s", was.ID, was.Name.Host())
		}
		if exists {
			s.repeatSettings(was, d)
		}
		if isDeleted {
			s.addLine("authd domain delete %s # %s", was.ID, was.Name.Host())
		} else if !wasDeleted && d.State != was.State {
			// "command" bypasses the script's list of failures. A domain that awaits its first key is not
			// ready yet, so verify would fail although nothing is wrong.
			s.addLine("command authd domain verify %s # %s", was.ID, was.Name.Host())
		}
	}
}

// revivesKeys reports whether a restore would put keys back into DNS that an operator may have
// removed on purpose. was is a domain of the backup that no longer existed before the restore, and
// so may have been purged. The result is false if it was never verified, if it simply expired, or
// if a domain has replaced it for which [undoneScript.importDomains] repeats the purge.
func (s *undoneScript) revivesKeys(was *state.Domain) bool {
	hasExpired := was.DeleteAt != 0 && was.DeleteAt <= s.old.Time()
	isReplaced := slices.ContainsFunc(s.old.TenantDomainsNamed(was.Tenant, was.Name), func(d *state.Domain) bool {
		return d.Mode == was.Mode && d.State != state.DomainDeleting && !d.Imported && !d.WasNeverVerified()
	})
	return !was.WasNeverVerified() && !hasExpired && !isReplaced
}

// repeatSettings adds the script's commands that change was, a domain in the backup, to match d,
// the same domain just before the restore. They cover the settings on which the customer's records
// depend: the bounce host, the link host and the DMARC policy. A changed mode or name gets only a
// comment for the operator.
func (s *undoneScript) repeatSettings(was, d *state.Domain) {
	if d.Mode != was.Mode || d.Name != was.Name {
		s.addLine("# Choose the mode again on this domain's setup page, and then its hosts: %s", importRow(d))
	} else if modeAndHosts(d) != modeAndHosts(was) {
		s.enabled[d.Tenant] = true
		s.addLine("authd domain set %s --return-path-domain=%s --tracking-domain=%s",
			d.ID, quoteShell(d.ReturnPathDomain().Host()), quoteShell(d.TrackingDomain().Host()))
	}
	if d.DMARC != was.DMARC {
		s.addLine("%s", policyCommand(d))
	}
}

func policyCommand(d *state.Domain) string {
	return fmt.Sprintf("authd domain set %s --dmarc-policy=%s # %s", d.ID, quoteShell(d.DMARC), d.Name.Host())
}

// importDomains adds the script's commands that import the domains that are newer than the backup.
// Each keeps its ID, so that their customers' records stay valid.
func (s *undoneScript) importDomains() {
	var rows, policies []string
	for d := range s.old.Domains(state.ID{}) {
		prefix := "# After its import: "
		switch _, existed := s.backup.Domain(d.ID); {
		case existed || d.State == state.DomainDeleting:
			continue
		case d.Imported:
			s.addLine("# Import this from its original file, with its ID: %s", importRow(d))
		case d.WasNeverVerified():
			s.addLine("# Never verified: %s", importRow(d))
		default:
			if purges := s.purgePredecessor(d); s.importKeepsRecords(d, purges) {
				s.enabled[d.Tenant] = true
				rows = append(rows, importRow(d))
				prefix = ""
			} else {
				s.addLine("# Postponed: %s", importRow(d))
				s.hasPostponed = true
			}
		}
		if d.DMARC != "" {
			policies = append(policies, prefix+policyCommand(d))
		}
	}
	if len(rows) > 0 {
		s.text.WriteString(undoneImport)
		rows = slices.Concat([]string{"import_domains <<'END'", importColumns}, rows, []string{"END"})
	} else if s.hasPostponed {
		s.addLine("# The columns are: %s", importColumns)
	}
	for _, line := range append(rows, policies...) {
		s.addLine("%s", line)
	}
}

// importKeepsRecords reports whether importing d into the restored backup, after the commands in
// purges, would give d the records that its customer has already added to their DNS. If not, the
// script must not import d. The mistake could not be corrected, because a domain's records never
// change and its ID is never reused.
func (s *undoneScript) importKeepsRecords(d *state.Domain, purges []state.Entry) bool {
	add := state.AddDomain{ID: d.ID, Name: d.Name, Mode: d.Mode, Tenant: d.Tenant, Pool: d.Pool, DMARC: d.DMARC}
	if d.Mode == zone.ModeCNAME {
		add.CustomerNames = state.CustomerNames{Bounce: d.CustomerNames.Bounce, Tracking: d.CustomerNames.Tracking}
	}
	after, _, _ := s.backup.Apply(s.backup.Index()+1, append(purges,
		state.Entry{Command: accounts.AddTenant{ID: d.Tenant, Name: d.Tenant}}, // rejected if it exists
		state.Entry{Command: accounts.PatchTenant{ID: d.Tenant, Suspended: new(false)}},
		state.Entry{Command: add}))
	added, ok := after.Domain(d.ID)
	return ok && slices.Equal(added.CustomerRecords(), d.CustomerRecords())
}

// purgePredecessor handles a domain of the backup that was later purged, and replaced by d with the
// same tenant, name and mode. It adds a command to the script that repeats the purge, which makes
// room for d, and returns the equivalent log entries. For other purged domains, the script uses an
// ordinary deletion, which the operator can still undo.
func (s *undoneScript) purgePredecessor(d *state.Domain) (purges []state.Entry) {
	for _, was := range s.backup.TenantDomainsNamed(d.Tenant, d.Name) {
		if _, exists := s.old.Domain(was.ID); !exists && was.Mode == d.Mode {
			s.addLine("authd domain purge --reason 'replaced by %s' %s # %s", d.ID, was.ID, was.Name.Host())
			purge := state.DeleteDomain{ID: was.ID, Immediate: true}
			purges = append(purges, state.Entry{Command: purge, Reason: "replaced"})
		}
	}
	return purges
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
