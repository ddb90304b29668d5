package api

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// SecondarySoftware are the name servers for which SecondaryConfig writes a configuration.
var SecondarySoftware = [...]string{"knot", "bind", "nsd", "powerdns"}

// SecondaryConfig is what a secondary needs to copy its zones.
type SecondaryConfig struct {
	Name string `json:"name" example:"backup1"`
	// Key is the TSIG key (RFC 8945) that signs all messages between the secondary and the nodes.
	Key        string       `json:"key" example:"authd-backup1" doc:"Name of the TSIG key."`
	Algorithm  string       `json:"algorithm" example:"hmac-sha256"`
	Secret     SecretString `json:"secret" doc:"The TSIG key in base64. Anyone who has it can read all platform zones."`
	Primaries  []string     `json:"primaries" nullable:"false" example:"[\"192.0.2.53\"]" doc:"Addresses of the nodes' name servers. Each of them has all zones."`
	Zones      []string     `json:"zones" nullable:"false" example:"[\"p-dns.test\"]"`
	Catalog    string       `json:"catalog,omitempty" example:"catalog.authd.invalid" doc:"Catalog zone (RFC 9432) with the delegated domains' zones. Absent: the secondary does not copy them."`
	SignsZones bool         `json:"signs,omitempty" doc:"It signs the platform zones."`
	Followers  []string     `json:"followers,omitempty" nullable:"false" example:"[\"198.51.100.53\"]" doc:"If it signs: addresses of the other secondaries, which copy the signed zones from it."`
	// Signer is nil if the secondary copies all zones from the nodes.
	Signer *SigningSecondary `json:"signer,omitempty" doc:"The secondary that signs the platform zones. They are copied from it, and not from the nodes."`
}

// SecondarySigner is the secondary from which others copy the signed zones.
type SigningSecondary struct {
	Key       string       `json:"key" example:"authd-signer1" doc:"Name of its TSIG key."`
	Secret    SecretString `json:"secret" doc:"Its TSIG key in base64."`
	Addresses []string     `json:"addresses" nullable:"false" example:"[\"203.0.113.53\"]"`
}

// source is from where the platform zones are copied, and with which key.
func (c SecondaryConfig) transferSource() SigningSecondary {
	if c.Signer != nil {
		return *c.Signer
	}
	return SigningSecondary{Key: c.Key, Secret: c.Secret, Addresses: c.Primaries}
}

// keys are the TSIG keys that the secondary needs, its own first.
func (c SecondaryConfig) tsigKeys() []SigningSecondary {
	list := []SigningSecondary{{Key: c.Key, Secret: c.Secret}}
	if c.Signer != nil {
		list = append(list, *c.Signer)
	}
	return list
}

