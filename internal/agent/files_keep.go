package agent

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"strings"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// compareTime is how often the agent checks whether the files are as it wrote them, and whether keys are too old. With a short
// hold, it checks ten times in that time.
const verifyInterval = time.Minute

// clone is a copy that can be changed.
func (s fileState) clone() fileState {
	s.From, s.Missing, s.Checksums = maps.Clone(s.From), maps.Clone(s.Missing), maps.Clone(s.Checksums)
	if s.From == nil {
		s.From = map[string]tableDomain{}
	}
	if s.Missing == nil {
		s.Missing = map[string]api.FromDomainKeys{}
	}
	if s.Checksums == nil {
		s.Checksums = map[string]string{}
	}
	return s
}

// owed stands in the tables for a domain whose keys the files do not have.
func missingKeyEntry(from string) tableDomain {
	return tableDomain{FromDomainKeys: api.FromDomainKeys{From: from, NoKey: noKeyMissing}}
}

// alone is for the time while no node answers. Mail from unknown names waits, because their domains may be new. Keys that are
// too old or damaged leave the tables, and their mail waits, too.
func (f *fileWriter) handleOffline(ctx context.Context) error {
	next := f.state.clone()
	if next.LastReply.IsZero() || !f.verifyIfDue(&next) && next.Offline {
		return nil
	}
	next.Offline = true
	if err := f.updateTables(ctx, &next, false); err != nil {
		return err
	}
	return f.saveState(next)
}

// compare says whether it was time to compare the files with the state. If so, the domains whose keys are damaged or too old are
// owed.
func (f *fileWriter) verifyIfDue(next *fileState) bool {
	now := f.now()
	if now.Sub(f.verifiedAt).Abs() < min(verifyInterval, f.holdPeriod/10) {
		return false
	}
	f.verifiedAt = now
	damaged := f.damagedDomains(next)
	numExpired := 0
	for from, s := range next.From {
		if len(s.Selectors) == 0 {
			continue
		}
		confirmedAt := next.LastReply
		if !s.SupersededAt.IsZero() {
			confirmedAt = s.SupersededAt
		}
		hold := f.holdPeriod
		if s.HoldSeconds > 0 {
			hold = min(hold, time.Duration(s.HoldSeconds)*time.Second)
		}
		// A clock that was set back must not make a key good forever.
		expired := now.Sub(confirmedAt).Abs() > hold
		if expired {
			numExpired++
		}
		if !expired && !damaged[from] {
			continue
		}
		if _, ok := next.Missing[from]; !ok {
			next.Missing[from] = s.FromDomainKeys
		}
		next.From[from] = missingKeyEntry(from)
	}
	if len(damaged) > 0 {
		f.logger.Warn("writing keys again: somebody changed or deleted their files", "directory", f.Dir, "domains", len(damaged))
	}
	if numExpired > 0 {
		f.logger.Error("no node has named these keys for too long: their mail waits", "directory", f.Dir, "domains", numExpired)
	}
	return true
}

// damaged are the domains with a file that is not as the agent wrote it.
func (f *fileWriter) damagedDomains(s *fileState) map[string]bool {
	damaged := map[string]bool{}
	root, err := f.disk.Open()
	if err != nil {
		return damaged // the next step fails too, and says why
	}
	defer root.Close()
	for from, entry := range s.From {
		for _, k := range entry.Selectors {
			name := keyFileName(k.Domain, k.Selector)
			if text, err := f.disk.ReadFile(root, name); err != nil || fileChecksum(text) != s.Checksums[name] {
				damaged[from] = true
			}
		}
	}
	return damaged
}

// sumOf tells a damaged file from a whole one.
func fileChecksum(text []byte) string {
	sum := sha256.Sum256(text)
	const checksumSize = 8 // bytes: nobody damages a file on purpose until they find the same sum
	return hex.EncodeToString(sum[:checksumSize])
}

// sweep deletes the keys that nobody needs any more, and what an agent left that was killed.
func (f *fileWriter) deleteObsoleteFiles(next *fileState) error {
	used := map[string]bool{}
	for _, from := range next.From {
		for _, s := range from.Selectors {
			used[keyFileName(s.Domain, s.Selector)] = true
		}
	}
	root, err := f.disk.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	unused, now := map[string]time.Time{}, f.now()
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || used[name] {
			return err
		}
		if strings.HasPrefix(e.Name(), keyclient.TempPrefix) {
			return f.disk.Remove(name)
		}
		if filepath.Ext(name) != ".pem" {
			return nil
		}
		since, ok := next.UnusedSince[name]
		if !ok {
			since = now
		}
		if now.Sub(since).Abs() < unusedKeyGracePeriod {
			unused[name] = since
			return nil
		}
		delete(next.Checksums, name)
		return f.disk.Remove(name)
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("deleting old keys: %w", err)
	}
	next.UnusedSince = unused
	return nil
}
