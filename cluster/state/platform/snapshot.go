package platform

import (
	"errors"
	"fmt"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Header is what a snapshot has beside the platform zones, the name servers and the pools.
type SnapshotHeader struct {
	Settings       Settings    `cbor:"1,keyasint,omitzero"`
	LastZoneNumber uint32      `cbor:"2,keyasint,omitempty"`
	LastPoolNumber uint32      `cbor:"3,keyasint,omitempty"`
	Secondaries    []Secondary `cbor:"4,keyasint,omitempty"`
	CatalogSerial  uint32      `cbor:"5,keyasint,omitempty"` // its serial
}

// Header is for snapshots.
func (z *Config) SnapshotHeader() SnapshotHeader {
	return SnapshotHeader{z.settings, z.platformNumber, z.poolNumber, z.secondaries, z.catalog}
}

// Load begins to read a snapshot. It returns false if no cluster could have these data.
func (z *Config) LoadHeader(s SnapshotHeader) bool {
	z.settings, z.secondaries, z.catalog, z.platformNumber, z.poolNumber = s.Settings, s.Secondaries, s.CatalogSerial, s.LastZoneNumber, s.LastPoolNumber
	return soundSecondaries(s.Secondaries)
}

// LoadPlatform adds a platform zone from a snapshot. It returns false as Load does.
func (z *Config) LoadZone(p *Zone) bool {
	if !apply.IsCanonicalName(p.Apex) || !apply.IsCanonicalName(p.Contact) || !apply.ValidOwnerNames(p.Records) {
		return false
	}
	_, twice := z.platforms.Set(p.Number, p)
	return !twice && p.Number > 0 && p.Number <= z.platformNumber
}

// LoadServer adds a name server from a snapshot.
func (z *Config) LoadNameServer(s *NameServer) bool {
	_, twice := z.servers.Set(s.Label, s)
	return !twice && IsServerLabel(s.Label) && apply.ValidAddresses(s.Addresses)
}

// LoadPool adds a pool from a snapshot.
func (z *Config) LoadPool(p *Pool) bool {
	_, again := z.PoolByNumber(p.Number)
	_, twice := z.pools.Set(p.ID, p)
	return !twice && !again && p.Number > 0 && p.Number <= z.poolNumber && p.sound()
}

// Render makes the answers of all that was loaded.
func (z *Config) Render(version uint16) (err error) {
	base, ok := z.FirstZone()
	if !ok && z.pools.Len() > 0 {
		return errors.New("pools without a platform zone")
	}
	z.pools.Scan(func(_ string, p *Pool) bool {
		if r := p.render(base.Apex, version); r != nil {
			err = fmt.Errorf("pool %s: %w", apply.Quote(p.ID), r)
		}
		return err == nil
	})
	if err != nil {
		return err
	}
	z.platforms.Scan(func(_ uint32, p *Zone) bool {
		if p.answers, err = zone.RenderPlatform(z.plan(p, version)); err != nil {
			err = fmt.Errorf("platform zone %s: %w", apply.QuoteName(p.Apex), err)
		}
		return err == nil
	})
	return err
}
