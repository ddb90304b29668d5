package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/mailvendor"
)

// signerCmd implements "authd signer".
type signerCmd struct {
	clientFlags

	List         signerListCmd         `cmd:"" help:"List mail servers and mail vendors with their synchronization status."`
	LiftKeyLimit signerLiftKeyLimitCmd `cmd:"" help:"Allow a mail vendor to publish an unusually large number of new keys."`
	Delete       signerDeleteCmd       `cmd:"" help:"Remove a mail vendor whose account is closed."`
}

func (signerCmd) Help() string {
	return `    authd signer list
    authd signer delete ses-eu-west-1
`
}

type signerListCmd struct {
	TokenID string `placeholder:"ID" help:"Show the signatures that the nodes made for this token (see \"authd token add --key-location\")."`
}

func (signerListCmd) Help() string {
	return `A mail server stays in the list for one week after its last request.

SYNCED is the time up to which the server has received all changes to active keys. "on demand"
means that it fetches each key when needed instead of following changes.

Mail vendors such as Amazon SES are listed separately, with the number of domains that are ready,
waiting, or in need of attention. ALL READY is the time at which the last waiting domain is expected
to be ready.

If a token was stolen, --token-id shows how many signatures the nodes made for it, by domain. A message
has one signature per algorithm, usually two. Rotate the keys of any domain with an unexpected
count.

    authd signer list
    authd signer list --token-id 4be0643f1d98573b
`
}

func (c *signerListCmd) Run(s *session) error {
	if c.TokenID != "" {
		return c.printSignatureCounts(s)
	}
	list, err := s.api.ListSigners(s.Ctx)
	if err != nil {
		return err
	}
	var vendors []string
	for _, v := range list.Vendors {
		vendors = append(vendors, v.Name)
	}
	issues, err := s.formatVendorIssues(vendors)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(list, func(w io.Writer) {
		printSigners(w, list)
		fmt.Fprint(w, issues)
	})
}

// printSignatureCounts prints how many signatures the nodes made for a token, by domain.
func (c *signerListCmd) printSignatureCounts(s *session) error {
	counts, err := s.api.ListSignatureCounts(s.Ctx, c.TokenID)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(counts, func(w io.Writer) {
		writeRow(w, "DOMAIN", "SIGNATURES", "LAST SIGNED", "DOMAIN ID")
		for _, d := range counts.Items {
			writeRow(w, d.Domain, d.Signatures, formatTime(&d.LastSignedAt), d.DomainID)
		}
		if len(counts.Items) == 0 {
			fmt.Fprintln(w, "Only signatures that the nodes make are counted, not those of a mail server that fetches keys.")
		}
		if len(counts.UnreachableNodes) > 0 {
			fmt.Fprintf(w, "The counts may be too low: %s did not respond, or may have lost counts in a crash.\n", strings.Join(counts.UnreachableNodes, ", "))
		}
	})
}

func printSigners(w io.Writer, list api.SignerList) {
	writeRow(w, "MAIL SERVER", "TOKEN", "LAST REQUEST", "SYNCED", "INVALID KEYS")
	for _, s := range list.Items {
		token := s.TokenID
		if !s.TokenValid {
			token += " (revoked or expired)"
		}
		changes := "on demand"
		if s.SyncedAt != nil {
			changes = formatTime(s.SyncedAt)
		}
		oldKeys := "none"
		switch {
		case !list.InvalidKeysKnown:
			oldKeys = "unknown"
		case s.InvalidKeyCount > 0:
			oldKeys = fmt.Sprintf("%d since %s", s.InvalidKeyCount, formatTime(s.InvalidKeysSince))
		}
		writeRow(w, s.Signer.String(), token, s.LastRequestAt.UTC().Format(time.RFC3339), changes, oldKeys)
	}
	if len(list.UnreachableNodes) > 0 {
		fmt.Fprintf(w, "The list may be out of date: %s did not respond.\n", strings.Join(list.UnreachableNodes, ", "))
	}
	if len(list.Vendors) == 0 {
		return
	}
	fmt.Fprintln(w)
	writeRow(w, "MAIL VENDOR", "READY", "WAITING", "FAILED", "LAST REPORT", "ALL READY")
	for _, v := range list.Vendors {
		readyAt := "now"
		switch {
		case v.ConnectorUnreachable || v.AccountStatus.Problem != "":
			readyAt = "unknown"
		case v.Queue != nil:
			readyAt = formatTime(&v.Queue.ExpectedDoneAt)
		}
		writeRow(w, v.Name, v.ReadyDomains, v.WaitingDomains, v.FailedDomains, formatTime(&v.LastReportedAt), readyAt)
	}
}

