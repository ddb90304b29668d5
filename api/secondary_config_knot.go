package api

import (
	"fmt"
	"strings"
)

// A knotConfigBuilder builds a Knot DNS configuration.
type knotConfigBuilder struct{ strings.Builder }

func (b *knotConfigBuilder) writeLine(format string, args ...any) {
	fmt.Fprintf(b, format+"\n", args...)
}

// writeRemotes writes a remote for each address, and returns their IDs separated by commas.
func (b *knotConfigBuilder) writeRemotes(name, key string, addresses []string) string {
	var list []string
	for i, a := range addresses {
		list = append(list, fmt.Sprintf("%s%d", name, i+1))
		b.writeLine("  - id: %s", list[i])
		b.writeLine("    address: %s", a)
		b.writeLine("    key: %s", key)
	}
	return strings.Join(list, ", ")
}

// renderKnot returns a configuration for Knot DNS 3.0 or later. Delegated domains need 3.2.
func (c SecondaryConfig) renderKnot() string {
	b := new(knotConfigBuilder)
	b.writeLine("# Knot DNS: add this to /etc/knot/knot.conf, replacing any earlier configuration from authd. Then run: knotc reload%s", c.retransferCommands("; knotc zone-retransfer"))
	b.writeLine("# The server section needs a listen address, such as listen: 0.0.0.0@53. Restart Knot after changing it.")
	b.writeLine("key:")
	for _, k := range c.tsigKeys() {
		b.writeLine("  - id: %s", k.TSIGKeyName)
		b.writeLine("    algorithm: %s", c.TSIGAlgorithm)
		b.writeLine("    secret: %s", string(k.TSIGSecret))
	}
	b.writeLine("remote:")
	nodes := b.writeRemotes("authd", c.TSIGKeyName, c.Primaries)
	followers := b.writeRemotes("follower", c.TSIGKeyName, c.DownstreamSecondaries)
	signer := ""
	if c.SigningSecondary != nil {
		signer = b.writeRemotes("signer", c.SigningSecondary.TSIGKeyName, c.SigningSecondary.Addresses)
	}
	b.writeLine("acl:")
	b.writeLine("  - id: authd")
	b.writeLine("    key: %s", c.TSIGKeyName)
	b.writeLine("    action: [notify, query, transfer]")
	template := "authd"
	switch {
	case c.SigningSecondary != nil:
		template = "signed"
		b.writeLine("  - id: signer")
		b.writeLine("    key: %s", c.SigningSecondary.TSIGKeyName)
		b.writeLine("    action: notify")
	case c.SignsZones:
		template = "signed"
		b.writeLine("policy:")
		b.writeLine("  - id: authd")
		b.writeLine("    single-type-signing: on")
		b.writeLine("    nsec3: on") // NSEC would let anyone enumerate the domain IDs
		b.writeLine("    nsec3-iterations: 0")
		b.writeLine("    nsec3-salt-length: 0")
		b.writeLine("    rrsig-refresh: 7d") // lets the other secondaries answer for a week without this server
	}
	b.writeLine("template:")
	b.writeLine("  - id: authd")
	b.writeLine("    master: [%s]", nodes)
	b.writeLine("    acl: authd")
	switch {
	case c.SigningSecondary != nil:
		b.writeLine("  - id: signed")
		b.writeLine("    master: [%s]", signer)
		b.writeLine("    acl: [authd, signer]")
	case c.SignsZones:
		b.writeSigningTemplate(nodes, followers)
	}
	b.writeLine("zone:")
	for _, z := range c.Zones {
		b.writeLine("  - domain: %s", z)
		b.writeLine("    template: %s", template)
	}
	c.writeKnotCatalog(b)
	return b.String()
}

// writeSigningTemplate writes the template for the zones that this server signs.
func (b *knotConfigBuilder) writeSigningTemplate(nodes, followers string) {
	b.writeLine("  - id: signed")
	b.writeLine("    master: [%s]", nodes)
	b.writeLine("    acl: authd")
	if followers != "" {
		b.writeLine("    notify: [%s]", followers)
	}
	b.writeLine("    dnssec-signing: on")
	b.writeLine("    dnssec-policy: authd")
	b.writeLine("    serial-policy: unixtime")
}

// writeKnotCatalog writes the catalog zone that lists the delegated domains, if c has one.
func (c SecondaryConfig) writeKnotCatalog(b *knotConfigBuilder) {
	if c.CatalogZone == "" {
		return
	}
	b.writeLine("  - domain: %s", c.CatalogZone)
	b.writeLine("    template: authd")
	b.writeLine("    catalog-role: interpret")
	b.writeLine("    catalog-template: authd")
	b.writeLine("# With more than 10,000 delegated domains, add this to the server section and restart Knot:")
	b.writeLine("#     remote-pool-limit: 16")
}
