package cli

import (
	"fmt"
	"io"

	"authd/api"
)

func printKeys(w io.Writer, keys []api.KeyDetails) {
	writeRow(w, "SELECTOR", "ALGORITHM", "BITS", "STAGE", "SINCE", "UNTIL")
	for _, k := range keys {
		stage := string(k.Stage)
		if k.Imported {
			stage += ", imported"
		}
		if k.Leaked {
			stage += ", leaked"
		}
		writeRow(w, k.Selector, k.Algorithm, k.Bits, stage, formatTime(&k.Since), formatTime(k.Until))
	}
}

// domainRotateCmd implements "authd domain rotate".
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
	return s.printTableOrJSON(r, func(w io.Writer) {
		switch {
		case r.Rotated:
			fmt.Fprintf(w, "%s rotated\n", r.Name)
		case r.NextRotationAt != nil:
			fmt.Fprintf(w, "%s will rotate at %s: %s\n", r.Name, formatTime(r.NextRotationAt), r.WaitReason)
		default:
			fmt.Fprintf(w, "%s will rotate later: %s\n", r.Name, r.WaitReason)
		}
		fmt.Fprintln(w)
		writeObjects(w, r.Keys, "selector", "algorithm", "bits", "stage", "since")
	})
}

// domainTransferCmd implements "authd domain transfer".
type domainTransferCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
	Tenant string `required:"" placeholder:"ID" help:"The new tenant."`
	Reason string `help:"Reason to record in the audit log."`
}

func (domainTransferCmd) Help() string {
	return `Replaces the domain's keys as in an emergency, and ends its extra records and setup links. The
customer's DNS needs no change.

    authd domain transfer send.customer.example --tenant zeta --reason "new reseller"
`
}

func (c *domainTransferCmd) Run(s *session) error {
	r, err := s.api.TransferDomain(s.Ctx, c.Domain, c.Tenant, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(r, func(w io.Writer) {
		fmt.Fprintf(w, "%s transferred to tenant %s\n", r.Name, r.Tenant)
		printExposure(w, &r.Exposure)
		if len(r.DeletedRecords) == 0 {
			return
		}
		fmt.Fprint(w, "\nThese records were deleted. Use \"authd record set\" to restore any that the owner needs:\n\n")
		writeRow(w, "NAME", "TTL", "TYPE", "VALUE")
		for _, set := range r.DeletedRecords {
			for _, value := range set.Values {
				writeRow(w, set.Name, set.TTL, set.Type, value)
			}
		}
	})
}
