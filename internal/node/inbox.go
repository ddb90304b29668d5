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
func (p *process) startInbox(ctx context.Context, handler *apiserver.Handler) {
	if len(p.config.Reports.Listen) == 0 {
		return
	}
	err := p.openInbox(handler)
	p.reportProblem("reports", err)
	if err == nil {
		return
	}
	p.tasks.Go(func() {
		for err != nil {
			select {
			case <-time.After(listenRetryInterval):
			case <-ctx.Done():
				return
			}
			err = p.openInbox(handler)
		}
		p.problems.set("reports", nil)
	})
}

func (p *process) openInbox(handler *apiserver.Handler) (err error) {
	p.inbox, err = inbox.Listen(inbox.Config{
		Listen: p.config.Reports.Listen.addrPorts(), Certificate: p.identity.Certificate,
		Host: func() string {
			if name := p.node.State().Settings().DMARCReportHost; name != "" {
				return name.Host()
			}
			return ""
		},
		HandleMessage: handler.Reports().ReceiveMail,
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
func (p *process) reportSaver() func(message []byte) error {
	if p.config.Reports.SaveDir == "" {
		return nil
	}
	store := &reportStore{dir: p.config.Reports.SaveDir}
	return func(message []byte) error { return store.save(message, p.node.DiskSpace().Reserve) }
}

// Bounds of all saved reports. Strangers write them, and nobody may take them away again.
const (
	maxSavedReportBytes = 1 << 30     // bytes
	minReportCharge     = 4 << 10     // bytes that each counts as at least, so that there are not too many files
	recountInterval     = time.Minute // when somebody may have made room
)

// savedReports is a directory with reports, from which another program takes them away.
type reportStore struct {
	dir string

	mu        sync.Mutex // guards what follows
	remaining int64      // bytes that may be saved before the files are counted again
	countedAt time.Time
}

// save writes a message into a file of its own, whose name ends with .eml once the file is whole. It leaves reserve bytes of the disk.
func (s *reportStore) save(message []byte, reserve uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := int64(max(len(message), minReportCharge))
	if err := os.MkdirAll(s.dir, 0o750); err != nil {
		return err
	}
	if s.remaining < size && time.Since(s.countedAt) >= recountInterval {
		if err := s.recount(); err != nil {
			return err
		}
	}
	if s.remaining < size {
		return fmt.Errorf("%s has %d MiB of reports, which is its limit: remove those that you have read", s.dir, maxSavedReportBytes>>20)
	}
	free, err := freeDiskSpace(s.dir)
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
	s.remaining -= size
	if err := os.Chmod(name, 0o640); err != nil { // the service's umask is stricter
		return err
	}
	return os.Rename(name, name+".eml")
}

// count sees how much there is.
func (s *reportStore) recount() error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	s.remaining, s.countedAt = maxSavedReportBytes, time.Now()
	for _, file := range files {
		if info, err := file.Info(); err == nil { // otherwise somebody has just taken it away
			s.remaining -= max(info.Size(), minReportCharge)
		}
	}
	return nil
}
