package accounts

import (
	"encoding/binary"
	"testing"
)

func TestEndSessionExpiryAndEviction(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	f := newFixture(t)
	session := func(n int, ttl int64) EndedSession {
		s := EndedSession{ExpiresAt: f.Now + ttl}
		binary.BigEndian.PutUint64(s.CookieHash[:], uint64(n))
		return s
	}
	first, second := session(1, 100), session(2, 50)
	if !f.MustApply(EndSession{first}) || f.MustApply(EndSession{first}) || !f.MustApply(EndSession{second}) || f.MustApply(EndSession{session(3, 0)}) {
		t.Error("EndSession must report a change only for an unexpired session that has not ended yet")
	}
	if !f.accounts.SessionEnded(first.CookieHash) || !f.accounts.SessionEnded(second.CookieHash) || f.accounts.SessionEnded([32]byte{9}) {
		t.Error("SessionEnded() must be true for the two ended sessions and false for any other")
	}
	f.checkSnapshotRoundTrip()
	f.Now += 60
	f.MustApply(EndSession{session(4, 100)})
	if f.accounts.SessionEnded(second.CookieHash) || !f.accounts.SessionEnded(first.CookieHash) {
		t.Error("SessionEnded() must be false for the expired session and true for the unexpired one")
	}
	for n := range maxEndedSessions {
		f.accounts.endedSessions = append(f.accounts.endedSessions[:len(f.accounts.endedSessions):len(f.accounts.endedSessions)], session(100+n, 200))
		if len(f.accounts.endedSessions) == maxEndedSessions {
			break
		}
	}
	last := session(5, 300)
	f.MustApply(EndSession{last})
	if len(f.accounts.endedSessions) != maxEndedSessions || !f.accounts.SessionEnded(last.CookieHash) || f.accounts.SessionEnded(first.CookieHash) {
		t.Errorf("got %d ended sessions, want %d, with the earliest to expire evicted for the new one", len(f.accounts.endedSessions), maxEndedSessions)
	}
	f.checkSnapshotRoundTrip()
}
