package auditlog

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A node removes old files only if it is configured to. They are the only complete history, and
// only the operator knows how long that must be kept. The oldest files are removed first. Each file
// begins with the sequence number and hash of the preceding entry, so the remainder can still be
// verified. The files cannot show who removed the older ones; to find out, compare them with
// another node's.

// minRetainedFiles is the number of newest files that are never removed. The newest may still be
// empty, and the key access log loads the earlier reads from the last two.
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
	for _, f := range files[:max(0, len(files)-minRetainedFiles)] {
		expired := r.MaxAge > 0 && now.Sub(f.info.ModTime()) > r.MaxAge
		if !expired && (r.MaxBytes == 0 || total <= r.MaxBytes) {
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
