package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
	"authd/zone"
)

// initClusterCmd implements "authd init".
type initClusterCmd struct {
	Zone         string       `arg:"" optional:"" help:"Platform zone to create: a subdomain of a domain that you own, such as p.acme.example. Customers' records will point to names in it."`
	PublicIP     string       `placeholder:"IP" help:"Public IP address of this machine, if it is behind NAT (default: the address of its network interface)."`
	MailServerIP []netip.Addr `placeholder:"IP" help:"IP addresses of the mail server that sends customers' mail and receives bounces (default: this machine)."`
	Restore      string       `type:"existingfile" placeholder:"BACKUP" help:"Create the cluster from this backup after all nodes are lost. The recovery file decrypts it. Omit the zone."`
	Yes          bool         `env:"AUTHD_YES" help:"Skip confirmation prompts."`

	node.WriteClusterFilesCmd `embed:""`
}

func (initClusterCmd) Help() string {
	return `The node serves DNS, signs mail at ` + node.MilterAddress + `, and saves a backup every night. The command prints the
records that delegate the zone, and waits until they are published. You can interrupt it and run
"authd init" again.

All keys needed to recover from the loss of the disk are stored in ` + node.RecoveryKeyFile + `.

    authd init p.acme.example
    authd init p.acme.example --mail-server-ip 192.0.2.25
    authd init --restore last.snapshot

To start several machines at once, or to run nodes in Kubernetes, generate their files first.
Existing files are never overwritten, so you can rerun the command with an additional --node. Copy
each DIR/<id>/ to /etc/authd-dns on its machine. DIR contains all of the cluster's keys, so store it
securely and not on a node.

    authd init --output-dir ./mail-dns --brand-label mailer \
        --node node-1=192.0.2.11:7301,node-2=192.0.2.12:7301,node-3=192.0.2.13:7301
`
}

func (c *initClusterCmd) Run(env *cmdenv.Env) error {
	switch {
	case c.OutputDir != "" && c.Zone != "":
		return cmdenv.Usagef("--output-dir only writes files and does not add a zone: omit %s", c.Zone)
	case c.OutputDir != "":
		return c.WriteClusterFilesCmd.Run(env)
	case c.Restore != "" && c.Zone != "":
		return cmdenv.Usagef("--restore takes the zone from the backup: omit %s", c.Zone)
	case len(c.Node) > 0:
		return cmdenv.Usagef("--node requires --output-dir; omit both to start a single node on this machine")
	}
	if err := node.CheckCanInstall(); err != nil {
		return err
	}
	if err := node.CheckKEKCommand(c.KEKCommand); err != nil {
		return err
	}
	var err error
	switch {
	case !node.IsInstalled():
		err = c.installNode(env)
	case c.Restore != "":
		if _, err = c.checkBackupRestorable(env); err == nil {
			err = node.AllowRebootstrap(env.Ctx)
		}
	case node.HasLostData():
		_, err = fmt.Fprintln(env.Stdout, "This node has lost its data and is waiting for a copy from the other nodes. If all nodes are lost, run: authd init --restore BACKUP")
	}
	if err != nil {
		return err
	}
	running, err := node.StartLocalNode(env)
	if err != nil {
		return err
	}
	err = c.setUpUnlessNodeExits(env, running)
	if err != nil && env.Ctx.Err() != nil {
		next := `To resume, run "authd init" again`
		if running.InForeground() {
			next = "Stopping this node. " + next
		}
		_, err = fmt.Fprintf(env.Stdout, "\n%s.\n", next)
	}
	if err != nil {
		running.Stop()
	}
	return errors.Join(err, running.Wait())
}

// installNode writes the files that make this machine the first node. It first has the user confirm
// the zone name, or validates the backup if --restore is set.
func (c *initClusterCmd) installNode(env *cmdenv.Env) error {
	if c.Restore == "" && c.Zone == "" {
		return cmdenv.Usagef("missing zone: specify a subdomain of a domain that you own, for example: authd init p.acme.example")
	}
	installer, err := node.NewInstaller(c.PublicIP, c.BrandLabel)
	if err != nil {
		return err
	}
	if c.Restore != "" {
		installer.BackupKEKVersions, err = c.checkBackupRestorable(env)
	} else {
		err = c.confirmZone(env)
	}
	if err != nil {
		return err
	}
	installer.KEKCommand = c.KEKCommand
	return installer.Install(env.Ctx)
}

