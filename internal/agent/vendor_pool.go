package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/api"
)

// vendorWait is how long a stolen key stays valid if the vendor does not have the next one yet. After an emergency for 10,000
// domains, a vendor that takes one call a second needs six hours until all are known to sign with their new keys.
const vendorWait = "12h"

// Vendors are the names of the mail vendors that authd knows.
func Vendors() []string { return slices.Sorted(maps.Keys(vendors)) }

// HasOwnKeys says whether a mail vendor signs with keys of its own, and has authd publish them.
func HasOwnKeys(vendor string) bool { return vendors[vendor].ownKeys }

// SetVendor has a pool send through a mail vendor, with an account in a region. Nodes know no vendors: to them, these are settings
// like others.
func SetVendor(p *api.PoolSpec, name, region string) error {
	kind, ok := vendors[name]
	if !ok {
		return fmt.Errorf("--vendor: %q: want %s or none", name, strings.Join(Vendors(), ", "))
	}
	p.Vendor, p.OwnFrom = name, false
	if err := kind.pool(p, region); err != nil {
		return fmt.Errorf("--region: %w", err)
	}
	p.SPFAll, p.DKIM.Algorithms, p.DKIM.EmergencyWait = "~all", []string{"rsa2048"}, vendorWait
	return nil
}
