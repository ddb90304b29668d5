package cli

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
)

// deletionArgs selects the domains to delete or purge.
type deletionArgs struct {
	Domains      []string `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant       string   `help:"Select all domains of this tenant."`
	ConfirmCount int      `placeholder:"N" help:"Confirm in advance that N domains will be deleted."`
}

func (a *deletionArgs) find(s *session) (list []api.Domain, err error) {
	if (len(a.Domains) == 0) == (a.Tenant == "") {
		return nil, cmdenv.Usagef("specify either domains or --tenant")
	}
	if a.Tenant != "" {
		return collectAll(s.api.ListDomains(s.Ctx, api.DomainFilter{Tenant: a.Tenant}))
	}
	for _, name := range a.Domains {
		d, err := s.api.GetDomain(s.Ctx, name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		list = append(list, d)
	}
	return list, nil
}

// deleteAll calls del for each domain, and returns the name of the domain or their number. Unless
// one domain was named, the user must confirm the number, because a wrong list would stop the mail
// of all those customers.
func (a *deletionArgs) deleteAll(s *session, list []api.Domain, del func(id string) error) (string, error) {
	if len(a.Domains) == 1 {
		return list[0].Name, del(list[0].ID)
	}
	n := len(list)
	count := pluralize(n, "domain")
	switch {
	case n == 0, a.ConfirmCount == n:
	case a.ConfirmCount != 0:
		const format = "nothing was changed: --confirm-count is %d, but the command would delete %s"
		return "", fmt.Errorf(format, a.ConfirmCount, count)
	default:
		tenants := map[string]bool{}
		for _, d := range list {
			tenants[d.Tenant] = true
		}
		const prompt = "This deletes %s of %s. Signing stops immediately.\nType %d to continue: "
		answer, err := s.Prompt(fmt.Sprintf(prompt, count, pluralize(len(tenants), "tenant"), n))
		if answer != strconv.Itoa(n) {
			const format = "nothing was changed: to confirm, type %d or pass --confirm-count %[1]d"
			return "", errors.Join(fmt.Errorf(format, n), err)
		}
		a.ConfirmCount = n
	}
	bar := newProgressBar(s.Stderr, "deleted", n)
	defer bar.finish()
	for i, d := range list {
		if err := del(d.ID); err != nil {
			return "", fmt.Errorf("deleted %d of %d, then failed at %s: %w", i, n, d.Name, err)
		}
		bar.update(i + 1)
	}
	return count, nil
}

type domainDeleteCmd struct {
	deletionArgs
	Reason string `help:"Reason to record in the audit log."`
}

func (domainDeleteCmd) Help() string {
	return `Signing stops immediately. The domain's keys, SPF record and mail hosts remain in DNS until mail in
transit has been delivered. You can restore the domain for at least 16 days with
"authd domain restore". After that, its names are never reused.

Deleting several domains needs confirmation, as does deleting more than 100 within an hour.

    authd domain delete send.customer.example
    authd domain delete --tenant acme --reason "the contract ended"
`
}

func (c *domainDeleteCmd) Run(s *session) error {
	list, err := c.find(s)
	if err != nil {
		return err
	}
	if len(c.Domains) != 1 {
		list = slices.DeleteFunc(list, func(d api.Domain) bool { return d.State == api.DomainDeleting })
	}
	var d api.Domain
	what, err := c.deleteAll(s, list, func(id string) (err error) {
		d, err = s.api.DeleteDomain(s.Ctx, id, api.WithReason(c.Reason), api.WithConfirmCount(c.ConfirmCount))
		return err
	})
	switch {
	case err != nil:
		return err
	case len(list) == 0:
		return s.printLineOrJSON(nil, "no domains to delete")
	case len(c.Domains) == 1:
		const format = "%s is scheduled for deletion. To restore it, run: authd domain restore %[1]s"
		return s.printLineOrJSON(d, format, what)
	}
	return s.printLineOrJSON(nil, "%s scheduled for deletion. To undo this, use: authd domain restore", what)
}

type domainPurgeCmd struct {
	deletionArgs
	Reason string `required:"" help:"Reason to record in the audit log."`
}

func (domainPurgeCmd) Help() string {
	return `The keys and records leave DNS at once, so mail in transit fails. The domain cannot be restored.

    authd domain purge send.customer.example --reason "claimed by mistake"
`
}

func (c *domainPurgeCmd) Run(s *session) error {
	list, err := c.find(s)
	if err != nil {
		return err
	}
	what, err := c.deleteAll(s, list, func(id string) error {
		return s.api.PurgeDomain(s.Ctx, id, c.Reason, api.WithConfirmCount(c.ConfirmCount))
	})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s permanently deleted", what)
}

type domainRestoreCmd struct {
	Domains []string       `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant  string         `help:"Restore the domains of this tenant."`
	Actor   string         `placeholder:"TOKEN" help:"Restore the domains that this token ID deleted."`
	Within  *time.Duration `placeholder:"DURATION" help:"Restore the domains deleted within this period, such as 2h."`
}

