package keys

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"sync"
	"syscall"

	"authd/internal/atomicfile"
	"authd/internal/textfile"
)

// A kekFile is a [KEKStore] backed by a file that may gain versions while it is in use. It checks
// the file for changes when Versions or Fault is called, or when an unknown version is needed. If
// the file cannot be read, it keeps the keys that it has.
type kekFile struct {
	path     string
	mu       sync.Mutex // guards the fields below
	keks     *memoryKEKs
	fileInfo fs.FileInfo
	// reloadErr is the error from the last attempt to reload the file, or nil.
	reloadErr   error
	reloadGuard KEKReloadGuard // may be nil
}

// A KEKReloadGuard returns an error if a store must keep its old keys instead of loading the next
// ones.
type KEKReloadGuard func(old, next KEKStore) error

// SetGuard makes k consult guard whenever the file has changed. Fault returns the guard's error.
func (k *kekFile) SetGuard(guard KEKReloadGuard) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reloadGuard = guard
}

// OpenKEKFile returns a store of the key-encryption keys in a file. Each line has a version and a
// 32-byte key in base64, and the last key is the current one. Lines that begin with # are comments.
// The file's permissions must satisfy [CheckSecretFile].
func OpenKEKFile(path string) (KEKStore, error) {
	keks, info, err := readKEKFile(path)
	if err != nil {
		return nil, err
	}
	return &kekFile{path: path, keks: keks, fileInfo: info}, nil
}

// DeferredKEKFile is like [OpenKEKFile] for a file that cannot be read yet. The store is empty
// until the file becomes readable.
func DeferredKEKFile(path string) KEKStore {
	return &kekFile{path: path, keks: &memoryKEKs{}}
}

// loadedKEKs returns the keys that are loaded. If reload is set, it first reloads the file if that
// has changed.
func (k *kekFile) loadedKEKs(reload bool) *memoryKEKs {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !reload {
		return k.keks
	}
	info, err := os.Stat(k.path)
	k.reloadErr = err
	isUnchanged := err == nil && os.SameFile(info, k.fileInfo) &&
		info.ModTime().Equal(k.fileInfo.ModTime()) && info.Size() == k.fileInfo.Size() && hasSameAccess(info, k.fileInfo)
	if err != nil || isUnchanged {
		return k.keks
	}
	keks, newInfo, err := readKEKFile(k.path)
	if err == nil && k.reloadGuard != nil {
		err = k.reloadGuard(k.keks, keks)
	}
	k.reloadErr = err
	if err == nil {
		k.keks, k.fileInfo = keks, newInfo
	}
	return k.keks
}

// hasSameAccess reports whether a and b have the same mode, owner and group.
func hasSameAccess(a, b fs.FileInfo) bool {
	x, y := a.Sys().(*syscall.Stat_t), b.Sys().(*syscall.Stat_t)
	return x.Mode == y.Mode && x.Uid == y.Uid && x.Gid == y.Gid
}

// Fault implements [FaultReporter]. An error means that the file is unreadable, invalid or rejected
// by the guard, so the loaded keys may be unavailable after a restart.
func (k *kekFile) Fault() error {
	k.loadedKEKs(true)
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.reloadErr
}

// Seal implements [KEKStore].
func (k *kekFile) Seal(random io.Reader, b SealBinding, compact []byte) ([]byte, error) {
	return k.loadedKEKs(false).Seal(random, b, compact)
}

// SealWithVersion implements [KEKStore].
func (k *kekFile) SealWithVersion(random io.Reader, version uint16, b SealBinding, compact []byte) ([]byte, error) {
	return k.loadedKEKsWithVersion(version).SealWithVersion(random, version, b, compact)
}

// Open implements [KEKStore].
func (k *kekFile) Open(b SealBinding, sealed []byte) ([]byte, error) {
	return k.loadedKEKsWithVersion(SealingKEKVersion(sealed)).Open(b, sealed)
}

// MAC implements [KEKStore].
func (k *kekFile) MAC(version uint16, text []byte) ([32]byte, error) {
	return k.loadedKEKsWithVersion(version).MAC(version, text)
}

// Versions implements [KEKStore].
func (k *kekFile) Versions() []uint16 { return k.loadedKEKs(true).Versions() }

// loadedKEKsWithVersion returns the keys that are loaded, after reloading the file if they do not
// include version.
func (k *kekFile) loadedKEKsWithVersion(version uint16) *memoryKEKs {
	keks := k.loadedKEKs(false)
	if _, ok := keks.aeadByVersion[version]; ok {
		return keks
	}
	return k.loadedKEKs(true)
}

// String describes the store without revealing its keys.
func (k *kekFile) String() string { return k.loadedKEKs(false).String() }

// Format implements [fmt.Formatter] without revealing the keys, for every verb.
func (k *kekFile) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, k.String()) }

// AddKEKVersion generates a KEK, appends it to a KEK file as the current key, and returns its
// version. It replaces the file atomically and durably, and preserves its mode. The cluster does
// not seal with the new version until the operator selects it.
func AddKEKVersion(path string) (uint16, error) {
	keks, info, err := readKEKFile(path)
	if err != nil {
		return 0, err
	}
	next := 0
	for _, v := range keks.Versions() {
		next = max(next, int(v)+1)
	}
	if next > 1<<16-1 {
		return 0, errors.New("adding KEK: version numbers are exhausted")
	}
	text, err := textfile.Read(path)
	defer clear(text)
	if err != nil {
		return 0, fmt.Errorf("adding KEK: %w", err)
	}
	var key [kekSize]byte
	defer clear(key[:])
	_, _ = rand.Read(key[:]) // crypto/rand.Read never fails
	if len(text) > 0 && text[len(text)-1] != '\n' {
		text = append(text, '\n')
	}
	text = append(text, strconv.Itoa(next)+" "+base64.StdEncoding.EncodeToString(key[:])+"\n"...)
	err = atomicfile.Write(path, func(f *os.File) error {
		_, err := f.Write(text)
		return errors.Join(err, f.Chmod(info.Mode().Perm()))
	})
	if err != nil {
		return 0, fmt.Errorf("adding KEK: %w", err)
	}
	return uint16(next), nil
}
