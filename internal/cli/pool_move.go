package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/api"
)

type poolMoveDomainsCmd struct {
	From    string `arg:"" help:"Source pool."`
	To      string `arg:"" help:"Destination pool."`
	Account string `help:"Account at the destination vendor, as shown by \"authd signer list\". Required if you have several accounts there."`
}

func (poolMoveDomainsCmd) Help() string {
	return `Switches mail vendors without any action from customers. Each domain moves to the destination pool
when it is ready at that pool's vendor. Until then, the old vendor sends its mail, so route each
message through the vendor of the domain's current pool.

First start a connector for the new vendor, with a token that covers both pools (see
docs/vendors.md).

The command reports its progress and exits when all domains have moved. You can interrupt it at any
time and rerun it to continue.

If this command previously moved domains in the opposite direction, only those domains move back.
They are identified by the label moved-from.

    authd pool move postmark ses
    authd pool move ses-eu ses-us --account ses-us-east-1
`
}

// poolMovePollInterval is how often "authd pool move" checks which domains are ready.
const poolMovePollInterval = 5 * time.Second

func (c *poolMoveDomainsCmd) Run(s *session) error {
	if c.From == c.To {
		return fmt.Errorf("%s and %s are the same pool", c.From, c.To)
	}
	from, err := s.api.GetPool(s.Ctx, c.From)
	if err != nil {
		return err
	}
	to, err := s.api.GetPool(s.Ctx, c.To)
	if err != nil {
		return err
	}
	isRollback, err := c.detectRollback(s)
	if err != nil {
		return err
	}
	moved := 0
	lastStatus := ""
	confirmed := false
	for {
		plan, err := c.planMove(s, &from, &to, isRollback)
		if err != nil {
			return err
		}
		if n := len(plan.readyDomainIDs) + plan.numWaiting; !confirmed && n >= s.config.ConfirmOptions.DomainThreshold {
			if err := s.config.ConfirmOptions.Confirm(fmt.Sprintf("this moves %s from pool %s to %s", pluralize(n, "domain"), c.From, c.To)); err != nil {
				return err
			}
		}
		confirmed = true
		for _, d := range plan.readyDomainIDs {
			if err := c.moveDomain(s, d, isRollback); err != nil {
				return fmt.Errorf("moved %s, then failed at %s: %w", pluralize(moved, "domain"), d, err)
			}
			moved++
		}
		if status := fmt.Sprintf("%d moved, %d waiting, %d blocked\n%s", moved, plan.numWaiting, len(plan.blockedDomainReasons), plan.vendorIssues); status != lastStatus {
			lastStatus = status
			fmt.Fprint(s.Stderr, status)
		}
		if plan.numWaiting == 0 {
			return c.printMoveResult(s, from.Vendor, moved, &plan)
		}
		select {
		case <-s.Ctx.Done():
			return s.Ctx.Err()
		case <-time.After(poolMovePollInterval):
		}
	}
}

// previousPoolsLabel is the label that "authd pool move" sets on each domain that it moves. Its
// value lists the domain's previous pools, most recent first.
const previousPoolsLabel = "moved-from"

// maxUndoablePoolMoves is the number of pool moves that can be undone. A label value can hold four
// pool IDs of maximum length.
const maxUndoablePoolMoves = 4

// wasLastMovedFromPool reports whether the most recent move of d was out of pool.
func wasLastMovedFromPool(d *api.Domain, pool string) bool {
	last, _, _ := strings.Cut(d.Labels[previousPoolsLabel], " ")
	return last == pool
}

// detectRollback reports whether any domain in the source pool was moved there from the target
// pool. If so, the command moves only those domains back.
func (c *poolMoveDomainsCmd) detectRollback(s *session) (bool, error) {
	for d, err := range s.api.ListDomains(s.Ctx, api.DomainFilter{Pool: c.From}) {
		if err != nil || wasLastMovedFromPool(&d, c.To) {
			return err == nil, err
		}
	}
	return false, nil
}

// moveDomain moves one domain to the target pool. It pushes the source pool onto the domain's move
// history, or pops the latest entry in a rollback.
func (c *poolMoveDomainsCmd) moveDomain(s *session, id string, isRollback bool) error {
	d, err := s.api.GetDomain(s.Ctx, id)
	if err != nil {
		return err
	}
	labels := map[string]string{}
	maps.Copy(labels, d.Labels)
	switch history := strings.Fields(labels[previousPoolsLabel]); {
	case !isRollback:
		labels[previousPoolsLabel] = strings.Join(append([]string{c.From}, history[:min(len(history), maxUndoablePoolMoves-1)]...), " ")
	case len(history) > 1:
		labels[previousPoolsLabel] = strings.Join(history[1:], " ")
	default:
		delete(labels, previousPoolsLabel)
	}
	_, err = s.api.UpdateDomain(s.Ctx, id, api.DomainPatch{Pool: &c.To, Labels: &labels}, api.WithReason("moved from "+c.From+" to "+c.To), api.IfUnchanged(d.ETag))
	return err
}

