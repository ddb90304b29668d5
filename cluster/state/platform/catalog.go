package platform

import (
	"iter"

	"authd/zone"
)

// Followed is a zone that secondaries copy.
type ZoneSerial struct {
	Apex   zone.Name
	Serial uint32
}

// Followed are the zones whose changes a secondary has to follow: the platform zones, and the catalog if it copies the
// delegated zones.
func (z *Config) ZonesFollowedBy(by *Secondary) iter.Seq[ZoneSerial] {
	return func(yield func(ZoneSerial) bool) {
		for p := range z.AllZones() {
			if !yield(ZoneSerial{p.Apex, p.Serial}) {
				return
			}
		}
		if by.ServesDelegated {
			yield(ZoneSerial{zone.CatalogName, z.catalog})
		}
	}
}

// CatalogSerial is the serial of the catalog; 0: there is none.
func (z *Config) CatalogSerial() uint32 { return z.catalog }

// CatalogSOA is the catalog's SOA record.
func (z *Config) CatalogSOA() zone.RRset { return zone.CatalogSOA(z.catalog) }

// SerialOf is the serial of a platform zone or of the catalog.
func (z *Config) SerialOf(apex zone.Name) (serial uint32, ok bool) {
	if apex == zone.CatalogName {
		return z.catalog, z.catalog != 0
	}
	p, ok := z.ZoneByApex(apex)
	if !ok {
		return 0, false
	}
	return p.Serial, true
}

// Package state says when serials rise, because most rise with domains.

// SetSerials gives each platform zone the serial that next says, and returns the numbers of those that had another.
func (z *Config) SetSerials(next func(*Zone) uint32) (changed []uint32) {
	for _, p := range z.platforms.Values() {
		if serial := next(p); serial != p.Serial {
			n := *p
			n.Serial = serial
			z.platforms.Set(n.Number, &n)
			changed = append(changed, n.Number)
		}
	}
	return changed
}

// SetCatalogSerial gives the catalog a serial.
func (z *Config) SetCatalogSerial(serial uint32) { z.catalog = serial }
