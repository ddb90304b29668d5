package keyclient

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const keySize = 32

// A Sealer encrypts private keys at rest with AES-256-GCM. It is safe for concurrent use.
type Sealer struct {
	key  []byte
	aead cipher.AEAD
}

// OpenSealer returns a Sealer with the key in keyFile, which it creates if necessary.
func OpenSealer(keyFile string) (*Sealer, error) {
	key, err := loadOrCreateKey(keyFile)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, err
	}
	return &Sealer{key, aead}, nil
}

// Seal encrypts plaintext and binds it to name, so that an attacker who can write the files cannot
// give one domain the keys of another.
func (s *Sealer) Seal(name string, plaintext []byte) []byte {
	return s.aead.Seal(nil, nil, plaintext, []byte(name))
}

// Open decrypts the result of [Sealer.Seal] for the same name.
func (s *Sealer) Open(name string, ciphertext []byte) ([]byte, error) {
	return s.aead.Open(nil, nil, ciphertext, []byte(name))
}

// Hash returns a keyed hash of text in hexadecimal, for file names that must not reveal a domain.
func (s *Sealer) Hash(text string) string {
	h := hmac.New(sha256.New, s.key)
	h.Write([]byte(text))
	return hex.EncodeToString(h.Sum(nil))
}

// loadOrCreateKey reads the hexadecimal key in path. If the file does not exist, it generates a key
// and stores it there.
func loadOrCreateKey(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err == nil {
		key, err := hex.DecodeString(strings.TrimSpace(string(text)))
		if err != nil || len(key) != keySize {
			return nil, fmt.Errorf("%s must have %d hexadecimal digits and nothing else; delete it, and a new one is created at the next start", path, 2*keySize)
		}
		return key, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	key := make([]byte, keySize)
	if _, err := rand.Read(key); err != nil {
		return nil, err
	}
	if err := PrivateDir(filepath.Dir(path)).WriteFile(filepath.Base(path), []byte(hex.EncodeToString(key)+"\n")); err != nil {
		return nil, err
	}
	return key, nil
}
