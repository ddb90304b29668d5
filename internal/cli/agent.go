package cli

import (
	"fmt"
	"log/slog"

	"authd/internal/agent"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// agentCmd implements "authd agent", which runs on the same host as a mail server.
type agentCmd struct {
	Action string `arg:"" optional:"" enum:"run,check" default:"run" help:"run, or check: ask the nodes, show what the agent would do, and change nothing."`
	Config string `type:"path" default:"/etc/authd-dns-agent/agent.toml" placeholder:"FILE" help:"The agent's configuration file (default: ${default})."`
	Once   bool   `help:"Write the files of all [[output]] sections, and end. This is for cron."`
}

func (agentCmd) Help() string {
	return `The agent asks the nodes for the DKIM keys with which your customers' mail is signed now, and gives them to the mail
server on this machine. It keeps them, encrypted. So mail is signed even while no node answers.

The agent signs the mail of Postfix and Sendmail itself, as a milter. Other mail servers
can read the keys from the agent as they read them from a node: in the form of HashiCorp Vault. For others,
such as OpenDKIM and Exim, the agent writes files. Mail vendors, such as Amazon SES, need authd-connector instead.
docs/signing.md has the configuration of each mail server, and deploy/agent.toml that of the agent.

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
	_, err = fmt.Fprintf(env.Stdout, "%s: good\n", c.Config)
	return err
}