func (domainRestoreCmd) Help() string {
	return `A restored domain keeps its names, so the customer's records need no change. Its mail waits until
authd has checked them again, which "authd domain verify" does at once.

With --tenant, --actor or --within, the command restores every removed domain that matches all the
given flags.

    authd domain restore send.customer.example
    authd domain restore --actor 4be0643f1d98573b --within 2h
    authd domain restore --tenant acme
`
}

func (c *domainRestoreCmd) Run(s *session) error {
	if c.Within != nil && *c.Within <= 0 {
		return cmdenv.Usagef("--within must be positive: specify a duration such as 2h, or omit the flag")
	}
	hasFilter := c.Tenant != "" || c.Actor != "" || c.Within != nil
	if (len(c.Domains) == 0) != hasFilter {
		return cmdenv.Usagef("specify either domains or at least one of --tenant, --actor and --within")
	}
	if len(c.Domains) == 1 {
		d, err := s.api.RestoreDomain(s.Ctx, c.Domains[0])
		if err != nil {
			return err
		}
		const format = "%s restored. Its mail waits for a DNS check. To check now, run: authd domain verify %[1]s"
		if !slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyActive }) {
			return s.printLineOrJSON(d, format, d.Name)
		}
		return s.printLineOrJSON(d, "%s restored", d.Name)
	}
	ids := c.Domains
	if hasFilter {
		var err error
		if ids, err = c.findDeletingDomains(s); err != nil {
			return err
		}
	}
	bar := newProgressBar(s.Stderr, "restored", len(ids))
	failed := 0
	for i, id := range ids {
		if _, err := s.api.RestoreDomain(s.Ctx, id); err != nil {
			if s.Ctx.Err() != nil {
				return err
			}
			failed++
			fmt.Fprintf(s.Stderr, "%s: %v\n", id, err)
		}
		bar.update(i + 1)
	}
	bar.finish()
	if failed > 0 {
		return fmt.Errorf("%s restored, %d failed: run the same command again to retry",
			pluralize(len(ids)-failed, "domain"), failed)
	}
	return s.printLineOrJSON(nil, "%s restored. Mail resumes after a DNS check.", pluralize(len(ids), "domain"))
}

// findDeletingDomains returns the IDs of the deleted domains that match the command's flags.
func (c *domainRestoreCmd) findDeletingDomains(s *session) (ids []string, err error) {
	for d, err := range s.api.ListDomains(s.Ctx, api.DomainFilter{State: api.DomainDeleting, Tenant: c.Tenant}) {
		var details api.DomainDetails
		if err == nil && (c.Within != nil || c.Actor != "") {
			details, err = s.api.GetDomainDetails(s.Ctx, d.ID)
		}
		if err != nil {
			return nil, err
		}
		inWindow := c.Within == nil || details.DeletedAt != nil && time.Since(*details.DeletedAt) <= *c.Within
		if inWindow && (c.Actor == "" || details.DeletedBy == c.Actor) {
			ids = append(ids, d.ID)
		}
	}
	return ids, nil
}
