package cli

import (
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/term"

	"authd/api"
	"authd/internal/cmdenv"
)

// rotateKeysCmd implements "authd key rotate".
type rotateKeysCmd struct {
	Domains []string `arg:"" optional:"" name:"domain" help:"Domain names or IDs, at most 5000."`
	Tenant  string   `xor:"scope" placeholder:"ID" help:"Rotate all domains of this tenant."`
	Pool    string   `xor:"scope" placeholder:"ID" help:"Rotate all domains in this pool."`
	All     bool     `xor:"scope" help:"Rotate all domains. Requires the admin scope."`

	Rollback         bool   `alone:"" help:"Roll back the last rotation of one domain, so that the previous key signs again."`
	ExpectedSelector string `with:"rollback," placeholder:"SELECTOR" help:"For a single domain, proceed only if this selector is still active. Otherwise, nothing changes."`
	Reason           string `with:"rollback," help:"Reason to record in the audit log for each domain. Required with --emergency."`

	Emergency       bool             `help:"Replace a compromised key. The next key signs as soon as it is ready."`
	CompromiseScope string           `with:"emergency,drill" placeholder:"active_key|all_keys" help:"With --emergency, the extent of the compromise: active_key, or all_keys, in which case new keys are generated first (default: active_key)."`
	OldKeyAction    api.OldKeyAction `with:"emergency,drill" placeholder:"retire|revoke|revoke_when_switched" help:"With --emergency, when to revoke the old key (default: revoke_when_switched)."`
	Drill           bool             `help:"Rehearse an emergency rotation without revoking any key."`

	CanaryPercentages  []int         `placeholder:"PERCENT,…" help:"Rotate in stages, given as cumulative percentages of the domains up to 100, such as 1,10,100."`
	PauseBetweenStages time.Duration `with:"canary-percentages" help:"Time to wait between stages (default: until you run \"authd rotation resume\")."`
	Follow             *bool         `negatable:"" help:"Show progress until the rotation finishes or pauses (default: enabled on a terminal)."`
}

func (rotateKeysCmd) Help() string {
	return `Activates the next key. The old key remains in DNS until the mail that it signed has been delivered.
Customers do not need to act.

    authd key rotate send.customer.example
    authd key rotate send.customer.example --rollback --reason "the new signers are not ready"
    authd key rotate --tenant acme
    authd key rotate --pool default --canary-percentages 1,10,100 --pause-between-stages 1h --reason "quarterly"

You can use --rollback for 24 hours after a rotation, unless the pool sets a different rollback window.
A revoked key never signs again.

A bulk rotation continues after you press Ctrl-C. With --canary-percentages, it pauses after each stage, for the
duration of --pause-between-stages or until you run "authd rotation resume ID". Suspended tenants are skipped,
except in an emergency. To roll back a bulk rotation, run "authd rotation abort ID --rollback".

If a key is compromised, use --emergency. The next key signs as soon as all receivers can see it.
The output shows when that will be, which mail is at risk, and how long caches may hold the old key.
Use --old-key-action to choose when the old key is revoked:

    revoke_when_switched
        When all signers have the new key, or at the latest after the pool's
        emergency_revoke_timeout (usually ten minutes). This is the default.
    revoke
        When the new key starts to sign.
    retire
        As in a normal rotation. An attacker can use the key until then.

With the first two options, some mail in transit fails DKIM verification.

    authd key rotate send.customer.example --emergency --old-key-action revoke --reason "private key was in a public bucket"
    authd key rotate --tenant acme --emergency --reason "signer's disk was stolen"
    authd key rotate --all --emergency --compromise-scope all_keys --old-key-action revoke --reason "a backup was public"
`
}

func (c *rotateKeysCmd) Run(s *session) error {
	hasScope := c.Tenant != "" || c.Pool != "" || c.All
	if hasScope == (len(c.Domains) > 0) {
		return cmdenv.Usagef("specify either domains or one of --tenant, --pool and --all")
	}
	isSingle := len(c.Domains) == 1 && !c.Drill && len(c.CanaryPercentages) == 0
	switch {
	case c.Rollback && !isSingle:
		return cmdenv.Usagef("--rollback requires a single domain. To roll back a bulk rotation, find its ID with \"authd rotation list\" and run: authd rotation abort ID --rollback")
	case c.ExpectedSelector != "" && !isSingle:
		return cmdenv.Usagef("--expected-selector requires a single domain")
	case c.Follow != nil && isSingle:
		return cmdenv.Usagef("--follow applies only to bulk rotations: a single domain is rotated immediately")
	case c.Rollback:
		return c.rollBackDomain(s)
	case isSingle:
		return c.rotateDomain(s)
	}
	return c.startBulkRotation(s)
}

