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

// Check asks each node, and writes what the agent would give and write. It changes nothing.
func Check(ctx context.Context, o Options, to io.Writer) ([]keyclient.Problem, error) {
	c, err := loadConfig(o.Config)
	if err != nil {
		return nil, err
	}
	client, err := c.client()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o.Config, err)
	}
	if _, err := c.clientToken(); err != nil {
		return nil, fmt.Errorf("%s: %w", o.Config, err)
	}
	var all []keyclient.Problem
	for _, out := range c.Outputs {
		for _, err := range append(out.troubles(), out.try()) {
			if err != nil {
				all = append(all, keyclient.Problem{Subject: "output " + out.Dir, Err: err})
			}
		}
	}
	domains, troubles, err := keyclient.ProbeNodes(ctx, client, o.Logger, to)
	if all = append(all, troubles...); err != nil {
		return all, err
	}
	if err := show(to, c, domains); err != nil {
		return all, err
	}
	troubles, err = c.Milter.try(to, domains)
	if all = append(all, troubles...); err != nil {
		return all, err
	}
	if len(c.Outputs)+len(c.Milter.Listen) > 0 && keyclient.RequiresTenant(domains) {
		all = append(all, keyclient.Problem{Subject: "token_file", Err: keyclient.ErrTokenRequiresTenant})
	}
	return all, nil
}

// show writes which keys sign for which domain, and where the mail server finds them.
func show(to io.Writer, c *config, domains []api.FromDomainKeys) error {
	var b strings.Builder
	for i, d := range domains {
		if i == keyclient.MaxListedDomains {
			fmt.Fprintf(&b, "  and %d more\n", len(domains)-keyclient.MaxListedDomains)
			break
		}
		names := make([]string, len(d.Selectors))
		for i, k := range d.Selectors {
			names[i] = k.Selector + "._domainkey." + k.Domain
		}
		slices.Sort(names)
		if d.Imported && len(names) == 0 {
			names = []string{"mail waits, because this limited token may not use the imported key. Replace it: authd rotate " + d.Domain}
		}
		fmt.Fprintf(&b, "  %s: %s\n", d.From, strings.Join(names, " "))
	}
	for _, l := range c.Listen {
		fmt.Fprintf(&b, "the mail server gets these keys from %s\n", l)
	}
	for _, o := range c.Outputs {
		fmt.Fprintf(&b, "the mail server reads these keys from %s (%s)\n", o.Dir, o.Format)
	}
	_, err := io.WriteString(to, b.String())
	return err
}

// try finds mistakes that only this machine knows.
func (o *output) try() error {
	if _, err := o.disk(); err != nil {
		return err
	}
	if len(o.Reload) > 0 {
		if info, err := os.Stat(o.Reload[0]); err != nil {
			return fmt.Errorf("reload: %w", err)
		} else if info.Mode()&0o111 == 0 {
			return fmt.Errorf("reload: %s is not a program", o.Reload[0])
		}
	}
	return nil
}
