package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
)

// domainCmd implements "authd domain".
type domainCmd struct {
	clientFlags

	Add            domainAddCmd             `cmd:"" help:"Add a customer's domain and print its setup link."`
	List           domainListCmd            `cmd:"" help:"List domains and their issues."`
	Show           domainShowCmd            `cmd:"" help:"Show a domain's records, keys and mail status."`
	Check          checkDomainCmd           `cmd:"" help:"Diagnose why mail from an address fails authentication."`
	Set            domainSetCmd             `cmd:"" help:"Change a domain's tenant, pool, labels, DMARC policy, mode or signing scope."`
	Import         domainImportCmd          `cmd:"" help:"Import domains from a CSV file."`
	Delete         domainDeleteCmd          `cmd:"" help:"Delete a domain. It can be restored for 16 days."`
	Restore        domainRestoreCmd         `cmd:"" help:"Restore a domain that was removed less than 16 days ago."`
	Recover        domainRecoverCmd         `cmd:"" help:"Rebuild domains from customers' DNS after all backups are lost."`
	ConfirmMissing confirmMissingRecordsCmd `cmd:"" help:"Confirm that many customers' records have really been removed."`
}

func (domainCmd) Help() string {
	return `"authd add", "authd list" and "authd show" are shortcuts for the first three commands.

    authd domain add customer.example --tenant acme
    authd domain list
    authd domain show customer.example
    authd domain set send.customer.example --pool bulk
    authd domain import customers.csv
    authd domain delete send.customer.example
    authd domain restore send.customer.example
`
}

// printDomain prints the details of a domain, including the records that the customer must add. The
// preflight argument describes the existing records that they would break, and is nil if that is
// unknown.
func printDomain(w io.Writer, d *api.Domain, preflight *api.DNSPreflight) {
	fmt.Fprintf(w, "%s: %s, %s, tenant %s, pool %s\n", d.Domain, d.Mode, d.State, d.Tenant, d.Pool)
	fmt.Fprintf(w, "ID: %s\n", d.ID)
	if len(d.Labels) > 0 {
		fmt.Fprintf(w, "Labels: %s\n", formatLabels(d.Labels))
	}
	if d.SigningScope != d.Domain {
		fmt.Fprintf(w, "Also signs for: %s\n", d.SigningScope)
	}
	warnIfRepliesUndeliverable(w, d)
	if d.DMARCPolicy != "" {
		fmt.Fprintf(w, "DMARC policy: %q\n", d.DMARCPolicy)
	}
	if text := describeDomainState(d); text != "" {
		fmt.Fprintln(w, text)
	}
	printSending(w, d.Sending)
	if d.Compromised != nil {
		printCompromise(w, d.Compromised)
	}
	fmt.Fprint(w, "\nRequired records in the customer's DNS:\n\n")
	for _, r := range d.CustomerRecords() {
		fmt.Fprintf(w, "%s\t%d\tIN\t%s\t%s\n", fqdn(r.Name), r.TTL, r.Type, formatRecordValue(&r))
	}
	if d.Mode == api.ModeDelegated && d.State == api.DomainPending || mayConflict(d, preflight) {
		printSetupConflicts(w, d, preflight)
	}
	printRecordAdvice(w, d)
	if zoneName, hosts := relativeHostNames(d.CustomerRecords()); len(hosts) > 0 {
		fmt.Fprintf(w, "\nMost DNS control panels append %s to each name. In that case, enter only: %s\n"+
			"Turn off proxying (\"DNS only\"), and do not add DS records.\n"+
			"To check the records, run: authd check %s --records-only\n",
			zoneName, strings.Join(hosts, ", "), d.Domain)
	}
	if len(d.Keys) > 0 {
		fmt.Fprintln(w)
		printKeys(w, d.Keys)
		printDMARCResults(w, d)
	}
	printResolverCacheDelay(w, d)
	if d.FirstKeyExpectedAt != nil {
		fmt.Fprintf(w, "\nThe first key is expected at %s.\n", d.FirstKeyExpectedAt.Format(time.RFC3339))
	}
	printIfKeyAwaitsRecord(w, d)
}

// warnIfRepliesUndeliverable prints a warning if no mail host accepts replies to the domain's mail.
func warnIfRepliesUndeliverable(w io.Writer, d *api.Domain) {
	if d.ReplyHostMissing {
		fmt.Fprintf(w, "warning: no mail host receives replies to mail from %s, so they are lost. To set one, run: authd pool set %s --reply-host HOST\n", d.Domain, d.Pool)
	}
}

