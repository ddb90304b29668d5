package platform

import (
	"errors"
	"fmt"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Header is what a snapshot has beside the platform zones, the name servers and the pools.
type Header struct {
	Settings       Settings    `cbor:"1,keyasint,omitzero"`
	PlatformNumber uint32      `cbor:"2,keyasint,omitempty"`
	PoolNumber     uint32      `cbor:"3,keyasint,omitempty"`
	Secondaries    []Secondary `cbor:"4,keyasint,omitempty"`
	Catalog        uint32      `cbor:"5,keyasint,omitempty"` // its serial
}

// Header is for snapshots.
func (z *Zones) Header() Header {
	return Header{z.settings, z.platformNumber, z.poolNumber, z.secondaries, z.catalog}
}

// Load begins to read a snapshot. It returns false if no cluster could have these data.
func (z *Zones) Load(s Header) bool {
	z.settings, z.secondaries, z.catalog, z.platformNumber, z.poolNumber = s.Settings, s.Secondaries, s.Catalog, s.PlatformNumber, s.PoolNumber
	return soundSecondaries(s.Secondaries)
}

// LoadPlatform adds a platform zone from a snapshot. It returns false as Load does.
func (z *Zones) LoadPlatform(p *Platform) bool {
	if !apply.WellFormed(p.Apex) || !apply.WellFormed(p.Contact) || !apply.SoundRecords(p.Records) {
		return false
	}
	_, twice := z.platforms.Set(p.Number, p)
	return !twice && p.Number > 0 && p.Number <= z.platformNumber
}

// LoadServer adds a name server from a snapshot.
func (z *Zones) LoadServer(s *NameServer) bool {
	_, twice := z.servers.Set(s.Label, s)
	return !twice && IsServerLabel(s.Label) && apply.SoundAddresses(s.Addresses)
}

// LoadPool adds a pool from a snapshot.
func (z *Zones) LoadPool(p *Pool) bool {
	_, again := z.PoolNumbered(p.Number)
	_, twice := z.pools.Set(p.ID, p)
	return !twice && !again && p.Number > 0 && p.Number <= z.poolNumber && p.sound()
}

// Render makes the answers of all that was loaded.
func (z *Zones) Render(version uint16) (err error) {
	base, ok := z.First()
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
	z.platforms.Scan(func(_ uint32, p *Platform) bool {
		if p.answers, err = zone.RenderPlatform(z.plan(p, version)); err != nil {
			err = fmt.Errorf("platform zone %s: %w", apply.QuoteName(p.Apex), err)
		}
		return err == nil
	})
	return err
}
