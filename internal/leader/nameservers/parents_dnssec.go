package nameservers

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// authd does not sign zones, but one of the secondaries may sign the platform zones. The parent
// zones then need a DS record that matches its keys. If they have only DS records that match none,
// validating resolvers reject every answer.

// querySigningSecondary fetches the zone's DNSSEC keys from the signing secondary, checks that the
// other secondaries have them, and stores the results in view.
func (ch *Checker) querySigningSecondary(
	ctx context.Context, st state.State, apex dnsdata.Name, view *zone.ParentView,
) {
	signing, ok := st.PlatformConfig().DNSSECSigningSecondary()
	if !ok || ch.cfg.QueryDS == nil {
		return
	}
	var err error
	for _, a := range signing.Addresses {
		if view.MatchingDS, view.RequestedDS, err = ch.cfg.QueryDS(ctx, a, apex); err == nil {
			keyErr := ch.checkSecondariesHaveKey(ctx, st, apex, wantedDS(view.Servers, view), view)
			if keyErr != nil && view.RequestedDS != "" {
				// The old key remains the right one until all secondaries have the new one.
				view.RequestedDS = ""
				keyErr = ch.checkSecondariesHaveKey(ctx, st, apex, wantedDS(view.Servers, view), view)
			}
			view.ValidationProblem = ""
			if keyErr != nil {
				view.ValidationProblem = keyErr.Error()
			}
			return
		}
	}
	view.KeysProblem = oneLine(err.Error())
}

// checkSecondariesHaveKey returns an error if a secondary's copy of the zone lacks the key for ds,
// so that validating resolvers would reject its answers.
func (ch *Checker) checkSecondariesHaveKey(
	ctx context.Context, st state.State, apex dnsdata.Name, ds string, view *zone.ParentView,
) error {
	for s := range st.PlatformConfig().Secondaries() {
		for _, a := range effectiveAddresses(s.Addresses, unreachableAddrPredicate(view)) {
			if !s.MayBeQueried() || s.SignsZones {
				continue
			}
			matching, _, err := ch.cfg.QueryDS(ctx, a, apex)
			switch {
			case err != nil:
				return fmt.Errorf("cannot get the DNSKEY records from secondary %s: %s", s.Name, oneLine(err.Error()))
			case !slices.Contains(matching, ds):
				return fmt.Errorf("secondary %s serves an outdated copy at %s, without the zone's DNSKEY", s.Name, a)
			}
		}
	}
	return nil
}

// obsoleteDS returns the DS records on s that match none of the zone's keys. It returns nil if the
// zone is signed but its keys are unknown.
func obsoleteDS(st state.State, s zone.ParentServer, view *zone.ParentView) (list []string) {
	if _, isSigned := st.PlatformConfig().DNSSECSigningSecondary(); isSigned && len(view.MatchingDS) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.DS), func(ds string) bool { return slices.Contains(view.MatchingDS, ds) })
}

// hasOnlyObsoleteDS reports whether s has DS records and none of them matches a key, in which case
// validating resolvers reject all answers.
func hasOnlyObsoleteDS(st state.State, s zone.ParentServer, view *zone.ParentView) bool {
	return len(s.DS) > 0 && len(obsoleteDS(st, s, view)) == len(s.DS)
}

// compareDS compares the parent's DS records with the zone's keys. It reports differences through
// addDifference, and sets c.DS and the next step in c.Detail.
func (c *ParentCheck) compareDS(
	st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time,
	addDifference func(kind DifferenceKind, name dnsdata.Name, n int, text, remedy string),
) {
	signing, isSigned := st.PlatformConfig().DNSSECSigningSecondary()
	var numWithDS, numAllObsolete, numSomeObsolete int
	var old []string
	for _, s := range servers {
		unmatched := obsoleteDS(st, s, view)
		old = append(old, unmatched...)
		switch {
		case len(s.DS) == 0:
			continue
		case len(unmatched) == len(s.DS):
			numAllObsolete++
		case len(unmatched) > 0:
			numSomeObsolete++
		}
		numWithDS++
	}
	if isSigned && numWithDS > 0 {
		c.checkSignatureExpiry(st, view, now)
	}
	slices.Sort(old)
	obsoleteText := strings.Join(slices.Compact(old), " and ")
	if !isSigned {
		addDifference(DifferenceDS, c.Zone, numAllObsolete, "the parent has a DS record, but the zone is not signed, "+
			"so validating resolvers reject every answer", "delete the DS record")
		return
	}
	if view.KeysProblem != "" {
		c.Notes = append(c.Notes, "cannot get the DNSKEY records from signing secondary "+signing.Name+": "+
			view.KeysProblem)
		return
	}
	if len(view.MatchingDS) == 0 {
		return // this node does not query DNSSEC keys
	}
	wantDS := wantedDS(servers, view)
	notReady := c.checkReadyForDS(st, servers, view, now)
	replaceRemedy := "replace it with DS " + wantDS
	if notReady != nil {
		replaceRemedy = "delete it"
	}
	addDifference(DifferenceDS, c.Zone, numAllObsolete, "the DS record "+obsoleteText+
		" matches no key of the zone, so validating resolvers reject every answer", replaceRemedy)
	addDifference(DifferenceDS, c.Zone, numSomeObsolete, "the DS record "+obsoleteText+" no longer matches a key of the "+
		"zone; without the other, correct DS record, resolvers would reject every answer", "delete it")
	switch {
	case st.PlatformConfig().NodesHidden() && notReady != nil && numWithDS == numAllObsolete:
		c.Detail = "the zone is signed, but do not add a DS record yet: " + notReady.Error()
	case st.PlatformConfig().NodesHidden():
		c.DS = []string{wantDS}
		isPublished := slices.ContainsFunc(servers, func(s zone.ParentServer) bool {
			return slices.ContainsFunc(s.DS, func(ds string) bool { return dsKeyID(ds) == dsKeyID(wantDS) })
		})
		if numWithDS == 0 {
			c.Detail = "the zone is signed, but resolvers do not validate it yet; at the registrar, add DS " + wantDS
		} else if numWithDS > numAllObsolete && !isPublished {
			c.Detail = "a DNSSEC key rollover is in progress. Keep the old key for two more days, " +
				"and replace the old DS record with DS " + wantDS
		}
	case numWithDS > numAllObsolete:
		addDifference(DifferenceDS, c.Zone, numWithDS-numAllObsolete, "the parent has a DS record, "+
			"but the nodes also serve the zone, unsigned, so validating resolvers reject their answers",
			"hide the nodes with authd settings set --hidden-primaries, or delete the DS record")
	default:
		c.Detail = "secondary " + signing.Name +
			" signs the zone, but the nodes do not; make the nodes hidden primaries before you add a DS record"
	}
}

