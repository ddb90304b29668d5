package cli

import (
	"io"

	"authd/api"
)

// zoneCmd implements "authd zone".
type zoneCmd struct {
	clientFlags

	Add    zoneAddCmd    `cmd:"" help:"Add a platform zone."`
	List   zoneListCmd   `cmd:"" help:"List platform zones."`
	Show   zoneShowCmd   `cmd:"" help:"Compare a zone's required delegation with the one at the registrar."`
	Set    zoneSetCmd    `cmd:"" help:"Change a platform zone's contact, or whether new domains use it."`
	Delete zoneDeleteCmd `cmd:"" help:"Delete an unused platform zone."`
}

func (zoneCmd) Help() string {
	return `    authd zone list
    authd zone show p-dns.test
    authd record list p-dns.test
`
}

// zoneArgs holds the arguments shared by "authd zone add" and "authd zone set".
type zoneArgs struct {
	Zone              string `arg:"" help:"Zone name, such as p-dns.test."`
	Contact           string `help:"Email address of the zone's administrator (default: hostmaster@<zone>)."`
	UsedForNewDomains *bool  `negatable:"" help:"Use this zone for new customers' record targets (default: enabled for the first two zones)."`
}

type zoneAddCmd struct{ zoneArgs }

func (zoneAddCmd) Help() string {
	return `Customers' DNS records point permanently to names in your first two zones, so choose names that you
will always own. Later zones and reverse zones hold only your own records, unless you specify
--used-for-new-domains.

    authd zone add mail-dns.test --contact hostmaster@mail-dns.test
    authd zone add old.test --no-used-for-new-domains
`
}

func (c *zoneAddCmd) Run(s *session) error { return c.save(s, addNew) }

type zoneSetCmd struct{ zoneArgs }

func (zoneSetCmd) Help() string {
	return `Changes only the specified settings. To add a zone, use "authd zone add".

    authd zone set p-dns.test --contact dns@acme.example
`
}

func (c *zoneSetCmd) Run(s *session) error { return c.save(s, setExisting) }

func (c *zoneArgs) save(s *session, mode writeMode) error {
	write := objectWrite{mode, "zone", c.Zone}
	_, err := s.api.GetZone(s.Ctx, c.Zone)
	if err := write.check(err); err != nil {
		return err
	}
	spec := api.ZoneSpec{Contact: c.Contact, UsedForNewDomains: c.UsedForNewDomains}
	z, err := s.api.PutZone(s.Ctx, c.Zone, spec, write.precondition())
	if err != nil {
		return write.explain(err)
	}
	if z.UsedForNewDomains {
		return s.printLineOrJSON(z, "zone %[1]s %[2]s\nNew customers' DNS records will point to this zone permanently. "+
			"To prevent that, run: authd zone set %[1]s --no-used-for-new-domains", c.Zone, mode.pastTense())
	}
	return s.printLineOrJSON(z, "zone %s %s\nIt is not used for new domains.", c.Zone, mode.pastTense())
}

type zoneListCmd struct{}

func (zoneListCmd) Help() string { return "    authd zone list\n" }

func (c *zoneListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListZones(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "ZONE", "USED FOR NEW DOMAINS", "CONTACT", "SERIAL")
		for _, z := range items {
			writeRow(w, z.Zone, yesNo(z.UsedForNewDomains), z.Contact, z.Serial)
		}
	})
}

type zoneDeleteCmd struct {
	Zone string `arg:"" help:"Zone name, such as p-dns.test."`
}

func (zoneDeleteCmd) Help() string { return "    authd zone delete old-dns.test\n" }

func (c *zoneDeleteCmd) Run(s *session) error {
	if err := s.api.DeleteZone(s.Ctx, c.Zone); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "zone %s deleted", c.Zone)
}
