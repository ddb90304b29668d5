package cli

import (
	"fmt"
	"io"
	"time"

	"authd/api"
)

// printDMARCResults prints a summary of the DMARC reports for a domain, if there are any.
func printDMARCResults(w io.Writer, d *api.DomainDetails) {
	if d.DMARCResults == nil {
		return
	}
	fmt.Fprintf(w, "\nDMARC reports through %s:\n", formatDate(d.DMARCResults.LastReportedDay))
	for i := range d.Keys {
		if text := d.Keys[i].DMARCSummary(); text != "" {
			fmt.Fprintf(w, "  %s: %s\n", d.Keys[i].Selector, text)
		}
	}
	if text := d.DMARCResults.FailureMessage(); text != "" {
		fmt.Fprintf(w, "  %s\n", text)
	}
	if d.DMARCResults.FailedMessages == 0 {
		return
	}
	fmt.Fprintf(w, "  Since %s, %s failed DMARC. Top sources:\n", formatDate(*d.DMARCResults.FailedCountSince), pluralize(int(d.DMARCResults.FailedMessages), "message"))
	for _, s := range d.DMARCResults.TopFailedSources {
		fmt.Fprintf(w, "    %s  %d  %s\n", s.Address, s.FailedMessages, dmarcSourceOwnerLabels[s.OwnerKind])
	}
}

// dmarcSourceOwnerLabels maps the owner of a sending server in a DMARC report to its display text.
var dmarcSourceOwnerLabels = map[string]string{"platform": "your server", "other": "third party", "unknown": "unknown owner"}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }
