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
func (c *startCmd) checkRestore(env *cmdenv.Env) error {
	if _, err := os.Stat(node.RecoveryFile); err != nil {
		return fmt.Errorf("the recovery file opens the backup: copy it to %s, and type the same again: %w", node.RecoveryFile, err)
	}
	defer debug.FreeOSMemory() // the backup took as much as the node needs
	check := node.InspectBackupCmd{IdentityFlag: node.IdentityFlag{Identity: node.RecoveryFile}, File: c.Restore, KEK: node.InstalledKEKFile(), KEKCommand: c.KEKCommand}
	return check.Run(&cmdenv.Env{Ctx: env.Ctx, Stdout: io.Discard})
}

// restore gives a new node the data of a lost cluster, before the node has a zone. An empty zone would say that no customer has a key, and
// receivers would reject mail that they otherwise try again.
func (ps *platformSetup) restoreBackup(backup string) error {
	cluster, err := ps.api.Cluster(ps.Ctx)
	if err != nil {
		return err
	}
	if len(cluster.Nodes) > 1 {
		return cmdenv.Usagef("--restore is for the first new machine, and this cluster has %d nodes: authd backup restore replaces their data", len(cluster.Nodes))
	}
	ps.restored = true
	hasDomains := false // customers, whom an interrupted attempt may have restored
	for _, err := range ps.api.Domains(ps.Ctx, api.DomainFilter{}) {
		if err != nil {
			return err
		}
		hasDomains = true
		break
	}
	if hasDomains {
		fmt.Fprintf(ps.Stdout, "This cluster has customers already, so its data is kept. To replace it with the backup: authd backup restore %s --identity %s\n", backup, node.RecoveryFile)
	} else {
		c := backupRestoreCmd{clientFlags: clientFlags{Yes: true}, IdentityFlag: node.IdentityFlag{Identity: node.RecoveryFile}, File: backup}
		if err := c.Run(ps.session); err != nil {
			return err
		}
		fmt.Fprintln(ps.Stdout, "If you revoked access tokens since then, they are valid again. Revoke them again: authd token list")
	}
	return ps.replaceLostAddresses()
}

// replaceLost puts this machine's address wherever the backup has that of a lost name server: also in the platform's records and pools,
// because the first machine sends mail, too.
func (ps *platformSetup) replaceLostAddresses() error {
	servers, err := collectAll(ps.api.NameServers(ps.Ctx))
	if err != nil {
		return err
	}
	var lost []string
	for _, s := range servers {
		for _, addr := range s.Addresses {
			if ip, err := netip.ParseAddr(addr); err == nil && ip != ps.publicAddr && ip.Is4() == ps.publicAddr.Is4() && !slices.Contains(lost, addr) {
				lost = append(lost, addr)
			}
		}
	}
	if len(lost) == 0 {
		return nil
	}
	zones, err := collectAll(ps.api.Zones(ps.Ctx))
	if err != nil {
		return err
	}
	for _, z := range zones {
		records, err := ps.api.Records(ps.Ctx, api.ZoneRecords(z.Zone))
		if err != nil {
			return err
		}
		for _, r := range records.Items {
			if _, err := ps.api.SetRecord(ps.Ctx, api.ZoneRecords(z.Zone), r.Name, r.Type, api.RecordSpec{TTL: r.TTL, Values: ps.substituteAddress(r.Values, lost)}); err != nil {
				return err
			}
		}
	}
	pools, err := collectAll(ps.api.Pools(ps.Ctx))
	if err != nil {
		return err
	}
	for _, p := range pools {
		if _, err := ps.api.ChangePool(ps.Ctx, p.ID, func(p *api.PoolSpec) error {
			p.SPF, p.TrackingHosts.A, p.TrackingHosts.AAAA = ps.substituteAddress(p.SPF, lost), ps.substituteAddress(p.TrackingHosts.A, lost), ps.substituteAddress(p.TrackingHosts.AAAA, lost)
			return nil
		}); err != nil {
			return err
		}
	}
	for _, s := range servers { // last, because they say what was lost
		if _, err := ps.api.SetNameServer(ps.Ctx, s.Label, api.NameServerSpec{Addresses: []string{ps.publicAddr.String()}}, api.SkipAddressCheck()); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(ps.Stdout, "Name servers, records and SPF that used %s now use %s.\n", strings.Join(lost, " or "), ps.publicAddr)
	return err
}

// here replaces lost addresses by this machine's.
func (ps *platformSetup) substituteAddress(values, lost []string) []string {
	out := values[:0:0]
	for _, v := range values {
		address := strings.TrimPrefix(strings.TrimPrefix(v, "ip4:"), "ip6:")
		if slices.Contains(lost, address) {
			v = strings.TrimSuffix(v, address) + ps.publicAddr.String()
		}
		if !slices.Contains(out, v) {
			out = append(out, v)
		}
	}
	return out
}
