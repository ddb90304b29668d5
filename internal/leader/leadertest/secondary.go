package leadertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A Secondary transfers a zone one second after it receives a NOTIFY for it.
type Secondary struct {
	node *Node
	// The tests of package nameservers set these to its errors of the same names. This package cannot
	// import that one, because those tests import this one.
	ErrNoAnswer, ErrUnsignedReply error

	mu               sync.Mutex // guards the fields below
	Serials          map[dnsdata.Name]uint32
	Down             bool         // does not answer at all
	FailingAddr      netip.Addr   // address at which queries fail
	UnreachableAddr  netip.Addr   // address at which queries fail with ErrNoAnswer
	TransfersStuck   bool         // answers queries but transfers nothing
	RejectedZone     dnsdata.Name // zone that it never transfers
	RefusesNotify    bool         // transfers from another secondary, and refuses NOTIFY from the nodes
	PollsWithoutTSIG bool         // ignores NOTIFY and transfers the zones within 90 seconds
	numNotifies      int
	numQueries       int
	ParentDelegation string // the delegation in the parent zone
	DnssecSigned     bool
}

// NewSecondary returns a Secondary that has no zones yet, and transfers them from node. It does not add
// the secondary to the state.
func NewSecondary(node *Node) *Secondary {
	return &Secondary{node: node, Serials: make(map[dnsdata.Name]uint32), ParentDelegation: DefaultDelegation}
}

// QueryParentZone returns ParentDelegation as the answer of the zone "test.".
func (s *Secondary) QueryParentZone(context.Context, dnsdata.Name) (zone.ParentView, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return zone.ParentView{
		Parent:  parseName(s.node.t, "test."),
		Servers: []zone.ParentServer{ParentServerWith(s.node.t, s.ParentDelegation)},
	}, nil
}

func (s *Secondary) QueryHost(_ context.Context, addr netip.Addr, apex dnsdata.Name) zone.ParentHost {
	s.mu.Lock()
	defer s.mu.Unlock()
	host := zone.ParentHost{Address: addr, Primary: apex}
	if s.DnssecSigned {
		host.SignedUntil = time.Now().AddDate(0, 0, 10).Unix()
	}
	return host
}

func (s *Secondary) SendNotify(_ context.Context, sec *platform.Secondary, apex dnsdata.Name) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numNotifies++
	if s.Down || slices.Contains(sec.Addresses, s.UnreachableAddr) || slices.Contains(sec.Addresses, s.FailingAddr) {
		return errors.New("no reply to NOTIFY")
	}
	current := SerialInState(s.node.State(), apex)
	if s.PollsWithoutTSIG {
		time.AfterFunc(90*time.Second, func() { s.Locked(func() { s.Serials[apex] = max(s.Serials[apex], current) }) })
		return s.ErrUnsignedReply
	}
	defer time.AfterFunc(time.Second, func() {
		current := SerialInState(s.node.State(), apex)
		s.mu.Lock()
		defer s.mu.Unlock()
		canTransfer := !s.TransfersStuck && !s.Down && apex != s.RejectedZone
		if canTransfer && int32(current-s.Serials[apex]) > 0 {
			s.Serials[apex] = current
		}
	})
	if s.RefusesNotify {
		return errors.New("NOTIFY failed with REFUSED")
	}
	return nil
}

func SerialInState(st state.State, apex dnsdata.Name) uint32 {
	serial, _ := st.PlatformConfig().SerialOf(apex)
	for _, z := range st.Transfers().DelegatedZonesChangedSince(state.Empty()) {
		if z.Apex == apex {
			serial = z.Serial
		}
	}
	return serial
}

func (s *Secondary) QuerySerial(_ context.Context, addr netip.Addr,
	_ *platform.Secondary, apex dnsdata.Name) (uint32, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numQueries++
	if s.Down || addr == s.FailingAddr {
		return 0, errors.New("no reply")
	}
	if addr == s.UnreachableAddr {
		return 0, fmt.Errorf("%w at %s: network is unreachable", s.ErrNoAnswer, addr)
	}
	if s.Serials[apex] == 0 {
		return 0, errors.New("no such zone")
	}
	return s.Serials[apex], nil
}

func (s *Secondary) Locked(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// TakeCounts returns the number of NOTIFYs and queries since the last call.
func (s *Secondary) TakeCounts() (notifies, queries int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	notifies, queries = s.numNotifies, s.numQueries
	s.numNotifies, s.numQueries = 0, 0
	return notifies, queries
}

func PutSecondary() state.Command {
	return platform.PutSecondary{
		Name: "backup1", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
		Secret: &nodes.Secret{
			Name:   platform.SecondarySecretName("backup1"),
			Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32),
		},
	}
}

// AddDelegatedZones makes the secondary backup1 serve delegated zones, and adds ten of them.
func (n *Node) AddDelegatedZones(t *testing.T) {
	backup := PutSecondary().(platform.PutSecondary)
	backup.ServesDelegatedZones = true
	n.Apply(backup, state.SetSettings{Settings: state.Settings{ClusterID: "test", VerificationDisabled: true}},
		platform.PutPool{
			ID: "default",
			Spec: platform.PoolSpec{
				SPF:            []string{"ip4:192.0.2.0/24"},
				SPFAll:         "~all",
				RotationPolicy: keys.DefaultPolicy(),
			},
		},
		accounts.AddTenant{ID: "acme", Name: "Acme"})
	for i := range 10 {
		n.AddDelegatedDomain(t, i)
	}
}

func (n *Node) AddDelegatedDomain(t *testing.T, i int) dnsdata.Name {
	t.Helper()
	apex := parseName(t, fmt.Sprintf("send.c%d.test.", i))
	n.Apply(state.AddDomain{
		ID:               state.ID{0: byte(i), 2: 1},
		Name:             apex,
		Mode:             zone.ModeDelegated,
		Tenant:           "acme",
		Pool:             "default",
		RegisteredDomain: apex.Parent(),
		PurchasedDomain:  apex.Parent(),
	})
	return apex
}
