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
func (l *Leader) askSigner(ctx context.Context, m state.State, apex zone.Name, view *zone.ParentView) {
	signer, ok := m.PlatformConfig().SigningSecondary()
	if !ok || l.c.QueryDS == nil {
		return
	}
	var err error
	for _, a := range signer.Addresses {
		if view.MatchingDS, view.RequestedDS, err = l.c.QueryDS(ctx, a, apex); err == nil {
			view.ValidationProblem = l.lacking(ctx, m, apex, wantedDS(view.Servers, view), view)
			if view.ValidationProblem != "" && view.RequestedDS != "" { // the old key stays right until all have the new one
				view.RequestedDS = ""
				view.ValidationProblem = l.lacking(ctx, m, apex, wantedDS(view.Servers, view), view)
			}
			return
		}
	}
	view.KeysProblem = oneLine(err.Error())
}

// lacking finds a secondary whose copy lacks the key that a DS record fits. Resolvers would refuse its answers.
func (l *Leader) lacking(ctx context.Context, m state.State, apex zone.Name, ds string, view *zone.ParentView) string {
	for s := range m.PlatformConfig().Secondaries() {
		for _, a := range decisive(s.Addresses, silentIn(view)) {
			if !s.MayBeQueried() || s.SignsZones {
				continue
			}
			switch fitting, _, err := l.c.QueryDS(ctx, a, apex); {
			case err != nil:
				return fmt.Sprintf("the secondary %s does not say which keys it has: %s", s.Name, oneLine(err.Error()))
			case !slices.Contains(fitting, ds):
				return fmt.Sprintf("the secondary %s has an old copy at %s, without the key of the zone", s.Name, a)
			}
		}
	}
	return ""
}

// stale are the DS records of a server that fit no key of the zone. If the keys are not known, none is.
func stale(m state.State, s zone.ParentServer, view *zone.ParentView) (list []string) {
	if _, signs := m.PlatformConfig().SigningSecondary(); signs && len(view.MatchingDS) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.DS), func(ds string) bool { return slices.Contains(view.MatchingDS, ds) })
}

// refusedFor says whether resolvers that validate refuse all answers, by what one of the parent's servers has.
func refusedFor(m state.State, s zone.ParentServer, view *zone.ParentView) bool {
	return len(s.DS) > 0 && len(stale(m, s, view)) == len(s.DS)
}

// signed compares the DS records with the keys.
func (c *ParentCheck) signed(m state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time, find func(kind string, name zone.Name, n int, text, do string)) {
	signer, signs := m.PlatformConfig().SigningSecondary()
	there, refused, some := 0, 0, 0
	var old []string
	for _, s := range servers {
		wrong := stale(m, s, view)
		old = append(old, wrong...)
		switch {
		case len(s.DS) == 0:
			continue
		case len(wrong) == len(s.DS):
			refused++
		case len(wrong) > 0:
			some++
		}
		there++
	}
	if signs && there > 0 {
		c.signatures(m, view, now)
	}
	slices.Sort(old)
	wrong := strings.Join(slices.Compact(old), " and ")
	if !signs {
		find(faultDS, c.Zone, refused, "there is a DS record, and the zone is not signed: resolvers that validate refuse every answer", "remove the DS record")
		return
	}
	if view.KeysProblem != "" {
		c.Notes = append(c.Notes, "the secondary "+signer.Name+", which signs the zone, does not say its keys: "+view.KeysProblem)
		return
	}
	if len(view.MatchingDS) == 0 {
		return // this node does not ask
	}
	right, wait := wantedDS(servers, view), c.tooEarly(m, servers, view, now)
	instead := "enter DS " + right + " in its place"
	if wait != "" {
		instead = "remove it"
	}
	find(faultDS, c.Zone, refused, "the DS record "+wrong+" fits no key of the zone: resolvers that validate refuse every answer", instead)
	find(faultDS, c.Zone, some, "the DS record "+wrong+" fits no key of the zone any more: if the right one goes too, resolvers refuse every answer", "remove it")
	switch {
	case m.PlatformConfig().NodesHidden() && wait != "" && there == refused:
		c.Detail = "the zone is signed. Enter no DS record yet: " + wait
	case m.PlatformConfig().NodesHidden():
		c.DS = []string{right}
		if there == 0 {
			c.Detail = "the zone is signed, and resolvers do not check that yet: enter DS " + right
		} else if there > refused && !slices.ContainsFunc(servers, func(s zone.ParentServer) bool {
			return slices.ContainsFunc(s.DS, func(ds string) bool { return keyOf(ds) == keyOf(right) })
		}) {
			c.Detail = "the zone's key is changing. Keep the old one for two more days, and enter DS " + right + " in place of the old DS record"
		}
	case there > refused:
		find(faultDS, c.Zone, there-refused, "there is a DS record, and the nodes answer too, without signatures: resolvers that validate refuse their answers", "hide the nodes with authd settings --hidden-nodes, or remove the DS record")
	default:
		c.Detail = "the secondary " + signer.Name + " signs the zone, and the nodes do not: hide the nodes before you enter a DS record"
	}
}

// keyOf is what a DS record says of its key: tag and algorithm. Some registrars make a digest of another kind.
func keyOf(ds string) string { return strings.Join(strings.Fields(ds)[:2], " ") }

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
func (c *ParentCheck) tooEarly(m state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time) string {
	if name, ok := uncovered(m, c.Zone, servers); ok {
		return "the parent lists " + name.Host() + ", which does not sign. Remove it at the registrar, and wait for two days"
	}
	p, ok := m.PlatformConfig().ZoneByApex(c.Zone)
	if !ok || !m.PlatformConfig().NodesHidden() || p.FullySignedSince == 0 {
		return "resolvers know answers without signatures. Wait for two days"
	}
	if until := time.Unix(p.FullySignedSince, 0).Add(secondaryForgotten); now.Before(until) {
		return "resolvers may know answers without signatures until " + until.UTC().Format(time.RFC3339)
	}
	for s := range m.PlatformConfig().Secondaries() {
		for _, a := range decisive(s.Addresses, silentIn(view)) {
			if why := noSignature(s, answerAt(view, a), now); s.MayBeQueried() && why != "" {
				return "the secondary " + s.Name + " " + why
			}
		}
	}
	return view.ValidationProblem
}

