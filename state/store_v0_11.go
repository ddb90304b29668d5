package state

import (
	"fmt"
	"slices"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// This release cannot run on the data directory of v0.11.0, but it reads that release's backups.
// Loading converts them to [MinStorageVersion].

const (
	// storageVersionOfV011 is the storage version of the oldest backup that can be restored.
	storageVersionOfV011 = 3
	// lastDomainFormatOfV011 is the newest format of a domain that v0.11.0 wrote. Its backups have
	// domains in the earlier formats too.
	lastDomainFormatOfV011 = 3
	// maxRotationsInSnapshot allows for v0.11.0, which added a backup's rotations to its own.
	maxRotationsInSnapshot = 2 * maxStoredRotations
)

// oldDataError returns the error for a node's data of version v, which is below MinStorageVersion.
func oldDataError(v StorageVersion) error {
	return fmt.Errorf("%w: it has storage version %d, which is that of v0.11.0 or older, and this program "+
		"cannot run on it. Save a backup with v0.11.0, and rebuild the cluster from that, on the same machines: "+
		`see "Come from v0.11.0" in docs/how-to/upgrade.md. To start this node again, install v0.11.0 again`,
		ErrIncompatibleRelease, v.Number)
}

// checkOldBackup returns an error unless a backup of version v, which is below MinStorageVersion,
// can be restored.
func checkOldBackup(v StorageVersion) error {
	if v.Number == storageVersionOfV011 {
		return nil
	}
	return fmt.Errorf("%w: the backup has storage version %d, but this program reads none below %d. "+
		`Upgrade its cluster to v0.11.0, or restore it with v0.11.0. When "authd settings show" reports `+
		"storage version %[3]d, save another backup", ErrIncompatibleRelease, v.Number, storageVersionOfV011)
}

// oldLinkGeneration decodes how often v0.11.0 transferred d to another tenant. It signed that
// number into setup links, which now always have zero there. Without [Domain.OldLinksEnded], the
// ended links of a domain that has returned to its first tenant would be valid again.
func (c *domainCodec) oldLinkGeneration(d *Domain) {
	if c.formatVersion <= lastDomainFormatOfV011 {
		var transfers uint32
		c.uint32(&transfers)
		d.OldLinksEnded = transfers > 0
	}
}

// isObsoleteSection reports whether a section of a snapshot of version v holds v0.11.0's index of
// all keys, which loading skips.
func isObsoleteSection(v StorageVersion, section byte) bool {
	return v.Number == storageVersionOfV011 && (section == 13 || section == 14)
}

// convertFromV011 converts the sections of a backup that precede the domains.
func (w *writer) convertFromV011() error {
	w.storedVersion = MinStorageVersion
	w.watermarks.OldSigners = nil
	w.watermarks.OldLastRetired = 0
	tokens := slices.Collect(w.accounts.Tokens())
	w.accounts.DropTokens()
	for _, old := range tokens {
		if err := checkTokenOfV011(old, w.time); err != nil {
			return err
		}
		t := *old
		t.OldTracked, t.OldSigner, t.OldCursor = false, "", 0
		t.OldPools, t.OldAncestors = nil, nil
		w.accounts.LoadToken(&t)
	}
	revoked := w.accounts.SnapshotHeader().RevokedTokens // not shared with another state yet
	for i := range revoked {
		revoked[i].OldPools = nil
	}
	return nil
}

// checkTokenOfV011 returns an error if t is valid at the Unix time now, and depends on an option
// that no longer exists.
func checkTokenOfV011(t *accounts.AccessToken, now int64) error {
	switch {
	case t.IsExpired(now):
	case len(t.OldPools) > 0:
		return fmt.Errorf("%w: token %s is limited to pools, but this release has no such limit, so it would get "+
			`all keys. With v0.11.0, find all such tokens in "authd token list -o json", and give their mail `+
			"servers tokens without pools. Then revoke the limited tokens, and save another backup",
			ErrIncompatibleRelease, t.ID)
	case t.OldTracked:
		return fmt.Errorf("%w: token %s is tracked, but this release revokes old keys without waiting for a "+
			`mail server. With v0.11.0, find all such tokens in "authd token list -o json", and let their mail `+
			"servers sign with ordinary tokens, as CHANGELOG.md describes. Then revoke the tracked tokens, "+
			"and save another backup", ErrIncompatibleRelease, t.ID)
	}
	return nil
}

// addOldLeakedKeys collects the imported keys of d that need a tombstone, if v0.11.0 encoded d as
// meta. That release had only the mark in the slot, which a transfer to another tenant set too.
func (b *indexBuilder) addOldLeakedKeys(d *Domain, meta []byte) {
	const leakedByTransfer = 1 << 3
	format, flags := meta[len(d.ID)], meta[len(d.ID)+3] // see [domainCodec.basicFields]
	if format > lastDomainFormatOfV011 || flags&leakedByTransfer != 0 {
		return
	}
	for s, key := range d.ImportedKeys() {
		if s.Leaked {
			b.oldLeakedKeys = append(b.oldLeakedKeys, key)
		}
	}
}

// convertOldKey replaces the record by which v0.11.0 selected the domains that share a key.
func (s *RotationScope) convertOldKey() {
	if s.OldKey != "" {
		s.Key, s.OldKey = health.HashKey(s.OldKey), ""
	}
}

// oldPoolChange decodes when v0.11.0 last moved a domain, which is followed by the pools that the
// domain has left. Only those have a reading of the key clock.
func (c *domainCodec) oldPoolChange() (changedAt keys.Time) {
	var movedAt int64
	c.time(&movedAt)
	for range c.listLen(0) {
		var leftAt int64
		var keyTime keys.Time
		c.string(new(string))
		c.time(&leftAt)
		c.keyTime(&keyTime)
		if leftAt <= movedAt { // A later one only ended its cosigning.
			changedAt = max(changedAt, keyTime)
		}
	}
	return changedAt
}

// An oldStolenToken is a token to whose keys v0.11.0 limited an emergency for all domains.
type oldStolenToken struct {
	Token            accounts.AccessToken `cbor:"1,keyasint"`
	CosigningDomains []dnsdata.Name       `cbor:"2,keyasint,omitempty"`
}

// convertOldTokens gives an emergency for stolen tokens the narrowest scope that has all their keys.
// No limited token could get an imported key, so those stay spared.
func (s *RotationSpec) convertOldTokens() {
	if s.OldToken == nil {
		return
	}
	tenant, areAllLimited := s.OldToken.Token.Tenant, true
	for _, old := range append(s.OldOtherTokens, *s.OldToken) {
		areAllLimited = areAllLimited && (old.Token.Tenant != "" || len(old.Token.OldPools) > 0)
		if old.Token.Tenant != tenant {
			tenant = ""
		}
	}
	*s = EmergencyForTheft(tenant)
	if areAllLimited {
		s.Leak = LeakGenerated
	}
}
