package cluster

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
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
		if strings.Contains(lines[0], "suppressed") || !strings.Contains(lines[2], "suppressed=59") ||
			!strings.Contains(lines[2], "attempt 60") {
			t.Errorf("logged\n%s\n%s\nwant no suppressed count in the first line, and 59 with attempt 60 in the second",
				lines[0], lines[2])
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
			t.Errorf("allowed %d messages and tracked %d subjects, want %d each",
				allowed, len(l.subjects), maxLogSubjects+1)
		}
		time.Sleep(logRepeatInterval)
		if suppressed, ok := l.Allow("198.51.100.1"); !ok || suppressed != 0 || len(l.subjects) != 1 {
			t.Errorf("after a minute: allowed = %t, suppressed = %d, subjects = %d, want true, 0, 1",
				ok, suppressed, len(l.subjects))
		}
	})
}

// A uniqueLogKeysHandler fails the test if a log record repeats a key. A JSON parser might use the
// first value, use the last, or reject the line (RFC 8259, section 4).
type uniqueLogKeysHandler struct {
	slog.Handler
	t    testing.TB
	keys []string // added by WithAttrs
}

func (h uniqueLogKeysHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	keys := slices.Clone(h.keys)
	for _, a := range attrs {
		keys = append(keys, a.Key)
	}
	return uniqueLogKeysHandler{h.Handler.WithAttrs(attrs), h.t, keys}
}

func (h uniqueLogKeysHandler) Handle(ctx context.Context, r slog.Record) error {
	keys := append([]string{slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey}, h.keys...)
	r.Attrs(func(a slog.Attr) bool {
		if slices.Contains(keys, a.Key) {
			h.t.Errorf("the log line %q has the key %q twice", r.Message, a.Key)
		}
		keys = append(keys, a.Key)
		return true
	})
	return h.Handler.Handle(ctx, r)
}

// Raft logs the keys "node" and "time", which every log line of a node already has.
func TestRaftLoggerRepeatsNoAttributeKeys(t *testing.T) {
	var out bytes.Buffer
	l := newRaftLogger(slog.New(uniqueLogKeysHandler{slog.NewJSONHandler(&out, nil), t, nil}).With("node", "node-1"))
	l.Warn("entering candidate state", "node", "Node at 192.0.2.11:7301 [Candidate]", "time", 3, "term", 7)
	line := out.String()
	if strings.Count(line, `"node":"node-1"`) != 1 || !strings.Contains(line, `"raft":{"node":"Node at`) {
		t.Errorf("log line = %s, want one top-level node key and Raft's attributes in a group", line)
	}
	out.Reset()
	l.Warn("initial configuration", "servers", hclog.Fmt("%+v", []int{1, 2}))
	if line := out.String(); !strings.Contains(line, `"servers":"[1 2]"`) {
		t.Errorf("log line = %s, want servers formatted as [1 2]", line)
	}
}
