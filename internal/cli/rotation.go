package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
)

// rotationCmd implements "authd rotation".
type rotationCmd struct {
	clientFlags

	Start          rotationStartCmd  `cmd:"" help:"Rotate the keys of many domains."`
	StartEmergency emergencyStartCmd `cmd:"" help:"Replace and revoke stolen keys."`
	List           rotationListCmd   `cmd:"" help:"List recent rotations, newest first."`
	Show           rotationShowCmd   `cmd:"" help:"Show the progress of a rotation."`
	Cancel         rotationCancelCmd `cmd:"" help:"Cancel a planned rotation."`
}

func (rotationCmd) Help() string {
	return `Keys rotate automatically. These commands replace them sooner.

    authd rotation start --tenant acme
    authd rotation start-emergency send.customer.example --reason "the key was in a public bucket"
    authd rotation list
`
}

// selectionArgs is an [api.Selection] on the command line.
type selectionArgs struct {
	Domains []string `arg:"" optional:"" name:"domain" help:"Domain names or IDs, at most 5000."`
	Tenant  string   `xor:"selection" placeholder:"ID" help:"Select the domains of this tenant."`
	Pool    string   `xor:"selection" placeholder:"ID" help:"Select the domains in this pool."`
	All     bool     `xor:"selection" help:"Select all domains."`
}

func (a selectionArgs) selection() (api.Selection, error) {
	hasFlag := a.Tenant != "" || a.Pool != "" || a.All
	hasDomains := len(a.Domains) > 0
	if hasFlag == hasDomains {
		return api.Selection{}, cmdenv.Usagef("specify either domains or one of --tenant, --pool and --all")
	}
	return api.Selection(a), nil
}

// followFlag is shared by the commands that print a rotation.
type followFlag struct {
	Follow bool `short:"f" help:"Show a progress bar until all domains have switched."`
}

type rotationStartCmd struct {
	selectionArgs
	followFlag
	Reason string `help:"Reason to record in the audit log."`
}

func (rotationStartCmd) Help() string {
	return `Each domain switches as soon as its next key can sign. The old keys stay in DNS for mail in transit,
and customers need not act. To try a rotation first, select a few domains.

    authd rotation start --tenant acme --follow
    authd rotation start --all --reason "a colleague has left"
`
}

func (c *rotationStartCmd) Run(s *session) error {
	selection, err := c.selection()
	if err != nil {
		return err
	}
	r, err := s.api.StartRotation(s.Ctx, api.StartRotationRequest{Selection: selection, Reason: c.Reason})
	if err != nil {
		return err
	}
	return c.show(s, r)
}

type emergencyStartCmd struct {
	selectionArgs
	followFlag
	AllKeys     bool   `xor:"keys" help:"The next keys were stolen too, as from a node."`
	Selector    string `xor:"keys" help:"Only this key of one domain was stolen."`
	AllHolders  bool   `help:"With --selector, also cover every other domain that has this imported key."`
	StopSigning bool   `help:"Retire the stolen keys even if no other key can sign yet. Mail then waits."`
	Reason      string `required:"" help:"Reason to record in the audit log."`
}

func (emergencyStartCmd) Help() string {
	return `By default, all keys that have signed count as stolen. A next key that receivers can see signs at
once; otherwise the switch takes up to 75 minutes. The stolen keys are revoked ten minutes after
they last signed, so mail that is still in transit then fails DKIM. The command does not ask first,
and cannot be canceled. Without --selector, a second run also counts the keys that the first one
switched to as stolen.

The output says until when forged mail can verify, and names the keys that authd cannot revoke. A
domain counts as switched when a good key signs. Until then, the output says why the stolen key still
signs, and how to stop it. Domains whose mail has stopped are listed.

An emergency covers only the domains that you select. If others share an imported key with them, the
output names them, and prints the command with --all-holders that covers them all. If a mail server
was robbed, use "authd token revoke-compromised" instead, because its token can read every pool's keys.

    authd rotation start-emergency send.customer.example --reason "the key was in a public bucket"
    authd rotation start-emergency --tenant acme --reason "its keys were in a public bucket"
    authd rotation start-emergency customer.example --selector s1 --all-holders --reason "a shared key"
    authd rotation start-emergency --all --all-keys --reason "an intruder was on a node"
`
}

