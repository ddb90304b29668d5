package leader

import (
	"time"

	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/keys"
	"authd/state"
)

// A revocationJob proposes [state.ConfirmRevocation] once no name server has the keys of an emergency.
type revocationJob struct {
	term        *job.Term
	servers     serverProgress
	secondaries *nameservers.SecondaryMonitor

	// revokedAt holds, for each emergency, the time of the first state that was seen to lack its keys.
	// A secondary of a busy cluster may never have the latest one.
	revokedAt map[state.ID]keys.Time
	askAt     time.Time // when the servers may be asked again
}

// revocationCheckInterval is how often the servers are asked while one of them lags.
const revocationCheckInterval = 2 * time.Second

func newRevocationJob(t *job.Term, servers serverProgress, secondaries *nameservers.SecondaryMonitor) *revocationJob {
	return &revocationJob{term: t, servers: servers, secondaries: secondaries, revokedAt: make(map[state.ID]keys.Time)}
}

// confirm confirms the revocations that it can, and returns the time until the next round.
func (j *revocationJob) confirm(st state.State) time.Duration {
	var revoked []*state.Rotation
	for _, r := range st.Rotations() {
		isDue := st.AwaitsRevocation(r) && j.term.Now().Unix() > r.FinishedAt+int64(st.KeyTiming().Grace)
		if isDue && j.revokedAt[r.ID] == 0 && st.KeyStatus().HasRevokedKeys(r) {
			j.revokedAt[r.ID] = st.KeyTime()
		}
		if isDue && j.revokedAt[r.ID] != 0 {
			revoked = append(revoked, r)
		}
	}
	if len(revoked) == 0 {
		clear(j.revokedAt)
		return j.term.MaxRoundInterval
	}
	if time.Now().Before(j.askAt) {
		return revocationCheckInterval
	}
	j.askAt = time.Now().Add(revocationCheckInterval)
	upTo, _, _ := j.servers.upTo(j.term.Context(), st)
	for _, r := range revoked {
		switch at := j.revokedAt[r.ID]; {
		case at == st.KeyTime():
			j.term.Propose(keyActor, state.RecordWatermarks{}) // a tick; see [watermarkJob]
		case at >= upTo || j.secondaries.RejectsRevocation(st, r):
			// A server may still have the keys.
		case st.StoresEmergencyEnds():
			j.term.Propose(keyActor, state.ConfirmRevocation{Rotation: r.ID})
		default: // an older storage version estimates the end from the watermark
			j.term.Propose(keyActor, state.RecordWatermarks{Servers: upTo})
		}
	}
	return revocationCheckInterval
}
