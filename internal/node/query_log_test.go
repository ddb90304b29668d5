package node

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A queryLogDisk is a node whose disk holds only the query log.
type queryLogDisk struct {
	dir  string
	size func() uint64
}

const queryLogTestReserve = 1 << 20

func (d queryLogDisk) State() state.State { return state.Empty() }

func (d queryLogDisk) DiskSpace() cluster.DiskSpace {
	return cluster.DiskSpace{Free: d.size() - uint64(len(d.readLog())), Reserve: queryLogTestReserve}
}

func (d queryLogDisk) readLog() []byte {
	older, _ := os.ReadFile(filepath.Join(d.dir, queryLogFile+".1")) // neither file exists at first
	newer, _ := os.ReadFile(filepath.Join(d.dir, queryLogFile))
	return append(older, newer...)
}

// floodQueryLog runs a log for numIntervals, each with perInterval queries for a long, hostile name.
// It returns the node's own log.
func floodQueryLog(t *testing.T, d queryLogDisk, maxSize int64, numIntervals, perInterval int) string {
	name, err := dnsdata.ParseName(`x\"\032key=forged\010\027.` + strings.Repeat(strings.Repeat(`\255`, 60)+".", 3))
	if err != nil {
		t.Fatal(err)
	}
	var nodeLog bytes.Buffer
	l := &queryLog{dir: d.dir, maxSize: maxSize, node: d, logger: slog.New(slog.NewTextHandler(&nodeLog, nil))}
	lastTaken := time.Now()
	l.takeQueries = func(visit func(zone.LoggedQuery)) uint64 {
		arrived := int(time.Since(lastTaken)/queryLogInterval) * perInterval
		lastTaken = time.Now()
		kept := min(arrived, perInterval)
		for range kept {
			visit(zone.LoggedQuery{Time: lastTaken, Question: zone.Question{Name: name}})
		}
		return uint64(arrived - kept)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(numIntervals)*queryLogInterval)
	defer cancel()
	l.run(ctx)
	return nodeLog.String()
}

func TestQueryLogSurvivesHostileFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxSize = 100_000
		d := queryLogDisk{t.TempDir(), func() uint64 { return 1 << 30 }}
		floodQueryLog(t, d, maxSize, 50, 10)
		text := d.readLog()
		if len(text) < maxSize/2 || len(text) > maxSize {
			t.Errorf("the log has %d bytes, want %d to %d", len(text), maxSize/2, maxSize)
		}
		valid := regexp.MustCompile(`^time=\S+ level=INFO msg=query .* name=[!-~]+ type=.* answers=0\n$`)
		for line := range bytes.Lines(text) {
			if !valid.Match(line) {
				t.Fatalf("line = %q, want it to match %s", line, valid)
			}
		}
	})
}

func TestQueryLogLeavesDiskReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 11 << 20
		d := queryLogDisk{t.TempDir(), func() uint64 { return size }}
		nodeLog := floodQueryLog(t, d, 1<<30, 20, 1000)
		if used := len(d.readLog()); used == 0 || size-used < 2*queryLogTestReserve {
			t.Errorf("the log uses %d of %d bytes, want it to leave %d", used, size, 2*queryLogTestReserve)
		}
		if strings.Count(nodeLog, "free up disk space") != 1 {
			t.Errorf("the node logged:\n%swant one warning about disk space", nodeLog)
		}
	})
}

func TestQueryLogAdmitsGapAfterFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		d := queryLogDisk{t.TempDir(), func() uint64 {
			if time.Since(start) < 10*queryLogInterval {
				return queryLogTestReserve
			}
			return 1 << 30
		}}
		floodQueryLog(t, d, 1<<30, 20, 3)
		text := string(d.readLog())
		gap := regexp.MustCompile(`msg=skipped queries=(\d+)`).FindStringSubmatch(text)
		if want := strconv.Itoa(20*3 - strings.Count(text, "msg=query")); gap == nil || gap[1] != want {
			t.Errorf("the log says %q, want %s skipped queries", gap, want)
		}
	})
}
