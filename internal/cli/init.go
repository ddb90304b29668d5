package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/mail/dmarc"
	"authd/internal/node"
	"authd/zone/dnsdata"
)

// initClusterCmd implements "authd init".
type initClusterCmd struct {
	Zone         string       `arg:"" optional:"" help:"Platform zone to create: a subdomain of a domain that you own, such as p.acme.example. Customers' records will point to names in it."`
	MailServerIP []netip.Addr `placeholder:"IP" help:"IP addresses of the mail server that sends customers' mail and receives bounces (default: this machine)."`
	NoWait       bool         `help:"Print the records that delegate the zone, but do not wait for them. Repeat the command once they are published."`

	node.InitFlags
	node.Installer
}

func (initClusterCmd) Help() string {
	return `The node serves DNS, and saves a backup every night. Unless another machine sends the mail, the
command also starts the agent from the package authd-dns-agent, as a milter at 127.0.0.1:8891, or
at the next free port. It does not configure Postfix, so no mail is signed until you run
"authd agent connect".

The command prints the records that delegate the zone, and waits until they are published. You can
interrupt it and run it again, which keeps whatever you have chosen or changed so far. Once it has
finished, repeating it changes nothing.

Without systemd, as in a container, run "authd serve" beside this command.

With --restore, the new cluster begins with the data of a backup, and all name servers move to this
machine. With --replace too, the machine was a node before. Its old data moves to set-aside in the
data directory. If that data is usable, the name servers keep their addresses, and revoked tokens,
stolen keys and suspended tenants stay ended. First read "Restore a backup" in
docs/how-to/recovery.md, because the order of the steps matters.

    authd init p.acme.example
    authd init p.acme.example --name Acme --mail-server-ip 192.0.2.25 --yes --no-wait
    authd init --restore last.snapshot
    authd init --restore last.snapshot --replace
`
}

func (c *initClusterCmd) Run(env *cmdenv.Env) error {
	c.Zone = strings.ToLower(strings.TrimSuffix(c.Zone, "."))
	if err := c.Open(); err != nil {
		return addInstallHint(err)
	}
	switch {
	case c.Restore != "" && c.Zone != "":
		return cmdenv.Usagef("--restore takes the zone from the backup: omit %s", c.Zone)
	case c.RecoveryFile == "-" && !c.NoStart:
		return cmdenv.Usagef("printing the recovery file requires --no-start")
	case c.Restore == "" && (c.Replace || c.WithoutKeys):
		return cmdenv.Usagef("--replace and --without-keys require --restore")
	case c.Exact && !c.Replace:
		return cmdenv.Usagef("--exact requires --restore and --replace")
	case c.Replace:
		return c.replaceNode(env)
	case c.Restore != "" && c.IsNode() && !c.IsRestoring(c.InitFlags):
		return fmt.Errorf("nothing was restored: this machine is already %s. %s", c.ID(), replaceAdvice)
	case c.IsFinished():
		return c.reportFinished(env)
	case c.Zone != "":
		if err := c.confirmZone(env); err != nil {
			return err
		}
	case c.Restore == "" && !c.NoStart && !c.IsNode():
		return cmdenv.Usagef(missingZone)
	}
	if err := c.chooseName(env); err != nil {
		return err
	}
	if err := c.Init(env, c.InitFlags); err != nil {
		return addInstallHint(err)
	}
	return finishInstallation(env, &c.Installer, c.setUpPlatform)
}

const missingZone = "missing zone: specify a subdomain of a domain that you own, for example: " +
	"authd init p.acme.example. To restore a lost cluster, run: authd init --restore BACKUP"

const replaceAdvice = `To replace its data, stop it, and add --replace. To finish its installation, run "authd init"`

