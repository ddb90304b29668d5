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
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unicode/utf8"

	"authd/internal/textfile"
)

// A SealBinding identifies the key that a ciphertext belongs to. It is the AEAD's associated data,
// so a sealed key opens only with the binding that it was sealed with.
type SealBinding struct {
	Owner string // the domain's ID as text, or the name of a secret
	Label string // the key's fingerprint, or the kind of secret
}

// A KEKStore holds the versions of the key-encryption key (KEK), and seals and opens private keys
// with them. [OpenKEKFile] and [ParseKEKs] return implementations. A KEKStore is safe for
// concurrent use.
type KEKStore interface {
	// Seal encrypts a compact private key with the current KEK and a nonce read from random. The
	// KEK's version is part of both the result and the associated data.
	Seal(random io.Reader, b SealBinding, compact []byte) ([]byte, error)
	// Open decrypts a sealed key. It fails if the binding differs, if the data was altered, or if
	// the store lacks the KEK version, which the error then names.
	Open(b SealBinding, sealed []byte) ([]byte, error)
	// SealWithVersion is like Seal, but uses the given KEK version.
	SealWithVersion(random io.Reader, version uint16, b SealBinding, compact []byte) ([]byte, error)
	// Versions returns the KEK versions in the store, with the current one last.
	Versions() []uint16
	// MAC returns the HMAC-SHA256 of text under a key derived from the given KEK version.
	MAC(version uint16, text []byte) ([32]byte, error)
}

const (
	kekVersionSize = 2
	nonceSize      = 12
	gcmTagSize     = 16
	kekSize        = 32 // AES-256
)

// SealedOverhead is the number of bytes that sealing adds: the KEK version, and the nonce and tag
// of AES-256-GCM.
const SealedOverhead = kekVersionSize + nonceSize + gcmTagSize

// SealingKEKVersion returns the version of the KEK that sealed a key, or 0 if sealed is too short
// to have one.
func SealingKEKVersion(sealed []byte) uint16 {
	if len(sealed) < kekVersionSize {
		return 0
	}
	return binary.BigEndian.Uint16(sealed)
}

// memoryKEKs is an immutable, in-memory [KEKStore]. Random nonces are safe for 2^32 seals under one
// key (NIST SP 800-38D, section 8.3), which allows 4,000 encryptions for each of a million domains.
type memoryKEKs struct {
	currentVersion  uint16
	aeadByVersion   map[uint16]cipher.AEAD
	macKeyByVersion map[uint16][32]byte // by KEK version
}

// deriveMACKey derives the key for [KEKStore.MAC] from a KEK, using HKDF (RFC 5869).
func deriveMACKey(kek []byte) (key [32]byte) {
	derived, err := hkdf.Key(sha256.New, kek, nil, "authd message authentication", len(key))
	if err != nil {
		panic("keys: deriving MAC key: " + err.Error())
	}
	copy(key[:], derived)
	return key
}

func newAEAD(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic("keys: creating AES cipher: " + err.Error())
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic("keys: AES-GCM: " + err.Error())
	}
	return aead
}

// Seal implements [KEKStore]. The result consists of the version, nonce, ciphertext and tag.
func (k *memoryKEKs) Seal(random io.Reader, b SealBinding, compact []byte) ([]byte, error) {
	return k.SealWithVersion(random, k.currentVersion, b, compact)
}

// Versions implements [KEKStore].
func (k *memoryKEKs) Versions() []uint16 {
	list := make([]uint16, 0, len(k.aeadByVersion))
	if len(k.aeadByVersion) == 0 {
		return list
	}
	for v := range k.aeadByVersion {
		if v != k.currentVersion {
			list = append(list, v)
		}
	}
	slices.Sort(list)
	return append(list, k.currentVersion)
}

// SealWithVersion implements [KEKStore].
func (k *memoryKEKs) SealWithVersion(random io.Reader, version uint16, b SealBinding, compact []byte) ([]byte, error) {
	aead, ok := k.aeadByVersion[version]
	if !ok {
		return nil, fmt.Errorf("sealing private key: this node does not have KEK version %d", version)
	}
	if len(compact) == 0 {
		return nil, errors.New("sealing private key: key is empty")
	}
	sealed := make([]byte, kekVersionSize+nonceSize, SealedOverhead+len(compact))
	binary.BigEndian.PutUint16(sealed, version)
	if _, err := io.ReadFull(random, sealed[kekVersionSize:]); err != nil {
		return nil, fmt.Errorf("sealing private key: generating nonce: %w", err)
	}
	return aead.Seal(sealed, sealed[kekVersionSize:], compact, b.associatedData(version)), nil
}

// Open implements [KEKStore].
func (k *memoryKEKs) Open(b SealBinding, sealed []byte) ([]byte, error) {
	if len(sealed) <= SealedOverhead {
		return nil, fmt.Errorf("opening private key %s: ciphertext has %d bytes, want more than %d",
			b.Label, len(sealed), SealedOverhead)
	}
	version := binary.BigEndian.Uint16(sealed)
	aead, ok := k.aeadByVersion[version]
	if !ok {
		return nil, fmt.Errorf("opening private key %s: it needs KEK version %d, which this node does not have",
			b.Label, version)
	}
	rest := sealed[kekVersionSize:]
	compact, err := aead.Open(nil, rest[:nonceSize], rest[nonceSize:], b.associatedData(version))
	if err != nil {
		return nil, fmt.Errorf("opening private key %s: "+
			"it was altered or sealed for another key, or this node's KEK version %d is wrong", b.Label, version)
	}
	return compact, nil
}

