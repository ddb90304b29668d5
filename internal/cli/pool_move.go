package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/api"
)

type poolMoveCmd struct {
	From    string `arg:"" help:"Pool whose domains move."`
	To      string `arg:"" help:"Pool that they move to."`
	Account string `help:"The account at the next vendor, as in authd signer list. It is needed if you have several there."`
}

func (poolMoveCmd) Help() string {
	return `Changes the mail vendor without any action by customers. Each domain moves to the other pool when it is ready at that pool's vendor.
Until then, the old vendor sends its mail. So send each message through the vendor of the pool that the domain is in.

Before this, start a connector for the next vendor: docs/vendors.md. Its token needs both pools.

The command says how many domains have moved, and ends when all have. You can stop it at any time: type it again to continue.

If some domains came from the other pool with this command, only these go back. The label moved-from says so.

    authd pool move postmark ses
    authd pool move ses-eu ses-us --account ses-us-east-1
`
}

// moveEvery is how often the command sees which domains are ready.
const moveEvery = 5 * time.Second

func (c *poolMoveCmd) Run(s *session) error {
	if c.From == c.To {
		return fmt.Errorf("%s and %s are the same pool", c.From, c.To)
	}
	from, err := s.api.Pool(s.Ctx, c.From)
	if err != nil {
		return err
	}
	to, err := s.api.Pool(s.Ctx, c.To)
	if err != nil {
		return err
	}
	back, err := c.goesBack(s)
	if err != nil {
		return err
	}
	moved, shown, asked := 0, "", false
	for {
		m, err := c.whoMoves(s, &from, &to, back)
		if err != nil {
			return err
		}
		if n := len(m.ready) + m.waits; !asked && n >= s.config.ConfirmOptions.Threshold {
			if err := s.config.ConfirmOptions.Confirm(fmt.Sprintf("this moves %d domains from pool %s to %s", n, c.From, c.To)); err != nil {
				return err
			}
		}
		asked = true
		for _, d := range m.ready {
			if err := c.move(s, d, back); err != nil {
				return fmt.Errorf("%d domains have moved, and %s has not: %w", moved, d, err)
			}
			moved++
		}
		if now := fmt.Sprintf("%d moved, %d wait, %d need help\n%s", moved, m.waits, len(m.fail), m.problem); now != shown {
			shown = now
			fmt.Fprint(s.Stderr, now)
		}
		if m.waits == 0 {
			return c.finish(s, from.Vendor, moved, &m)
		}
		select {
		case <-s.Ctx.Done():
			return s.Ctx.Err()
		case <-time.After(moveEvery):
		}
	}
}

// movedFrom is the label of a domain that came into its pool with this command. It lists the pools before, the latest first.
const movedFrom = "moved-from"

// movesKept is how many moves can be undone. A label has room for four of the longest IDs of pools.
const movesKept = 4

// cameFrom says whether the last move of a domain began in a pool.
func cameFrom(d *api.Domain, pool string) bool {
	last, _, _ := strings.Cut(d.Labels[movedFrom], " ")
	return last == pool
}

// goesBack says whether domains came from the other pool. Then those that were here before stay.
func (c *poolMoveCmd) goesBack(s *session) (bool, error) {
	for d, err := range s.api.Domains(s.Ctx, api.DomainFilter{Pool: c.From}) {
		if err != nil || cameFrom(&d, c.To) {
			return err == nil, err
		}
	}
	return false, nil
}

// move moves one domain, and notes from where, unless it goes back.
func (c *poolMoveCmd) move(s *session, id string, back bool) error {
	d, err := s.api.Domain(s.Ctx, id)
	if err != nil {
		return err
	}
	labels := map[string]string{}
	maps.Copy(labels, d.Labels)
	switch before := strings.Fields(labels[movedFrom]); {
	case !back:
		labels[movedFrom] = strings.Join(append([]string{c.From}, before[:min(len(before), movesKept-1)]...), " ")
	case len(before) > 1:
		labels[movedFrom] = strings.Join(before[1:], " ")
	default:
		delete(labels, movedFrom)
	}
	_, err = s.api.ChangeDomain(s.Ctx, id, api.DomainPatch{Pool: &c.To, Labels: &labels}, api.WithReason("moved from "+c.From+" to "+c.To), api.IfUnchanged(d.ETag))
	return err
}