// replaceNode restores a backup on this machine, as the first node of a new cluster that replaces
// the old one. The backup already has the platform's zones and pools, so replaceNode sets none up.
// It returns as soon as the node serves DNS, and tells the operator to stop the old nodes.
func (c *initClusterCmd) replaceNode(env *cmdenv.Env) error {
	if err := c.Init(env, c.InitFlags); err != nil {
		return addInstallHint(err)
	}
	if err := c.Finish(); err != nil {
		return err
	}
	if c.NoStart {
		_, err := fmt.Fprintf(env.Stderr, "%s is configured in %s. Start it now.\n", c.ID(), c.Config)
		return err
	}
	if _, err := startNode(env, &c.Installer); err != nil {
		return hintError{err, "The backup is restored, so do not repeat this command. Only start the node."}
	}
	_, err := fmt.Fprintf(env.Stdout, `%s is serving DNS. Now stop every old node, because its answers go out of date.
Then continue with "Restore a backup" in docs/how-to/recovery.md, which adds the other machines.
`, c.ID())
	return err
}

// reportFinished tells the operator that this machine is a node already. It returns an error if the
// command asks for another zone or address.
func (c *initClusterCmd) reportFinished(env *cmdenv.Env) error {
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{c.Socket()}, RetryTimeout: -1})
	if err != nil {
		return err
	}
	defer client.Close()
	zones, _ := client.ListZones(env.Ctx) // the node may be stopped
	if err := checkInitialZone(zones, c.Zone); err != nil {
		return err
	}
	if len(zones) > 0 {
		if err := c.checkPublicIP(&session{Env: env, api: client}); err != nil {
			return err
		}
	}
	fmt.Fprintf(env.Stdout, "This machine is already %s. Nothing was changed.\n", c.ID())
	return nil
}

// checkInitialZone returns an error if the cluster has zones, and name is set but not among them.
func checkInitialZone(zones []api.Zone, name string) error {
	exists := slices.ContainsFunc(zones, func(z api.Zone) bool { return z.Zone == name })
	if exists || name == "" || len(zones) == 0 {
		return nil
	}
	return fmt.Errorf("this cluster is already initialized with zone %s. To add another zone, run: authd zone add %s",
		zones[0].Zone, name)
}

// confirmZone validates the zone name and, unless --yes is set, asks the user to confirm it.
func (c *initClusterCmd) confirmZone(env *cmdenv.Env) error {
	name, err := dnsdata.ParseName(c.Zone)
	if err != nil {
		return cmdenv.Usagef("invalid zone name %q: %w", c.Zone, err)
	}
	if c.Yes {
		return nil
	}
	question := "Your customers' DNS records will point to " + name.Host() + ", so you cannot rename it later."
	if !isRegistrableDomain(name.Host()) {
		question += "\nA short, dedicated domain is better, but its registrar may take up to a day to delegate it."
	}
	question += "\nThis machine's clock shows " + time.Now().UTC().Format("2006-01-02 15:04 UTC") +
		". If that is wrong, correct it first: cluster time never moves back."
	question += "\nThe setup page gets a certificate from Let's Encrypt. By continuing, you accept their terms."
	answer, err := env.Prompt(question + " Continue? (y/n) ")
	if !strings.HasPrefix(strings.ToLower(answer), "y") {
		return errors.Join(errors.New("nothing was changed: answer y to continue, or use --yes"), err)
	}
	return nil
}

// maxPlatformNameLen is the API's limit for the name, in characters.
const maxPlatformNameLen = 60

// chooseName asks for the name of a new platform, unless a flag gives it, and validates it.
func (c *initClusterCmd) chooseName(env *cmdenv.Env) (err error) {
	if c.Name == "" && c.Zone != "" && !c.IsNode() {
		word, _, _ := strings.Cut(cmp.Or(c.BrandLabel, registeredDomain(c.Zone), c.Zone), ".")
		initial := min(1, len(word))
		suggestion := strings.ToUpper(word[:initial]) + word[initial:]
		if !c.Yes {
			c.Name, err = env.Prompt("Name of your platform, as customers will see it [" + suggestion + "]: ")
		}
		c.Name = cmp.Or(c.Name, suggestion)
	}
	c.Name = strings.TrimSpace(c.Name)
	isText := utf8.ValidString(c.Name) && !strings.ContainsFunc(c.Name, unicode.IsControl)
	if !isText || utf8.RuneCountInString(c.Name) > maxPlatformNameLen {
		return cmdenv.Usagef("invalid platform name %q: use --name with one line of at most %d characters",
			c.Name, maxPlatformNameLen)
	}
	return err
}

