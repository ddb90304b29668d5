package leader

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Of fakeNode, what the public certificate needs. It seals nothing.

func (n *fakeNode) SealSecret(name string, plain []byte) (nodes.Secret, error) {
	return nodes.Secret{Name: name, Sealed: append(make([]byte, keys.SealedOverhead), plain...)}, nil
}

func (n *fakeNode) OpenSecret(name string) ([]byte, error) {
	s, ok := n.State().Nodes().Secret(name)
	if !ok {
		return nil, keyring.ErrNoSecret
	}
	return slices.Clone(s.Sealed[keys.SealedOverhead:]), nil
}

// ca issues certificates for 90 days.
type ca struct {
	*testing.T
	*fakeNode
	now    time.Time
	asked  []string // when, since the beginning
	broken error
	wait   time.Duration
	leader *Leader
}

const directory = "https://ca.example/directory"

func newCA(t *testing.T) *ca {
	c := &ca{T: t, now: time.Now()}
	began := c.now
	c.leader, c.fakeNode = newLeader(t, func(config *Config) {
		config.Now = func() time.Time { return c.now }
		config.QueryTXT = c.texts
		config.ObtainCertificate = func(ctx context.Context, r CertificateRequest) (CertificateResult, error) {
			c.asked = append(c.asked, c.now.Sub(began).String())
			err := r.PublishChallenges(ctx, map[string]string{"api.p-dns.test": "one", "setup.p-dns.test": "two"})
			if err := errors.Join(err, c.broken); err != nil {
				return CertificateResult{RetryAfter: c.wait}, err
			}
			return c.issue(r.Names), nil
		}
	})
	c.choose(directory)
	return c
}

func (c *ca) choose(address string) {
	s := c.State().Settings()
	s.ACMEDirectoryURL = address
	c.apply(state.SetSettings{Settings: s})
}

// texts are the records of the machine, as its name servers answer them.
func (c *ca) texts(_ context.Context, _ string, names []zone.Name) (told []zone.TXTAnswer, err error) {
	p, _ := c.State().PlatformConfig().FirstZone()
	for _, n := range names {
		one := zone.TXTAnswer{Problem: "NXDOMAIN"}
		for _, s := range p.Records {
			if s.Owner == n {
				one = zone.TXTAnswer{Text: string(s.Data[0][1:])}
			}
		}
		told = append(told, one)
	}
	return told, nil
}

func (c *ca) issue(names []zone.Name) CertificateResult {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(c.T, err)
	leaf := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: c.now, NotAfter: c.now.AddDate(0, 0, 90)}
	for _, n := range names {
		leaf.DNSNames = append(leaf.DNSNames, n.Host())
	}
	der, err := x509.CreateCertificate(rand.Reader, leaf, leaf, key.Public(), key)
	must(c.T, err)
	return CertificateResult{Chain: [][]byte{der}, Key: []byte("key")}
}

// turn lets the leader see whether a certificate is due, some time later.
func (c *ca) turn(later time.Duration) string {
	c.now = c.now.Add(later)
	return (&certificates{term: c.leader.term.Load()}).renew()
}

func TestCertificateIsRenewedAtTwoThirdsOfItsLife(t *testing.T) {
	const day = 24 * time.Hour
	c := newCA(t)
	for _, later := range []time.Duration{0, time.Minute, 60*day - 2*time.Minute, 2 * time.Minute, day} {
		if problem := c.turn(later); problem != "" {
			t.Error(problem)
		}
	}
	if got := fmt.Sprint(c.asked); got != "[0s 1440h1m0s]" {
		t.Errorf("the CA was asked after %s", got)
	}
	if p, _ := c.State().PlatformConfig().FirstZone(); len(p.Records) != 0 {
		t.Errorf("proofs are left: %v", p.Records)
	}
	c.choose("https://other.example/directory")
	if c.turn(0); len(c.asked) != 3 {
		t.Error("another CA was not asked at once")
	}
	c.choose("")
	c.turn(0)
	if had, err := PublicCertificate(c); err != nil || had.Key != nil || len(c.asked) != 3 {
		t.Errorf("without a CA, there is %v, %v", had, err)
	}
}

func TestCAIsAskedLessAndLessAfterFailures(t *testing.T) {
	c := newCA(t)
	c.broken = errors.New("CAA record of p-dns.test forbids it")
	problem := c.turn(0)
	for range 24 * 60 {
		problem = c.turn(time.Minute)
	}
	if got := fmt.Sprint(c.asked); got != "[0s 1m0s 5m0s 21m0s 1h25m0s 5h41m0s 17h41m0s]" {
		t.Errorf("the CA was asked after %s", got)
	}
	if !strings.HasPrefix(problem, "there is no public certificate yet: CAA record of p-dns.test forbids it. The next attempt is at ") {
		t.Error(problem)
	}
	c.wait = 48 * time.Hour // "too many certificates already issued"
	asked := len(c.asked) + 1
	for range 47 {
		c.turn(time.Hour)
	}
	if len(c.asked) != asked {
		t.Errorf("the CA was asked %d times while it wanted to be left alone", len(c.asked)-asked)
	}
}

func TestCAIsNotAskedBeforeAllNameServersHaveTheProof(t *testing.T) {
	c := newCA(t)
	index := c.State().Index()
	of := c.leader.term.Load()
	questions := []record{{name: parseName(t, "_acme-challenge.api.p-dns.test."), text: "one"}}
	if why := of.propagation.lacking(t.Context(), index, questions); why != "node-1: 192.0.2.1:53 answers NXDOMAIN" {
		t.Errorf("a node without the record: %s", why)
	}
	c.apply(
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.1")}, Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 64)}},
		platform.RecordSecondaryStatus{Name: "backup", Listed: new(true)},
	)
	of.QueryTXT = func(_ context.Context, server string, _ []zone.Name) ([]zone.TXTAnswer, error) {
		if strings.HasPrefix(server, "192.0.2.1:") {
			return []zone.TXTAnswer{{Text: "one"}}, nil
		}
		return []zone.TXTAnswer{{Text: "old"}}, nil
	}
	if why := of.propagation.lacking(t.Context(), index, questions); !strings.HasPrefix(why, "secondary backup: ") || !strings.HasSuffix(why, " answers another record") {
		t.Errorf("a secondary without it: %s", why)
	}
}

func TestCAIsNotAskedForAZoneThatNobodyFinds(t *testing.T) {
	c := newCA(t)
	of := c.leader.term.Load()
	of.QueryParent = func(context.Context, zone.Name) (v zone.ParentView, err error) { return v, nil }
	first := c.turn(0)
	apex := parseName(t, "p-dns.test.")
	z := &checkedParent{}
	of.parents.zones = map[zone.Name]*checkedParent{apex: z}
	of.parents.note(ParentCheck{Zone: apex, Status: parentDiffers, DownReason: "its parent does not delegate it"}, c.now)
	second := c.turn(0)
	if !strings.Contains(first, "was not asked yet") || !strings.Contains(second, "the CA would not find p-dns.test: its parent does not delegate it") || len(c.asked) != 0 {
		t.Errorf("%q, then %q: asked after %v", first, second, c.asked)
	}
	of.parents.note(ParentCheck{Zone: apex, Status: parentSame, up: true}, c.now)
	if problem := c.turn(0); problem != "" || len(c.asked) != 1 {
		t.Errorf("%q: asked after %v", problem, c.asked)
	}
}
