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

// startCmd is `authd start`.
type startCmd struct {
	Zone    string       `arg:"" optional:"" help:"A name below a domain that you have, such as p.acme.example. Your customers' records will point to names in it."`
	Address string       `placeholder:"IP" help:"This machine's public address, if it is behind NAT (default: that of its network interface)."`
	Mail    []netip.Addr `placeholder:"IP" help:"Addresses of the server that sends your customers' mail and takes bounces (default: this machine)."`
	Restore string       `type:"existingfile" placeholder:"BACKUP" help:"All nodes are lost: begin with the data of this backup. The recovery file opens it. Name no zone."`
	Yes     bool         `env:"AUTHD_YES" help:"Don't ask."`

	node.ClusterFiles `embed:""`
}

func (startCmd) Help() string {
	return `Makes this machine the first node: it answers DNS, signs mail at ` + node.MilterAddress + `, and saves a backup each night. The
command prints the records that delegate the zone, and waits for them. You can interrupt it, and type "authd start" again.

All keys that you need if the disk is lost are in ` + node.RecoveryFile + `.

    authd start p.acme.example
    authd start p.acme.example --mail 192.0.2.25
    authd start --restore last.snapshot

To start several machines at once, or nodes in Kubernetes, write their files first. Nothing in the directory is overwritten: with one
more --node, you get the files of one more node. Copy each DIR/<id>/ to /etc/authd-dns on its machine. Then keep DIR in a safe place,
and not on a node: it has all keys of the cluster.

    authd start --files ./mail-dns --brand mailer \
        --node node-1=192.0.2.11:7301,node-2=192.0.2.12:7301,node-3=192.0.2.13:7301
`
}

func (c *startCmd) Run(a *cmdenv.Env) error {
	switch {
	case c.Dir != "" && c.Zone != "":
		return cmdenv.Usagef("--files starts nothing, so it takes no zone: leave out %s", c.Zone)
	case c.Dir != "":
		return c.ClusterFiles.Run(a)
	case c.Restore != "" && c.Zone != "":
		return cmdenv.Usagef("the backup has the zone: leave out %s", c.Zone)
	case len(c.Node) > 0:
		return cmdenv.Usagef("--node is for --files DIR: this machine alone needs no files")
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
		err = c.prepare(a)
	case c.Restore != "":
		if err = c.checkRestore(a); err == nil {
			err = node.AllowRebootstrap(a.Ctx)
		}
	case node.HasLostData():
		_, err = fmt.Fprintln(a.Stdout, "This machine has lost its data, and waits for a copy from the other nodes. If all are lost, type: authd start --restore BACKUP")
	}
	if err != nil {
		return err
	}
	running, err := node.StartLocalNode(a)
	if err != nil {
		return err
	}
	err = c.setUpWhileRunning(a, running)
	if err != nil && a.Ctx.Err() != nil {
		next := `"authd start" goes on from here`
		if running.InForeground() {
			next = "This node stops now. " + next
		}
		_, err = fmt.Fprintf(a.Stdout, "\n%s.\n", next)
	}
	if err != nil {
		running.Stop()
	}
	return errors.Join(err, running.Wait())
}

// prepare makes this machine a node, after a question.
func (c *startCmd) prepare(a *cmdenv.Env) error {
	agree := c.agree
	if c.Restore != "" {
		agree = c.checkRestore
	} else if c.Zone == "" {
		return cmdenv.Usagef("name a zone below a domain that you have, such as: authd start p.acme.example")
	}
	first, err := node.NewInstaller(c.Address, c.Brand)
	if err != nil {
		return err
	}
	if err := agree(a); err != nil {
		return err
	}
	first.KEKCommand = c.KEKCommand
	return first.Install(a.Ctx)
}

// agree asks whether the name of the zone is right.
func (c *startCmd) agree(a *cmdenv.Env) error {
	name, err := zone.ParseName(c.Zone)
	if err != nil {
		return cmdenv.Usagef("%s is not a zone name: %w", c.Zone, err)
	}
	if c.Yes {
		return nil
	}
	question := "Your customers will copy names in " + name.Host() + " into their DNS, so it can never change."
	if !isRegistered(name) {
		question += " A short\ndedicated domain is better, but your registrar may need up to a day."
	}
	question += "\nThe set-up page gets a certificate from Let's Encrypt. With it, you accept their terms."
	answer, err := a.Prompter()(question + " Go on? (y/n) ")
	if !strings.HasPrefix(strings.ToLower(answer), "y") {
		return errors.Join(errors.New("nothing was changed: answer y, or give --yes"), err)
	}
	return nil
}

// isRegistered says whether a zone is a registered domain, and not a name below one.
func isRegistered(z zone.Name) bool {
	registered, err := publicsuffix.EffectiveTLDPlusOne(z.Host())
	return err != nil || registered == z.Host()
}

