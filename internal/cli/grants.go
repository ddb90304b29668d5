package cli

import (
	"fmt"
	"io"
	"slices"

	"authd/api"
)

// printGrants prints a table of grants under a heading, or nothing if there are none.
func printGrants(w io.Writer, heading string, grants []api.SendAsGrant) {
	if len(grants) == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s\n\n", heading)
	writeRow(w, "GRANT", "NAME", "TYPE", "USABLE BY")
	for _, g := range grants {
		writeRow(w, g.Kind, g.RecordName, g.RecordType, g.DescribeHolder())
	}
}

// printGrantsSurvivingRotation prints the grants that an emergency rotation of a domain does not
// revoke.
func (s *session) printGrantsSurvivingRotation(domain string) error {
	grants, err := s.api.ListSendAsGrants(s.Ctx, domain)
	if err != nil {
		return fmt.Errorf("the rotation has started, but listing the domain's other grants failed: %w", err)
	}
	grants = slices.DeleteFunc(grants, func(g api.SendAsGrant) bool {
		return g.Kind == api.GrantKindSPF || g.Kind == api.GrantKindKey && !g.Imported
	})
	for i, g := range grants {
		if g.Selector != "" {
			grants[i].RecordType += " (" + string(g.KeyStage) + " " + g.Selector + ")"
		}
	}
	return s.printTableOrJSON(nil, func(w io.Writer) {
		printGrants(w, "These keys and records came from outside authd, and can still be used to send as the domain.\n"+
			"Remove any that you do not recognize, or run: authd token revoke ID --compromised", grants)
	})
}

// printRemovedRecords prints the records that are removed by a domain transfer or by the revocation
// of a stolen token.
func printRemovedRecords(w io.Writer, records []api.RRset) {
	if len(records) == 0 {
		return
	}
	fmt.Fprint(w, "\nThese records are removed. Add again those that the owner needs (authd record set):\n\n")
	writeRow(w, "NAME", "TTL", "TYPE", "VALUE")
	for _, r := range records {
		for _, value := range r.Values {
			writeRow(w, r.Name, r.TTL, r.Type, value)
		}
	}
}