// isRegistrableDomain reports whether z is a registrable domain or a public suffix, as opposed to a
// subdomain.
func isRegistrableDomain(z string) bool {
	registered := registeredDomain(z)
	return registered == "" || registered == z
}

const delegationPollInterval = 2 * time.Second

// setUpPlatform creates the platform zone, starts any agent and the backups, and waits until the
// zone is delegated. Each step can be repeated.
func (c *initClusterCmd) setUpPlatform(s *session) error {
	ps := platformSetup{session: s, zoneName: c.Zone, publicAddr: c.PublicAddress()}
	if !ps.publicAddr.IsValid() {
		return cmdenv.Usagef("this node has a host name, so its name servers need an address: add --public-ip")
	}
	if c.MustMoveNameServers() {
		if err := ps.moveLostNameServers(); err != nil {
			return err
		}
		if err := c.MarkNameServersMoved(); err != nil {
			return err
		}
	}
	if err := ps.ensureZone(); err != nil {
		return err
	}
	if err := c.checkPublicIP(s); err != nil {
		return err
	}
	if err := c.applyNames(s); err != nil {
		return err
	}
	if err := c.ensureDefaultPool(&ps); err != nil {
		return err
	}
	fmt.Fprintf(s.Stdout, "This node is serving DNS at %s.\n", ps.publicAddr)
	warnAboutHTTPSPort(s, &c.Installer)
	if c.UsesSystemd() {
		if err := c.EnableBackups(s.Ctx, s.api); err != nil {
			return err
		}
	}
	check, err := s.api.CheckZoneDelegation(s.Ctx, ps.zoneName)
	if err != nil {
		return err
	}
	if check.Status != "match" {
		if err := ps.printDelegation(check); err != nil {
			return err
		}
		if c.NoWait {
			fmt.Fprintln(s.Stdout, `Then run "authd init" again, which enables the setup page.`)
			return c.printNextSteps(&ps)
		}
		fmt.Fprintln(s.Stdout, `Waiting for the delegation. You can press Ctrl-C and resume later with "authd init".`)
	}
	if err := ps.waitForDelegation(&check); err != nil {
		return err
	}
	if err := ps.enableSetupPage(); err != nil {
		return err
	}
	err = errors.Join(c.Finish(), c.printNextSteps(&ps))
	warnIfUnreachable(s, check)
	return err
}

// checkPublicIP returns an error if --public-ip is the address of neither this node nor a name
// server. Only the first run of "authd init" stores that address. If a later run with another
// address succeeded, the operator would believe that it had changed the address.
func (c *initClusterCmd) checkPublicIP(s *session) error {
	if peer, _ := netip.ParseAddrPort(c.PeerAddress()); !c.PublicIP.IsValid() || c.PublicIP == peer.Addr() {
		return nil
	}
	servers, err := s.ownNameServers()
	hasIP := func(ns api.NameServer) bool { return slices.Contains(ns.Addresses, c.PublicIP.String()) }
	if err != nil || len(servers) == 0 || slices.ContainsFunc(servers, hasIP) {
		return err
	}
	return fmt.Errorf("--public-ip cannot change the address: %s already has %s. If that is right, repeat the "+
		"command with it. If not, see docs/how-to/troubleshooting.md#authd-init-got-the-wrong-address",
		servers[0].Name, strings.Join(servers[0].Addresses, " and "))
}

// applyNames sets the platform's name and brand label if they were given, because an earlier run
// may have created the cluster with others.
func (c *initClusterCmd) applyNames(s *session) (err error) {
	var change api.SettingsChange
	if c.Name != "" {
		change.Name = &c.Name
	}
	if c.BrandLabel != "" {
		change.BrandLabel = &c.BrandLabel
	}
	if change.Name != nil || change.BrandLabel != nil {
		_, err = s.api.UpdateSettings(s.Ctx, change)
	}
	return err
}

