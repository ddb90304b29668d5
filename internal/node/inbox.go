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

	"golang.org/x/sys/unix"

	"authd/internal/apiserver"
	"authd/internal/atomicfile"
	"authd/internal/mail/dmarc/inbox"
)

// startDMARCInbox starts the SMTP server for DMARC reports, if it is configured. If it cannot
// listen, it retries in the background until ctx is done.
func (p *process) startDMARCInbox(ctx context.Context, handler *apiserver.Handler) {
	if len(p.config.DMARCReports.Listen) == 0 {
		return
	}
	p.applyOrRetry(ctx, "reports", func() error { return p.openDMARCInbox(handler) })
}

func (p *process) openDMARCInbox(handler *apiserver.Handler) (err error) {
	p.dmarcInbox, err = inbox.Listen(inbox.Config{
		Listen:        p.config.DMARCReports.Listen.addrPorts(),
		Certificate:   p.node.Certificates.Current,
		Host:          func() string { return p.node.State().Settings().DMARCReportHost.Host() },
		HandleMessage: handler.DMARCReports().ReceiveMail,
	})
	if errors.Is(err, syscall.EADDRINUSE) {
		err = fmt.Errorf("%w: if a mail server runs on this machine, "+
			"configure it to forward the reports (see docs/how-to/operations.md)", err)
	}
	if err != nil {
		return fmt.Errorf("this node cannot receive DMARC reports by mail: %w", err)
	}
	return nil
}

// dmarcReportSaver returns a function that saves a report to dmarc_reports.save_dir, or nil if
// that is not set.
func (p *process) dmarcReportSaver() func(message []byte) error {
	if p.config.DMARCReports.SaveDir == "" {
		return nil
	}
	store := &dmarcReportStore{dir: p.config.DMARCReports.SaveDir}
	return func(message []byte) error { return store.save(message, p.node.DiskSpace().Reserve) }
}

// Limits on saved reports. Anyone on the Internet can send a report, and the consumer may never
// remove it.
const (
	maxDMARCReportDirBytes   = 1 << 30     // total size of the directory
	minBytesCountedPerReport = 4 << 10     // minimum bytes counted per file, to limit their number
	reportDirRescanInterval  = time.Minute // between scans of a full directory
)

// A dmarcReportStore is a directory of saved reports, which another program consumes and removes.
type dmarcReportStore struct {
	dir string

	mu             sync.Mutex // guards the fields below
	remainingBytes int64      // bytes that may be saved before the next recount
	countedAt      time.Time
}

// save writes message to its own file, whose name ends in .eml once it is complete. It fails if the
// disk has less than reserve bytes free.
func (s *dmarcReportStore) save(message []byte, reserve uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := int64(max(len(message), minBytesCountedPerReport))
	if err := os.MkdirAll(s.dir, 0o750); err != nil {
		return err
	}
	if s.remainingBytes < size && time.Since(s.countedAt) >= reportDirRescanInterval {
		if err := s.recomputeRemainingBytes(); err != nil {
			return err
		}
	}
	if s.remainingBytes < size {
		return fmt.Errorf("%s has reached its limit of %d MiB: delete the reports that you have processed",
			s.dir, maxDMARCReportDirBytes>>20)
	}
	var disk unix.Statfs_t
	if err := unix.Statfs(s.dir, &disk); err != nil {
		return err
	}
	if free := disk.Bavail * uint64(disk.Bsize); free < reserve {
		return fmt.Errorf("the disk that holds %s has %d MiB free, less than the minimum of %d MiB: "+
			"free up disk space", s.dir, free>>20, reserve>>20)
	}
	name := filepath.Join(s.dir, fmt.Sprintf("%x.eml", sha256.Sum256(message)))
	err := atomicfile.Write(name, func(f *os.File) error {
		_, err := f.Write(message)
		return errors.Join(err, f.Chmod(0o640))
	})
	if err == nil {
		s.remainingBytes -= size
	}
	return err
}

// recomputeRemainingBytes recomputes s.remainingBytes from the files in the directory.
func (s *dmarcReportStore) recomputeRemainingBytes() error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	s.remainingBytes = maxDMARCReportDirBytes
	s.countedAt = time.Now()
	for _, file := range files {
		if info, err := file.Info(); err == nil {
			// An error means that the consumer has just removed the file.
			s.remainingBytes -= max(info.Size(), minBytesCountedPerReport)
		}
	}
	return nil
}
