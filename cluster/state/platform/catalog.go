package platform

import (
	"iter"

	"authd/zone"
)

// Followed is a zone that secondaries copy.
type Followed struct {
	Apex   zone.Name
	Serial uint32
}

// Followed are the zones whose changes a secondary has to follow: the platform zones, and the catalog if it copies the
// delegated zones.
func (z *Zones) Followed(by *Secondary) iter.Seq[Followed] {
	return func(yield func(Followed) bool) {
		for p := range z.Platforms() {
			if !yield(Followed{p.Apex, p.Serial}) {
				return
			}
		}
		if by.Delegated {
			yield(Followed{zone.Catalog, z.catalog})
		}
	}
}

// CatalogSerial is the serial of the catalog; 0: there is none.
func (z *Zones) CatalogSerial() uint32 { return z.catalog }

// CatalogSOA is the catalog's SOA record.
func (z *Zones) CatalogSOA() zone.RRset { return zone.CatalogSOA(z.catalog) }

// SerialOf is the serial of a platform zone or of the catalog.
func (z *Zones) SerialOf(apex zone.Name) (serial uint32, ok bool) {
	if apex == zone.Catalog {
		return z.catalog, z.catalog != 0
	}
	p, ok := z.Platform(apex)
	if !ok {
		return 0, false
	}
	return p.Serial, true
}

// Package state says when serials rise, because most rise with domains.

// SetSerials gives each platform zone the serial that next says, and returns the numbers of those that had another.
func (z *Zones) SetSerials(next func(*Platform) uint32) (changed []uint32) {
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
func (z *Zones) SetCatalogSerial(serial uint32) { z.catalog = serial }
