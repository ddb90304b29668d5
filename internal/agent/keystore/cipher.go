package keystore

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"authd/internal/atomicfile"
	"authd/internal/textfile"
)

const (
	cacheKeySize  = 32
	nonceSize     = 12 // at the start of each sealed value
	labelHashSize = 4
	queryHashSize = 16
	maxValueSize  = 64 << 10 // exceeds the size of any key set
)

// A cacheCipher encrypts the agent's file of keys, so that the file is useless without the
// encryption key. The names in the file are keyed hashes. Each value is encrypted with AES-256-GCM
// and bound to its name, so an attacker who can write the file cannot give one domain the keys of
// another.
type cacheCipher struct {
	key  []byte
	aead cipher.AEAD
}

func newCacheCipher(key []byte) *cacheCipher {
	block, _ := aes.NewCipher(key)                 // the size is right
	aead, _ := cipher.NewGCMWithRandomNonce(block) // and so is the cipher
	return &cacheCipher{key, aead}
}

// keyOf returns the database key under which the key set for q is stored. It begins with a hash for
// each label of the From domain, from right to left. So the database keys of shop.example and all
// its subdomains share a prefix.
func (c *cacheCipher) keyOf(q Query) (key []byte) {
	h := hmac.New(sha256.New, c.key)
	for _, label := range slices.Backward(strings.Split(q.FromDomain, ".")) {
		h.Write([]byte("." + label))
		key = h.Sum(key)[:len(key)+labelHashSize]
	}
	h.Write([]byte("\n" + q.Tenant))
	return h.Sum(key)[:len(key)+queryHashSize]
}

// prefixOf returns the prefix of the keys of all queries at and below name.
func (c *cacheCipher) prefixOf(name string) []byte {
	key := c.keyOf(Query{FromDomain: name})
	return key[:len(key)-queryHashSize]
}

// hashSource returns a keyed hash of [Options.Source], which includes the agent's token. The file of
// keys stores that hash, so that the agent notices a new token without storing the old one.
func (c *cacheCipher) hashSource(source string) []byte {
	h := hmac.New(sha256.New, c.key)
	h.Write([]byte("source\n" + source)) // what keyOf hashes begins with a dot
	return h.Sum(nil)
}

// seal returns v as encrypted JSON. The result is bound to name, the database key under which it
// will be stored, and cannot be decrypted with another name.
func (c *cacheCipher) seal(name []byte, v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return c.sealBytes(name, text), nil
}

// sealBytes encrypts text for [cacheCipher.open].
func (c *cacheCipher) sealBytes(name, text []byte) []byte { return c.aead.Seal(nil, nil, text, name) }

// unseal decodes a result of [cacheCipher.seal] into v. Its errors match [errDamaged].
func (c *cacheCipher) unseal(name, value []byte, v any) error {
	text, err := c.open(nil, name, value)
	if err != nil {
		return damaged(err)
	}
	return damaged(json.Unmarshal(text, v))
}

// open appends the decrypted value to dst.
func (c *cacheCipher) open(dst, name, value []byte) ([]byte, error) {
	if len(name)+len(value) > maxValueSize { // a damaged length could otherwise exhaust the memory
		return nil, errors.New("a value is too large")
	}
	return c.aead.Open(dst, nil, value, name)
}

// loadOrStoreKey reads the hexadecimal key in path. If the file does not exist, it stores key there.
func loadOrStoreKey(path string, key []byte) ([]byte, error) {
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
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	return key, atomicfile.WriteBytes(path, fmt.Appendf(nil, "%x\n", key))
}