// MAC implements [KEKStore].
func (k *memoryKEKs) MAC(version uint16, text []byte) (mac [32]byte, err error) {
	key, ok := k.macKeyByVersion[version]
	if !ok {
		return mac, fmt.Errorf("computing MAC: this node does not have KEK version %d", version)
	}
	h := hmac.New(sha256.New, key[:])
	h.Write(text) // never fails
	return [32]byte(h.Sum(nil)), nil
}

// associatedData encodes b and the KEK version. Strings are length-prefixed, so different bindings
// never have the same encoding.
func (b SealBinding) associatedData(version uint16) []byte {
	data := []byte("authd private key 1\x00")
	data = binary.BigEndian.AppendUint16(data, version)
	data = binary.AppendUvarint(data, uint64(len(b.Owner)))
	return append(data, b.Owner+b.Label...)
}

// String describes the store without revealing its keys.
func (k *memoryKEKs) String() string {
	return fmt.Sprintf("KEK store at version %d", k.currentVersion)
}

// Format implements [fmt.Formatter] without revealing the keys, for every verb.
func (k *memoryKEKs) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, k.String()) }

// maxKEKFileSize limits the size of a KEK file in bytes. Each version takes about 50.
const maxKEKFileSize = 64 << 10

// readKEKFile checks the permissions of a KEK file and reads it once.
func readKEKFile(path string) (*memoryKEKs, fs.FileInfo, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO would block
	if err != nil {
		return nil, nil, fmt.Errorf("opening KEK file: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, nil, fmt.Errorf("opening KEK file: %w", err)
	}
	if err := CheckSecretFile(path, info); err != nil {
		return nil, nil, fmt.Errorf("opening KEK file: %w", err)
	}
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(f), maxKEKFileSize+1))
	defer clear(text)
	if err != nil {
		return nil, nil, fmt.Errorf("reading KEK file: %w", err)
	}
	keks, err := parseKEKFile(text)
	if err != nil {
		return nil, nil, fmt.Errorf("reading KEK file %s: %w", path, err)
	}
	return keks, info, nil
}

// CheckSecretFile returns an error unless info describes a regular file that only its owner can
// access. A file owned by root may also be group-readable: systemd credentials and Kubernetes
// secrets are such files, and only root can choose their group.
func CheckSecretFile(path string, info fs.FileInfo) error {
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}
	forbidden := fs.FileMode(0o077)
	if stat, ok := info.Sys().(*syscall.Stat_t); ok && stat.Uid == 0 {
		forbidden = 0o037
	}
	if mode := info.Mode().Perm(); mode&forbidden != 0 {
		return fmt.Errorf("%s has mode %04o, which gives other users access: chmod 600 it, "+
			"and replace the key if they could have read it", path, mode)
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

// EmptyKEKStore returns a store that holds no key.
func EmptyKEKStore() KEKStore { return &memoryKEKs{} }

func parseKEKFile(text []byte) (*memoryKEKs, error) {
	if len(text) > maxKEKFileSize {
		return nil, fmt.Errorf("more than %d bytes", maxKEKFileSize)
	}
	k := &memoryKEKs{aeadByVersion: map[uint16]cipher.AEAD{}, macKeyByVersion: map[uint16][32]byte{}}
	for number, line := range kekLines(string(text)) {
		if err := k.addLine(line); err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
	}
	if len(k.aeadByVersion) == 0 {
		return nil, errors.New(`no key: want lines "version base64(32 bytes)"`)
	}
	return k, nil
}

// kekLines yields the number and content of each line of text that should hold a KEK. It skips
// blank lines, comments, and the age and PEM keys that an operator's recovery file also contains.
func kekLines(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		number, inPEM := 0, false
		for line := range strings.Lines(text) {
			number++
			line = strings.TrimSpace(line)
			isBegin := strings.HasPrefix(line, "-----BEGIN ")
			isEnd := strings.HasPrefix(line, "-----END ")
			staysInPEM := inPEM && !isEnd
			inPEM = staysInPEM || isBegin
			isComment := line == "" || strings.HasPrefix(line, "#")
			if inPEM || isEnd || isComment || strings.HasPrefix(line, "AGE-SECRET-KEY-") {
				continue
			}
			if !yield(number, line) {
				return
			}
		}
	}
}

// KEKsFromRecoveryFile returns the KEKs in a recovery file, in the format that [OpenKEKFile] reads.
func KEKsFromRecoveryFile(recovery []byte) (file []byte) {
	for _, line := range kekLines(string(recovery)) {
		file = append(file, line+"\n"...)
	}
	return file
}

// addLine parses one line of a KEK file and makes its key the current one. Errors never quote the
// line, because it is secret.
func (k *memoryKEKs) addLine(line string) error {
	if !utf8.ValidString(line) {
		return textfile.ErrNotUTF8
	}
	fields := strings.Fields(line)
	if len(fields) != 2 {
		return fmt.Errorf("%d fields, want a version and a key", len(fields))
	}
	version, err := strconv.ParseUint(fields[0], 10, 16)
	if err != nil || version == 0 {
		return errors.New("version is not a number from 1 to 65535")
	}
	if _, dup := k.aeadByVersion[uint16(version)]; dup {
		return fmt.Errorf("duplicate version %d", version)
	}
	key, err := base64.StdEncoding.Strict().DecodeString(fields[1])
	if err != nil {
		return fmt.Errorf("key of version %d is not base64", version)
	}
	defer clear(key)
	if len(key) != kekSize {
		return fmt.Errorf("key of version %d has %d bytes, want %d", version, len(key), kekSize)
	}
	k.aeadByVersion[uint16(version)] = newAEAD(key)
	k.macKeyByVersion[uint16(version)] = deriveMACKey(key)
	k.currentVersion = uint16(version)
	return nil
}
