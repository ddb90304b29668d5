package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/mailvendor"
)

// setVendor configures p to send through the mail vendor given by --vendor. It returns an error if
// that would drop existing SPF mechanisms or MX hosts, unless --spf and --mx replace them
// explicitly. Otherwise mail from the pool's other senders would fail SPF, and their bounces would
// be lost.
func (c *poolArgs) setVendor(p *api.PoolSpec) error {
	if c.Vendor == "none" {
		p.Vendor, p.RequiresExactFrom = "", false
		return nil
	}
	spf, mx := p.SPF, p.MX
	if err := mailvendor.ConfigurePool(p, c.Vendor, c.Region); err != nil {
		return cmdenv.Usagef("%v", err)
	}
	spf = slices.DeleteFunc(slices.Clone(spf), func(item string) bool { return c.SPF != nil || slices.Contains(p.SPF, item) })
	mx = slices.DeleteFunc(slices.Clone(mx), func(item api.MX) bool { return c.MX != nil || slices.Contains(p.MX, item) })
	var lost []string
	if len(spf) > 0 {
		lost = append(lost, "SPF "+strings.Join(spf, " "))
	}
	if len(mx) > 0 {
		lost = append(lost, "bounce MX "+formatMXHosts(mx))
	}
	if len(lost) > 0 {
		return cmdenv.Usagef("--vendor: pool %s has other senders: use a separate pool for the vendor, or specify the complete --spf and --mx lists. The vendor's preset would delete %s",
			c.Pool, strings.Join(lost, ", and "))
	}
	return nil
}

// unusedVendorAccounts returns the names of the accounts at a vendor if no pool uses that vendor
// any more. It returns nil if a request fails, because "authd signer list" shows the same
// information.
func (s *session) unusedVendorAccounts(kind string) (names []string) {
	if kind == "" {
		return nil
	}
	for p, err := range s.api.ListPools(s.Ctx) {
		if err != nil || p.Vendor == kind {
			return nil
		}
	}
	list, err := s.api.ListSigners(s.Ctx)
	if err != nil {
		return nil
	}
	for _, v := range list.Vendors {
		if v.AccountStatus.Kind == kind {
			names = append(names, v.Name)
		}
	}
	return names
}

// printUnusedVendors prints the cleanup steps for vendor accounts that no pool uses any more.
func printUnusedVendors(w io.Writer, vendors []string) {
	for _, name := range vendors {
		fmt.Fprintf(w, "No pool uses mail vendor %s any longer. %s\n", name, api.VendorExitAdvice(name))
	}
}
