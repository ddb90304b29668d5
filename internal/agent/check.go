package agent

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/keyclient"
)

// Check queries each node, writes to w which keys the agent would serve, and returns the problems
// that it found. It changes nothing.
func Check(ctx context.Context, opts Options, w io.Writer) ([]keyclient.Problem, error) {
	c, err := loadConfig(opts.ConfigPath)
	if err != nil {
		return nil, err
	}
	client, err := c.nodeClientConfig()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", opts.ConfigPath, err)
	}
	if _, err := c.mailServerTokenHash(); err != nil {
		return nil, fmt.Errorf("%s: %w", opts.ConfigPath, err)
	}
	var problems []keyclient.Problem
	for _, out := range c.Outputs {
		for _, err := range append(out.checkMailServerAccess(), out.checkHostPrerequisites()) {
			if err != nil {
				problems = append(problems, keyclient.Problem{Subject: "output " + out.Dir, Err: err})
			}
		}
	}
	domains, found, err := keyclient.ProbeNodes(ctx, client, opts.Logger, w)
	problems = append(problems, found...)
	if err != nil {
		return problems, err
	}
	if err := printDomains(w, c, domains); err != nil {
		return problems, err
	}
	found, err = c.Milter.checkSigning(w, domains)
	problems = append(problems, found...)
	if err != nil {
		return problems, err
	}
	if len(c.Outputs)+len(c.Milter.Listen) > 0 && keyclient.TokenRequiresTenant(domains) {
		problems = append(problems, keyclient.Problem{Subject: "token_file", Err: keyclient.ErrTokenRequiresTenant})
	}
	return problems, nil
}

// printDomains writes which keys sign for each domain, and where the mail server finds them.
func printDomains(w io.Writer, c *config, domains []api.FromDomainKeys) error {
	var b strings.Builder
	for i, d := range domains {
		if i == keyclient.MaxDomainsShown {
			fmt.Fprintf(&b, "  and %d more\n", len(domains)-keyclient.MaxDomainsShown)
			break
		}
		names := make([]string, len(d.Selectors))
		for i, k := range d.Selectors {
			names[i] = k.Selector + "._domainkey." + k.Domain
		}
		slices.Sort(names)
		if d.UsesImportedKey && len(names) == 0 {
			names = []string{"mail is deferred, because a restricted token may not use an imported key. To replace the key, run: authd rotate " + d.SigningDomain}
		}
		fmt.Fprintf(&b, "  %s: %s\n", d.From, strings.Join(names, " "))
	}
	for _, l := range c.Listen {
		fmt.Fprintf(&b, "the mail server gets these keys from %s\n", l)
	}
	for _, o := range c.Outputs {
		fmt.Fprintf(&b, "the mail server reads these keys from %s (%s)\n", o.Dir, o.Format)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// checkHostPrerequisites checks that the output's owner, group and reload program exist on this
// machine.
func (o *outputConfig) checkHostPrerequisites() error {
	if _, err := o.newDir(); err != nil {
		return err
	}
	if len(o.ReloadCommand) > 0 {
		if info, err := os.Stat(o.ReloadCommand[0]); err != nil {
			return fmt.Errorf("reload_command: %w", err)
		} else if info.Mode()&0o111 == 0 {
			return fmt.Errorf("reload_command: %s is not executable", o.ReloadCommand[0])
		}
	}
	return nil
}
