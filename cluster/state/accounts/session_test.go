package accounts

import (
	"encoding/binary"
	"testing"
)

func TestSessionsEndOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	w := newWorld(t)
	session := func(n int, life int64) EndedSession {
		s := EndedSession{ExpiresAt: w.Now + life}
		binary.BigEndian.PutUint64(s.Hash[:], uint64(n))
		return s
	}
	one, two := session(1, 100), session(2, 50)
	if !w.MustApply(EndSession{one}) || w.MustApply(EndSession{one}) || !w.MustApply(EndSession{two}) || w.MustApply(EndSession{session(3, 0)}) {
		t.Error("a session ends once, unless it has expired")
	}
	if !w.a.SessionEnded(one.Hash) || !w.a.SessionEnded(two.Hash) || w.a.SessionEnded([32]byte{9}) {
		t.Error("other sessions ended")
	}
	w.check()
	w.Now += 60
	w.MustApply(EndSession{session(4, 100)})
	if w.a.SessionEnded(two.Hash) || !w.a.SessionEnded(one.Hash) {
		t.Error("what has expired must be forgotten, and nothing else")
	}
	for n := range maxEnded {
		w.a.ended = append(w.a.ended[:len(w.a.ended):len(w.a.ended)], session(100+n, 200))
		if len(w.a.ended) == maxEnded {
			break
		}
	}
	last := session(5, 300)
	w.MustApply(EndSession{last})
	if len(w.a.ended) != maxEnded || !w.a.SessionEnded(last.Hash) || w.a.SessionEnded(one.Hash) {
		t.Errorf("%d sessions are listed, and the one that would end first must make room", len(w.a.ended))
	}
	w.check()
}
