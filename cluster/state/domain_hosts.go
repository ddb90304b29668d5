package state

import "authd/cluster/state/health"

// hostSubjects lists the bounce host and the link host of a domain in CNAME mode.
var hostSubjects = [...]health.Subject{health.Bounce, health.Tracking}

// HasCopiedHost reports whether d is verified, and its customer publishes a copy of the pool's
// records in place of the CNAME s, which is [health.Bounce] or [health.Tracking]. A copy does not
// follow changes of the pool.
func (d *Domain) HasCopiedHost(s health.Subject) bool {
	code := health.CodeBounceCopied
	if s == health.Tracking {
		code = health.CodeTrackingCopied
	}
	_, isPresent := d.health.Present(s)
	return d.State == DomainVerified && isPresent && d.health.HasTip(code)
}

// CopiedHostCount returns the number of domains in a pool for which [Domain.HasCopiedHost] is true.
// It decodes none of them.
func (st State) CopiedHostCount(pool string, s health.Subject) (n int) {
	for range st.indexes[indexByCopiedHost].scan(copiedHostPrefix(pool, s), "") {
		n++
	}
	return n
}

func copiedHostPrefix(pool string, s health.Subject) string { return string(s) + pool + exactNameSep }
