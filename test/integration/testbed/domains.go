package testbed

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/keys"
	"authd/state"
)

// AddPoolsAndTenant creates the named pools and the tenant acme, which the domains of lab tests
// use.
func (c *Cluster) AddPoolsAndTenant(pools ...string) {
	c.Helper()
	for i, pool := range pools {
		c.Request(1, "PATCH", "/v1/pools/"+pool+"?wait=propagated", map[string]any{
			"spf": []string{fmt.Sprintf("ip4:198.51.100.%d", 16*i), "ip6:2001:db8:25::/48"}, "spf_all": "~all",
			"mx":       []string{"10 mx1.p-dns.test."},
			"tracking": []string{"192.0.2.80", "2001:db8::80"},
		}, nil)
	}
	c.Request(1, "POST", "/v1/tenants?wait=propagated", map[string]any{"id": "acme", "name": "Acme"}, nil)
}

// AddDomain adds a domain for the tenant acme and returns the API's response. If verification is
// disabled, it waits until the first key signs.
func (c *Cluster) AddDomain(domain, mode string) (d api.Domain) {
	c.Helper()
	c.Request(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "acme", "from": domain, "mode": mode, "pool": "default"}, &d)
	if d.State == api.DomainVerified {
		c.WaitForActiveKey(d.ID)
		c.WaitForReplication(1, 2, 3)
	}
	return d
}

// GetDomain fetches a domain from the API of the given node.
func (c *Cluster) GetDomain(node int, name string) (d api.Domain) {
	c.Helper()
	c.Request(node, "GET", "/v1/domains/"+name, nil, &d)
	return d
}

// ListDomains returns all domains, according to the API of the given node.
func (c *Cluster) ListDomains(node int) (domains []api.Domain) {
	c.Helper()
	for cursor := ""; ; {
		var page api.DomainList
		c.Request(node, "GET", "/v1/domains?limit=500&cursor="+url.QueryEscape(cursor), nil, &page)
		domains = append(domains, page.Items...)
		if cursor = page.NextCursor; cursor == "" {
			return domains
		}
	}
}

// VerifyDomain has node 3 check the customer's DNS, and requires the domain to be in the state want
// afterwards. It repeats the check if name servers did not respond in time, which can happen on a
// busy machine.
func (c *Cluster) VerifyDomain(id string, want api.DomainState) {
	c.Helper()
	var got api.Domain
	c.Eventually(Timeout, "a DNS check of "+id, func() error {
		got = api.Domain{}
		c.Request(3, "POST", "/v1/domains/"+id+"/verify?wait=propagated", nil, &got)
		if got.HasProblem(api.ProblemNameserversUnreachable) || got.HasProblem(api.ProblemOutboundDNSBlocked) {
			return fmt.Errorf("problems = %+v", got.Problems)
		}
		return nil
	})
	if got.State != want {
		c.Fatalf("state of %s = %s, want %s: %+v", got.Name, got.State, want, got.Problems)
	}
}

// CustomerRecords returns the records that the customer must add, in master file format.
func CustomerRecords(d api.Domain) (text string) {
	for _, r := range d.Records {
		text += fmt.Sprintf("%s %d %s %s\n", dns.Fqdn(r.Name), r.TTL, r.Type, dns.Fqdn(r.Value))
	}
	return text
}

// SetTXTBody returns a request body that sets the TXT records at name, or deletes them if there
// are no values.
func SetTXTBody(name string, ttl int, values ...string) map[string]any {
	return map[string]any{
		"items": []map[string]any{{"name": name, "type": "TXT", "ttl": ttl, "values": append([]string{}, values...)}},
	}
}

// KeysInStage returns the keys of a domain that are in the given stage, according to a node.
func (c *Cluster) KeysInStage(node int, domain string, stage api.KeyStage) []api.Key {
	c.Helper()
	return slices.DeleteFunc(c.GetDomain(node, domain).Keys, func(k api.Key) bool { return k.Stage != stage })
}

