//go:build lab

package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"

	"authd/internal/lab"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These constants describe the generated data set.
const (
	platformApex       = "platform.test"
	numTenants         = 1000
	numPools           = 16
	domainsPerLogEntry = 128      // domains added per log entry
	simulatedSeconds   = 8 * 3600 // enough for caches to expire between any two steps
)

// A domainInfo holds the data needed to generate queries for one domain.
type domainInfo struct {
	id        state.ID
	selectors [2]string // of the active key and the standby key
}

// A generator builds the benchmark's state by applying the commands that a leader would propose.
type generator struct {
	options
	st            state.State
	logIndex      uint64
	now           int64 // Unix time of the next log entry
	random        *rand.Rand
	entropy       *rand.ChaCha8
	keks          keys.KEKStore
	keyPairSource keys.PairSource
	domains       []domainInfo // domains in CNAME mode, then delegated domains
}

func newGenerator(o options) (*generator, error) {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], o.seed)
	g := &generator{options: o, st: state.Empty(), entropy: rand.NewChaCha8(seed)}
	g.now = o.endTime - simulatedSeconds
	g.random = rand.New(g.entropy)
	var err error
	if g.keks, err = keys.OpenKEKFile(filepath.Join(o.clusterDir, "kek")); err != nil {
		return nil, err
	}
	g.keyPairSource = keys.NewFakePairSource(o.seed)
	if os.Getenv("AUTHD_LAB_SIGNING") != "" {
		g.keyPairSource = lab.NewKeySource(slog.Default())
	}
	token, err := os.ReadFile(filepath.Join(o.clusterDir, "admin.token"))
	if err != nil {
		return nil, err
	}
	return g, g.bootstrap(bytes.TrimSpace(token))
}

// bootstrap creates the settings, admin token, platform zone, pools and tenants.
func (g *generator) bootstrap(token []byte) error {
	hash := sha256.Sum256(token)
	commands := []state.Command{
		state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: uint16(g.storageVersion)}},
		state.SetSettings{Settings: state.Settings{ClusterID: "bench", VerificationDisabled: true}},
		accounts.AddAccessToken{Token: accounts.AccessToken{
			ID:        "bench",
			Hash:      hash,
			Role:      accounts.RoleAdmin,
			CreatedAt: g.now,
		}},
		platform.PutZone{Apex: mustParseName(platformApex), Contact: mustParseName("hostmaster." + platformApex)},
		platform.PutNameServer{
			Label:     "ns1",
			Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("2001:db8::1")},
		},
		platform.PutNameServer{
			Label:     "ns2",
			Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("2001:db8::2")},
		},
	}
	for i, host := range []string{"mx1", "mx2"} {
		set, err := dnsdata.ParseRRset(mustParseName(host+"."+platformApex), dnsdata.TypeA, 3600,
			[]string{fmt.Sprintf("198.51.100.%d", 11+i)})
		if err != nil {
			return err
		}
		commands = append(commands, state.SetRecords{
			PlatformApex: mustParseName(platformApex),
			RRsets:       []dnsdata.RRset{set},
		})
	}
	for i := range numPools {
		commands = append(commands, platform.PutPool{ID: poolID(i), Spec: platform.PoolSpec{
			SPF: []string{fmt.Sprintf("ip4:198.51.100.%d/28", i*16)}, SPFAll: "~all",
			MX: []zone.MX{
				{Preference: 10, Host: mustParseName("mx1." + platformApex)},
				{Preference: 20, Host: mustParseName("mx2." + platformApex)},
			},
			TrackingAddresses: []netip.Addr{
				netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}),
				netip.MustParseAddr(fmt.Sprintf("2001:db8:113::%x", i+1)),
			},
			RotationPolicy: keys.DefaultPolicy(),
		}})
	}
	for i := range numTenants {
		commands = append(commands, accounts.AddTenant{ID: tenantID(i), Name: tenantID(i)})
	}
	for len(commands) > 0 {
		n := min(len(commands), domainsPerLogEntry)
		if err := g.apply(commands[:n]); err != nil {
			return err
		}
		commands = commands[n:]
	}
	return nil
}

func poolID(i int) string   { return fmt.Sprintf("pool%d", i%numPools) }
func tenantID(i int) string { return fmt.Sprintf("tenant%d", i%numTenants) }

