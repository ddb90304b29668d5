package leader

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// A secondary may copy the delegated zones too, and there may be 100,000 of them. The leader tells it of each zone that
// changed, and asks for the zone's serial until the secondary has the change. A new leader first asks for all zones.

const (
	// delegatedBatch is how many zones are asked for at the same time, and delegatedPause is the time from one batch to
	// the next. A thousand questions a second take a tenth of a processor.
	delegatedBatch = 100
	delegatedPause = 100 * time.Millisecond
	// delegatedBatches is how many batches follow each other before the leader returns to the platform zones.
	delegatedBatches = 10
	// delegatedAlone is how many zones may each count for itself. If a secondary lacks more, the server is to blame.
	delegatedAlone = 100
)

// delegated is what a secondary lacks of the delegated zones. The follower's goroutine alone changes it, under
// secondaries.mu.
type delegated struct {
	// seen is the machine up to which all changes are in lacks, or at the secondary.
	seen  state.State
	lacks map[zone.Name]lacking
	// turn are the zones of lacks to check now. At next, the turn of all begins again, and rest is the pause after that.
	turn     []zone.Name
	next     time.Time
	rest     time.Duration
	copiedAt int64 // when it last had a zone that the leader asked for
	// hasAt is the index of a machine all of whose zones it has, or later ones; 0: the leader has not asked for all zones
	// yet. hasUntil is as in SecondaryState, without the zones that count for themselves.
	hasAt    uint64
	hasUntil int64
	silent   bool // it did not answer for the catalog last time
}

// lacking is a zone that the secondary may lack a change of.
type lacking struct {
	serial uint32 // that it is to have
	since  int64  // when the leader knew that it lacks the change; 0: it has not asked yet
	why    string
	// hadAt and hadUntil are as hasAt and hasUntil, for this zone alone.
	hadAt    uint64
	hadUntil int64
	has      bool // it has the change
}

// takeIn notes the zones that changed.
func (f *follower) takeIn(m state.State, one *platform.Secondary) {
	if !one.ServesDelegated {
		f.delegated = delegated{}
		return
	}
	first := f.lacks == nil
	if first {
		f.lacks, f.rest = make(map[zone.Name]lacking), secondaryFirst
	}
	for _, z := range m.DelegatedZonesChangedSince(f.seen) {
		was, waits := f.lacks[z.Apex]
		if !waits {
			was.hadAt, was.hadUntil = f.seen.Index(), f.seen.Time()
		}
		if was.serial = z.Serial; !first && was.since == 0 {
			was.since = f.term.Now().Unix()
		}
		if !waits {
			soon := f.term.Now().Add(secondaryFirst)
			if len(f.lacks) == 0 || soon.Before(f.next) {
				f.next = soon // never later than it was: else zones would wait as long as others change
			}
			f.turn, f.rest = append(f.turn, z.Apex), secondaryFirst
		}
		f.lacks[z.Apex] = was
	}
	f.seen = m
	f.settle()
}

// settle notes up to when the secondary has all changes. On a busy platform, it always lacks the last ones.
func (f *follower) settle() {
	if len(f.lacks) > delegatedBatch*delegatedBatches {
		return // to check 100,000 each time takes too long
	}
	f.hasAt, f.hasUntil = f.seen.Index(), f.seen.Time()+1 // with the changes of that second
	for _, z := range f.lacks {
		f.hasAt = min(f.hasAt, z.hadAt)
		if !f.alone(z) {
			f.hasUntil = min(f.hasUntil, z.hadUntil)
		}
	}
}

// alone says whether a zone that the secondary lacks counts for itself: it copied another one later, so the server works.
func (d *delegated) alone(z lacking) bool {
	return z.since != 0 && d.copiedAt >= z.since && len(d.lacks) <= delegatedAlone
}

// copied says whether the secondary has all delegated zones of a machine, or later ones. Zones that it has lacked for so long
// that it must refuse them do not count, so that one malformed zone keeps no new secondary out of service.
func (f *follower) copied(index uint64) bool {
	if f.hasAt >= index {
		return true
	}
	for apex, z := range f.lacks {
		if z.hadAt < index && (!f.alone(z) || !f.term.over(apex.Host(), copiedZone, z.since)) {
			return false
		}
	}
	return true
}

