package cli

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// checkRestore reads the backup, and tries whether this node can open the keys in it. A new node gets its keys from the recovery file, so that file is
// tried before this machine becomes a node.
func (c *startCmd) checkRestore(a *cmdenv.Env) error {
	if _, err := os.Stat(node.RecoveryFile); err != nil {
		return fmt.Errorf("the recovery file opens the backup: copy it to %s, and type the same again: %w", node.RecoveryFile, err)
	}
	defer debug.FreeOSMemory() // the backup took as much as the node needs
	check := node.InspectBackupCmd{IdentityFlag: node.IdentityFlag{Identity: node.RecoveryFile}, File: c.Restore, KEK: node.InstalledKEKFile(), KEKCommand: c.KEKCommand}
	return check.Run(&cmdenv.Env{Ctx: a.Ctx, Stdout: io.Discard})
}

// restore gives a new node the data of a lost cluster, before the node has a zone. An empty zone would say that no customer has a key, and
// receivers would reject mail that they otherwise try again.
func (f *firstZone) restore(backup string) error {
	view, err := f.api.Cluster(f.Ctx)
	if err != nil {
		return err
	}
	if len(view.Nodes) > 1 {
		return cmdenv.Usagef("--restore is for the first new machine, and this cluster has %d nodes: authd backup restore replaces their data", len(view.Nodes))
	}
	f.restored = true
	there := false // customers, whom an interrupted attempt may have restored
	for _, err := range f.api.Domains(f.Ctx, api.DomainFilter{}) {
		if err != nil {
			return err
		}
		there = true
		break
	}
	if there {
		fmt.Fprintf(f.Stdout, "This cluster has customers already, so its data is kept. To replace it with the backup: authd backup restore %s --identity %s\n", backup, node.RecoveryFile)
	} else {
		c := backupRestoreCmd{clientFlags: clientFlags{Yes: true}, IdentityFlag: node.IdentityFlag{Identity: node.RecoveryFile}, File: backup}
		if err := c.Run(f.session); err != nil {
			return err
		}
		fmt.Fprintln(f.Stdout, "If you revoked access tokens since then, they are valid again. Revoke them again: authd token list")
	}
	return f.replaceLost()
}

// replaceLost puts this machine's address wherever the backup has that of a lost name server: also in the platform's records and pools,
// because the first machine sends mail, too.
func (f *firstZone) replaceLost() error {
	servers, err := collect(f.api.NameServers(f.Ctx))
	if err != nil {
		return err
	}
	var lost []string
	for _, s := range servers {
		for _, a := range s.Addresses {
			if ip, err := netip.ParseAddr(a); err == nil && ip != f.public && ip.Is4() == f.public.Is4() && !slices.Contains(lost, a) {
				lost = append(lost, a)
			}
		}
	}
	if len(lost) == 0 {
		return nil
	}
	zones, err := collect(f.api.Zones(f.Ctx))
	if err != nil {
		return err
	}
	for _, z := range zones {
		records, err := f.api.Records(f.Ctx, api.ZoneRecords(z.Zone))
		if err != nil {
			return err
		}
		for _, r := range records.Items {
			if _, err := f.api.SetRecord(f.Ctx, api.ZoneRecords(z.Zone), r.Name, r.Type, api.RecordSpec{TTL: r.TTL, Values: f.here(r.Values, lost)}); err != nil {
				return err
			}
		}
	}
	pools, err := collect(f.api.Pools(f.Ctx))
	if err != nil {
		return err
	}
	for _, p := range pools {
		if _, err := f.api.ChangePool(f.Ctx, p.ID, func(p *api.PoolSpec) error {
			p.SPF, p.TrackingHosts.A, p.TrackingHosts.AAAA = f.here(p.SPF, lost), f.here(p.TrackingHosts.A, lost), f.here(p.TrackingHosts.AAAA, lost)
			return nil
		}); err != nil {
			return err
		}
	}
	for _, s := range servers { // last, because they say what was lost
		if _, err := f.api.SetNameServer(f.Ctx, s.Label, api.NameServerSpec{Addresses: []string{f.public.String()}}, api.SkipAddressCheck()); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(f.Stdout, "Name servers, records and SPF that used %s now use %s.\n", strings.Join(lost, " or "), f.public)
	return err
}

// here replaces lost addresses by this machine's.
func (f *firstZone) here(values, lost []string) []string {
	now := values[:0:0]
	for _, v := range values {
		address := strings.TrimPrefix(strings.TrimPrefix(v, "ip4:"), "ip6:")
		if slices.Contains(lost, address) {
			v = strings.TrimSuffix(v, address) + f.public.String()
		}
		if !slices.Contains(now, v) {
			now = append(now, v)
		}
	}
	return now
}
