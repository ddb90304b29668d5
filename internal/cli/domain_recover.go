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
	NotRecovered       []importfile.SkippedLine `json:"not_recovered" nullable:"false"` // with the reason for each
	DryRun             bool                     `json:"dry_run"`
}

func (c *domainRecoverCmd) Run(s *session) error {
	if err := s.useImportRetryTimeout(); err != nil {
		return err
	}
	list, err := readImportFile(s, c.File)
	if err != nil {
		return fmt.Errorf("reading %s: %w", c.File, err)
	}
	bar := newProgressBar(s.Stderr, "looked up", len(list.Items))
	found, err := importfile.PlanRecovery(s.Ctx, s.api, list.Items, c.SkipOwnershipCheck, bar.update)
	bar.finish()
	if err != nil {
		return fmt.Errorf("looking up domain IDs in customers' DNS: %w", err)
	}
	if missing := found.SortedMissingResources(); len(missing) > 0 {
		for _, resource := range missing {
			fmt.Fprintf(s.Stderr, "missing %s: required by the DNS records of %s\n", resource, pluralize(found.MissingResources[resource], "domain"))
		}
		return fmt.Errorf("nothing was changed: add the zones and name servers listed above first, starting with: authd %s", commandToCreate(missing[0]))
	}
	result := domainRecoverResult{NumRecovered: len(found.Items), NumAlreadyExisting: found.ExistingCount, NotRecovered: append([]importfile.SkippedLine{}, found.Skipped...), DryRun: c.DryRun}
	for _, b := range list.BadLines {
		result.NotRecovered = append(result.NotRecovered, importfile.SkippedLine{Line: b.Line, Reason: b.Reason})
	}
	if !c.DryRun {
		if err := c.addRecoveredDomains(s, found.Items, &result); err != nil {
			return err
		}
	}
	slices.SortStableFunc(result.NotRecovered, func(a, b importfile.SkippedLine) int { return a.Line - b.Line })
	if err := s.printTableOrJSON(result, result.printTable); err != nil {
		return err
	}
	if len(result.NotRecovered) > 0 {
		return partialSuccessError(fmt.Sprintf("%s not recovered: see the reasons above", pluralize(len(result.NotRecovered), "line")))
	}
	return nil
}

// addRecoveredDomains adds the domains in items, and records the rejected ones in result.
func (c *domainRecoverCmd) addRecoveredDomains(s *session, items []api.ImportItem, result *domainRecoverResult) error {
	bar := newProgressBar(s.Stderr, "recovered", len(items))
	imported, err := importfile.Import(s.Ctx, s.api, items, bar.update)
	bar.finish()
	if err != nil {
		return fmt.Errorf("%w\n  %s recovered so far; run the same command again to continue", err, pluralize(len(imported.Accepted), "domain"))
	}
	result.NumRecovered = len(imported.AddedIndexes)
	for _, b := range imported.BadLines {
		i := slices.IndexFunc(items, func(item api.ImportItem) bool { return item.Line == b.Line })
		result.NotRecovered = append(result.NotRecovered, importfile.SkippedLine{Line: b.Line, Tenant: items[i].Tenant, Domain: items[i].Domain, Reason: b.Reason})
	}
	return nil
}

// commandToCreate returns the authd subcommand that creates a missing resource, such as "zone
// p-dns.example" or "nameserver ns3".
func commandToCreate(missing string) string {
	kind, name, _ := strings.Cut(missing, " ")
	if kind == "nameserver" {
		name += " ADDRESS"
	}
	return kind + " add " + name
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
