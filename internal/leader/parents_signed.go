package leader

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// authd signs no zone, but one of the secondaries may sign the platform zones. Then the parent zones need a DS record that
// fits its keys. If one is there that fits none, resolvers that validate refuse every answer.

// askSigner asks the secondary that signs the platform zones for its keys.
func (l *Leader) querySigningSecondary(ctx context.Context, st state.State, apex zone.Name, view *zone.ParentView) {
	signer, ok := st.PlatformConfig().SigningSecondary()
	if !ok || l.cfg.QueryDS == nil {
		return
	}
	var err error
	for _, a := range signer.Addresses {
		if view.MatchingDS, view.RequestedDS, err = l.cfg.QueryDS(ctx, a, apex); err == nil {
			view.ValidationProblem = l.missingKeyProblem(ctx, st, apex, wantedDS(view.Servers, view), view)
			if view.ValidationProblem != "" && view.RequestedDS != "" { // the old key stays right until all have the new one
				view.RequestedDS = ""
				view.ValidationProblem = l.missingKeyProblem(ctx, st, apex, wantedDS(view.Servers, view), view)
			}
			return
		}
	}
	view.KeysProblem = oneLine(err.Error())
}

// lacking finds a secondary whose copy lacks the key that a DS record fits. Resolvers would refuse its answers.
func (l *Leader) missingKeyProblem(ctx context.Context, st state.State, apex zone.Name, ds string, view *zone.ParentView) string {
	for s := range st.PlatformConfig().Secondaries() {
		for _, a := range effectiveAddresses(s.Addresses, unreachableIn(view)) {
			if !s.MayBeQueried() || s.SignsZones {
				continue
			}
			switch matching, _, err := l.cfg.QueryDS(ctx, a, apex); {
			case err != nil:
				return fmt.Sprintf("the secondary %s does not say which keys it has: %s", s.Name, oneLine(err.Error()))
			case !slices.Contains(matching, ds):
				return fmt.Sprintf("the secondary %s has an old copy at %s, without the key of the zone", s.Name, a)
			}
		}
	}
	return ""
}

// stale are the DS records of a server that fit no key of the zone. If the keys are not known, none is.
func staleDS(st state.State, s zone.ParentServer, view *zone.ParentView) (list []string) {
	if _, isSigned := st.PlatformConfig().SigningSecondary(); isSigned && len(view.MatchingDS) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.DS), func(ds string) bool { return slices.Contains(view.MatchingDS, ds) })
}

// refusedFor says whether resolvers that validate refuse all answers, by what one of the parent's servers has.
func hasOnlyStaleDS(st state.State, s zone.ParentServer, view *zone.ParentView) bool {
	return len(s.DS) > 0 && len(staleDS(st, s, view)) == len(s.DS)
}

