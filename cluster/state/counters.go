package state

import (
	"authd/keys"
	"authd/zone"
)

// These are the kinds of counters that are derived from the domains.
const (
	countByState = iota
	countByStatus
	countByTenant
	countUnprovenByTenant
	countByPool
	countCNAMEByPool
	countByNameServer
	countByPlatformZone
	countKeysByKEK
)

// A counter identifies one count by its kind, and the name or number of the object that has it.
type counter struct {
	kind, number uint32
	name         string
}

// A tally holds changes to counters that have not been stored yet.
type tally map[counter]int

// add adds n to each counter that includes d, which may be nil. It alone defines the counters, both
// for storing a domain and for loading a snapshot.
func (c tally) add(d *Domain, n int) {
	if d == nil {
		return
	}
	c[counter{kind: countByState, number: uint32(d.State)}] += n
	c[counter{kind: countByStatus, number: uint32(d.Status())}] += n
	c[counter{kind: countByTenant, name: d.Tenant}] += n
	if d.isUnproven() {
		c[counter{kind: countUnprovenByTenant, name: d.Tenant}] += n
	}
	c[counter{kind: countByPool, name: d.Pool}] += n
	if d.Mode == zone.ModeCNAME {
		c[counter{kind: countCNAMEByPool, name: d.Pool}] += n
	}
	for _, s := range d.Servers {
		c[counter{kind: countByNameServer, name: s.Server}] += n
	}
	for _, number := range d.platformZoneNumbers() {
		c[counter{kind: countByPlatformZone, number: number}] += n
	}
	for s := range d.Slots() {
		if sealed := s.Key.SealedPrivateKey; len(sealed) > 0 {
			c[counter{kind: countKeysByKEK, number: uint32(keys.SealingKEKVersion(sealed))}] += n
		}
	}
}

// storeTally adds changes to the stored counters. The order does not affect the result.
func (w *writer) storeTally(changes tally) {
	for c, n := range changes {
		if n == 0 {
			continue
		}
		switch c.kind {
		case countByState:
			w.domainCounts.byState[c.number] += n
		case countByStatus:
			w.domainCounts.byStatus[c.number] += n
		case countByTenant:
			w.accounts.AdjustDomainCount(c.name, n)
		case countUnprovenByTenant:
			w.accounts.AdjustUnprovenDomainCount(c.name, n)
		case countByPool:
			w.platformConfig.AdjustPoolDomainCounts(c.name, n, 0)
		case countCNAMEByPool:
			w.platformConfig.AdjustPoolDomainCounts(c.name, 0, n)
		case countByNameServer:
			w.platformConfig.AdjustNameServerDomainCount(c.name, n)
		case countByPlatformZone:
			w.platformConfig.AdjustZoneDomainCount(c.number, n)
		case countKeysByKEK:
			w.keyCountsByKEK.add(uint16(c.number), n)
		}
	}
}