// dsKeyID returns the key tag and algorithm of a DS record. It leaves out the digest, because some
// registrars compute one of a different type.
func dsKeyID(ds string) string { return strings.Join(strings.Fields(ds)[:2], " ") }

// wantedDS returns the DS record that the parent zone should have. During a key rollover, the DS
// records of both keys match. So wantedDS prefers the record that the signing secondary asks for,
// and then a matching record that the parent already has.
func wantedDS(servers []zone.ParentServer, view *zone.ParentView) string {
	if view.RequestedDS != "" {
		return view.RequestedDS
	}
	for _, s := range servers {
		for _, ds := range s.DS {
			if slices.Contains(view.MatchingDS, ds) {
				return ds
			}
		}
	}
	return view.MatchingDS[0]
}

// checkReadyForDS returns an error if a DS record that the parent published now would make
// validating resolvers reject answers.
func (c *ParentCheck) checkReadyForDS(
	st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time,
) error {
	if name, ok := findUnsignedServer(st, c.Zone, servers); ok {
		return fmt.Errorf("the delegation includes %s, which serves the zone unsigned. Delete it at the registrar, "+
			"and wait two days", name.Host())
	}
	p, ok := st.PlatformConfig().ZoneByApex(c.Zone)
	if !ok || !st.PlatformConfig().NodesHidden() || p.AllServersSignSince == 0 {
		return errors.New("resolvers may have cached unsigned answers. Wait two days")
	}
	if until := time.Unix(p.AllServersSignSince, 0).Add(assumedDelegationTTL); now.Before(until) {
		return fmt.Errorf("resolvers may cache unsigned answers until %s", until.UTC().Format(time.RFC3339))
	}
	for s := range st.PlatformConfig().Secondaries() {
		for _, a := range effectiveAddresses(s.Addresses, unreachableAddrPredicate(view)) {
			if err := checkHostSigned(s, queriedHostAt(view, a), now); s.MayBeQueried() && err != nil {
				return fmt.Errorf("secondary %s %w", s.Name, err)
			}
		}
	}
	if view.ValidationProblem != "" {
		return errors.New(view.ValidationProblem)
	}
	return nil
}

// checkHostSigned returns an error if validating resolvers would reject a secondary's answers at
// one address. The error's text lacks a subject, which the caller must add.
func checkHostSigned(s *platform.Secondary, h zone.ParentHost, now time.Time) error {
	switch {
	case h.SignedUntil > now.Unix():
		return nil
	case h.QueryProblem != "":
		return fmt.Errorf("is unreachable at %s: %s", h.Address, oneLine(h.QueryProblem))
	}
	return fmt.Errorf("returns no valid signature at %s. Reinstall its configuration from: "+
		"authd nameserver show %s --software all", h.Address, s.Name)
}

// checkSignatures returns an error if validating resolvers would reject the secondary's answers for
// apex. It returns nil if the answers are signed or if resolvers cannot have a DS record for the
// zone.
func (w *secondaryWatcher) checkSignatures(st state.State, sec *platform.Secondary, apex dnsdata.Name) error {
	now := w.term.Now()
	_, isSigned := st.PlatformConfig().DNSSECSigningSecondary()
	if !isSigned || w.cfg.QueryZoneHost == nil || dsCachedUntil(st, apex, now).IsZero() {
		return nil
	}
	for _, a := range sec.Addresses {
		ctx, cancel := context.WithTimeout(w.term.Context(), secondaryQueryTimeout)
		h := w.cfg.QueryZoneHost(ctx, a, apex)
		cancel()
		if err := checkHostSigned(sec, h, now); err != nil {
			return fmt.Errorf("it %w", err)
		}
	}
	return nil
}