// printMoveResult prints the outcome of the move and the remaining manual steps. It returns an
// error if any domain could not be moved.
func (c *poolMoveDomainsCmd) printMoveResult(s *session, vendor string, moved int, plan *poolMovePlan) error {
	if len(plan.blockedDomainReasons) > 0 {
		fmt.Fprintln(s.Stderr, strings.Join(plan.blockedDomainReasons, "\n"))
		return fmt.Errorf("%s moved to %s, %d blocked in %s: fix the problems above and run the command again", pluralize(moved, "domain"), c.To, len(plan.blockedDomainReasons), c.From)
	}
	advice := ""
	if vendor != "" {
		list, err := s.api.ListSigners(s.Ctx)
		if err != nil {
			return err
		}
		for _, name := range vendorAccountNames(vendor, &list) {
			if slices.Contains(plan.targetSenders, name) {
				continue
			}
			advice += fmt.Sprintf("\nMail sent through %s may still be in transit. If no pool needs this vendor in a week, run: authd signer delete %s", name, name)
		}
	}
	if plan.numSkippedByRollback > 0 {
		return s.printLineOrJSON(nil, "all domains that came from %s were moved back. Pool %s still has %s from before. To move the rest, run the command again%s", c.To, c.From, pluralize(plan.numSkippedByRollback, "domain"), advice)
	}
	return s.printLineOrJSON(nil, "all domains moved from %s to %s%s", c.From, c.To, advice)
}

// A poolMovePlan classifies the domains of a pool by whether they can move to another pool.
type poolMovePlan struct {
	targetSenders        []string // vendor accounts or mail servers of the target pool
	readyDomainIDs       []string // IDs of the domains that can move now
	numWaiting           int
	numSkippedByRollback int      // domains that a rollback leaves in place
	blockedDomainReasons []string // domains that cannot move, each with the reason
	vendorIssues         string   // formatted issues of the target vendor account, if any
}

func (c *poolMoveDomainsCmd) planMove(s *session, from, to *api.Pool, isRollback bool) (plan poolMovePlan, err error) {
	list, err := s.api.ListSigners(s.Ctx)
	if err != nil {
		return plan, err
	}
	if plan.targetSenders, err = c.targetSenders(from, to, &list); err != nil {
		return plan, err
	}
	if plan.vendorIssues, err = s.formatVendorIssues(plan.targetSenders); err != nil {
		return plan, err
	}
	unresponsive := slices.ContainsFunc(list.Vendors, func(v api.VendorAccountSummary) bool {
		return v.ConnectorUnreachable && slices.Contains(plan.targetSenders, v.Name)
	})
	for d, err := range s.api.ListDomains(s.Ctx, api.DomainFilter{Pool: from.ID}) {
		if err != nil {
			return plan, err
		}
		i := slices.IndexFunc(d.Vendors, func(v api.DomainVendorStatus) bool { return slices.Contains(plan.targetSenders, v.Name) })
		switch {
		case d.State == api.DomainDeleting:
		case isRollback && !wasLastMovedFromPool(&d, to.ID):
			plan.numSkippedByRollback++
		case to.RequiresExactFrom && !from.RequiresExactFrom && d.Domain == "send."+d.RegisteredDomain:
			// The customer entered the registered domain, and probably uses it in the From header.
			plan.blockedDomainReasons = append(plan.blockedDomainReasons, fmt.Sprintf("%s: %s would reject mail from %s, so the customer must add CNAME records. Run: authd add %s --tenant %s --pool %s. If the customer sends only from %s, run: authd domain set %s --pool %s",
				d.Domain, to.Vendor, d.RegisteredDomain, d.RegisteredDomain, d.Tenant, to.ID, d.Domain, d.Domain, to.ID))
		case d.State == api.DomainPending || d.State == api.DomainRecordsLost || to.Vendor == "" || i >= 0 && !unresponsive && d.Vendors[i].State == api.VendorReady:
			plan.readyDomainIDs = append(plan.readyDomainIDs, d.ID)
		case i >= 0 && d.Vendors[i].State == api.VendorFailed:
			plan.blockedDomainReasons = append(plan.blockedDomainReasons, d.Domain+": "+d.Vendors[i].Reason)
		default:
			plan.numWaiting++
		}
	}
	return plan, nil
}

// targetSenders returns the names of the senders for the target pool: one account at its vendor, or
// the platform's own mail servers.
func (c *poolMoveDomainsCmd) targetSenders(from, to *api.Pool, list *api.SignerList) ([]string, error) {
	names := vendorAccountNames(to.Vendor, list)
	switch {
	case len(names) == 0:
		return nil, fmt.Errorf("pool %s sends through %s, but no such signer has reported yet: start the connector, or connect a mail server (see docs/vendors.md, docs/signing.md)", to.ID, cmp.Or(to.Vendor, "your own mail servers"))
	case to.Vendor == "":
		return names, nil
	case c.Account == "" && (len(names) > 1 || from.Vendor == to.Vendor):
		return nil, fmt.Errorf("cannot determine which %s account sends for pool %s: specify it with --account (known accounts: %s)", to.Vendor, to.ID, strings.Join(names, ", "))
	case c.Account == "":
		return names, nil
	case !slices.Contains(names, c.Account):
		return nil, fmt.Errorf("no connector has reported for account %s at %s: start its connector, or specify one of: %s", c.Account, to.Vendor, strings.Join(names, ", "))
	}
	return []string{c.Account}, nil
}

// vendorAccountNames returns the names of the accounts at a mail vendor. If vendor is empty, it
// returns the platform's own mail servers that have a valid token.
func vendorAccountNames(vendor string, list *api.SignerList) (names []string) {
	connectors := map[string]bool{}
	for _, v := range list.Vendors {
		connectors[v.Name] = true
		if v.AccountStatus.Kind == vendor {
			names = append(names, v.Name)
		}
	}
	for _, signer := range list.Items {
		if vendor == "" && signer.TokenValid && !connectors[signer.Signer.Name] {
			names = append(names, signer.Signer.String())
		}
	}
	return names
}
