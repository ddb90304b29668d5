package cli

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"

	"authd/internal/cmdenv"
	"authd/internal/importfile"
	"authd/internal/survey"
)

// surveyCustomerDNSCmd implements "authd survey".
type surveyCustomerDNSCmd struct {
	File            string `arg:"" help:"CSV file with the columns domain and selector, or - for standard input."`
	Resolver        string `placeholder:"ADDRESS" help:"DNS resolver to query (default: the system's resolvers)."`
	KeyDir          string `with:"write-import-file" type:"existingdir" placeholder:"DIR" help:"With --write-import-file, the directory that contains the current private keys in PEM format."`
	WriteImportFile string `with:"key-dir" placeholder:"FILE" help:"Write a CSV file for \"authd domain import\"."`
	TargetPattern   string `placeholder:"PATTERN" help:"Pattern of the CNAME targets that you gave to customers, such as {selector}.{tenant}.dkim.mailer.test."`
	Output          string `short:"o" enum:"table,json" default:"table" help:"Output format: table, or json for details on each customer."`
}

func (surveyCustomerDNSCmd) Help() string {
	return `Looks up your customers' DKIM records as receivers do, and reports which customers would have to
edit their DNS if a key were stolen. The command requires no node or token and makes no changes. It
sends at most 500 queries per second to the resolver.

The first line of the file names the columns. The selector is the s= tag in the DKIM-Signature
header of the customer's mail. If a customer has several selectors, list the active one first. If a
customer sends through several vendors, use one line for each:

    tenant,domain,selector
    acme,acme.example,mk1;mk2
    hooli,hooli.example,mk1

    authd survey customers.csv
    authd survey customers.csv --resolver 192.0.2.53 -o json

With --write-import-file, the command also generates the file for importing these customers into authd. This
requires your private keys and the column tenant (the customer's account ID on your platform). The
keys are not copied; the file contains only their paths.

    authd survey customers.csv --key-dir /etc/opendkim/keys --write-import-file import.csv --target-pattern '{selector}.{tenant}.dkim.mailer.test'
    authd domain import import.csv --dry-run

Because a customer can point a CNAME at any name, targets are never taken from DNS alone. Use
--target-pattern to define each customer's targets, with the placeholders {selector}, {tenant} and
{domain}. A target is assigned only if the customer's CNAME points to it. Without the pattern, no
customer is reported as having nothing to do.

The exit status is 3 if any line of the file is invalid.
`
}

func (c *surveyCustomerDNSCmd) Run(env *cmdenv.Env) error {
	if _, err := os.Lstat(c.WriteImportFile); c.WriteImportFile != "" && err == nil { // do not overwrite a file, which may be the input
		return fmt.Errorf("--write-import-file: %s already exists: delete it, or choose another name", c.WriteImportFile)
	}
	var pattern survey.TargetPattern
	if c.TargetPattern != "" {
		var err error
		if pattern, err = survey.ParsePattern(c.TargetPattern); err != nil {
			return cmdenv.Usagef("--target-pattern %q: %w", truncateInput(c.TargetPattern), err)
		}
	}
	var config survey.Config
	if c.Resolver != "" {
		address, err := addDefaultDNSPort(c.Resolver)
		if err != nil {
			return cmdenv.Usagef("--resolver: %w", err)
		}
		resolver, err := netip.ParseAddrPort(address)
		if err != nil {
			return cmdenv.Usagef("--resolver: %q is not a valid resolver IP address, such as 192.0.2.53", truncateInput(c.Resolver))
		}
		config.Resolvers = []netip.AddrPort{resolver}
	}
	list, bad, err := c.readCustomers(env.Stdin)
	if err != nil {
		return fmt.Errorf("reading %s: %w", c.File, err)
	}
	printBadLines(env.Stderr, bad)
	if len(list) == 0 {
		return fmt.Errorf("%s lists no customers: each line after the header needs a domain and a selector", c.File)
	}
	var files survey.KeyFileByRecord
	if c.KeyDir != "" {
		if files, err = survey.FindKeyFiles(os.DirFS(c.KeyDir), c.KeyDir); err != nil {
			return err
		}
	}
	bar := newProgressBar(env.Stderr, "looked up", len(list))
	config.Progress = bar.update
	report, err := survey.Run(env.Ctx, config, list)
	bar.finish()
	if errors.Is(err, survey.ErrResolverUnavailable) {
		return hintError{err, "specify a reachable resolver with --resolver ADDRESS"}
	} else if err != nil {
		return err
	}
	if c.WriteImportFile != "" {
		if err := os.WriteFile(c.WriteImportFile, report.ImportCSV(files, pattern), 0o600); err != nil {
			return err
		}
	} else {
		report.Classify(nil, pattern)
	}
	if c.Output == "json" {
		err = printJSON(env.Stdout, report)
	} else {
		_, err = io.WriteString(env.Stdout, c.formatReport(report)+c.formatImportListSummary(report)+c.formatOmittedTargetsWarning(report)+formatReplacedKeysWarning(report))
	}
	if err == nil && len(bad) > 0 {
		err = partialSuccessError(fmt.Sprintf("%d of %s failed validation: fix the errors and run the command again", len(bad), pluralize(len(list)+len(bad), "line")))
	}
	return err
}