const (
	startPoll  = 100 * time.Millisecond
	parentPoll = 2 * time.Second
)

// setUpWhileRunning calls setUp, and interrupts it if a node in the foreground ends.
func (c *startCmd) setUpWhileRunning(a *cmdenv.Env, running *node.LocalNode) error {
	ctx, cancel := context.WithCancel(a.Ctx)
	defer cancel()
	go func() {
		select {
		case <-running.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	env := *a
	env.Ctx = ctx
	err := c.setUp(&env, running)
	if err != nil && ctx.Err() != nil && a.Ctx.Err() == nil {
		return errors.New("the node has stopped, so this machine does not answer DNS. To continue, run authd start again")
	}
	return err
}

// setUp makes the zone, and waits until the world finds it.
func (c *startCmd) setUp(a *cmdenv.Env, running *node.LocalNode) error {
	s, err := newSession(a, &clientFlags{Addr: node.LocalAPISocket, Yes: true})
	if err != nil {
		return err
	}
	for ready := false; !ready; {
		_, err := s.api.Ready(s.Ctx)
		ready = err == nil
		select {
		case <-s.Ctx.Done():
			return s.Ctx.Err()
		case <-time.After(startPoll):
		}
	}
	public, err := node.PublicAddress()
	if err != nil {
		return err
	}
	f := firstZone{session: s, name: strings.TrimSuffix(c.Zone, "."), public: public, mail: c.Mail}
	if c.Restore != "" {
		if err := f.restore(c.Restore); err != nil {
			return err
		}
	}
	if err := f.make(); err != nil {
		return err
	}
	if err := node.MarkBootstrapped(); err != nil {
		return err
	}
	fmt.Fprintf(s.Stdout, "This machine is %s, and answers DNS.\n", public)
	if err := running.StartMilter(a); err != nil {
		return err
	}
	if node.HasSystemdUnits() {
		if err := node.EnableBackups(s.Ctx, f.backupToken); err != nil {
			return err
		}
	}
	if err := f.awaitParent(); err != nil {
		return err
	}
	if err := f.open(); err != nil {
		return err
	}
	return f.advise(running)
}

// firstZone is the platform zone with which a cluster begins.
type firstZone struct {
	*session
	name   string // empty: the one that is there
	public netip.Addr
	mail   []netip.Addr // none: public

	restored bool // it has customers already
}

// make makes what customers need: the zone, its name servers, a pool, and the address of the set-up page. What is there stays.
func (f *firstZone) make() error {
	all, err := collect(f.api.Zones(f.Ctx))
	if err != nil {
		return err
	}
	there := slices.ContainsFunc(all, func(z api.Zone) bool { return z.Zone == f.name })
	switch {
	case f.name == "" && len(all) == 0:
		return cmdenv.Usagef("this node has no zone yet. To begin, name one, such as: authd start p.acme.example. If you have lost a cluster: authd start --restore BACKUP")
	case f.name == "":
		f.name = all[0].Zone
	case !there && len(all) > 0:
		return fmt.Errorf("this machine has started with %s already. For a second zone, type: authd zone set %s", all[0].Zone, f.name)
	}
	for _, label := range []string{"ns1", "ns2"} { // customers copy both names, so that the second one can move to another machine
		if err := ensure(f.Ctx, f.api.NameServer, label, func() error {
			_, err := f.api.SetNameServer(f.Ctx, label, api.NameServerSpec{Addresses: []string{f.public.String()}}, api.SkipAddressCheck())
			return err
		}); err != nil {
			return err
		}
	}
	if err := ensure(f.Ctx, f.api.Zone, f.name, func() error {
		_, err := f.api.SetZone(f.Ctx, f.name, api.ZoneSpec{})
		return err
	}); err != nil {
		return err
	}
	return ensure(f.Ctx, f.api.Pool, "default", f.makePool)
}

// letsEncrypt is the CA of the set-up page.
const letsEncrypt = "https://acme-v02.api.letsencrypt.org/directory"

// open gives the set-up page its address and its certificate. The CA must find the zone first.
func (f *firstZone) open() error {
	appearance, err := f.api.Appearance(f.Ctx)
	if err != nil || appearance.Address != "" {
		return err
	}
	if _, err := f.api.ChangeSettings(f.Ctx, api.SettingsChange{ACMEDirectory: new(letsEncrypt)}); err != nil {
		return err
	}
	_, err = f.api.ChangeAppearance(f.Ctx, api.AppearanceChange{Address: new("https://setup." + f.name)})
	return err
}

// ensure adds something that is not there yet.
func ensure[T any](ctx context.Context, get func(context.Context, string) (T, error), id string, add func() error) error {
	if _, err := get(ctx, id); !api.HasCode(err, api.CodeNotFound) {
		return err
	}
	return add()
}

// makePool makes the pool of all customers: the mail server's addresses, and its name for bounces.
func (f *firstZone) makePool() error {
	mail := f.mail
	if len(mail) == 0 {
		mail = []netip.Addr{f.public}
	}
	var spf []string
	for _, a := range mail {
		kind := "ip4:"
		if a.Is6() {
			kind = "ip6:"
		}
		spf = append(spf, kind+a.String())
	}
	if err := f.point("mx1", mail...); err != nil {
		return err
	}
	_, err := f.api.ChangePool(f.Ctx, "default", func(p *api.PoolSpec) error {
		p.SPF, p.MX = spf, []api.MX{{Preference: 10, Host: "mx1." + f.name + "."}}
		return nil
	})
	return err
}

// point gives a name in the zone its addresses.
func (f *firstZone) point(name string, to ...netip.Addr) error {
	values := map[string][]string{}
	for _, a := range to {
		kind := "A"
		if a.Is6() {
			kind = "AAAA"
		}
		values[kind] = append(values[kind], a.String())
	}
	for kind, list := range values {
		if _, err := f.api.SetRecord(f.Ctx, api.ZoneRecords(f.name), name, kind, api.RecordSpec{TTL: 3600, Values: list}); err != nil {
			return err
		}
	}
	return nil
}

func (f *firstZone) backupToken() (string, error) {
	t, err := f.api.AddToken(f.Ctx, api.NewToken{Scope: "backup", Note: "nightly backup on the first node"})
	return string(t.Token), err
}

// awaitParent prints the records that the zone needs in the zone above, and waits for them.
func (f *firstZone) awaitParent() error {
	check, err := f.api.CheckZoneParent(f.Ctx, f.name)
	if err != nil {
		return err
	}
	if check.Status != "same" {
		where := "Enter these name servers and their addresses at the registrar of " + f.name
		if name, err := zone.ParseName(f.name); err == nil && !isRegistered(name) {
			_, above, _ := strings.Cut(f.name, ".")
			where = "Add these records at the DNS provider of " + above
		}
		if err := f.show(nil, func(w io.Writer) {
			fmt.Fprintf(w, "\n%s:\n", where)
			for _, r := range check.Want.Records {
				for _, value := range r.Values {
					row(w, "  "+r.Name, r.Type, value)
				}
			}
			fmt.Fprint(w, "Waiting for them. You can press Ctrl-C: \"authd start\" goes on from here.\n")
		}); err != nil {
			return err
		}
	}
	for before, printed := "", ""; check.Status != "same"; {
		now := complaints(check)
		if now == before && now != printed { // not while the records are being changed
			fmt.Fprint(f.Stdout, now)
			printed = now
		}
		before = now
		select {
		case <-f.Ctx.Done():
			return f.Ctx.Err()
		case <-time.After(parentPoll):
		}
		if check, err = f.api.CheckZoneParent(f.Ctx, f.name); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(f.Stdout, "Found: public DNS delegates %s here.\n", f.name)
	return err
}

// complaints are what is wrong with records that are there. Those that are missing need no words.
func complaints(c api.ParentCheck) (text string) {
	if c.Status == "unknown" {
		text = fmt.Sprintf("  Nobody knows yet whether they are there: %s\n", c.Detail)
	}
	for _, d := range c.Differences {
		if d.Kind != "undelegated" {
			text += fmt.Sprintf("  %s: %s: %s\n", strings.TrimSuffix(d.Name, "."), d.Message, d.Remedy)
		}
	}
	return text
}

// advise says what is missing before somebody depends on this machine.
func (f *firstZone) advise(running *node.LocalNode) error {
	text := "\n"
	if _, err := os.Stat(node.RecoveryFile); err == nil {
		text += "Copy " + node.RecoveryFile + " to a safe place. It opens the backups.\n"
	}
	if view, err := f.api.Cluster(f.Ctx); err == nil && len(view.Nodes) == 1 {
		text += "This is one machine. While it is off, receivers cannot verify your customers' mail.\n" +
			"Before you depend on it, add two more machines: authd node add --help\n"
	}
	if running.InForeground() {
		text += "No backups are scheduled, because there is no systemd: authd backup save --help\n" +
			"This node runs until you press Ctrl-C.\n"
	} else {
		text += "Copy the nightly backups to another place, too: they are in " + node.BackupDir + ".\n"
	}
	if f.restored {
		_, err := fmt.Fprint(f.Stdout, text)
		return err
	}
	customer := "customer.example"
	if name, err := zone.ParseName(f.name); err == nil && !isRegistered(name) {
		_, customer, _ = strings.Cut(f.name, ".") // a name of the operator's own is the easiest one
	}
	_, err := fmt.Fprintf(f.Stdout, "%s\nAdd your first customer:  authd add news.%s\n", text, customer)
	return err
}