// mustParseName parses a generated domain name. It panics if the name is invalid.
func mustParseName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// apply applies commands as one log entry. It returns an error if any of them is rejected.
func (g *generator) apply(commands []state.Command) error {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: g.now, Actor: "bench", Command: c}
	}
	g.logIndex++
	next, results, _ := g.st.Apply(g.logIndex, entries)
	for i, r := range results {
		if r.Rejection != nil {
			return fmt.Errorf("%T rejected: %w", commands[i], r.Rejection)
		}
	}
	g.st = next
	return nil
}

// addDomains adds every domain with an active key and a visible standby, so that the nodes have no
// work due when they start. With -bare, each also has a retired key, as after its first rotation.
func (g *generator) addDomains() error {
	g.domains = make([]domainInfo, g.numCNAMEDomains+g.numDelegatedDomains)
	requestRotation := func(i int) (state.Command, error) { return state.RequestRotation{Domain: g.domains[i].id}, nil }
	passes := []func(int) (state.Command, error){g.newDomainCommand, g.advanceCommand}
	if g.skipAuxiliaryFiles { // the query files cover only the first two keys
		passes = append(passes, requestRotation, g.advanceCommand)
	}
	for _, pass := range passes {
		if err := g.applyToAllDomains(pass); err != nil {
			return err
		}
		g.now++
		err := g.apply([]state.Command{state.RecordWatermarks{Servers: keys.Never}})
		if err != nil {
			return err
		}
		g.now += simulatedSeconds/int64(len(passes)) - 1
	}
	for i := range g.domains {
		info := &g.domains[i]
		info.selectors = [2]string{"k1", "k2"}
		if i >= g.numCNAMEDomains {
			d, _ := g.st.Domain(info.id)
			info.selectors = [2]string{d.Rings[0].Slots[0].Selector, d.Rings[0].Slots[1].Selector}
		}
	}
	return g.apply([]state.Command{state.RecordWatermarks{}}) // advances the time to the present
}

// applyToAllDomains applies the command that newCommand returns for each index of g.domains.
func (g *generator) applyToAllDomains(newCommand func(i int) (state.Command, error)) error {
	for i := 0; i < len(g.domains); {
		var commands []state.Command
		for ; i < len(g.domains) && len(commands) < domainsPerLogEntry; i++ {
			c, err := newCommand(i)
			if err != nil {
				return err
			}
			commands = append(commands, c)
		}
		if err := g.apply(commands); err != nil {
			return err
		}
	}
	return nil
}

// advanceCommand returns the command that gives the i'th domain a standby, after any switch that is
// due.
func (g *generator) advanceCommand(i int) (state.Command, error) {
	id := g.domains[i].id
	key, err := g.newSealedKey(id)
	return state.AdvanceDomain{ID: id, Keys: []keys.Key{key}, Rotate: true}, err
}

// newDomainCommand returns the command that adds the i'th domain, and stores its ID in
// g.domains. Domains in CNAME mode come first.
func (g *generator) newDomainCommand(i int) (state.Command, error) {
	c := state.AddDomain{Mode: zone.ModeCNAME, Tenant: tenantID(i), Pool: poolID(i)}
	if _, err := io.ReadFull(g.entropy, c.ID[:]); err != nil {
		return c, err
	}
	c.RegisteredDomain = mustParseName(fmt.Sprintf("k%07d.test", i))
	c.Name = c.RegisteredDomain
	if i >= g.numCNAMEDomains {
		c.Mode = zone.ModeDelegated
		c.Name = mustParseName(delegatedZoneName(i - g.numCNAMEDomains))
		c.RegisteredDomain = c.Name.Parent()
	}
	c.DMARC = fmt.Sprintf("v=DMARC1; p=none; rua=mailto:%s@reports.test", c.ID)
	g.domains[i].id = c.ID
	key, err := g.newSealedKey(c.ID)
	c.Keys = []keys.Key{key}
	return c, err
}

func delegatedZoneName(i int) string { return fmt.Sprintf("em.c%07d.test", i) }

// newSealedKey takes a key pair from the lab source and seals it for a domain, as a node would.
func (g *generator) newSealedKey(domainID state.ID) (key keys.Key, err error) {
	p, err := g.keyPairSource.TakePair(context.Background(), keys.RSA)
	if err != nil {
		return key, err
	}
	key.Payload = p.Payload()
	key.SealedPrivateKey, err = g.keks.Seal(g.entropy, key.Binding(domainID.String()), p.CompactPrivateKey())
	return key, err
}