// noteAnswer notes whether the secondary answered for the catalog. If it was away, it may have come back with older copies. So
// it may lack changes in any zone until the leader has asked it for all.
func (f *follower) noteAnswer(m state.State, one *platform.Secondary, answers bool) {
	if answers && f.silent {
		f.delegated = delegated{}
		f.takeIn(m, one)
	}
	f.silent = !answers
}

// checkDelegated tells the secondary of changes in some of the zones, or asks it whether it has them.
func (f *follower) checkDelegated(one *platform.Secondary) {
	for range delegatedBatches {
		now := f.term.Now()
		if len(f.turn) == 0 && !now.Before(f.next) {
			f.turn = slices.Collect(maps.Keys(f.lacks))
			f.next, f.rest = now.Add(f.rest), min(2*f.rest, max(secondaryEvery, f.term.MinRoundInterval))
		}
		if len(f.turn) == 0 || f.silent {
			return
		}
		batch := f.turn[:min(len(f.turn), delegatedBatch)]
		found := make([]lacking, len(batch))
		var wg sync.WaitGroup
		for i, apex := range batch {
			wg.Go(func() { found[i] = f.checkZone(one, apex, f.lacks[apex]) })
		}
		wg.Wait()
		f.mu.Lock()
		for i, apex := range batch {
			if found[i].has {
				f.copiedAt = f.term.Now().Unix()
			}
			if found[i].has || found[i] == (lacking{}) {
				delete(f.lacks, apex)
				f.rest = secondaryFirst
			} else {
				f.lacks[apex] = found[i]
			}
		}
		f.settle()
		f.mu.Unlock()
		if f.turn = f.turn[len(batch):]; len(f.turn) == 0 || !f.term.sleep(delegatedPause) {
			return
		}
	}
}

// checkZone gives what the secondary lacks of a zone; the zero value: the zone is gone.
func (f *follower) checkZone(one *platform.Secondary, apex zone.Name, z lacking) lacking {
	if _, _, ok := f.seen.DelegatedZone(apex); !ok {
		return lacking{} // the customer left, even if the secondary still has an old copy
	}
	if z.since == 0 || z.why != "" { // else it is news, of which the secondary was not told
		serial, err := f.serial(one, apex)
		switch {
		case err == nil && serial == z.serial:
			return lacking{has: true}
		case err == nil && int32(serial-z.serial) > 0:
			z.why = fmt.Sprintf("it has serial %d, and the nodes have %d: delete its copy of this zone", serial, z.serial)
		case err == nil:
			z.why = fmt.Sprintf("it has serial %d, and the nodes have %d", serial, z.serial)
		default:
			z.why = oneLine(err.Error())
		}
	}
	if z.since == 0 {
		z.since = f.term.Now().Unix()
	}
	ctx, cancel := context.WithTimeout(f.term.ctx, secondaryAsk)
	defer cancel()
	if err := f.term.SendNotify(ctx, one, apex); err != nil {
		z.why = oneLine(err.Error())
	} else if z.why == "" {
		z.why = "it was told of a change"
	}
	return z
}

// each are the states of the zones that count for themselves.
func (d *delegated) each(name string) (list []SecondaryState) {
	for apex, z := range d.lacks {
		if d.alone(z) {
			list = append(list, SecondaryState{Name: name, Zone: apex, PrimarySerial: z.serial, BehindSince: z.since, SyncedUntil: z.hadUntil, Problem: z.why, IsDelegatedZone: true})
		}
	}
	return list
}

// addTo adds what the secondary lacks of the delegated zones to what the leader knows of its copy of the catalog.
func (d *delegated) addTo(s *SecondaryState) {
	if s.Zone != zone.CatalogName {
		return
	}
	s.SyncedUntil = min(s.SyncedUntil+1, d.hasUntil)
	unknown, lacks, first, of := 0, 0, lacking{}, zone.Name("")
	for apex, z := range d.lacks {
		if d.alone(z) {
			continue
		}
		lacks++
		switch {
		case z.since == 0:
			unknown++
		case first.since == 0 || z.since < first.since || z.since == first.since && apex < of:
			first, of = z, apex
		}
	}
	if first.since != 0 && (s.BehindSince == 0 || first.since < s.BehindSince) {
		s.BehindSince = first.since
	}
	switch {
	case s.Problem != "" || lacks == 0:
	case first.since != 0:
		s.Problem = fmt.Sprintf("it lacks changes in %d delegated zones, such as %s: %s", lacks-unknown, of.Host(), first.why)
	default:
		s.Problem = fmt.Sprintf("the leader has not asked it for %d delegated zones yet", unknown)
	}
}
