package state

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"authd/api/english"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file decides for which From domains a domain may sign. DMARC normally accepts a signature of
// send.shop.example on mail from shop.example. But whoever controls one subdomain must not thereby
// speak for the whole organization. So a name other than the domain's own must pass two tests:
//
//   - It is listed in [Domain.FromNames]. Only names above or below the domain's own can be. An
//     admin may also list the wildcard *.NAME, which stands for the names below such a name; see
//     [Sending.listingFor].
//   - It is at or below the signing scope, which a DNS check finds. That is normally the apex of
//     the zone that holds the customer's records.
//
// Suppose that physics.college.example is a zone of its own, and delegates
// mail.physics.college.example to authd. That domain can sign for physics.college.example. It
// cannot sign for college.example, even if an admin lists that name.

// SetFromNames is the command that replaces [Domain.FromNames]. The domain signs for a listed name
// only if the customer's DNS allows that; see [Domain.SigningScope].
type SetFromNames struct {
	ID    ID             `cbor:"1,keyasint"`
	Names []dnsdata.Name `cbor:"2,keyasint"`
}

func (SetFromNames) Code() apply.Code { return 70 }

func (w *writer) setFromNames(c SetFromNames) Result {
	e := w.editDomain(c.ID, func(_, d *Domain) Result {
		if slices.Equal(d.FromNames, c.Names) {
			return resultUnchanged
		}
		if r := w.checkFromNames(d, c.Names); r != nil {
			return rejected(r)
		}
		if r := d.AuthorizeFromNames(c.Names, w.actorRole()); r != nil {
			return rejected(r)
		}
		d.replaceFromNames(slices.Clone(c.Names))
		return resultChanged
	})
	if e.Changed {
		w.emitDomainUpdated(e.old, e.next)
	}
	return e.Result
}

// replaceFromNames sets the From names of d. The results of DNS checks refer to a From name by its
// position in that list, so it also moves each result to the new position of its name.
func (d *Domain) replaceFromNames(names []dnsdata.Name) {
	former := make([]int, len(names))
	for i, n := range names {
		former[i] = slices.Index(d.FromNames, n)
	}
	d.health.MoveFromNames(former)
	d.FromNames = names
}

// These limit the exact names and the wildcards among a domain's From names.
const (
	maxExactFromNames    = 10
	maxWildcardFromNames = health.MaxFromNames - maxExactFromNames
)

// countWildcards returns the number of wildcards among names.
func countWildcards(names []dnsdata.Name) (count int) {
	for _, n := range names {
		if n.IsWildcard() {
			count++
		}
	}
	return count
}

// checkFromNames rejects names unless they are a valid list of From names for d.
func (st State) checkFromNames(d *Domain, names []dnsdata.Name) *apply.Rejection {
	const field = "from_domains"
	numWildcards := countWildcards(names)
	numExact := len(names) - numWildcards
	switch {
	case len(names) == 0, numExact > maxExactFromNames:
		return apply.Invalid(field, "got %s, want 1 to %d", english.Count(numExact, "name"), maxExactFromNames)
	case numWildcards > 0 && st.version6RejectsWildcards():
		return apply.Invalid(field, "a wildcard needs storage version 7, but the cluster has %d. "+
			"The leader raises it a day after all nodes are upgraded, unless it is pinned", st.storageVersion())
	case numWildcards > maxWildcardFromNames:
		return apply.Invalid(field, "got %d wildcards, want at most %d", numWildcards, maxWildcardFromNames)
	}
	for i, n := range names {
		if r := apply.CheckHost(field, n.WithoutWildcard()); r != nil {
			return r
		}
		if slices.Contains(names[:i], n) {
			return apply.Invalid(field, "%s is listed twice", apply.QuoteName(n))
		}
		if !mayListFromName(d.Name, d.RegisteredDomain, n) {
			return apply.Invalid(field, "%s cannot sign for %s: add that name as a domain of its own",
				apply.QuoteName(d.Name), apply.QuoteName(n))
		}
	}
	return nil
}

// mayListFromName reports whether a domain may have from among its From names. It may if from is at
// or below the domain, or is above it but still within its registered domain. The wildcard *.NAME
// is allowed if NAME is.
func mayListFromName(domain, registered, from dnsdata.Name) bool {
	from = from.WithoutWildcard()
	if from.In(domain) {
		return true
	}
	return registered != "" && domain.In(from) && from.In(registered)
}

// NeedsAdminToList reports whether only an admin may add from to the From names of d. That is so
// for a name that is not listed yet, and to which the customer has not agreed: a wildcard, or a
// name above d. For example, whoever set up promo.corp.example has not agreed to mail from
// corp.example.
//
// The exception is the delegation of send.corp.example, whose very purpose is mail from
// corp.example. A [ChangeMode] opens no loophole, because it renames that domain to corp.example.
func (d *Domain) NeedsAdminToList(from dnsdata.Name) bool {
	wasSetUp := d.Mode == zone.ModeDelegated && from == platform.FromDomainOfDelegation(d.Name)
	isAbove := d.Name.In(from) && !wasSetUp
	return (isAbove || from.IsWildcard()) && !d.lists(from)
}

