package cli

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"authd/api"
	"authd/zone"
)

// keyCmd implements "authd key".
type keyCmd struct {
	clientFlags

	List   keyListCmd    `cmd:"" help:"List the keys of one domain or of all domains."`
	Rotate rotateKeysCmd `cmd:"" help:"Rotate the DKIM keys of a domain, tenant, pool or all domains."`
	Import keyImportCmd  `cmd:"" help:"Import a private key."`
	Revoke keyRevokeCmd  `cmd:"" help:"Revoke a key immediately, which invalidates its signatures."`
	Show   keyShowCmd    `cmd:"" help:"Show a key's usage and whether it is safe to revoke."`
	Fetch  keyFetchCmd   `cmd:"" help:"Print a domain's active private key."`
}

func (keyCmd) Help() string {
	return `Keys are generated, rotated and revoked automatically. To switch a domain to its next key now, use
"authd rotate".

    authd key list send.customer.example
    authd key show send.customer.example 2611-ab3de7
    authd key revoke send.customer.example 2611-ab3de7 --reason "private key was in a public bucket"
`
}

// printIfKeyAwaitsRecord prints a notice if the next key is waiting for the customer to add a DNS
// record.
func printIfKeyAwaitsRecord(w io.Writer, d *api.Domain) {
	if d.RecordNeededForNextKey == nil {
		return
	}
	due := ""
	if d.RecordNeededForNextKey.RotationDueAt != nil {
		due = fmt.Sprintf(" The rotation is due at %s.", formatTime(d.RecordNeededForNextKey.RotationDueAt))
	}
	fmt.Fprintf(w, "\nThe next key cannot be activated until the customer adds the DNS record %s.%s\n", strings.Join(d.RecordNeededForNextKey.CandidateNames, " or "), due)
}

func printKeys(w io.Writer, keys []api.Key) {
	writeRow(w, keyTableHeader()...)
	for _, k := range keys {
		writeRow(w, keyTableRow(&k)...)
	}
}

// keyTableHeader returns the column names for [keyTableRow].
func keyTableHeader() []any {
	return []any{"SELECTOR", "ALGORITHM", "STAGE", "CREATED", "READY", "NEXT STEP", "DUE", "WAITING FOR"}
}

// keyTableRow returns the table row for k.
func keyTableRow(k *api.Key) []any {
	return []any{k.Selector, k.Algorithm, k.Stage, formatTime(&k.CreatedAt), formatTime(k.CanActivateAt), k.NextStep, formatTime(k.NextStepDueAt), formatKeyBlockers(k)}
}

// maxKeyBlockersShown limits the entries in the WAITING FOR column of the key table.
const maxKeyBlockersShown = 4

// formatKeyBlockers lists the signers, nodes and deadlines that block the key's next step.
func formatKeyBlockers(k *api.Key) string {
	var names []string
	for _, blocker := range k.WaitingFor[:min(len(k.WaitingFor), maxKeyBlockersShown)] {
		names = append(names, formatKeyBlocker(&blocker))
	}
	if more := len(k.WaitingFor) - maxKeyBlockersShown; more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}

func formatKeyBlocker(blocker *api.KeyStepBlocker) string {
	switch {
	case blocker.Signer != nil:
		return blocker.Signer.String()
	case blocker.Node != "":
		return blocker.Node + " since " + formatTime(&blocker.WaitingSince)
	}
	return "the scheduled time"
}

