package state

import (
	"cmp"
	"crypto/sha256"
	"slices"

	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// hostSubjects lists the bounce host and the link host of a domain in CNAME mode.
var hostSubjects = [...]health.Subject{health.Bounce, health.Tracking}

// A hostState holds what a domain in CNAME mode remembers about its bounce host or its link host.
type hostState struct {
	use hostUse
	// isRenamed is set once [ChooseHosts] has changed the name. See [Domain.RequiresCNAME].
	isRenamed bool
}

// A hostUse says whether mail that was already sent may contain the name of a domain's bounce or
// link host. If so, the host cannot be renamed. The values are stored.
type hostUse uint8

const (
	hostUntracked hostUse = iota // the domain was always delegated, or its past is unknown
	hostUnused                   // it was never found, and no import named it
	hostUsed
)

// isHostUnused reports whether no mail that was sent so far can contain the name of the bounce or
// link host of d. i is the host's index in hostSubjects.
func (d *Domain) isHostUnused(i int) bool {
	if d.health.CountsAsWorking(hostSubjects[i]) || d.Mode != zone.ModeCNAME {
		return false
	}
	if d.hosts[i].use == hostUntracked {
		return d.WasNeverVerified() && !d.Imported && len(d.adminBoundTargets()) == 0
	}
	return d.hosts[i].use == hostUnused
}

// initHosts records whether the bounce and link hosts of the new domain d are already in use, in
// which case they cannot be renamed. A host is in use if an import gives its name, because earlier
// mail may depend on it. A host with a default name can be renamed until a check finds its record,
// because the admin may only have forgotten to give the real name.
func (w *writer) initHosts(d *Domain, c AddDomain) {
	if d.Mode != zone.ModeCNAME {
		return
	}
	isImport := c.Imported || len(c.ImportedKeys) > 0
	labels := [...]string{c.CustomerNames.Bounce, c.CustomerNames.Tracking}
	bound := [...]dnsdata.Name{c.BoundTargets.Bounce, c.BoundTargets.Tracking}
	for i, s := range hostSubjects {
		d.hosts[i].use = hostUnused
		isBound := bound[i] != ""
		hasExistingName := labels[i] != "" && (isImport || isBound)
		if hasExistingName || w.version4FixesDefaultHost(d, s, isBound, isImport) {
			d.hosts[i].use = hostUsed
		}
	}
}

// trackHosts marks the bounce and link hosts of d as used once a check has found their records, so
// that they can no longer be renamed. d is about to replace old, which may be nil.
func (w *writer) trackHosts(old, d *Domain) {
	if d.Mode != zone.ModeCNAME {
		return
	}
	for i := range d.hosts {
		h := &d.hosts[i]
		if h.use == hostUntracked && old != nil && old.WasNeverVerified() {
			h.use = hostUsed
			if old.isHostUnused(i) {
				h.use = hostUnused
			}
		}
		if h.use == hostUnused && !d.isHostUnused(i) {
			h.use = hostUsed
		}
	}
}

// RequiresCNAME reports whether s, the bounce or link host of d, counts as set up only with its
// CNAME. Normally the customer may publish the pool's records, such as MX and SPF, at the host
// instead. But those are the same for all tenants, and so do not show whom the customer chose. If
// they counted for a renamed host, a tenant could take over any such name below its domain without
// the customer's consent. So a renamed host requires the CNAME.
func (d *Domain) RequiresCNAME(s health.Subject) bool {
	i := slices.Index(hostSubjects[:], s)
	return i >= 0 && d.hosts[i].isRenamed
}

// ChooseHosts is the command that renames the bounce and link hosts of a domain in CNAME mode. It
// is rejected for a host whose record a check has ever found, or whose name an import gave, because
// delivered mail may depend on that name. An empty label leaves a host unchanged.
type ChooseHosts struct {
	ID       ID     `cbor:"1,keyasint"`
	Bounce   string `cbor:"2,keyasint,omitempty"`
	Tracking string `cbor:"3,keyasint,omitempty"`
}

func (ChooseHosts) Code() apply.Code { return 92 }

func (w *writer) chooseHosts(c ChooseHosts) Result {
	e := w.editDomain(c.ID, func(old, d *Domain) Result {
		switch name := apply.QuoteName(d.Name); {
		case d.Mode != zone.ModeCNAME:
			return rejected(apply.Invalid("domain",
				"%s is delegated: only a domain in CNAME mode can choose hosts", name))
		case d.State == DomainDeleting:
			return rejected(domainConflict(d.ID, "domain", "%s is scheduled for deletion: restore it first", name))
		}
		names := &d.CustomerNames
		names.Bounce = cmp.Or(c.Bounce, names.Bounce)
		names.Tracking = cmp.Or(c.Tracking, names.Tracking)
		result := resultUnchanged
		for i, h := range [...]struct{ field, former, label, sibling string }{
			{"return_path_domain", old.CustomerNames.Bounce, names.Bounce, names.Tracking},
			{"tracking_domain", old.CustomerNames.Tracking, names.Tracking, names.Bounce},
		} {
			if h.label == h.former {
				continue
			}
			if !old.isHostUnused(i) {
				return rejected(domainConflict(d.ID, h.field,
					"%s cannot be renamed, because delivered mail may depend on it: keep that name",
					apply.QuoteName(d.childName(h.former))))
			}
			if r := w.checkChosenHost(d, h.field, h.label, h.sibling); r != nil {
				return rejected(r)
			}
			d.hosts[i].isRenamed = true
			d.health.Rename(hostSubjects[i], w.time)
			result = resultChanged
		}
		return result
	})
	if e.Changed {
		w.emitDomainUpdated(e.old, e.next)
	}
	return e.Result
}

// HasCopiedHost reports whether d is verified, and its customer has published the pool's records,
// such as MX or A records, in place of the CNAME s, which is [health.Bounce] or [health.Tracking].
// Such records work, but do not follow later changes of the pool.
func (d *Domain) HasCopiedHost(s health.Subject) bool {
	code := health.CodeBounceCopied
	if s == health.Tracking {
		code = health.CodeTrackingCopied
	}
	return d.State == DomainVerified && d.health.CountsAsWorking(s) && d.health.HasTip(code)
}

func copiedHostPrefix(pool string, s health.Subject) string { return string(s) + pool + exactNameSep }

// Web servers obtain certificates for customers' link hosts. A CA limits the certificates per week
// for one registered domain, and the orders of one account, which is the platform's. Without a rate
// limit, a tenant with a thousand names under one domain could exhaust a quota that all customers
// share.
//
// The schedule is derived from the times at which domains were first verified. All nodes therefore
// agree, it survives restarts, and a host that is allowed a certificate stays allowed.

// certQueuedAt returns when d joined the queue of link hosts that wait for permission to get a TLS
// certificate, or 0 if it is not in the queue. That is normally the time of its first verification.
// But deleting a lost domain resets VerifiedAt, so if its link host still works, the time of the
// deletion counts instead.
func (d *Domain) certQueuedAt() int64 {
	if d.wasVerified && d.health.CountsAsWorking(health.Tracking) {
		return d.DeletingSince
	}
	return d.VerifiedAt
}

// appendCertQuotaKey appends to b the key that groups the domains which share a CA's weekly quota
// of certificates. It is a hash of the registered domain of d, which takes less memory than the
// name. Domains whose hashes collide merely share a quota.
func (d *Domain) appendCertQuotaKey(b []byte) []byte {
	sum := sha256.Sum256([]byte(cmp.Or(d.RegisteredDomain, d.Name)))
	return append(b, sum[:8]...)
}
