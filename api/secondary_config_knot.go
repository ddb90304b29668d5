package api

import (
	"fmt"
	"strings"
)

// A knotBuilder builds a Knot DNS configuration.
type knotBuilder struct{ strings.Builder }

func (b *knotBuilder) line(format string, args ...any) { fmt.Fprintf(b, format+"\n", args...) }

// writeRemotes writes a remote for each address, and returns their IDs separated by commas.
func (b *knotBuilder) writeRemotes(name, key string, addresses []string) string {
	var list []string
	for i, a := range addresses {
		list = append(list, fmt.Sprintf("%s%d", name, i+1))
		b.line("  - id: %s", list[i])
		b.line("    address: %s", a)
		b.line("    key: %s", key)
	}
	return strings.Join(list, ", ")
}

// renderKnot returns a configuration for Knot DNS 3.0 or later. Delegated domains need 3.2.
func (c SecondaryConfig) renderKnot() string {
	b := new(knotBuilder)
	b.line("# Knot DNS: add this to /etc/knot/knot.conf, in place of what authd printed before. Then: knotc reload%s", c.retransferCommands("; knotc zone-retransfer"))
	b.line("# The section server needs the address to listen at, such as listen: 0.0.0.0@53. After a change of that, restart Knot.")
	b.line("key:")
	for _, k := range c.tsigKeys() {
		b.line("  - id: %s", k.Key)
		b.line("    algorithm: %s", c.Algorithm)
		b.line("    secret: %s", string(k.Secret))
	}
	b.line("remote:")
	nodes := b.writeRemotes("authd", c.Key, c.Primaries)
	followers := b.writeRemotes("follower", c.Key, c.Followers)
	signer := ""
	if c.Signer != nil {
		signer = b.writeRemotes("signer", c.Signer.Key, c.Signer.Addresses)
	}
	b.line("acl:")
	b.line("  - id: authd")
	b.line("    key: %s", c.Key)
	b.line("    action: [notify, query, transfer]")
	template := "authd"
	switch {
	case c.Signer != nil:
		template = "signed"
		b.line("  - id: signer")
		b.line("    key: %s", c.Signer.Key)
		b.line("    action: notify")
	case c.SignsZones:
		template = "signed"
		b.line("policy:")
		b.line("  - id: authd")
		b.line("    single-type-signing: on")
		b.line("    nsec3: on") // NSEC would let anyone enumerate the domain IDs
		b.line("    nsec3-iterations: 0")
		b.line("    nsec3-salt-length: 0")
		b.line("    rrsig-refresh: 7d") // lets the other secondaries answer for a week without this server
	}
	b.line("template:")
	b.line("  - id: authd")
	b.line("    master: [%s]", nodes)
	b.line("    acl: authd")
	switch {
	case c.Signer != nil:
		b.line("  - id: signed")
		b.line("    master: [%s]", signer)
		b.line("    acl: [authd, signer]")
	case c.SignsZones:
		b.writeSigningTemplate(nodes, followers)
	}
	b.line("zone:")
	for _, z := range c.Zones {
		b.line("  - domain: %s", z)
		b.line("    template: %s", template)
	}
	c.writeKnotCatalog(b)
	return b.String()
}

// writeSigningTemplate writes the template for the zones that this server signs.
func (b *knotBuilder) writeSigningTemplate(nodes, followers string) {
	b.line("  - id: signed")
	b.line("    master: [%s]", nodes)
	b.line("    acl: authd")
	if followers != "" {
		b.line("    notify: [%s]", followers)
	}
	b.line("    dnssec-signing: on")
	b.line("    dnssec-policy: authd")
	b.line("    serial-policy: unixtime")
}

// writeKnotCatalog writes the catalog zone that lists the delegated domains, if c has one.
func (c SecondaryConfig) writeKnotCatalog(b *knotBuilder) {
	if c.Catalog == "" {
		return
	}
	b.line("  - domain: %s", c.Catalog)
	b.line("    template: authd")
	b.line("    catalog-role: interpret")
	b.line("    catalog-template: authd")
	b.line("# With more than 10,000 delegated domains, add this to the section server. Then restart Knot:")
	b.line("#     remote-pool-limit: 16")
}
