package cli

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/cmdenv"
)

// The API answers a mistyped filter with an empty list, which reads as "nothing happened". A command
// that finds nothing therefore checks that its filters name something. An empty filter passes.

// listDomains iterates over the domains that match f. It yields an error if f names a tenant or
// pool that does not exist.
func (s *session) listDomains(f api.DomainFilter) iter.Seq2[api.Domain, error] {
	return func(yield func(api.Domain, error) bool) {
		isEmpty := true
		for d, err := range s.api.ListDomains(s.Ctx, f) {
			isEmpty = false
			if !yield(d, err) {
				return
			}
		}
		if !isEmpty {
			return
		}
		if err := s.checkDomainFilter(f); err != nil {
			yield(api.Domain{}, err)
		}
	}
}

func (s *session) checkDomainFilter(f api.DomainFilter) error {
	if f.Tenant != "" {
		if _, err := s.api.GetTenant(s.Ctx, f.Tenant); api.HasCode(err, api.CodeNotFound) {
			return hintError{err, "To see the tenants, run: authd tenant list"}
		} else if api.HasCode(err, api.CodeNoLeader) {
			return err
		}
	}
	if f.Pool != "" { // an application's token cannot read pools, and gets the empty list
		if _, err := s.api.GetPool(s.Ctx, f.Pool); api.HasCode(err, api.CodeNotFound) {
			return hintError{err, "To see the pools, run: authd pool list"}
		} else if api.HasCode(err, api.CodeNoLeader) {
			return err
		}
	}
	return nil
}

// checkEventType returns an error if no entry of the audit log can match pattern.
func checkEventType(pattern string) error {
	var types []string
	for _, object := range api.Objects() {
		types = append(types, string(object))
	}
	for _, t := range api.EventTypes() {
		if t.Name != api.EventsMissed { // only webhooks get it
			types = append(types, t.Name)
		}
	}
	if pattern == "" || slices.ContainsFunc(types, func(t string) bool { return api.MatchEventType(pattern, t) }) {
		return nil
	}
	slices.Sort(types)
	return cmdenv.Usagef("unknown --type %q: use one of %s", pattern, strings.Join(types, ", "))
}

const olderEventsHint = "For changes that the cluster no longer retains, run this on each node: " +
	"journalctl -u authd-dns | grep msg=audit"

// checkActor returns an error unless actor is root, a token, or known to the audit log.
func (s *session) checkActor(actor string) error {
	if actor == "" || actor == request.LocalActorID {
		return nil
	}
	for t, err := range s.api.ListTokens(s.Ctx) {
		if err != nil || t.ID == actor {
			return err
		}
	}
	for e, err := range s.auditEvents(api.AuditFilter{Type: string(api.ObjectToken)}) {
		if err != nil || e.Decode().ID == actor { // a revoked token may have changed nothing
			return err
		}
	}
	for _, err := range s.auditEvents(api.AuditFilter{Actor: actor}) {
		return err
	}
	const format = "--actor %q is neither a token's ID nor in the audit log. To see the IDs, run: authd token list"
	return hintError{fmt.Errorf(format, actor), olderEventsHint}
}

// checkAuditedDomain returns an error unless domain exists, or is known to the audit log.
func (s *session) checkAuditedDomain(domain string) error {
	if domain == "" {
		return nil
	}
	// The log comes first, because a node without a quorum cannot deny that a domain exists.
	for _, err := range s.auditEvents(api.AuditFilter{Domain: domain}) {
		return err
	}
	_, getErr := s.api.GetDomain(s.Ctx, domain)
	if getErr == nil || api.HasCode(getErr, api.CodeAmbiguousDomain) {
		return nil
	}
	return hintError{fmt.Errorf("--domain %q is not in the audit log: %w", domain, getErr), olderEventsHint}
}

// auditEvents iterates over the retained events that match f, newest first.
func (s *session) auditEvents(f api.AuditFilter) iter.Seq2[api.Event, error] {
	return func(yield func(api.Event, error) bool) {
		for before := new(uint64); before != nil; {
			page, err := s.api.ListLatestAuditEvents(s.Ctx, f, *before, maxAuditPageSize)
			if err != nil {
				yield(api.Event{}, err)
				return
			}
			for _, e := range page.Items {
				if !yield(e, nil) {
					return
				}
			}
			before = page.NextCursor
		}
	}
}