// formatRecordValue returns the value of r for display in a table. It truncates a long TXT value
// that is already published, because the user no longer needs to copy it.
func formatRecordValue(r *api.Record) string {
	const maxLen = 60
	if r.Type == "TXT" && r.Status == api.RecordFound && len(r.Value) > maxLen {
		return r.Value[:maxLen] + "…"
	}
	return r.Value
}

// printResolverCacheDelay prints the time until which resolver caches may hide the domain's new
// records, if there is one.
func printResolverCacheDelay(w io.Writer, d *api.Domain) {
	if d.RecordsVisibleAt != nil {
		fmt.Fprintf(w, "\nThe records exist, but resolvers may not see them until %s. Mail is not signed before then.\n", d.RecordsVisibleAt.Format(time.RFC3339))
	}
}

// describeDomainState explains the domain's state and the next step. It returns "" if the state
// requires no action.
func describeDomainState(d *api.Domain) string {
	next := ""
	if d.DNSCheck != nil && d.DNSCheck.NextCheckAt != nil {
		next = fmt.Sprintf(" The next DNS check is at %s.", d.DNSCheck.NextCheckAt.Format(time.RFC3339))
	}
	switch d.State {
	case api.DomainPending:
		expiry := ""
		if d.DeleteAt != nil {
			expiry = fmt.Sprintf(" If they are not added, the domain will be deleted at %s.", d.DeleteAt.Format(time.RFC3339))
		}
		return fmt.Sprintf("pending: the customer has not added the records yet.%s%s\nTo check now, run: authd check %s --records-only", expiry, next, d.ID)
	case api.DomainDegraded:
		if d.Unresolvable {
			return "degraded: the customer's name servers are unreachable." + next
		}
		return "degraded: " + d.FailureSummary() + " Receivers cannot verify the domain's mail. Signing stops after three days." + next
	case api.DomainRecordsLost:
		return "lost: " + d.FailureSummary() + " Mail is no longer signed. Signing resumes when the records are restored." + next
	case api.DomainDeleting:
		if d.DeleteAt != nil {
			return fmt.Sprintf("deleting: can be restored until %s", d.DeleteAt.Format(time.RFC3339))
		}
	}
	return ""
}

// printRecordAdvice prints the advice for each record that needs fixing, followed by the domain's
// notes.
func printRecordAdvice(w io.Writer, d *api.Domain) {
	prevLine, first := "", true
	required := d.CustomerRecords()
	for _, r := range d.Records {
		if r.Fix == api.FixAdd && !slices.ContainsFunc(required, func(a api.Record) bool { return a.Name == r.Name && a.Purpose == r.Purpose }) {
			continue // the customer adds an alternative record instead
		}
		status := string(r.Status)
		if r.HasUnconfirmedFailure() {
			status = "changed"
		}
		line := fmt.Sprintf("%s: %s: %s\n", r.Name, status, r.Advice)
		if r.Advice == "" || line == prevLine { // the NS records of one name share their advice
			continue
		}
		if first {
			fmt.Fprintln(w)
		}
		prevLine, first = line, false
		fmt.Fprint(w, line)
	}
	for _, n := range d.DNSWarnings {
		fmt.Fprintf(w, "note: %s\n", n)
	}
}

// relativeHostNames returns the customer's zone and the record names relative to it, as a DNS
// control panel expects them. It omits records that belong in another zone, which their advice
// points out.
func relativeHostNames(records []api.Record) (zoneName string, hosts []string) {
	for _, r := range slices.Backward(records) {
		// Take the zone from the last record. The key records come first, and may be in a zone that
		// is delegated to a third party.
		zoneName = cmp.Or(zoneName, r.Zone)
		if r.Zone == zoneName && !slices.Contains(hosts, r.RelativeName) {
			hosts = append(hosts, r.RelativeName)
		}
	}
	slices.Reverse(hosts)
	return zoneName, hosts
}

// fqdn returns name with a trailing dot, so that a zone file does not treat it as relative.
func fqdn(name string) string { return strings.TrimSuffix(name, ".") + "." }

