// Package secondaryconf writes the configuration of a secondary for Knot, BIND, NSD and PowerDNS.
package secondaryconf

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"authd/api"
)

// Software lists the name server programs that [Config.Render] supports.
var Software = [...]string{"knot", "bind", "nsd", "powerdns"}

// A Config holds the settings that the API returns for a secondary.
type Config api.SecondaryConfig

// transferSource returns the addresses and TSIG key with which the secondary transfers the platform
// zones.
func (c Config) transferSource() api.SigningSecondary {
	if c.SigningSecondary != nil {
		return *c.SigningSecondary
	}
	return api.SigningSecondary{TSIGKeyName: c.TSIGKeyName, TSIGSecret: c.TSIGSecret, Addresses: c.Primaries}
}

// tsigKeys returns the TSIG keys that the secondary needs, starting with its own.
func (c Config) tsigKeys() []api.SigningSecondary {
	list := []api.SigningSecondary{{TSIGKeyName: c.TSIGKeyName, TSIGSecret: c.TSIGSecret}}
	if c.SigningSecondary != nil {
		list = append(list, *c.SigningSecondary)
	}
	return list
}

// Render returns the configuration text for software, which must be in [Software].
// Comments in the text explain where to install it.
func (c Config) Render(software string) (string, error) {
	err := c.validate()
	if err == nil {
		err = c.CheckSoftware(software)
	}
	if err != nil {
		return "", fmt.Errorf("render configuration of secondary %q: %w", c.Name, err)
	}
	switch software {
	case "knot":
		return c.renderKnot(), nil
	case "bind":
		return c.renderBIND(), nil
	case "nsd":
		return c.renderNSD(), nil
	}
	return c.renderPowerDNS(), nil
}

// CheckSoftware returns an error if authd cannot render a configuration for software that covers
// all of this secondary's roles.
func (c Config) CheckSoftware(software string) error {
	supported, qualifier := Software[:], ""
	switch {
	// Test the strictest role first: each list is a subset of the next.
	case c.SignsZones:
		supported = []string{"knot", "bind"}
		qualifier = " as a signing secondary"
	case c.CatalogZone != "":
		supported = []string{"knot", "bind", "powerdns"}
		qualifier = " with delegated domains"
	}
	if !slices.Contains(supported, software) {
		return fmt.Errorf("authd cannot generate a configuration for %s%s: choose one of %s",
			software, qualifier, strings.Join(supported, ", "))
	}
	return nil
}

// validate checks that c is complete, and that its names, addresses and secrets cannot inject text
// into a configuration file.
func (c Config) validate() error {
	if len(c.Zones) == 0 {
		return errors.New("there is no platform zone yet: add one with authd zone add")
	}
	if len(c.Primaries) == 0 {
		return errors.New("no name server has an address yet: add one with authd nameserver add")
	}
	source := c.transferSource()
	names := append([]string{c.TSIGKeyName, c.TSIGAlgorithm, source.TSIGKeyName}, c.Zones...)
	if c.CatalogZone != "" {
		names = append(names, c.CatalogZone)
	}
	for _, name := range names {
		if !isConfigSafeName(name) {
			return fmt.Errorf("%q is not a valid name", name)
		}
	}
	for _, a := range slices.Concat(c.Primaries, c.DownstreamSecondaries, source.Addresses) {
		if _, err := netip.ParseAddr(a); err != nil {
			return fmt.Errorf("%q is not an IP address", a)
		}
	}
	for _, secret := range []api.SecretString{c.TSIGSecret, source.TSIGSecret} {
		const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/="
		if secret == "" || strings.Trim(string(secret), alphabet) != "" {
			return errors.New("the TSIG secret is not valid base64")
		}
	}
	return nil
}

// retransferCommands returns command, repeated for each platform zone, to force full zone
// transfers. The secondary's primary may have changed, and incremental transfers from the new one
// would leave signatures missing or outdated.
func (c Config) retransferCommands(command string) (commands string) {
	if c.SignsZones {
		return "" // a signing secondary would lose its signatures meanwhile
	}
	for _, z := range c.Zones {
		commands += command + " " + z
	}
	return commands
}

