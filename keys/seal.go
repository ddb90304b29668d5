package keys

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Binding is the associated data of a sealed key: a ciphertext opens only for
// the key it was made for.
type SealBinding struct {
	Owner    string // the domain's ID, text form
	Selector string
	KeyID    uint32
}

// KEKStore holds key-encryption keys. Built in: a file or systemd credential
// (OpenKEKFile), or text from elsewhere (ParseKEKs). Safe for concurrent use.
type KEKStore interface {
	// Seal encrypts a compact private key under the current key-encryption
	// key, with a fresh nonce from random. The version of that key is part of
	// the result and of the associated data.
	Seal(random io.Reader, b SealBinding, compact []byte) ([]byte, error)
	// Open decrypts what Seal made. It fails for another binding, for a version
	// it does not hold (the error says which) and for altered bytes.
	Open(b SealBinding, sealed []byte) ([]byte, error)
	// SealUnder is Seal under a version that need not be the current one.
	SealWithVersion(random io.Reader, version uint16, b SealBinding, compact []byte) ([]byte, error)
	// Versions are the key-encryption keys that it holds now, the current one last.
	Versions() []uint16
	// MAC is an HMAC-SHA256 of a text, under a key that follows from a version of the key-encryption key. So whoever has
	// that version can make it again, also after everything else is lost.
	MAC(version uint16, text []byte) ([32]byte, error)
}

const (
	versionSize = 2
	nonceSize   = 12
	tagSize     = 16
	kekSize     = 32 // AES-256
)

// SealedOverhead is how much longer a sealed key is than its compact form:
// version, nonce and tag (AES-256-GCM).
const SealedOverhead = versionSize + nonceSize + tagSize

// SealedVersion is the version of the key-encryption key that a half was sealed
// under; 0 where it is no sealed key.
func SealedVersion(sealed []byte) uint16 {
	if len(sealed) < versionSize {
		return 0
	}
	return binary.BigEndian.Uint16(sealed)
}

// memoryKEKs is a KEKStore whose key-encryption keys are in memory. Its fields
// never change. Random nonces are safe for 2^32 seals under one key (NIST SP
// 800-38D section 8.3), which is four thousand for each of a million domains.
type memoryKEKs struct {
	current  uint16
	versions map[uint16]cipher.AEAD
	macKeys  map[uint16][32]byte // the keys for MAC
}

// NewMemoryKEKs is a KEK store of one key-encryption key, version 1, for tests.
func NewMemoryKEKs(key [kekSize]byte) KEKStore {
	return &memoryKEKs{current: 1, versions: map[uint16]cipher.AEAD{1: newAEAD(key[:])}, macKeys: map[uint16][32]byte{1: deriveMACKey(key[:])}}
}

// macKey is the key for MAC that follows from a key-encryption key (RFC 5869).
func deriveMACKey(kek []byte) (key [32]byte) {
	derived, err := hkdf.Key(sha256.New, kek, nil, "authd message authentication", len(key))
	if err != nil {
		panic("keys: deriving a key of a fixed size: " + err.Error())
	}
	copy(key[:], derived)
	return key
}

func newAEAD(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic("keys: AES key of a checked size: " + err.Error())
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic("keys: AES-GCM: " + err.Error())
	}
	return aead
}

// Seal implements KEKStore: version, nonce, ciphertext and tag.
func (k *memoryKEKs) Seal(random io.Reader, b SealBinding, compact []byte) ([]byte, error) {
	return k.SealWithVersion(random, k.current, b, compact)
}

// Versions implements KEKStore.
func (k *memoryKEKs) Versions() []uint16 {
	list := make([]uint16, 0, len(k.versions))
	if len(k.versions) == 0 {
		return list
	}
	for v := range k.versions {
		if v != k.current {
			list = append(list, v)
		}
	}
	slices.Sort(list)
	return append(list, k.current)
}

// SealUnder implements KEKStore.
func (k *memoryKEKs) SealWithVersion(random io.Reader, version uint16, b SealBinding, compact []byte) ([]byte, error) {
	aead, ok := k.versions[version]
	if !ok {
		return nil, fmt.Errorf("sealing private key: this node does not hold key-encryption key version %d", version)
	}
	if len(compact) == 0 {
		return nil, errors.New("sealing private key: it is empty")
	}
	sealed := make([]byte, versionSize+nonceSize, SealedOverhead+len(compact))
	binary.BigEndian.PutUint16(sealed, version)
	if _, err := io.ReadFull(random, sealed[versionSize:]); err != nil {
		return nil, fmt.Errorf("sealing private key: drawing nonce: %w", err)
	}
	return aead.Seal(sealed, sealed[versionSize:], compact, b.associatedData(version)), nil
}

