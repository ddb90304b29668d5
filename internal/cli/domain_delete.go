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

type domainDeleteCmd struct {
	Domains      []string `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant       string   `help:"Remove all domains of this tenant."`
	Now          bool     `help:"Remove the domains immediately and permanently. Requires the admin role and --reason."`
	Reason       string   `help:"Reason to record in the audit log."`
	ConfirmCount int      `placeholder:"N" help:"Confirm in advance that N domains will be removed."`
}

func (domainDeleteCmd) Help() string {
	return `Signing stops immediately. The domain's keys, SPF record and mail hosts remain in DNS until mail in
transit has been delivered. You can restore the domain for at least 16 days with
"authd domain restore". After that, its names are never reused.

Before it removes several domains, the command shows their number and asks for confirmation.
Confirmation is also required if a token removes more than 100 domains individually within an hour.

Examples:

    authd domain delete send.customer.example
    authd domain delete send.customer.example --now --reason "claimed by mistake"
    authd domain delete --tenant acme --reason "the contract ended"
`
}

func (c *domainDeleteCmd) Run(s *session) error {
	if (len(c.Domains) == 0) == (c.Tenant == "") {
		return cmdenv.Usagef("specify either domains or --tenant")
	}
	if c.Now && c.Reason == "" {
		return cmdenv.Usagef("--now requires --reason")
	}
	if len(c.Domains) != 1 {
		return c.removeMany(s)
	}
	d, err := s.api.GetDomain(s.Ctx, c.Domains[0])
	if err != nil {
		return err
	}
	removed, err := c.removeDomain(s, d.ID, c.ConfirmCount)
	switch {
	case err != nil:
		return err
	case c.Now:
		return s.printLineOrJSON(nil, "%s permanently deleted", d.Name)
	}
	return s.printLineOrJSON(removed, "%s is scheduled for deletion. To restore it, run: authd domain restore %s",
		d.Name, d.Name)
}

func (c *domainDeleteCmd) removeDomain(s *session, domain string, confirmCount int) (d api.Domain, err error) {
	var options []api.RequestOption
	if confirmCount > 0 {
		options = append(options, api.WithConfirmCount(confirmCount))
	}
	if c.Now {
		return d, s.api.DeleteDomainNow(s.Ctx, domain, c.Reason, options...)
	}
	return s.api.DeleteDomain(s.Ctx, domain, append(options, api.WithReason(c.Reason))...)
}

// removeMany removes several domains. It requires confirmation of their number, because a wrong
// list would stop the signing of mail for all those customers.
func (c *domainDeleteCmd) removeMany(s *session) error {
	var list []api.Domain
	for _, name := range c.Domains {
		d, err := s.api.GetDomain(s.Ctx, name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		list = append(list, d)
	}
	if c.Tenant != "" {
		var err error
		if list, err = collectAll(s.api.ListDomains(s.Ctx, api.DomainFilter{Tenant: c.Tenant})); err != nil {
			return err
		}
	}
	tenants, toRemove := map[string]bool{}, list[:0]
	for _, d := range list {
		if d.State != api.DomainDeleting || c.Now {
			tenants[d.Tenant] = true
			toRemove = append(toRemove, d)
		}
	}
	if len(toRemove) == 0 {
		return s.printLineOrJSON(nil, "no domains to delete")
	}
	if c.ConfirmCount != 0 && c.ConfirmCount != len(toRemove) {
		return fmt.Errorf("nothing was changed: --confirm-count is %d, but the command would delete %s", c.ConfirmCount, pluralize(len(toRemove), "domain"))
	}
	if c.ConfirmCount == 0 {
		answer, err := s.Prompter()(fmt.Sprintf("This deletes %s of %s. Signing stops immediately.\nType %d to continue: ",
			pluralize(len(toRemove), "domain"), pluralize(len(tenants), "tenant"), len(toRemove)))
		if answer != strconv.Itoa(len(toRemove)) {
			return errors.Join(fmt.Errorf("nothing was changed: to confirm, type %d or pass --confirm-count %[1]d", len(toRemove)), err)
		}
	}
	bar := newProgressBar(s.Stderr, "deleted", len(toRemove))
	defer bar.finish()
	for i, d := range toRemove {
		if _, err := c.removeDomain(s, d.ID, len(toRemove)); err != nil {
			return fmt.Errorf("deleted %d of %d, then failed at %s: %w", i, len(toRemove), d.Name, err)
		}
		bar.update(i + 1)
	}
	if c.Now {
		return s.printLineOrJSON(nil, "%s permanently deleted", pluralize(len(toRemove), "domain"))
	}
	return s.printLineOrJSON(nil, "%s scheduled for deletion. To undo this, use: authd domain restore", pluralize(len(toRemove), "domain"))
}

type domainRestoreCmd struct {
	Domains []string       `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant  *string        `help:"Restore the domains of this tenant."`
	Actor   *string        `placeholder:"TOKEN" help:"Restore the domains that were removed with this token ID, as shown in the audit log."`
	Within  *time.Duration `placeholder:"DURATION" help:"Restore the domains that were removed within this period, such as 2h."`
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
	// An unset shell variable must not widen the command to everyone's domains.
	if c.Tenant != nil && *c.Tenant == "" {
		return cmdenv.Usagef("--tenant is empty: specify a tenant, or omit the flag")
	}
	if c.Actor != nil && *c.Actor == "" {
		return cmdenv.Usagef("--actor is empty: specify a token, or omit the flag")
	}
	if c.Within != nil && *c.Within <= 0 {
		return cmdenv.Usagef("--within must be positive: specify a duration such as 2h, or omit the flag")
	}
	hasFilter := c.Tenant != nil || c.Actor != nil || c.Within != nil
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
		return fmt.Errorf("%s restored, %d failed: run the same command again to retry", pluralize(len(ids)-failed, "domain"), failed)
	}
	return s.printLineOrJSON(nil, "%s restored. Mail resumes after a DNS check.", pluralize(len(ids), "domain"))
}

// findDeletingDomains returns the IDs of the domains that are scheduled for deletion and match the
// command's flags.
func (c *domainRestoreCmd) findDeletingDomains(s *session) (ids []string, err error) {
	filter := api.DomainFilter{State: api.DomainDeleting}
	if c.Tenant != nil {
		filter.Tenant = *c.Tenant
	}
	deleting, err := collectAll(s.api.ListDomains(s.Ctx, filter))
	for _, d := range deleting {
		var details api.DomainDetails
		if c.Within != nil || c.Actor != nil {
			if details, err = s.api.GetDomainDetails(s.Ctx, d.ID); err != nil {
				return nil, err
			}
		}
		inWindow := c.Within == nil || details.DeletedAt != nil && time.Since(*details.DeletedAt) <= *c.Within
		if inWindow && (c.Actor == nil || details.DeletedBy == *c.Actor) {
			ids = append(ids, d.ID)
		}
	}
	return ids, err
}
