package auditlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// A fileSeries is a sequence of numbered files, such as audit-0001.jsonl, of which the last is
// being appended to. Data is on disk once a method has returned without error.
type fileSeries struct {
	dir, name   string
	maxFileSize int64                // size in bytes at which the next file is started
	sync        func(*os.File) error // os.File.Sync, except in tests

	file            *os.File // nil until opened
	currentNumber   int
	syncedSize      int64 // bytes of complete lines that are on disk
	needsTruncation bool  // the file may have more than syncedSize bytes
}

func newFileSeries(dataDir, name string, maxFileSize int64) fileSeries {
	return fileSeries{dir: filepath.Join(dataDir, name), name: name, maxFileSize: maxFileSize, sync: (*os.File).Sync}
}

func (f *fileSeries) path(number int) string {
	return filepath.Join(f.dir, fmt.Sprintf("%s-%04d.jsonl", f.name, number))
}

// open opens the file with the given number for appending after its first size bytes. It syncs
// those bytes, which the previous process may not have done.
func (f *fileSeries) open(number int, size int64) error {
	file, err := os.OpenFile(f.path(number), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(file.Truncate(size), f.sync(file), syncDir(f.dir)); err != nil {
		return errors.Join(err, file.Close())
	}
	f.file = file
	f.currentNumber = number
	f.syncedSize = size
	f.needsTruncation = false
	return nil
}

// appendLines appends complete lines and syncs them. If they begin a new file, it writes header
// first, which may be nil.
func (f *fileSeries) appendLines(lines, header []byte) error {
	if err := f.truncateFailedWrite(); err != nil {
		return err
	}
	if f.syncedSize > 0 && f.syncedSize+int64(len(lines)) > f.maxFileSize {
		if err := f.rotate(); err != nil {
			return err
		}
	}
	if f.syncedSize == 0 && len(header) > 0 {
		lines = append(header, lines...)
	}
	f.needsTruncation = true
	_, err := f.file.WriteAt(lines, f.syncedSize)
	if err == nil {
		err = f.sync(f.file)
	}
	if err != nil {
		// Remove the failed write now, so that the next process does not read it if this one is
		// killed. If that fails too, truncateFailedWrite retries.
		f.file.Truncate(f.syncedSize)
		return err
	}
	f.syncedSize, f.needsTruncation = f.syncedSize+int64(len(lines)), false
	return nil
}

// truncateFailedWrite removes anything that a failed appendLines left after the last good line.
// Those lines must be written again: the kernel reports a failed write only once, so a second sync
// would succeed and prove nothing.
func (f *fileSeries) truncateFailedWrite() error {
	if !f.needsTruncation {
		return nil
	}
	if err := errors.Join(f.file.Truncate(f.syncedSize), f.sync(f.file)); err != nil {
		return err
	}
	f.needsTruncation = false
	return nil
}

// rotate switches to a new, empty file.
func (f *fileSeries) rotate() error {
	next, err := os.OpenFile(f.path(f.currentNumber+1), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := syncDir(f.dir); err != nil {
		return errors.Join(err, next.Close())
	}
	f.file.Close() // already synced
	f.file = next
	f.currentNumber = f.currentNumber + 1
	f.syncedSize = 0
	return nil
}

func (f *fileSeries) close() error {
	if f.file == nil {
		return nil
	}
	file := f.file
	f.file = nil
	return file.Close()
}

// syncDir makes the names of new files durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
