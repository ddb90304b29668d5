package keystore

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	bbolterrors "go.etcd.io/bbolt/errors"
)

const (
	cacheSuffix  = ".sealed" // the guides delete the keys by it
	currentFile  = "keys" + cacheSuffix
	previousFile = "previous" + cacheSuffix
)

// A directory is the configured cache_dir, in which the agent keeps its copy of the keys. Each
// [generation] of that copy is one file.
type directory struct {
	path   string // "" if the keys stay in memory
	open   openFunc
	cipher *cacheCipher
	keyErr error // why cipher has a random key in place of that in cache_key_file, or nil
	logger *slog.Logger
}

// newDirectory returns the directory that opts names. It creates the encryption key if that does not
// exist.
func newDirectory(opts Options) *directory {
	d := &directory{path: opts.Dir, open: opts.openFile, logger: opts.Logger}
	if d.open == nil {
		d.open = os.OpenFile
	}
	key := make([]byte, cacheKeySize)
	rand.Read(key) // never fails
	if d.path != "" {
		if stored, err := loadOrStoreKey(opts.KeyFile, key); err != nil {
			d.keyErr = fmt.Errorf("cache_key_file: %w", err)
		} else {
			key = stored
		}
	}
	d.cipher = newCacheCipher(key)
	return d
}

// errInUse means that another process has locked a file.
var errInUse = errors.New("another agent uses it")

// load opens the named file of keys. It returns nil if the file is missing or damaged, and deletes
// a damaged one. If the operating system does not let the agent open the file for writing, load
// returns that error. If it can still read the file, it also returns a read-only generation.
func (d *directory) load(name string) (*generation, error) {
	if d.path == "" || d.keyErr != nil {
		return nil, d.keyErr
	}
	path := filepath.Join(d.path, name)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	g, err := d.loadFile(path, false)
	switch {
	case err == nil:
		return g, nil
	case errors.Is(err, errDamaged):
		if p, ok := errors.AsType[*panicError](err); ok {
			logPanic(d.logger, p)
		} else {
			d.logger.Info("removing a cache file that is damaged or encrypted with another key", "error", err)
		}
		_ = os.Remove(path) // only to make room
		return nil, nil
	case errors.Is(err, errInUse):
		return nil, err
	}
	g, readErr := d.loadFile(path, true)
	if errors.Is(readErr, errInUse) {
		return nil, readErr
	}
	if readErr == nil {
		g.err.Store(&err)
	}
	return g, err
}

// loadFile returns the generation in the existing file at path.
func (d *directory) loadFile(path string, isReadOnly bool) (*generation, error) {
	file, err := openDBFile(path, d.open, isReadOnly)
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, fmt.Errorf("opening %s in cache_dir: %w", path, errInUse)
	} else if err != nil {
		return nil, err
	}
	g := &generation{cipher: d.cipher, file: file, logger: d.logger, isOnDisk: true}
	if err := g.load(); err != nil {
		g.close()
		return nil, err
	}
	return g, nil
}

// checkWritable returns an error if the agent may not write one of its existing files of keys. Such
// a file probably just has the wrong owner, and will be usable once the operator has corrected
// that. So after an error, the caller must neither replace nor delete the files.
func (d *directory) checkWritable() error {
	if d.keyErr != nil {
		return d.keyErr
	}
	for _, name := range []string{currentFile, previousFile} {
		f, err := d.open(filepath.Join(d.path, name), os.O_RDWR, 0)
		if err == nil {
			f.Close()
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// prepareWrite creates the cache directory, and returns the path of currentFile. It returns an
// error if the agent may not write the existing files, and so must not replace them.
func (d *directory) prepareWrite() (path string, err error) {
	if err := d.checkWritable(); err != nil {
		return "", err
	}
	return filepath.Join(d.path, currentFile), os.MkdirAll(d.path, 0o700)
}

// create replaces currentFile with a new file that has no keys yet, and returns the [generation] in
// it.
func (d *directory) create(position feedPosition) (*generation, error) {
	path, err := d.prepareWrite()
	if err != nil {
		return nil, err
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	g, err := d.createFile(path, d.open, position)
	if err != nil {
		return nil, err
	}
	g.isOnDisk = true
	return g, nil
}

// createInMemory returns an empty [generation] whose database is in memory, and not in the cache
// directory.
func (d *directory) createInMemory(position feedPosition) (*generation, error) {
	return d.createFile("", func(string, int, os.FileMode) (*os.File, error) { return createMemoryFile() }, position)
}

func (d *directory) createFile(path string, open openFunc, position feedPosition) (*generation, error) {
	file, err := openDBFile(path, open, false)
	if err != nil {
		return nil, err
	}
	g := &generation{cipher: d.cipher, file: file, logger: d.logger}
	if err := g.initialize(position); err != nil {
		g.close()
		return nil, err
	}
	return g, nil
}

// rewrite restores the file of g, which another program has deleted while the agent still has it
// open. It copies the content to currentFile, and returns a generation that uses the copy.
func (d *directory) rewrite(g *generation) (*generation, error) {
	path, err := d.prepareWrite()
	if err != nil {
		return nil, err
	}
	if err := g.moveTo(path); err != nil {
		return nil, err
	}
	return d.loadFile(path, false)
}

// setCurrentAside renames currentFile to previousFile, before the agent downloads all keys into a
// new file. It ignores a failure, because the agent still has the old file open. The old keys are
// then missing only if the agent restarts before the download has ended.
func (d *directory) setCurrentAside() {
	_ = os.Rename(filepath.Join(d.path, currentFile), filepath.Join(d.path, previousFile))
}

// removeAllBut deletes all files with keys, except the one with the given name.
func (d *directory) removeAllBut(keep string) {
	if d.path == "" {
		return
	}
	entries, err := os.ReadDir(d.path)
	for _, e := range entries {
		name := e.Name()
		hasKeys := name == oldPrefetchDir || strings.HasSuffix(name, cacheSuffix)
		if hasKeys && name != keep {
			err = errors.Join(err, os.RemoveAll(filepath.Join(d.path, name)))
		}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.logger.Error("cannot delete keys from the cache", "error", err)
	}
}
