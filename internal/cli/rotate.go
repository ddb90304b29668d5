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

// rotateKeysCmd implements "authd rotate".
type rotateKeysCmd struct {
	clientFlags

	Domains []string `arg:"" optional:"" name:"domain" help:"Domains or their IDs, at most 5000."`
	Tenant  string   `xor:"scope" placeholder:"ID" help:"All domains of a tenant."`
	Pool    string   `xor:"scope" placeholder:"ID" help:"All domains in a pool."`
	All     bool     `xor:"scope" help:"Every domain (admin)."`

	Back   bool   `alone:"" help:"Undo the last rotation of one domain: the previous key signs again."`
	From   string `with:"back," placeholder:"SELECTOR" help:"With one domain: the selector that you saw signing. If another one signs already, nothing happens."`
	Reason string `with:"back," help:"Why, for the audit of each domain. An emergency needs it."`

	Emergency   bool             `help:"A key was stolen. The next key signs as soon as it is ready."`
	Compromised string           `with:"emergency,drill" placeholder:"key|store" help:"With --emergency, what was stolen. key: the active keys (the default). store: all keys, so new ones are made first."`
	Old         api.OldKeyAction `with:"emergency,drill" placeholder:"retire|revoke|revoke_when_switched" help:"With --emergency, what happens to the old key (default: revoke_when_switched)."`
	Drill       bool             `help:"Practise an emergency. No key is revoked."`

	Canary []int         `placeholder:"PERCENT,…" help:"Stages in percent of the domains, up to 100, such as 1,10,100."`
	Pause  time.Duration `with:"canary" help:"Time between two stages (default: until authd rotation resume)."`
	Follow *bool         `negatable:"" help:"Show progress until the rotation ends or stops (the default on a terminal)."`
}

func (rotateKeysCmd) Help() string {
	return `The next key signs from now on. The old key stays in DNS until all mail that it signed has arrived. Customers do nothing.

    authd rotate send.customer.example
    authd rotate send.customer.example --back --reason "the new signers are not ready"
    authd rotate --tenant acme
    authd rotate --pool default --canary 1,10,100 --pause 1h --reason "quarterly"

--back works for 24 hours after the rotation, unless the pool says otherwise. A revoked key never signs again.

A rotation of many domains continues even after you press Ctrl-C. With --canary, the rotation stops after each stage, until "authd rotation
resume ID", or for as long as --pause says. Suspended tenants are left alone, except in an emergency.
"authd rotation end ID --back" undoes it.

If a key was stolen, use --emergency. The next key signs as soon as all receivers can see it. The reply says
when that is, which mail is at risk, and until when caches have the old key. Choose with --old what happens to
the old key:

    revoke_when_switched
        The default: it is revoked when all mail servers have the new key,
        and after the pool's emergency_wait (usually ten minutes) at the latest.
    revoke
        It is revoked when the new key begins to sign.
    retire
        It is revoked as in a normal rotation. Until then, the thief can use it.

With the first two, some mail that is still on its way loses its valid signature.

    authd rotate send.customer.example --emergency --old revoke --reason "private key was in a public bucket"
    authd rotate --tenant acme --emergency --reason "signer's disk was stolen"
    authd rotate --all --emergency --compromised store --old revoke --reason "a backup was public"
`
}

func (c *rotateKeysCmd) Run(s *session) error {
	hasScope := c.Tenant != "" || c.Pool != "" || c.All
	if hasScope == (len(c.Domains) > 0) {
		return cmdenv.Usagef("say whose keys: name domains, or give --tenant, --pool or --all")
	}
	isSingle := len(c.Domains) == 1 && !c.Drill && len(c.Canary) == 0
	switch {
	case c.Back && !isSingle:
		return cmdenv.Usagef("--back is for one domain. authd rotation list shows rotations of many; authd rotation end ID --back undoes one")
	case c.From != "" && !isSingle:
		return cmdenv.Usagef("--from is for one domain")
	case c.Follow != nil && isSingle:
		return cmdenv.Usagef("--follow is for rotations of several domains: one domain is done at once")
	case c.Back:
		return c.rollBackDomain(s)
	case isSingle:
		return c.rotateDomain(s)
	}
	return c.startBulkRotation(s)
}

// rollBackDomain reactivates the previous key of a single domain.
func (c *rotateKeysCmd) rollBackDomain(s *session) error {
	d, err := s.api.RollBackKey(s.Ctx, c.Domains[0], api.RollbackRequest{From: c.From, Reason: c.Reason})
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) { printKeys(w, d.Keys) })
}

// rotateDomain rotates the keys of a single domain immediately.
func (c *rotateKeysCmd) rotateDomain(s *session) error {
	rotated, err := s.api.RotateKey(s.Ctx, c.Domains[0], api.RotateRequest{From: c.From, Reason: c.Reason, Emergency: c.Emergency, OldKeyAction: c.Old, Compromised: c.Compromised})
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
	d, err := s.api.Domain(s.Ctx, rotated.ID)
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
	if !ok || p.Code != api.CodeTooEarly || p.ReadyAt == nil {
		return err
	}
	return fmt.Errorf("some receivers may not find the next key in DNS yet. Try again after %s", formatTime(p.ReadyAt))
}

// startBulkRotation asks the cluster to rotate the keys of many domains, and optionally follows its
// progress.
func (c *rotateKeysCmd) startBulkRotation(s *session) error {
	body := api.NewBulkRotation{
		Scope:     api.RotationScope{Tenant: c.Tenant, Pool: c.Pool, Domains: c.Domains, All: c.All},
		Emergency: c.Emergency, OldKeyAction: c.Old, Compromised: c.Compromised, Drill: c.Drill, Canary: c.Canary, Reason: c.Reason,
	}
	if c.Pause != 0 {
		body.Pause = c.Pause.String()
	}
	r, err := s.api.StartRotation(s.Ctx, body)
	if err != nil {
		return err
	}
	message := fmt.Sprintf("rotation %s of %s begun", r.ID, pluralize(r.Total, "domain"))
	if r.ETA != nil {
		// A small rotation has no ETA if it is already done, or paused after its first stage.
		message += "; all should have switched by " + formatTime(r.ETA)
	}
	if s.outputJSON || !c.shouldFollowProgress(s) {
		return s.printLineOrJSON(r, "%s\nauthd rotation show %s", message, r.ID)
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