func (c *surveyCustomerDNSCmd) readCustomers(in io.Reader) ([]importfile.Customer, []importfile.BadLine, error) {
	if c.File != "-" {
		f, err := os.Open(c.File)
		if err != nil {
			return nil, nil, err
		}
		defer f.Close()
		in = f
	}
	return importfile.ReadCustomers(in)
}

// maxSurveyZonesShown limits the CNAME target zones that get a line of their own in the survey
// report. Usually all CNAMEs point to one zone.
const maxSurveyZonesShown = 3

func (c *surveyCustomerDNSCmd) formatReport(report *survey.Report) string {
	var b strings.Builder
	writeLine := func(n int, text string, match func(*survey.Customer) bool) {
		if n > 0 {
			fmt.Fprintf(&b, "%7d  %s%s\n", n, text, formatExampleDomains(report, n, match))
		}
	}
	domains := map[string]bool{}
	for _, customer := range report.Customers {
		domains[customer.Domain] = true
	}
	total := pluralize(len(domains), "customer")
	if len(domains) < len(report.Customers) {
		total += fmt.Sprintf(" on %d lines, each counted separately", len(report.Customers))
	}
	fmt.Fprintf(&b, "DKIM setup of %s:\n\n", total)
	nothingToDo := "with nothing to do: authd can rotate their keys once you point your names to it"
	if c.KeyDir == "" {
		nothingToDo += ", if you have the private keys"
	}
	unmatched := "with a CNAME that --target-pattern does not assign to them: the customer must add authd's CNAMEs"
	if c.TargetPattern == "" {
		unmatched = "with a CNAME to a name of unknown ownership: specify your own names with --target-pattern"
	}
	for _, line := range []struct {
		outcome survey.Outcome
		text    string
	}{
		{survey.OutcomeNothingToDo, nothingToDo},
		{survey.OutcomeSecondKey, "with a second key that authd will replace: the customer need not act, but see the warning below"},
		{survey.OutcomeOneCNAME, "with one CNAME: the customer must add a second one before a rotation"},
		{survey.OutcomeSharedTarget, "with a CNAME to a shared name: the customer must add authd's CNAMEs before a rotation"},
		{survey.OutcomeVendor, "with a CNAME to a mail vendor: the customer must add authd's CNAMEs"},
		{survey.OutcomeUnmatchedTarget, unmatched},
		{survey.OutcomeNotImportable, "with a CNAME to your names, but not importable: -o json gives the reason"},
		{survey.OutcomeTXTKey, "with a key in a TXT record: the customer must edit DNS if the key is compromised"},
		{survey.OutcomeNoKey, "without a key that receivers can use"},
		{survey.OutcomeUnknown, "unknown: the DNS lookup failed"},
	} {
		writeLine(report.OutcomeCounts[line.outcome], line.text, func(c *survey.Customer) bool { return c.Outcome == line.outcome })
	}
	if len(report.TargetZones) > 0 {
		b.WriteString("\nCNAME targets:\n\n")
	}
	others := 0
	for i, z := range report.TargetZones {
		if i < maxSurveyZonesShown {
			writeLine(z.NumCustomers, "in "+z.Name, nil)
		} else {
			others += z.NumCustomers
		}
	}
	writeLine(others, "in "+pluralize(len(report.TargetZones)-maxSurveyZonesShown, "other domain"), nil)
	if report.NumWeakKeys+report.NumSharingKeys > 0 {
		b.WriteString("\nKey problems:\n\n")
	}
	writeLine(report.NumWeakKeys-report.NumUnusableKeys, "with a weak key (shorter than 2,048 bits)", func(c *survey.Customer) bool { return c.WeakKey && !c.UnusableKey })
	writeLine(report.NumUnusableKeys, "with a key that receivers reject (shorter than 1,024 bits)", func(c *survey.Customer) bool { return c.UnusableKey })
	writeLine(report.NumSharingKeys, "with a shared key: if it is stolen, an attacker can sign for all of them", func(c *survey.Customer) bool { return c.NumOthersWithSameKey > 0 })
	return b.String()
}