// signed compares the DS records with the keys.
func (c *ParentCheck) compareDS(st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time, addDifference func(kind string, name zone.Name, n int, text, remedy string)) {
	signer, isSigned := st.PlatformConfig().SigningSecondary()
	numWithDS, numAllStale, numSomeStale := 0, 0, 0
	var old []string
	for _, s := range servers {
		unmatched := staleDS(st, s, view)
		old = append(old, unmatched...)
		switch {
		case len(s.DS) == 0:
			continue
		case len(unmatched) == len(s.DS):
			numAllStale++
		case len(unmatched) > 0:
			numSomeStale++
		}
		numWithDS++
	}
	if isSigned && numWithDS > 0 {
		c.checkSignatureExpiry(st, view, now)
	}
	slices.Sort(old)
	staleText := strings.Join(slices.Compact(old), " and ")
	if !isSigned {
		addDifference(differenceDS, c.Zone, numAllStale, "there is a DS record, and the zone is not signed: resolvers that validate refuse every answer", "remove the DS record")
		return
	}
	if view.KeysProblem != "" {
		c.Notes = append(c.Notes, "the secondary "+signer.Name+", which signs the zone, does not say its keys: "+view.KeysProblem)
		return
	}
	if len(view.MatchingDS) == 0 {
		return // this node does not ask
	}
	wantDS, notReady := wantedDS(servers, view), c.dsNotReadyReason(st, servers, view, now)
	replaceRemedy := "enter DS " + wantDS + " in its place"
	if notReady != "" {
		replaceRemedy = "remove it"
	}
	addDifference(differenceDS, c.Zone, numAllStale, "the DS record "+staleText+" fits no key of the zone: resolvers that validate refuse every answer", replaceRemedy)
	addDifference(differenceDS, c.Zone, numSomeStale, "the DS record "+staleText+" fits no key of the zone any more: if the right one goes too, resolvers refuse every answer", "remove it")
	switch {
	case st.PlatformConfig().NodesHidden() && notReady != "" && numWithDS == numAllStale:
		c.Detail = "the zone is signed. Enter no DS record yet: " + notReady
	case st.PlatformConfig().NodesHidden():
		c.DS = []string{wantDS}
		if numWithDS == 0 {
			c.Detail = "the zone is signed, and resolvers do not check that yet: enter DS " + wantDS
		} else if numWithDS > numAllStale && !slices.ContainsFunc(servers, func(s zone.ParentServer) bool {
			return slices.ContainsFunc(s.DS, func(ds string) bool { return dsKeyID(ds) == dsKeyID(wantDS) })
		}) {
			c.Detail = "the zone's key is changing. Keep the old one for two more days, and enter DS " + wantDS + " in place of the old DS record"
		}
	case numWithDS > numAllStale:
		addDifference(differenceDS, c.Zone, numWithDS-numAllStale, "there is a DS record, and the nodes answer too, without signatures: resolvers that validate refuse their answers", "hide the nodes with authd settings --hidden-nodes, or remove the DS record")
	default:
		c.Detail = "the secondary " + signer.Name + " signs the zone, and the nodes do not: hide the nodes before you enter a DS record"
	}
}

// keyOf is what a DS record says of its key: tag and algorithm. Some registrars make a digest of another kind.
func dsKeyID(ds string) string { return strings.Join(strings.Fields(ds)[:2], " ") }

// wantedDS is the DS record that the parent zone should have. While the zone has two keys, both of their DS records fit.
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

// tooEarly is why resolvers that validate would refuse answers if the parent zone had a DS record now; empty: they would not.
func (c *ParentCheck) dsNotReadyReason(st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time) string {
	if name, ok := findUnsignedServer(st, c.Zone, servers); ok {
		return "the parent lists " + name.Host() + ", which does not sign. Remove it at the registrar, and wait for two days"
	}
	p, ok := st.PlatformConfig().ZoneByApex(c.Zone)
	if !ok || !st.PlatformConfig().NodesHidden() || p.FullySignedSince == 0 {
		return "resolvers know answers without signatures. Wait for two days"
	}
	if until := time.Unix(p.FullySignedSince, 0).Add(delegationTTL); now.Before(until) {
		return "resolvers may know answers without signatures until " + until.UTC().Format(time.RFC3339)
	}
	for s := range st.PlatformConfig().Secondaries() {
		for _, a := range effectiveAddresses(s.Addresses, unreachableIn(view)) {
			if problem := signatureProblem(s, hostAt(view, a), now); s.MayBeQueried() && problem != "" {
				return "the secondary " + s.Name + " " + problem
			}
		}
	}
	return view.ValidationProblem
}

// noSignature is why resolvers that validate would refuse what a secondary answers at an address; empty: they would not.
func signatureProblem(s *platform.Secondary, h zone.ParentHost, now time.Time) string {
	switch {
	case h.SignedUntil > now.Unix():
		return ""
	case h.QueryProblem != "":
		return fmt.Sprintf("does not answer at %s: %s", h.Address, oneLine(h.QueryProblem))
	}
	return fmt.Sprintf("gives no valid signature at %s. Give it its configuration again: authd server show %s --for all", h.Address, s.Name)
}

// notSigned is why resolvers would refuse a secondary's answers, if they know a DS record of the zone.
func (w *secondaryWatcher) checkSignatures(st state.State, sec *platform.Secondary, apex zone.Name) string {
	now := w.term.Now()
	if _, isSigned := st.PlatformConfig().SigningSecondary(); !isSigned || w.term.QueryZoneHost == nil || dsCachedUntil(st, apex, now).IsZero() {
		return ""
	}
	for _, a := range sec.Addresses {
		ctx, cancel := context.WithTimeout(w.term.ctx, secondaryQueryTimeout)
		h := w.term.QueryZoneHost(ctx, a, apex)
		cancel()
		if problem := signatureProblem(sec, h, now); problem != "" {
			return "it " + problem
		}
	}
	return ""
}