// WaitForActiveKey waits until domain has an active key, which can take a while on a busy
// machine, and returns the DNS name of its TXT record.
func (c *Cluster) WaitForActiveKey(domain string) (name string) {
	c.Helper()
	c.Eventually(Timeout, "a key of "+domain, func() error {
		for _, k := range c.GetDomain(1, domain).Keys {
			if k.Stage == api.KeyActive {
				name = k.Selector + "._domainkey." + domain + "."
				return nil
			}
		}
		return errors.New("the domain has no active key")
	})
	return name
}

// WaitForStandby waits until a domain signs, and has a standby key for each active one.
func (c *Cluster) WaitForStandby(domain string) {
	c.Helper()
	c.Eventually(Timeout, "the standby keys of "+domain, func() error {
		active := c.KeysInStage(1, domain, api.KeyActive)
		if standby := c.KeysInStage(1, domain, api.KeyStandby); len(active) == 0 || len(standby) != len(active) {
			return fmt.Errorf("%d keys are active and %d standby", len(active), len(standby))
		}
		return nil
	})
}

// WaitForAllStandbys waits until every domain has a standby key that all nodes are confirmed to
// serve. After that, the leader makes no changes of its own for days. The timeout grows with the
// given number of domains.
func (c *Cluster) WaitForAllStandbys(domains int) {
	c.Helper()
	timeout := max(3*time.Minute, time.Duration(domains)*time.Second/10)
	c.Eventually(timeout, "all standby keys to be confirmed", func() error {
		// Poll slowly, because reading a snapshot costs more than confirming the keys.
		time.Sleep(time.Duration(domains) * 100 * time.Microsecond)
		st := c.State()
		served := st.Watermarks().Servers.UpTo()
		isServedStandby := func(s keys.Slot) bool { return s.Stage == keys.NextKey && s.Since < served }
		for d := range st.Domains(state.ID{}) {
			// The standby of an unused ring is its first key.
			if r := d.Rings[0]; !r.Used || !slices.ContainsFunc(r.Slots, isServedStandby) {
				return fmt.Errorf("%s has no confirmed standby key", d.Name.Host())
			}
		}
		return nil
	})
	c.WaitForReplication(1, 2, 3)
}

// SigningKeys returns the keys that a node currently delivers to signers of domain.
func (c *Cluster) SigningKeys(node int, domain string) []api.SigningKey {
	c.Helper()
	var doc api.VaultSigningReply
	c.Request(node, "GET", "/v1/dkim/"+domain, nil, &doc)
	return doc.Data.Selectors
}

// SignMessage fetches the signing key of domain from a node, and returns a signed message and
// the key's selector.
func (c *Cluster) SignMessage(node int, domain string) (message []byte, selector string) {
	c.Helper()
	keys := c.SigningKeys(node, domain)
	if len(keys) != 1 {
		c.Fatalf("node %d returned %d signing keys for %s, want 1", node, len(keys), domain)
	}
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: someone@example.test\r\nSubject: Your order\r\n"+
		"Date: Thu, 1 Jan 2026 00:00:00 +0000\r\nMessage-ID: <1@%s>\r\n\r\nThank you.\r\n", domain, domain)
	message, err := Sign(keys[0], []byte(text))
	if err != nil {
		c.Fatal(err)
	}
	return message, keys[0].Selector
}

// Sign returns message with a DKIM signature by k, which must be an RSA key.
func Sign(k api.SigningKey, message []byte) ([]byte, error) {
	block, _ := pem.Decode([]byte(k.PrivateKey))
	if block == nil {
		return nil, fmt.Errorf("the signing key of %s is not PEM", k.Domain)
	}
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	var signed bytes.Buffer
	err = dkim.Sign(&signed, bytes.NewReader(message), &dkim.SignOptions{
		Domain: k.Domain, Selector: k.Selector, Signer: private.(crypto.Signer),
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	})
	return signed.Bytes(), err
}