// Open implements KEKStore.
func (k *memoryKEKs) Open(b SealBinding, sealed []byte) ([]byte, error) {
	if len(sealed) <= SealedOverhead {
		return nil, fmt.Errorf("opening private key of key %d (%s): %d bytes, more than %d wanted", b.KeyID, b.Selector, len(sealed), SealedOverhead)
	}
	version := binary.BigEndian.Uint16(sealed)
	aead, ok := k.versions[version]
	if !ok {
		return nil, fmt.Errorf("opening private key of key %d (%s): it needs key-encryption key version %d, which this node does not hold", b.KeyID, b.Selector, version)
	}
	compact, err := aead.Open(nil, sealed[versionSize:versionSize+nonceSize], sealed[versionSize+nonceSize:], b.associatedData(version))
	if err != nil {
		return nil, fmt.Errorf("opening private key of key %d (%s): it was altered, was sealed for another key, or key-encryption key version %d is another one here", b.KeyID, b.Selector, version)
	}
	return compact, nil
}

// MAC implements KEKStore.
func (k *memoryKEKs) MAC(version uint16, text []byte) (mac [32]byte, err error) {
	key, ok := k.macKeys[version]
	if !ok {
		return mac, fmt.Errorf("making a MAC: this node does not hold key-encryption key version %d", version)
	}
	h := hmac.New(sha256.New, key[:])
	h.Write(text) // never fails
	return [32]byte(h.Sum(nil)), nil
}

// associated encodes the binding and the version so that no two differ in meaning
// and agree in bytes: texts are preceded by their length.
func (b SealBinding) associatedData(version uint16) []byte {
	data := []byte("authd private key 1\x00")
	data = binary.BigEndian.AppendUint16(data, version)
	data = binary.BigEndian.AppendUint32(data, b.KeyID)
	data = appendString(data, b.Owner)
	return appendString(data, b.Selector)
}

// String names the KEK store without its keys.
func (k *memoryKEKs) String() string {
	return fmt.Sprintf("KEK store of key-encryption key version %d", k.current)
}

// GoString is String.
func (k *memoryKEKs) GoString() string { return k.String() }

// Format is String, whatever the verb.
func (k *memoryKEKs) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, k.String()) }

// LogValue is String.
func (k *memoryKEKs) LogValue() slog.Value { return slog.StringValue(k.String()) }

// MarshalText is String.
func (k *memoryKEKs) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// maxKEKFile bounds the file: each version takes about 50 bytes.
const maxKEKFileSize = 64 << 10

// readKEKFile is OpenKEKFile for one reading of the file.
func readKEKFile(path string) (*memoryKEKs, fs.FileInfo, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, nil, fmt.Errorf("opening key-encryption keys: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, nil, fmt.Errorf("opening key-encryption keys: %w", err)
	}
	if err := CheckSecretFile(path, info); err != nil {
		return nil, nil, fmt.Errorf("opening key-encryption keys: %w", err)
	}
	text, err := io.ReadAll(io.LimitReader(f, maxKEKFileSize+1))
	defer clear(text)
	if err != nil {
		return nil, nil, fmt.Errorf("reading key-encryption keys: %w", err)
	}
	keks, err := parseKEKFile(text)
	if err != nil {
		return nil, nil, fmt.Errorf("reading key-encryption keys from %s: %w", path, err)
	}
	return keks, info, nil
}

// CheckSecretFile refuses a file that anybody but its owner may touch. The group may read a file of root's: systemd's
// credentials and the secrets of Kubernetes are such files, and only root chooses their group.
func CheckSecretFile(path string, info fs.FileInfo) error {
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}
	forbidden := fs.FileMode(0o077)
	if stat, ok := info.Sys().(*syscall.Stat_t); ok && stat.Uid == 0 {
		forbidden = 0o037
	}
	if mode := info.Mode().Perm(); mode&forbidden != 0 {
		return fmt.Errorf("%s has mode %04o, so that others may use it: chmod 600 it, and replace the key if they could have read it", path, mode)
	}
	return nil
}