// formatExampleDomains returns a parenthesized list of the first few of the n customers that match,
// so that the user can check them. It returns "" if match is nil.
func formatExampleDomains(report *survey.Report, n int, match func(*survey.Customer) bool) string {
	const maxExamples = 2
	if match == nil {
		return ""
	}
	var list []string
	for i := range report.Customers {
		if c := &report.Customers[i]; len(list) < maxExamples && match(c) {
			list = append(list, c.Domain)
		}
	}
	if n > maxExamples {
		list = append(list, "…")
	}
	return " (" + strings.Join(list, ", ") + ")"
}

// formatImportListSummary reports how many customers were written to the import list, and why the
// others were omitted. It returns "" unless --write-import-file is set.
func (c *surveyCustomerDNSCmd) formatImportListSummary(report *survey.Report) string {
	if c.WriteImportFile == "" {
		return ""
	}
	countByReason := map[string]int{}
	for _, customer := range report.Customers {
		countByReason[customer.ExclusionReason]++
	}
	text := fmt.Sprintf("\n%s lists %s for \"authd domain import\"", c.WriteImportFile, pluralize(countByReason[""], "customer"))
	delete(countByReason, "")
	if len(countByReason) == 0 {
		return text + "\n"
	}
	text += ". Omitted customers:\n\n"
	for _, reason := range slices.Sorted(maps.Keys(countByReason)) {
		text += fmt.Sprintf("%7d  %s\n", countByReason[reason], reason)
	}
	return text
}

// formatOmittedTargetsWarning returns a warning about listed customers whose CNAME targets were
// omitted from the import list, or "" if there are none.
func (c *surveyCustomerDNSCmd) formatOmittedTargetsWarning(report *survey.Report) string {
	isUnbound := func(customer *survey.Customer) bool {
		return c.WriteImportFile != "" && customer.ExclusionReason == "" && len(customer.UnboundTargets) > 0
	}
	n := countCustomers(report, isUnbound)
	if n == 0 {
		return ""
	}
	remedy := "They do not match --target-pattern, or the pattern assigns the same name to several selectors.\n" +
		"If a name does belong to the customer, add it to the column cname_targets. With -o json, \"unmatched_targets\" lists the names."
	if c.TargetPattern == "" {
		remedy = "If each customer has their own names, run the command again with --target-pattern."
	}
	return fmt.Sprintf("\nThe file omits CNAME targets of %s%s, so authd will not serve those names.\n%s\n",
		pluralize(n, "customer"), formatExampleDomains(report, n, isUnbound), remedy)
}

// formatReplacedKeysWarning returns a warning about published keys that the migration replaces, or
// "" if there are none.
func formatReplacedKeysWarning(report *survey.Report) string {
	losesKey := func(customer *survey.Customer) bool { return len(customer.ReplacedSelectors) > 0 }
	n := countCustomers(report, losesKey)
	if n == 0 {
		return ""
	}
	return fmt.Sprintf("\nWarning: only the active key is imported, so authd will replace the other keys of %s%s.\n"+
		"Mail signed with those keys will then fail DKIM. Let authd serve their names only after they have\n"+
		"not signed for ten days. With -o json, \"replaced_selectors\" lists them.\n",
		pluralize(n, "customer"), formatExampleDomains(report, n, losesKey))
}

func countCustomers(report *survey.Report, match func(*survey.Customer) bool) (n int) {
	for i := range report.Customers {
		if match(&report.Customers[i]) {
			n++
		}
	}
	return n
}
