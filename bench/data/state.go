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

// These constants describe the generated data set.
const (
	platformApex       = "platform.test"
	numTenants         = 1000
	numPools           = 16
	domainsPerLogEntry = 128 // domains added per log entry
)

// A domainInfo holds the data needed to generate queries for one domain.
type domainInfo struct {
	id        state.ID
	selectors [2]string // of the active key and the standby key
}

// A generator builds the benchmark's state by applying the commands that a leader would propose.
type generator struct {
	options
	st                  state.State
	stateWithoutDomains state.State // the state before the first domain was added
	logIndex            uint64
	createdAt           int64
	random              *rand.Rand
	entropy             *rand.ChaCha8
	keks                keys.KEKStore
	keyPairSource       keys.PairSource
	domains             []domainInfo // domains in CNAME mode, then delegated domains
}

func newGenerator(o options) (*generator, error) {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], o.seed)
	g := &generator{options: o, st: state.Empty(), createdAt: time.Now().Unix(), entropy: rand.NewChaCha8(seed)}
	g.random = rand.New(g.entropy)
	var err error
	if g.keks, err = keys.OpenKEKFile(filepath.Join(o.clusterDir, "kek")); err != nil {
		return nil, err
	}
	g.keyPairSource = keys.NewFakePairSource(o.seed)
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
		state.SetSettings{Settings: state.Settings{ClusterID: "bench", VerificationDisabled: true}},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "bench", Hash: hash, Scope: accounts.ScopeAdmin, CreatedAt: g.createdAt}},
		platform.PutZone{Apex: mustParseName(platformApex), Contact: mustParseName("hostmaster." + platformApex)},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("2001:db8::1")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("2001:db8::2")}},
	}
	for i, host := range []string{"mx1", "mx2"} {
		set, err := zone.ParseRRset(mustParseName(host+"."+platformApex), zone.TypeA, 3600, []string{fmt.Sprintf("198.51.100.%d", 11+i)})
		if err != nil {
			return err
		}
		commands = append(commands, state.SetRecords{PlatformApex: mustParseName(platformApex), RRsets: []zone.RRset{set}})
	}
	for i := range numPools {
		commands = append(commands, platform.PutPool{ID: poolID(i), Spec: platform.PoolSpec{
			SPF: []string{fmt.Sprintf("ip4:198.51.100.%d/28", i*16)}, SPFAll: "~all",
			MX:                []zone.MX{{Preference: 10, Host: mustParseName("mx1." + platformApex)}, {Preference: 20, Host: mustParseName("mx2." + platformApex)}},
			TrackingAddresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}), netip.MustParseAddr(fmt.Sprintf("2001:db8:113::%x", i+1))},
			RotationPolicy:    keys.DefaultPolicy(),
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
func mustParseName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// apply applies commands as one log entry. It returns an error if any of them is rejected.
func (g *generator) apply(commands []state.Command) error {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: g.createdAt, Actor: "bench", Command: c}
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

// addDomains adds every domain and confirms its standby key, as a real cluster would within a
// minute, so that the nodes have no work due when they start. With -bare, it also rotates each
// domain's key once.
func (g *generator) addDomains() error {
	g.stateWithoutDomains = g.st
	total := g.numCNAMEDomains + g.numDelegatedDomains
	g.domains = make([]domainInfo, 0, total)
	for i := 0; i < total; {
		var commands, confirms, activations, publishes []state.Command
		for ; i < total && len(commands) < domainsPerLogEntry; i++ {
			add, err := g.newDomainCommand(i)
			if err != nil {
				return err
			}
			commands = append(commands, add)
			confirms = append(confirms, state.StepKey{
				Domain: add.ID,
				Step:   keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: add.StandbyKeys[0].SealedForKeyID},
			})
			activations = append(activations, state.RotateKeys{Domain: add.ID, To: state.RotateToNext})
			publish, err := g.publishThirdKeyCommand(add)
			if err != nil {
				return err
			}
			publishes = append(publishes, publish)
		}
		if err := g.apply(commands); err != nil {
			return err
		}
		if err := g.apply(confirms); err != nil {
			return err
		}
		if !g.skipAuxiliaryFiles {
			continue // the query files cover only the first two keys
		}
		if err := g.apply(activations); err != nil {
			return err
		}
		if err := g.apply(publishes); err != nil {
			return err
		}
		for k := range confirms {
			c := confirms[k].(state.StepKey)
			c.Step.KeyID = 3
			confirms[k] = c
		}
		if err := g.apply(confirms); err != nil {
			return err
		}
	}
	return nil
}