// confirmZone validates the zone name and, unless --yes is set, asks the user to confirm it.
func (c *initClusterCmd) confirmZone(env *cmdenv.Env) error {
	name, err := zone.ParseName(c.Zone)
	if err != nil {
		return cmdenv.Usagef("invalid zone name %q: %w", c.Zone, err)
	}
	if c.Yes {
		return nil
	}
	question := "Your customers' DNS records will point to " + name.Host() + ", so you cannot rename it later."
	if !isRegistrableDomain(name) {
		question += "\nA short, dedicated domain is better, but its registrar may take up to a day to delegate it."
	}
	question += "\nThis machine's clock shows " + time.Now().UTC().Format("2006-01-02 15:04 UTC") + ". If that is wrong, correct it first: cluster time never moves back."
	question += "\nThe setup page gets a certificate from Let's Encrypt. By continuing, you accept their terms."
	answer, err := env.Prompter()(question + " Continue? (y/n) ")
	if !strings.HasPrefix(strings.ToLower(answer), "y") {
		return errors.Join(errors.New("nothing was changed: answer y to continue, or use --yes"), err)
	}
	return nil
}

// isRegistrableDomain reports whether z is a registrable domain or a public suffix, as opposed to a
// subdomain.
func isRegistrableDomain(z zone.Name) bool {
	registered, err := publicsuffix.EffectiveTLDPlusOne(z.Host())
	return err != nil || registered == z.Host()
}

const (
	nodeReadyPollInterval  = 100 * time.Millisecond
	delegationPollInterval = 2 * time.Second
)

