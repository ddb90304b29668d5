package state

import (
	"fmt"
	"slices"

	"authd/keys"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file defines what authd stores about a customer's domain. The customer edits their DNS only
// once, but keys and addresses keep changing. So their records only point to names that authd
// serves, and a Domain holds both those fixed names and the changing data behind them.
//
// Suppose that the platform's zone is p-dns.test, its brand is mailer, and a customer sends from
// shop.example. In CNAME mode, they add a CNAME for each DKIM selector, for the bounce host and for
// the link host:
//
//	Name           shop.example
//	CustomerNames  mailer1-…, mailer2-…, mailer3-…, mailer-bounce-…, links-…
//	Targets        k1.<ID>.dkim.p-dns.test, k2.…, k3.…, <ID>.bounce.p-dns.test, …
//	Rings          one for RSA, with three slots, whose keys are served at k1, k2 and k3
//	FromNames      shop.example
//
// In delegated mode, they add NS records for a subdomain instead, and authd serves that zone:
//
//	Name           send.shop.example
//	Servers        <ID>.ns1.p-dns.test, <ID>.ns2.p-dns.test
//	FromNames      shop.example
//
// Either way, the records point to names that only this domain has, normally with its [ID], so
// finding them verifies it. Until then it is pending, and reserves nothing. Several tenants can
// have a Domain with the same Name.
//
// Change a stored domain through [writer.editDomain]. It edits a clone, and checks that changed
// settings still render. It steps the keys if the command targets this domain or VerifiedAt
// changed. It then derives wasVerified, exposedSince, Serial and Answers, the problems, and due, in
// that order. It also maintains PoolChangedAt, strictPolicies and isUnused. Edits leave these
// fields alone, except to raise Serial, to restart exposedSince for a theft, or to clear isUnused
// when a backup is restored.
//
// A new field needs code in [domainCodec], and the next [StorageVersion]; see
// TestEveryFieldChangesChecksumAndETag. If it affects Answers, add it to [Domain.rendersLike], or
// to [Domain.hasSameSettings] if clients choose its value.

// A DomainState says whether the tenant may use a name, and nothing about health. The values are
// stored and must not change. A domain starts as pending, or as verified if it needs no check. In
// this table, proof is a record in the customer's DNS that points to the domain.
//
//	Event                      From               To        VerifiedAt
//	a check finds proof        pending, lost      verified  set if it is 0
//	the proof is gone          verified           lost      kept
//	another zone displaces it  verified, lost     lost      reset
//	                           deleting           deleting  reset
//	DeleteDomain               any                deleting  reset if it was lost
//	  with Immediate           any                (purged)
//	RestoreDomain              deleting           verified  kept
//	  if VerifiedAt is 0       deleting           pending   stays 0
//	DeleteAt passes            pending, deleting  (purged)
type DomainState uint8

const (
	// DomainPending means that the domain awaits proof. Queries for a delegated zone get REFUSED.
	// The domain is purged after a timeout, unless it was imported.
	DomainPending DomainState = 1
	// DomainVerified means that the customer's DNS points to the domain, which proves that the
	// tenant may use the name.
	DomainVerified DomainState = 2
	// DomainDeleting means that the domain is scheduled for deletion. It no longer signs, and can
	// be restored until DeleteAt.
	DomainDeleting DomainState = 3
	// DomainLost means that the domain's records have been missing for three days, or point to
	// another tenant. It no longer signs or keeps other tenants from verifying the name.
	DomainLost DomainState = 4
	// A purged domain has no state. At most its ID and bound names remain, as tombstones.
)

// String returns the name of s in the API.
func (s DomainState) String() string {
	switch s {
	case DomainPending:
		return "pending"
	case DomainVerified:
		return "verified"
	case DomainDeleting:
		return "deleting"
	case DomainLost:
		return "lost"
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// A Domain is a name from which one tenant sends mail. Times are in Unix seconds, unless their type
// is [keys.Time].
type Domain struct {
	ID     ID
	Name   dnsdata.Name
	Mode   zone.Mode
	State  DomainState
	Tenant string // never changes
	Pool   string // the ID of the settings that it shares with other domains, such as SPF addresses
	DMARC  string // the domain's own policy, or empty
	// CustomerNames holds the owner names of the customer's records in CNAME mode. A delegated
	// domain has only the hosts that were chosen before a [ChangeMode].
	CustomerNames CustomerNames
	// Servers holds the names to which the customer's NS records point. It is empty in CNAME mode.
	Servers []zone.ServerName
	// Targets holds the names in the platform zones to which the customer's CNAMEs point. It is
	// empty in delegated mode. Targets.Keys[i] belongs to CustomerNames.DKIMSelectors[i]. If the
	// CNAMEs existed before authd, an admin can bind their targets in place of generated ones.
	Targets zone.Targets
	// FromNames lists the From: domains that the customer uses. It defaults to Name, and is never
	// empty. It may have wildcards, such as *.shop.example. The domain signs for Name even if that
	// is not listed. Findings are stored by position in this list, so change it with
	// [Domain.replaceFromNames].
	FromNames []dnsdata.Name
	// strictPolicies is a hash of the alignment tags, such as adkim=s, in the DMARC policies that
	// authd serves for the domain. When it changes, the From names concerned need a new check.
	strictPolicies uint32
	// A domain may sign for names above its own, but only within the zone whose owner added its
	// records. SigningScopeLabelCount stores the highest such name as a number of labels. For
	// news.eu.shop.example, it is normally 2, which stands for shop.example. If eu.shop.example is
	// a separate zone, it is 3. Zero means that it is unknown, and stands for the domain's own
	// name.
	//
	// ScopeLimitLabelCount is an admin's limit in the same form, or 0 if there is none. More labels
	// mean fewer names, so the larger number wins. See [Domain.SigningScope].
	SigningScopeLabelCount, ScopeLimitLabelCount uint8
	// ZoneApexLabelCount is the number of labels in the apex of the zone in which the customer adds
	// the records. It is 0 unless a DNS check found a zone other than the registered domain. See
	// [Domain.CustomerZoneApex].
	ZoneApexLabelCount uint8
	// Records holds the extra records of a delegated zone, in canonical order.
	Records []dnsdata.RRset
	// Rings holds the keys, with one ring for each algorithm, and at least one. A ring has a few
	// slots, each with a fixed selector and at most one key.
	Rings  []Ring
	Serial uint32 // a delegated zone's SOA serial is the sum of this and the pool's
	// RegisteredDomain is the registered domain of Name, according to the proposer's public suffix
	// list.
	RegisteredDomain dnsdata.Name
	// PurchasedDomain is the enclosing domain for which a registry is paid. It usually equals
	// RegisteredDomain, but some providers give away names under a public suffix of their own, and
	// verifying a hundred of those costs nothing.
	PurchasedDomain dnsdata.Name
	// AllowApexDelegation is set if an admin allowed Name to be a public suffix or a delegated
	// registered domain.
	AllowApexDelegation bool
	// Imported is set if an admin's import added the domain, and not a customer's sign-up.
	Imported bool
	// LinkVariant changes the signature of the domain's setup links, so that links which were ended
	// stay invalid. No command sets it, but data of storage version 4 may have it.
	LinkVariant bool
	CreatedAt   int64
	// VerifiedAt is when the domain was first verified, or 0. After a reset, the next verification
	// sets it again. [DomainState] shows what resets it.
	VerifiedAt    int64
	DeletingSince int64
	DeletedBy     string // the actor that scheduled the deletion
	DeleteAt      int64  // when a pending or deleting domain expires, or 0
	// PoolChangedAt is when the domain last moved to another pool, or 0. It is a [keys.Time], which
	// omits jumps, because caches do not age when cluster time jumps.
	PoolChangedAt keys.Time
	// StolenKeyCachedUntil is when caches will have dropped the stolen keys that were revoked, or
	// 0.
	StolenKeyCachedUntil int64
	// DMARCTotals summarizes receivers' reports about the domain's mail.
	DMARCTotals DMARCTotals
	// Answers holds the domain's DNS records in wire format, as [State.renderAnswers] builds them
	// from the other fields. The records that a pool shares are not repeated in it.
	Answers zone.Answers

	// wasVerified is set from a reset of VerifiedAt until the next verification, so that the domain
	// does not look like one that was never verified. See [Domain.WasNeverVerified].
	wasVerified bool
	// linksExpireAt is the latest expiry of the setup links that were added while the domain was
	// pending. A pending domain does not expire before it.
	linksExpireAt int64
	health        health.Health     // what DNS checks saw, and the problems that follow
	requests      []rotationRequest // the rotations that still wait for this domain
	exposedSince  keys.Time         // start of the deadline to revoke a stolen key, or 0; see updateExposure
	// due says when the leader must next work on the domain, for each [Queue]. It is 0 for the
	// queues that the domain is not in.
	due [NumQueues]keys.Time

	// isUnused is set while the domain was neither verified nor imported, and none of its records
	// was ever found. Nothing depends on it, so in [DomainDeleting] it may be purged early.
	isUnused bool
	// hosts says whether the bounce host and the link host were ever in use, or were renamed.
	// Delivered mail may name a host that was in use, so [ChooseHosts] cannot rename that one.
	hosts [len(hostSubjects)]hostState
}

// clone returns a copy of d whose fields, rings and rotation requests the caller may modify. The
// copy shares its other slices with d, so the caller must replace those instead of modifying their
// elements.
func (d *Domain) clone() *Domain {
	next := *d
	next.requests = slices.Clone(d.requests)
	next.Rings = make([]Ring, len(d.Rings))
	for i, r := range d.Rings {
		next.Rings[i] = r.clone()
	}
	return &next
}