// formatVendorIssues returns the current issues of the named vendor accounts as lines of text, or
// "" if there are none.
func (s *session) formatVendorIssues(vendors []string) (string, error) {
	list, err := s.api.ListIssues(s.Ctx)
	var text strings.Builder
	printIssues(&text, "Issues:", slices.DeleteFunc(list.Items, func(issue api.Issue) bool { return !slices.Contains(vendors, issue.Subject) }))
	return text.String(), err
}

type signerLiftKeyLimitCmd struct {
	Name   string `arg:"" help:"Mail vendor name, as shown by \"authd signer list\"."`
	Reason string `help:"Reason to record in the audit log."`
}

func (signerLiftKeyLimitCmd) Help() string {
	return `Vendors such as Postmark sign with their own keys, which the connector publishes through authd. An
attacker with the connector's token could publish a key for every customer, so an unusually large
number of new keys requires your approval. Approve them if you expect them, for example after an
import or during a vendor migration. The approval lasts one day.

    authd signer lift-key-limit postmark
`
}

func (c *signerLiftKeyLimitCmd) Run(s *session) error {
	if err := s.api.LiftVendorKeyLimit(s.Ctx, c.Name, api.WithReason(c.Reason)); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "mail vendor %s may publish any number of new keys for one day", c.Name)
}

type signerDeleteCmd struct {
	Name   string `arg:"" help:"Mail vendor name, as shown by \"authd signer list\"."`
	Reason string `help:"Reason to record in the audit log."`
}

func (signerDeleteCmd) Help() string {
	return `A mail vendor stores its keys permanently, so authd does not revoke an old key that a vendor still
holds, except in an emergency. Use this command if the account is closed or its connector will never
run again. Stop the connector first, or its next report will register the vendor again.

For vendors that sign with their own keys, such as Postmark, this also removes those keys from your
customers' domains, and mail that the vendor sent no longer verifies. Wait one week after the last
message.

    authd signer delete ses-eu-west-1
`
}

func (c *signerDeleteCmd) Run(s *session) error {
	list, err := s.api.ListSigners(s.Ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(list.Vendors, func(v api.VendorAccountSummary) bool {
		return v.Name == c.Name && mailvendor.HasOwnKeys(v.AccountStatus.Kind)
	}) {
		count, err := s.removeVendorRecords(c.Name, cmp.Or(c.Reason, "mail vendor "+c.Name+" was deleted"))
		if err != nil {
			return err
		}
		fmt.Fprintf(s.Stderr, "deleted the records of %s from %s\n", c.Name, pluralize(count, "domain"))
	}
	if err := s.api.DeleteVendor(s.Ctx, c.Name, api.WithReason(c.Reason)); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "mail vendor %s deleted: it no longer delays the revocation of old keys", c.Name)
}

// removeVendorRecords removes the records of a vendor that signs with its own keys from all
// domains. It returns the number of domains changed.
func (s *session) removeVendorRecords(vendor, reason string) (count int, err error) {
	for d, err := range s.api.ListDomains(s.Ctx, api.DomainFilter{}) {
		if err != nil {
			return count, err
		}
		hasKey := slices.ContainsFunc(d.ExternalKeys, func(k api.ExternalKey) bool { return k.Transport == vendor })
		if !hasKey && !slices.ContainsFunc(d.Vendors, func(v api.DomainVendorStatus) bool { return v.Name == vendor }) {
			continue
		}
		if err := s.api.DeleteVendorRecords(s.Ctx, vendor, d.ID, api.WithReason(reason)); err != nil {
			return count, err
		}
		count++
	}
	return count, nil
}
