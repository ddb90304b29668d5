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
	"time"

	"authd/api"
)

// Trouble is something that Check found, for a person.
type Trouble struct {
	About string // a key of the file, or the address of a node
	Err   error
}

// maxShown bounds the domains that Check shows.
const maxShown = 20

// Check asks each node, and writes what the agent would give and write. It changes nothing.
func Check(ctx context.Context, o Options, to io.Writer) ([]Trouble, error) {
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
	var all []Trouble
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
				all = append(all, Trouble{"output " + about, err})
			}
		}
	}
	var domains []api.SignedFrom // of the agent's own token
	if !c.ownTokens() {
		var troubles []Trouble
		if domains, troubles, err = askAll(ctx, client, o.Logger, to); err != nil {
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
			troubles, err := out.checkDomains(ctx, client, domains, o.Logger, to)
			if all = append(all, troubles...); err != nil {
				return all, err
			}
		}
	}
	if len(c.Outputs)+len(c.Milter.Listen) > 0 && slices.ContainsFunc(domains, ofTenant) {
		all = append(all, Trouble{"token_file", errNoSender})
	}
	return all, nil
}

func ofTenant(d api.SignedFrom) bool { return d.Tenant != "" }

// checkDomains says how the domains stand at a mail vendor. They are those of the vendor's own token, if it has one.
func (o *output) checkDomains(ctx context.Context, client api.Config, domains []api.SignedFrom, logger *slog.Logger, to io.Writer) (all []Trouble, err error) {
	about := "output " + o.Name
	if o.TokenFile != "" {
		client.Signer = o.Name // otherwise authd takes the check for a mail server
		if client.Token, err = readToken(o.TokenFile); err != nil {
			return []Trouble{{about, err}}, nil
		}
		if domains, all, err = askAll(ctx, client, logger, to); err != nil {
			return all, err
		}
		if slices.ContainsFunc(domains, ofTenant) {
			all = append(all, Trouble{about + ": token_file", errNoSender})
		}
	}
	for _, err := range untakenKeys(o.Format, domains) {
		all = append(all, Trouble{about, err})
	}
	return all, o.showVendor(to, domains)
}

// askAll asks each node for the domains of a token.
func askAll(ctx context.Context, client api.Config, logger *slog.Logger, to io.Writer) (domains []api.SignedFrom, all []Trouble, err error) {
	nodes, err := newNodes(client, logger)
	if err != nil {
		return nil, nil, err
	}
	defer nodes.close()
	for _, n := range nodes.all {
		began := time.Now()
		list, err := list(ctx, n.api)
		if err != nil {
			all = append(all, Trouble{n.address, err})
			continue
		}
		domains = list
		if _, err := fmt.Fprintf(to, "%s answers in %s: %d From: domains\n", n.address, time.Since(began).Round(time.Millisecond), len(list)); err != nil {
			return domains, all, err
		}
	}
	return domains, all, nil
}

// list reads all From: domains from one node.
func list(ctx context.Context, c *api.Client) (all []api.SignedFrom, err error) {
	for after := ""; ; {
		one, cancel := context.WithTimeout(ctx, newsLimit)
		part, err := c.SigningChangesAfter(one, after, 0)
		cancel()
		if err != nil {
			return nil, err
		}
		if all = append(all, part.Items...); part.Complete {
			return all, nil
		}
		after = part.Next
	}
}

// show writes which keys sign for which domain, and where the mail server finds them.
func show(to io.Writer, c *config, domains []api.SignedFrom) error {
	var b strings.Builder
	for i, d := range domains {
		if i == maxShown {
			fmt.Fprintf(&b, "  and %d more\n", len(domains)-maxShown)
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
	all, err := (&vendorDisk{disk: ownDisk(o.Dir)}).load()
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
		if d.Reason != "" && shown < maxShown {
			shown++
			fmt.Fprintf(&b, "  %s: %s\n", name, d.Reason)
		}
	}
	_, err = fmt.Fprintf(to, "%s: %d of %d domains are ready there\n%s", o.Name, ready, len(all), b.String())
	return err
}