// ParseKEKs returns a store of the keys in text, which has the format that [OpenKEKFile] reads.
// Errors do not quote text.
func ParseKEKs(text []byte) (KEKStore, error) {
	k, err := parseKEKFile(text)
	if err != nil {
		return nil, err
	}
	return k, nil
}

// NoKEKs returns a store that holds no key.
func EmptyKEKStore() KEKStore { return &memoryKEKs{} }

func parseKEKFile(text []byte) (*memoryKEKs, error) {
	if len(text) > maxKEKFileSize {
		return nil, fmt.Errorf("more than %d bytes", maxKEKFileSize)
	}
	k := &memoryKEKs{versions: map[uint16]cipher.AEAD{}, macKeys: map[uint16][32]byte{}}
	for number, line := range kekLines(string(text)) {
		if err := k.addLine(line); err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
	}
	if len(k.versions) == 0 {
		return nil, errors.New(`no key: want lines "version base64(32 bytes)"`)
	}
	return k, nil
}

// kekLines are the lines with key-encryption keys, and their numbers. An operator's recovery file has other keys too: one of age, and
// one in PEM.
func kekLines(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		number, inPEM := 0, false
		for line := range strings.Lines(text) {
			number++
			line = strings.TrimSpace(line)
			isBegin, isEnd := strings.HasPrefix(line, "-----BEGIN "), strings.HasPrefix(line, "-----END ")
			inPEM = inPEM && !isEnd || isBegin
			if inPEM || isEnd || line == "" || strings.HasPrefix(line, "#") || strings.HasPrefix(line, "AGE-SECRET-KEY-") {
				continue
			}
			if !yield(number, line) {
				return
			}
		}
	}
}

// KEKLines are the key-encryption keys of a recovery file, as the file of a node has them.
func ExtractKEKFile(recovery []byte) (file []byte) {
	for _, line := range kekLines(string(recovery)) {
		file = append(file, line+"\n"...)
	}
	return file
}

// add reads one line. Errors never quote it: most of it is the key.
func (k *memoryKEKs) addLine(line string) error {
	fields := strings.Fields(line)
	if len(fields) != 2 {
		return fmt.Errorf("%d fields, want a version and a key", len(fields))
	}
	version, err := strconv.ParseUint(fields[0], 10, 16)
	if err != nil || version == 0 {
		return errors.New("version is not a number from 1 to 65535")
	}
	if _, dup := k.versions[uint16(version)]; dup {
		return fmt.Errorf("version %d twice", version)
	}
	key, err := base64.StdEncoding.Strict().DecodeString(fields[1])
	if err != nil {
		return fmt.Errorf("key of version %d is not base64", version)
	}
	defer clear(key)
	if len(key) != kekSize {
		return fmt.Errorf("key of version %d has %d bytes, want %d", version, len(key), kekSize)
	}
	k.versions[uint16(version)], k.macKeys[uint16(version)] = newAEAD(key), deriveMACKey(key)
	k.current = uint16(version)
	return nil
}

// NewKEKFile writes a fresh key-encryption key, version 1, to a new file of
// mode 0600, durably. It never replaces a file: what was sealed under a key that
// is gone is gone.
func CreateKEKFile(path string, random io.Reader) error {
	var key [kekSize]byte
	defer clear(key[:])
	if _, err := io.ReadFull(random, key[:]); err != nil {
		return fmt.Errorf("making key-encryption key: %w", err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("writing key-encryption key: %w", err)
	}
	text := []byte("1 " + base64.StdEncoding.EncodeToString(key[:]) + "\n")
	defer clear(text)
	_, err = f.Write(text)
	err = errors.Join(err, f.Sync(), f.Close())
	if err == nil {
		err = syncDir(filepath.Dir(path))
	}
	if err != nil {
		// A half-written file would pass for a key later.
		return errors.Join(fmt.Errorf("writing key-encryption key: %w", err), os.Remove(path))
	}
	return nil
}

func syncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Resealed is the ring with a private key that was sealed anew, in the place of
// the one that the key had.
func (r Ring) WithSealedKey(id uint32, sealed []byte) Ring {
	i := r.keyIndex(id)
	if i < 0 || len(r.Keys[i].Sealed) == 0 {
		return r
	}
	r.Keys = slices.Clone(r.Keys)
	r.Keys[i].Sealed = sealed
	return r
}
