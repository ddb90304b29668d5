package cli

import (
	"fmt"
	"io"
	"time"

	"authd/api"
)

// printReceived says what receivers reported about a domain's mail.
func printDMARCResults(w io.Writer, d *api.Domain) {
	if d.DMARCResults == nil {
		return
	}
	fmt.Fprintf(w, "\nReceivers sent reports until %s:\n", formatDate(d.DMARCResults.Until))
	for i := range d.Keys {
		if text := d.Keys[i].DMARCSummary(); text != "" {
			fmt.Fprintf(w, "  %s: %s\n", d.Keys[i].Selector, text)
		}
	}
	if text := d.DMARCResults.FailureMessage(); text != "" {
		fmt.Fprintf(w, "  %s\n", text)
	}
	if d.DMARCResults.Failed == 0 {
		return
	}
	fmt.Fprintf(w, "  Since %s, %s did not pass DMARC. Most of them came from:\n", formatDate(*d.DMARCResults.FailedSince), pluralize(int(d.DMARCResults.Failed), "message"))
	for _, s := range d.DMARCResults.Sources {
		fmt.Fprintf(w, "    %s  %d  %s\n", s.Address, s.Messages, sourceOwnerLabels[s.Owner])
	}
}

// whoseServer has the words for whose a server is.
var sourceOwnerLabels = map[string]string{"platform": "yours", "other": "not yours", "unknown": "unknown"}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }
