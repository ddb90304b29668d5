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

// startInbox starts the SMTP server for DMARC reports, if it is configured. If it cannot listen, it
// retries in the background until ctx is done.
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

// reportSaver returns a function that saves a report to the directory reports.save, or nil if that
// is not set.
func (p *process) reportSaver() func(message []byte) error {
	if p.config.Reports.SaveDir == "" {
		return nil
	}
	store := &reportStore{dir: p.config.Reports.SaveDir}
	return func(message []byte) error { return store.save(message, p.node.DiskSpace().Reserve) }
}

// Limits on saved reports. Anyone on the Internet can send a report, and the consumer may never
// remove it.
const (
	maxSavedReportBytes = 1 << 30     // total size of the directory
	minReportCharge     = 4 << 10     // minimum bytes counted per file, to limit their number
	recountInterval     = time.Minute // between scans of a full directory
)

// A reportStore is a directory of saved reports, which another program consumes and removes.
type reportStore struct {
	dir string

	mu        sync.Mutex // guards the fields below
	remaining int64      // bytes that may be saved before the next recount
	countedAt time.Time
}

// save writes message to its own file, whose name ends in .eml once it is complete. It fails if the
// disk has less than reserve bytes free.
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
	if err := os.Chmod(name, 0o640); err != nil {
		// The service's umask is stricter than this mode.
		return err
	}
	return os.Rename(name, name+".eml")
}

// recount recomputes s.remaining from the files in the directory.
func (s *reportStore) recount() error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	s.remaining = maxSavedReportBytes
	s.countedAt = time.Now()
	for _, file := range files {
		if info, err := file.Info(); err == nil {
			// An error means that the consumer has just removed the file.
			s.remaining -= max(info.Size(), minReportCharge)
		}
	}
	return nil
}
