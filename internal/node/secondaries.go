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
	"authd/internal/leader/nameservers"
	"authd/internal/parallel"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
	"authd/zone/transfer"
)

// A zoneTransferSource provides a node's zones and TSIG keys to package transfer, and sends the
// leader's NOTIFY messages and serial queries to secondaries.
type zoneTransferSource struct {
	node       *cluster.Node
	logger     *slog.Logger
	logLimiter cluster.LogLimiter

	mu   sync.Mutex // guards the fields below
	keys map[string]cachedTSIGKey
	// unsigned records the secondaries that answer queries without signing
	// the replies, as the public servers of a DNS provider usually do.
	unsigned map[string]bool
}

// A cachedTSIGKey is a decrypted TSIG key with its ciphertext. Keys are cached because decrypting
// one takes longer than answering a query.
type cachedTSIGKey struct {
	sealed []byte
	key    transfer.Key
}

// Key returns the TSIG key with the given name. It implements [transfer.Source].
func (s *zoneTransferSource) Key(name dnsdata.Name) (transfer.Key, bool) {
	if secondary, ok := secondaryByKeyName(s.node.State(), name); ok {
		return s.tsigKey(secondary)
	}
	return transfer.Key{}, false
}

// secondaryByKeyName returns the secondary whose TSIG key has the given name.
func secondaryByKeyName(st state.State, key dnsdata.Name) (*platform.Secondary, bool) {
	if key.Parent() == dnsdata.Root {
		for secondary := range st.PlatformConfig().Secondaries() {
			if secondary.TSIGKeyName() == key.FirstLabel() {
				return secondary, true
			}
		}
	}
	return nil, false
}