// renderBIND returns a configuration for BIND 9.16 or later. Delegated domains need 9.18.3.
func (c Config) renderBIND() string {
	var b configBuilder
	line := b.writeLine
	if c.CatalogZone != "" {
		line("// BIND: add these lines within options { … }; in /etc/bind/named.conf.options:")
		line("//     catalog-zones { zone %q default-primaries { \"authd\"; } min-update-interval 1; };", c.CatalogZone)
		line("//     allow-notify { key %q; };", c.TSIGKeyName)
		line("//     allow-transfer { key %q; };", c.TSIGKeyName)
		line("//     flush-zones-on-shutdown yes;")
	}
	line("// BIND: add this to /etc/bind/named.conf.local, replacing any earlier configuration from authd. "+
		"Then run: rndc reconfig%s", c.retransferCommands("; rndc retransfer"))
	for _, k := range c.tsigKeys() {
		line("key %q { algorithm %s; secret %q; };", k.TSIGKeyName, c.TSIGAlgorithm, string(k.TSIGSecret))
	}
	primaries := func(name, key string, addresses []string) {
		line("primaries %q {", name)
		for _, a := range addresses {
			line("    %s key %q;", a, key)
		}
		line("};")
	}
	primaries("authd", c.TSIGKeyName, c.Primaries)
	primariesName := "authd"
	keys := fmt.Sprintf("key %q;", c.TSIGKeyName)
	if c.SigningSecondary != nil {
		primariesName = "signer"
		primaries(primariesName, c.SigningSecondary.TSIGKeyName, c.SigningSecondary.Addresses)
		keys += fmt.Sprintf(" key %q;", c.SigningSecondary.TSIGKeyName)
	}
	if c.SignsZones {
		line("dnssec-policy \"authd\" {")
		line("    keys { csk lifetime unlimited algorithm ecdsap256sha256; };")
		line("    nsec3param iterations 0 optout no salt-length 0;")
		line("    signatures-refresh P7D;")
		line("};")
	}
	c.writeBINDZones(line, primariesName, keys)
	if c.CatalogZone != "" {
		line("zone %q {", c.CatalogZone)
		line("    type secondary;")
		line("    file %q;", c.CatalogZone+".authd")
		line("    primaries { \"authd\"; };")
		line("    allow-notify { key %q; };", c.TSIGKeyName)
		line("    allow-query { key %q; };", c.TSIGKeyName)
		line("    allow-transfer { key %q; };", c.TSIGKeyName)
		line("    notify no;")
		line("};")
	}
	return b.String()
}

// writeBINDZones writes a zone statement for each platform zone.
func (c Config) writeBINDZones(line func(format string, args ...any), primariesName, keys string) {
	for _, z := range c.Zones {
		line("zone %q {", z)
		line("    type secondary;")
		line("    file %q;", z+".authd")
		line("    primaries { %q; };", primariesName)
		line("    allow-notify { %s };", keys)
		line("    allow-transfer { key %q; };", c.TSIGKeyName)
		if c.SignsZones {
			line("    dnssec-policy \"authd\";")
			line("    inline-signing yes;")
		}
		if len(c.DownstreamSecondaries) == 0 {
			line("    notify no;")
		} else {
			line("    notify explicit;")
			line("    also-notify { %s };", formatBINDAlsoNotify(c))
		}
		line("};")
	}
}

// formatBINDAlsoNotify formats the other secondaries as the contents of a BIND also-notify list.
func formatBINDAlsoNotify(c Config) string {
	var list []string
	for _, a := range c.DownstreamSecondaries {
		list = append(list, fmt.Sprintf("%s key %q;", a, c.TSIGKeyName))
	}
	return strings.Join(list, " ")
}

// nsdZoneWriteSeconds is how often NSD writes changed zones to disk. Without that setting, it has
// no zones after a power failure, and cannot transfer them while the nodes are down.
const nsdZoneWriteSeconds = 5

