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

// checkBackupRestorable verifies that the backup is readable and that its private keys can be
// decrypted. A new node takes its keys from the recovery file, so that file is tested before the
// node is installed. It returns the KEK versions that the backup needs.
func (c *initClusterCmd) checkBackupRestorable(env *cmdenv.Env) ([]uint16, error) {
	if _, err := os.Stat(node.RecoveryKeyFile); err != nil {
		return nil, fmt.Errorf("the recovery file is required to decrypt the backup; copy it to %s and try again: %w", node.RecoveryKeyFile, err)
	}
	defer debug.FreeOSMemory() // reading the backup used as much memory as the node needs
	check := node.VerifyBackupCmd{AgeIdentityFlag: node.AgeIdentityFlag{Identity: node.RecoveryKeyFile}, File: c.Restore, KEKFile: node.InstalledKEKFile(), KEKCommand: c.KEKCommand}
	return check.Verify(&cmdenv.Env{Ctx: env.Ctx, Stdout: io.Discard})
}

// restoreBackup loads the backup of a lost cluster into a new node. It must run before the zone is
// created: an empty zone would deny that the customers' keys exist, and receivers would reject mail
// that they would otherwise retry.
func (ps *platformSetup) restoreBackup(backup string) error {
	cluster, err := ps.api.GetCluster(ps.Ctx)
	if err != nil {
		return err
	}
	if len(cluster.Nodes) > 1 {
		return cmdenv.Usagef("--restore requires a single-node cluster, but this one has %d nodes. To replace its data, use: authd backup restore", len(cluster.Nodes))
	}
	ps.restoredFromBackup = true
	hasDomains := false // an interrupted attempt may have restored them already
	for _, err := range ps.api.ListDomains(ps.Ctx, api.DomainFilter{}) {
		if err != nil {
			return err
		}
		hasDomains = true
		break
	}
	if hasDomains {
		fmt.Fprintf(ps.Stdout, "The backup was not restored, because this cluster already has domains. To replace its data, run: authd backup restore %s --identity %s\n", backup, node.RecoveryKeyFile)
	} else {
		c := backupRestoreCmd{clientFlags: clientFlags{Yes: true}, AgeIdentityFlag: node.AgeIdentityFlag{Identity: node.RecoveryKeyFile}, File: backup}
		if err := c.Run(ps.session); err != nil {
			return err
		}
		fmt.Fprintln(ps.Stdout, "API tokens that were revoked after the backup are valid again. Find and revoke them: authd token list")
	}
	return ps.replaceLostAddresses()
}

// replaceLostAddresses replaces the addresses of the lost name servers with this machine's address.
// It also updates the platform's records and pools, because the first machine sends mail too.
func (ps *platformSetup) replaceLostAddresses() error {
	servers, err := collectAll(ps.api.ListNameservers(ps.Ctx))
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
	zones, err := collectAll(ps.api.ListZones(ps.Ctx))
	if err != nil {
		return err
	}
	for _, z := range zones {
		records, err := ps.api.ListRecords(ps.Ctx, api.ZoneRecords(z.Zone))
		if err != nil {
			return err
		}
		for _, r := range records.Items {
			if _, err := ps.api.UpdateRecord(ps.Ctx, api.ZoneRecords(z.Zone), api.RecordChange{Name: r.Name, Type: r.Type, TTL: r.TTL, Values: ps.substituteAddress(r.Values, lost)}); err != nil {
				return err
			}
		}
	}
	pools, err := collectAll(ps.api.ListPools(ps.Ctx))
	if err != nil {
		return err
	}
	for _, p := range pools {
		if _, err := ps.api.UpdatePool(ps.Ctx, p.ID, func(p *api.PoolSpec) error {
			p.SPF = ps.substituteAddress(p.SPF, lost)
			p.Tracking.A = ps.substituteAddress(p.Tracking.A, lost)
			p.Tracking.AAAA = ps.substituteAddress(p.Tracking.AAAA, lost)
			return nil
		}); err != nil {
			return err
		}
	}
	for _, s := range servers {
		// Update the name servers last, because a retry needs them to find the lost addresses.
		if _, err := ps.api.UpdateNameserver(ps.Ctx, s.Label, api.NameServerSpec{Addresses: []string{ps.publicAddr.String()}}, api.SkipAddressCheck()); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(ps.Stdout, "Name servers, records and SPF that used %s now use %s.\n", strings.Join(lost, " or "), ps.publicAddr)
	return err
}

// substituteAddress returns a copy of values in which every lost address, bare or in an SPF
// mechanism, is replaced with this machine's address. It removes duplicates.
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
