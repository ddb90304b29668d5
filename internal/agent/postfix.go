package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"authd/internal/postfix"
	"authd/internal/postfix/postconf"
)

// DefaultConfigPath is where the package installs the agent's configuration.
const DefaultConfigPath = "/etc/authd-dns-agent/agent.toml"

// PostfixOptions returns the options for [postfix.NewPlan] that make Postfix call this agent as its
// milter. Their field Signer is empty if the agent's configuration has no milter address.
//
// It returns an error unless a running agent listens at each configured address. Suppose that
// OpenDKIM listened at one of them. The plan would then take OpenDKIM for the agent, and might
// remove it from Postfix's settings.
func PostfixOptions(ctx context.Context, opts Options) (postfix.Options, error) {
	c, err := loadConfig(opts.ConfigPath)
	if err != nil || len(c.Milter.Listen) == 0 {
		return postfix.Options{}, err
	}
	if problems, _ := c.checkRunning(ctx, ""); len(problems) > 0 {
		return postfix.Options{}, fmt.Errorf("%s: %w. For advice, run: authd agent check",
			problems[0].Subject, problems[0].Err)
	}
	return c.postfixOptions(opts.ConfigPath), nil
}

// postfixOptions is like [PostfixOptions] for the configuration that was read from path, but does not
// ask the running agent.
func (c *config) postfixOptions(path string) postfix.Options {
	opts := postfix.Options{IsAgent: true, Command: "authd agent connect"}
	if path != DefaultConfigPath {
		opts.Command += " --config " + postfix.Quote(path)
	}
	for _, address := range c.Milter.Listen {
		if isTCP(address) {
			address = "inet:" + address
		}
		opts.Signer = append(opts.Signer, postfix.Milter(address))
	}
	return opts
}

// checkPostfix compares this machine's Postfix with the settings that opts requires. It returns an
// error if any setting would have to change, and otherwise the warnings of [postfix.NewPlan].
func checkPostfix(ctx context.Context, opts postfix.Options) (warnings []string, err error) {
	if len(opts.Signer) == 0 {
		return nil, nil
	}
	settings, err := postconf.Read(ctx)
	if errors.Is(err, postconf.ErrNotInstalled) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	plan, err := postconf.NewPlan(ctx, settings, opts)
	if err != nil {
		return nil, err
	}
	if len(plan.Changes) == 0 {
		return plan.Warnings, nil
	}
	var names []string
	for _, change := range plan.Changes {
		names = append(names, change.Name)
	}
	what := "these settings must change: " + strings.Join(slices.Sorted(slices.Values(names)), ", ")
	if len(plan.NewListeners) > 0 {
		what = "no port has the agent sign your applications' mail"
	}
	if settings.Expanded["multi_instance_directories"] != "" {
		what += ". If another instance of Postfix should sign, name its directory in the variable MAIL_CONFIG"
	}
	return nil, fmt.Errorf("%s. To see and make the changes, run: %s", what, opts.Command)
}
