package health

// This file helps to read the backups of v0.11.0. A restore assesses every domain again, which
// replaces the problems that the backup has.

// convertSilenceOfV011 converts the silence of a provider that blocked only authd. v0.11.0 stored
// when resolvers ceased to find the key too, or maxTime if they still found it. The silence counts
// only from then on.
func (h *Health) convertSilenceOfV011(resolvedUntil int64) {
	switch f := h.get(Servers); {
	case resolvedUntil == maxTime:
		h.Trust(Servers)
	case f.Result == Bad:
		f.since = max(f.since, resolvedUntil)
		h.set(f)
	}
}

// hidOthersInV011 reports whether v0.11.0 stored p in place of the customer's problems.
func (p Problem) hidOthersInV011() bool {
	return p.Code == CodeTenantSuspended || p.Code == "provider-blocks-checks"
}