// finish says what is still to do.
func (c *poolMoveCmd) finish(s *session, vendor string, moved int, m *movers) error {
	if len(m.fail) > 0 {
		fmt.Fprintln(s.Stderr, strings.Join(m.fail, "\n"))
		return fmt.Errorf("%d domains have moved to %s, and %d stay in %s until somebody helps. Then type the command again", moved, c.To, len(m.fail), c.From)
	}
	next := ""
	if vendor != "" {
		list, err := s.api.Signers(s.Ctx)
		if err != nil {
			return err
		}
		for _, name := range sendersFor(vendor, &list) {
			if slices.Contains(m.senders, name) {
				continue
			}
			next += fmt.Sprintf("\nMail that %s has sent is still on its way. In a week, if no pool needs this vendor: authd signer forget %s", name, name)
		}
	}
	if m.others > 0 {
		return s.print(nil, "all domains that came from %s are there again. Still in %s: %s from before. To move them too, type the command again%s", c.To, c.From, plural(m.others, "domain"), next)
	}
	return s.print(nil, "all domains of %s are in %s%s", c.From, c.To, next)
}

// movers are the domains of a pool, by whether they can move to another one.
type movers struct {
	senders []string // who sends for the other pool
	ready   []string // IDs of domains
	waits   int
	others  int      // were in the pool before those that go back
	fail    []string // each with the reason
	problem string   // of the next vendor's account, in lines; empty: it has none
}

func (c *poolMoveCmd) whoMoves(s *session, from, to *api.Pool, back bool) (out movers, err error) {
	list, err := s.api.Signers(s.Ctx)
	if err != nil {
		return out, err
	}
	if out.senders, err = c.next(from, to, &list); err != nil {
		return out, err
	}
	if out.problem, err = s.wrongAt(out.senders); err != nil {
		return out, err
	}
	silent := slices.ContainsFunc(list.Vendors, func(v api.Vendor) bool { return v.ConnectorUnresponsive && slices.Contains(out.senders, v.Name) })
	for d, err := range s.api.Domains(s.Ctx, api.DomainFilter{Pool: from.ID}) {
		if err != nil {
			return out, err
		}
		at := slices.IndexFunc(d.Vendors, func(v api.DomainVendor) bool { return slices.Contains(out.senders, v.Name) })
		switch {
		case d.State == "leaving":
		case back && !cameFrom(&d, to.ID):
			out.others++
		case to.RequiresExactFrom && !from.RequiresExactFrom && d.Domain == "send."+d.RegisteredDomain: // whose customer typed the registered domain
			out.fail = append(out.fail, fmt.Sprintf("%s: %s refuses mail From: %s for it, so the customer has to add CNAMEs: authd add %s --tenant %s --pool %s. If they write as %s: authd domain set %s --pool %s",
				d.Domain, to.Vendor, d.RegisteredDomain, d.RegisteredDomain, d.Tenant, to.ID, d.Domain, d.Domain, to.ID))
		case d.State == "pending" || d.State == "lost" || to.Vendor == "" || at >= 0 && !silent && d.Vendors[at].State == api.VendorReady:
			out.ready = append(out.ready, d.ID)
		case at >= 0 && d.Vendors[at].State == api.VendorFailed:
			out.fail = append(out.fail, d.Domain+": "+d.Vendors[at].Reason)
		default:
			out.waits++
		}
	}
	return out, nil
}

// next names who will send: an account at the next vendor, or the platform's own mail servers.
func (c *poolMoveCmd) next(from, to *api.Pool, list *api.SignerList) ([]string, error) {
	names := sendersFor(to.Vendor, list)
	switch {
	case len(names) == 0:
		return nil, fmt.Errorf("pool %s sends through %s, and nobody has reported from there: start the connector, or connect a mail server (docs/vendors.md, docs/signing.md)", to.ID, cmp.Or(to.Vendor, "your own mail servers"))
	case to.Vendor == "":
		return names, nil
	case c.Account == "" && (len(names) > 1 || from.Vendor == to.Vendor):
		return nil, fmt.Errorf("authd does not know which account at %s sends for pool %s: add --account and its name in authd signer list (now there is %s)", to.Vendor, to.ID, strings.Join(names, ", "))
	case c.Account == "":
		return names, nil
	case !slices.Contains(names, c.Account):
		return nil, fmt.Errorf("no connector has reported from an account %s at %s: start it, or name one of %s", c.Account, to.Vendor, strings.Join(names, ", "))
	}
	return []string{c.Account}, nil
}

// sendersFor names the accounts at a mail vendor, or the platform's own mail servers that get keys now if vendor is empty.
func sendersFor(vendor string, list *api.SignerList) (names []string) {
	connectors := map[string]bool{}
	for _, v := range list.Vendors {
		if connectors[v.Name] = true; v.Account.Kind == vendor {
			names = append(names, v.Name)
		}
	}
	for _, one := range list.Items {
		if vendor == "" && one.TokenValid && !connectors[one.Signer.Name] {
			names = append(names, one.Signer.String())
		}
	}
	return names
}
