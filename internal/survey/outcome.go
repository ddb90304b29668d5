package survey

import (
	"slices"

	"authd/internal/importfile"
	"authd/internal/mailvendor"
)

// An Outcome predicts whether authd can rotate and revoke a customer's keys after the import.
type Outcome string

// Only OutcomeNothingToDo and OutcomeSecondKey promise that the customer need not edit DNS.
const (
	OutcomeNothingToDo     Outcome = "nothing_to_do"    // the active selector and another point to the customer's own targets
	OutcomeSecondKey       Outcome = "second_key"       // likewise, but see Customer.ReplacedSelectors
	OutcomeOneCNAME        Outcome = "one_cname"        // there is no record for the next key
	OutcomeSharedTarget    Outcome = "shared_target"    // other domains point to the same name
	OutcomeVendor          Outcome = "vendor"           // the key is in a mail vendor's zone
	OutcomeUnmatchedTarget Outcome = "unmatched_target" // the target is not known to be the operator's
	OutcomeNotImportable   Outcome = "not_importable"   // the targets are suitable, but see Customer.ExclusionReason
	OutcomeTXTKey          Outcome = "txt_key"
	OutcomeNoKey           Outcome = "no_key"
	OutcomeUnknown         Outcome = "unknown"
)

// isVendorHost reports whether host belongs to a well-known mail vendor. The list need not be
// complete, because a name counts as the operator's only if it matches the [TargetPattern].
func isVendorHost(host string) bool {
	return mailvendor.OwnsDomain(registrableDomain(host))
}

// Classify decides how each customer is imported, and sets the outcomes, exclusion reasons, unbound
// targets and replaced selectors in r. If files is nil, it assumes that the operator has all
// private keys.
//
// A customer's targets come from pattern and the operator's list alone. The customer's DNS can only
// confirm them, so it can neither claim another customer's name nor take that name off the list.
func (r *Report) Classify(files KeyFileByRecord, pattern TargetPattern) {
	uses := map[string]int{}
	for _, c := range r.Customers {
		for _, selector := range c.selectors {
			uses[pattern.expand(&c, selector)]++
		}
	}
	domainsByTarget := r.countDomainsBy(func(c *Customer) string { return c.CNAMETarget })
	tenants := importfile.TenantSpellings{}
	imported := map[[2]string]bool{} // by tenant and domain
	r.OutcomeCounts = map[Outcome]int{}
	for i := range r.Customers {
		c := &r.Customers[i]
		c.bindTargets(pattern, uses)
		key := [2]string{c.Tenant, c.Domain}
		switch err := c.checkImportable(files); {
		case err != nil:
			c.ExclusionReason = err.Error()
		case imported[key]:
			c.ExclusionReason = "an earlier line imports the domain: list all of your own selectors on one line"
		case tenants.Add(c.Tenant) != nil:
			c.ExclusionReason = "the tenant ID differs only in case from an earlier one"
		default:
			c.ExclusionReason = ""
			// Without key files, only the targets tell the operator's line from a vendor's.
			imported[key] = files != nil || len(c.boundTargets) > 0
		}
		c.ReplacedSelectors = c.findReplacedSelectors()
		c.Outcome = c.predictOutcome(domainsByTarget[c.CNAMETarget] > 1)
		r.OutcomeCounts[c.Outcome]++
	}
}

func (c *Customer) predictOutcome(isTargetShared bool) Outcome {
	isBound := c.boundTargets[c.Selector] != ""
	switch {
	case c.Kind == KindUnknown:
		return OutcomeUnknown
	case c.Kind == KindNone:
		return OutcomeNoKey
	case c.Kind == KindTXT:
		return OutcomeTXTKey
	case slices.Contains(c.vendorSelectors, c.Selector):
		return OutcomeVendor
	case !isBound && isTargetShared:
		return OutcomeSharedTarget
	case !isBound:
		return OutcomeUnmatchedTarget
	case c.ExclusionReason != "":
		return OutcomeNotImportable
	case len(c.boundTargets) == 1:
		return OutcomeOneCNAME
	}
	for _, i := range c.otherKeys { // authd must be able to revoke these too
		switch selector := c.selectors[i]; {
		case c.cnameTargets[i] == "":
			return OutcomeTXTKey
		case c.boundTargets[selector] == "" && !slices.Contains(c.vendorSelectors, selector):
			return OutcomeUnmatchedTarget
		}
	}
	if len(c.ReplacedSelectors) > 0 {
		return OutcomeSecondKey
	}
	return OutcomeNothingToDo
}

func (c *Customer) findReplacedSelectors() (selectors []string) {
	for _, i := range c.otherKeys {
		if c.ExclusionReason == "" && c.boundTargets[c.selectors[i]] != "" {
			selectors = append(selectors, c.selectors[i])
		}
	}
	return selectors
}

// countDomainsBy counts the distinct domains for each value of key.
func (r *Report) countDomainsBy(key func(*Customer) string) map[string]int {
	seen := map[[2]string]bool{}
	counts := map[string]int{}
	for i := range r.Customers {
		c := &r.Customers[i]
		if pair := [2]string{key(c), c.Domain}; !seen[pair] {
			seen[pair] = true
			counts[pair[0]]++
		}
	}
	return counts
}
