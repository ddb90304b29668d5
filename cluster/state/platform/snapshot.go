package platform

import (
	"errors"
	"fmt"

	"authd/cluster/state/apply"
	"authd/zone"
)

// A SnapshotHeader is the part of a [Config] that a snapshot stores in addition to the platform
// zones, name servers and pools.
type SnapshotHeader struct {
	Settings       Settings    `cbor:"1,keyasint,omitzero"`
	LastZoneNumber uint32      `cbor:"2,keyasint,omitempty"`
	LastPoolNumber uint32      `cbor:"3,keyasint,omitempty"`
	Secondaries    []Secondary `cbor:"4,keyasint,omitempty"`
	CatalogSerial  uint32      `cbor:"5,keyasint,omitempty"`
}

// SnapshotHeader returns everything in cfg except the platform zones, name servers and pools, for a
// snapshot.
func (cfg *Config) SnapshotHeader() SnapshotHeader {
	return SnapshotHeader{cfg.settings, cfg.lastZoneNumber, cfg.lastPoolNumber, cfg.secondaries, cfg.catalogSerial}
}

// LoadHeader restores the header of a snapshot, and reports whether it is valid. It must be called
// before the other Load methods.
func (cfg *Config) LoadHeader(h SnapshotHeader) bool {
	cfg.settings = h.Settings
	cfg.secondaries = h.Secondaries
	cfg.catalogSerial = h.CatalogSerial
	cfg.lastZoneNumber = h.LastZoneNumber
	cfg.lastPoolNumber = h.LastPoolNumber
	return validSecondaries(h.Secondaries)
}

// LoadZone adds a platform zone from a snapshot, and reports whether it is valid and not a
// duplicate.
func (cfg *Config) LoadZone(p *Zone) bool {
	if !apply.IsCanonicalName(p.Apex) || !apply.IsCanonicalName(p.SOAContact) || !apply.ValidOwnerNames(p.Records) {
		return false
	}
	_, duplicate := cfg.zones.Set(p.Number, p)
	return !duplicate && p.Number > 0 && p.Number <= cfg.lastZoneNumber
}

// LoadNameServer adds a name server from a snapshot, and reports whether it is valid and not a
// duplicate.
func (cfg *Config) LoadNameServer(s *NameServer) bool {
	_, duplicate := cfg.nameServersByLabel.Set(s.Label, s)
	return !duplicate && IsNameServerLabel(s.Label) && apply.ValidAddresses(s.Addresses)
}

// LoadPool adds a pool from a snapshot, and reports whether it is valid and not a duplicate.
func (cfg *Config) LoadPool(p *Pool) bool {
	_, numberTaken := cfg.PoolByNumber(p.Number)
	_, duplicate := cfg.pools.Set(p.ID, p)
	return !duplicate && !numberTaken && p.Number > 0 && p.Number <= cfg.lastPoolNumber && p.isWellFormed()
}

// Render builds the answers of all pools and platform zones after they have been loaded from a
// snapshot.
func (cfg *Config) Render(version uint16) (err error) {
	base, ok := cfg.FirstZone()
	if !ok && cfg.pools.Len() > 0 {
		return errors.New("snapshot has pools but no platform zone")
	}
	cfg.pools.Scan(func(_ string, p *Pool) bool {
		if r := p.render(base.Apex, version); r != nil {
			err = fmt.Errorf("pool %s: %w", apply.Quote(p.ID), r)
		}
		return err == nil
	})
	if err != nil {
		return err
	}
	cfg.zones.Scan(func(_ uint32, p *Zone) bool {
		if p.answers, err = zone.RenderPlatform(cfg.zonePlan(p, version)); err != nil {
			err = fmt.Errorf("platform zone %s: %w", apply.QuoteName(p.Apex), err)
		}
		return err == nil
	})
	return err
}
