package cluster

import (
	"sync"
	"time"
)

const (
	// logPause is between two lines of the log about one subject.
	logRepeatInterval = time.Minute
	// maxLogSubjects bounds the subjects that are told apart; the rest count as one.
	maxLogSubjects = 256
)

// LogLimit keeps the log from filling with one thing: a peer that is turned away comes
// again every second, for as long as nobody looks. Its zero value is ready, and it is safe
// for concurrent use.
type LogLimiter struct {
	mu       sync.Mutex // guards about
	subjects map[string]*logSubject
}

// logged is when something was last said of a subject, and what was left out since.
type logSubject struct {
	lastLoggedAt time.Time
	suppressed   int
}

// Allow is whether to say something of a subject now, and how often it was left out.
func (l *LogLimiter) Allow(subject string) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	entry := l.subjects[subject]
	if entry == nil {
		entry = l.addSubject(subject, now)
	}
	if !entry.lastLoggedAt.IsZero() && now.Sub(entry.lastLoggedAt) < logRepeatInterval {
		entry.suppressed++
		return 0, false
	}
	suppressed = entry.suppressed
	entry.lastLoggedAt, entry.suppressed = now, 0
	return suppressed, true
}

// admit makes room for a subject. mu is held.
func (l *LogLimiter) addSubject(subject string, now time.Time) *logSubject {
	if l.subjects == nil {
		l.subjects = make(map[string]*logSubject)
	}
	if len(l.subjects) >= maxLogSubjects {
		for other, entry := range l.subjects {
			if now.Sub(entry.lastLoggedAt) >= logRepeatInterval {
				delete(l.subjects, other)
			}
		}
	}
	if len(l.subjects) >= maxLogSubjects {
		subject = "" // one of many
	}
	if l.subjects[subject] == nil {
		l.subjects[subject] = new(logSubject)
	}
	return l.subjects[subject]
}
