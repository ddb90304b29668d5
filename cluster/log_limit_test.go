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

// An old disk asks every second for as long as nobody looks.
func TestRefusedPeersAreToldOnceAMinuteEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		n := &Node{logger: slog.New(slog.NewTextHandler(&log, nil))}
		const minutes = 10
		for i := range minutes * 60 {
			for _, peer := range []string{"192.0.2.7", "192.0.2.8"} {
				n.refused("node connection refused", peer, "error", fmt.Sprintf("attempt %d", i))
			}
			time.Sleep(time.Second)
		}
		lines := strings.Split(strings.TrimSpace(log.String()), "\n")
		if len(lines) != 2*minutes {
			t.Fatalf("%d lines in %d minutes of two peers", len(lines), minutes)
		}
		if strings.Contains(lines[0], "unsaid") || !strings.Contains(lines[2], "unsaid=59") || !strings.Contains(lines[2], "attempt 60") {
			t.Errorf("told as\n%s\n%s", lines[0], lines[2])
		}
		if count := n.refusals.Load(); count != 2*minutes*60 {
			t.Errorf("%d counted", count)
		}
	})
}

func TestSubjectsOfTheLogAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s LogLimiter
		said := 0
		for i := range 10 * maxLogSubjects {
			if _, ok := s.Allow(fmt.Sprintf("192.0.2.%d", i)); ok {
				said++
			}
		}
		if said != maxLogSubjects+1 || len(s.about) != maxLogSubjects+1 {
			t.Errorf("%d said, %d remembered", said, len(s.about))
		}
		time.Sleep(logPause)
		if left, ok := s.Allow("198.51.100.1"); !ok || left != 0 || len(s.about) != 1 {
			t.Errorf("a minute later: %t, %d left out, %d remembered", ok, left, len(s.about))
		}
	})
}
