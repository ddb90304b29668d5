package keystore

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/internal/agent/agenttest"
	"authd/internal/atomicfile"
	"authd/internal/testenv"
)

// A damage is something that another program or the disk does to the file at path.
type damage struct {
	name  string
	apply func(path string, random *rand.Rand) error
}

// listDamages returns the damages that can happen while the agent runs.
func listDamages() []damage {
	pageSize := os.Getpagesize()
	overwrite := func(path string, page int, content []byte) error {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.WriteAt(content, int64(page*pageSize))
		return err
	}
	return []damage{
		{"emptied", func(path string, _ *rand.Rand) error { return os.Truncate(path, 0) }},
		{"truncated", func(path string, r *rand.Rand) error { return os.Truncate(path, int64(r.IntN(6*pageSize))) }},
		{"both headers erased", func(path string, _ *rand.Rand) error { return overwrite(path, 0, make([]byte, 2*pageSize)) }},
		{"first header erased", func(path string, _ *rand.Rand) error { return overwrite(path, 0, make([]byte, pageSize)) }},
		{"second header erased", func(path string, _ *rand.Rand) error { return overwrite(path, 1, make([]byte, pageSize)) }},
		{"pages overwritten", func(path string, r *rand.Rand) error {
			return overwrite(path, 2+r.IntN(4), bytes.Repeat([]byte{byte(r.Uint32())}, (1+r.IntN(40))*pageSize))
		}},
		{"deleted", func(path string, _ *rand.Rand) error { return os.Remove(path) }},
		{"deleted with its directory", func(path string, _ *rand.Rand) error { return os.RemoveAll(filepath.Dir(path)) }},
		{"replaced", func(path string, _ *rand.Rand) error { return atomicfile.WriteBytes(path, []byte("other")) }},
	}
}

// inflict applies d to the current file in dir.
func (d damage) inflict(t *testing.T, dir string, random *rand.Rand) {
	t.Helper()
	path := filepath.Join(dir, currentFile)
	if err := d.apply(path, random); err != nil {
		t.Fatal(err)
	}
	// The damage follows the agent's last write so closely that the kernel may give both the same time.
	if err := os.Chtimes(path, time.Time{}, time.Unix(random.Int64N(1e9), 0)); err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
}

// A faultyDisk refuses to open files. Permissions would not stop a test that runs as root.
type faultyDisk struct{ readErr, writeErr error }

func (d *faultyDisk) openFile(path string, flag int, perm os.FileMode) (*os.File, error) {
	err := d.readErr
	if flag&os.O_RDWR != 0 {
		err = d.writeErr
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.OpenFile(path, flag, perm)
}

// refuseWrites makes the writes to the open file of g fail.
func refuseWrites(t *testing.T, g *generation) {
	t.Helper()
	readOnly, err := os.Open(g.file.os.Name())
	if err != nil {
		t.Fatal(err)
	}
	defer readOnly.Close()
	fd := int(g.file.os.Fd())
	// The agent could not release the lock through the new descriptor.
	if err := errors.Join(unix.Flock(fd, unix.LOCK_UN), unix.Dup2(int(readOnly.Fd()), fd)); err != nil {
		t.Fatal(err)
	}
}

// Mail flows while the damage happens, so some transactions have begun, and others wait for bbolt's locks.
func TestDamageWhileAgentRunsStopsNoMail(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Get(t, 1), 2))
	for _, d := range listDamages() {
		t.Run(d.name, func(t *testing.T) {
			opts, items := onDisk(t), listItems(16, "new")
			s := newTestAgent(t, agenttest.NewCluster(), opts)
			s.apply(t, agenttest.FeedPage("", 1, listItems(len(items), "old")...))
			s.apply(t, agenttest.FeedPage("1", 2, items...))
			for _, item := range items {
				s.cluster.SetKey(item.From, "new")
			}
			var wg sync.WaitGroup
			for _, item := range items {
				wg.Go(func() {
					for range 20 {
						set, _, err := s.store.Get(t.Context(), Query{FromDomain: item.From})
						if err != nil || set.Doc.Selector != "new" {
							t.Errorf("Get(%s) = %v, or a replaced key; want the new key", item.From, err)
						}
					}
				})
			}
			d.inflict(t, opts.Dir, random)
			wg.Wait()
			s.activeSelector(t, items[0].From)

			s.catchUp(t, items)
			s.store.Close()
			s = newTestAgent(t, agenttest.NewUnreachableCluster(), opts)
			if got := s.countStored(items, "new"); got != len(items) {
				t.Errorf("after a restart without a node, the agent has %d current keys, want %d", got, len(items))
			}
		})
	}
}

func TestDeletedFileIsWrittenAgainWithoutNode(t *testing.T) {
	opts, items := onDisk(t), listItems(3, "one")
	s := newTestAgent(t, agenttest.NewCluster(), opts)
	s.catchUp(t, items)
	if err := os.RemoveAll(opts.Dir); err != nil {
		t.Fatal(err)
	}
	if err := s.store.readPage(t.Context(), 0); err == nil {
		t.Fatal("readPage() without a node = nil, want an error")
	}
	s.apply(t, agenttest.FeedPage("2", 3, agenttest.FeedItem(items[0].From, "two")))
	s.store.Close()
	s = newTestAgent(t, agenttest.NewUnreachableCluster(), opts)
	if one, two := s.countStored(items, "one"), s.countStored(items, "two"); one != 2 || two != 1 {
		t.Errorf("after a restart, the agent has %d unchanged and %d changed keys, want 2 and 1", one, two)
	}
}

