package api

import (
	"fmt"
	"strings"
)

// knotText writes a configuration of Knot.
type knotText struct{ strings.Builder }

func (t *knotText) line(format string, args ...any) { fmt.Fprintf(t, format+"\n", args...) }

// remotes adds servers, and gives their names as a list.
func (t *knotText) remotes(name, key string, addresses []string) string {
	var list []string
	for i, a := range addresses {
		list = append(list, fmt.Sprintf("%s%d", name, i+1))
		t.line("  - id: %s", list[i])
		t.line("    address: %s", a)
		t.line("    key: %s", key)
	}
	return strings.Join(list, ", ")
}

// knot is for Knot DNS 3.0 or later, and for 3.2 or later with delegated domains.
func (c SecondaryConfig) knot() string {
	t := new(knotText)
	t.line("# Knot DNS: add this to /etc/knot/knot.conf, in place of what authd printed before. Then: knotc reload%s", c.copyAnew("; knotc zone-retransfer"))
	t.line("# The section server needs the address to listen at, such as listen: 0.0.0.0@53. After a change of that, restart Knot.")
	t.line("key:")
	for _, k := range c.keys() {
		t.line("  - id: %s", k.Key)
		t.line("    algorithm: %s", c.Algorithm)
		t.line("    secret: %s", string(k.Secret))
	}
	t.line("remote:")
	nodes, followers := t.remotes("authd", c.Key, c.Primaries), t.remotes("follower", c.Key, c.Followers)
	signer := ""
	if c.Signer != nil {
		signer = t.remotes("signer", c.Signer.Key, c.Signer.Addresses)
	}
	t.line("acl:")
	t.line("  - id: authd")
	t.line("    key: %s", c.Key)
	t.line("    action: [notify, query, transfer]")
	template := "authd"
	switch {
	case c.Signer != nil:
		template = "signed"
		t.line("  - id: signer")
		t.line("    key: %s", c.Signer.Key)
		t.line("    action: notify")
	case c.SignsZones:
		template = "signed"
		t.line("policy:")
		t.line("  - id: authd")
		t.line("    single-type-signing: on")
		t.line("    nsec3: on") // NSEC would list the IDs of all customers
		t.line("    nsec3-iterations: 0")
		t.line("    nsec3-salt-length: 0")
		t.line("    rrsig-refresh: 7d") // so the others can answer without this server for a week
	}
	t.line("template:")
	t.line("  - id: authd")
	t.line("    master: [%s]", nodes)
	t.line("    acl: authd")
	switch {
	case c.Signer != nil:
		t.line("  - id: signed")
		t.line("    master: [%s]", signer)
		t.line("    acl: [authd, signer]")
	case c.SignsZones:
		t.signing(nodes, followers)
	}
	t.line("zone:")
	for _, z := range c.Zones {
		t.line("  - domain: %s", z)
		t.line("    template: %s", template)
	}
	c.knotCatalog(t)
	return t.String()
}

// signing adds the template of zones that this server signs.
func (t *knotText) signing(nodes, followers string) {
	t.line("  - id: signed")
	t.line("    master: [%s]", nodes)
	t.line("    acl: authd")
	if followers != "" {
		t.line("    notify: [%s]", followers)
	}
	t.line("    dnssec-signing: on")
	t.line("    dnssec-policy: authd")
	t.line("    serial-policy: unixtime")
}

// knotCatalog adds the delegated domains' zones.
func (c SecondaryConfig) knotCatalog(t *knotText) {
	if c.Catalog == "" {
		return
	}
	t.line("  - domain: %s", c.Catalog)
	t.line("    template: authd")
	t.line("    catalog-role: interpret")
	t.line("    catalog-template: authd")
	t.line("# With more than 10,000 delegated domains, add this to the section server. Then restart Knot:")
	t.line("#     remote-pool-limit: 16")
}