// setUpUnlessNodeExits calls setUpPlatform, and cancels it if a node that runs in the foreground
// exits.
func (c *initClusterCmd) setUpUnlessNodeExits(env *cmdenv.Env, running *node.LocalNode) error {
	ctx, cancel := context.WithCancel(env.Ctx)
	defer cancel()
	go func() {
		select {
		case <-running.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	setupEnv := *env
	setupEnv.Ctx = ctx
	err := c.setUpPlatform(&setupEnv, running)
	if err != nil && ctx.Err() != nil && env.Ctx.Err() == nil {
		return errors.New("the node has stopped, so this machine is not serving DNS. To resume, run authd init again")
	}
	return err
}

// setUpPlatform waits for the node to be ready, creates or restores the platform zone, and waits
// until its parent delegates it.
func (c *initClusterCmd) setUpPlatform(env *cmdenv.Env, running *node.LocalNode) error {
	s, err := newSession(env, &clientFlags{Addr: node.LocalAPISocket, Yes: true})
	if err != nil {
		return err
	}
	for ready := false; !ready; {
		_, err := s.api.GetReadiness(s.Ctx)
		ready = err == nil
		select {
		case <-s.Ctx.Done():
			return s.Ctx.Err()
		case <-time.After(nodeReadyPollInterval):
		}
	}
	publicAddr, err := node.PublicAddress()
	if err != nil {
		return err
	}
	ps := platformSetup{session: s, zoneName: strings.TrimSuffix(c.Zone, "."), publicAddr: publicAddr, mailAddrs: c.MailServerIP}
	if c.Restore != "" {
		if err := ps.restoreBackup(c.Restore); err != nil {
			return err
		}
	}
	if err := ps.ensureZone(); err != nil {
		return err
	}
	if err := node.MarkBootstrapped(); err != nil {
		return err
	}
	fmt.Fprintf(s.Stdout, "This node is serving DNS at %s.\n", publicAddr)
	if err := running.StartMilter(env); err != nil {
		return err
	}
	if node.HasSystemdUnits() {
		if err := node.EnableBackups(s.Ctx, ps.createBackupToken); err != nil {
			return err
		}
	}
	if err := ps.waitForDelegation(); err != nil {
		return err
	}
	if err := ps.enableSetupPage(); err != nil {
		return err
	}
	return ps.printNextSteps(running)
}

// A platformSetup holds the state of "authd init" while it configures the first platform zone of a
// cluster.
type platformSetup struct {
	*session
	zoneName   string // if empty, the existing zone is used
	publicAddr netip.Addr
	mailAddrs  []netip.Addr // if empty, publicAddr is used

	restoredFromBackup bool // the data came from a backup
}

// ensureZone creates the platform zone, its name servers and the default pool. It leaves those that
// already exist unchanged.
func (ps *platformSetup) ensureZone() error {
	zones, err := collectAll(ps.api.ListZones(ps.Ctx))
	if err != nil {
		return err
	}
	exists := slices.ContainsFunc(zones, func(z api.Zone) bool { return z.Zone == ps.zoneName })
	switch {
	case ps.zoneName == "" && len(zones) == 0:
		return cmdenv.Usagef("this node has no zone yet. Specify one, for example: authd init p.acme.example. " +
			"To restore a lost cluster, run: authd init --restore BACKUP")
	case ps.zoneName == "":
		ps.zoneName = zones[0].Zone
	case !exists && len(zones) > 0:
		return fmt.Errorf("this cluster is already initialized with zone %s. To add another zone, run: authd zone add %s", zones[0].Zone, ps.zoneName)
	}
	for _, label := range []string{"ns1", "ns2"} {
		// Create both name servers now, because customers copy their names. The second can move to
		// another machine later.
		if err := ensureExists(ps.Ctx, ps.api.GetNameserver, label, func() error {
			_, err := ps.api.UpdateNameserver(ps.Ctx, label, api.NameServerSpec{Addresses: []string{ps.publicAddr.String()}}, api.SkipAddressCheck())
			return err
		}); err != nil {
			return err
		}
	}
	if err := ensureExists(ps.Ctx, ps.api.GetZone, ps.zoneName, func() error {
		_, err := ps.api.PutZone(ps.Ctx, ps.zoneName, api.ZoneSpec{})
		return err
	}); err != nil {
		return err
	}
	return ensureExists(ps.Ctx, ps.api.GetPool, "default", ps.createDefaultPool)
}

// letsEncryptDirectoryURL is the ACME directory of the CA that issues the setup page's certificate.
const letsEncryptDirectoryURL = "https://acme-v02.api.letsencrypt.org/directory"

// enableSetupPage sets the public address of the setup page and enables its certificate, unless an
// address is already set. The zone must be delegated first, so that the CA can resolve it.
func (ps *platformSetup) enableSetupPage() error {
	appearance, err := ps.api.GetAppearance(ps.Ctx)
	if err != nil || appearance.SetupBaseURL != "" {
		return err
	}
	if _, err := ps.api.UpdateSettings(ps.Ctx, api.SettingsChange{ACMEDirectory: new(letsEncryptDirectoryURL)}); err != nil {
		return err
	}
	_, err = ps.api.UpdateAppearance(ps.Ctx, api.AppearanceChange{SetupBaseURL: new("https://setup." + ps.zoneName)})
	return err
}

// ensureExists calls add if get reports that the resource with the given ID does not exist.
func ensureExists[T any](ctx context.Context, get func(context.Context, string) (T, error), id string, add func() error) error {
	if _, err := get(ctx, id); !api.HasCode(err, api.CodeNotFound) {
		return err
	}
	return add()
}

// createDefaultPool creates the default pool, with the mail server's addresses in SPF and mx1 as
// the MX host for bounces.
func (ps *platformSetup) createDefaultPool() error {
	mailAddrs := ps.mailAddrs
	if len(mailAddrs) == 0 {
		mailAddrs = []netip.Addr{ps.publicAddr}
	}
	var spf []string
	for _, addr := range mailAddrs {
		prefix := "ip4:"
		if addr.Is6() {
			prefix = "ip6:"
		}
		spf = append(spf, prefix+addr.String())
	}
	if err := ps.setAddressRecords("mx1", mailAddrs...); err != nil {
		return err
	}
	_, err := ps.api.UpdatePool(ps.Ctx, "default", func(p *api.PoolSpec) error {
		p.SPF = spf
		p.MX = []api.MX{{Preference: 10, Host: "mx1." + ps.zoneName + "."}}
		return nil
	})
	return err
}

// setAddressRecords sets the A and AAAA records of a name in the platform zone.
func (ps *platformSetup) setAddressRecords(name string, addrs ...netip.Addr) error {
	values := map[string][]string{}
	for _, addr := range addrs {
		recordType := "A"
		if addr.Is6() {
			recordType = "AAAA"
		}
		values[recordType] = append(values[recordType], addr.String())
	}
	for recordType, list := range values {
		if _, err := ps.api.UpdateRecord(ps.Ctx, api.ZoneRecords(ps.zoneName), api.RecordChange{Name: name, Type: recordType, TTL: 3600, Values: list}); err != nil {
			return err
		}
	}
	return nil
}

func (ps *platformSetup) createBackupToken() (string, error) {
	t, err := ps.api.AddToken(ps.Ctx, api.AddTokenRequest{Scope: "backup", Note: "nightly backup on the first node"})
	return string(t.Secret), err
}

// waitForDelegation prints the records that the parent zone needs, and polls until they are
// published.
func (ps *platformSetup) waitForDelegation() error {
	check, err := ps.api.CheckZoneDelegation(ps.Ctx, ps.zoneName)
	if err != nil {
		return err
	}
	if check.Status != "match" {
		instruction := "Enter these name servers and their addresses at the registrar of " + ps.zoneName
		if name, err := zone.ParseName(ps.zoneName); err == nil && !isRegistrableDomain(name) {
			_, parent, _ := strings.Cut(ps.zoneName, ".")
			instruction = "Add these records at the DNS provider of " + parent
		}
		if err := ps.printTableOrJSON(nil, func(w io.Writer) {
			fmt.Fprintf(w, "\n%s:\n", instruction)
			for _, r := range check.Expected.Records {
				for _, value := range r.Values {
					writeRow(w, "  "+r.Name, r.Type, value)
				}
			}
			fmt.Fprint(w, "Waiting for the delegation. You can press Ctrl-C and resume later with \"authd init\".\n")
		}); err != nil {
			return err
		}
	}
	for previous, printed := "", ""; check.Status != "match"; {
		current := formatDelegationProblems(check)
		if current == previous && current != printed {
			// Print a problem only after two checks agree, because the user may be editing the
			// records.
			fmt.Fprint(ps.Stdout, current)
			printed = current
		}
		previous = current
		select {
		case <-ps.Ctx.Done():
			return ps.Ctx.Err()
		case <-time.After(delegationPollInterval):
		}
		if check, err = ps.api.CheckZoneDelegation(ps.Ctx, ps.zoneName); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(ps.Stdout, "Delegation of %s confirmed in public DNS.\n", ps.zoneName)
	return err
}

// formatDelegationProblems describes the incorrect records in the parent zone, one per line. It
// does not mention a delegation that is missing altogether.
func formatDelegationProblems(c api.ParentDelegationCheck) (text string) {
	if c.Status == "unknown" {
		text = fmt.Sprintf("  Cannot check the delegation yet: %s\n", c.Detail)
	}
	for _, d := range c.Differences {
		if d.Kind != "not_delegated" {
			text += fmt.Sprintf("  %s: %s: %s\n", strings.TrimSuffix(d.Name, "."), d.Message, d.Remedy)
		}
	}
	return text
}

// printNextSteps prints the steps that remain before the installation is ready for production.
func (ps *platformSetup) printNextSteps(running *node.LocalNode) error {
	text := "\n"
	if _, err := os.Stat(node.RecoveryKeyFile); err == nil {
		text += "Copy " + node.RecoveryKeyFile + " to a safe place. You need it to restore a backup.\n"
	}
	if cluster, err := ps.api.GetCluster(ps.Ctx); err == nil && len(cluster.Nodes) == 1 {
		text += "This cluster has only one node. While it is down, receivers cannot verify your customers' mail.\n" +
			"Add two more nodes before production use. See: authd node add --help\n"
	}
	if running.InForeground() {
		text += "No backups are scheduled, because systemd is not available. See: authd backup save --help\n" +
			"This node runs until you press Ctrl-C.\n"
	} else {
		text += "Nightly backups are saved in " + node.BackupDir + ". Copy them to another machine.\n"
	}
	if ps.restoredFromBackup {
		_, err := fmt.Fprint(ps.Stdout, text)
		return err
	}
	customer := "customer.example"
	if name, err := zone.ParseName(ps.zoneName); err == nil && !isRegistrableDomain(name) {
		_, customer, _ = strings.Cut(ps.zoneName, ".") // the operator's own domain is the easiest one to try
	}
	_, err := fmt.Fprintf(ps.Stdout, "%s\nAdd your first customer:  authd add news.%s\n", text, customer)
	return err
}
