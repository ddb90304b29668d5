package cli

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"

	"authd/api"
	"authd/api/english"
	"authd/internal/cli/importfile"
	"authd/zone"
	"authd/zone/dnsdata"
)

// maxRefusedRRsets limits how many refused RRsets an import of a zone file reports. A node names
// only the first RRset that it refuses, so each further one costs another request.
const maxRefusedRRsets = 50

type recordImportCmd struct {
	Name string `arg:"" help:"Platform zone, or the name or ID of a delegated domain."`
	File string `arg:"" help:"Zone file (RFC 1035), or - for standard input."`
}

func (recordImportCmd) Help() string {
	return `Each record set in the file replaces the existing set with the same name and type. Other records are
kept. The SOA record, the apex NS records, and the records of DNSSEC and TSIG are skipped, because
they belong to the old name servers. If any other line is invalid, the command lists all such lines,
and imports nothing. It also refuses what a DNS provider's export may mean differently: a TXT value
of several words without quotation marks, a record behind Cloudflare's proxy, or one with a routing
policy of Route 53.

    authd record import p-dns.test p-dns.test.zone
    authd record import send.customer.example - <customer.zone
`
}

func (c *recordImportCmd) Run(s *session) error {
	loc, err := s.locateRecord(c.Name)
	if err != nil {
		return err
	}
	if loc.relativeName != "@" {
		return fmt.Errorf("%s is not a platform zone or a domain: import into %s", importfile.Truncate(c.Name), loc.apex)
	}
	apex, err := dnsdata.ParseName(loc.apex)
	if err != nil {
		return err
	}
	in, source := s.Stdin, "standard input"
	if c.File != "-" {
		f, err := os.Open(c.File)
		if err != nil {
			return err
		}
		defer f.Close()
		in, source = f, c.File
	}
	file, err := importfile.ReadZone(in, apex)
	if err != nil {
		return fmt.Errorf("nothing was imported: %s: %w", source, err)
	}
	var reply api.RecordList
	if len(file.BadLines) == 0 {
		reply, err = s.api.UpdateRecords(s.Ctx, loc.zone, file.RRsets)
	}
	if _, isRefused := refusedItem(err, file); isRefused || len(file.BadLines) > 0 {
		isPlatformZone := loc.zone == loc.apex
		usesReservedName := isPlatformZone && hasReservedName(file, apex)
		bad := append(file.BadLines, s.listRefusedLines(loc.zone, file)...)
		printBadLines(s.Stderr, bad)
		if usesReservedName {
			fmt.Fprintf(s.Stderr, "note: authd cannot serve your records at the names that it reserves. If mail or "+
				"customers still use them, %s must stay at its current name servers: see docs/how-to/migrate.md\n", apex.Host())
		}
		if len(bad) > 0 {
			err = fmt.Errorf("correct %s, and repeat the command", english.Count(len(bad), "line"))
		}
		return fmt.Errorf("nothing was imported: %s: %w", source, err)
	}
	if api.HasStatus(err, http.StatusRequestEntityTooLarge) {
		return fmt.Errorf("nothing was imported: %s has too many records, so import it in parts: %w", source, err)
	}
	if err != nil {
		return err
	}
	for _, skipped := range file.Skipped {
		fmt.Fprintf(s.Stderr, "note: %s: line %d: %s\n", source, skipped.Line, skipped.Reason)
	}
	if n := file.NumDNSSECRecords; n > 0 {
		fmt.Fprintf(s.Stderr, "warning: %s is signed, and authd skipped %s of DNSSEC. Before you move the zone, remove "+
			"its DS record at the registrar or in the parent zone, and wait for that record's TTL. Otherwise validating "+
			"resolvers reject authd's answers.\n", apex.Host(), english.Count(n, "record"))
	}
	return s.printLineOrJSON(reply, "%s imported into %s", english.Count(len(file.RRsets), "record set"), apex.Host())
}

// hasReservedName reports whether file has records at or below a name that authd reserves in the
// platform zone at apex.
func hasReservedName(file importfile.Zone, apex dnsdata.Name) bool {
	return slices.ContainsFunc(file.RRsets, func(set api.RecordChange) bool {
		name, err := dnsdata.ParseName(set.Name)
		if err != nil {
			return false
		}
		for suffix := range name.SuffixesBelow(apex) {
			if suffix.Parent() == apex && zone.IsReservedLabel(suffix.FirstLabel()) {
				return true
			}
		}
		return false
	})
}

// listRefusedLines returns the lines of the zone file whose RRsets a node refuses. A node names
// only the first such RRset, so listRefusedLines repeats a dry run, each time without the RRsets
// found so far. It leaves the session in dry-run mode, so later requests change nothing.
func (s *session) listRefusedLines(zoneID string, file importfile.Zone) (bad []importfile.BadLine) {
	s.stopPrompting(api.ConfirmDryRun)
	for range min(len(file.RRsets), maxRefusedRRsets) {
		_, err := s.api.UpdateRecords(s.Ctx, zoneID, file.RRsets)
		i, ok := refusedItem(err, file)
		if !ok {
			break
		}
		p, _ := errors.AsType[*api.Problem](err)
		for _, line := range file.Lines[i] {
			bad = append(bad, importfile.BadLine{Line: line, Reason: p.Detail})
		}
		file.RRsets = slices.Delete(file.RRsets, i, i+1)
		file.Lines = slices.Delete(file.Lines, i, i+1)
	}
	return bad
}

// refusedItem returns the index of the RRset of file that err refuses, and reports whether it names one.
func refusedItem(err error, file importfile.Zone) (i int, ok bool) {
	p, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return 0, false
	}
	_, err = fmt.Sscanf(p.Field, "items[%d]", &i)
	return i, err == nil && i >= 0 && i < len(file.RRsets)
}
