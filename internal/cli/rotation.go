package cli

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"authd/api"
)

// bulkRotationCmd implements "authd rotation".
type bulkRotationCmd struct {
	clientFlags

	List   bulkRotationListCmd   `cmd:"" help:"List recent bulk rotations, newest first."`
	Show   bulkRotationShowCmd   `cmd:"" help:"Show the progress of a bulk rotation."`
	Pause  bulkRotationPauseCmd  `cmd:"" help:"Pause a bulk rotation."`
	Resume bulkRotationResumeCmd `cmd:"" help:"Resume a bulk rotation, or start its next stage."`
	Abort  bulkRotationAbortCmd  `cmd:"" help:"Cancel or roll back a bulk rotation."`
}

func (bulkRotationCmd) Help() string {
	return `Start a bulk rotation with "authd rotate". It runs in the cluster, and these commands monitor and
control it.

    authd rotate --tenant acme
    authd rotation list
    authd rotation abort k4vq2m5zr3w7ndax6ehtbc2yfi --rollback
`
}

// rotationPollInterval is how often --follow polls the status of a bulk rotation.
const rotationPollInterval = 500 * time.Millisecond

// followRotation shows the progress of a bulk rotation until it ends or pauses.
func (s *session) followRotation(id string) error {
	var bar *progressBar
	for {
		r, err := s.api.GetRotation(s.Ctx, id)
		if err != nil {
			return err
		}
		if bar == nil {
			bar = newProgressBar(s.Stderr, "switched", r.TotalDomains)
		}
		bar.total = r.TotalDomains
		bar.update(r.DoneDomains)
		if r.State != api.RotationRunning {
			bar.finish()
			return s.showRotation(&r)
		}
		select {
		case <-time.After(rotationPollInterval):
		case <-s.Ctx.Done():
			bar.finish()
			return fmt.Errorf("rotation %s continues in the background. To see its progress, run: authd rotation show %s", id, id)
		}
	}
}

type bulkRotationListCmd struct{}

func (bulkRotationListCmd) Help() string { return "    authd rotation list\n" }

func (c *bulkRotationListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListRotations(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "ID", "STATE", "KIND", "SCOPE", "DONE", "WAITING", "STARTED", "REASON")
		for i := range items {
			r := &items[i]
			writeRow(w, r.ID, r.State, rotationKind(r), r.DescribeScope(), fmt.Sprintf("%d of %d", r.DoneDomains, r.TotalDomains), r.WaitingDomains, formatTime(&r.StartedAt), r.Reason)
		}
	})
}

func rotationKind(r *api.BulkRotation) string {
	switch {
	case r.Direction == api.DirectionRollback:
		return "rollback"
	case r.IsDrill:
		return "drill"
	case r.CompromiseScope == "all_keys", r.CompromiseScope == "token":
		return "emergency, " + r.CompromiseScope
	case r.Emergency:
		return "emergency"
	}
	return "normal"
}

type bulkRotationShowCmd struct {
	ID      string      `arg:"" help:"Rotation ID."`
	Follow  bool        `short:"f" help:"Show progress until the rotation finishes or pauses."`
	Domains bool        `alone:"" help:"List the outcome for each domain."`
	Outcome api.Outcome `with:"domains" placeholder:"OUTCOME" help:"With --domains, list only this outcome: not_started, waiting, switched, skipped, rolled_back or rotated_again."`
}

func (bulkRotationShowCmd) Help() string {
	return `    authd rotation show k4vq2m5zr3w7ndax6ehtbc2yfi --follow
    authd rotation show k4vq2m5zr3w7ndax6ehtbc2yfi --domains --outcome waiting
`
}

