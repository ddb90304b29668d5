package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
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
immediately and requires no action from customers.

    authd pool show default
    authd pool set default --add-spf ip4:198.51.100.0/24
    authd domain set send.customer.example --pool bulk
`
}

// poolArgs holds the arguments shared by "authd pool add" and "authd pool set".
type poolArgs struct {
	Pool              string            `arg:"" help:"Pool ID, consisting of a-z, 0-9 and hyphens."`
	Open              *bool             `negatable:"" help:"Let app tokens choose the pool for any tenant. Otherwise only an admin can place a tenant or a domain in it."`
	SPF               []string          `name:"spf" placeholder:"MECHANISM" help:"Replace all SPF mechanisms with these, such as ip4:192.0.2.0/24 or include:amazonses.com."`
	AddSPF            []string          `name:"add-spf" placeholder:"MECHANISM" help:"Add these SPF mechanisms."`
	RemoveSPF         []string          `name:"remove-spf" placeholder:"MECHANISM" help:"Remove these SPF mechanisms."`
	SPFAll            *string           `name:"spf-all" placeholder:"ALL" help:"Final SPF mechanism: ~all or -all."`
	MX                []string          `name:"mx" sep:"none" placeholder:"'PREFERENCE HOST'" help:"Mail servers that receive bounces, such as '10 mx1.p-dns.test.'."`
	TrackingA         []string          `xor:"tracking-a" placeholder:"ADDRESS" help:"IPv4 addresses of the tracking host. Many clients use only the lowest address."`
	TrackingAAAA      []string          `xor:"tracking-aaaa" placeholder:"ADDRESS" help:"IPv6 addresses of the tracking host."`
	TrackingCNAME     *string           `xor:"tracking-a,tracking-aaaa" placeholder:"NAME" help:"CNAME target of the tracking host, instead of addresses."`
	CAA               []string          `name:"caa" sep:"none" placeholder:"CA" help:"CAs that may issue certificates for tracking hosts, such as letsencrypt.org. They override customers' own CAA records for those hosts. An empty value removes the CAA records."`
	DMARCPolicy       *string           `placeholder:"POLICY" help:"DMARC policy of the pool's delegated domains. An empty value removes it, so that the parent domain's policy applies."`
	Algorithms        []string          `placeholder:"NAME" help:"DKIM algorithms: rsa, ed25519 or rsa,ed25519."`
	RotationDays      *int              `placeholder:"DAYS" help:"Days for which each key signs (default: 90)."`
	Label             map[string]string `placeholder:"NAME=VALUE" help:"Replace all labels with these."`
	PrefersDelegation *bool             `negatable:"" help:"Add new domains in delegated mode, in which the customer delegates a subdomain such as send.customer.example, instead of CNAME mode."`
	SelectorPattern   *string           `placeholder:"PATTERN" help:"DKIM selector pattern for new domains in CNAME mode, such as mailer{n}, where {n} is the slot number."`
	BounceLabel       *string           `placeholder:"NAME" help:"Name of the bounce host for new domains in CNAME mode."`
	TrackingLabel     *string           `placeholder:"NAME" help:"Name of the tracking host for new domains in CNAME mode."`
	ReplyHost         *string           `placeholder:"HOST" help:"Mail host that receives replies to mail from delegated domains. An empty value selects the hosts in --mx."`
	CosigningDomain   *string           `placeholder:"DOMAIN" help:"Domain of your own that also signs all of the pool's mail, so that you receive complaints. An empty value disables the additional signature."`
	FallbackAddress   *string           `placeholder:"ADDRESS" help:"Address from which tenants send while their own is unusable, such as 'via-{tenant}@notify.platform.example'. An empty value defers such mail."`
	File              string            `alone:"" placeholder:"FILE" help:"Read the entire pool from this JSON file instead of from flags. Use - for standard input."`
}

type poolAddCmd struct{ poolArgs }

func (poolAddCmd) Help() string {
	return `The command fails if the pool exists. To change a pool, use "authd pool set".

