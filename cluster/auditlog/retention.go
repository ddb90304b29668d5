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

// A node removes old files only if its configuration says so. They are the only full history
// that there is, and how long it must be kept is for the operator to know. The oldest files
// go first. Each file begins with the number and hash of the change before it, so what is left
// can still be verified. The files cannot show who removed the older ones: compare them with
// those of another node.

// keptFiles are never removed: the newest file may have no line yet, and the journal of
// key reads knows by the last two which keys were read before.
const minRetainedFiles = 2

// Retention is how long a node keeps its audit files and its journal of key reads. The
// zero value keeps all, forever.
type Retention struct {
	// Age removes a file once its last line is older; 0: none is too old.
	MaxAge time.Duration
	// Bytes removes the oldest files of a directory that has more; 0: as many as come.
	MaxBytes int64
}

// Prune removes the oldest files of a directory, one after the other, so that what is left
// has no hole. Of a file that somebody copied back the time is later than it was: it is
// kept for longer.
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
		removed, total = append(removed, f.info.Name()), total-f.info.Size()
	}
	return removed, nil
}

// numberedFile is one of a series, such as audit-0001.jsonl.
type numberedFile struct {
	number int
	info   fs.FileInfo
}

// numbered lists the files of a series, the oldest first.
func listSeries(dir, name string) (files []numberedFile, err error) {
	entries, err := os.ReadDir(dir)
	if os.IsNotExist(err) {
		return nil, nil // nothing was written yet
	}
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		digits, ok := strings.CutPrefix(strings.TrimSuffix(e.Name(), ".jsonl"), name+"-")
		number, err := strconv.Atoi(digits)
		if !ok || err != nil || e.Name() != fmt.Sprintf("%s-%04d.jsonl", name, number) {
			continue // somebody else's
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