// publishThirdKeyCommand returns the command that publishes a domain's third key. The domain then
// has a retired, an active and a standby key, as most do after their first rotation. The key is
// generated only with -bare.
func (g *generator) publishThirdKeyCommand(add state.AddDomain) (state.StepKey, error) {
	c := state.StepKey{Domain: add.ID, Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}}
	if !g.skipAuxiliaryFiles {
		return c, nil
	}
	selector := "k3"
	if add.Mode == zone.ModeDelegated {
		var err error
		if selector, err = keys.NewUniqueSelector(g.entropy, time.Unix(g.createdAt, 0)); err != nil {
			return c, err
		}
	}
	m, err := g.newSealedKey(add.ID, 3, selector)
	c.Material = &m
	return c, err
}

// newDomainCommand returns the command that adds the i'th domain, and appends the domain to
// g.domains. Domains in CNAME mode come first.
func (g *generator) newDomainCommand(i int) (state.AddDomain, error) {
	c := state.AddDomain{Mode: zone.ModeCNAME, Tenant: tenantID(i), Pool: poolID(i)}
	if _, err := io.ReadFull(g.entropy, c.ID[:]); err != nil {
		return c, err
	}
	c.RegisteredDomain = mustParseName(fmt.Sprintf("k%07d.test", i))
	c.Name = c.RegisteredDomain
	selectors := [2]string{"k1", "k2"}
	if i >= g.numCNAMEDomains {
		c.Mode = zone.ModeDelegated
		c.Name = mustParseName(delegatedZoneName(i - g.numCNAMEDomains))
		c.RegisteredDomain = c.Name.Parent()
		for j := range selectors {
			var err error
			if selectors[j], err = keys.NewUniqueSelector(g.entropy, time.Unix(g.createdAt, 0)); err != nil {
				return c, err
			}
		}
	}
	c.DMARC = fmt.Sprintf("v=DMARC1; p=none; rua=mailto:%s@reports.test", c.ID)
	active, err := g.newSealedKey(c.ID, 1, selectors[0])
	if err != nil {
		return c, err
	}
	standby, err := g.newSealedKey(c.ID, 2, selectors[1])
	if err != nil {
		return c, err
	}
	c.ActiveKeys = []keys.Material{active}
	c.StandbyKeys = []keys.Material{standby}
	g.domains = append(g.domains, domainInfo{id: c.ID, selectors: selectors})
	return c, nil
}

func delegatedZoneName(i int) string { return fmt.Sprintf("em.c%07d.test", i) }

// newSealedKey takes a fake key pair from the lab source and seals it for the given domain, key ID
// and selector, as a node would.
func (g *generator) newSealedKey(domainID state.ID, id uint32, selector string) (keys.Material, error) {
	p, err := g.keyPairSource.TakePair(context.Background(), keys.RSA2048)
	if err != nil {
		return keys.Material{}, err
	}
	sealed, err := g.keks.Seal(g.entropy, keys.SealBinding{Owner: domainID.String(), Selector: selector, KeyID: id}, p.CompactPrivateKey())
	if err != nil {
		return keys.Material{}, err
	}
	return keys.Material{Algorithm: keys.RSA2048, Selector: selector, SealedForKeyID: id, SealedPrivateKey: sealed, Payload: p.Payload()}, nil
}
