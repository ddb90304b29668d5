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
const compareTime = time.Minute

// clone is a copy that can be changed.
func (s filesState) clone() filesState {
	s.From, s.Missing, s.Checksums = maps.Clone(s.From), maps.Clone(s.Missing), maps.Clone(s.Checksums)
	if s.From == nil {
		s.From = map[string]signer{}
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
func owed(from string) signer {
	return signer{FromDomainKeys: api.FromDomainKeys{From: from, NoKey: keyOwed}}
}

// alone is for the time while no node answers. Mail from unknown names waits, because their domains may be new. Keys that are
// too old or damaged leave the tables, and their mail waits, too.
func (f *files) alone(ctx context.Context) error {
	next := f.state.clone()
	if next.LastReply.IsZero() || !f.compare(&next) && next.Offline {
		return nil
	}
	next.Offline = true
	if err := f.refer(ctx, &next, false); err != nil {
		return err
	}
	return f.save(next)
}

// compare says whether it was time to compare the files with the state. If so, the domains whose keys are damaged or too old are
// owed.
func (f *files) compare(next *filesState) bool {
	now := f.now()
	if now.Sub(f.compared).Abs() < min(compareTime, f.hold/10) {
		return false
	}
	f.compared = now
	damaged := f.damaged(next)
	old := 0
	for from, s := range next.From {
		if len(s.Selectors) == 0 {
			continue
		}
		at := next.LastReply
		if !s.SupersededAt.IsZero() {
			at = s.SupersededAt
		}
		hold := f.hold
		if s.HoldSeconds > 0 {
			hold = min(hold, time.Duration(s.HoldSeconds)*time.Second)
		}
		// A clock that was set back must not make a key good forever.
		expired := now.Sub(at).Abs() > hold
		if expired {
			old++
		}
		if !expired && !damaged[from] {
			continue
		}
		if _, ok := next.Missing[from]; !ok {
			next.Missing[from] = s.FromDomainKeys
		}
		next.From[from] = owed(from)
	}
	if len(damaged) > 0 {
		f.logger.Warn("writing keys again: somebody changed or deleted their files", "directory", f.Dir, "domains", len(damaged))
	}
	if old > 0 {
		f.logger.Error("no node has named these keys for too long: their mail waits", "directory", f.Dir, "domains", old)
	}
	return true
}

// damaged are the domains with a file that is not as the agent wrote it.
func (f *files) damaged(s *filesState) map[string]bool {
	all := map[string]bool{}
	root, err := f.disk.Open()
	if err != nil {
		return all // the next step fails too, and says why
	}
	defer root.Close()
	for from, one := range s.From {
		for _, k := range one.Selectors {
			name := keyName(k.Domain, k.Selector)
			if text, err := f.disk.ReadFile(root, name); err != nil || sumOf(text) != s.Checksums[name] {
				all[from] = true
			}
		}
	}
	return all
}

// sumOf tells a damaged file from a whole one.
func sumOf(text []byte) string {
	sum := sha256.Sum256(text)
	const enough = 8 // bytes: nobody damages a file on purpose until they find the same sum
	return hex.EncodeToString(sum[:enough])
}

// sweep deletes the keys that nobody needs any more, and what an agent left that was killed.
func (f *files) sweep(next *filesState) error {
	used := map[string]bool{}
	for _, from := range next.From {
		for _, s := range from.Selectors {
			used[keyName(s.Domain, s.Selector)] = true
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
		if now.Sub(since).Abs() < linger {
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
