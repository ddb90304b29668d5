package accounts

import (
	"encoding/binary"
	"testing"

	"authd/internal/testenv"
)

func TestEndSessionExpiryAndEviction(t *testing.T) {
	testenv.MarkSlow(t)
	f := newFixture(t)
	session := func(n int, ttl int64) EndedSession {
		s := EndedSession{ExpiresAt: f.Now + ttl}
		binary.BigEndian.PutUint64(s.CookieHash[:], uint64(n))
		return s
	}
	first, second := session(1, 100), session(2, 50)
	if !f.MustApply(EndSession{first}) {
		t.Error("ending a session changed nothing")
	}
	if f.MustApply(EndSession{first}) {
		t.Error("ending a session twice changed the state")
	}
	if !f.MustApply(EndSession{second}) {
		t.Error("ending a second session changed nothing")
	}
	if f.MustApply(EndSession{session(3, 0)}) {
		t.Error("ending an expired session changed the state")
	}
	if !f.accounts.SessionEnded(first.CookieHash) ||
		!f.accounts.SessionEnded(second.CookieHash) || f.accounts.SessionEnded([32]byte{9}) {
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
	if len(f.accounts.endedSessions) != maxEndedSessions {
		t.Fatalf("len(accounts.endedSessions) = %v, want %v", len(f.accounts.endedSessions), maxEndedSessions)
	}
	if !f.accounts.SessionEnded(last.CookieHash) {
		t.Error("the newest session has not ended")
	}
	if f.accounts.SessionEnded(first.CookieHash) {
		t.Error("the session that expires first was not evicted")
	}
	f.checkSnapshotRoundTrip()
}
