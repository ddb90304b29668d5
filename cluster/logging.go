package cluster

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// logRepeatInterval is the shortest interval between two messages about one subject.
	logRepeatInterval = time.Minute
	// maxLogSubjects limits the subjects that are tracked separately. Any others share one limit.
	maxLogSubjects = 256
)

// LogAlways is like [slog.Logger.Info], but no log level hides the line. It is for the lines that
// operators archive: who changed what, and who received a private key.
func LogAlways(logger *slog.Logger, msg string, args ...any) {
	r := slog.NewRecord(time.Now(), slog.LevelInfo, msg, 0)
	r.Add(args...)
	// Call the handler directly, because only a Logger filters by level. Ignore a failed write, as a
	// Logger does.
	_ = logger.Handler().Handle(context.Background(), r)
}

// A LogLimiter limits repeated log messages to one per subject and minute. A rejected peer, for
// example, retries every second until an operator intervenes. The zero value is ready to use, and a
// LogLimiter is safe for concurrent use.
type LogLimiter struct {
	mu       sync.Mutex // guards subjects
	subjects map[string]*logSubject
}

// A logSubject records when a subject was last logged, and how many messages were suppressed since.
type logSubject struct {
	lastLoggedAt  time.Time
	numSuppressed int
}

// Allow reports whether a message about subject may be logged now. If so, it also returns the
// number of messages that were suppressed since the last one.
func (l *LogLimiter) Allow(subject string) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	entry := l.subjects[subject]
	if entry == nil {
		entry = l.addSubject(subject, now)
	}
	if !entry.lastLoggedAt.IsZero() && now.Sub(entry.lastLoggedAt) < logRepeatInterval {
		entry.numSuppressed++
		return 0, false
	}
	suppressed = entry.numSuppressed
	entry.lastLoggedAt, entry.numSuppressed = now, 0
	return suppressed, true
}

// addSubject returns the entry for a new subject, evicting expired entries if the table is full.
// The caller must hold l.mu.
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
		subject = "" // the shared overflow entry
	}
	if l.subjects[subject] == nil {
		l.subjects[subject] = new(logSubject)
	}
	return l.subjects[subject]
}

// newRaftLogger returns a logger that forwards the messages of hashicorp/raft to logger, one level
// lower. This package itself logs the events that an operator needs to know about.
func newRaftLogger(logger *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(raftLogSink{logger})
	return l
}

type raftLogSink struct{ logger *slog.Logger }

// Accept implements hclog.SinkAdapter.
func (s raftLogSink) Accept(name string, level hclog.Level, msg string, args ...any) {
	slogLevel := slog.LevelDebug
	if level >= hclog.Error {
		slogLevel = slog.LevelWarn
	} else if level >= hclog.Warn {
		slogLevel = slog.LevelInfo
	}
	args = slices.Clone(args)
	for i, arg := range args {
		if f, ok := arg.(hclog.Format); ok {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	// Group the attributes, because Raft also uses the keys "node" and "time", and a log line must
	// not repeat a key.
	s.logger.Log(context.Background(), slogLevel, name+": "+msg, slog.Group(name, args...))
}

// runEventLogger copies new audit events to this node's log until the node closes. The state
// retains only the latest events, so the log is their archive. It runs beside the FSM, so that
// formatting them delays no write.
func (n *Node) runEventLogger() {
	for {
		changed := n.StateChanged()
		n.logNewEvents()
		select {
		case <-changed:
		case <-n.ctx.Done():
			return
		}
	}
}

// logNewEvents writes to the node's log the audit events that the state has gained since the last
// call. The first call starts after the events that were read from disk. So if the process crashes
// between applying an event and logging it, the line appears only in the other nodes' logs.
func (n *Node) logNewEvents() {
	events := n.State().AuditLog()
	for e := range events.EventsAfter(n.lastLoggedSeq) {
		LogAlways(n.logger, "audit", "seq", e.Seq, "at", e.Time, "type", e.Type, "domain", e.Domain,
			"domain_id", e.DomainID, "tenant", e.Tenant, "actor", e.Actor, "from", e.ClientAddress,
			"reason", e.Reason, "hash", e.Hash, "data", e.Data)
	}
	n.lastLoggedSeq, _ = events.Head()
}