// renderNSD returns a configuration for NSD 4.3 or later.
func (c Config) renderNSD() string {
	var b configBuilder
	line := b.writeLine
	line("# NSD: write this to /etc/nsd/nsd.conf.d/authd.conf. Then run: systemctl restart nsd%s",
		c.retransferCommands("; nsd-control force_transfer"))
	line("server:")
	line("    zonefiles-write: %d", nsdZoneWriteSeconds)
	for _, k := range c.tsigKeys() {
		line("key:")
		line("    name: %s", k.TSIGKeyName)
		line("    algorithm: %s", c.TSIGAlgorithm)
		line("    secret: %q", string(k.TSIGSecret))
	}
	source := c.transferSource()
	line("pattern:")
	line("    name: authd")
	line("    zonefile: \"/var/lib/nsd/%%s.authd\"")
	for _, a := range source.Addresses {
		line("    request-xfr: %s %s", a, source.TSIGKeyName)
	}
	for _, subnet := range []string{"0.0.0.0/0", "::/0"} {
		line("    allow-notify: %s %s", subnet, c.TSIGKeyName)
		if c.SigningSecondary != nil {
			line("    allow-notify: %s %s", subnet, source.TSIGKeyName)
		}
		line("    provide-xfr: %s %s", subnet, c.TSIGKeyName)
	}
	line("    multi-master-check: yes")
	for _, z := range c.Zones {
		line("zone:")
		line("    name: %s", z)
		line("    include-pattern: authd")
	}
	return b.String()
}

// renderPowerDNS returns idempotent shell commands that configure the PowerDNS Authoritative Server
// 4.5 or later, which keeps its zones in a database. Delegated domains need 4.7.
//
// The commands leave IXFR disabled. After an incremental transfer, PowerDNS answers NXDOMAIN for
// empty non-terminals such as ID.dkim.ZONE, and resolvers then do not look for keys below them (RFC
// 8020).
func (c Config) renderPowerDNS() string {
	var b configBuilder
	line := b.writeLine
	line("# PowerDNS requires a database. These commands are for SQLite (launch=gsqlite3 in pdns.conf). " +
		"For another backend, replace gsqlite3.")
	line("# With SQLite, " +
		"concurrent zone transfers can fail and leave a new zone missing until the next catalog change, " +
		"so use one retrieval thread.")
	line("printf '%%s\\n' secondary=yes retrieval-threads=1 gsqlite3-dnssec=yes >/etc/powerdns/pdns.d/authd.conf")
	for _, k := range c.tsigKeys() {
		line("pdnsutil import-tsig-key %s %s %s", k.TSIGKeyName, c.TSIGAlgorithm, string(k.TSIGSecret))
	}
	source := c.transferSource()
	secondary := func(z string, primaries []string) {
		args := z + " " + strings.Join(primaries, " ")
		line("pdnsutil create-secondary-zone %s || pdnsutil change-secondary-zone-primary %s", args, args)
	}
	for _, z := range c.Zones {
		secondary(z, source.Addresses)
		line("pdnsutil set-meta %s AXFR-MASTER-TSIG %s", z, source.TSIGKeyName)
		line("pdnsutil set-meta %s TSIG-ALLOW-AXFR %s", z, c.TSIGKeyName)
	}
	if c.CatalogZone != "" {
		line("# PowerDNS does not apply the TSIG key to a catalog's member zones, so a database trigger adds it. " +
			"This one is for SQLite;")
		line("# adapt it for other databases:")
		line(`sqlite3 /var/lib/powerdns/pdns.sqlite3 "CREATE TRIGGER IF NOT EXISTS authd `+
			`AFTER UPDATE OF catalog ON domains WHEN NEW.catalog = '%s' AND OLD.catalog IS NOT NEW.catalog `+
			`BEGIN INSERT INTO domainmetadata (domain_id, kind, content) `+
			`VALUES (NEW.id, 'AXFR-MASTER-TSIG', '%s'); END"`, c.CatalogZone, c.TSIGKeyName)
		secondary(c.CatalogZone, c.Primaries)
		line("pdnsutil set-kind %s consumer", c.CatalogZone)
		line("pdnsutil set-meta %s AXFR-MASTER-TSIG %s", c.CatalogZone, c.TSIGKeyName)
	}
	line("# Then run: systemctl restart pdns%s", c.retransferCommands("; pdns_control retrieve"))
	return b.String()
}