func TestPanicReleasesCallersAndLogsStack(t *testing.T) {
	var log bytes.Buffer
	s := newTestAgent(t, agenttest.NewCluster(), Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	g := s.store.replica.current()
	hasBegun, result := make(chan struct{}), make(chan error)
	go func() {
		result <- g.update(func(*replicaTx) error {
			close(hasBegun)
			<-t.Context().Done() // like a wait for a lock that is never released
			return t.Context().Err()
		})
	}()
	<-hasBegun
	_, _ = g.transact(false, func(*replicaTx) (int, error) { panic("a bug") })
	if err := <-result; err == nil {
		t.Error("update() during a panic = nil, want an error")
	}
	_, _ = g.transact(false, func(*replicaTx) (int, error) {
		t.Error("a transaction has begun after the panic")
		return 0, nil
	})
	if got := log.String(); !strings.Contains(got, "panic: a bug") || !strings.Contains(got, t.Name()) || strings.Contains(got, "damaged") {
		t.Errorf("log = %s, want the panic with its stack, and no claim of damage", got)
	}
}

func TestSystemErrorIsNotDamage(t *testing.T) {
	for name, tt := range map[string]struct {
		disk       faultyDisk
		breakKey   func(path string) error
		isReadable bool
		wantCause  string
	}{
		"read-only disk":       {faultyDisk{nil, syscall.EROFS}, nil, true, "read-only file system"},
		"root's readable file": {faultyDisk{nil, syscall.EACCES}, nil, true, "permission denied"},
		"root's private file":  {faultyDisk{syscall.EACCES, syscall.EACCES}, nil, false, "keys.sealed: permission denied"},
		"too many files":       {faultyDisk{syscall.EMFILE, syscall.EMFILE}, nil, false, "too many open files"},
		"unreadable key":       {faultyDisk{}, func(path string) error { return os.Mkdir(path, 0o700) }, false, "cache_key_file"},
		"damaged key":          {faultyDisk{}, func(path string) error { return os.WriteFile(path, nil, 0o600) }, false, "broken must have 64"},
	} {
		t.Run(name, func(t *testing.T) {
			opts, items := onDisk(t), listItems(3, "old")
			s := newTestAgent(t, agenttest.NewCluster(), opts)
			s.catchUp(t, items)
			s.store.Close()

			var log bytes.Buffer
			faulty := opts
			faulty.openFile, faulty.Logger = tt.disk.openFile, slog.New(slog.NewTextHandler(&log, nil))
			if tt.breakKey != nil {
				faulty.KeyFile += ".broken"
				if err := tt.breakKey(faulty.KeyFile); err != nil {
					t.Fatal(err)
				}
			}
			s = newTestAgent(t, agenttest.NewUnreachableCluster(), faulty)
			if tt.isReadable && s.activeSelector(t, items[0].From) != "old" {
				t.Error("without a node, the agent does not serve the stored key")
			}
			if tt.disk.writeErr == syscall.EMFILE {
				tt.disk = faultyDisk{} // the error has passed, but the file is as intact as before
			} else {
				s.clock.Advance(2 * diskRetryDelay)
			}
			s.catchUp(t, listItems(3, "new"))
			if got := s.activeSelector(t, items[0].From); got != "new" {
				t.Errorf("selector after a node has answered = %q, want new", got)
			}
			cause := fmt.Sprint(s.store.DiskError())
			if !strings.Contains(cause, tt.wantCause) || !strings.Contains(log.String(), tt.wantCause) {
				t.Errorf("DiskError() = %s, and the log is %s; want %q in both", cause, &log, tt.wantCause)
			}
			s.store.Close()

			s = newTestAgent(t, agenttest.NewUnreachableCluster(), opts)
			if got := s.countStored(items, "old"); got != len(items) {
				t.Errorf("after the repair, the file has %d keys, want %d", got, len(items))
			}
		})
	}
}

func TestAgentReturnsToRepairedDisk(t *testing.T) {
	disk, opts, items := &faultyDisk{writeErr: syscall.EROFS}, onDisk(t), listItems(3, "one")
	opts.openFile = disk.openFile
	s := newTestAgent(t, agenttest.NewCluster(), opts)
	s.catchUp(t, items)
	disk.writeErr = nil
	s.clock.Advance(diskRetryDelay)
	s.catchUp(t, items)
	if err := s.store.DiskError(); err != nil {
		t.Errorf("DiskError() after the repair = %v, want nil", err)
	}
	s.store.Close()
	if got := newTestAgent(t, agenttest.NewUnreachableCluster(), opts).countStored(items, "one"); got != len(items) {
		t.Errorf("after a restart, the agent has %d keys, want %d", got, len(items))
	}
}
