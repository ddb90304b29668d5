package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"authd/api"
)

// signerCmd implements "authd signer".
type signerCmd struct {
	clientFlags

	List signerListCmd `cmd:"" help:"List mail servers with their synchronization status."`
}

func (signerCmd) Help() string { return "    authd signer list\n" }

type signerListCmd struct {
	TokenID string `placeholder:"ID" help:"Show the signatures that the nodes made for this token (see \"authd token add --key-location\")."`
}

func (signerListCmd) Help() string {
	return `A mail server stays in the list for one week after its last request.

SYNCED is the time up to which the server has received all changes to active keys. "on demand"
means that it fetches each key when needed instead of following changes.

If a token was stolen, --token-id shows how many signatures the nodes made for it, by domain. A message
has one signature per algorithm, usually two. Rotate the keys of any domain with an unexpected
count.

    authd signer list
    authd signer list --token-id 4be0643f1d98573b
`
}

func (c *signerListCmd) Run(s *session) error {
	if c.TokenID != "" {
		return c.printSignatureCounts(s)
	}
	list, err := s.api.ListSigners(s.Ctx)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(list, func(w io.Writer) { printSigners(w, list) })
}

// printSignatureCounts prints how many signatures the nodes made for a token, by domain.
func (c *signerListCmd) printSignatureCounts(s *session) error {
	counts, err := s.api.ListSignatureCounts(s.Ctx, c.TokenID)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(counts, func(w io.Writer) {
		writeRow(w, "DOMAIN", "SIGNATURES", "LAST SIGNED", "DOMAIN ID")
		for _, d := range counts.Items {
			writeRow(w, d.Domain, d.Signatures, formatTime(&d.LastSignedAt), d.DomainID)
		}
		if len(counts.Items) == 0 {
			fmt.Fprintln(w, "Only signatures that the nodes make are counted, not those of a mail server that fetches keys.")
		}
		if len(counts.UnreachableNodes) > 0 {
			fmt.Fprintf(w, "The counts may be too low: %s did not respond, or may have lost counts in a crash.\n", strings.Join(counts.UnreachableNodes, ", "))
		}
	})
}

func printSigners(w io.Writer, list api.SignerList) {
	writeRow(w, "MAIL SERVER", "TOKEN", "LAST REQUEST", "SYNCED", "INVALID KEYS")
	for _, s := range list.Items {
		token := s.TokenID
		if !s.TokenValid {
			token += " (revoked or expired)"
		}
		changes := "on demand"
		if s.SyncedAt != nil {
			changes = formatTime(s.SyncedAt)
		}
		oldKeys := "none"
		switch {
		case !list.InvalidKeysKnown:
			oldKeys = "unknown"
		case s.InvalidKeyCount > 0:
			oldKeys = fmt.Sprintf("%d since %s", s.InvalidKeyCount, formatTime(s.InvalidKeysSince))
		}
		writeRow(w, s.Signer.String(), token, s.LastRequestAt.UTC().Format(time.RFC3339), changes, oldKeys)
	}
	if len(list.UnreachableNodes) > 0 {
		fmt.Fprintf(w, "The list may be out of date: %s did not respond.\n", strings.Join(list.UnreachableNodes, ", "))
	}
}
