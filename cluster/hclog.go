package cluster

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"

	"github.com/hashicorp/go-hclog"
)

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
