package agent

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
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
	for i := range c.Outputs {
		o := &c.Outputs[i]
		about, wrong := o.Name, []error(nil)
		switch {
		case o.atVendor():
			wrong = o.tryVendor(ctx, to)
		default:
			about, wrong = o.Dir, append(o.troubles(), o.try())
		}
		for _, err := range wrong {
			if err != nil {
				all = append(all, keyclient.Problem{About: "output " + about, Err: err})
			}
		}
	}
	var domains []api.SignedFrom // of the agent's own token
	if !c.ownTokens() {
		var troubles []keyclient.Problem
		if domains, troubles, err = keyclient.Probe(ctx, client, o.Logger, to); err != nil {
			return all, err
		}
		all = append(all, troubles...)
	}
	if err := show(to, c, domains); err != nil {
		return all, err
	}
	troubles, err := c.Milter.try(to, domains)
	if all = append(all, troubles...); err != nil {
		return all, err
	}
	for i := range c.Outputs {
		if out := &c.Outputs[i]; out.atVendor() {
			troubles, err := out.checkDomains(ctx, c, domains, o.Logger, to)
			if all = append(all, troubles...); err != nil {
				return all, err
			}
		}
	}
	if len(c.Outputs)+len(c.Milter.Listen) > 0 && keyclient.NeedsSender(domains) {
		all = append(all, keyclient.Problem{About: "token_file", Err: keyclient.ErrNoSender})
	}
	return all, nil
}

// checkDomains says how the domains stand at a mail vendor. They are those of the vendor's own token, if it has one.
func (o *output) checkDomains(ctx context.Context, c *config, domains []api.SignedFrom, logger *slog.Logger, to io.Writer) (all []keyclient.Problem, err error) {
	about := "output " + o.Name
	if o.TokenFile != "" {
		client, err := c.clientWith(o.TokenFile)
		if err != nil {
			return []keyclient.Problem{{About: about, Err: err}}, nil
		}
		client.Signer = o.Name // otherwise authd takes the check for a mail server
		if domains, all, err = keyclient.Probe(ctx, client, logger, to); err != nil {
			return all, err
		}
		if keyclient.NeedsSender(domains) {
			all = append(all, keyclient.Problem{About: about + ": token_file", Err: keyclient.ErrNoSender})
		}
	}
	for _, err := range untakenKeys(o.Format, domains) {
		all = append(all, keyclient.Problem{About: about, Err: err})
	}
	return all, o.showVendor(to, domains)
}

// show writes which keys sign for which domain, and where the mail server finds them.
func show(to io.Writer, c *config, domains []api.SignedFrom) error {
	var b strings.Builder
	for i, d := range domains {
		if i == keyclient.MaxShown {
			fmt.Fprintf(&b, "  and %d more\n", len(domains)-keyclient.MaxShown)
			break
		}
		names := make([]string, len(d.Selectors))
		for i, k := range d.Selectors {
			names[i] = k.Selector + "._domainkey." + k.Domain
		}
		slices.Sort(names)
		fmt.Fprintf(&b, "  %s: %s\n", d.From, strings.Join(names, " "))
	}
	for _, l := range c.Listen {
		fmt.Fprintf(&b, "the mail server gets these keys from %s\n", l)
	}
	for _, o := range c.Outputs {
		if o.TokenFile != "" {
			continue
		}
		if o.atVendor() {
			fmt.Fprintf(&b, "the mail vendor %s gets these keys from the agent (%s)\n", o.Format, o.Name)
			continue
		}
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

// showVendor writes which of the domains that authd has are not ready at a mail vendor.
func (o *output) showVendor(to io.Writer, domains []api.SignedFrom) error {
	all, err := (&vendorDisk{disk: keyclient.PrivateDir(o.Dir)}).load()
	if err != nil {
		return err
	}
	for _, d := range domains {
		if at := all[d.From]; at != nil {
			at.listed = true
		}
	}
	maps.DeleteFunc(all, func(_ string, d *queued) bool { return !d.listed }) // removed from authd
	var b strings.Builder
	ready, shown := 0, 0
	for _, name := range slices.Sorted(maps.Keys(all)) {
		d := all[name]
		if d.ready() {
			ready++
		}
		if d.Reason != "" && shown < keyclient.MaxShown {
			shown++
			fmt.Fprintf(&b, "  %s: %s\n", name, d.Reason)
		}
	}
	_, err = fmt.Fprintf(to, "%s: %d of %d domains are ready there\n%s", o.Name, ready, len(all), b.String())
	return err
}
