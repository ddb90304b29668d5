package cli

import (
	"fmt"
	"io"
	"time"

	"authd/api"
)

// printReceived says what receivers reported about a domain's mail.
func printReceived(w io.Writer, d *api.Domain) {
	if d.Received == nil {
		return
	}
	fmt.Fprintf(w, "\nReceivers sent reports until %s:\n", day(d.Received.Until))
	for i := range d.Keys {
		if text := d.Keys[i].ReceivedText(); text != "" {
			fmt.Fprintf(w, "  %s: %s\n", d.Keys[i].Selector, text)
		}
	}
	if text := d.Received.Message(); text != "" {
		fmt.Fprintf(w, "  %s\n", text)
	}
	if d.Received.Failed == 0 {
		return
	}
	fmt.Fprintf(w, "  Since %s, %s did not pass DMARC. Most of them came from:\n", day(*d.Received.FailedSince), plural(int(d.Received.Failed), "message"))
	for _, s := range d.Received.Sources {
		fmt.Fprintf(w, "    %s  %d  %s\n", s.Address, s.Messages, whoseServer[s.Whose])
	}
}

// whoseServer has the words for whose a server is.
var whoseServer = map[string]string{"platform": "yours", "other": "not yours", "unknown": "unknown"}

func day(t time.Time) string { return t.UTC().Format(time.DateOnly) }
