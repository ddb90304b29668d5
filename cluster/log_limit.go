package cluster

import (
	"sync"
	"time"
)

const (
	// logPause is between two lines of the log about one subject.
	logPause = time.Minute
	// maxLogSubjects bounds the subjects that are told apart; the rest count as one.
	maxLogSubjects = 256
)

// LogLimit keeps the log from filling with one thing: a peer that is turned away comes
// again every second, for as long as nobody looks. Its zero value is ready, and it is safe
// for concurrent use.
type LogLimiter struct {
	mu    sync.Mutex // guards about
	about map[string]*logged
}

// logged is when something was last said of a subject, and what was left out since.
type logged struct {
	at   time.Time
	left int
}

// Allow is whether to say something of a subject now, and how often it was left out.
func (s *LogLimiter) Allow(subject string) (left int, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	t := s.about[subject]
	if t == nil {
		t = s.admit(subject, now)
	}
	if !t.at.IsZero() && now.Sub(t.at) < logPause {
		t.left++
		return 0, false
	}
	left = t.left
	t.at, t.left = now, 0
	return left, true
}

// admit makes room for a subject. mu is held.
func (s *LogLimiter) admit(subject string, now time.Time) *logged {
	if s.about == nil {
		s.about = make(map[string]*logged)
	}
	if len(s.about) >= maxLogSubjects {
		for other, t := range s.about {
			if now.Sub(t.at) >= logPause {
				delete(s.about, other)
			}
		}
	}
	if len(s.about) >= maxLogSubjects {
		subject = "" // one of many
	}
	if s.about[subject] == nil {
		s.about[subject] = new(logged)
	}
	return s.about[subject]
}