func (c *emergencyStartCmd) Run(s *session) error {
	selection, err := c.selection()
	if err != nil {
		return err
	}
	r, err := s.api.StartEmergency(s.Ctx, api.StartEmergencyRequest{
		Selection:   selection,
		AllKeys:     c.AllKeys,
		Selector:    c.Selector,
		AllHolders:  c.AllHolders,
		StopSigning: c.StopSigning,
		Reason:      c.Reason,
	})
	if err != nil {
		return err
	}
	return c.show(s, r)
}

type rotationListCmd struct{}

func (rotationListCmd) Help() string { return "    authd rotation list\n" }

func (c *rotationListCmd) Run(s *session) error {
	items, err := s.api.ListRotations(s.Ctx)
	if err != nil {
		return err
	}
	defer s.warnIfLeaderless()
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "ID", "STATE", "EMERGENCY", "SELECTION", "SWITCHED", "STARTED", "REASON")
		for _, r := range items {
			switched := fmt.Sprintf("%d of %d", r.DoneDomains, r.TotalDomains)
			writeRow(w, r.ID, rotationState(&r), yesNo(r.Emergency), r.DescribeSelection(), switched,
				formatTime(&r.StartedAt), r.Reason)
		}
	})
}

type rotationShowCmd struct {
	ID string `arg:"" help:"Rotation ID."`
	followFlag
}

func (rotationShowCmd) Help() string {
	return `An emergency is running until its domains have switched, and then revoking until the stolen keys
have left DNS and caches.

    authd rotation show k4vq2m5zr3w7ndax6ehtbc2yfi --follow
`
}

