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
type transferSource struct {
	node       *cluster.Node
	logger     *slog.Logger
	logLimiter cluster.LogLimiter

	mu   sync.Mutex // guards what follows
	keys map[string]cachedTSIGKey
	// unsigned records the secondaries that answer queries without signing the replies, as the
	// public servers of a DNS company usually do.
	unsigned map[string]bool
}

// openedKey is a TSIG key with the sealed secret that it was in: to open one takes longer than to answer.
type cachedTSIGKey struct {
	sealed []byte
	key    transfer.Key
}

func newTransferSource(n *cluster.Node, logger *slog.Logger) *transferSource {
	return &transferSource{node: n, logger: logger, keys: make(map[string]cachedTSIGKey), unsigned: make(map[string]bool)}
}

// Key gives the key that a secondary signs with.
func (s *transferSource) Key(name zone.Name) (transfer.Key, bool) {
	if secondary, ok := secondaryByKeyName(s.node.State(), name); ok {
		return s.tsigKey(secondary)
	}
	return transfer.Key{}, false
}

// secondaryOf is the secondary that signs with a key.
func secondaryByKeyName(st state.State, key zone.Name) (*platform.Secondary, bool) {
	if key.Parent() == zone.Root {
		for secondary := range st.PlatformConfig().Secondaries() {
			if secondary.TSIGKeyName() == key.FirstLabel() {
				return secondary, true
			}
		}
	}
	return nil, false
}

// key gives the key of a secondary. If it cannot be opened, the log says so.
func (s *transferSource) tsigKey(secondary *platform.Secondary) (transfer.Key, bool) {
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
			s.logger.Error("TSIG key of a secondary cannot be decrypted: it gets no zones from this node", "secondary", secondary.Name, "error", err)
		}
		return transfer.Key{}, false
	}
	name, err := zone.Root.Child(secondary.TSIGKeyName())
	if err != nil {
		panic(err) // a secondary's name is short
	}
	k := transfer.Key{Name: name, Secret: plaintext}
	s.keys[secondary.Name] = cachedTSIGKey{sealed.Sealed, k}
	return k, true
}

// Zone gives a zone as it is now. Each secondary gets the platform zones, and some get those of customers who delegated.
func (s *transferSource) Zone(apex, key zone.Name) (transfer.Zone, bool) {
	st := s.node.State()
	if p, ok := st.PlatformConfig().ZoneByApex(apex); ok {
		return transfer.Zone{SOA: p.SOA(), Records: st.ZoneRecords(p), ChangesSince: s.changesSince(st, apex)}, true
	}
	secondary, ok := secondaryByKeyName(st, key)
	switch {
	case !ok || !secondary.ServesDelegated:
		return transfer.Zone{}, false
	case apex == zone.CatalogName:
		return transfer.Zone{SOA: st.PlatformConfig().CatalogSOA(), Records: st.CatalogRecords(), ChangesSince: s.changesSince(st, apex)}, true
	}
	soa, records, ok := st.DelegatedZone(apex)
	return transfer.Zone{SOA: soa, Records: slices.Values(records)}, ok // so small that differences spare nothing
}

// changes finds what changed in a platform zone, or in the catalog, since a serial.
func (s *transferSource) changesSince(st state.State, apex zone.Name) func(serial uint32) (transfer.Changes, bool) {
	return func(serial uint32) (c transfer.Changes, ok bool) {
		old, ok := s.node.StateAtSerial(apex, serial)
		if !ok {
			return c, false
		}
		if apex == zone.CatalogName {
			c.SOA = old.PlatformConfig().CatalogSOA()
			c.Removed, c.Added, ok = st.CatalogChanges(old)
			return c, ok
		}
		before, ok := old.PlatformConfig().ZoneByApex(apex)
		if !ok {
			return c, false
		}
		c.SOA = before.SOA()
		c.Removed, c.Added, ok = st.ZoneChanges(old, apex)
		return c, ok
	}
}