type domainSetCmd struct {
	Domain           string            `arg:"" help:"Domain name or ID."`
	Pool             *string           `help:"Move the domain to this pool. A planned rotation replaces the key that the old pool's signers hold."`
	Label            map[string]string `placeholder:"NAME=VALUE" xor:"labels" help:"Replace all labels with these."`
	NoLabels         bool              `xor:"labels" help:"Remove all labels."`
	DMARCPolicy      *string           `placeholder:"POLICY" help:"DMARC policy of the domain. An empty value removes it."`
	Mode             api.DomainMode    `enum:"delegated,cname," default:"" placeholder:"MODE" help:"Setup mode: delegated or cname. It can be changed only until the domain is first verified, and changes the records that the customer must add."`
	SigningScope     *string           `placeholder:"NAME" help:"Highest parent domain in From: addresses for which this domain signs. An empty value permits the highest that the customer's DNS allows."`
	Tenant           string            `alone:"" placeholder:"ID" help:"Transfer the domain to this tenant. Its keys are replaced as in an emergency rotation and its extra records are removed. The customer's DNS needs no change. Requires the admin scope."`
	RevokeSetupLinks bool              `alone:"" help:"Revoke all setup links of the domain."`
	Reason           string            `with:"tenant,revoke-setup-links," help:"Reason to record in the audit log."`
}

func (domainSetCmd) Help() string {
	return `Examples:

    authd domain set send.customer.example --pool bulk
    authd domain set customer.example --dmarc-policy "v=DMARC1; p=none; rua=mailto:dmarc@customer.example"
    authd domain set customer.example --dmarc-policy ""
    authd domain set customer.example --mode cname
    authd domain set send.customer.example --tenant zeta --reason "the customer changed its reseller"
    authd domain set send.customer.example --revoke-setup-links
`
}

func (c *domainSetCmd) Run(s *session) error {
	body := api.DomainPatch{Pool: c.Pool, DMARCPolicy: c.DMARCPolicy, SigningScope: c.SigningScope}
	if c.Label != nil || c.NoLabels {
		labels := map[string]string{}
		maps.Copy(labels, c.Label)
		body.Labels = &labels
	}
	if c.Mode != "" {
		body.Mode = &c.Mode
	}
	switch {
	case c.RevokeSetupLinks:
		if err := s.api.RevokeSetupLinks(s.Ctx, c.Domain, api.WithReason(c.Reason)); err != nil {
			return err
		}
		return s.printLineOrJSON(nil, "all setup links of %s revoked", c.Domain)
	case c.Tenant != "":
		d, err := s.api.TransferDomain(s.Ctx, c.Domain, c.Tenant, api.WithReason(c.Reason))
		if err != nil {
			return err
		}
		return s.printTableOrJSON(d, func(w io.Writer) {
			fmt.Fprintf(w, "%s transferred to tenant %s\n", d.Domain, c.Tenant)
			if d.Compromised != nil {
				printCompromise(w, d.Compromised)
			}
			printRemovedRecords(w, d.RecordsDeletedByTransfer)
		})
	case body == (api.DomainPatch{}):
		return cmdenv.Usagef("nothing to change: specify --pool, --label, --dmarc-policy, --mode, --signing-scope, --tenant or --revoke-setup-links")
	}
	d, err := s.api.UpdateDomain(s.Ctx, c.Domain, body, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	if c.Mode != "" {
		return s.showDomain(&d)
	}
	if c.DMARCPolicy != nil && *c.DMARCPolicy != "" && d.Mode == api.ModeDelegated && d.RegisteredDomain != d.Domain {
		return s.printLineOrJSON(d, "%s updated. If the customer added the optional DMARC CNAME record, the policy also applies to all mail from %s", d.Domain, d.RegisteredDomain)
	}
	return s.printLineOrJSON(d, "%s updated", d.Domain)
}

// printSending prints how a domain's mail is sent. It prints nothing if s is nil, and leaves
// compromised keys to printCompromise.
func printSending(w io.Writer, s *api.Sending) {
	if s == nil {
		return
	}
	fmt.Fprintf(w, "Mail %s.\n", s.Summary())
	if s.Problem != nil {
		fmt.Fprintf(w, "%s\n%s\n", s.Problem.Message, formatRemedy(s.Problem))
	}
	for _, warning := range s.Warnings {
		if warning.Code != api.DiagnosisKeyCompromised {
			fmt.Fprintln(w, warning.Message)
		}
	}
}