// noSignature is why resolvers that validate would refuse what a secondary answers at an address; empty: they would not.
func noSignature(s *platform.Secondary, h zone.ParentHost, now time.Time) string {
	switch {
	case h.SignedUntil > now.Unix():
		return ""
	case h.QueryProblem != "":
		return fmt.Sprintf("does not answer at %s: %s", h.Address, oneLine(h.QueryProblem))
	}
	return fmt.Sprintf("gives no valid signature at %s. Give it its configuration again: authd server show %s --for all", h.Address, s.Name)
}

// notSigned is why resolvers would refuse a secondary's answers, if they know a DS record of the zone.
func (f *follower) notSigned(m state.State, one *platform.Secondary, apex zone.Name) string {
	now := f.term.Now()
	if _, signs := m.PlatformConfig().SigningSecondary(); !signs || f.term.QueryZoneHost == nil || rememberedDS(m, apex, now).IsZero() {
		return ""
	}
	for _, a := range one.Addresses {
		ctx, cancel := context.WithTimeout(f.term.ctx, secondaryAsk)
		h := f.term.QueryZoneHost(ctx, a, apex)
		cancel()
		if why := noSignature(one, h, now); why != "" {
			return "it " + why
		}
	}
	return ""
}

// signatureLeft is what the signature of a SOA record has left at least while the server that signs works: it signs anew
// a week before the end. Signatures of other records are older than that of the SOA record, and end up to a week before it.
const signatureLeft = 6 * 24 * time.Hour

// signatures tells of secondaries whose signatures are missing, or end soon. Resolvers that validate refuse their answers.
func (c *ParentCheck) signatures(m state.State, view *zone.ParentView, now time.Time) {
	signer, _ := m.PlatformConfig().SigningSecondary()
	for s := range m.PlatformConfig().Secondaries() {
		name, err := c.Zone.Child(s.Name)
		for _, a := range s.Addresses {
			h := answerAt(view, a)
			if err != nil || !s.MayBeQueried() || h.Primary == "" {
				continue
			}
			end, problem := time.Unix(h.SignedUntil, 0), ""
			switch {
			case h.SignedUntil == 0:
				problem = fmt.Sprintf("there is a DS record, and %s answers without signatures: resolvers that validate refuse its answers", a)
			case end.Sub(now) < signatureLeft:
				problem = fmt.Sprintf("the signatures at %s are old, and the last ones end at %s: then resolvers that validate refuse every answer", a, end.UTC().Format(time.RFC3339))
			default:
				continue
			}
			c.Differences = append(c.Differences, ParentDifference{faultDS, name, problem,
				"nothing at the registrar: see whether " + signer.Name + " runs and signs, and whether " + s.Name + " copies the zone from it"})
		}
	}
}

// answerAt is what a name server's address answered, if it was asked.
func answerAt(view *zone.ParentView, at netip.Addr) zone.ParentHost {
	for _, h := range slices.Concat(view.Hosts, view.OperatorHosts) {
		if h.Address == at {
			return h
		}
	}
	return zone.ParentHost{Address: at}
}

// uncovered finds a name server in the parent zone that is no secondary, so that it has no signatures.
func uncovered(m state.State, apex zone.Name, servers []zone.ParentServer) (zone.Name, bool) {
	for _, s := range servers {
		for _, name := range s.NS {
			if _, ok := m.PlatformConfig().Secondary(name.FirstLabel()); !ok || name.Parent() != apex {
				return name, true
			}
		}
	}
	return "", false
}

// rememberedDS is until when resolvers may remember a DS record that the parent zone no longer has.
func rememberedDS(m state.State, apex zone.Name, now time.Time) time.Time {
	p, ok := m.PlatformConfig().ZoneByApex(apex)
	switch {
	case !ok || p.DSChangedAt == 0:
		return time.Time{}
	case p.HasDS: // the leader has not checked since
		return now.Add(secondaryForgotten)
	}
	if until := time.Unix(p.DSChangedAt, 0).Add(secondaryForgotten); now.Before(until) {
		return until
	}
	return time.Time{}
}

// above are the platform zones for which the machine has to note what their parents have. It is kept there, because it counts
// for two days, and leaders change.
func (w *parentChecks) above(m state.State) (list []platform.RecordParentStatus) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, signs := m.PlatformConfig().SigningSecondary()
	for apex, z := range w.zones {
		p, ok := m.PlatformConfig().ZoneByApex(apex)
		if !ok || z.unknown != "" || z.last.Status != parentSame && z.last.Status != parentDiffers {
			continue
		}
		_, others := uncovered(m, apex, z.last.Servers)
		ds := slices.ContainsFunc(z.last.Servers, func(s zone.ParentServer) bool { return len(s.DS) > 0 })
		_, reached := w.reached.Load(apex)
		note := platform.RecordParentStatus{Apex: apex, HasDS: signs && ds, FullySigned: signs && m.PlatformConfig().NodesHidden() && !others, Resolvable: z.last.up || reached}
		if note.HasDS != p.HasDS || note.FullySigned != (p.FullySignedSince != 0) || note.Resolvable && !p.HasResolved {
			list = append(list, note)
		}
	}
	return list
}
