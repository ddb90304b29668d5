package state

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"

	"pgregory.net/rapid"

	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// The secondaries of the model copy the platform zones from some node, and one copies the delegated zones too. For a while
// they cannot. They stop, and come back with the copy that they had. Operators declare them off, remove them and add them
// again. Resolvers ask a secondary as long as an NS record names it that they may have got from any server.

// lifeSecondaries are the secondaries of one history.
//
// One case is left out: a server that crashed comes back with an older copy from its disk, and answers with it for the
// seconds until it has copied the zones again. Nobody can know that, so docs/runbook.md says what to do.
type lifeSecondaries struct {
	secondaries []*lifeSecondary
	// without are keys that an emergency confirmed although these secondaries did not answer them.
	without map[lifeKey][]string
}

// lifeSecondary is one secondary with the cache behind it. Of lifeNode, applied is the index that its copy is of.
type lifeSecondary struct {
	lifeNode
	name       string
	stuck      bool  // it copies nothing
	askedUntil int64 // when the last resolver forgets the records that name it

	// What the leader knows. The next leader begins anew.
	leader  *lifeNode
	need    uint64 // it is about to be listed, once it has this index; 0: it is not
	unnamed int64  // since when no server names it
}

type secondaryCounts struct{ copies, stops, offs, removals, endings, listings, keysWithout, mailWithout int }

func (c *secondaryCounts) add(o secondaryCounts) {
	c.copies += o.copies
	c.stops += o.stops
	c.offs += o.offs
	c.removals += o.removals
	c.endings += o.endings
	c.listings += o.listings
	c.keysWithout += o.keysWithout
	c.mailWithout += o.mailWithout
}

func (c *secondaryCounts) enough(steps int) bool {
	return c.copies*5 > steps && c.stops*200 > steps && c.offs*2000 > steps && c.removals*2000 > steps && c.listings*2000 > steps && c.keysWithout*5000 > steps
}

var secondaryNames = [...]string{"backup1", copiesAll}

// copiesAll is the secondary that has the delegated zones too.
const copiesAll = "backup2"

func addSecondary(name string) Command {
	secret := &nodes.Secret{Name: platform.SecondarySecretName(name), Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)}
	return platform.PutSecondary{Name: name, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, name[len(name)-1]})}, Secret: secret, ServesDelegated: name == copiesAll}
}

// addedSecondaries are in the NS records from the beginning.
func addedSecondaries() (list []Command) {
	for _, name := range secondaryNames {
		list = append(list, addSecondary(name), platform.RecordSecondaryStatus{Name: name, Listed: new(true)})
	}
	return list
}

func (l *life) foundSecondaries() {
	l.without = make(map[lifeKey][]string)
	for i, name := range secondaryNames {
		s := &lifeSecondary{name: name, lifeNode: lifeNode{id: 101 + i, up: true, applied: l.last().Index()}}
		s.forgotten()
		l.secondaries = append(l.secondaries, s)
	}
}

// forgotten: no cache has anything from it.
func (s *lifeSecondary) forgotten() {
	s.cache, s.drawn = map[zone.Name]*remembered{}, map[ID]drawnDomain{}
}

// servers are all that resolvers may ask.
func (l *life) servers() (all []*lifeNode) {
	all = slices.Clone(l.nodes)
	for _, s := range l.secondaries {
		all = append(all, &s.lifeNode)
	}
	return all
}

// changeSecondary lets something happen to a secondary.
func (l *life) changeSecondary() {
	s := l.secondaries[rapid.IntRange(0, len(l.secondaries)-1).Draw(l.t, "secondary")]
	of, there := l.last().PlatformConfig().Secondary(s.name)
	switch what := rapid.IntRange(0, 59).Draw(l.t, "what of it"); {
	case what == 0 && s.up:
		s.stop(l.now)
		l.counts.stops++
	case what < 3:
		s.stuck = true
	case l.leader == nil:
	case what == 3 && there && !s.up && !of.MarkedDown: // who says so knows that it answers nobody
		l.commitNow(platform.RecordSecondaryStatus{Name: s.name, MarkedDown: new(true)})
		l.counts.offs++
	case what == 4 && there && of.DeletingSince == 0 && !of.MarkedDown:
		l.commitNow(platform.RemoveSecondary{Name: s.name})
		l.counts.removals++
	case what < 20 && !there && l.now >= s.askedUntil: // another server of the same name
		l.commitNow(addSecondary(s.name))
		s.begin(l)
	case what < 20 && there && of.MarkedDown: // its old copies were removed before it was started
		s.begin(l)
		l.commitNow(platform.RecordSecondaryStatus{Name: s.name, MarkedDown: new(false)})
	case what < 30 && there && !of.MarkedDown:
		s.up, s.stuck = true, false
	}
}

func (l *life) commitNow(c Command) {
	at, _ := l.stamp()
	if r := l.commit(at, "admin-1", c); r.Rejection != nil {
		l.t.Fatalf("%T was refused: %s", c, r.Rejection.Message)
	}
}

// stop ends it.
func (s *lifeSecondary) stop(now int64) {
	for _, r := range s.cache {
		r.old = append(r.old, aged{r.value, now + r.ttl})
	}
	s.up, s.drawn = false, map[ID]drawnDomain{}
}

// begin starts it without a copy, so that it answers nothing before it has copied the zones.
func (s *lifeSecondary) begin(l *life) {
	s.up, s.stuck, s.applied = true, false, l.leader.applied
	said := make(map[zone.Name][]aged) // what caches have of the time before it stopped
	for name, r := range s.cache {
		said[name] = r.old
	}
	l.drawSecondary(s)
	for name, r := range s.cache {
		r.old = said[name]
	}
}