// refused logs that somebody was refused, once a minute for each source. Strangers ask every name server for its
// zones, so without secondaries nobody wants to know.
func (s *transferSource) logRefusal(from netip.Addr, reason string) {
	if !s.hasSecondaries() {
		return
	}
	if suppressed, ok := s.logLimiter.Allow(from.String()); ok {
		s.logger.Warn("zone transfer refused", "from", from.String(), "reason", reason, "more_since_last_line", suppressed)
	}
}

func (s *transferSource) hasSecondaries() bool {
	for range s.node.State().PlatformConfig().Secondaries() {
		return true
	}
	return false
}

// notify tells a secondary of a change in a zone, at each address where it hears of changes.
func (s *transferSource) sendNotify(ctx context.Context, secondary *platform.Secondary, apex zone.Name) error {
	k, ok := s.tsigKey(secondary)
	if !ok {
		return keyring.ErrNoSecret
	}
	st := s.node.State()
	z, ok := s.Zone(apex, k.Name)
	if !ok {
		return nil // it is gone by now
	}
	var primaries []netip.Addr
	for server := range st.PlatformConfig().NameServers() {
		primaries = append(primaries, server.Addresses...)
	}
	err := notifyAll(secondary.NotifyAddresses(), func(a netip.Addr) error {
		return transfer.Notify(ctx, netip.AddrPortFrom(a, leader.SecondaryPort), k, z.SOA, primaries)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil && s.unsigned[secondary.Name] {
		return leader.ErrUnsignedReply
	}
	return err
}

// tellAll tells all addresses at once, so that none waits for one that is silent.
func notifyAll(addresses []netip.Addr, notify func(netip.Addr) error) error {
	errs := make([]error, len(addresses))
	var wg sync.WaitGroup
	for i, a := range addresses {
		wg.Go(func() { errs[i] = notify(a) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// serial asks a secondary for the serial of its copy of a zone.
func (s *transferSource) querySerial(ctx context.Context, addr netip.Addr, secondary *platform.Secondary, apex zone.Name) (uint32, error) {
	k, ok := s.tsigKey(secondary)
	if !ok {
		return 0, keyring.ErrNoSecret
	}
	st, server := s.node.State(), netip.AddrPortFrom(addr, leader.SecondaryPort)
	if _, ok := st.PlatformConfig().ZoneByApex(apex); !ok {
		serial, err := transfer.QuerySerial(ctx, server, k, apex)
		return serial, classifyNoAnswer(addr, err, err)
	}
	// Each time anew: one lost reply says nothing.
	const signedQueryTimeout = time.Second // so that there is time for the other way
	signedCtx, cancel := context.WithTimeout(ctx, signedQueryTimeout)
	defer cancel()
	serial, err := transfer.QuerySourceSerial(signedCtx, server, k, apex)
	unsigned := false
	if err != nil {
		// Whoever can forge this answer can forge those about keys too: the leader asks for these without a signature.
		unsignedSerial, unsignedErr := transfer.QuerySourceSerialUnsigned(ctx, server, apex)
		if unsignedErr == nil {
			serial, unsigned, err = unsignedSerial, true, nil
		} else {
			err = classifyNoAnswer(addr, fmt.Errorf("%w. Without a signature: %w", err, unsignedErr), err, unsignedErr)
		}
	}
	s.mu.Lock()
	s.unsigned[secondary.Name] = unsigned
	s.mu.Unlock()
	return serial, err
}

// silentAt gives an error, or leader.ErrSilent in its place if nothing answered any of the attempts.
func classifyNoAnswer(addr netip.Addr, err error, attempts ...error) error {
	lastReason := ""
	for _, attempt := range attempts {
		reason, unreachable := transfer.UnreachableReason(attempt)
		if !unreachable {
			return err
		}
		lastReason = reason
	}
	return fmt.Errorf("%w at %s: %s", leader.ErrNoAnswer, addr, lastReason)
}