func (c *rotationShowCmd) Run(s *session) error {
	r, err := s.api.GetRotation(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	defer s.warnIfLeaderless()
	return c.show(s, r)
}

type rotationCancelCmd struct {
	ID     string `arg:"" help:"Rotation ID."`
	Reason string `help:"Reason to record in the audit log."`
}

func (rotationCancelCmd) Help() string {
	return `Domains that have switched keep their new keys, and the others return to their schedule. But a
postponed domain still switches once its customer adds the missing record.

    authd rotation cancel k4vq2m5zr3w7ndax6ehtbc2yfi
`
}

func (c *rotationCancelCmd) Run(s *session) error {
	r, err := s.api.CancelRotation(s.Ctx, c.ID, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printLineOrJSON(r, "rotation %s canceled", c.ID)
}

// show prints r. With --follow, it first waits for r to finish.
func (f followFlag) show(s *session, r api.Rotation) error {
	if f.Follow {
		if err := s.followRotation(&r); err != nil {
			return hintError{err, "This does not stop the rotation. To see it, run: authd rotation show " + r.ID}
		}
	}
	return s.printTableOrJSON(r, func(w io.Writer) { printRotation(w, &r) })
}

// rotationPollInterval is how often --follow reads the progress of a rotation.
const rotationPollInterval = time.Second

// followRotation updates r and a progress bar until r has finished.
func (s *session) followRotation(r *api.Rotation) error {
	bar := newProgressBar(s.Stderr, "switched", r.TotalDomains)
	defer bar.finish()
	for {
		bar.total = r.TotalDomains
		bar.update(r.DoneDomains)
		if r.FinishedAt != nil {
			return nil
		}
		if err := s.Sleep(rotationPollInterval); err != nil {
			return err
		}
		// The list is cheaper to poll than the rotation itself. It omits where an emergency's stolen keys
		// still verify, for which the node examines every domain.
		list, err := s.api.ListRotations(s.Ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(list, func(other api.Rotation) bool { return other.ID == r.ID })
		if i >= 0 && list[i].FinishedAt == nil {
			*r = list[i]
			continue
		}
		current, err := s.api.GetRotation(s.Ctx, r.ID)
		if err != nil {
			return err
		}
		*r = current
	}
}

func rotationState(r *api.Rotation) string {
	switch {
	case r.Canceled:
		return "canceled"
	case r.Revoking:
		return "revoking"
	case r.FinishedAt != nil:
		return "finished"
	}
	return "running"
}

func printRotation(w io.Writer, r *api.Rotation) {
	writeRow(w, "Rotation", r.ID)
	writeRow(w, "State", rotationState(r))
	writeRow(w, "Selection", r.DescribeSelection())
	writeRow(w, "Reason", r.Reason)
	writeRow(w, "Started", formatTime(&r.StartedAt))
	switched := fmt.Sprintf("%d of %s", r.DoneDomains, english.Count(r.TotalDomains, "domain"))
	if r.Selector != "" && r.DoneDomains > 0 {
		switched += ", or had no need to: a good key signs"
	}
	writeRow(w, "Switched", switched)
	if r.PostponedDomains > 0 && r.Emergency {
		writeRow(w, "Without a key", fmt.Sprintf("%d, which lacked a DNS record or were deleted", r.PostponedDomains))
	} else if r.PostponedDomains > 0 {
		writeRow(w, "Postponed", fmt.Sprintf("%d, which lacked a DNS record for the next key", r.PostponedDomains))
	}
	if r.SelectorsFreeAt != nil {
		writeRow(w, "Waiting", "for a free selector, until about "+formatTime(r.SelectorsFreeAt))
	}
	if r.SkippedDomains > 0 {
		writeRow(w, "Skipped", fmt.Sprintf("%d more, which had no key to replace", r.SkippedDomains))
	}
	if len(r.Postponed) > 0 && r.Emergency {
		fmt.Fprint(w, "\nThese lack a record, or are deleted:\n")
	} else if len(r.Postponed) > 0 {
		fmt.Fprint(w, "\nThese switch once their customers add the record:\n")
	}
	for _, d := range r.Postponed {
		fmt.Fprintf(w, "- %s\n", d.Name)
	}
	if len(r.Postponed) > 0 && !r.Emergency {
		fmt.Fprint(w, "To list all late domains, with the reasons, run: authd domain list --rotation-due\n")
	}
	if r.FinishedAt == nil {
		fmt.Fprintf(w, "\nTo watch the progress, run: authd rotation show %s --follow\n", r.ID)
		fmt.Fprintf(w, "To list the domains that wait, run: authd domain list --rotation %s\n", r.ID)
	}
	if r.Exposure != nil {
		printExposure(w, r.Exposure)
	}
}

func printExposure(w io.Writer, e *api.Exposure) {
	for _, paragraph := range e.StillSigning {
		fmt.Fprintf(w, "\n%s\n", paragraph)
	}
	fmt.Fprintf(w, "\n%s\n", e.Message)
	if len(e.Remaining) > 0 {
		fmt.Fprint(w, "\nThese keys are not revoked:\n")
	}
	for _, r := range e.Remaining {
		fmt.Fprintf(w, "- %s: %s\n", r.Record, r.Remedy)
	}
	if e.Omitted > 0 {
		fmt.Fprintf(w, "- and %d more\n", e.Omitted)
	}
	if len(e.Stopped) > 0 {
		fmt.Fprint(w, "\nMail has stopped for these domains, or is about to, because no key can sign:\n")
	}
	for _, d := range e.Stopped {
		fmt.Fprintf(w, "- %s, until %s\n", d.Domain, cmp.Or(formatTime(d.ResumesAt), "the customer adds a DNS record"))
	}
	if e.OmittedStopped > 0 {
		fmt.Fprintf(w, "- and %d more\n", e.OmittedStopped)
	}
}
