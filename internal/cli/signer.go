package cli

import (
	"cmp"
	"errors"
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

	List   signerListCmd   `cmd:"" help:"List mail servers and mail vendors, and how far behind each of them is."`
	Allow  signerAllowCmd  `cmd:"" help:"Let a mail vendor publish unusually many new keys."`
	Forget signerForgetCmd `cmd:"" help:"Forget a mail vendor whose account is gone."`
}

func (signerCmd) Help() string {
	return `    authd signer list
    authd signer forget ses-eu-west-1
`
}

type signerListCmd struct {
	Token string `placeholder:"ID" help:"What the nodes signed for this token (see authd token create --keys)."`
}

func (signerListCmd) Help() string {
	return `A mail server is in the list for a week after its last request.

CHANGES says up to what time it has seen all changes of active keys. "asks each time" means that it does not follow changes, and
asks for a key when it needs it.

Mail vendors, such as Amazon SES, have a list of their own: how many domains are ready there, how many will be, and how many need
somebody's help. ALL READY says when the last of those that wait is expected to be ready.

After a theft, --token says how many signatures the nodes made for the stolen token, by domain. A message has one for each algorithm, so
usually two. Rotate the domains whose count you cannot explain.

    authd signer list
    authd signer list --token 4be0643f1d98573b
`
}

func (c *signerListCmd) Run(s *session) error {
	if c.Token != "" {
		return c.printSignatureCounts(s)
	}
	list, err := s.api.Signers(s.Ctx)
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
	counts, err := s.api.SignatureCounts(s.Ctx, c.Token)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(counts, func(w io.Writer) {
		writeRow(w, "DOMAIN", "SIGNATURES", "LAST", "ID")
		for _, d := range counts.Items {
			writeRow(w, d.Domain, d.Signatures, formatTime(&d.LastAt), d.ID)
		}
		if len(counts.UnreachableNodes) > 0 {
			fmt.Fprintf(w, "There may be more: %s did not answer, or may have lost counts in a crash.\n", strings.Join(counts.UnreachableNodes, ", "))
		}
	})
}

func printSigners(w io.Writer, list api.SignerList) {
	writeRow(w, "MAIL SERVER", "TOKEN", "LAST REQUEST", "CHANGES", "REVOKED KEYS")
	for _, s := range list.Items {
		token := s.Token
		if !s.TokenValid {
			token += " (not valid)"
		}
		changes := "asks each time"
		if s.SyncedAt != nil {
			changes = "until " + formatTime(s.SyncedAt)
		}
		oldKeys := "none"
		switch {
		case !list.OldKeysKnown:
			oldKeys = "not known"
		case s.OldKeys > 0:
			oldKeys = fmt.Sprintf("%d since %s", s.OldKeys, formatTime(s.OldKeysSince))
		}
		writeRow(w, s.Signer.String(), token, s.LastRequestAt.UTC().Format(time.RFC3339), changes, oldKeys)
	}
	if len(list.UnreachableNodes) > 0 {
		fmt.Fprintf(w, "%s did not answer, and may have heard of a mail server later\n", strings.Join(list.UnreachableNodes, ", "))
	}
	if len(list.Vendors) == 0 {
		return
	}
	fmt.Fprintln(w)
	writeRow(w, "MAIL VENDOR", "READY", "WAITING", "FAILED", "NOT KNOWN", "LAST NEWS", "ALL READY")
	for _, v := range list.Vendors {
		readyAt := "now"
		switch {
		case v.ConnectorUnresponsive || v.Account.Problem != "":
			readyAt = "not known"
		case v.Queue != nil:
			readyAt = formatTime(&v.Queue.DoneAt)
		}
		writeRow(w, v.Name, v.Ready, v.Waiting, v.Failed, v.Unknown, formatTime(&v.ReportedAt), readyAt)
	}
}

// formatVendorIssues returns the current issues of the named vendor accounts as lines of text, or
// "" if there are none.
func (s *session) formatVendorIssues(vendors []string) (string, error) {
	list, err := s.api.Issues(s.Ctx)
	var text strings.Builder
	printIssues(&text, "What is wrong:", slices.DeleteFunc(list.Items, func(issue api.Issue) bool { return !slices.Contains(vendors, issue.Subject) }))
	return text.String(), err
}

type signerAllowCmd struct {
	Name   string `arg:"" help:"Mail vendor, as in authd signer list."`
	Reason string `help:"Why, for the audit."`
}

func (signerAllowCmd) Help() string {
	return `Vendors such as Postmark sign with keys of their own, and their connector has authd publish them. Whoever steals the connector's token could publish
a key for each customer. So unusually many new keys wait for you. Allow them if you expect them, for example after an import or while
you change the vendor. This lasts for a day.

    authd signer allow postmark
`
}

func (c *signerAllowCmd) Run(s *session) error {
	if err := s.api.AllowVendorKeys(s.Ctx, c.Name, api.WithReason(c.Reason)); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "for a day, %s may publish any number of new keys", c.Name)
}

type signerForgetCmd struct {
	Name   string `arg:"" help:"Mail vendor, as in authd signer list."`
	Reason string `help:"Why, for the audit."`
}

func (signerForgetCmd) Help() string {
	return `A mail vendor keeps its keys permanently. So authd revokes no old key that the vendor still has, except in an emergency. If the
account is closed, or its connector will never run again, have authd forget the vendor. Stop the connector first: otherwise the vendor
reappears with its next report.

Vendors such as Postmark sign with keys of their own. authd removes these keys from your customers' domains, so mail that the vendor
sent fails from then on. So wait for a week after the last mail.

    authd signer forget ses-eu-west-1
`
}

func (c *signerForgetCmd) Run(s *session) error {
	list, err := s.api.Signers(s.Ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(list.Vendors, func(v api.Vendor) bool { return v.Name == c.Name && mailvendor.HasOwnKeys(v.Account.Kind) }) {
		count, err := s.removeVendorRecords(c.Name, cmp.Or(c.Reason, "the mail vendor "+c.Name+" is forgotten"))
		if err != nil {
			return err
		}
		fmt.Fprintf(s.Stderr, "removed the records of %s from %d domains\n", c.Name, count)
	}
	if err := s.api.ForgetVendor(s.Ctx, c.Name, api.WithReason(c.Reason)); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "mail vendor %s is forgotten: no old key waits for it any more", c.Name)
}

// removeVendorRecords removes the records of a vendor that signs with its own keys from all
// domains. It returns the number of domains changed.
func (s *session) removeVendorRecords(vendor, reason string) (count int, err error) {
	for d, err := range s.api.Domains(s.Ctx, api.DomainFilter{}) {
		if err != nil {
			return count, err
		}
		if !slices.ContainsFunc(d.Vendors, func(v api.DomainVendor) bool { return v.Name == vendor }) {
			continue
		}
		if err := s.api.RemoveVendorRecords(s.Ctx, vendor, d.ID, api.WithReason(reason)); err != nil {
			if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeConflict { // another account at the vendor also uses the domain
				continue
			}
			return count, err
		}
		count++
	}
	return count, nil
}
