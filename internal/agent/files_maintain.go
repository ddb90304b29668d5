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
)

// fileVerifyInterval is how often the agent checks for damaged files and expired keys. If the lease
// is short, it checks ten times per lease instead.
const fileVerifyInterval = time.Minute

// clone returns a copy of s whose domains and checksums may be modified.
func (s outputDirState) clone() outputDirState {
	s.TableDomains = maps.Collect(maps.All(s.TableDomains))
	s.DomainsMissingKeys = maps.Collect(maps.All(s.DomainsMissingKeys))
	s.ChecksumByKeyFile = maps.Collect(maps.All(s.ChecksumByKeyFile))
	return s
}

// missingKeyEntry returns the table entry for a domain whose keys are not in the files.
func missingKeyEntry(from string) lookupTableDomain {
	return lookupTableDomain{FromDomainKeys: api.FromDomainKeys{From: from, NoKeyAction: reasonKeyNotInFiles}}
}

// handleFeedError keeps the files safe while the feed cannot be followed. If the token was revoked,
// it makes the mail server defer all mail, and deletes the keys.
func (f *fileWriter) handleFeedError(ctx context.Context, err error) error {
	if !errors.Is(err, errTokenRevoked) {
		return f.handleOffline(ctx)
	}
	if f.state.FeedCursor == "" {
		return nil // there are no files, or they are gone already
	}
	next := outputDirState{NodesUnreachable: true}
	err = f.updateTables(ctx, &next, true)
	root, openErr := f.outputDir.Open()
	if openErr != nil {
		return openErr
	}
	defer root.Close()
	// The keys go even if the reload has failed.
	if err := errors.Join(err, root.RemoveAll(keysDir)); err != nil {
		return err
	}
	return f.saveState(next)
}

// handleOffline updates the tables while no node answers. Mail from unknown domains is deferred,
// because they may be new. Expired and damaged keys are removed from the tables, so their mail is
// deferred too.
func (f *fileWriter) handleOffline(ctx context.Context) error {
	next := f.state.clone()
	if next.LastConfirmedAt.IsZero() || !f.verifyIfDue(&next) && next.NodesUnreachable {
		return nil
	}
	next.NodesUnreachable = true
	if err := f.updateTables(ctx, &next, false); err != nil {
		return err
	}
	return f.saveState(next)
}

// leaseLength returns how long the keys in s may sign without confirmation.
func (f *fileWriter) leaseLength(s *outputDirState) time.Duration {
	return min(f.maxAge, time.Duration(s.MaxAgeSeconds)*time.Second)
}

// verifyIfDue checks the files against next if a check is due, and reports whether it was. It marks
// the domains whose keys are damaged or expired as missing.
func (f *fileWriter) verifyIfDue(next *outputDirState) bool {
	now := f.now()
	maxAge := f.leaseLength(next)
	if now.Sub(f.filesVerifiedAt).Abs() < min(fileVerifyInterval, maxAge/10) {
		return false
	}
	f.filesVerifiedAt = now
	damaged := f.domainsWithDamagedKeys(next)
	numExpired := 0
	for from, s := range next.TableDomains {
		if len(s.Selectors) == 0 {
			continue
		}
		confirmedAt := next.LastConfirmedAt
		if !s.SupersededAt.IsZero() {
			confirmedAt = s.SupersededAt
		}
		// Setting the clock back must not extend a key's life.
		expired := now.Sub(confirmedAt).Abs() > maxAge
		if expired {
			numExpired++
		}
		if !expired && !damaged[from] {
			continue
		}
		if _, ok := next.DomainsMissingKeys[from]; !ok {
			next.DomainsMissingKeys[from] = s.FromDomainKeys
		}
		next.TableDomains[from] = missingKeyEntry(from)
	}
	if len(damaged) > 0 {
		f.logger.Warn("key files were modified or deleted: writing them again",
			"directory", f.Dir, "domains", len(damaged))
	}
	if numExpired > 0 {
		f.logger.Error("keys expired because no node confirmed them: their mail is deferred",
			"directory", f.Dir, "domains", numExpired)
	}
	return true
}

// domainsWithDamagedKeys returns the From: domains with a key file that is missing or differs from
// the one that the agent wrote.
func (f *fileWriter) domainsWithDamagedKeys(s *outputDirState) map[string]bool {
	damaged := map[string]bool{}
	root, err := f.outputDir.Open()
	if err != nil {
		return damaged // the next step fails too and reports the error
	}
	defer root.Close()
	for from, entry := range s.TableDomains {
		for _, k := range entry.Selectors {
			name := f.keyFileName(k.Domain, k.Selector, k.Fingerprint)
			text, err := f.outputDir.ReadFile(root, name)
			if err != nil || fileChecksum(text) != s.ChecksumByKeyFile[name] {
				damaged[from] = true
			}
		}
	}
	return damaged
}

// fileChecksum returns a short checksum for detecting damage to a file.
func fileChecksum(text []byte) string {
	sum := sha256.Sum256(text)
	const checksumSize = 8 // in bytes; deliberate collisions are not a concern
	return hex.EncodeToString(sum[:checksumSize])
}

// deleteObsoleteFiles deletes key files that have been unused for [unusedKeyGracePeriod], and
// temporary files that a killed agent left behind.
func (f *fileWriter) deleteObsoleteFiles(next *outputDirState) error {
	used := map[string]bool{}
	for _, from := range next.TableDomains {
		for _, s := range from.Selectors {
			used[f.keyFileName(s.Domain, s.Selector, s.Fingerprint)] = true
		}
	}
	root, err := f.outputDir.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	unused, now := map[string]time.Time{}, f.now()
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || used[name] {
			return err
		}
		if strings.HasPrefix(e.Name(), tempPrefix) {
			return f.outputDir.Remove(name)
		}
		if filepath.Ext(name) != ".pem" {
			return nil
		}
		since, ok := next.UnusedSinceByKeyFile[name]
		if !ok {
			since = now
		}
		if now.Sub(since).Abs() < unusedKeyGracePeriod {
			unused[name] = since
			return nil
		}
		delete(next.ChecksumByKeyFile, name)
		return f.outputDir.Remove(name)
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("deleting old keys: %w", err)
	}
	next.UnusedSinceByKeyFile = unused
	return nil
}
