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
func (cfg *Config) ZonesFollowedBy(s *Secondary) iter.Seq[ZoneSerial] {
	return func(yield func(ZoneSerial) bool) {
		for p := range cfg.AllZones() {
			if !yield(ZoneSerial{p.Apex, p.Serial}) {
				return
			}
		}
		if s.ServesDelegated {
			yield(ZoneSerial{zone.CatalogName, cfg.catalogSerial})
		}
	}
}

// CatalogSerial is the serial of the catalog; 0: there is none.
func (cfg *Config) CatalogSerial() uint32 { return cfg.catalogSerial }

// CatalogSOA is the catalog's SOA record.
func (cfg *Config) CatalogSOA() zone.RRset { return zone.CatalogSOA(cfg.catalogSerial) }

// SerialOf is the serial of a platform zone or of the catalog.
func (cfg *Config) SerialOf(apex zone.Name) (serial uint32, ok bool) {
	if apex == zone.CatalogName {
		return cfg.catalogSerial, cfg.catalogSerial != 0
	}
	p, ok := cfg.ZoneByApex(apex)
	if !ok {
		return 0, false
	}
	return p.Serial, true
}

// Package state says when serials rise, because most rise with domains.

// SetSerials gives each platform zone the serial that next says, and returns the numbers of those that had another.
func (cfg *Config) SetSerials(next func(*Zone) uint32) (changed []uint32) {
	for _, p := range cfg.zones.Values() {
		if serial := next(p); serial != p.Serial {
			n := *p
			n.Serial = serial
			cfg.zones.Set(n.Number, &n)
			changed = append(changed, n.Number)
		}
	}
	return changed
}

// SetCatalogSerial gives the catalog a serial.
func (cfg *Config) SetCatalogSerial(serial uint32) { cfg.catalogSerial = serial }
