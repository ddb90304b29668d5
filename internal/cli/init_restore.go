package cli

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

const restoreInPlaceAdvice = "To replace the cluster's data, run: authd backup restore %s --identity %s\n"

// restoreBackup loads the backup of a lost cluster into a new node. It must run before the zone is
// created: an empty zone would deny that the customers' keys exist, and receivers would reject mail
// that they would otherwise retry.
func (ps *platformSetup) restoreBackup(in *node.Installer, backup, recoveryFile string) error {
	cluster, err := ps.api.GetStatus(ps.Ctx)
	if err != nil {
		return err
	}
	if len(cluster.Nodes) > 1 {
		return cmdenv.Usagef("--restore requires a single-node cluster, but this one has %d nodes. "+
			"To replace its data, use: authd backup restore", len(cluster.Nodes))
	}
	hasDomains := false // an interrupted attempt may have restored them already
	for _, err := range ps.api.ListDomains(ps.Ctx, api.DomainFilter{}) {
		if err != nil {
			return err
		}
		hasDomains = true
		break
	}
	if hasDomains {
		fmt.Fprintln(ps.Stdout, "The backup was not restored, because this cluster already has domains.")
		fmt.Fprintf(ps.Stdout, restoreInPlaceAdvice, backup, recoveryFile)
	} else {
		if err := in.ForgetMilterToken(); err != nil {
			return err
		}
		c := backupRestoreCmd{
			clientFlags:     clientFlags{Yes: true},
			AgeIdentityFlag: node.AgeIdentityFlag{Identity: recoveryFile},
			File:            backup,
		}
		if err := c.Run(ps.session); err != nil {
			return err
		}
		fmt.Fprintln(ps.Stdout, "API tokens that were revoked after the backup are valid again. "+
			"Find and revoke them: authd token list")
	}
	return ps.replaceLostAddresses()
}

// replaceLostAddresses replaces the addresses of the lost name servers with this machine's address.
// It also updates the platform's records and pools, because the first machine sends mail too.
func (ps *platformSetup) replaceLostAddresses() error {
	servers, err := ps.ownNameServers()
	if err != nil {
		return err
	}
	var lost []string
	for _, s := range servers {
		for _, addr := range s.Addresses {
			ip, err := netip.ParseAddr(addr)
			sameFamily := err == nil && ip.Is4() == ps.publicAddr.Is4()
			if sameFamily && ip != ps.publicAddr && !slices.Contains(lost, addr) {
				lost = append(lost, addr)
			}
		}
	}
	if len(lost) == 0 {
		return nil
	}
	zones, err := ps.api.ListZones(ps.Ctx)
	if err != nil {
		return err
	}
	for _, z := range zones {
		records, err := ps.api.ListRecords(ps.Ctx, z.Zone)
		if err != nil {
			return err
		}
		for _, r := range records.Items {
			change := api.RecordChange{Name: r.Name, Type: r.Type, TTL: r.TTL, Values: ps.substituteAddress(r.Values, lost)}
			if _, err := ps.api.UpdateRecord(ps.Ctx, z.Zone, change); err != nil {
				return err
			}
		}
	}
	pools, err := ps.api.ListPools(ps.Ctx)
	if err != nil {
		return err
	}
	for _, p := range pools {
		p, err := ps.api.GetPool(ps.Ctx, p.ID) // for its ETag
		if err != nil {
			return err
		}
		settings := api.PoolSettings{
			SPF:      ps.substituteAddress(p.SPF, lost),
			Tracking: ps.substituteAddress(p.Tracking, lost),
		}
		if _, err := ps.api.SetPool(ps.Ctx, p.ID, settings, api.IfUnchanged(p.ETag)); err != nil {
			return err
		}
	}
	for _, s := range servers {
		// Update the name servers last, because a retry needs them to find the lost addresses.
		if err := ps.setNameServerAddress(s.Name, ps.publicAddr, api.SkipAddressCheck()); err != nil {
			return err
		}
	}
	_, err = fmt.Fprintf(ps.Stdout, "Name servers, records and SPF that used %s now use %s.\n",
		strings.Join(lost, " or "), ps.publicAddr)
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
