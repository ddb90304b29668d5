package keystore

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"
	"time"
)

// Releases up to v0.18 kept a file for each key set. Those files serve like a previous generation.

// oldPrefetchDir is the subdirectory in which releases up to v0.18 kept the key sets that the agent
// had fetched in advance, without a request from the mail server.
const oldPrefetchDir = "ahead"

// lookupOldFile looks for q in the files of releases up to v0.18, which kept one file for each key
// set. It returns the entry that was confirmed last, or an empty one.
func (d *directory) lookupOldFile(q Query) (e replicaEntry) {
	h := hmac.New(sha256.New, d.cipher.key)
	h.Write([]byte(q.Tenant + "\n" + q.FromDomain))
	for _, dir := range []string{d.path, filepath.Join(d.path, oldPrefetchDir)} {
		var file struct {
			KeySet
			RenewedByFeed bool
		}
		if !d.readOldFile(dir, hex.EncodeToString(h.Sum(nil))+cacheSuffix, &file) {
			continue
		}
		if file.RenewedByFeed {
			file.ConfirmedAt = later(file.ConfirmedAt, d.oldFeedConfirmedAt(dir))
		}
		if file.ConfirmedAt.After(e.confirmedAt) {
			e = replicaEntry{set: file.prepare(), confirmedAt: file.ConfirmedAt}
		}
	}
	return e
}

// oldFeedConfirmedAt returns when the change feed last confirmed the key sets that a release up to
// v0.18 has left in dir. It returns the zero time if that is unknown.
func (d *directory) oldFeedConfirmedAt(dir string) (at time.Time) {
	d.readOldFile(dir, "news"+cacheSuffix, &at)
	return at
}

// listOldRequests returns the queries that the mail server had requested from a release up to
// v0.18, according to the files which that release has left.
func (d *directory) listOldRequests() (list []Query) {
	entries, _ := os.ReadDir(d.path) // the mail server can request the missing ones again
	for _, e := range entries {
		var file struct{ Query Query }
		if len(e.Name()) == 2*sha256.Size+len(cacheSuffix) && d.readOldFile(d.path, e.Name(), &file) {
			list = append(list, file.Query)
		}
	}
	return list
}

// readOldFile decodes a file into v, and reports whether it could.
func (d *directory) readOldFile(dir, name string, v any) bool {
	text, err := os.ReadFile(filepath.Join(dir, name))
	return err == nil && d.cipher.unseal([]byte(name), text, v) == nil
}
