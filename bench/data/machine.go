//go:build lab

package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Names and sizes of the world.
const (
	apex    = "platform.test"
	tenants = 1000
	pools   = 16
	batch   = 128 // claims a log entry
)

// customer is what the questions need to know of a domain.
type customer struct {
	id        state.ID
	selectors [2]string // of a delegated domain: active, standby
}

// world is the machine while it grows, as a cluster's leader would make it.
type world struct {
	options
	machine   state.State
	founded   state.State // before the first domain
	index     uint64
	at        int64
	random    *rand.Rand
	entropy   *rand.ChaCha8
	keks      keys.KEKStore
	source    keys.PairSource
	customers []customer // CNAME customers, then delegated domains
}

func newWorld(o options) (*world, error) {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], o.seed)
	w := &world{options: o, machine: state.Empty(), at: time.Now().Unix(), entropy: rand.NewChaCha8(seed)}
	w.random = rand.New(w.entropy)
	var err error
	if w.keks, err = keys.OpenKEKFile(filepath.Join(o.cluster, "kek")); err != nil {
		return nil, err
	}
	w.source, _ = keys.NewLabSource(o.seed)
	token, err := os.ReadFile(filepath.Join(o.cluster, "admin.token"))
	if err != nil {
		return nil, err
	}
	return w, w.found(bytes.TrimSpace(token))
}

// found makes all that is there before the first domain.
func (w *world) found(token []byte) error {
	hash := sha256.Sum256(token)
	commands := []state.Command{
		state.SetSettings{Settings: state.Settings{ClusterID: "bench", VerificationDisabled: true}},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "bench", Hash: hash, Scope: accounts.ScopeAdmin, CreatedAt: w.at}},
		platform.PutZone{Apex: name(apex), Contact: name("hostmaster." + apex)},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("2001:db8::1")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("2001:db8::2")}},
	}
	for i, host := range []string{"mx1", "mx2"} {
		set, err := zone.ParseRRset(name(host+"."+apex), zone.TypeA, 3600, []string{fmt.Sprintf("198.51.100.%d", 11+i)})
		if err != nil {
			return err
		}
		commands = append(commands, state.SetRecords{Apex: name(apex), Sets: []zone.RRset{set}})
	}
	for i := range pools {
		commands = append(commands, platform.PutPool{ID: pool(i), Spec: platform.PoolSpec{
			SPF: []string{fmt.Sprintf("ip4:198.51.100.%d/28", i*16)}, SPFAll: "~all",
			MX:                []zone.MX{{Preference: 10, Host: name("mx1." + apex)}, {Preference: 20, Host: name("mx2." + apex)}},
			TrackingAddresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}), netip.MustParseAddr(fmt.Sprintf("2001:db8:113::%x", i+1))},
			Policy:            keys.DefaultPolicy(),
		}})
	}
	for i := range tenants {
		commands = append(commands, accounts.AddTenant{ID: tenant(i), Name: tenant(i)})
	}
	for len(commands) > 0 {
		n := min(len(commands), batch)
		if err := w.apply(commands[:n]); err != nil {
			return err
		}
		commands = commands[n:]
	}
	return nil
}

func pool(i int) string   { return fmt.Sprintf("pool%d", i%pools) }
func tenant(i int) string { return fmt.Sprintf("tenant%d", i%tenants) }

// name parses a name that the program itself made.
func name(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// apply applies commands as one log entry; none may be refused.
func (w *world) apply(commands []state.Command) error {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: w.at, Actor: "bench", Command: c}
	}
	w.index++
	next, results, _ := w.machine.Apply(w.index, entries)
	for i, r := range results {
		if r.Rejection != nil {
			return fmt.Errorf("%T refused: %w", commands[i], r.Rejection)
		}
	}
	w.machine = next
	return nil
}