// formatTime formats t in UTC as RFC 3339. It returns "" if t is nil or zero.
func formatTime(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// printEmergencyRotationResult describes the completed and remaining steps of an emergency
// rotation.
func printEmergencyRotationResult(w io.Writer, e *api.EmergencyRotationResult) {
	active := strings.Join(e.ActiveSelectors, " and ")
	old := strings.Join(e.ReplacedSelectors, " and ")
	// The verbs may need the plural, because a domain has one key per algorithm.
	activeVerb := "is"
	beVerb := "is"
	if len(e.ActiveSelectors) > 1 {
		activeVerb = "are"
	}
	if len(e.ReplacedSelectors) > 1 {
		beVerb = "are"
	}
	action := beVerb + " retired"
	if e.OldKeyAction == api.OldKeyRevokeOnActivation {
		action = beVerb + " revoked"
	}
	if e.OldKeyAction == api.OldKeyRevokeAfterSignersSwitch {
		action = beVerb + " revoked once all signers have the new key, or at the latest after the pool's emergency_revoke_timeout (usually ten minutes)"
	}
	switch {
	case e.WaitingFor == "" && active == "" && old == "":
		fmt.Fprintln(w, "The domain has never had an active key.")
	case e.WaitingFor == "" && active == "":
		fmt.Fprintf(w, "The domain has no active key; %s %s.\n", old, action)
	case e.WaitingFor == "":
		fmt.Fprintf(w, "Switched: %s %s now active; %s %s.\n", active, activeVerb, old, action)
	case active == "":
		fmt.Fprintf(w, "No key is active yet: %s.\n", e.WaitingFor)
	default:
		fmt.Fprintf(w, "Not switched yet: %s %s still active, because %s.\n", active, activeVerb, e.WaitingFor)
		fmt.Fprintf(w, "The switch is automatic. After it, %s %s.\n", old, action)
	}
	switch {
	case e.WaitingFor == "":
	case e.SwitchAt != nil:
		fmt.Fprintf(w, "Switch time: %s.\n", formatTime(e.SwitchAt))
	case e.EstimatedSwitchAt != nil:
		fmt.Fprintf(w, "Estimated switch time: %s, if all serving nodes are reachable.\n", formatTime(e.EstimatedSwitchAt))
	}
	if len(e.AlsoRevokedSelectors) > 0 {
		fmt.Fprintf(w, "Also revoked, because all stored keys are compromised: standby %s.\n", strings.Join(e.AlsoRevokedSelectors, " and "))
	}
	exposed := "unknown so far. To check again without rotating twice, repeat the command with --expected-selector set to the compromised key"
	if e.ExposureEndsAt != nil {
		exposed = formatTime(e.ExposureEndsAt) + " at the latest"
	}
	if len(e.SignersOnOldKey) > 0 {
		fmt.Fprintf(w, "Signers that do not have the new key yet: %s.\n", formatSignerNames(e.SignersOnOldKey))
	}
	if len(e.CompromisedTXTRecords) > 0 {
		exposed = "the customer deletes the TXT record " + strings.Join(e.CompromisedTXTRecords, " and ") + ", which authd cannot change"
	}
	fmt.Fprintf(w, "Forged signatures verify until: %s.\n", exposed)
	if len(e.OlderUnrevokedSelectors) > 0 {
		fmt.Fprintf(w, "Older keys remain valid for mail in transit: %s. If one may also be compromised, run: authd key revoke DOMAIN %s --reason REASON\n", strings.Join(e.OlderUnrevokedSelectors, " and "), e.OlderUnrevokedSelectors[0])
	}
	fmt.Fprintf(w, "Mail at risk: %s.\n", e.MailAtRisk)
}

type keyRevokeCmd struct {
	Domain   string `arg:"" help:"Domain name or ID."`
	Selector string `arg:"" help:"Selector of the key."`
	Reason   string `required:"" help:"Reason to record in the audit log."`
	Force    bool   `help:"Revoke the key even if the domain has no other key that can sign, and mark it as compromised. Requires the admin scope."`
}

func (keyRevokeCmd) Help() string {
	return `The key's signatures stop verifying, including those on mail in transit. To revoke the active key,
rotate first or use --force.

    authd key revoke send.customer.example 2611-ab3de7 --reason "private key was in a public bucket"
`
}

func (c *keyRevokeCmd) Run(s *session) error {
	d, err := s.api.RevokeKey(s.Ctx, c.Domain, c.Selector, api.RevokeKeyRequest{Reason: c.Reason, Force: c.Force})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(d, "key %s of %s revoked", c.Selector, d.Domain)
}

type keyFetchCmd struct {
	Domain string `arg:"" help:"Domain name, or a name for which the domain signs."`
}

func (keyFetchCmd) Help() string {
	return `Prints the JSON document that mail servers read, in the format of HashiCorp Vault KV version 1. The
output contains the private key, so keep it secret. Requires a token with the signer scope.

    authd key fetch send.customer.example
`
}

func (c *keyFetchCmd) Run(s *session) error {
	name, err := zone.ParseHostInput(c.Domain)
	if err != nil {
		return err
	}
	signing, err := s.api.GetSigningKeys(s.Ctx, name.Host())
	if api.HasStatus(err, http.StatusNotFound) {
		return fmt.Errorf("no domain that this token can access signs for %s: %w", name.Host(), err)
	}
	if err != nil {
		return err
	}
	return printJSON(s.Stdout, signing)
}
