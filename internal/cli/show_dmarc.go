package cli

import (
	"fmt"
	"io"
	"time"

	"authd/api"
)

// printDMARCResults prints a summary of the DMARC reports for a domain, if there are any.
func printDMARCResults(w io.Writer, d *api.DomainDetails) {
	r := d.DMARCResults
	if r == nil {
		return
	}
	fmt.Fprintf(w, "\nDMARC reports through %s:\n", formatDate(r.LastReportedDay))
	for _, k := range d.Keys {
		if text := k.DMARCSummary(); text != "" {
			fmt.Fprintf(w, "  %s: %s\n", k.Selector, text)
		}
	}
	if text := r.FailureMessage(); text != "" {
		fmt.Fprintf(w, "  %s\n", text)
	}
	if r.FailedMessages == 0 {
		return
	}
	fmt.Fprintf(w, "  Since %s, %s failed DMARC. Top sources:\n",
		formatDate(*r.FailedCountSince), pluralize(int(r.FailedMessages), "message"))
	for _, s := range r.TopFailedSources {
		fmt.Fprintf(w, "    %s  %d  %s\n", s.Address, s.FailedMessages, dmarcSourceOwnerLabels[s.OwnerKind])
	}
}

// dmarcSourceOwnerLabels maps the owner of a sending server in a DMARC report to its display text.
var dmarcSourceOwnerLabels = map[string]string{
	"platform": "your server",
	"other":    "third party",
	"unknown":  "unknown owner",
}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }
