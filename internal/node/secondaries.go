package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/leader"
	"authd/zone"
	"authd/zone/transfer"
)

// secondaries joins the node with package transfer, which copies zones to secondaries.
type secondaries struct {
	node   *cluster.Node
	logger *slog.Logger
	logged cluster.LogLimiter

	mu   sync.Mutex // guards what follows
	keys map[string]openedKey
	// unsigned records the secondaries that answer queries without signing the replies, as the
	// public servers of a DNS company usually do.
	unsigned map[string]bool
}

// openedKey is a TSIG key with the sealed secret that it was in: to open one takes longer than to answer.
type openedKey struct {
	sealed []byte
	key    transfer.Key
}

func newSecondaries(n *cluster.Node, logger *slog.Logger) *secondaries {
	return &secondaries{node: n, logger: logger, keys: make(map[string]openedKey), unsigned: make(map[string]bool)}
}

// Key gives the key that a secondary signs with.
func (s *secondaries) Key(name zone.Name) (transfer.Key, bool) {
	if one, ok := secondaryOf(s.node.State(), name); ok {
		return s.key(one)
	}
	return transfer.Key{}, false
}

// secondaryOf is the secondary that signs with a key.
func secondaryOf(m state.State, key zone.Name) (*platform.Secondary, bool) {
	if key.Parent() == zone.Root {
		for one := range m.PlatformConfig().Secondaries() {
			if one.TSIGKeyName() == key.FirstLabel() {
				return one, true
			}
		}
	}
	return nil, false
}

// key gives the key of a secondary. If it cannot be opened, the log says so.
func (s *secondaries) key(of *platform.Secondary) (transfer.Key, bool) {
	secret := platform.SecondarySecretName(of.Name)
	sealed, ok := s.node.State().Nodes().Secret(secret)
	if !ok {
		return transfer.Key{}, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if had, ok := s.keys[of.Name]; ok && bytes.Equal(had.sealed, sealed.Sealed) {
		return had.key, true
	}
	plain, err := s.node.Keyring.OpenSecret(secret)
	if err != nil {
		if _, ok := s.logged.Allow("key " + of.Name); ok {
			s.logger.Error("TSIG key of a secondary cannot be decrypted: it gets no zones from this node", "secondary", of.Name, "error", err)
		}
		return transfer.Key{}, false
	}
	name, err := zone.Root.Child(of.TSIGKeyName())
	if err != nil {
		panic(err) // a secondary's name is short
	}
	k := transfer.Key{Name: name, Secret: plain}
	s.keys[of.Name] = openedKey{sealed.Sealed, k}
	return k, true
}

// Zone gives a zone as it is now. Each secondary gets the platform zones, and some get those of customers who delegated.
func (s *secondaries) Zone(apex, key zone.Name) (transfer.Zone, bool) {
	m := s.node.State()
	if p, ok := m.PlatformConfig().ZoneByApex(apex); ok {
		return transfer.Zone{SOA: p.SOA(), Records: m.ZoneRecords(p), ChangesSince: s.changes(m, apex)}, true
	}
	of, ok := secondaryOf(m, key)
	switch {
	case !ok || !of.ServesDelegated:
		return transfer.Zone{}, false
	case apex == zone.CatalogName:
		return transfer.Zone{SOA: m.PlatformConfig().CatalogSOA(), Records: m.CatalogRecords(), ChangesSince: s.changes(m, apex)}, true
	}
	soa, records, ok := m.DelegatedZone(apex)
	return transfer.Zone{SOA: soa, Records: slices.Values(records)}, ok // so small that differences spare nothing
}

// changes finds what changed in a platform zone, or in the catalog, since a serial.
func (s *secondaries) changes(m state.State, apex zone.Name) func(serial uint32) (transfer.Changes, bool) {
	return func(serial uint32) (c transfer.Changes, ok bool) {
		old, ok := s.node.StateAtSerial(apex, serial)
		if !ok {
			return c, false
		}
		if apex == zone.CatalogName {
			c.SOA = old.PlatformConfig().CatalogSOA()
			c.Removed, c.Added, ok = m.CatalogChanges(old)
			return c, ok
		}
		before, ok := old.PlatformConfig().ZoneByApex(apex)
		if !ok {
			return c, false
		}
		c.SOA = before.SOA()
		c.Removed, c.Added, ok = m.ZoneChanges(old, apex)
		return c, ok
	}
}

// refused logs that somebody was refused, once a minute for each source. Strangers ask every name server for its
// zones, so without secondaries nobody wants to know.
func (s *secondaries) refused(from netip.Addr, why string) {
	if !s.any() {
		return
	}
	if left, ok := s.logged.Allow(from.String()); ok {
		s.logger.Warn("zone transfer refused", "from", from.String(), "reason", why, "more_since_last_line", left)
	}
}

func (s *secondaries) any() bool {
	for range s.node.State().PlatformConfig().Secondaries() {
		return true
	}
	return false
}

// notify tells a secondary of a change in a zone, at each address where it hears of changes.
func (s *secondaries) notify(ctx context.Context, to *platform.Secondary, apex zone.Name) error {
	k, ok := s.key(to)
	if !ok {
		return keyring.ErrNoSecret
	}
	m := s.node.State()
	z, ok := s.Zone(apex, k.Name)
	if !ok {
		return nil // it is gone by now
	}
	var primaries []netip.Addr
	for server := range m.PlatformConfig().NameServers() {
		primaries = append(primaries, server.Addresses...)
	}
	err := tellAll(to.NotifyAddresses(), func(a netip.Addr) error {
		return transfer.Notify(ctx, netip.AddrPortFrom(a, leader.SecondaryPort), k, z.SOA, primaries)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil && s.unsigned[to.Name] {
		return leader.ErrUnsignedReply
	}
	return err
}

// tellAll tells all addresses at once, so that none waits for one that is silent.
func tellAll(addresses []netip.Addr, notify func(netip.Addr) error) error {
	failed := make([]error, len(addresses))
	var wg sync.WaitGroup
	for i, a := range addresses {
		wg.Go(func() { failed[i] = notify(a) })
	}
	wg.Wait()
	return errors.Join(failed...)
}

// serial asks a secondary for the serial of its copy of a zone.
func (s *secondaries) serial(ctx context.Context, at netip.Addr, of *platform.Secondary, apex zone.Name) (uint32, error) {
	k, ok := s.key(of)
	if !ok {
		return 0, keyring.ErrNoSecret
	}
	m, server := s.node.State(), netip.AddrPortFrom(at, leader.SecondaryPort)
	if _, ok := m.PlatformConfig().ZoneByApex(apex); !ok {
		serial, err := transfer.QuerySerial(ctx, server, k, apex)
		return serial, silentAt(at, err, err)
	}
	// Each time anew: one lost reply says nothing.
	const patience = time.Second // so that there is time for the other way
	signed, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	serial, err := transfer.QuerySourceSerial(signed, server, k, apex)
	unsigned := false
	if err != nil {
		// Whoever can forge this answer can forge those about keys too: the leader asks for these without a signature.
		plain, failed := transfer.QuerySourceSerialUnsigned(ctx, server, apex)
		if failed == nil {
			serial, unsigned, err = plain, true, nil
		} else {
			err = silentAt(at, fmt.Errorf("%w. Without a signature: %w", err, failed), err, failed)
		}
	}
	s.mu.Lock()
	s.unsigned[of.Name] = unsigned
	s.mu.Unlock()
	return serial, err
}

// silentAt gives an error, or leader.ErrSilent in its place if nothing answered any of the attempts.
func silentAt(at netip.Addr, err error, attempts ...error) error {
	why := ""
	for _, attempt := range attempts {
		reason, silent := transfer.UnreachableReason(attempt)
		if !silent {
			return err
		}
		why = reason
	}
	return fmt.Errorf("%w at %s: %s", leader.ErrNoAnswer, at, why)
}
