package cli

import (
	"io"

	"authd/api"
)

// zoneCmd implements "authd zone".
type zoneCmd struct {
	clientFlags

	Set    zoneSetCmd    `cmd:"" help:"Add a platform zone or change its contact."`
	List   zoneListCmd   `cmd:"" help:"List platform zones."`
	Show   zoneShowCmd   `cmd:"" help:"Compare a zone's required delegation with the one at the registrar."`
	Delete zoneDeleteCmd `cmd:"" help:"Delete an unused platform zone."`
}

func (zoneCmd) Help() string {
	return `    authd zone list
    authd zone show p-dns.test
    authd record list p-dns.test
`
}

type zoneSetCmd struct {
	Zone              string `arg:"" help:"Zone name, such as p-dns.test."`
	Contact           string `help:"Email address of the zone's administrator (default: hostmaster@<zone>)."`
	UsedForNewDomains *bool  `negatable:"" help:"Use this zone for new customers' record targets (default: enabled for the first two zones)."`
}

func (zoneSetCmd) Help() string {
	return `Customers' DNS records point permanently to names in your first two zones, so choose names that you
will always own. Later zones and reverse zones hold only your own records, unless you specify
--used-for-new-domains.

    authd zone set p-dns.test --contact hostmaster@p-dns.test
    authd zone set old.test --no-used-for-new-domains
`
}

func (c *zoneSetCmd) Run(s *session) error {
	z, err := s.api.PutZone(s.Ctx, c.Zone, api.ZoneSpec{Contact: c.Contact, UsedForNewDomains: c.UsedForNewDomains})
	if err != nil {
		return err
	}
	if z.UsedForNewDomains {
		return s.printLineOrJSON(z, "zone %s set: new customers copy names in it into their DNS, and keep them permanently. If you don't want that: authd zone set %s --no-used-for-new-domains", c.Zone, c.Zone)
	}
	return s.printLineOrJSON(z, "zone %s set for your own records: new customers get no names in it", c.Zone)
}

type zoneListCmd struct{}

func (zoneListCmd) Help() string { return "    authd zone list\n" }

func (c *zoneListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListZones(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "ZONE", "FOR", "CONTACT", "SERIAL")
		for _, z := range items {
			writeRow(w, z.Zone, describeZonePurpose(z), z.Contact, z.Serial)
		}
	})
}

func describeZonePurpose(z api.Zone) string {
	if z.UsedForNewDomains {
		return "customers"
	}
	return "own records"
}

type zoneDeleteCmd struct {
	Zone string `arg:"" help:"Zone name, such as p-dns.test."`
}

func (zoneDeleteCmd) Help() string { return "    authd zone delete old-dns.test\n" }

func (c *zoneDeleteCmd) Run(s *session) error {
	if err := s.api.DeleteZone(s.Ctx, c.Zone); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "zone %s removed", c.Zone)
}
