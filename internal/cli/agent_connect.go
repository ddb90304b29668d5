package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"authd/internal/agent"
	"authd/internal/cmdenv"
	"authd/internal/node"
	"authd/internal/postfix"
	"authd/internal/postfix/postconf"
)

// agentConnectCmd implements "authd agent connect".
type agentConnectCmd struct {
	Logins  bool     `help:"Also have the agent check and sign the mail of all clients that log in, except on port 25."`
	Close   bool     `help:"Also refuse outgoing mail on port 25 and from the command sendmail, where nothing signs."`
	Keep    []string `placeholder:"NETWORK|USER" help:"With --close, the networks that keep port 25, and the users besides root who keep sendmail."`
	Bounces string   `placeholder:"NAME" help:"Also store all mail to NAME and NAME+ID, in any domain, in /var/mail/bounces."`
	Milter  string   `placeholder:"ADDRESS" help:"Have this milter sign in place of the agent, such as rspamd at inet:127.0.0.1:11332."`
	DryRun  bool     `help:"Change nothing, and only print the shell script."`
	Yes     bool     `env:"AUTHD_YES" help:"Do not ask first."`
}

func (agentConnectCmd) Help() string {
	return `The command compares Postfix's settings with those that signing needs. It prints each change with its
reason, as a shell script. If you agree, it runs that script, and says how to undo it. If a step fails,
main.cf and master.cf stay as they were. A second run changes nothing.

Without flags, it adds port 10587 for your applications, and repairs each setting that would hide mail
from the agent. That stops no mail which leaves on other ways today. The flags can, so first read
docs/how-to/mail-servers.md. All settings are listed in docs/reference/postfix.md.

On an MX host that has no agent, use --bounces alone.

    authd agent connect
    authd agent connect --close --keep 192.0.2.40,backup --bounces mailer-b
    authd agent connect --logins --dry-run
`
}

func (c *agentConnectCmd) Run(env *cmdenv.Env, parent *agentCmd) error {
	if len(c.Keep) > 0 && !c.Close {
		return cmdenv.Usagef("--keep requires --close")
	}
	settings, err := postconf.Read(env.Ctx)
	if err != nil {
		return err
	}
	opts, err := c.planOptions(env, parent)
	if err != nil {
		return err
	}
	plan, err := postconf.NewPlan(env.Ctx, settings, opts)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if c.Milter != "" && postconf.IsDown(env.Ctx, settings, opts.Signer[0]) {
		return fmt.Errorf("nothing was changed: no program listens at %s. Start the milter first", c.Milter)
	}
	switch {
	case len(plan.Changes) == 0:
		fmt.Fprintln(env.Stderr, "Postfix needs no change.")
	case c.DryRun:
		printPlan(env, plan)
	default:
		if err := c.apply(env, settings, plan); err != nil {
			return err
		}
	}
	for _, warning := range plan.Warnings {
		fmt.Fprintf(env.Stderr, "warning: %s\n", warning)
	}
	return nil
}

// planOptions returns the options that the flags select, with the milter that should sign.
func (c *agentConnectCmd) planOptions(env *cmdenv.Env, parent *agentCmd) (opts postfix.Options, err error) {
	if c.Milter != "" {
		opts.Signer = []postfix.Milter{postfix.Milter(c.Milter)}
		opts.Command = "authd agent connect --milter " + postfix.Quote(c.Milter)
	} else {
		err = node.AsConfigOwner(parent.Config, func() (err error) {
			opts, err = agent.PostfixOptions(env.Ctx, parent.options(env))
			return err
		})
	}
	needsSigner := c.Bounces == "" || c.Logins || c.Close
	hasNoAgent := errors.Is(err, fs.ErrNotExist) && parent.Config == agent.DefaultConfigPath
	switch {
	case hasNoAgent && !needsSigner: // an MX host
	case hasNoAgent:
		return opts, fmt.Errorf("%w. Set up the agent as in docs/how-to/mail-servers.md, or name another "+
			"milter with --milter", err)
	case err != nil:
		return opts, err
	case len(opts.Signer) == 0 && needsSigner:
		return opts, fmt.Errorf("%s has no [milter] section. Add one, or name the milter that signs "+
			"with --milter", parent.Config)
	}
	opts.Logins = c.Logins
	opts.Close = c.Close
	opts.Keep = c.Keep
	opts.Bounces = c.Bounces
	return opts, nil
}

// printPlan prints the script to standard output, which has nothing else in a dry run, and then the
// effects of its changes.
func printPlan(env *cmdenv.Env, plan *postfix.Plan) {
	fmt.Fprint(cmdenv.Unwrapped(env.Stdout), plan.Script())
	if len(plan.Effects) > 0 {
		fmt.Fprintf(env.Stderr, "\nThis script has these effects on your mail:\n  %s\n", strings.Join(plan.Effects, "\n  "))
	}
}

// apply prints the plan, asks the operator, and makes the changes.
func (c *agentConnectCmd) apply(env *cmdenv.Env, settings postfix.Settings, plan *postfix.Plan) error {
	if err := postconf.CheckRunning(); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	printPlan(env, plan)
	if !c.Yes {
		if err := env.Confirm("The script above will change Postfix.", "yes"); err != nil {
			return err
		}
	}
	undo, err := postconf.Apply(settings, plan, env.Stderr)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(cmdenv.Unwrapped(env.Stdout), "Postfix has the new settings. To undo them, run:\n  %s\n", undo)
	return err
}
