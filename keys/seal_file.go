package keys

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync"
)

// kekFile is a KEKStore of a file that may get another version while it is used:
// it is read again when it changed and somebody asks what it holds, or for a
// version that it did not hold. A file that does not read any more changes nothing.
type kekFile struct {
	path     string
	mu       sync.Mutex // guards what follows
	keks     *memoryKEKs
	fileInfo fs.FileInfo
	// fault is why the file could not be read the last time; nil: it could.
	fault error
	guard KEKGuard // may be nil
}

// A KEKGuard returns an error if a store must keep its old keys instead of loading the next ones.
type KEKGuard func(old, next KEKStore) error

// SetGuard makes k consult guard whenever the file has changed. Fault returns the guard's error.
func (k *kekFile) SetGuard(guard KEKGuard) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.guard = guard
}

// OpenKEKFile reads key-encryption keys from a file: lines "version base64(32
// bytes)", the last one current; lines that begin with # are notes. It refuses a
// file that others may read: see CheckSecretFile.
func OpenKEKFile(path string) (KEKStore, error) {
	keks, info, err := readKEKFile(path)
	if err != nil {
		return nil, err
	}
	return &kekFile{path: path, keks: keks, fileInfo: info}, nil
}

// LateKEKFile is the store of a file that cannot be read now. It holds no key until the file can be read.
func DeferredKEKFile(path string) KEKStore {
	return &kekFile{path: path, keks: &memoryKEKs{}}
}

func (k *kekFile) snapshot(reload bool) *memoryKEKs {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !reload {
		return k.keks
	}
	info, err := os.Stat(k.path)
	k.fault = err
	if err != nil || os.SameFile(info, k.fileInfo) && info.ModTime().Equal(k.fileInfo.ModTime()) && info.Size() == k.fileInfo.Size() {
		return k.keks
	}
	keks, newInfo, err := readKEKFile(k.path)
	if err == nil && k.guard != nil {
		err = k.guard(k.keks, keks)
	}
	if k.fault = err; err == nil {
		k.keks, k.fileInfo = keks, newInfo
	}
	return k.keks
}

// Fault implements Faulty: the file is gone or does not read any more, so that the
// keys held would be missing at the next start.
func (k *kekFile) Fault() error {
	k.snapshot(true)
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.fault
}

// Seal implements KEKStore.
func (k *kekFile) Seal(random io.Reader, b SealBinding, compact []byte) ([]byte, error) {
	return k.snapshot(false).Seal(random, b, compact)
}

// SealUnder implements KEKStore.
func (k *kekFile) SealWithVersion(random io.Reader, version uint16, b SealBinding, compact []byte) ([]byte, error) {
	return k.snapshotWithVersion(version).SealWithVersion(random, version, b, compact)
}

// Open implements KEKStore.
func (k *kekFile) Open(b SealBinding, sealed []byte) ([]byte, error) {
	return k.snapshotWithVersion(SealedVersion(sealed)).Open(b, sealed)
}

// MAC implements KEKStore.
func (k *kekFile) MAC(version uint16, text []byte) ([32]byte, error) {
	return k.snapshotWithVersion(version).MAC(version, text)
}

// Versions implements KEKStore.
func (k *kekFile) Versions() []uint16 { return k.snapshot(true).Versions() }

// holding looks into the file again where a version is not known.
func (k *kekFile) snapshotWithVersion(version uint16) *memoryKEKs {
	keks := k.snapshot(false)
	if _, ok := keks.versions[version]; ok {
		return keks
	}
	return k.snapshot(true)
}

// String names the KEK store without its keys.
func (k *kekFile) String() string { return k.snapshot(false).String() }

// GoString is String.
func (k *kekFile) GoString() string { return k.String() }

// Format is String, whatever the verb.
func (k *kekFile) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, k.String()) }

// LogValue is String.
func (k *kekFile) LogValue() slog.Value { return slog.StringValue(k.String()) }

// MarshalText is String.
func (k *kekFile) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// AddKEKVersion adds a fresh key-encryption key to a file, as its current one,
// and says which version it is. The file is replaced as a whole, durably, with its
// mode. Nothing is sealed under it before the cluster is told to.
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
		return 0, errors.New("adding key-encryption key: versions are used up")
	}
	text, err := os.ReadFile(path)
	defer clear(text)
	if err != nil {
		return 0, fmt.Errorf("adding key-encryption key: %w", err)
	}
	var key [kekSize]byte
	defer clear(key[:])
	_, _ = rand.Read(key[:]) // never fails: crypto/rand
	if len(text) > 0 && text[len(text)-1] != '\n' {
		text = append(text, '\n')
	}
	text = append(text, strconv.Itoa(next)+" "+base64.StdEncoding.EncodeToString(key[:])+"\n"...)
	f, err := os.CreateTemp(filepath.Dir(path), ".kek-*")
	if err != nil {
		return 0, fmt.Errorf("adding key-encryption key: %w", err)
	}
	_, err = f.Write(text)
	err = errors.Join(err, f.Chmod(info.Mode().Perm()), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err == nil {
		err = syncDir(filepath.Dir(path))
	}
	if err != nil {
		return 0, errors.Join(fmt.Errorf("adding key-encryption key: %w", err), os.Remove(f.Name()))
	}
	return uint16(next), nil
}
