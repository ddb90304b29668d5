package cli

import (
	"fmt"
	"io"
	"slices"

	"authd/api"
)

type domainRotateCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
	Reason string `help:"Reason to record in the audit log."`
}

func (domainRotateCmd) Help() string {
	return `Switches to the next key. The old one stays in DNS for mail in transit, and the customer need not
act. If the next key cannot sign yet, the output says why and until when, and the switch follows by
itself. If a key was stolen, use "authd rotation start-emergency".

    authd domain rotate send.customer.example
`
}

func (c *domainRotateCmd) Run(s *session) error {
	r, err := s.api.RotateKey(s.Ctx, c.Domain, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	status := new(api.Status)
	if !r.Rotated {
		status = s.backgroundStatus()
	}
	defer s.warnOf(status.Issues, status.DelaysKeys)
	return s.printTableOrJSON(r, func(w io.Writer) {
		// The planned time assumes that all name servers work.
		switch at := formatTime(r.NextRotationAt); {
		case r.Rotated:
			fmt.Fprintf(w, "%s rotated\n", r.Name)
		case at == "" || slices.ContainsFunc(status.Issues, status.DelaysKeys):
			fmt.Fprintf(w, "%s will rotate later: %s\n", r.Name, r.WaitReason)
		case len(status.Nodes) == 0:
			fmt.Fprintf(w, "%s will rotate no earlier than %s: %s\n", r.Name, at, r.WaitReason)
		default:
			fmt.Fprintf(w, "%s will rotate at %s: %s\n", r.Name, at, r.WaitReason)
		}
		fmt.Fprintln(w)
		writeRow(w, "SELECTOR", "ALGORITHM", "BITS", "STAGE", "SINCE")
		for _, k := range r.Keys {
			writeRow(w, k.Selector, k.Algorithm, k.Bits, k.Stage.Text(), formatTime(&k.Since))
		}
	})
}
