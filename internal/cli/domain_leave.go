package cli

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
)

type domainRemoveCmd struct {
	Domains []string `arg:"" optional:"" name:"domain" help:"Domains or their IDs."`
	Tenant  string   `help:"Remove all domains of this tenant."`
	Now     bool     `help:"Remove them permanently and at once, not in 16 days (admin; needs --reason)."`
	Reason  string   `help:"Why, for the audit."`
	Removes int      `placeholder:"N" help:"Confirm in advance that N domains will be removed."`
}

func (domainRemoveCmd) Help() string {
	return `The domain stops signing at once. Its keys, SPF and mail hosts stay in DNS until mail that is already
sent has arrived. For 16 days, "authd domain restore" brings the domain back. After that, its names are
never used again.

Before the command removes several domains, it says how many, and asks. A token that removes more than 100 domains
within an hour, one by one, is asked too.

Examples:

    authd domain remove send.customer.example
    authd domain remove send.customer.example --now --reason "claimed by mistake"
    authd domain remove --tenant acme --reason "the contract ended"
`
}

func (c *domainRemoveCmd) Run(s *session) error {
	if (len(c.Domains) == 0) == (c.Tenant == "") {
		return cmdenv.Usagef("name the domains, or a tenant with --tenant")
	}
	if c.Now && c.Reason == "" {
		return cmdenv.Usagef("--now needs --reason")
	}
	if len(c.Domains) != 1 {
		return c.removeMany(s)
	}
	d, err := s.api.Domain(s.Ctx, c.Domains[0])
	if err != nil {
		return err
	}
	left, err := c.remove(s, d.ID, c.Removes)
	switch {
	case err != nil:
		return err
	case c.Now:
		return s.print(nil, "%s is gone", d.Domain)
	}
	return s.print(left, "%s is leaving; bring it back with: authd domain restore %s", d.Domain, d.Domain)
}

func (c *domainRemoveCmd) remove(s *session, domain string, removes int) (d api.Domain, err error) {
	var options []api.Option
	if removes > 0 {
		options = append(options, api.WithConfirmCount(removes))
	}
	if c.Now {
		return d, s.api.RemoveDomainNow(s.Ctx, domain, c.Reason, options...)
	}
	return s.api.RemoveDomain(s.Ctx, domain, append(options, api.WithReason(c.Reason))...)
}

// removeMany asks first: with a wrong list, the mail of all these customers is no longer signed.
func (c *domainRemoveCmd) removeMany(s *session) error {
	var list []api.Domain
	for _, name := range c.Domains {
		d, err := s.api.Domain(s.Ctx, name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		list = append(list, d)
	}
	if c.Tenant != "" {
		var err error
		if list, err = collect(s.api.Domains(s.Ctx, api.DomainFilter{Tenant: c.Tenant})); err != nil {
			return err
		}
	}
	tenants, going := map[string]bool{}, list[:0]
	for _, d := range list {
		if d.DeletionScheduledAt == nil || c.Now {
			tenants[d.Tenant] = true
			going = append(going, d)
		}
	}
	if len(going) == 0 {
		return s.print(nil, "there is no domain to remove")
	}
	if c.Removes != 0 && c.Removes != len(going) {
		return fmt.Errorf("nothing was changed: --removes %d, but it would be %s", c.Removes, plural(len(going), "domain"))
	}
	if c.Removes == 0 {
		answer, err := s.Prompter()(fmt.Sprintf("This removes %s of %s. From now on, their mail is no longer signed.\nType %d to continue: ",
			plural(len(going), "domain"), plural(len(tenants), "tenant"), len(going)))
		if answer != strconv.Itoa(len(going)) {
			return errors.Join(fmt.Errorf("nothing was changed: type %d, or give --removes %[1]d", len(going)), err)
		}
	}
	bar := newProgress(s.Stderr, "removed", len(going))
	defer bar.end()
	for i, d := range going {
		if _, err := c.remove(s, d.ID, len(going)); err != nil {
			return fmt.Errorf("%d of %d are removed, then %s: %w", i, len(going), d.Domain, err)
		}
		bar.at(i + 1)
	}
	if c.Now {
		return s.print(nil, "%s permanently removed", plural(len(going), "domain"))
	}
	return s.print(nil, "%s removed; authd domain restore brings them back", plural(len(going), "domain"))
}

type domainRestoreCmd struct {
	Domains []string      `arg:"" optional:"" name:"domain" help:"Domains or their IDs."`
	Tenant  string        `help:"Restore the domains of this tenant."`
	By      string        `placeholder:"TOKEN" help:"Restore those that were removed with this token: its ID, as the audit has it."`
	Within  time.Duration `placeholder:"TIME" help:"Restore those that were removed within this time, such as 2h."`
}

func (domainRestoreCmd) Help() string {
	return `The domain has the same names and keys as before, so the customer's records work at once. With --tenant, --by or
--within, the command restores all removed domains that match every flag given.

    authd domain restore send.customer.example
    authd domain restore --by 4be0643f1d98573b --within 2h
    authd domain restore --tenant acme
`
}

func (c *domainRestoreCmd) Run(s *session) error {
	many := c.Tenant != "" || c.By != "" || c.Within > 0
	if (len(c.Domains) == 0) != many {
		return cmdenv.Usagef("name the domains, or say which with --tenant, --by and --within")
	}
	if len(c.Domains) == 1 {
		d, err := s.api.RestoreDomain(s.Ctx, c.Domains[0])
		if err != nil {
			return err
		}
		return s.print(d, "%s is back", d.Domain)
	}
	ids := c.Domains
	if many {
		var err error
		if ids, err = c.find(s); err != nil {
			return err
		}
	}
	bar := newProgress(s.Stderr, "restored", len(ids))
	failed := 0
	for i, id := range ids {
		if _, err := s.api.RestoreDomain(s.Ctx, id); err != nil {
			if s.Ctx.Err() != nil {
				return err
			}
			failed++
			fmt.Fprintf(s.Stderr, "%s: %v\n", id, err)
		}
		bar.at(i + 1)
	}
	bar.end()
	if failed > 0 {
		return fmt.Errorf("%s are back, and %d are not: run the same command again", plural(len(ids)-failed, "domain"), failed)
	}
	return s.print(nil, "%s restored", plural(len(ids), "domain"))
}

// find lists the removed domains that are meant.
func (c *domainRestoreCmd) find(s *session) (ids []string, err error) {
	leaving, err := collect(s.api.Domains(s.Ctx, api.DomainFilter{Tenant: c.Tenant, State: "leaving"}))
	for _, d := range leaving {
		late := c.Within == 0 || d.DeletionScheduledAt != nil && time.Since(*d.DeletionScheduledAt) <= c.Within
		if late && (c.By == "" || d.RemovedBy == c.By) {
			ids = append(ids, d.ID)
		}
	}
	return ids, err
}