The addresses in a pool's SPF record can send as any of its domains, so a new pool is closed: only
an admin can place a tenant or a domain in it. To let your application choose it, use --open.

Examples:

    authd pool add bulk --rotation-days 30 --algorithms rsa,ed25519
    authd pool add relayed --spf include:spf.relay.example --open
    authd pool add dedicated --spf ip4:203.0.113.25
    authd pool show bulk -o json | authd pool add bulk2 --file -
`
}

func (c *poolAddCmd) Run(s *session) error { return c.save(s, addNew) }

type poolSetCmd struct{ poolArgs }

func (poolSetCmd) Help() string {
	return `Changes only the specified settings, for all domains in the pool at once. If the pool has ten or
more domains, the command asks for confirmation. "authd audit list" shows the previous values.

Examples:

    authd pool set default --spf ip4:192.0.2.0/24 --spf ip6:2001:db8:25::/48 --mx "10 mx1.p-dns.test."
    authd pool set default --add-spf ip4:198.51.100.0/24
    authd pool set default --tracking-cname edge.p-dns.test.
    authd pool set default --caa "letsencrypt.org; accounturi=https://acme-v02.api.letsencrypt.org/acme/acct/1"
`
}

func (c *poolSetCmd) Run(s *session) error { return c.save(s, setExisting) }

// save adds or updates the pool, and prints the result.
func (c *poolArgs) save(s *session, mode writeMode) error {
	pool, before, err := c.savePool(s, objectWrite{mode, "pool", c.Pool})
	if err != nil {
		return err
	}
	return s.printTableOrJSON(poolFile{pool, pool.ETag}, func(w io.Writer) {
		fmt.Fprintf(w, "pool %s %s\n", c.Pool, mode.pastTense())
		printPoolWarnings(w, &pool)
		if oldAlgs, newAlgs := before.Algorithms, pool.Algorithms; len(oldAlgs) > 0 && !slices.Equal(oldAlgs, newAlgs) {
			fmt.Fprintf(w, "Delegated domains change to %s. Existing domains in CNAME mode keep their algorithms.\n"+
				"New customers in CNAME mode add %d DKIM records (previously %d).\n",
				strings.Join(newAlgs, " and "), len(newAlgs)*3, len(oldAlgs)*3)
		}
	})
}

// savePool creates or updates the pool from the flags or from --file. It returns the new pool and
// its previous settings.
func (c *poolArgs) savePool(s *session, write objectWrite) (pool api.Pool, before api.PoolSpec, err error) {
	change := c.applyFlags
	var file poolFile
	if c.File != "" {
		if err := s.readPoolFile(c.File, &file); err != nil {
			return pool, before, err
		}
		change = func(p *api.PoolSpec) error {
			*p = file.PoolSpec
			return nil
		}
	}
	current, err := s.api.GetPool(s.Ctx, c.Pool)
	if err := write.check(err); err != nil {
		return pool, before, err
	}
	condition := write.precondition()
	// A file replaces every setting, so a retry would erase the edit that it conflicted with.
	replacesPool := write.mode == setExisting && c.File != ""
	if replacesPool {
		if file.ID != c.Pool || file.Version == "" {
			file.Version = current.ETag
		}
		condition = api.IfUnchanged(file.Version)
	}
	pool, err = s.api.UpdatePool(s.Ctx, c.Pool, func(p *api.PoolSpec) error {
		before = *p
		return change(p)
	}, condition)
	if replacesPool && api.HasCode(err, api.CodePreconditionFailed) {
		return pool, before, hintError{
			fmt.Errorf("pool %s has changed since it was read", c.Pool),
			`To overwrite that change, repeat the command without "etag" in the file. To keep it, start again from: authd pool show ` + c.Pool + " -o json",
		}
	}
	return pool, before, write.explain(err)
}

// printPoolWarnings prints the server's warnings about pool settings that cannot work.
func printPoolWarnings(w io.Writer, p *api.Pool) {
	for _, text := range p.Warnings {
		fmt.Fprintf(w, "warning: %s\n", text)
	}
}

// A poolFile is the output of "pool show -o json" and the input of --file.
type poolFile struct {
	api.Pool
	// Version is the pool's ETag. The serial cannot replace it, because it counts only DNS changes.
	Version string `json:"etag,omitempty"`
}

func (s *session) readPoolFile(file string, pool *poolFile) error {
	in := s.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return fmt.Errorf("reading pool: %w", err)
		}
		defer f.Close()
		in = f
	}
	d := json.NewDecoder(in)
	d.DisallowUnknownFields()
	if err := d.Decode(pool); err != nil {
		return fmt.Errorf("reading pool from %s: %w", file, err)
	}
	return nil
}

// applyFlags updates p with the flags that the user set, and leaves the other fields unchanged.
func (c *poolArgs) applyFlags(p *api.PoolSpec) error {
	dropEmpty := func(list []string) []string {
		return slices.DeleteFunc(slices.Clone(list), func(item string) bool { return item == "" })
	}
	if c.SPF != nil {
		p.SPF = dropEmpty(c.SPF)
	}
	containsSPF := func(list []string, item string) bool {
		return slices.ContainsFunc(list, func(other string) bool { return canonicalSPFMechanism(other) == canonicalSPFMechanism(item) })
	}
	for _, item := range c.AddSPF {
		if !containsSPF(p.SPF, item) {
			p.SPF = append(p.SPF, item)
		}
	}
	for _, item := range c.RemoveSPF {
		if !containsSPF(p.SPF, item) {
			return fmt.Errorf("--remove-spf: %q is not one of the pool's SPF mechanisms: %s", item, strings.Join(p.SPF, " "))
		}
	}
	p.SPF = slices.DeleteFunc(p.SPF, func(item string) bool { return containsSPF(c.RemoveSPF, item) })
	if c.MX != nil {
		p.MX = nil
		for _, text := range dropEmpty(c.MX) {
			preference, host, _ := strings.Cut(strings.TrimSpace(text), " ")
			n, err := strconv.ParseUint(preference, 10, 16)
			if err != nil || strings.TrimSpace(host) == "" {
				return cmdenv.Usagef("--mx: %q must be a preference followed by a host, such as '10 mx1.p-dns.test.'", text)
			}
			p.MX = append(p.MX, api.MX{Preference: uint16(n), Host: strings.TrimSpace(host)})
		}
	}
	if c.TrackingA != nil {
		p.Tracking.A = dropEmpty(c.TrackingA)
		p.Tracking.CNAME = ""
	}
	if c.TrackingAAAA != nil {
		p.Tracking.AAAA = dropEmpty(c.TrackingAAAA)
		p.Tracking.CNAME = ""
	}
	if c.TrackingCNAME != nil {
		p.Tracking.CNAME = *c.TrackingCNAME
		if p.Tracking.CNAME != "" {
			p.Tracking.A, p.Tracking.AAAA = nil, nil
		}
	}
	if c.CAA != nil {
		p.CAA = dropEmpty(c.CAA)
	}
	if c.Algorithms != nil {
		p.Algorithms = c.Algorithms
	}
	if c.Label != nil {
		p.Labels = c.Label
	}
	if c.PrefersDelegation != nil {
		p.PrefersDelegation = *c.PrefersDelegation
	}
	for _, field := range []struct{ src, dst *string }{
		{c.SPFAll, &p.SPFAll}, {c.DMARCPolicy, &p.DMARCPolicy},
		{c.SelectorPattern, &p.CNAMELabelPatterns.DKIM}, {c.BounceLabel, &p.CNAMELabelPatterns.Bounce}, {c.TrackingLabel, &p.CNAMELabelPatterns.Tracking}, {c.CosigningDomain, &p.CosigningDomain}, {c.FallbackAddress, &p.FallbackAddress}, {c.ReplyHost, &p.ReplyHost},
	} {
		if field.src != nil {
			*field.dst = *field.src
		}
	}
	if c.RotationDays != nil {
		p.RotationDays = *c.RotationDays
	}
	if c.Open != nil {
		if !*c.Open && c.Pool == "default" {
			return cmdenv.Usagef("--no-open: the default pool is always open, because new tenants start in it: add another pool")
		}
		p.Open = *c.Open
	}
	return nil
}

// canonicalSPFMechanism returns an SPF mechanism in the form that the API stores. For example,
// ip4:192.0.2.1/32 becomes ip4:192.0.2.1. It returns unrecognized input unchanged.
func canonicalSPFMechanism(mechanism string) string {
	kind, text, _ := strings.Cut(mechanism, ":")
	if kind == "include" {
		return kind + ":" + strings.ToLower(strings.TrimSuffix(text, "."))
	}
	if p, err := netip.ParsePrefix(text); err == nil && !p.IsSingleIP() {
		return kind + ":" + p.String()
	} else if err == nil {
		text = p.Addr().String()
	}
	if a, err := netip.ParseAddr(text); err == nil {
		return kind + ":" + a.String()
	}
	return mechanism
}

type poolListCmd struct{}

func (poolListCmd) Help() string { return "    authd pool list\n" }

func (c *poolListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListPools(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "POOL", "SPF", "MX", "TRACKING", "ALGORITHMS", "ROTATION DAYS", "OPEN")
		for _, p := range items {
			writeRow(w, p.ID, strings.Join(p.SPF, " ")+" "+p.SPFAll, formatMXHosts(p.MX),
				formatTrackingHost(&p.PoolSpec), strings.Join(p.Algorithms, " "), p.RotationDays, yesNo(p.Open))
		}
	})
}

func formatMXHosts(mx []api.MX) string {
	parts := make([]string, len(mx))
	for i, m := range mx {
		parts[i] = fmt.Sprintf("%d %s", m.Preference, m.Host)
	}
	return strings.Join(parts, ", ")
}

func formatTrackingHost(p *api.PoolSpec) string {
	if p.Tracking.CNAME != "" {
		return p.Tracking.CNAME
	}
	return strings.Join(append(append([]string(nil), p.Tracking.A...), p.Tracking.AAAA...), " ")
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
	return s.printTableOrJSON(poolFile{p, p.ETag}, func(w io.Writer) {
		printPool(w, &p)
		printPoolWarnings(w, &p)
	})
}

func printPool(w io.Writer, p *api.Pool) {
	writeRow(w, "pool", p.ID)
	writeRow(w, "SPF", strings.TrimSpace(strings.Join(p.SPF, " ")+" "+p.SPFAll))
	writeRow(w, "bounce MX", formatMXHosts(p.MX))
	writeRow(w, "reply host", p.ReplyHost)
	writeRow(w, "tracking", formatTrackingHost(&p.PoolSpec))
	writeRow(w, "CAA", strings.Join(p.CAA, ", "))
	writeRow(w, "DMARC policy", p.DMARCPolicy)
	writeRow(w, "DKIM", strings.Join(p.Algorithms, " ")+", rotated every "+pluralize(p.RotationDays, "day"))
	writeRow(w, "fallback address", p.FallbackAddress)
	writeRow(w, "cosigning domain", p.CosigningDomain)
	if p.PrefersDelegation {
		writeRow(w, "default mode", "delegated (customers add NS records)")
	}
	if names := strings.Join(strings.Fields(p.CNAMELabelPatterns.DKIM+" "+p.CNAMELabelPatterns.Bounce+" "+p.CNAMELabelPatterns.Tracking), " "); names != "" {
		writeRow(w, "CNAME label patterns", names)
	}
	writeRow(w, "labels", formatLabels(p.Labels))
	writeRow(w, "open", yesNo(p.Open))
}

type poolDeleteCmd struct {
	Pool string `arg:"" help:"Pool ID."`
}

func (poolDeleteCmd) Help() string { return "    authd pool delete old\n" }

func (c *poolDeleteCmd) Run(s *session) error {
	if err := s.api.DeletePool(s.Ctx, c.Pool); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "pool %s deleted", c.Pool)
}