// copyZones lets the secondaries copy the zones from some node.
func (l *life) copyZones() {
	for _, s := range l.secondaries {
		if _, there := l.last().PlatformConfig().Secondary(s.name); !there || !s.up {
			continue
		}
		from := l.some("copies from")
		if !s.stuck && from.up && from.applied > s.applied && rapid.IntRange(0, 3).Draw(l.t, "copies") > 0 {
			s.applied = from.applied
			l.counts.copies++
		}
	}
}

// observeSecondaries lets every cache ask its secondary for the keys that it has.
func (l *life) observeSecondaries() {
	for _, s := range l.secondaries {
		for _, n := range l.servers() {
			if of, ok := l.at(n.applied).PlatformConfig().Secondary(s.name); ok && n.up && of.IsListed() && !of.MarkedDown {
				s.askedUntil = l.now + zone.TTLNS
			}
		}
		if s.askedUntil <= l.now {
			s.forgotten()
			continue
		}
		if !s.up {
			continue
		}
		first := len(s.cache) == 0
		l.drawSecondary(s)
		for _, r := range s.cache {
			if first { // nobody asked it before
				r.old = nil
			}
		}
	}
}

// drawSecondary fills the cache behind a secondary from its copy.
func (l *life) drawSecondary(s *lifeSecondary) {
	m := l.at(s.applied)
	for d := range m.Domains(ID{}) {
		if !s.has(d) || s.drawn[d.ID].branch == d.Answers && len(l.names[d.ID]) == s.known(d.ID, l) {
			continue
		}
		s.drawn[d.ID] = drawnDomain{branch: d.Answers}
		l.draw(&s.lifeNode, m, d)
	}
}

// followSecondaries does what the leader does for secondaries.
func (l *life) followSecondaries() {
	if l.leader == nil {
		return
	}
	for _, s := range l.secondaries {
		if s.leader != l.leader {
			s.leader, s.need, s.unnamed = l.leader, 0, 0
		}
		of, there := l.last().PlatformConfig().Secondary(s.name)
		switch {
		case !there || of.MarkedDown:
			s.need, s.unnamed = 0, 0
		case of.DeletingSince != 0:
			l.endSecondary(s, of)
		case of.ListedAt != 0:
			s.unnamed = 0
		case !s.up:
			s.need = 0
		case s.need == 0:
			s.need = l.last().Index()
		case s.applied >= s.need:
			l.commitNow(platform.RecordSecondaryStatus{Name: s.name, Listed: new(true)})
			s.need = 0
			l.counts.listings++
		}
	}
}

// endSecondary ends a secondary when resolvers have forgotten it.
func (l *life) endSecondary(s *lifeSecondary, of *platform.Secondary) {
	for _, o := range l.secondaries {
		if other, ok := l.last().PlatformConfig().Secondary(o.name); ok && other.MayBeQueried() && l.at(o.applied).Time() <= of.DeletingSince && o.applied != l.last().Index() {
			s.unnamed = 0
			return
		}
	}
	switch {
	case s.unnamed == 0:
		if l.served() {
			s.unnamed = l.now
		}
	case l.now-s.unnamed >= 48*3600:
		l.commitNow(platform.RemoveSecondary{Name: s.name, Immediate: true})
		l.counts.endings++
	}
}

// secondariesAnswer says whether a key can be confirmed as far as secondaries go.
func (l *life) secondariesAnswer(task DueTask, at int64) bool {
	d, _ := l.last().Domain(task.Domain)
	ring := d.Ring()
	k, _ := ring.KeyByID(task.Step.KeyID)
	var without []string
	for _, s := range l.secondaries {
		of, there := l.last().PlatformConfig().Secondary(s.name)
		if !there || !s.has(d) || of.MarkedDown || !of.MayBeQueried() && s.need == 0 || s.up && s.answers(l, d.ID, k) {
			continue
		}
		if !ring.PendingSwitch[k.Algorithm].IsEmergency() || at < k.CreatedAt+EmergencySecondaryTimeout {
			return false
		}
		without = append(without, s.name)
	}
	if len(without) > 0 {
		l.without[lifeKey{d.ID, k.ID}] = without
		l.counts.keysWithout++
	}
	return true
}

func (s *lifeSecondary) has(d *Domain) bool {
	return (&platform.Secondary{ServesDelegated: s.name == copiesAll}).ServesKeys(d.Mode)
}

func (s *lifeSecondary) answers(l *life, id ID, k keys.Key) bool {
	d, ok := l.at(s.applied).Domain(id)
	if !ok || refuses(d) {
		return false
	}
	has, ok := d.Ring().KeyByID(k.ID)
	return ok && has.Payload == k.Payload
}

// checkSecondaries verifies with a key that signs through the caches behind secondaries.
func (l *life) checkSecondaries(reader *lifeNode, d *Domain, name zone.Name, k keys.Key) {
	for _, s := range l.secondaries {
		if !s.has(d) || s.askedUntil <= l.now || !s.up && s.cache[name] == nil {
			continue // if it is off, and never said anything of a name, receivers ask another server
		}
		why := l.unverified(&s.lifeNode, name, k)
		switch {
		case why == "":
		case slices.Contains(l.without[lifeKey{d.ID, k.ID}], s.name):
			l.counts.mailWithout++ // an emergency that could not wait
		default:
			of, _ := l.last().PlatformConfig().Secondary(s.name)
			l.t.Fatalf("%s signs with %s by node %d, and at %s %s (%s)", d.Name, name, reader.id, s.name, why, fmt.Sprintf("%+v", of))
		}
	}
}
