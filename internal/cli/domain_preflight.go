package cli

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"authd/api"
)

// needsPreflight reports whether setting up d could break existing records.
func needsPreflight(d *api.Domain) bool {
	return d.MayRelyOnWildcard() || d.Mode == api.ModeDelegated && d.State == api.DomainPending
}

// mayConflict reports whether the preflight check found a conflict, or was needed but failed.
func mayConflict(d *api.Domain, preflight *api.DNSPreflight) bool {
	return needsPreflight(d) && (preflight == nil || !preflight.IsConflictFree())
}

// printSetupConflicts prints which existing records would stop working if d were set up.
// If preflight is nil, it prints a general warning.
func printSetupConflicts(w io.Writer, d *api.Domain, preflight *api.DNSPreflight) {
	name := d.Domain
	switch {
	case preflight == nil && d.Mode == api.ModeCNAME:
		fmt.Fprintf(w, "\nThe check for wildcards did not finish. These records stop any wildcard from matching %s. Before the customer adds them, run: authd check %s --preflight cname\n", name, name)
	case preflight == nil:
		fmt.Fprintf(w, "\nThese records hide any existing names below %s. To look for such names, run: authd check %s --preflight delegated\n", name, name)
	case preflight.IsConflictFree():
		fmt.Fprintf(w, "\nNo conflicts: the customer's DNS has no other records at or below %s.\n", name)
	default:
		fmt.Fprintln(w)
		for i, note := range preflight.Notes {
			if strings.HasPrefix(preflight.NotesData[i].MessageCode, "preflight-") {
				fmt.Fprintf(w, "Before the customer adds them: %s\n", note)
			}
		}
	}
}

func printPreflight(w io.Writer, p *api.DNSPreflight) {
	provider := ""
	if p.DNSProvider != "" {
		provider = " (" + p.DNSProvider + ")"
	}
	fmt.Fprintf(w, "The records belong in the zone %s, which is served by %s%s.\n", p.Zone, strings.Join(p.NameServers, " "), provider)
	for _, e := range p.ConflictingRecords {
		fmt.Fprintf(w, "%s has %s\n", e.Name, strings.Join(e.Records, "; "))
	}
	if p.IsConflictFree() {
		fmt.Fprintln(w, "No conflicting records found.")
	}
	for _, n := range p.Notes {
		fmt.Fprintf(w, "note: %s\n", n)
	}
}

// showDomain prints a domain. If it is still pending, the output includes the existing
// records that its setup would break.
func (s *session) showDomain(d *api.Domain) error {
	preflight := s.preflightPending(d)
	return s.printTableOrJSON(d, func(w io.Writer) { printDomain(w, d, preflight) })
}

// preflightPending looks up the existing records that setting up a pending domain would break. It
// returns nil if there cannot be any, for JSON output, and if the lookup fails.
func (s *session) preflightPending(d *api.Domain) *api.DNSPreflight {
	if s.outputJSON || !needsPreflight(d) {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.Ctx, preflightTimeout)
	defer cancel()
	p, err := s.api.PreflightDomain(ctx, d.Domain, d.Mode)
	if err != nil {
		return nil
	}
	return &p
}

// preflightTimeout limits the wait for the customer's name servers when their answer is only an
// optional part of a command's output.
const preflightTimeout = 5 * time.Second
