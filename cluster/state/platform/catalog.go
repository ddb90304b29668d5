package platform

import (
	"iter"

	"authd/zone"
)

// A ZoneSerial is the apex and current SOA serial of a zone that secondaries transfer.
type ZoneSerial struct {
	Apex   zone.Name
	Serial uint32
}

// ZonesTransferredBy iterates over the zones that s must keep up to date: the platform zones, and
// the catalog zone if s serves delegated zones.
func (cfg *Config) ZonesTransferredBy(s *Secondary) iter.Seq[ZoneSerial] {
	return func(yield func(ZoneSerial) bool) {
		for p := range cfg.AllZones() {
			if !yield(ZoneSerial{p.Apex, p.Serial}) {
				return
			}
		}
		if s.ServesDelegatedZones {
			yield(ZoneSerial{zone.CatalogName, cfg.catalogSerial})
		}
	}
}

// CatalogSerial returns the serial of the catalog zone, or 0 if there is no catalog.
func (cfg *Config) CatalogSerial() uint32 { return cfg.catalogSerial }

// CatalogSOA returns the SOA record of the catalog zone.
func (cfg *Config) CatalogSOA() zone.RRset { return zone.CatalogSOA(cfg.catalogSerial) }

// SerialOf returns the serial of the platform zone or catalog zone with the given apex.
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

// Package state decides when serials increase, because most increases are caused by domains.

// SetSerials sets the serial of each platform zone to the result of next, and returns the numbers
// of the zones whose serial changed.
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

// SetCatalogSerial sets the serial of the catalog zone.
func (cfg *Config) SetCatalogSerial(serial uint32) { cfg.catalogSerial = serial }
