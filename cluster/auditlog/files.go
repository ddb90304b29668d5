package auditlog

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/cluster/state/audit"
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

// appendLines appends complete lines and syncs them. If they begin a new file, a header first
// names the entry that precedes them, unless lastSeq is 0.
func (f *fileSeries) appendLines(lines []byte, lastSeq uint64, lastHash audit.Hash) error {
	if err := f.truncateFailedWrite(); err != nil {
		return err
	}
	if f.syncedSize > 0 && f.syncedSize+int64(len(lines)) > f.maxFileSize {
		if err := f.rotate(); err != nil {
			return err
		}
	}
	if f.syncedSize == 0 && lastSeq > 0 {
		header, err := appendLine(nil, Line{PreviousSeq: lastSeq, Hash: lastHash.String()})
		if err != nil {
			return err
		}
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

// maxFileSpan is the age of its first entry at which [fileSeries.rotateIfOld] ends a file.
const maxFileSpan = 24 * time.Hour

// rotateIfOld starts a new file if the current one has an entry that is older than maxFileSpan. It
// writes the header at once, so that the log can continue without the earlier files.
func (f *fileSeries) rotateIfOld(now time.Time, lastSeq uint64, lastHash audit.Hash) error {
	if f.file == nil || lastSeq == 0 {
		return nil
	}
	if f.syncedSize > 0 { // otherwise an earlier attempt failed to write the header
		first, err := f.firstEntryTime()
		if err == io.EOF || err == nil && now.Sub(first) < maxFileSpan {
			return nil
		}
		// A file that cannot be parsed must expire too.
		if err := f.truncateFailedWrite(); err != nil {
			return err
		}
		if err := f.rotate(); err != nil {
			return err
		}
	}
	return f.appendLines(nil, lastSeq, lastHash)
}

// firstEntryTime returns the time of the current file's first entry, or [io.EOF] if it has none.
func (f *fileSeries) firstEntryTime() (time.Time, error) {
	lines := json.NewDecoder(io.NewSectionReader(f.file, 0, f.syncedSize))
	for {
		var l Line
		switch err := lines.Decode(&l); {
		case err != nil:
			return time.Time{}, err
		case l.Event != nil:
			return l.Event.Time, nil
		case l.KeyRead != nil:
			return l.KeyRead.At, nil
		}
	}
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

// A node removes old files only if it is configured to. They are the only complete history, and
// only the operator knows how long that must be kept. The oldest files are removed first. Each file
// begins with the sequence number and hash of the preceding entry, so the remainder can still be
// verified. The files cannot show who removed the older ones; to find out, compare them with
// another node's.

// minRetainedFiles is the number of newest files that are never removed for their size, because the
// key access log loads the earlier reads from them.
const minRetainedFiles = 2

// A Retention determines how long a node keeps the files of its audit log and key access log. The
// zero value keeps them forever.
type Retention struct {
	// MaxAge is how long a file is kept after its last write. Zero means no limit.
	MaxAge time.Duration
	// MaxBytes limits the total size of one log's files. Zero means no limit.
	MaxBytes int64
}

// Prune removes the files of the named log that exceed the limits, and returns their names. It
// removes the oldest first, so that the remaining files have no hole. Age is measured by
// modification time, so a file that was copied back from an archive is kept longer.
func (r Retention) Prune(dataDir, name string, now time.Time) (removed []string, err error) {
	dir := filepath.Join(dataDir, name)
	files, err := listSeries(dir, name)
	if err != nil {
		return nil, err
	}
	total := int64(0)
	for _, f := range files {
		total += f.info.Size()
	}
	last := len(files) - 1 // the file from which the log continues after a restart
	if last > 0 && files[last].info.Size() == 0 {
		last--
	}
	for i, f := range files[:max(0, last)] {
		expired := r.MaxAge > 0 && now.Sub(f.info.ModTime()) > r.MaxAge
		isExcess := r.MaxBytes > 0 && total > r.MaxBytes && i < len(files)-minRetainedFiles
		if !expired && !isExcess {
			break
		}
		if err := os.Remove(filepath.Join(dir, f.info.Name())); err != nil {
			return removed, err
		}
		removed = append(removed, f.info.Name())
		total = total - f.info.Size()
	}
	return removed, nil
}

// A numberedFile is one file of a series, such as audit-0001.jsonl.
type numberedFile struct {
	number int
	info   fs.FileInfo
}

// listSeries returns the files of the named series in dir, oldest first.
func listSeries(dir, name string) (files []numberedFile, err error) {
	entries, err := os.ReadDir(dir)
	if os.IsNotExist(err) {
		return nil, nil // nothing has been written yet
	}
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		digits, ok := strings.CutPrefix(strings.TrimSuffix(e.Name(), ".jsonl"), name+"-")
		number, err := strconv.Atoi(digits)
		if !ok || err != nil || e.Name() != fmt.Sprintf("%s-%04d.jsonl", name, number) {
			continue // not part of the series
		}
		info, err := e.Info()
		if err != nil {
			return nil, err
		}
		files = append(files, numberedFile{number, info})
	}
	slices.SortFunc(files, func(a, b numberedFile) int { return a.number - b.number })
	return files, nil
}
