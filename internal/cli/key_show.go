package cli

import (
	"fmt"
	"io"
	"strings"

	"authd/api"
)

type keyShowCmd struct {
	Domain   string `arg:"" help:"Domain name or ID."`
	Selector string `arg:"" help:"Selector of the key."`
}

func (keyShowCmd) Help() string {
	return `Collects from every node the signers that fetched the key, identified by token and address.
Unreachable nodes are listed too. The key is revoked only after all nodes have reported.

    authd key show send.customer.example 2611-ab3de7
`
}

func (c *keyShowCmd) Run(s *session) error {
	k, err := s.api.GetKey(s.Ctx, c.Domain, c.Selector)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(k, func(w io.Writer) { printKeyDetail(w, &k) })
}

func printKeyDetail(w io.Writer, k *api.KeyDetail) {
	safe := "no"
	if k.SafeToRevoke {
		safe = "yes"
	}
	writeRow(w, "selector:", k.Selector)
	writeRow(w, "domain:", k.Domain)
	writeRow(w, "algorithm:", k.Algorithm)
	writeRow(w, "stage:", k.Stage)
	writeRow(w, "next step:", strings.TrimSpace(string(k.NextStep)+" "+formatTime(k.NextStepDueAt)))
	if summary := k.DMARCSummary(); summary != "" {
		writeRow(w, "DMARC results:", summary)
	}
	for _, blocker := range k.WaitingFor {
		writeRow(w, "waiting for:", formatKeyBlocker(&blocker)+": "+blocker.Reason)
	}
	writeRow(w, "safe to revoke:", safe+": "+k.SafeToRevokeReason)
	if len(k.Usage.UnreachableNodes) > 0 {
		writeRow(w, "unreachable nodes:", strings.Join(k.Usage.UnreachableNodes, ", "))
	}
	writeRow(w, "last fetched:", orNever(formatTime(k.Usage.LastFetchedAt)))
	for _, signer := range k.Usage.Signers {
		usage := "not known to have a newer key"
		switch {
		case signer.Name != "" && signer.MayUseKey():
			usage = "still uses this key"
		case signer.Name != "":
			usage = "no longer uses this key"
		case signer.NewerKeyFetchedAt != nil:
			usage = "fetched a newer key at " + formatTime(signer.NewerKeyFetchedAt)
		}
		writeRow(w, "", fmt.Sprintf("%s  %s, %s", signer.Signer, formatTime(signer.LastFetchedAt), usage))
	}
	if k.Usage.SignersIncomplete && len(k.Usage.UnreachableNodes) == 0 {
		writeRow(w, "", "the list may be incomplete: a node lost its usage data, for example in a crash")
	}
}

func orNever(s string) string {
	if s == "" {
		return "never"
	}
	return s
}
