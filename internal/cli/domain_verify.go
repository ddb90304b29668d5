package cli

import (
	"fmt"
	"io"
	"slices"

	"authd/api"
	"authd/zone/dnsdata"
)

type domainVerifyCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
}

func (domainVerifyCmd) Help() string {
	return `Queries the customer's name servers without a cache, which can take a few seconds. The result takes
effect at once, so a missing record can stop the domain's mail.

    authd domain verify customer.example

The exit status is 0 only if the domain is ready.
`
}

func (c *domainVerifyCmd) Run(s *session) error {
	d, err := s.api.VerifyDomain(s.Ctx, c.Domain)
	if err != nil {
		return err
	}
	err = s.printTableOrJSON(d, func(w io.Writer) {
		fmt.Fprintf(w, "%s: %s\n\n", d.Name, d.Status)
		for _, r := range d.Records {
			writeRow(w, r.Status, fqdn(r.Name), r.Type, r.Value)
		}
		printProblems(w, d.Problems)
	})
	if err == nil && !s.outputJSON && c.Domain != d.ID {
		err = c.printNamesakes(s, &d)
	}
	if err == nil && d.Status != api.StatusReady {
		return fmt.Errorf("%s is not ready: its status is %s", d.Name, d.Status)
	}
	return err
}

// printNamesakes lists the other domains that have the name that the user gave, with their IDs.
// Several tenants can have a domain of one name. The API then prefers a domain that was once
// verified, even a deleted one, to a pending one, so d may not be the domain that the user meant.
func (c *domainVerifyCmd) printNamesakes(s *session, d *api.Domain) error {
	list, err := collectAll(s.listDomains(api.DomainFilter{AllTenants: true, Query: c.Domain}))
	if err != nil {
		return fmt.Errorf("look for other domains named %s: %w", d.Name, err)
	}
	name, _ := dnsdata.ParseHostInput(c.Domain)
	list = slices.DeleteFunc(list, func(other api.Domain) bool {
		hasName := other.Name == d.Name || other.Name == name.Host() || slices.Contains(other.FromDomains, name.Host())
		return other.ID == d.ID || !hasName
	})
	if len(list) == 0 {
		return nil
	}
	fmt.Fprintf(s.Stdout, "\nThat is domain %s of tenant %s. To check another one of that name, give its ID:\n",
		d.ID, d.Tenant)
	return printObjects(s, list, "id", "name", "tenant", "state")
}
