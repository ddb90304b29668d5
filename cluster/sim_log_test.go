package cluster

import (
	"io"
	"slices"
	"strings"
	"sync"
	"time"
)

// A simLog keeps the most recent log lines of all nodes, and counts the lines that contain one of
// countedLogMessages.
type simLog struct {
	mu              sync.Mutex
	lines           []string
	countsByMessage map[string]int
}

// countedLogMessages are the log messages that appear in a simulation's statistics.
var countedLogMessages = []string{"this node is now the leader",
	"state replaced by a snapshot", "certificate renewed", "node admitted"}

func (l *simLog) writerFor(id string) io.Writer { return prefixWriter{l, id} }

type prefixWriter struct {
	log *simLog
	id  string
}

func (w prefixWriter) Write(b []byte) (int, error) {
	return w.log.Write([]byte(w.id + ": " + string(b)))
}

func (l *simLog) Write(b []byte) (int, error) {
	const maxLines = 600
	line := strings.TrimSpace(string(b))
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.countsByMessage == nil {
		l.countsByMessage = make(map[string]int)
	}
	for _, msg := range countedLogMessages {
		if strings.Contains(line, msg) {
			l.countsByMessage[msg]++
		}
	}
	l.lines = append(l.lines, line)
	l.lines = l.lines[max(0, len(l.lines)-maxLines):]
	return len(b), nil
}

func (l *simLog) countOf(msg string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.countsByMessage[msg]
}

func (l *simLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}

// linesSince returns the lines that were logged at or after start.
func (l *simLog) linesSince(start time.Time) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.lines, func(line string) bool {
		_, rest, _ := strings.Cut(line, "time=")
		stamp, _, _ := strings.Cut(rest, " ")
		loggedAt, err := time.Parse(time.RFC3339, stamp)
		return err == nil && !loggedAt.Before(start.Truncate(time.Millisecond))
	})
	return strings.Join(l.lines[max(0, i):], "\n")
}