// ensureDefaultPool creates the default pool if there is no pool. If this machine will send the
// pool's mail, it first sets up the agent.
//
// If "authd init" is repeated, it finds the pool and skips both steps. So the operator need not
// repeat --mail-server-ip, and the agent never gets a new token in place of one that was revoked.
func (c *initClusterCmd) ensureDefaultPool(ps *platformSetup) error {
	if pools, err := ps.api.ListPools(ps.Ctx); err != nil || len(pools) > 0 {
		return err
	}
	mailAddrs := c.MailServerIP
	if len(mailAddrs) == 0 {
		mailAddrs = []netip.Addr{ps.publicAddr}
	}
	senders := mailAddrs
	if c.Restore == "" && slices.Contains(mailAddrs, ps.publicAddr) {
		if err := c.EnableAgent(ps.Env, ps.api); err != nil {
			return fmt.Errorf("set up the agent: %w", err)
		}
		// Postfix sends over IPv6 if it can, but nothing shows that it can be reached that way.
		if ip := node.StableIPv6(); ip.IsValid() && !slices.Contains(senders, ip) {
			senders = slices.Concat(senders, []netip.Addr{ip})
		}
	}
	return ps.createDefaultPool(senders, mailAddrs)
}

// A platformSetup holds the state of "authd init" while it configures the first platform zone of a
// cluster.
type platformSetup struct {
	*session
	zoneName   string // if empty, the existing zone is used
	publicAddr netip.Addr
}

// ensureZone creates the platform zone and its name servers, unless the cluster has a zone.
func (ps *platformSetup) ensureZone() error {
	zones, err := ps.api.ListZones(ps.Ctx)
	if err != nil {
		return err
	}
	if err := checkInitialZone(zones, ps.zoneName); err != nil {
		return err
	}
	if len(zones) > 0 {
		ps.zoneName = cmp.Or(ps.zoneName, zones[0].Zone)
		return nil
	}
	if ps.zoneName == "" {
		return cmdenv.Usagef(missingZone)
	}
	for _, label := range []string{"ns1", "ns2"} {
		// Create both name servers now, because customers copy their names. The second can move to
		// another machine later.
		_, err := ps.api.GetNameserver(ps.Ctx, label)
		if api.HasCode(err, api.CodeNotFound) {
			err = ps.setNameServerAddress(label, ps.publicAddr, api.SkipAddressCheck())
		}
		if err != nil {
			return err
		}
	}
	_, err = ps.api.SetZone(ps.Ctx, ps.zoneName, api.ZoneSettings{})
	return err
}

func (s *session) setNameServerAddress(name string, ip netip.Addr, options ...api.RequestOption) error {
	_, err := s.api.SetNameserver(s.Ctx, name, api.NameServerSettings{Addresses: []string{ip.String()}}, options...)
	return err
}

// letsEncryptDirectoryURL is the ACME directory of the CA that issues the setup page's certificate.
const letsEncryptDirectoryURL = "https://acme-v02.api.letsencrypt.org/directory"

// enableSetupPage sets the public address of the setup page and enables its certificate, unless an
// address is already set. The zone must be delegated first, so that the CA can resolve it.
func (ps *platformSetup) enableSetupPage() error {
	settings, err := ps.api.GetSettings(ps.Ctx)
	if err != nil || settings.SetupBaseURL != "" {
		return err
	}
	_, err = ps.api.UpdateSettings(ps.Ctx, api.SettingsChange{
		ACMEDirectory: new(cmp.Or(settings.ACMEDirectory, letsEncryptDirectoryURL)),
		SetupBaseURL:  new(node.DefaultSetupBaseURL(ps.zoneName)),
	})
	return err
}

// createDefaultPool creates the default pool, whose SPF record allows the addresses in senders. It
// also creates the name mx1 in the platform zone, with the addresses mxAddrs, and makes that the
// pool's MX host for bounces.
func (ps *platformSetup) createDefaultPool(senders, mxAddrs []netip.Addr) error {
	var spf []string
	for _, addr := range senders {
		spf = append(spf, spfMechanism(addr.String()))
	}
	values := map[string][]string{}
	for _, addr := range mxAddrs {
		recordType := addressType(addr)
		values[recordType] = append(values[recordType], addr.String())
	}
	for recordType, list := range values {
		change := api.RecordChange{Name: "mx1", Type: recordType, TTL: 3600, Values: list}
		if _, err := ps.api.UpdateRecord(ps.Ctx, ps.zoneName, change); err != nil {
			return err
		}
	}
	_, err := ps.api.SetPool(ps.Ctx, "default", api.PoolSettings{SPF: spf, MX: []string{"mx1." + ps.zoneName}})
	return err
}

