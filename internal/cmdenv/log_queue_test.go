package cmdenv

import (
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type writerFunc func([]byte) error

func (f writerFunc) Write(b []byte) (int, error) { return len(b), f(b) }

// The reader stalls, resumes, dies, and is replaced.
func TestLogQueueWritesOrCountsEveryLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lineSize, excess = 1 << 20, 3
		const capacity = maxQueuedLogBytes / lineSize
		var got, want []byte // the first byte of each line
		var writeErr error
		resume := make(chan struct{})
		q := &LogQueue{w: writerFunc(func(line []byte) error {
			<-resume
			if writeErr == nil {
				got = append(got, line[0])
			}
			return writeErr
		})}
		line := make([]byte, lineSize) // a logger reuses its buffer too
		check := func(reader string, numLines int, wantDropped uint64, wantWait time.Duration) {
			t.Helper()
			start := time.Now()
			for range numLines {
				if n, err := q.Write(line); n != lineSize || err != nil {
					t.Errorf("%s reader: Write = %d, %v, want %d, nil", reader, n, err, lineSize)
				}
				line[0]++
			}
			q.flush()
			if wait := time.Since(start); wait != wantWait || q.Dropped() != wantDropped || !slices.Equal(got, want) {
				t.Errorf("%s reader: waited %s, dropped %d lines and wrote %v, want %s, %d and %v",
					reader, wait, q.Dropped(), got, wantWait, wantDropped, want)
			}
		}
		check("idle", 0, 0, 0)
		check("stalled", capacity+excess, excess, logFlushTimeout)

		time.AfterFunc(time.Second, func() { close(resume) })
		for i := range byte(capacity) {
			want = append(want, i)
		}
		check("resuming", 0, excess, time.Second)

		writeErr = io.ErrClosedPipe
		check("dead", 2, excess+2, 0)

		writeErr = nil
		want = append(want, line[0])
		check("new", 1, excess+2, 0)
	})
}

func TestLogQueueKeepsOrderOfEachWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const numWriters, numLines = 4, 1000
		var next [numWriters]int
		q := &LogQueue{w: writerFunc(func(line []byte) error {
			var writer, n int
			if _, err := fmt.Sscan(string(line), &writer, &n); err != nil || n != next[writer] {
				t.Errorf("got line %q, want number %d", line, next[writer])
			}
			next[writer] = n + 1
			return nil
		})}
		var wg sync.WaitGroup
		for writer := range numWriters {
			wg.Go(func() {
				for n := range numLines {
					fmt.Fprintln(q, writer, n)
				}
			})
		}
		wg.Wait()
		q.flush()
		if slices.Min(next[:]) != numLines {
			t.Errorf("lines by writer = %v, want %d each", next, numLines)
		}
	})
}
