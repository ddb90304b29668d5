package agent

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"authd/api"
	"authd/atomicfile"
	"authd/textfile"
)

// A diskCache stores key sets on disk, so that a restarted agent can serve them while no node is
// reachable. Each set is a file encrypted with AES-256-GCM. File names are keyed hashes, so they do
// not reveal domains.
//
// The files are useless without the encryption key. An attacker who can write them can only make
// the agent lose a key set, or serve an older one that is still within its lease.
//
// A nil diskCache stores nothing.
type diskCache struct {
	dir         privateDir
	key         []byte
	aead        cipher.AEAD
	logger      *slog.Logger
	writeFailed atomic.Bool // whether the last write failed
}

const (
	cacheSuffix      = ".sealed"
	lastFeedReadFile = "news" + cacheSuffix
)

// A cacheEntry is the stored form of a [keySet]. Later releases read it, so the JSON names never
// change.
type cacheEntry struct {
	Query         keyQuery        `json:"Query"`
	ConfirmedAt   time.Time       `json:"ConfirmedAt"`
	MaxAge        time.Duration   `json:"MaxAge"`
	RenewedByFeed bool            `json:"RenewedByFeed"`
	SigningJSON   json.RawMessage `json:"SigningJSON"`
}

// openDiskCache returns a cache in dir, and creates the encryption key if it does not exist. It
// returns nil if dir is empty.
func openDiskCache(dir, keyFile string, logger *slog.Logger) (*diskCache, error) {
	if dir == "" {
		return nil, nil
	}
	key, err := loadOrCreateKey(keyFile)
	if err != nil {
		return nil, fmt.Errorf("opening cache_key_file: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, err
	}
	return &diskCache{dir: privateDir(dir), key: key, aead: aead, logger: logger}, nil
}

// load returns the cached key sets. It deletes files that are incomplete, damaged or encrypted
// with another key.
func (c *diskCache) load() (sets []*keySet, err error) {
	if c == nil {
		return nil, nil
	}
	root, err := c.dir.Open()
	if err != nil {
		return nil, fmt.Errorf("reading cache: %w", err)
	}
	defer root.Close()
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return nil, fmt.Errorf("reading cache: %w", err)
	}
	var feedConfirmedAt time.Time
	err = c.readSealed(lastFeedReadFile, &feedConfirmedAt)
	if ignoreNotExist(err) != nil {
		c.logger.Info("ignoring a cache file that is damaged or encrypted with another key", "file", lastFeedReadFile)
	}
	unreadable := 0
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), cacheSuffix) || e.Name() == lastFeedReadFile {
			continue
		}
		var entry cacheEntry
		var signing api.SigningDocument
		if c.readSealed(e.Name(), &entry) != nil || json.Unmarshal(entry.SigningJSON, &signing) != nil {
			unreadable++
			if err := root.Remove(e.Name()); err != nil {
				return nil, fmt.Errorf("reading cache: %w", err)
			}
			continue
		}
		if entry.RenewedByFeed && feedConfirmedAt.After(entry.ConfirmedAt) {
			entry.ConfirmedAt = feedConfirmedAt
		}
		set, err := newKeySet(entry.Query, signing, entry.ConfirmedAt)
		if err != nil {
			return nil, err
		}
		set.maxAge = entry.MaxAge
		set.renewedByFeed = entry.RenewedByFeed
		sets = append(sets, set)
	}
	if unreadable > 0 {
		c.logger.Info("removed cache files that are damaged or encrypted with another key", "files", unreadable)
	}
	return sets, nil
}

func (c *diskCache) put(set *keySet) {
	if c == nil {
		return
	}
	entry := cacheEntry{set.keyQuery, set.confirmedAt, set.maxAge, set.renewedByFeed, set.signingJSON}
	c.writeSealed(c.fileName(set.keyQuery), entry, c.dir.WriteFile)
}

// saveLastFeedRead stores the start of the lease from the change feed. All key sets depend on it,
// so a crash must not damage the file.
func (c *diskCache) saveLastFeedRead(at time.Time) {
	if c != nil {
		c.writeSealed(lastFeedReadFile, at, func(name string, data []byte) error {
			return atomicfile.WriteBytes(filepath.Join(string(c.dir), name), data)
		})
	}
}

func (c *diskCache) remove(q keyQuery) {
	if c == nil {
		return
	}
	if err := c.dir.Remove(c.fileName(q)); ignoreNotExist(err) != nil {
		c.logWriteResult(err)
	}
}

// fileName returns the name of the file that holds the key set for q.
func (c *diskCache) fileName(q keyQuery) string {
	h := hmac.New(sha256.New, c.key)
	h.Write([]byte(q.Tenant + "\n" + q.FromDomain))
	return hex.EncodeToString(h.Sum(nil)) + cacheSuffix
}

// writeSealed encrypts v and binds it to the file name, so that an attacker who can write the files
// cannot give one domain the keys of another.
func (c *diskCache) writeSealed(name string, v any, write func(name string, data []byte) error) {
	text, err := json.Marshal(v)
	if err == nil {
		err = write(name, c.aead.Seal(nil, nil, text, []byte(name)))
	}
	c.logWriteResult(err)
}

func (c *diskCache) readSealed(name string, v any) error {
	root, err := c.dir.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	text, err := root.ReadFile(name)
	if err != nil {
		return err
	}
	plaintext, err := c.aead.Open(nil, nil, text, []byte(name))
	if err != nil {
		return err
	}
	return json.Unmarshal(plaintext, v)
}

// logWriteResult logs when writes begin to fail and when they succeed again.
func (c *diskCache) logWriteResult(err error) {
	if c.writeFailed.Swap(err != nil) == (err != nil) {
		return
	}
	if err != nil {
		c.logger.Error("writing the cache failed: "+
			"if the agent restarts while no node is reachable, it will have no keys", "error", err)
		return
	}
	c.logger.Info("cache writes succeed again")
}

const cacheKeySize = 32

// loadOrCreateKey reads the hexadecimal key in path. If the file does not exist, it generates a key
// and stores it there.
func loadOrCreateKey(path string) ([]byte, error) {
	text, err := textfile.Read(path)
	if err == nil {
		key, err := hex.DecodeString(strings.TrimSpace(string(text)))
		if err != nil || len(key) != cacheKeySize {
			return nil, fmt.Errorf("%s must have %d hexadecimal digits and nothing else; "+
				"delete it, and a new one is created at the next start", path, 2*cacheKeySize)
		}
		return key, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	key := make([]byte, cacheKeySize)
	rand.Read(key) // never fails
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	return key, atomicfile.WriteBytes(path, fmt.Appendf(nil, "%x\n", key))
}