// minRRSIGValidityLeft is the threshold below which the remaining validity of an SOA record's
// DNSSEC signature shows a fault. The secondary that signs the zone renews signatures a week before
// they expire, so while it works, more than this remains. The signatures of other records are older
// than the SOA's, and expire up to a week earlier.
const minRRSIGValidityLeft = 6 * 24 * time.Hour

// checkSignatureExpiry adds a difference for each secondary address whose signatures are missing or
// about to expire.
func (c *ParentCheck) checkSignatureExpiry(st state.State, view *zone.ParentView, now time.Time) {
	signing, _ := st.PlatformConfig().DNSSECSigningSecondary()
	for s := range st.PlatformConfig().Secondaries() {
		name, err := c.Zone.Child(s.Name)
		for _, a := range s.Addresses {
			h := queriedHostAt(view, a)
			if err != nil || !s.MayBeQueried() || h.Primary == "" {
				continue
			}
			expiry := time.Unix(h.SignedUntil, 0)
			var problem string
			switch {
			case h.SignedUntil == 0:
				problem = fmt.Sprintf("the parent has a DS record, but %s returns unsigned answers, "+
					"which validating resolvers reject", a)
			case expiry.Sub(now) < minRRSIGValidityLeft:
				problem = fmt.Sprintf("the signatures at %s are not being refreshed and expire at %s, "+
					"after which validating resolvers reject every answer", a, expiry.UTC().Format(time.RFC3339))
			default:
				continue
			}
			c.Differences = append(c.Differences, ParentDifference{DifferenceDS, name, problem,
				"no change at the registrar; check that " + signing.Name + " is running and signing, and that " +
					s.Name + " transfers the zone from it"})
		}
	}
}

// queriedHostAt returns the result of querying addr, or an empty result if it was not queried.
func queriedHostAt(view *zone.ParentView, addr netip.Addr) zone.ParentHost {
	for _, h := range slices.Concat(view.Hosts, view.OperatorHosts) {
		if h.Address == addr {
			return h
		}
	}
	return zone.ParentHost{Address: addr}
}

// findUnsignedServer returns a name server in the delegation that is not a secondary and therefore
// serves no signatures, and reports whether there is one.
func findUnsignedServer(st state.State, apex dnsdata.Name, servers []zone.ParentServer) (dnsdata.Name, bool) {
	for _, s := range servers {
		for _, name := range s.NS {
			if _, ok := st.PlatformConfig().Secondary(name.FirstLabel()); !ok || name.Parent() != apex {
				return name, true
			}
		}
	}
	return "", false
}

// dsCachedUntil returns the time until which resolvers may have a DS record of apex cached, even if
// the parent has removed it. It returns the zero time if they cannot.
func dsCachedUntil(st state.State, apex dnsdata.Name, now time.Time) time.Time {
	p, ok := st.PlatformConfig().ZoneByApex(apex)
	switch {
	case !ok || p.DSChangedAt == 0:
		return time.Time{}
	case p.HasDS:
		// The parent still had the record at the last check.
		return now.Add(assumedDelegationTTL)
	}
	if until := time.Unix(p.DSChangedAt, 0).Add(assumedDelegationTTL); now.Before(until) {
		return until
	}
	return time.Time{}
}

// parentStatusChanges returns the commands that record what has changed in the delegations of the
// platform zones: whether the parent has a DS record, whether all listed servers sign, and whether
// the zone has resolved. Resolvers may cache a delegation for two days, during which the leader may
// change, so these facts go into the replicated state.
func (m *ParentMonitor) parentStatusChanges(st state.State) (list []platform.RecordParentStatus) {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, isSigned := st.PlatformConfig().DNSSECSigningSecondary()
	for apex, z := range m.historyByZone {
		p, ok := st.PlatformConfig().ZoneByApex(apex)
		check := &z.lastAnsweredCheck
		wasCompared := check.Status == ParentStatusSame || check.Status == ParentStatusDiffers
		if !ok || z.unansweredReason != "" || !wasCompared {
			continue
		}
		_, hasUnsigned := findUnsignedServer(st, apex, check.Servers)
		ds := slices.ContainsFunc(check.Servers, func(s zone.ParentServer) bool { return len(s.DS) > 0 })
		_, resolved := m.checker.resolvedZones.Load(apex)
		status := platform.RecordParentStatus{
			Apex:           apex,
			HasDS:          isSigned && ds,
			AllServersSign: isSigned && st.PlatformConfig().NodesHidden() && !hasUnsigned,
			Resolvable:     check.WasAnswered() || resolved,
		}
		signingChanged := status.HasDS != p.HasDS || status.AllServersSign != (p.AllServersSignSince != 0)
		isFirstResolution := status.Resolvable && !p.HasEverResolved
		if signingChanged || isFirstResolution {
			list = append(list, status)
		}
	}
	return list
}