// tsigKey returns the TSIG key of secondary. If the key cannot be decrypted, it logs the error and
// returns false.
func (s *zoneTransferSource) tsigKey(secondary *platform.Secondary) (transfer.Key, bool) {
	secretName := platform.SecondarySecretName(secondary.Name)
	sealed, ok := s.node.State().Nodes().Secret(secretName)
	if !ok {
		return transfer.Key{}, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if cached, ok := s.keys[secondary.Name]; ok && bytes.Equal(cached.sealed, sealed.Sealed) {
		return cached.key, true
	}
	plaintext, err := s.node.Keyring.OpenSecret(secretName)
	if err != nil {
		if _, ok := s.logLimiter.Allow("key " + secondary.Name); ok {
			s.logger.Error("cannot decrypt TSIG key; this node serves no zone transfers to the secondary",
				"secondary", secondary.Name, "error", err)
		}
		return transfer.Key{}, false
	}
	name, err := dnsdata.Root.Child(secondary.TSIGKeyName())
	if err != nil {
		panic(err) // a secondary's name always fits in a label
	}
	k := transfer.Key{Name: name, Secret: plaintext}
	s.keys[secondary.Name] = cachedTSIGKey{sealed.Sealed, k}
	return k, true
}

// Zone returns the current contents of the zone apex for the secondary that uses key. Every
// secondary gets the platform zones. Those that serve delegated domains also get these and their
// catalog.
func (s *zoneTransferSource) Zone(apex, key dnsdata.Name) (transfer.Zone, bool) {
	st := s.node.State()
	if p, ok := st.PlatformConfig().ZoneByApex(apex); ok {
		return transfer.Zone{
			SOA:          p.SOA(),
			Records:      st.Transfers().PlatformZoneRecords(p),
			ChangesSince: s.changesSince(st, apex),
		}, true
	}
	secondary, ok := secondaryByKeyName(st, key)
	switch {
	case !ok || !secondary.ServesDelegatedZones:
		return transfer.Zone{}, false
	case apex == zone.CatalogName:
		return transfer.Zone{
			SOA:          st.PlatformConfig().CatalogSOA(),
			Records:      st.Transfers().CatalogRecords(),
			ChangesSince: s.changesSince(st, apex),
		}, true
	}
	soa, records, ok := st.Transfers().DelegatedZone(apex)
	return transfer.Zone{SOA: soa, Records: slices.Values(records)}, ok // too small to benefit from IXFR
}

// changesSince returns a function that computes the changes to a platform zone or the catalog since
// a serial, for IXFR.
func (s *zoneTransferSource) changesSince(
	st state.State, apex dnsdata.Name,
) func(serial uint32) (transfer.Changes, bool) {
	return func(serial uint32) (c transfer.Changes, ok bool) {
		old, ok := s.node.StateAtSerial(apex, serial)
		if !ok {
			return c, false
		}
		if apex == zone.CatalogName {
			c.SOA = old.PlatformConfig().CatalogSOA()
			c.Removed, c.Added, ok = st.Transfers().CatalogChanges(old)
			return c, ok
		}
		before, ok := old.PlatformConfig().ZoneByApex(apex)
		if !ok {
			return c, false
		}
		c.SOA = before.SOA()
		c.Removed, c.Added, ok = st.Transfers().PlatformZoneChanges(old, apex)
		return c, ok
	}
}

// logRefusal logs a refused zone transfer, at most once a minute per source. Scanners try to
// transfer zones from every name server, so it logs nothing if there are no secondaries.
func (s *zoneTransferSource) logRefusal(from netip.Addr, reason string) {
	if !s.hasSecondaries() {
		return
	}
	if suppressed, ok := s.logLimiter.Allow(from.String()); ok {
		s.logger.Warn("zone transfer refused", "from", from.String(), "reason", reason, "suppressed", suppressed)
	}
}

func (s *zoneTransferSource) hasSecondaries() bool {
	for range s.node.State().PlatformConfig().Secondaries() {
		return true
	}
	return false
}

// sendNotify sends a NOTIFY for the zone apex to each of the secondary's notify addresses.
func (s *zoneTransferSource) sendNotify(ctx context.Context, secondary *platform.Secondary, apex dnsdata.Name) error {
	k, ok := s.tsigKey(secondary)
	if !ok {
		return keyring.ErrNoSecret
	}
	st := s.node.State()
	z, ok := s.Zone(apex, k.Name)
	if !ok {
		return nil // the zone has been deleted
	}
	var primaries []netip.Addr
	for server := range st.PlatformConfig().NameServers() {
		primaries = append(primaries, server.Addresses...)
	}
	err := notifyAll(secondary.NotifyAddresses(), func(a netip.Addr) error {
		return transfer.Notify(ctx, netip.AddrPortFrom(a, nameservers.SecondaryPort), k, z.SOA, primaries)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil || !s.unsigned[secondary.Name] {
		return err
	}
	// Knot refuses an unlisted sender as an unknown key, so showing err would wrongly blame TSIG.
	err = nameservers.ErrUnsignedReply
	if len(secondary.NotifyOverrides) == 0 {
		err = fmt.Errorf("%w. If a DNS provider takes NOTIFY at another address, run: "+
			"authd nameserver set NAME --notify-addresses ADDRESS", err)
	}
	return err
}

// notifyAll calls notify for all addresses concurrently, so that an unreachable one does not delay
// the others.
func notifyAll(addresses []netip.Addr, notify func(netip.Addr) error) error {
	return errors.Join(parallel.Map(addresses, notify)...)
}

// querySerial asks the secondary at addr for its serial of the zone apex.
func (s *zoneTransferSource) querySerial(
	ctx context.Context, addr netip.Addr, secondary *platform.Secondary, apex dnsdata.Name,
) (uint32, error) {
	k, ok := s.tsigKey(secondary)
	if !ok {
		return 0, keyring.ErrNoSecret
	}
	st := s.node.State()
	server := netip.AddrPortFrom(addr, nameservers.SecondaryPort)
	if _, ok := st.PlatformConfig().ZoneByApex(apex); !ok {
		serial, err := transfer.QuerySerial(ctx, server, k, apex)
		return serial, classifyNoAnswer(addr, err, err)
	}
	// Always try a signed query first, because one lost reply does not show that the secondary
	// lacks TSIG.
	const signedQueryTimeout = time.Second // leaves time for the unsigned query
	signedCtx, cancel := context.WithTimeout(ctx, signedQueryTimeout)
	defer cancel()
	serial, err := transfer.QuerySourceSerial(signedCtx, server, k, apex)
	unsigned := false
	if err != nil {
		// This is no weaker than the leader's queries for the nodes' serials, which are also
		// unsigned.
		unsignedSerial, unsignedErr := transfer.QuerySourceSerialUnsigned(ctx, server, apex)
		if unsignedErr == nil {
			serial = unsignedSerial
			unsigned = true
			err = nil
		} else {
			err = classifyNoAnswer(addr, fmt.Errorf("%w; unsigned query: %w", err, unsignedErr), err, unsignedErr)
		}
	}
	s.mu.Lock()
	s.unsigned[secondary.Name] = unsigned
	s.mu.Unlock()
	return serial, err
}

// classifyNoAnswer returns an error that wraps [nameservers.ErrNoAnswer] if all attempts failed because
// addr was unreachable. Otherwise it returns err.
func classifyNoAnswer(addr netip.Addr, err error, attempts ...error) error {
	lastReason := ""
	for _, attempt := range attempts {
		reason, unreachable := transfer.UnreachableReason(attempt)
		if !unreachable {
			return err
		}
		lastReason = reason
	}
	return fmt.Errorf("%w at %s: %s", nameservers.ErrNoAnswer, addr, lastReason)
}
