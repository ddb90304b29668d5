package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"authd/internal/keyclient"
)

// cache keeps documents on disk, so that a new agent has them while no node answers. Each is a file that is encrypted
// with AES-256-GCM. The names of the files are hashes with the key, so they tell no domain either.
//
// Whoever has the files without the key can do nothing with them. Whoever can write them can only make the agent forget
// a document, or give one that is at most hold old.
type cache struct {
	disk   *keyclient.Dir
	sealer *keyclient.Sealer
	logger *slog.Logger
	failed atomic.Bool // the last write; each change is logged once
}

const (
	cacheSuffix = ".sealed"
	newsName    = "news"
)

// cached is a document in its file.
type cached struct {
	Tenant      string          `json:"tenant,omitempty"`
	From        string          `json:"from"`
	FetchedAt   time.Time       `json:"at"`
	HoldSeconds int64           `json:"hold_seconds"`
	Domain      string          `json:"domain"`
	Fingerprint string          `json:"names"`
	Followed    bool            `json:"followed,omitempty"`
	Keyless     bool            `json:"keyless,omitempty"`
	Body        json.RawMessage `json:"body"`
}

// openCache opens the directory, and makes it and the key if they are not there. A nil cache keeps nothing.
func openCache(dir, keyFile string, logger *slog.Logger) (*cache, error) {
	if dir == "" {
		return nil, nil
	}
	sealer, err := keyclient.OpenSealer(keyFile)
	if err != nil {
		return nil, fmt.Errorf("opening cache_key_file: %w", err)
	}
	return &cache{disk: keyclient.PrivateDir(dir), sealer: sealer, logger: logger}, nil
}

// load gives the documents that can be opened. Others are of an earlier key, and are removed.
func (c *cache) load() (all []*document, err error) {
	if c == nil {
		return nil, nil
	}
	root, err := c.disk.Open()
	if err != nil {
		return nil, fmt.Errorf("reading cache: %w", err)
	}
	defer root.Close()
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return nil, fmt.Errorf("reading cache: %w", err)
	}
	var news time.Time
	if err := c.open(newsName+cacheSuffix, &news); err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.logger.Info("removing a file of the cache that another key sealed, or that is damaged", "file", newsName+cacheSuffix)
	}
	useless := 0
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), cacheSuffix) || e.Name() == newsName+cacheSuffix {
			continue
		}
		var o cached
		if err := c.open(e.Name(), &o); err != nil {
			useless++
			if err := root.Remove(e.Name()); err != nil {
				return nil, fmt.Errorf("reading cache: %w", err)
			}
			continue
		}
		if o.Followed && news.After(o.FetchedAt) {
			o.FetchedAt = news
		}
		d := &document{
			query: query{o.Tenant, o.From}, body: o.Body, at: o.FetchedAt, signs: true, keyless: o.Keyless, domain: o.Domain, keys: o.Fingerprint, dkimKeys: keysOnce(o.Body),
			hold: time.Duration(o.HoldSeconds) * time.Second,
		}
		d.asked.Store(o.FetchedAt.Unix())
		all = append(all, d)
	}
	if useless > 0 {
		c.logger.Info("removed files of the cache that another key sealed, or that are damaged", "files", useless)
	}
	return all, nil
}

func (c *cache) put(d *document) {
	if c == nil {
		return
	}
	c.write(c.name(d.query), cached{
		Tenant: d.Tenant, From: d.From, FetchedAt: d.at, HoldSeconds: int64(d.hold / time.Second), Domain: d.domain, Fingerprint: d.keys, Followed: d.followed, Keyless: d.keyless, Body: d.body,
	})
}

// noteContact keeps when the agent last heard from a node that it follows.
func (c *cache) noteContact(at time.Time) {
	if c != nil {
		c.write(newsName+cacheSuffix, at)
	}
}

func (c *cache) remove(q query) {
	if c == nil {
		return
	}
	if err := c.disk.Remove(c.name(q)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.noteWrite(err)
	}
}

// name is the file of a document.
func (c *cache) name(q query) string {
	return c.sealer.Hash(q.Tenant+"\n"+q.From) + cacheSuffix
}

func (c *cache) write(name string, v any) {
	text, err := json.Marshal(v)
	if err == nil {
		err = c.disk.WriteFile(name, c.sealer.Seal(name, text))
	}
	c.noteWrite(err)
}

func (c *cache) open(name string, into any) error {
	root, err := c.disk.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	text, err := root.ReadFile(name)
	if err != nil {
		return err
	}
	plain, err := c.sealer.Open(name, text)
	if err != nil {
		return err
	}
	return json.Unmarshal(plain, into)
}

// noteWrite logs when writing begins to fail, and when it works again.
func (c *cache) noteWrite(err error) {
	if c.failed.Swap(err != nil) == (err != nil) {
		return
	}
	if err != nil {
		c.logger.Error("writing the cache: if the agent ends while no node answers, it has no keys", "error", err)
		return
	}
	c.logger.Info("the cache is written again")
}
