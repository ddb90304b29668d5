package cluster

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A node with an outdated disk reconnects every second until an operator intervenes.
func TestRejectedPeersLoggedOncePerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		n := &Node{logger: slog.New(slog.NewTextHandler(&log, nil))}
		const minutes = 10
		for i := range minutes * 60 {
			for _, peer := range []string{"192.0.2.7", "192.0.2.8"} {
				n.logRejectedPeer("node connection refused", peer, "error", fmt.Sprintf("attempt %d", i))
			}
			time.Sleep(time.Second)
		}
		lines := strings.Split(strings.TrimSpace(log.String()), "\n")
		if len(lines) != 2*minutes {
			t.Fatalf("logged %d lines for two peers in %d minutes, want %d", len(lines), minutes, 2*minutes)
		}
		if strings.Contains(lines[0], "suppressed") || !strings.Contains(lines[2], "suppressed=59") || !strings.Contains(lines[2], "attempt 60") {
			t.Errorf("logged\n%s\n%s\nwant no suppressed count in the first line, and 59 with attempt 60 in the second", lines[0], lines[2])
		}
		if count := n.peerRejections.Load(); count != 2*minutes*60 {
			t.Errorf("peerRejections = %d, want %d", count, 2*minutes*60)
		}
	})
}

func TestLogLimiterBoundsSubjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l LogLimiter
		allowed := 0
		for i := range 10 * maxLogSubjects {
			if _, ok := l.Allow(fmt.Sprintf("192.0.2.%d", i)); ok {
				allowed++
			}
		}
		if allowed != maxLogSubjects+1 || len(l.subjects) != maxLogSubjects+1 {
			t.Errorf("allowed %d messages and tracked %d subjects, want %d each", allowed, len(l.subjects), maxLogSubjects+1)
		}
		time.Sleep(logRepeatInterval)
		if suppressed, ok := l.Allow("198.51.100.1"); !ok || suppressed != 0 || len(l.subjects) != 1 {
			t.Errorf("after a minute: allowed = %t, suppressed = %d, subjects = %d, want true, 0, 1", ok, suppressed, len(l.subjects))
		}
	})
}
