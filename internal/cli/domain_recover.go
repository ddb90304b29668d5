package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/importfile"
)

type domainRecoverCmd struct {
	File               string `arg:"" help:"CSV file of tenants and domains, in the format of \"authd domain import\"."`
	DryRun             bool   `help:"Show what would be recovered, without making changes."`
	SkipOwnershipCheck bool   `help:"Trust the file for the ownership of each domain ID. Use this if the old key-encryption key is lost."`
}

func (domainRecoverCmd) Help() string {
	return `Use this command if all nodes and all backups are lost. It reads the domain IDs from your customers'
DNS records and recreates the domains with the same IDs and new keys. Customers do not need to
change anything.

Create the new cluster with the old key-encryption key (the file kek). That key authenticates the
owner of each ID, so a tenant cannot gain a domain by copying another tenant's records. If the key
is also lost, add --skip-ownership-check. The command then skips and lists all domains that share an ID.

First restore your brand, name servers, zones and pools, as described in docs/how-to/runbook.md. If a
customer's records depend on a missing zone or name server, the command reports it and makes no
changes.

Existing CNAME targets that you bound to a domain, and keys that customers published as TXT records,
contain no ID. For those domains, the file needs the column cname_targets, or the columns key_file and
selector. The command lists every domain that it cannot recover, and you can rerun it at any time to
continue. List a transferred CNAME domain under its original tenant, whose ID is part of the record
names, and transfer it again afterwards.

    authd domain recover customers.csv --dry-run
    authd domain recover customers.csv
`
}

// A domainRecoverResult is the output of "authd domain recover".
type domainRecoverResult struct {
	NumRecovered       int                      `json:"recovered_count"`
	NumAlreadyExisting int                      `json:"existing_count"`
	NotRecovered       []importfile.SkippedLine `json:"not_recovered"` // with the reason for each
	DryRun             bool                     `json:"dry_run"`
}

func (c *domainRecoverCmd) Run(s *session) error {
	list, err := s.startImport(c.File)
	if err != nil {
		return err
	}
	bar := newProgressBar(s.Stderr, "looked up", len(list.Items))
	found, err := importfile.PlanRecovery(s.Ctx, s.api, list.Items, c.SkipOwnershipCheck, bar.update)
	bar.finish()
	if err != nil {
		return fmt.Errorf("looking up domain IDs in customers' DNS: %w", err)
	}
	if missing := found.SortedMissingResources(); len(missing) > 0 {
		for _, resource := range missing {
			fmt.Fprintf(s.Stderr, "missing %s: required by the DNS records of %s\n",
				resource, pluralize(found.MissingResources[resource], "domain"))
		}
		kind, name, _ := strings.Cut(missing[0], " ")
		if kind == "nameserver" {
			name += " ADDRESS"
		}
		const format = "nothing was changed: add the zones and name servers listed above first, starting with: authd %s"
		return fmt.Errorf(format, kind+" add "+name)
	}
	result := domainRecoverResult{
		NumRecovered:       len(found.Items),
		NumAlreadyExisting: found.ExistingCount,
		NotRecovered:       append([]importfile.SkippedLine{}, found.Skipped...),
		DryRun:             c.DryRun,
	}
	for _, b := range list.BadLines {
		result.NotRecovered = append(result.NotRecovered, importfile.SkippedLine{Line: b.Line, Reason: b.Reason})
	}
	if !c.DryRun {
		imported, err := s.importDomains("recovered", found.Items)
		if err != nil {
			return err
		}
		result.NumRecovered = imported.Added
		for _, b := range imported.BadLines {
			i := slices.IndexFunc(found.Items, func(item api.ImportItem) bool { return item.Line == b.Line })
			item := found.Items[i]
			result.NotRecovered = append(result.NotRecovered,
				importfile.SkippedLine{Line: b.Line, Tenant: item.Tenant, Domain: item.Domain, Reason: b.Reason})
		}
	}
	slices.SortStableFunc(result.NotRecovered, func(a, b importfile.SkippedLine) int { return a.Line - b.Line })
	if err := s.printTableOrJSON(result, result.printTable); err != nil {
		return err
	}
	if len(result.NotRecovered) > 0 {
		return partialSuccessError(pluralize(len(result.NotRecovered), "line") + " not recovered: see above")
	}
	return nil
}

func (r *domainRecoverResult) printTable(w io.Writer) {
	verb := "recovered"
	if r.DryRun {
		verb = "can be recovered"
	}
	fmt.Fprintf(w, "%s %s, %d already present\n", pluralize(r.NumRecovered, "domain"), verb, r.NumAlreadyExisting)
	if r.NumRecovered > 0 && !r.DryRun {
		fmt.Fprintln(w, "New keys start to sign in about an hour, when receivers' caches have dropped the old ones.")
	}
	if len(r.NotRecovered) == 0 {
		return
	}
	fmt.Fprintln(w)
	writeRow(w, "LINE", "TENANT", "DOMAIN", "REASON NOT RECOVERED")
	for _, l := range r.NotRecovered {
		writeRow(w, l.Line, l.Tenant, l.Domain, l.Reason)
	}
}
