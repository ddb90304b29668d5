package leader

import (
	"slices"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// This is how a secondary gets into the NS records of the zones, and out of them.

// join puts the secondary, or its next addresses, into the NS records once it answers the zones there. From then on, resolvers
// ask it. Zones that it refuses keep it out of no other zone's NS records.
//
// It must have every key that may sign. So keys first wait for it, and then it must get all changes until then.
func (f *follower) join(one *platform.Secondary) {
	f.mu.Lock()
	refused, answers := f.refused()
	// copied(1): it has had all delegated zones once
	if one.ListedAt != 0 || one.DeletingSince != 0 || !answers || one.ServesDelegated && !f.copied(1) {
		f.joining = false
		f.mu.Unlock()
		return
	}
	if !f.joining {
		f.joining, f.need = true, make(map[zone.Name]uint32)
		m := f.term.Node.State()
		for p := range m.PlatformConfig().ZonesFollowedBy(one) {
			f.need[p.Apex] = p.Serial
		}
		f.needAt = m.Index()
	}
	ready := !one.ServesDelegated || f.copied(f.needAt)
	for apex, serial := range f.need {
		z := f.zones[apex]
		ready = ready && (z == nil || int32(serial-z.Serial) <= 0 || slices.Contains(refused, apex))
	}
	f.mu.Unlock()
	if !ready {
		return
	}
	if now, ok := f.term.Node.State().PlatformConfig().Secondary(f.name); ok && now.ListedAt != 0 {
		f.propose(platform.RecordSecondaryStatus{Name: f.name, VerifiedAddresses: one.Addresses, PendingZones: refused})
	} else {
		f.propose(platform.RecordSecondaryStatus{Name: f.name, Listed: new(true), PendingZones: refused})
	}
}

// joinZones puts the secondary into the NS records of new platform zones, each once it answers the zone.
func (f *follower) joinZones(one *platform.Secondary) {
	for _, apex := range one.PendingZones {
		f.mu.Lock()
		z := f.zones[apex]
		if z == nil || !z.answers() {
			if z != nil {
				z.joining = false
			}
			f.mu.Unlock()
			continue
		}
		if !z.joining {
			z.joining = true
			z.need, _ = f.term.Node.State().PlatformConfig().SerialOf(apex)
		}
		ready := int32(z.need-z.Serial) <= 0
		f.mu.Unlock()
		if ready {
			f.propose(platform.RecordSecondaryStatus{Name: f.name, LoadedZone: apex})
		}
	}
}

// refused are the platform zones that the secondary has not answered for so long that it must refuse them. answers says whether its
// last answers about all others were good.
func (f *follower) refused() (list []zone.Name, answers bool) {
	for apex, z := range f.zones {
		switch {
		case z.answers():
			answers = answers || apex != zone.CatalogName
		case apex == zone.CatalogName || z.BehindSince == 0 || !f.term.over(apex.Host(), copiedPlatformZone, z.BehindSince):
			return nil, false
		default:
			list = append(list, apex)
		}
	}
	slices.Sort(list)
	return list, answers
}

func (z *followed) answers() bool { return z.Serial != 0 && (z.Problem == "" || z.unsigned) }

// leave ends a secondary that is leaving when resolvers have forgotten it.
func (f *follower) leave(m state.State, one *platform.Secondary) {
	if one.DeletingSince == 0 || len(one.NextAddresses) > 0 { // it stays, or comes back elsewhere
		f.unnamed = time.Time{}
		return
	}
	if one.MarkedDown { // nobody asks it any more
		f.end(one)
		return
	}
	now := f.term.Now()
	named := f.named(m, one)
	f.mu.Lock()
	for apex, z := range f.zones {
		z.ReferredBy = named[apex]
	}
	f.mu.Unlock()
	switch {
	case len(named) > 0:
		f.unnamed = time.Time{}
	case f.unnamed.IsZero():
		if f.everywhere(m.Index()) { // a node without the change still names it
			f.unnamed = now
		}
	case now.Sub(f.unnamed) >= secondaryForgotten:
		f.end(one)
	}
}

// end ends a secondary, unless somebody has changed it meanwhile.
func (f *follower) end(one *platform.Secondary) {
	f.proposeIf(state.Condition{ETags: []apply.ETag{one.ETag()}}, platform.RemoveSecondary{Name: f.name, Immediate: true})
}

// named says, for each zone, who still names a secondary that is leaving: the parent zone, or a secondary whose copy
// is older than its removal.
func (f *follower) named(m state.State, one *platform.Secondary) map[zone.Name]string {
	by := make(map[zone.Name]string)
	for p := range m.PlatformConfig().AllZones() {
		host, err := p.Apex.Child(f.name)
		if err != nil {
			continue
		}
		if why := f.term.parents.names(p.Apex, host); why != "" {
			by[p.Apex] = why
		}
	}
	for _, s := range f.states() {
		p, there := m.PlatformConfig().ZoneByApex(s.Zone)
		if other, ok := m.PlatformConfig().Secondary(s.Name); ok && there && other.MayBeQueried() && !other.IsZonePending(s.Zone) && !s.HasChange(one.DeletingSince, p.Serial) && by[s.Zone] == "" {
			by[s.Zone] = "secondary " + s.Name + " has an older copy of the zone, which names it"
		}
	}
	return by
}
