package cli

import (
	"fmt"
	"io"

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
