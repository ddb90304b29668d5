package cli

import (
	"fmt"
	"io"
	"strings"

	"authd/api"
)

type keyShowCmd struct {
	Domain   string `arg:"" help:"Domain or its ID."`
	Selector string `arg:"" help:"Selector of the key."`
}

func (keyShowCmd) Help() string {
	return `Asks every node how many DNS queries it saw for this key, and which mail servers fetched it. Mail servers are
named by token and address. If a node does not answer, it is named too. The key is revoked only when all nodes
have answered.

    authd key show send.customer.example 2611-ab3de7
`
}

func (c *keyShowCmd) Run(s *session) error {
	k, err := s.api.Key(s.Ctx, c.Domain, c.Selector)
	if err != nil {
		return err
	}
	return s.show(k, func(w io.Writer) { printKey(w, &k) })
}

func printKey(w io.Writer, k *api.KeyDetail) {
	safe := "no"
	if k.SafeToRevoke {
		safe = "yes"
	}
	row(w, "selector:", k.Selector)
	row(w, "domain:", k.Domain)
	row(w, "algorithm:", k.Algorithm)
	row(w, "stage:", k.Stage)
	row(w, "next:", strings.TrimSpace(k.NextStep+" "+when(k.DueAt)))
	if received := k.DMARCSummary(); received != "" {
		row(w, "receivers:", received)
	}
	for _, one := range k.WaitingFor {
		row(w, "waiting for:", waitName(&one)+": "+one.Reason)
	}
	row(w, "safe to revoke:", safe+": "+k.Reason)
	if len(k.Usage.UnreachableNodes) > 0 {
		row(w, "not heard:", strings.Join(k.Usage.UnreachableNodes, ", "))
	}
	row(w, "counted since:", when(k.Usage.CountedSince))
	row(w, "last asked:", orNever(when(k.Usage.LastQueriedAt)))
	for _, d := range k.Usage.QueriesByDay {
		row(w, "", fmt.Sprintf("%s  %d queries", d.Day, d.Queries))
	}
	row(w, "last handed out:", orNever(when(k.Usage.LastFetchedAt)))
	for _, signer := range k.Usage.Signers {
		later := "no later key that is known"
		switch {
		case signer.Name != "" && signer.MayUseKey():
			later = "signs with it"
		case signer.Name != "":
			later = "does not sign with it any more"
		case signer.NewerKeyFetchedAt != nil:
			later = "a later key " + when(signer.NewerKeyFetchedAt)
		}
		row(w, "", fmt.Sprintf("%s  %s, %s", signer.Signer, when(signer.FetchedAt), later))
	}
	if k.Usage.SignersIncomplete && len(k.Usage.UnreachableNodes) == 0 {
		row(w, "", "others may have fetched it too: a node lost count, as after a crash")
	}
}

func orNever(s string) string {
	if s == "" {
		return "never"
	}
	return s
}