// signatureLeft is what the signature of a SOA record has left at least while the server that signs works: it signs anew
// a week before the end. Signatures of other records are older than that of the SOA record, and end up to a week before it.
const minSignatureValidity = 6 * 24 * time.Hour

// signatures tells of secondaries whose signatures are missing, or end soon. Resolvers that validate refuse their answers.
func (c *ParentCheck) checkSignatureExpiry(st state.State, view *zone.ParentView, now time.Time) {
	signer, _ := st.PlatformConfig().SigningSecondary()
	for s := range st.PlatformConfig().Secondaries() {
		name, err := c.Zone.Child(s.Name)
		for _, a := range s.Addresses {
			h := hostAt(view, a)
			if err != nil || !s.MayBeQueried() || h.Primary == "" {
				continue
			}
			expiry, problem := time.Unix(h.SignedUntil, 0), ""
			switch {
			case h.SignedUntil == 0:
				problem = fmt.Sprintf("there is a DS record, and %s answers without signatures: resolvers that validate refuse its answers", a)
			case expiry.Sub(now) < minSignatureValidity:
				problem = fmt.Sprintf("the signatures at %s are old, and the last ones end at %s: then resolvers that validate refuse every answer", a, expiry.UTC().Format(time.RFC3339))
			default:
				continue
			}
			c.Differences = append(c.Differences, ParentDifference{differenceDS, name, problem,
				"nothing at the registrar: see whether " + signer.Name + " runs and signs, and whether " + s.Name + " copies the zone from it"})
		}
	}
}

// answerAt is what a name server's address answered, if it was asked.
func hostAt(view *zone.ParentView, addr netip.Addr) zone.ParentHost {
	for _, h := range slices.Concat(view.Hosts, view.OperatorHosts) {
		if h.Address == addr {
			return h
		}
	}
	return zone.ParentHost{Address: addr}
}

// uncovered finds a name server in the parent zone that is no secondary, so that it has no signatures.
func findUnsignedServer(st state.State, apex zone.Name, servers []zone.ParentServer) (zone.Name, bool) {
	for _, s := range servers {
		for _, name := range s.NS {
			if _, ok := st.PlatformConfig().Secondary(name.FirstLabel()); !ok || name.Parent() != apex {
				return name, true
			}
		}
	}
	return "", false
}

// rememberedDS is until when resolvers may remember a DS record that the parent zone no longer has.
func dsCachedUntil(st state.State, apex zone.Name, now time.Time) time.Time {
	p, ok := st.PlatformConfig().ZoneByApex(apex)
	switch {
	case !ok || p.DSChangedAt == 0:
		return time.Time{}
	case p.HasDS: // the leader has not checked since
		return now.Add(delegationTTL)
	}
	if until := time.Unix(p.DSChangedAt, 0).Add(delegationTTL); now.Before(until) {
		return until
	}
	return time.Time{}
}

// above are the platform zones for which the machine has to note what their parents have. It is kept there, because it counts
// for two days, and leaders change.
func (pc *parentChecker) parentStatusChanges(st state.State) (list []platform.RecordParentStatus) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	_, isSigned := st.PlatformConfig().SigningSecondary()
	for apex, z := range pc.zones {
		p, ok := st.PlatformConfig().ZoneByApex(apex)
		if !ok || z.unknownReason != "" || z.last.Status != parentStatusSame && z.last.Status != parentStatusDiffers {
			continue
		}
		_, hasUnsigned := findUnsignedServer(st, apex, z.last.Servers)
		ds := slices.ContainsFunc(z.last.Servers, func(s zone.ParentServer) bool { return len(s.DS) > 0 })
		_, resolved := pc.resolvedZones.Load(apex)
		status := platform.RecordParentStatus{Apex: apex, HasDS: isSigned && ds, FullySigned: isSigned && st.PlatformConfig().NodesHidden() && !hasUnsigned, Resolvable: z.last.resolvable || resolved}
		if status.HasDS != p.HasDS || status.FullySigned != (p.FullySignedSince != 0) || status.Resolvable && !p.HasResolved {
			list = append(list, status)
		}
	}
	return list
}