func (c *bulkRotationShowCmd) Run(s *session) error {
	if c.Domains {
		items, err := collectAll(s.api.ListRotationDomains(s.Ctx, c.ID, c.Outcome))
		if err != nil {
			return err
		}
		return s.printTableOrJSON(items, func(w io.Writer) {
			writeRow(w, "DOMAIN", "TENANT", "OUTCOME", "WAIT ENDS", "REASON")
			for _, o := range items {
				writeRow(w, o.Domain, o.Tenant, o.Outcome, formatTime(o.WaitEndsAt), whyKeyNotSwitched(&o))
			}
		})
	}
	if c.Follow && !s.outputJSON {
		return s.followRotation(c.ID)
	}
	r, err := s.api.GetRotation(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	return s.showRotation(&r)
}

// maxUnrotatedDomainsShown limits how many waiting domains, and how many skipped ones, are listed
// for a completed rotation.
const maxUnrotatedDomainsShown = 10

// showRotation prints a bulk rotation. If it is done, the output lists the first domains that did
// not switch keys.
func (s *session) showRotation(r *api.BulkRotation) error {
	var unswitched []api.RotationOutcome
	for _, group := range []struct {
		outcome api.Outcome
		count   int
	}{{api.OutcomeWaiting, r.WaitingDomains}, {api.OutcomeSkipped, r.SkippedDomains}} {
		if s.outputJSON || r.State != api.RotationDone || r.Direction == api.DirectionRollback || group.count == 0 {
			continue
		}
		found := 0
		for o, err := range s.api.ListRotationDomains(s.Ctx, r.ID, group.outcome) {
			if err != nil {
				return err
			}
			unswitched = append(unswitched, o)
			found++
			if found == min(group.count, maxUnrotatedDomainsShown) {
				break
			}
		}
	}
	return s.printTableOrJSON(r, func(w io.Writer) {
		printRotation(w, r)
		for _, o := range unswitched {
			writeRow(w, "Not switched", strings.TrimSuffix(o.Domain+": "+whyKeyNotSwitched(&o), ": "))
		}
		if more := r.WaitingDomains + r.SkippedDomains - len(unswitched); len(unswitched) >= maxUnrotatedDomainsShown && more > 0 {
			writeRow(w, "Not switched", fmt.Sprintf("%d more: authd rotation show %s --domains", more, r.ID))
		}
	})
}

// whyKeyNotSwitched returns the reason why a domain has not switched to its next key.
func whyKeyNotSwitched(o *api.RotationOutcome) string {
	return strings.TrimSpace(o.SkipReason + o.WaitingFor + " " + strings.Join(o.BlockingRecordNames, " "))
}

func printRotation(w io.Writer, r *api.BulkRotation) {
	writeRow(w, "Rotation", r.ID)
	writeRow(w, "State", r.State)
	writeRow(w, "Kind", rotationKind(r)+", old keys: "+string(r.OldKeyAction))
	writeRow(w, "Scope", r.DescribeScope())
	writeRow(w, "Reason", r.Reason)
	writeRow(w, "Started", formatTime(&r.StartedAt))
	writeRow(w, "Ended", formatTime(r.EndedAt))
	writeRow(w, "Done", fmt.Sprintf("%d of %d", r.DoneDomains, r.TotalDomains))
	writeRow(w, "Switched", r.SwitchedDomains)
	writeRow(w, "Waiting", r.WaitingDomains)
	if r.DomainsNeedingRecord > 0 {
		writeRow(w, "  for customer records", fmt.Sprintf("%d: authd rotation show %s --domains --outcome waiting", r.DomainsNeedingRecord, r.ID))
	}
	if r.CompromisedTXTRecords > 0 {
		writeRow(w, "Compromised TXT records", fmt.Sprintf("%d: authd rotation show %s --domains --outcome switched", r.CompromisedTXTRecords, r.ID))
	}
	if r.CompromisedTokenID != "" {
		writeRow(w, "Grants revoked or being replaced", r.GrantsRevoked)
	}
	if r.GrantsRemaining > 0 {
		writeRow(w, "Grants NOT revoked", fmt.Sprintf("%d: authd domain show DOMAIN", r.GrantsRemaining))
	}
	writeRow(w, "Skipped", r.SkippedDomains)
	writeRow(w, "Abandoned", r.AbandonedDomains)
	if r.Direction == api.DirectionRollback {
		writeRow(w, "Rolled back", fmt.Sprintf("%d (%d failed)", r.RolledBackDomains, r.RollbackFailedDomains))
	}
	writeRow(w, "New standby keys", fmt.Sprintf("%d of %d", r.StandbyRefill.RefilledDomains, r.StandbyRefill.SwitchedDomains))
	if len(r.Canary.StagePercentages) > 1 {
		text := fmt.Sprintf("%d of %d (%d%%)", r.Canary.CurrentStage, len(r.Canary.StagePercentages), r.Canary.StagePercentages[r.Canary.CurrentStage-1])
		switch {
		case r.Canary.ResumesAt != nil:
			text += ", paused until " + formatTime(r.Canary.ResumesAt)
		case r.Canary.PausedSince != nil:
			text += ", paused until you run: authd rotation resume " + r.ID
		}
		writeRow(w, "Stage", text)
	}
	if r.MailAtRisk != "" {
		end := "not known yet. For each key, see: authd list --compromised"
		if r.ExposureEndsAt != nil {
			end = formatTime(r.ExposureEndsAt)
		}
		writeRow(w, "Exposure ends", end)
		writeRow(w, "Mail at risk", r.MailAtRisk)
		writeRow(w, "Signers on old key", formatSignersOnOldKey(r))
	}
	writeRow(w, "ETA", formatTime(r.EstimatedCompletionAt))
}

// formatSignersOnOldKey lists the signers that are known to still use an old key.
func formatSignersOnOldKey(r *api.BulkRotation) string {
	if r.SignersCheckedAt == nil {
		return "not checked yet"
	}
	text := "none"
	if len(r.SignersOnOldKey) > 0 {
		text = formatSignerNames(r.SignersOnOldKey)
	}
	if len(r.UnreachableNodes) > 0 {
		text += "; may be incomplete, because data is missing from " + strings.Join(r.UnreachableNodes, ", ")
	}
	return text
}

// formatSignerNames returns a comma-separated list of signers, truncated if it is long.
func formatSignerNames(list []api.Signer) string {
	const maxNames = 20
	var names []string
	for _, s := range list[:min(len(list), maxNames)] {
		names = append(names, s.String())
	}
	if len(list) > maxNames {
		names = append(names, fmt.Sprintf("and %d more", len(list)-maxNames))
	}
	return strings.Join(names, ", ")
}

// rotationActionArgs holds the arguments shared by "authd rotation pause", "resume" and "abort".
type rotationActionArgs struct {
	ID     string `arg:"" help:"Rotation ID."`
	Reason string `help:"Reason to record in the audit log."`
}

func (a *rotationActionArgs) runAction(s *session, action func(context.Context, string, ...api.RequestOption) (api.BulkRotation, error)) error {
	r, err := action(s.Ctx, a.ID, api.WithReason(a.Reason))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(r, func(w io.Writer) { printRotation(w, &r) })
}

type (
	bulkRotationPauseCmd  struct{ rotationActionArgs }
	bulkRotationResumeCmd struct{ rotationActionArgs }
	bulkRotationAbortCmd  struct {
		rotationActionArgs
		Rollback bool `help:"Roll back the rotation, so that each domain's previous key signs again."`
	}
)

func (bulkRotationAbortCmd) Help() string {
	return `No more domains start to rotate. Domains that are already waiting for their next key still switch to
it.

With --rollback, each domain's previous key signs again. This also works after the rotation has
finished, within the pool's rollback window (24 hours by default). Keys that were revoked, or
compromised with the entire key store, never sign again.

    authd rotation abort k4vq2m5zr3w7ndax6ehtbc2yfi --reason "signers of acme do not follow"
    authd rotation abort k4vq2m5zr3w7ndax6ehtbc2yfi --rollback --reason "signers of acme do not follow"
`
}

func (c *bulkRotationAbortCmd) Run(s *session) error {
	if c.Rollback {
		return c.runAction(s, s.api.RollBackRotation)
	}
	return c.runAction(s, s.api.AbortRotation)
}

func (bulkRotationPauseCmd) Help() string {
	return `No more domains start to rotate. Domains that are already waiting for their next key still switch to
it.

    authd rotation pause k4vq2m5zr3w7ndax6ehtbc2yfi
`
}

func (bulkRotationResumeCmd) Help() string {
	return `Resumes a paused rotation or starts its next stage, even if domains from the previous stage are
still waiting.

    authd rotation resume k4vq2m5zr3w7ndax6ehtbc2yfi
`
}

func (c *bulkRotationPauseCmd) Run(s *session) error  { return c.runAction(s, s.api.PauseRotation) }
func (c *bulkRotationResumeCmd) Run(s *session) error { return c.runAction(s, s.api.ResumeRotation) }
