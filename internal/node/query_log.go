package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"authd/cluster"
	"authd/keys"
	"authd/state"
	"authd/zone"
)

const (
	// queryLogFile is in the data directory. Queries stay out of the node's log, because that is the
	// archive of audit events, which anyone could then push out.
	queryLogFile     = "queries.log"
	queryLogInterval = time.Second
	minQueryLogSize  = 8 << 20 // half of it holds one interval's lines with the longest names
)

// A queryLog writes a DNS server's queries to two files in the data directory.
type queryLog struct {
	dir         string
	maxSize     int64 // of both files together, in bytes
	takeQueries func(visit func(zone.LoggedQuery)) (skipped uint64)
	node        interface {
		State() state.State
		DiskSpace() cluster.DiskSpace
	}
	format string       // as in the node's log
	logger *slog.Logger // the node's log
}

// startQueryLog logs the queries of dns. The returned function writes the last lines, but does not
// wait for a stalled disk.
func (p *process) startQueryLog(dns *zone.Server) (stop func()) {
	l := &queryLog{
		dir:         p.config.DataDir,
		maxSize:     int64(p.config.DNS.QueryLogSize),
		takeQueries: dns.TakeQueries,
		node:        p.node,
		format:      p.config.Log.Format,
		logger:      p.logger,
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		l.run(ctx)
	}()
	return func() {
		cancel()
		select {
		case <-done:
		case <-time.After(queryLogInterval):
		}
	}
}

// run writes the queries after each [queryLogInterval], and once more when ctx is canceled.
func (l *queryLog) run(ctx context.Context) {
	var lines bytes.Buffer
	encoder, _ := logConfig{Format: l.format}.newLogger(&lines) // already validated
	encoder.Info("started")
	var lastErr error
	for isLast := false; !isLast; {
		sleep(ctx, queryLogInterval)
		isLast = ctx.Err() != nil
		if lastErr == nil { // otherwise retry the same lines, while the server counts what it skips
			st := l.node.State()
			skipped := l.takeQueries(func(q zone.LoggedQuery) {
				_ = encoder.Handler().Handle(ctx, queryRecord(st, q)) // a buffer cannot fail
			})
			if skipped > 0 {
				encoder.Warn("skipped", "queries", skipped)
			}
		}
		if lines.Len() == 0 {
			continue
		}
		err := l.appendLines(lines.Bytes())
		if err == nil {
			lines.Reset()
		} else if lastErr == nil {
			l.logger.Warn("cannot write the query log; retrying", "error", err)
		}
		lastErr = err
	}
}

// queryRecord returns the query log's line for q. The queried name is often the target of a
// customer's CNAME, which does not show the customer's domain, so the line adds that domain. One
// selector holds different keys over time, so the line also has the fingerprint of the key in the
// answer.
func queryRecord(st state.State, q zone.LoggedQuery) slog.Record {
	r := slog.NewRecord(q.Time, slog.LevelInfo, "query", 0)
	r.AddAttrs(slog.String("client", q.Client.String()), slog.Bool("tcp", q.TCP),
		slog.String("name", q.Question.Name.Host()), slog.String("type", q.Question.Type.String()),
		slog.String("rcode", q.Rcode), slog.Int("answers", q.NumAnswers))
	switch key := (keys.Key{Payload: q.Text}); {
	case q.Truncated:
		r.AddAttrs(slog.Bool("truncated", true))
	case q.Text == keys.RevokedPayload(key.Algorithm()):
		r.AddAttrs(slog.String("key", "empty"))
	case strings.HasPrefix(q.Text, "v=DKIM1"):
		r.AddAttrs(slog.String("key", key.Fingerprint()))
	}
	if d, ok := st.DomainOfTarget(q.Question.Name); ok {
		r.AddAttrs(slog.String("domain", d.Name.Host()))
	}
	return r
}

// appendLines appends lines to the query log, either all of them or none. If the file would exceed
// half of l.maxSize, it is first renamed to end in ".1", which replaces the older file of that
// name. appendLines fails if the disk is low on space.
func (l *queryLog) appendLines(lines []byte) error {
	// Anyone can make the log grow, so it must stop well before the cluster would refuse writes.
	// minQueryLogSize covers these lines, and those since the disk was last measured.
	space := l.node.DiskSpace()
	if space.Reserve == 0 {
		return errors.New("the free disk space is unknown")
	}
	if need := 2*space.Reserve + minQueryLogSize; space.Free < need {
		return fmt.Errorf("%s has %d MiB free, and the query log waits for %d MiB: free up disk space",
			l.dir, space.Free>>20, need>>20)
	}
	dir, err := os.OpenRoot(l.dir) // the process may run as root, in another user's directory
	if err != nil {
		return err
	}
	defer dir.Close()
	var size int64
	if info, err := dir.Stat(queryLogFile); err == nil {
		size = info.Size()
	}
	if size+int64(len(lines)) > l.maxSize/2 {
		if err := dir.Rename(queryLogFile, queryLogFile+".1"); err != nil {
			return err
		}
		size = 0
	}
	f, err := dir.OpenFile(queryLogFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(lines); err != nil {
		err = errors.Join(err, f.Truncate(size))
	}
	return errors.Join(err, f.Close())
}