// addressType returns the type of the record that holds ip.
func addressType(ip netip.Addr) string {
	if ip.Is6() {
		return "AAAA"
	}
	return "A"
}

// parentDomain returns the domain that contains the platform zone, or "" if the zone is registered
// itself.
func (ps *platformSetup) parentDomain() string {
	if isRegistrableDomain(ps.zoneName) {
		return ""
	}
	_, parent, _ := strings.Cut(ps.zoneName, ".")
	return parent
}

// printDelegation prints the records that the parent zone needs.
func (ps *platformSetup) printDelegation(check api.ParentDelegationCheck) error {
	instruction := "Enter these name servers and their addresses at the registrar of " + ps.zoneName
	if parent := ps.parentDomain(); parent != "" {
		instruction = "Add these records at the DNS provider of " + parent
	}
	return ps.printTableOrJSON(nil, func(w io.Writer) {
		fmt.Fprintf(w, "\n%s:\n", instruction)
		for _, r := range check.Expected.Records {
			for _, value := range r.Values {
				writeRow(w, "  "+r.Name, r.Type, value)
			}
		}
	})
}

// waitForDelegation updates check until the parent zone has the right records.
func (ps *platformSetup) waitForDelegation(check *api.ParentDelegationCheck) (err error) {
	for previous, printed := "", ""; check.Status != "match"; {
		current := formatDelegationProblems(*check)
		if current == previous && current != printed {
			// Print a problem only after two checks agree, because the user may be editing the
			// records.
			fmt.Fprint(ps.Stdout, current)
			printed = current
		}
		previous = current
		if err := ps.Sleep(delegationPollInterval); err != nil {
			return err
		}
		if *check, err = ps.api.CheckZoneDelegation(ps.Ctx, ps.zoneName); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(ps.Stdout, "Delegation of %s confirmed in the parent zone.\n", ps.zoneName)
	return err
}

// formatDelegationProblems describes the incorrect records in the parent zone, one per line. It
// does not mention a delegation that is missing altogether.
func formatDelegationProblems(c api.ParentDelegationCheck) (text string) {
	if c.Status == "unknown" {
		text = fmt.Sprintf("  Cannot check the delegation yet: %s\n"+
			"  If this lasts, check that this machine may send to any address on UDP and TCP port 53.\n", c.Detail)
	}
	for _, d := range c.Differences {
		if d.Kind != "not_delegated" {
			text += "  " + describeDifference(d) + "\n"
		}
	}
	return text
}

// printNextSteps prints the steps that remain before the installation is ready for production.
func (c *initClusterCmd) printNextSteps(ps *platformSetup) error {
	text := "\n"
	if _, err := os.Stat(c.RecoveryFile); err == nil {
		text += "Copy " + c.RecoveryFile + " to a safe place. You need it to restore a backup.\n"
	}
	cluster, _ := ps.api.GetStatus(ps.Ctx) // only the advice depends on it
	if len(cluster.Nodes) == 1 {
		text += "This cluster has only one node. While it is down, receivers cannot verify your customers' mail.\n" +
			"Add two more nodes before production use. See: authd node add --help\n"
	}
	if c.UsesSystemd() {
		text += "Nightly backups are saved in " + node.BackupDir + ". Copy them to another machine.\n"
	} else {
		text += "Without systemd, no backups are scheduled. See: authd backup save --help\n"
	}
	isMailServer := false
	if pool, err := ps.api.GetPool(ps.Ctx, "default"); err == nil {
		isMailServer = spfAllows(pool.SPF, ps.publicAddr) // a repeated command may lack --mail-server-ip
		text += mailServerAdvice(pool.SPF, c.MailServerIP)
		text += ipv6Advice(pool.SPF, ps.publicAddr, node.SourceIPv6())
	}
	if cluster.Domains.Total == 0 {
		// The operator's own domain is the easiest one to try.
		text += fmt.Sprintf(firstCustomerSteps, cmp.Or(ps.parentDomain(), "customer.example"))
		if isMailServer {
			text += "Then have Postfix sign. The command shows each change, and asks first:\n  authd agent connect\n"
		}
	}
	_, err := fmt.Fprint(ps.Stdout, text)
	return err
}

// firstCustomerSteps has the commands of steps 2 and 3 in docs/how-to/install.md.
const firstCustomerSteps = `
Next, if you will count clicks, give the address of the web server for links:
  authd pool set default --tracking ADDRESS
Then add your first customer:
  authd tenant add acme
  authd domain add news.%s --tenant acme
`

// spfAllows reports whether one of the terms of an SPF record lists ip.
func spfAllows(spf []string, ip netip.Addr) bool {
	var allowed dmarc.SourceClassifier
	allowed.AddSPF(spf)
	return allowed.Classify(ip) == "platform"
}

// mailServerAdvice returns advice for the operator if spf, the SPF terms of the default pool, lacks
// one of the addresses in --mail-server-ip. That happens if the pool comes from an earlier run of
// "authd init" or from a backup. Otherwise it returns "".
func mailServerAdvice(spf []string, addrs []netip.Addr) string {
	for _, addr := range addrs {
		if !spfAllows(spf, addr) {
			return fmt.Sprintf("\n--mail-server-ip had no effect: the pool default already exists, without %s.\n"+
				"To change its SPF and MX records, see: authd pool set --help\n", addr)
		}
	}
	return ""
}

// ipv6Advice returns advice on how to keep the mail that this machine sends over IPv6 from being
// refused. It returns "" if the machine has no public IPv6 address, or if it is no mail server
// because spf, the SPF terms of the default pool, does not allow the address public.
func ipv6Advice(spf []string, public, ipv6 netip.Addr) string {
	if !ipv6.IsValid() || ipv6.IsPrivate() || !spfAllows(spf, public) {
		return ""
	}
	const useIPv4 = "  postconf -e inet_protocols=ipv4 && systemctl restart postfix\n"
	if spfAllows(spf, ipv6) {
		return fmt.Sprintf("\nThis machine can also send over IPv6, which SPF allows. Large receivers refuse that mail\n"+
			"unless %s has reverse DNS. Ask your provider for that, or else make Postfix use IPv4:\n"+useIPv4, ipv6)
	}
	return fmt.Sprintf("\nThis machine can also send over IPv6, and that mail fails SPF. Make Postfix use IPv4:\n"+
		useIPv4+
		"Or, if %s is permanent and has reverse DNS, allow it:\n"+
		"  authd pool set default --spf %s,ip6:%[1]s\n", ipv6, strings.Join(spf, ","))
}

// moveLostNameServers points all of authd's own name servers at this machine, after a backup was
// restored because the nodes were lost. It changes no SPF or MX record, because a mail server may
// still run at the address of a lost node.
func (ps *platformSetup) moveLostNameServers() error {
	servers, err := ps.ownNameServers()
	if err != nil {
		return err
	}
	for _, s := range servers {
		if mayLeadOnlyTo(s, ps.publicAddr) {
			continue
		}
		if err := ps.setNameServerAddress(s.Name, ps.publicAddr, api.SkipAddressCheck()); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(ps.Stdout, "The name servers now use %s. SPF and MX records are unchanged.\n"+
		"To resume mail, continue with \"Restore a backup\" in docs/how-to/recovery.md.\n", ps.publicAddr)
	return err
}

// mayLeadOnlyTo reports whether all addresses of the name server probably belong to the machine at
// ip. That is so if ip is its only address, or if it has ip and just one more address, of the other
// IP version.
func mayLeadOnlyTo(server api.NameServer, ip netip.Addr) bool {
	list := server.Addresses
	isDualStack := len(list) == 2 && strings.Contains(list[0], ":") != strings.Contains(list[1], ":")
	return slices.Contains(list, ip.String()) && (len(list) == 1 || isDualStack)
}