// isConfigSafeName reports whether name needs no escaping in any configuration format. Only its
// first label may be a wildcard.
func isConfigSafeName(name string) bool {
	name = strings.TrimPrefix(name, "*.")
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."
	return name != "" && strings.Trim(name, safe) == ""
}

// A configBuilder builds a configuration line by line.
type configBuilder struct{ strings.Builder }

func (b *configBuilder) writeLine(format string, args ...any) {
	fmt.Fprintf(b, format+"\n", args...)
}

// writeRemotes writes a Knot remote for each address, and returns their IDs separated by commas.
func (b *configBuilder) writeRemotes(name, key string, addresses []string) string {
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
func (c Config) renderKnot() string {
	var b configBuilder
	line := b.writeLine
	// zone-reload copies zones that were kept in files to the journal. A restart would lose them.
	line("# Knot DNS: add this to /etc/knot/knot.conf, replacing any earlier configuration from authd. "+
		"Then run: knotc reload; knotc zone-reload%s", c.retransferCommands("; knotc zone-retransfer"))
	line(
		"# The server section needs a listen address, such as listen: 0.0.0.0@53. Restart Knot after changing it.")
	line("key:")
	for _, k := range c.tsigKeys() {
		line("  - id: %s", k.TSIGKeyName)
		line("    algorithm: %s", c.TSIGAlgorithm)
		line("    secret: %s", string(k.TSIGSecret))
	}
	line("remote:")
	nodes := b.writeRemotes("authd", c.TSIGKeyName, c.Primaries)
	followers := b.writeRemotes("follower", c.TSIGKeyName, c.DownstreamSecondaries)
	signer := ""
	if c.SigningSecondary != nil {
		signer = b.writeRemotes("signer", c.SigningSecondary.TSIGKeyName, c.SigningSecondary.Addresses)
	}
	line("acl:")
	line("  - id: authd")
	line("    key: %s", c.TSIGKeyName)
	line("    action: [notify, query, transfer]")
	template := "authd"
	switch {
	case c.SigningSecondary != nil:
		template = "signed"
		line("  - id: signer")
		line("    key: %s", c.SigningSecondary.TSIGKeyName)
		line("    action: notify")
	case c.SignsZones:
		template = "signed"
		line("policy:")
		line("  - id: authd")
		line("    single-type-signing: on")
		line("    nsec3: on") // NSEC would let anyone enumerate the domain IDs
		line("    nsec3-iterations: 0")
		line("    nsec3-salt-length: 0")
		line("    rrsig-refresh: 7d") // lets the other secondaries answer for a week without this server
	}
	line("template:")
	line("  - id: authd")
	line("    master: [%s]", nodes)
	line("    acl: authd")
	line(knotStorage)
	switch {
	case c.SigningSecondary != nil:
		line("  - id: signed")
		line("    master: [%s]", signer)
		line("    acl: [authd, signer]")
		line(knotStorage)
	case c.SignsZones:
		b.writeSigningTemplate(nodes, followers)
	}
	line("zone:")
	for _, z := range c.Zones {
		line("  - domain: %s", z)
		line("    template: %s", template)
	}
	c.writeKnotCatalog(&b)
	return b.String()
}

// knotStorage keeps a template's zones in the journal. By default, Knot rewrites a zone's whole file
// after each change. It rewrites the journal's copy too, but only on reaching one of these limits.
const knotStorage = `    zonefile-sync: -1
    zonefile-load: none
    journal-content: all
    journal-max-usage: 8G
    journal-max-depth: 1000`

// writeSigningTemplate writes the template for the zones that this server signs.
func (b *configBuilder) writeSigningTemplate(nodes, followers string) {
	b.writeLine("  - id: signed")
	b.writeLine("    master: [%s]", nodes)
	b.writeLine("    acl: authd")
	b.writeLine(knotStorage)
	if followers != "" {
		b.writeLine("    notify: [%s]", followers)
	}
	b.writeLine("    dnssec-signing: on")
	b.writeLine("    dnssec-policy: authd")
	b.writeLine("    serial-policy: unixtime")
}

// writeKnotCatalog writes the catalog zone that lists the delegated domains, if c has one.
func (c Config) writeKnotCatalog(b *configBuilder) {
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
