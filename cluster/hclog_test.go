package cluster

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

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
	if line := out.String(); strings.Count(line, `"node":"node-1"`) != 1 || !strings.Contains(line, `"raft":{"node":"Node at`) {
		t.Errorf("log line = %s, want one top-level node key and Raft's attributes in a group", line)
	}
	out.Reset()
	l.Warn("initial configuration", "servers", hclog.Fmt("%+v", []int{1, 2}))
	if line := out.String(); !strings.Contains(line, `"servers":"[1 2]"`) {
		t.Errorf("log line = %s, want servers formatted as [1 2]", line)
	}
}