// populate claims every domain and confirms its standby, as the cluster would
// have done within the minute: an idle cluster has nothing due.
func (w *world) populate() error {
	w.founded = w.machine
	total := w.cnames + w.delegated
	w.customers = make([]customer, 0, total)
	for i := 0; i < total; {
		var commands, confirms, activations, thirds []state.Command
		for ; i < total && len(commands) < batch; i++ {
			add, err := w.claim(i)
			if err != nil {
				return err
			}
			commands = append(commands, add)
			confirms = append(confirms, state.StepKey{
				Domain: add.ID,
				Step:   keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: add.Standby[0].ID},
			})
			activations = append(activations, state.RotateKeys{Domain: add.ID, To: state.RotateToNext})
			third, err := w.third(add)
			if err != nil {
				return err
			}
			thirds = append(thirds, third)
		}
		if err := w.apply(commands); err != nil {
			return err
		}
		if err := w.apply(confirms); err != nil {
			return err
		}
		if !w.bare {
			continue // questions ask for the first two keys alone
		}
		if err := w.apply(activations); err != nil {
			return err
		}
		if err := w.apply(thirds); err != nil {
			return err
		}
		for k := range confirms {
			c := confirms[k].(state.StepKey)
			c.Step.KeyID = 3
			confirms[k] = c
		}
		if err := w.apply(confirms); err != nil {
			return err
		}
	}
	return nil
}

// third publishes a third key: retired, active and standby, as most domains have
// after their first rotation.
func (w *world) third(add state.AddDomain) (state.StepKey, error) {
	c := state.StepKey{Domain: add.ID, Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}}
	if !w.bare {
		return c, nil
	}
	selector := "k3"
	if add.Mode == zone.ModeDelegated {
		var err error
		if selector, err = keys.NewUniqueSelector(w.entropy, time.Unix(w.at, 0)); err != nil {
			return c, err
		}
	}
	m, err := w.key(add.ID, 3, selector)
	c.Material = &m
	return c, err
}

// claim makes the i-th domain: CNAME customers come first.
func (w *world) claim(i int) (state.AddDomain, error) {
	c := state.AddDomain{Mode: zone.ModeCNAME, Tenant: tenant(i), Pool: pool(i)}
	if _, err := io.ReadFull(w.entropy, c.ID[:]); err != nil {
		return c, err
	}
	c.RegisteredDomain = name(fmt.Sprintf("k%07d.test", i))
	c.Name = c.RegisteredDomain
	selectors := [2]string{"k1", "k2"}
	if i >= w.cnames {
		c.Mode = zone.ModeDelegated
		c.Name = name(zoneOf(i - w.cnames))
		c.RegisteredDomain = c.Name.Parent()
		for j := range selectors {
			var err error
			if selectors[j], err = keys.NewUniqueSelector(w.entropy, time.Unix(w.at, 0)); err != nil {
				return c, err
			}
		}
	}
	c.DMARC = fmt.Sprintf("v=DMARC1; p=none; rua=mailto:%s@reports.test", c.ID)
	active, err := w.key(c.ID, 1, selectors[0])
	if err != nil {
		return c, err
	}
	standby, err := w.key(c.ID, 2, selectors[1])
	if err != nil {
		return c, err
	}
	c.Active, c.Standby = []keys.Material{active}, []keys.Material{standby}
	w.customers = append(w.customers, customer{id: c.ID, selectors: selectors})
	return c, nil
}

func zoneOf(i int) string { return fmt.Sprintf("em.c%07d.test", i) }

// key seals a pair of the lab for its place, as a node would.
func (w *world) key(t state.ID, id uint32, selector string) (keys.Material, error) {
	p, err := w.source.TakePair(context.Background(), keys.RSA2048)
	if err != nil {
		return keys.Material{}, err
	}
	sealed, err := w.keks.Seal(w.entropy, keys.SealBinding{Owner: t.String(), Selector: selector, KeyID: id}, p.CompactPrivateKey())
	if err != nil {
		return keys.Material{}, err
	}
	return keys.Material{Algorithm: keys.RSA2048, Selector: selector, ID: id, Sealed: sealed, Payload: p.Payload()}, nil
}
