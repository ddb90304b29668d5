package leader

import (
	"time"

	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/keys"
	"authd/state"
)

// A revocationJob ends emergencies. A stolen key verifies forged mail for as long as any name
// server still serves it. So after the state has revoked an emergency's keys, the job asks the
// servers, and proposes [state.ConfirmRevocation] once all have that change.
type revocationJob struct {
	term        *job.Term
	servers     serverProgress
	secondaries *nameservers.SecondaryMonitor

	// revokedAt holds, for each emergency, the time of the first state in which the job saw its keys
	// revoked. The servers need only reach that time. The job cannot wait for the latest state,
	// because a secondary of a busy cluster may never have it.
	revokedAt map[state.ID]keys.Time
	askAt     time.Time // when the servers may be asked again
}

// revocationCheckInterval is how often the servers are asked while one of them lags.
const revocationCheckInterval = 2 * time.Second

func newRevocationJob(t *job.Term, servers serverProgress, secondaries *nameservers.SecondaryMonitor) *revocationJob {
	return &revocationJob{term: t, servers: servers, secondaries: secondaries, revokedAt: make(map[state.ID]keys.Time)}
}

// confirm proposes the end of each emergency whose stolen keys have left all name servers. It
// returns the time until the next round.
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
			j.term.Propose(keyActor, state.RecordWatermarks{}) // a tick, so that a mark can pass this second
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
