package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"

	"authd/internal/agent"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// agentCmd implements "authd agent", which runs on the same host as a mail server.
type agentCmd struct {
	Action string `arg:"" optional:"" enum:"run,check" default:"run" help:"Action: run or check. check queries the nodes and shows what the agent would do, without making changes."`
	Config string `type:"path" default:"/etc/authd-dns-agent/agent.toml" placeholder:"FILE" help:"Path of the agent's configuration file (default: ${default})."`
	Once   bool   `help:"Write the files of all [[output]] sections once and exit, for use with cron."`
}

func (agentCmd) Help() string {
	return `The agent fetches the active DKIM keys from the nodes and supplies them to the local mail server. It
keeps an encrypted copy, so signing continues while the nodes are unreachable.

For Postfix and Sendmail, the agent signs mail as a milter. Other mail servers can read keys through
the same HashiCorp Vault-compatible API that the nodes provide. For programs such as OpenDKIM and
Exim, the agent writes key files.

See docs/how-to/signing.md to configure each mail server, and deploy/agent.toml to configure the agent.

Examples:

    authd agent --config /etc/authd-dns-agent/agent.toml
    authd agent check --config /etc/authd-dns-agent/agent.toml
    curl -H "X-Vault-Token: none" http://127.0.0.1:8200/v1/dkim/send.customer.example
`
}

func (c *agentCmd) Run(env *cmdenv.Env) error {
	opts := agent.Options{ConfigPath: c.Config, Once: c.Once, Logger: slog.New(slog.NewTextHandler(env.Stderr, nil))}
	if c.Action != "check" {
		if err := node.HardenProcess(); err != nil {
			return err
		}
		return agent.Run(env.Ctx, opts)
	}
	issues, err := agent.Check(env.Ctx, opts, env.Stdout)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok && pathErr.Path == c.Config && errors.Is(err, fs.ErrNotExist) {
		return hintError{err, "To check the milter on a node, add: --config " + node.MilterConfigPath}
	}
	if err != nil {
		return err
	}
	for _, issue := range issues {
		fmt.Fprintf(env.Stderr, "%s: %s\n", issue.Subject, formatError(issue.Err))
		if hint := issue.Hint(); hint != "" {
			fmt.Fprintf(env.Stderr, "  %s\n", hint)
		}
	}
	if len(issues) > 0 {
		return fmt.Errorf("%s: fix the problems above", c.Config)
	}
	_, err = fmt.Fprintf(env.Stdout, "%s: OK\n", c.Config)
	return err
}