// Text writes the configuration for one of SecondarySoftware, with comments that say where it belongs.
func (c SecondaryConfig) Render(software string) (string, error) {
	err := c.validate()
	if err == nil {
		err = c.CheckSoftware(software)
	}
	if err != nil {
		return "", fmt.Errorf("writing the configuration of secondary %q: %w", c.Name, err)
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

// Fits says why authd has no configuration for a software that does what this secondary has to do; nil: it has one.
func (c SecondaryConfig) CheckSoftware(software string) error {
	supported, qualifier := SecondarySoftware[:], ""
	switch { // the shortest list first: each is a part of the next
	case c.SignsZones:
		supported, qualifier = []string{"knot", "bind"}, " that signs the zones"
	case c.Catalog != "":
		supported, qualifier = []string{"knot", "bind", "powerdns"}, " with delegated domains"
	}
	if !slices.Contains(supported, software) {
		return fmt.Errorf("authd has no configuration for %s%s: choose one of %s", software, qualifier, strings.Join(supported, ", "))
	}
	return nil
}

// check refuses what would be other text in a configuration than a name, an address or a key.
func (c SecondaryConfig) validate() error {
	if len(c.Zones) == 0 {
		return errors.New("there is no platform zone yet: add one with authd zone set")
	}
	if len(c.Primaries) == 0 {
		return errors.New("no name server has an address yet: add one with authd server set")
	}
	source := c.transferSource()
	for _, name := range append([]string{c.Key, c.Algorithm, source.Key}, c.Zones...) {
		if !isPlainName(name) || c.Catalog != "" && !isPlainName(c.Catalog) {
			return fmt.Errorf("%q is not a name", name)
		}
	}
	for _, a := range slices.Concat(c.Primaries, c.Followers, source.Addresses) {
		if _, err := netip.ParseAddr(a); err != nil {
			return fmt.Errorf("%q is not an address", a)
		}
	}
	for _, secret := range []SecretString{c.Secret, source.Secret} {
		if secret == "" || strings.Trim(string(secret), "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=") != "" {
			return errors.New("the secret is not base64")
		}
	}
	return nil
}

// copyAnew are the commands with which a secondary copies the platform zones whole. It may copy them from another server now, and
// differences from that one do not fit its old copy: signatures would be missing, or stay forever.
func (c SecondaryConfig) retransferCommands(command string) (commands string) {
	if c.SignsZones {
		return "" // it would lose its signatures meanwhile
	}
	for _, z := range c.Zones {
		commands += command + " " + z
	}
	return commands
}

// bind is for BIND 9.16 or later, and for 9.18.3 or later with delegated domains.
func (c SecondaryConfig) renderBIND() string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	if c.Catalog != "" {
		line("// BIND: add these lines within options { … }; in /etc/bind/named.conf.options:")
		line("//     catalog-zones { zone %q default-primaries { \"authd\"; } min-update-interval 1; };", c.Catalog)
		line("//     allow-notify { key %q; };", c.Key)
		line("//     allow-transfer { key %q; };", c.Key)
		line("//     flush-zones-on-shutdown yes;")
	}
	line("// BIND: add this to /etc/bind/named.conf.local, in place of what authd printed before. Then: rndc reconfig%s", c.retransferCommands("; rndc retransfer"))
	for _, k := range c.tsigKeys() {
		line("key %q { algorithm %s; secret %q; };", k.Key, c.Algorithm, string(k.Secret))
	}
	primaries := func(name, key string, addresses []string) {
		line("primaries %q {", name)
		for _, a := range addresses {
			line("    %s key %q;", a, key)
		}
		line("};")
	}
	primaries("authd", c.Key, c.Primaries)
	primariesName, keys := "authd", fmt.Sprintf("key %q;", c.Key)
	if c.Signer != nil {
		primariesName = "signer"
		primaries(primariesName, c.Signer.Key, c.Signer.Addresses)
		keys += fmt.Sprintf(" key %q;", c.Signer.Key)
	}
	if c.SignsZones {
		line("dnssec-policy \"authd\" {")
		line("    keys { csk lifetime unlimited algorithm ecdsap256sha256; };")
		line("    nsec3param iterations 0 optout no salt-length 0;")
		line("    signatures-refresh P7D;")
		line("};")
	}
	c.writeBINDZones(line, primariesName, keys)
	if c.Catalog != "" {
		line("zone %q {", c.Catalog)
		line("    type secondary;")
		line("    file %q;", c.Catalog+".authd")
		line("    primaries { \"authd\"; };")
		line("    allow-notify { key %q; };", c.Key)
		line("    allow-query { key %q; };", c.Key)
		line("    allow-transfer { key %q; };", c.Key)
		line("    notify no;")
		line("};")
	}
	return b.String()
}

// bindZones has the platform zones.
func (c SecondaryConfig) writeBINDZones(line func(format string, args ...any), primariesName, keys string) {
	for _, z := range c.Zones {
		line("zone %q {", z)
		line("    type secondary;")
		line("    file %q;", z+".authd")
		line("    primaries { %q; };", primariesName)
		line("    allow-notify { %s };", keys)
		line("    allow-transfer { key %q; };", c.Key)
		if c.SignsZones {
			line("    dnssec-policy \"authd\";")
			line("    inline-signing yes;")
		}
		if len(c.Followers) == 0 {
			line("    notify no;")
		} else {
			line("    notify explicit;")
			line("    also-notify { %s };", bindFollowers(c))
		}
		line("};")
	}
}

// followersOf are the other secondaries as BIND has them.
func bindFollowers(c SecondaryConfig) string {
	var list []string
	for _, a := range c.Followers {
		list = append(list, fmt.Sprintf("%s key %q;", a, c.Key))
	}
	return strings.Join(list, " ")
}

// nsdWrites is how often, in seconds, NSD writes zones that changed to its disk. Without that, it has no zones after a power failure, and
// gets none while the nodes are away.
const nsdZoneWriteSeconds = 5

// nsd is for NSD 4.3 or later.
func (c SecondaryConfig) renderNSD() string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	line("# NSD: write this to /etc/nsd/nsd.conf.d/authd.conf. Then: systemctl restart nsd%s", c.retransferCommands("; nsd-control force_transfer"))
	line("server:")
	line("    zonefiles-write: %d", nsdZoneWriteSeconds)
	for _, k := range c.tsigKeys() {
		line("key:")
		line("    name: %s", k.Key)
		line("    algorithm: %s", c.Algorithm)
		line("    secret: %q", string(k.Secret))
	}
	source := c.transferSource()
	line("pattern:")
	line("    name: authd")
	line("    zonefile: \"/var/lib/nsd/%%s.authd\"")
	for _, a := range source.Addresses {
		line("    request-xfr: %s %s", a, source.Key)
	}
	for _, subnet := range []string{"0.0.0.0/0", "::/0"} {
		line("    allow-notify: %s %s", subnet, c.Key)
		if c.Signer != nil {
			line("    allow-notify: %s %s", subnet, source.Key)
		}
		line("    provide-xfr: %s %s", subnet, c.Key)
	}
	line("    multi-master-check: yes")
	for _, z := range c.Zones {
		line("zone:")
		line("    name: %s", z)
		line("    include-pattern: authd")
	}
	return b.String()
}

