package node

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"authd/internal/apiserver"
	"authd/internal/dmarc/inbox"
)

// startInbox takes DMARC reports by mail, where the configuration says so. If it cannot listen, it tries again until ctx is done.
func (s *process) startInbox(ctx context.Context, to *apiserver.Handler) {
	if len(s.config.Reports.Listen) == 0 {
		return
	}
	err := s.openInbox(to)
	s.shortfall("reports", err)
	if err == nil {
		return
	}
	s.tasks.Go(func() {
		for err != nil {
			select {
			case <-time.After(missingPoll):
			case <-ctx.Done():
				return
			}
			err = s.openInbox(to)
		}
		s.shortfalls.note("reports", nil)
	})
}

func (s *process) openInbox(to *apiserver.Handler) (err error) {
	s.inbox, err = inbox.Listen(inbox.Config{
		Listen: s.config.Reports.Listen.ports(), Certificate: s.identity.Certificate,
		Host: func() string {
			if name := s.node.State().Settings().DMARCReportHost; name != "" {
				return name.Host()
			}
			return ""
		},
		HandleMessage: to.Reports().ReceiveMail,
	})
	if errors.Is(err, syscall.EADDRINUSE) {
		err = fmt.Errorf("%w: does a mail server run on this machine? Then have it hand the reports over: docs/reports.md", err)
	}
	if err != nil {
		return fmt.Errorf("this node takes no reports by mail: %w", err)
	}
	return nil
}

// reportSaver saves reports where the configuration says so; nil: nowhere.
func (s *process) reportSaver() func(message []byte) error {
	if s.config.Reports.SaveDir == "" {
		return nil
	}
	to := &savedReports{dir: s.config.Reports.SaveDir}
	return func(message []byte) error { return to.save(message, s.node.DiskSpace().Reserve) }
}

// Bounds of all saved reports. Strangers write them, and nobody may take them away again.
const (
	maxSaved     = 1 << 30     // bytes
	leastSaved   = 4 << 10     // bytes that each counts as at least, so that there are not too many files
	recountAfter = time.Minute // when somebody may have made room
)

// savedReports is a directory with reports, from which another program takes them away.
type savedReports struct {
	dir string

	mu      sync.Mutex // guards what follows
	left    int64      // bytes that may be saved before the files are counted again
	counted time.Time
}

// save writes a message into a file of its own, whose name ends with .eml once the file is whole. It leaves reserve bytes of the disk.
func (s *savedReports) save(message []byte, reserve uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := int64(max(len(message), leastSaved))
	if err := os.MkdirAll(s.dir, 0o750); err != nil {
		return err
	}
	if s.left < size && time.Since(s.counted) >= recountAfter {
		if err := s.count(); err != nil {
			return err
		}
	}
	if s.left < size {
		return fmt.Errorf("%s has %d MiB of reports, which is its limit: remove those that you have read", s.dir, maxSaved>>20)
	}
	free, err := freeRoom(s.dir)
	if err != nil {
		return err
	}
	if free < reserve {
		return fmt.Errorf("the disk of %s has %d MiB free, and %d are kept in reserve: free space there", s.dir, free>>20, reserve>>20)
	}
	name := filepath.Join(s.dir, fmt.Sprintf("%x", sha256.Sum256(message)))
	if err := os.WriteFile(name, message, 0o640); err != nil {
		return err
	}
	s.left -= size
	if err := os.Chmod(name, 0o640); err != nil { // the service's umask is stricter
		return err
	}
	return os.Rename(name, name+".eml")
}

// count sees how much there is.
func (s *savedReports) count() error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	s.left, s.counted = maxSaved, time.Now()
	for _, file := range files {
		if info, err := file.Info(); err == nil { // otherwise somebody has just taken it away
			s.left -= max(info.Size(), leastSaved)
		}
	}
	return nil
}
