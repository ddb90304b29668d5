package cli

import (
	"fmt"
	"log/slog"

	"github.com/alecthomas/kong"

	"authd/internal/agent"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// agentCmd implements "authd agent", which runs on the same host as a mail server.
type agentCmd struct {
	Config string `type:"path" default:"/etc/authd-dns-agent/agent.toml" help:"The agent's configuration file."`

	Run     agentRunCmd     `cmd:"" help:"Run the agent."`
	Connect agentConnectCmd `cmd:"" help:"Set up this machine's Postfix, so that the agent signs its mail."`
	Check   agentCheckCmd   `cmd:"" help:"Check that the agent runs, that the nodes give it keys, and that Postfix calls it."`
}

func (agentCmd) Help() string {
	return `The agent fetches the active DKIM keys from the nodes and supplies them to the local mail server. It
keeps an encrypted copy, so signing continues while the nodes are unreachable.

For Postfix, the agent signs mail as a milter. Other mail servers can read keys through the same
HashiCorp Vault-compatible API that the nodes provide.

See docs/how-to/mail-servers.md to configure each mail server, and deploy/agent.toml to configure the agent.

Examples:

    authd agent run --config /etc/authd-dns-agent/agent.toml
    authd agent connect --dry-run
    authd agent check --config /etc/authd-dns-agent/agent.toml
`
}

func (c *agentCmd) options(env *cmdenv.Env) agent.Options {
	logger := slog.New(slog.NewTextHandler(cmdenv.Unwrapped(env.Stderr), nil))
	return agent.Options{ConfigPath: c.Config, Logger: logger}
}

type agentRunCmd struct{}

func (agentRunCmd) Help() string { return "    authd agent run --config agent.toml\n" }

func (c *agentRunCmd) Run(env *cmdenv.Env, parent *agentCmd) error {
	logQueue := env.QueueStderr()
	if err := node.HardenProcess(); err != nil {
		return err
	}
	options := parent.options(env)
	options.LogQueue = logQueue
	return agent.Run(env.Ctx, options)
}

type agentCheckCmd struct{}

func (agentCheckCmd) Help() string {
	return `The command changes nothing. It waits five seconds for an agent that is starting, and then fails.

If the agent is a milter and this machine has Postfix, the command also fails if "authd agent connect"
without flags would change something.

It ends with warnings instead of OK, but still succeeds, if the agent could not sign some mail in the
last hour, or has older settings than its files. It also warns of each way on which mail can still
leave Postfix unsigned.

    authd agent check --config agent.toml
`
}

func (agentCheckCmd) Run(env *cmdenv.Env, parent *agentCmd, parsed *kong.Context) error {
	var issues []agent.Problem
	var warnings []string
	err := node.AsConfigOwner(parent.Config, func() (err error) {
		issues, warnings, err = agent.Check(env.Ctx, parent.options(env), env.Stdout)
		return err
	})
	if err != nil {
		return err
	}
	for _, warning := range warnings {
		fmt.Fprintf(env.Stdout, "warning: %s\n", warning)
	}
	for _, issue := range issues {
		fmt.Fprintf(env.Stderr, "%s: %s\n", issue.Subject, formatError(parsed.Selected(), issue.Err))
		if hint := issue.Hint(); hint != "" {
			fmt.Fprintf(env.Stderr, "  %s\n", hint)
		}
	}
	if len(issues) > 0 {
		return fmt.Errorf("%s: fix the problems above", parent.Config)
	}
	if len(warnings) == 0 {
		_, err = fmt.Fprintf(env.Stdout, "%s: OK\n", parent.Config)
	}
	return err
}