// powerDNS is for the PowerDNS Authoritative Server 4.5 or later, and for 4.7 or later with delegated domains. Its zones are
// in a database, so these are commands. Each can be repeated.
//
// It copies each zone whole (IXFR is off without a line for it). After a transfer of differences, PowerDNS says of ID.dkim.P that the name
// does not exist, because only names below it have records. Resolvers then look for no key there (RFC 8020).
func (c SecondaryConfig) renderPowerDNS() string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	line("# PowerDNS: it needs a database. These commands are for SQLite (launch=gsqlite3 in pdns.conf). For another one, change gsqlite3.")
	line("# SQLite takes one transfer at a time: of two, one may fail, and a new customer's zone would be missing until the next customer comes.")
	line("printf '%%s\\n' secondary=yes retrieval-threads=1 gsqlite3-dnssec=yes >/etc/powerdns/pdns.d/authd.conf")
	for _, k := range c.tsigKeys() {
		line("pdnsutil import-tsig-key %s %s %s", k.Key, c.Algorithm, string(k.Secret))
	}
	source := c.transferSource()
	secondary := func(z string, primaries []string) {
		args := z + " " + strings.Join(primaries, " ")
		line("pdnsutil create-secondary-zone %s || pdnsutil change-secondary-zone-primary %s", args, args)
	}
	for _, z := range c.Zones {
		secondary(z, source.Addresses)
		line("pdnsutil set-meta %s AXFR-MASTER-TSIG %s", z, source.Key)
		line("pdnsutil set-meta %s TSIG-ALLOW-AXFR %s", z, c.Key)
	}
	if c.Catalog != "" {
		line("# PowerDNS does not use the key for zones that a catalog lists, so the database adds it. This is for SQLite. Other")
		line("# databases have triggers too:")
		line(`sqlite3 /var/lib/powerdns/pdns.sqlite3 "CREATE TRIGGER IF NOT EXISTS authd AFTER UPDATE OF catalog ON domains WHEN NEW.catalog = '%s' AND OLD.catalog IS NOT NEW.catalog BEGIN INSERT INTO domainmetadata (domain_id, kind, content) VALUES (NEW.id, 'AXFR-MASTER-TSIG', '%s'); END"`, c.Catalog, c.Key)
		secondary(c.Catalog, c.Primaries)
		line("pdnsutil set-kind %s consumer", c.Catalog)
		line("pdnsutil set-meta %s AXFR-MASTER-TSIG %s", c.Catalog, c.Key)
	}
	line("# Then: systemctl restart pdns%s", c.retransferCommands("; pdns_control retrieve"))
	return b.String()
}

// plainName says whether a name needs no escapes in any format. Only its first label can be a wildcard.
func isPlainName(name string) bool {
	name = strings.TrimPrefix(name, "*.")
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.'
	})
}
