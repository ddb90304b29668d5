package cli

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
)

// deletionArgs selects the domains to delete or purge.
type deletionArgs struct {
	Domains      []string `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant       string   `help:"Select all domains of this tenant."`
	ConfirmCount *int     `placeholder:"N" help:"With --yes, confirm in advance that N domains will be deleted."`
}

func (a *deletionArgs) find(s *session) (list []api.Domain, err error) {
	if (len(a.Domains) == 0) == (a.Tenant == "") {
		return nil, cmdenv.Usagef("specify either domains or --tenant")
	}
	if a.Tenant != "" {
		return collectAll(s.listDomains(api.DomainFilter{Tenant: a.Tenant}))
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

// deleteAll calls del for each domain in list. It returns a text for the command's output: the
// domain's name if the user named just one, and otherwise a count such as "3 domains". In the
// second case, the user must first confirm that count, because a wrong list would stop the mail of
// all those customers.
func (a *deletionArgs) deleteAll(s *session, list []api.Domain, del func(id string) error) (string, error) {
	n := len(list)
	count := english.Count(n, "domain")
	switch {
	case n == 0:
	case a.ConfirmCount != nil && *a.ConfirmCount != n:
		const format = "nothing was changed: --confirm-count is %d, but the command would delete %s"
		return "", fmt.Errorf(format, *a.ConfirmCount, count)
	case len(a.Domains) == 1:
		return list[0].Name, del(list[0].ID)
	case a.ConfirmCount != nil && s.hasConsent():
	case !s.IsInteractive():
		const format = "nothing was changed: to delete %s, repeat the command with --yes --confirm-count %d"
		return "", fmt.Errorf(format, count, n)
	default:
		tenants := map[string]bool{}
		for _, d := range list {
			tenants[d.Tenant] = true
		}
		effect := fmt.Sprintf("This would delete %s of %s. Signing would stop immediately.\n"+
			"Links in delivered mail stop working when a domain is purged.",
			count, english.Count(len(tenants), "tenant"))
		if err := s.Confirm(effect, strconv.Itoa(n)); err != nil {
			return "", err
		}
	}
	s.stopPrompting(api.ConfirmWarn) // the number confirms them all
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
transit has been delivered. You can restore the domain with "authd domain restore" for at least 16
days, or 60 if its link host works. After that, links in its mail stop working, and its names are
never reused.

Deleting a verified domain needs confirmation. To delete several domains, you confirm their number.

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
		d, err = s.api.DeleteDomain(s.Ctx, id, api.WithReason(c.Reason))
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

    authd domain purge send.customer.example --reason "added by mistake"
`
}

func (c *domainPurgeCmd) Run(s *session) error {
	list, err := c.find(s)
	if err != nil {
		return err
	}
	for i, name := range c.Domains {
		if d := &list[i]; !isNameOrID(name, d) {
			return fmt.Errorf("domain %q not found. If you mean %s, give that name or its ID", name, d.Name)
		}
	}
	what, err := c.deleteAll(s, list, func(id string) error {
		return s.confirmAndDelete(func() error { return s.api.PurgeDomain(s.Ctx, id, c.Reason) })
	})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s permanently deleted", what)
}

type domainRestoreCmd struct {
	Domains []string      `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant  string        `help:"Restore the domains of this tenant."`
	Actor   string        `placeholder:"TOKEN" help:"Restore the domains that this token ID deleted."`
	Within  time.Duration `placeholder:"DURATION" help:"Restore the domains deleted within this period, such as 2h."`
}

func (domainRestoreCmd) Help() string {
	return `A restored domain keeps its names, so the customer's records need no change. If an admin restores
it within an hour of its deletion, its mail resumes at once, unless another tenant has verified the
same name. Otherwise its mail waits until authd has checked the records again, which
"authd domain verify" does at once.

With --tenant, --actor or --within, the command restores every removed domain that matches all the
given flags.

    authd domain restore send.customer.example
    authd domain restore --actor 4be0643f1d98573b --within 2h
    authd domain restore --tenant acme
`
}

func (c *domainRestoreCmd) Run(s *session) error {
	hasFilter := c.Tenant != "" || c.Actor != "" || c.Within != 0
	if (len(c.Domains) == 0) != hasFilter {
		return cmdenv.Usagef("specify either domains or at least one of --tenant, --actor and --within")
	}
	if len(c.Domains) == 1 {
		d, err := s.api.RestoreDomain(s.Ctx, c.Domains[0])
		if err != nil {
			return err
		}
		const format = "%s restored. Its mail waits for a DNS check. To check now, run: authd domain verify %[1]s"
		if !hasActiveKey(d) {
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
	failed, waiting := 0, 0
	for i, id := range ids {
		if d, err := s.api.RestoreDomain(s.Ctx, id); err != nil {
			if s.Ctx.Err() != nil {
				return err
			}
			failed++
			fmt.Fprintf(s.Stderr, "%s: %v\n", id, err)
		} else if !hasActiveKey(d) {
			waiting++
		}
		bar.update(i + 1)
	}
	bar.finish()
	if failed > 0 {
		return fmt.Errorf("%s restored, %d failed: run the same command again to retry",
			english.Count(len(ids)-failed, "domain"), failed)
	}
	text := english.Count(len(ids), "domain") + " restored"
	if waiting > 0 {
		text += ". Mail waits for a DNS check of " + english.Count(waiting, "domain")
	}
	return s.printLineOrJSON(nil, "%s", text)
}

func hasActiveKey(d api.Domain) bool {
	return slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyActive })
}

// findDeletingDomains returns the IDs of the deleted domains that match the command's flags.
func (c *domainRestoreCmd) findDeletingDomains(s *session) (ids []string, err error) {
	filter := api.DomainFilter{State: api.DomainDeleting, Tenant: c.Tenant, AllTenants: c.Tenant == ""}
	list, err := collectAll(s.listDomains(filter))
	if err != nil {
		return nil, err
	}
	for _, d := range list {
		var details api.DomainDetails
		if c.Within != 0 || c.Actor != "" {
			if details, err = s.api.GetDomainDetails(s.Ctx, d.ID); err != nil {
				return nil, err
			}
		}
		inWindow := c.Within == 0 || (details.DeletedAt != nil && time.Since(*details.DeletedAt) <= c.Within)
		if inWindow && (c.Actor == "" || details.DeletedBy == c.Actor) {
			ids = append(ids, d.ID)
		}
	}
	if len(ids) == 0 {
		return nil, s.checkActor(c.Actor)
	}
	return ids, nil
}
