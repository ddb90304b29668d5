package cli

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"authd/api"
)

// poolCmd implements "authd pool".
type poolCmd struct {
	clientFlags

	Add    poolAddCmd    `cmd:"" help:"Add a pool."`
	List   poolListCmd   `cmd:"" help:"List pools."`
	Show   poolShowCmd   `cmd:"" help:"Show a pool."`
	Set    poolSetCmd    `cmd:"" help:"Change a pool's settings for all its domains."`
	Delete poolDeleteCmd `cmd:"" help:"Delete a pool that no domain uses."`
}

func (poolCmd) Help() string {
	return `Every domain belongs to one pool, usually "default". A change to a pool applies to all its domains
immediately. If it can harm mail, the command says so first.

    authd pool show default
    authd domain set send.customer.example --pool bulk
`
}

// poolArgs holds the arguments shared by "authd pool add" and "authd pool set".
type poolArgs struct {
	Pool string `arg:"" help:"Pool ID, consisting of a-z, 0-9 and hyphens."`
	api.PoolSettings
}

type poolAddCmd struct{ poolArgs }

func (poolAddCmd) Help() string {
	return `The command fails if the pool exists. To change a pool, use "authd pool set".

The addresses in a pool's SPF record can send as any of its domains, so a new pool is closed: only
an admin can place a tenant or a domain in it. To let your application choose it, use --open.

Examples:

    authd pool add bulk --rotation-days 30 --algorithms rsa,ed25519
    authd pool add relayed --spf include:spf.relay.example --open
    authd pool add dedicated --spf 203.0.113.25
`
}

func (c *poolAddCmd) Run(s *session) error { return c.save(s, addNew) }

type poolSetCmd struct {
	poolArgs
	dryRunFlag
}

func (poolSetCmd) Help() string {
	return `Changes only the specified settings, for all domains in the pool at once. The command asks for
confirmation if the change can harm mail. A warning gives the safe order.
"authd audit list" shows the previous values.
A list replaces the old one, and an empty value clears a setting.

Examples:

    authd pool set default --spf 192.0.2.0/24 --spf 2001:db8:25::/48 --mx mx1.p-dns.test
    authd pool set default --tracking edge.p-dns.test. --dry-run
    authd pool set default --caa "letsencrypt.org; accounturi=https://acme-v02.api.letsencrypt.org/acme/acct/1"
`
}

func (c *poolSetCmd) Run(s *session) error {
	return c.run(s, func(s *session) error { return c.save(s, setExisting) })
}

// save adds or updates the pool, and prints the result.
func (c *poolArgs) save(s *session, mode writeMode) error {
	// Commas do not split this flag, so an empty value arrives as an element.
	c.CAA = slices.DeleteFunc(c.CAA, func(ca string) bool { return ca == "" })
	for i, text := range c.SPF {
		c.SPF[i] = spfMechanism(text)
	}
	var pool api.Pool
	before, err := s.api.GetPool(s.Ctx, c.Pool)
	err = mode.write("pool", c.Pool, err, func(condition api.RequestOption) (err error) {
		pool, err = s.api.SetPool(s.Ctx, c.Pool, c.PoolSettings, condition)
		return err
	})
	if err != nil {
		return err
	}
	return s.printTableOrJSON(pool, func(w io.Writer) {
		fmt.Fprintf(w, "pool %s %s\n", c.Pool, mode)
		printPoolWarnings(w, &pool)
		oldAlgs, newAlgs := before.Algorithms, pool.Algorithms
		if len(oldAlgs) > 0 && !slices.Equal(oldAlgs, newAlgs) {
			fmt.Fprintf(w, "Delegated domains change to %s. Existing domains in CNAME mode keep their algorithms.\n"+
				"New customers in CNAME mode add %d DKIM records (previously %d).\n",
				strings.Join(newAlgs, " and "), len(newAlgs)*3, len(oldAlgs)*3)
		}
	})
}

// spfMechanism puts ip4: or ip6: before a bare address or prefix. It returns other text unchanged.
func spfMechanism(text string) string {
	host, _, _ := strings.Cut(text, "/")
	switch addr, _ := netip.ParseAddr(host); {
	case addr.Is4():
		return "ip4:" + text
	case addr.Is6():
		return "ip6:" + text
	}
	return text
}

// printPoolWarnings prints the server's warnings about pool settings that cannot work.
func printPoolWarnings(w io.Writer, p *api.Pool) {
	for _, text := range p.Warnings {
		fmt.Fprintf(w, "warning: %s\n", text)
	}
}

type poolListCmd struct{}

func (poolListCmd) Help() string { return "    authd pool list\n" }

func (c *poolListCmd) Run(s *session) error {
	items, err := s.api.ListPools(s.Ctx)
	if err != nil {
		return err
	}
	return printObjects(s, items, "id", "spf", "spf_all", "mx", "tracking", "algorithms", "rotation_days", "open")
}

type poolShowCmd struct {
	Pool string `arg:"" help:"Pool ID."`
}

func (poolShowCmd) Help() string { return "    authd pool show default\n" }

func (c *poolShowCmd) Run(s *session) error {
	p, err := s.api.GetPool(s.Ctx, c.Pool)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(p, func(w io.Writer) {
		writeFields(w, p.PoolSettings)
		printPoolWarnings(w, &p)
	})
}

type poolDeleteCmd struct {
	Pool string `arg:"" help:"Pool ID."`
}

func (poolDeleteCmd) Help() string { return "    authd pool delete old\n" }

func (c *poolDeleteCmd) Run(s *session) error {
	if err := s.confirmAndDelete(func() error { return s.api.DeletePool(s.Ctx, c.Pool) }); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "pool %s deleted", c.Pool)
}