// rollBackDomain reactivates the previous key of a single domain.
func (c *rotateKeysCmd) rollBackDomain(s *session) error {
	d, err := s.api.RollBackKey(s.Ctx, c.Domains[0], api.RollBackKeyRequest{ExpectedSelector: c.ExpectedSelector, Reason: c.Reason})
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) { printKeys(w, d.Keys) })
}

// rotateDomain rotates the keys of a single domain immediately.
func (c *rotateKeysCmd) rotateDomain(s *session) error {
	rotated, err := s.api.RotateKey(s.Ctx, c.Domains[0], api.RotateRequest{ExpectedSelector: c.ExpectedSelector, Reason: c.Reason, Emergency: c.Emergency, OldKeyAction: c.OldKeyAction, CompromiseScope: c.CompromiseScope})
	if err != nil {
		return explainStandbyNotReady(err)
	}
	if s.outputJSON {
		return printJSON(s.Stdout, rotated)
	}
	if rotated.Emergency != nil {
		fmt.Fprintf(s.Stdout, "%s of tenant %s:\n", rotated.Domain.Domain, rotated.Tenant)
		printEmergencyRotationResult(s.Stdout, rotated.Emergency)
		fmt.Fprintln(s.Stdout)
		if err := s.printTableOrJSON(rotated, func(w io.Writer) { printKeys(w, rotated.Keys) }); err != nil {
			return err
		}
		return s.printGrantsSurvivingRotation(rotated.ID)
	}
	d, err := s.api.GetDomain(s.Ctx, rotated.ID)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) {
		printKeys(w, d.Keys)
		printIfKeyAwaitsRecord(w, &d)
	})
}

// explainStandbyNotReady replaces the API error for a standby key that is not ready with one that
// tells the user when to retry. It returns other errors unchanged.
func explainStandbyNotReady(err error) error {
	p, ok := errors.AsType[*api.Problem](err)
	if !ok || p.Code != api.CodeTooEarly || p.RetryAt == nil {
		return err
	}
	return fmt.Errorf("resolvers may not see the next key yet. Try again after %s", formatTime(p.RetryAt))
}

// startBulkRotation asks the cluster to rotate the keys of many domains, and optionally follows its
// progress.
func (c *rotateKeysCmd) startBulkRotation(s *session) error {
	body := api.StartRotationRequest{
		Scope:     api.RotationScope{Tenant: c.Tenant, Pool: c.Pool, Domains: c.Domains, All: c.All},
		Emergency: c.Emergency, OldKeyAction: c.OldKeyAction, CompromiseScope: c.CompromiseScope, IsDrill: c.Drill, CanaryPercentages: c.CanaryPercentages, Reason: c.Reason,
	}
	if c.PauseBetweenStages != 0 {
		body.PauseBetweenStages = c.PauseBetweenStages.String()
	}
	r, err := s.api.StartRotation(s.Ctx, body)
	if err != nil {
		return err
	}
	message := fmt.Sprintf("rotation %s of %s started", r.ID, pluralize(r.TotalDomains, "domain"))
	if r.EstimatedCompletionAt != nil {
		// A small rotation has no ETA if it is already done, or paused after its first stage.
		message += "; estimated completion: " + formatTime(r.EstimatedCompletionAt)
	}
	if s.outputJSON || !c.shouldFollowProgress(s) {
		return s.printLineOrJSON(r, "%s\nTo see its progress, run: authd rotation show %s", message, r.ID)
	}
	fmt.Fprintln(s.Stderr, message)
	return s.followRotation(r.ID)
}

func (c *rotateKeysCmd) shouldFollowProgress(s *session) bool {
	if c.Follow != nil {
		return *c.Follow
	}
	f, ok := cmdenv.UnderlyingFile(s.Stderr)
	return ok && term.IsTerminal(int(f.Fd()))
}
