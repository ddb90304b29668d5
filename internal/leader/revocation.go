package leader

import (
	"time"

	"authd/keys"
	"authd/state"
)

// A revocationJob proposes [state.ConfirmRevocation] once no name server has the keys of an emergency.
type revocationJob struct {
	*term
	// revokedAt holds, for each emergency, the time of the first state that was seen to lack its keys.
	// A secondary of a busy cluster may never have the latest one.
	revokedAt map[state.ID]keys.Time
	askAt     time.Time // when the servers may be asked again
}

// revocationCheckInterval is how often the servers are asked while one of them lags.
const revocationCheckInterval = 2 * time.Second

func newRevocationJob(t *term) *revocationJob {
	return &revocationJob{term: t, revokedAt: make(map[state.ID]keys.Time)}
}

// confirm confirms the revocations that it can, and returns the time until the next round.
func (j *revocationJob) confirm(st state.State) time.Duration {
	var revoked []*state.Rotation
	for _, r := range st.Rotations() {
		isDue := st.AwaitsRevocation(r) && j.Now().Unix() > r.FinishedAt+int64(st.KeyTiming().Grace)
		if isDue && j.revokedAt[r.ID] == 0 && st.KeyStatus().HasRevokedKeys(r) {
			j.revokedAt[r.ID] = st.KeyTime()
		}
		if isDue && j.revokedAt[r.ID] != 0 {
			revoked = append(revoked, r)
		}
	}
	if len(revoked) == 0 {
		clear(j.revokedAt)
		return j.MaxRoundInterval
	}
	if time.Now().Before(j.askAt) {
		return revocationCheckInterval
	}
	j.askAt = time.Now().Add(revocationCheckInterval)
	upTo, _, _ := j.serversUpTo(st)
	for _, r := range revoked {
		switch at := j.revokedAt[r.ID]; {
		case at == st.KeyTime():
			j.propose(keyActor, state.RecordWatermarks{}) // a tick; see [watermarkJob]
		case at >= upTo || j.secondaryMonitor.rejectsRevocation(st, r):
			// A server may still have the keys.
		case st.StoresEmergencyEnds():
			j.propose(keyActor, state.ConfirmRevocation{Rotation: r.ID})
		default: // an older storage version estimates the end from the watermark
			j.propose(keyActor, state.RecordWatermarks{Servers: upTo})
		}
	}
	return revocationCheckInterval
}

// rejectsRevocation reports whether a secondary is stuck with an old copy of a delegated zone that
// may have had a key of the emergency r. [term.serversUpTo] ignores such a zone.
func (s *secondaryMonitor) rejectsRevocation(st state.State, r *state.Rotation) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for site, sec := range secondariesBySite(st) {
		w := s.watchers[site]
		if w == nil || !sec.MayBeQueried() {
			continue
		}
		for apex, z := range w.staleZones {
			if !w.isIndividuallyStale(z) {
				continue
			}
			for _, d := range st.DomainsNamed(apex) {
				if d.StolenKeyCachedUntil > max(r.StartedAt, z.syncedUntil) {
					return true
				}
			}
		}
	}
	return false
}
