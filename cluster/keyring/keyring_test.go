package keyring

import (
	"context"
	"crypto/rand"
	"io"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

var onlyRSA = []keys.Algorithm{keys.RSA}

// A testKeyring is a Keyring with a local state and no cluster.
type testKeyring struct {
	*Keyring
	t  testing.TB
	st state.State
}

func newTestKeyring(t testing.TB, source keys.PairSource) *testKeyring {
	n := &testKeyring{t: t, st: state.Empty()}
	n.Keyring = New(Config{
		State: func() state.State { return n.st },
		KEKs:  keystest.NewKEKs([32]byte{1}), PairSource: source, Now: time.Now, Random: rand.Reader,
	})
	return n
}

// A chanPairSource is a [keys.PairSource] that has only the pairs that a test sends to it.
type chanPairSource chan *keys.Pair

func (s chanPairSource) TakePair(ctx context.Context, _ keys.Algorithm) (*keys.Pair, error) {
	select {
	case p := <-s:
		return p, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s chanPairSource) NumReady() int { return len(s) }

// addDomain adds a domain with its initial keys, and sets up the platform if it is the first
// domain.
func (n *testKeyring) addDomain(name string) *state.Domain {
	n.t.Helper()
	id, err := n.NewID()
	must(n.t, err)
	active, err := n.GenerateKeys(n.t.Context(), id, onlyRSA, false)
	must(n.t, err)
	parseName := func(text string) dnsdata.Name {
		name, err := dnsdata.ParseName(text)
		must(n.t, err)
		return name
	}
	commands := []state.Command{
		state.SetSettings{Settings: state.Settings{VerificationDisabled: true, ClusterID: "test"}},
		platform.PutZone{Apex: parseName("p-dns.test."), Contact: parseName("hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{
			ID: "default",
			Spec: platform.PoolSpec{
				SPF:            []string{"ip4:192.0.2.0/24"},
				SPFAll:         "~all",
				RotationPolicy: keys.DefaultPolicy(),
			},
		},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
	}
	if n.st.DomainCount() > 0 {
		commands = nil // the platform is already set up
	}
	commands = append(commands, state.AddDomain{
		ID:               id,
		Name:             parseName(name),
		Mode:             zone.ModeDelegated,
		Tenant:           "acme",
		Pool:             "default",
		RegisteredDomain: parseName("customer.test."),
		Keys:             active,
	})
	var entries []state.Entry
	for _, c := range commands {
		entries = append(entries, state.Entry{At: time.Now().Unix(), Actor: "test", Command: c})
	}
	next, results, _ := n.st.Apply(n.st.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			n.t.Fatalf("Apply(%T) = %v, want no rejection", entries[i].Command, r.Rejection)
		}
	}
	n.st = next
	d, _ := next.Domain(id)
	return d
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A cpuStarvedPairSource is a generator whose child gets no CPU time.
type cpuStarvedPairSource struct{ chanPairSource }

func (cpuStarvedPairSource) TakePairNow(keys.Algorithm) (*keys.Pair, error) {
	return keystest.Pair(0), nil
}

func TestOnlyUrgentKeysBypassTheGenerator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestKeyring(t, cpuStarvedPairSource{})
		for _, urgent := range []bool{true, false} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, err := n.GenerateKeys(ctx, state.ID{1}, onlyRSA, urgent)
			cancel()
			if got := err == nil; got != urgent {
				t.Errorf("GenerateKeys(urgent=%t) = %v; got a pair: %t, want %t", urgent, err, got, urgent)
			}
		}
	})
}

// A recordingKEKs keeps the last plaintext that it sealed or opened, without copying it.
type recordingKEKs struct {
	keys.KEKStore
	plain []byte
}

func (k *recordingKEKs) SealWithVersion(random io.Reader,
	version uint16, b keys.SealBinding, plain []byte) ([]byte, error) {
	k.plain = plain
	return k.KEKStore.SealWithVersion(random, version, b, plain)
}

func (k *recordingKEKs) Open(b keys.SealBinding, sealed []byte) (plain []byte, err error) {
	k.plain, err = k.KEKStore.Open(b, sealed)
	return k.plain, err
}

func TestPlaintextKeysAreCleared(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	keks := &recordingKEKs{KEKStore: n.config.KEKs}
	config := n.config
	config.KEKs = keks
	n.Keyring = New(config)
	checkCleared := func(after string) {
		t.Helper()
		if len(keks.plain) == 0 || slices.Max(keks.plain) != 0 {
			t.Errorf("plaintext after %s = %x, want zeros", after, keks.plain)
		}
	}
	d := n.addDomain("a.customer.test.")
	checkCleared("GenerateKeys")
	p, err := n.OpenKey(d, d.SigningKeys()[0].Key)
	must(t, err)
	checkCleared("OpenKey")
	must(t, p.SelfTest())
}