// AuthorizeFromNames rejects names unless a token with the given role may list them in d.
func (d *Domain) AuthorizeFromNames(names []dnsdata.Name, role accounts.Role) *apply.Rejection {
	i := slices.IndexFunc(names, d.NeedsAdminToList)
	switch {
	case i < 0, role == accounts.RoleAdmin:
		return nil
	case names[i].IsWildcard():
		return apply.Forbidden("from_domains",
			"only an admin can list the wildcard %s: ask the operator, or list each name", apply.QuoteName(names[i]))
	}
	return apply.Forbidden("from_domains",
		"only an admin can list %s, which is above %s: ask the operator, or add it as a domain of its own",
		apply.QuoteName(names[i]), apply.QuoteName(d.Name))
}

// hashStrictPolicies returns a hash of the alignment tags in the DMARC policies that authd serves
// for d, or 0 if there are none. It also returns the From names that they concern. An edit of such
// a policy can make approved mail fail DMARC, so those names are checked again when the hash
// changes.
func (st State) hashStrictPolicies(d *Domain) (sum uint32, affected []dnsdata.Name) {
	add := func(at dnsdata.Name, policy string) {
		for _, tag := range AlignmentTags(policy) {
			sum += uint32(xxhash.Sum64String(string(at) + tag))
			for _, from := range d.FromNames {
				// A policy concerns the names at or below it. A psd tag at the domain's own name
				// also separates it from the organization above, so it concerns all From names.
				isPSDAtOwnName := tag != "adkim=s" && at == d.Name
				if from.In(at) || isPSDAtOwnName {
					affected = append(affected, from)
				}
			}
		}
	}
	// A delegated zone without its own policy has the pool's.
	policy := d.DMARC
	isBelow := func(from dnsdata.Name) bool { return !d.Name.In(from) }
	if d.Mode == zone.ModeDelegated && slices.ContainsFunc(d.FromNames, isBelow) {
		pool, _ := st.platformConfig.Pool(d.Pool)
		policy = cmp.Or(policy, pool.DMARC)
	}
	add(d.Name, policy)
	for _, set := range d.Records {
		if set.Owner.FirstLabel() == "_dmarc" {
			add(set.Owner.Parent(), string(slices.Concat(set.Data...)))
		}
	}
	return sum, affected
}

// AlignmentTags returns the tags of a DMARC policy that can prevent relaxed alignment.
func AlignmentTags(policy string) (tags []string) {
	policy = strings.ToLower(strings.Join(strings.Fields(policy), ""))
	for _, tag := range [...]string{"adkim=s", "psd=y", "psd=n"} {
		if strings.Contains(policy, tag) {
			tags = append(tags, tag)
		}
	}
	return tags
}

// SigningScope returns the highest name for which d may sign, which is its own name or an ancestor.
func (d *Domain) SigningScope() dnsdata.Name {
	top := max(d.SigningScopeLabelCount, d.ScopeLimitLabelCount)
	if d.SigningScopeLabelCount == 0 || d.VerifiedAt == 0 {
		return d.Name
	}
	return d.Name.Suffix(int(top))
}

// CustomerZoneApex returns the apex of the DNS zone in which the customer adds the records for d.
// It defaults to the registered domain.
func (d *Domain) CustomerZoneApex() dnsdata.Name {
	if d.ZoneApexLabelCount == 0 {
		return cmp.Or(d.RegisteredDomain, d.Name)
	}
	return d.Name.Suffix(int(d.ZoneApexLabelCount))
}

// ExpectedSigningScope returns the signing scope that d will have once the customer has added its
// records in the zone apex.
func (d *Domain) ExpectedSigningScope(apex dnsdata.Name) dnsdata.Name {
	hasScope := d.VerifiedAt != 0 && d.State != DomainLost
	if hasScope || !d.Name.In(apex) {
		return d.SigningScope()
	}
	return d.Name.Suffix(max(apex.NumLabels(), int(d.ScopeLimitLabelCount)))
}

// hasProven reports whether the customer's DNS allows d to sign for from, or did so before d was
// lost or deleted. from must be at, above or below the name of d.
func (d *Domain) hasProven(from dnsdata.Name) bool { return !d.WasNeverVerified() && d.mayProve(from) }

// mayProve reports whether d could sign for from, a name at, above or below it, once its records
// are in place. A pending or lost domain has no known signing scope, so mayProve assumes that it
// will reach up to the apex of the customer's zone that holds the records.
func (d *Domain) mayProve(from dnsdata.Name) bool {
	return from.In(d.ExpectedSigningScope(d.CustomerZoneApex()))
}

// awaitsScopeFor reports whether d will probably be allowed to sign for from, a name above it,
// after the next DNS check. That is so if d is verified, but no check has yet determined the
// highest name for which it may sign, and from is within the customer's zone and any limit that an
// admin has set.
func (d *Domain) awaitsScopeFor(from dnsdata.Name) bool {
	from = from.WithoutWildcard()
	return d.VerifiedAt != 0 && d.SigningScopeLabelCount == 0 && !from.In(d.Name) &&
		from.In(d.CustomerZoneApex()) && from.NumLabels() >= int(d.ScopeLimitLabelCount)
}

// covers reports whether d is verified, and from is among the names that it can sign for, whether
// or not d lists it. from must be at, above or below the name of d.
func (d *Domain) covers(from dnsdata.Name) bool {
	return d.State == DomainVerified && from.In(d.SigningScope())
}

// lists reports whether from is a From name of d, or its own name, which need not be listed.
func (d *Domain) lists(from dnsdata.Name) bool {
	return from == d.Name || slices.Contains(d.FromNames, from)
}
