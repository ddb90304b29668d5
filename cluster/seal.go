package cluster

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"strings"

	"authd/cluster/keyring"
	"authd/cluster/state"
)

// A backup has a seal behind its snapshot, which only a node with the key-encryption key can make. Without it, whoever has the
// machine that saves backups, or the store with them, could add an access token to one, and wait for a restore.

const (
	sealPrefix = "authd-seal "
	sealLength = len(sealPrefix) + 2*sha256.Size + 1 // with the line feed at its end
)

// SealReader reads the snapshot of a backup, without the seal behind it.
type SealReader struct {
	r    *bufio.Reader
	sum  hash.Hash
	seal string // known at the end; empty: there is none
}

// NewSealReader reads from a backup, with or without a seal.
func NewSealReader(r io.Reader) *SealReader {
	return &SealReader{r: bufio.NewReaderSize(r, 64<<10), sum: sha256.New()}
}

// Read implements io.Reader. It holds back as many bytes as a seal has, until there are more.
func (s *SealReader) Read(b []byte) (n int, err error) {
	peeked, err := s.r.Peek(sealLength + 1)
	limit := s.r.Buffered() - sealLength
	if err == io.EOF {
		if limit = len(peeked); limit == sealLength && strings.HasPrefix(string(peeked), sealPrefix) {
			s.seal = string(peeked)
			_, _ = s.r.Discard(limit) // it is there
			limit = 0
		}
		if limit == 0 {
			return 0, io.EOF
		}
	} else if err != nil {
		return 0, err
	}
	n, err = s.r.Read(b[:min(len(b), limit)])
	s.sum.Write(b[:n])
	return n, err
}

// Save writes a consistent snapshot of the cluster's state, as this node has applied it, with a seal behind it. A cluster that
// has no secrets yet makes no seal.
func (b *Backups) Save(ctx context.Context, w io.Writer) (index uint64, err error) {
	st, sum := b.replica.State(), sha256.New()
	// After the first byte, the API can no longer send an error to its client.
	if _, err := b.keyring.KEKVersion(); err != nil {
		return 0, fmt.Errorf("sealing snapshot: %w", err)
	}
	if err := st.WriteSnapshot(contextWriter{ctx, io.MultiWriter(w, sum)}); err != nil {
		return 0, fmt.Errorf("saving snapshot: %w", err)
	}
	seal, err := b.computeSeal(st, sum.Sum(nil))
	if errors.Is(err, keyring.ErrNoSecret) {
		return st.Index(), nil
	}
	if err == nil {
		_, err = io.WriteString(w, seal)
	}
	if err != nil {
		return 0, fmt.Errorf("sealing snapshot: %w", err)
	}
	return st.Index(), nil
}

// sealOf makes the seal of a snapshot with a sum. The key comes from the snapshot's own root secret, which opens only with the
// key-encryption key.
func (b *Backups) computeSeal(st state.State, sum []byte) (string, error) {
	key, err := b.keyring.DerivedKeyFromState(st, "backups")
	if err != nil {
		return "", err
	}
	mac := hmac.New(sha256.New, key[:])
	mac.Write(sum)
	return sealPrefix + hex.EncodeToString(mac.Sum(nil)) + "\n", nil
}

// checkSeal says why somebody without the key-encryption key may have written a backup; nil: nobody has.
func (b *Backups) verifySeal(st state.State, r *SealReader) error {
	if r.seal == "" {
		return errors.New("the backup has no seal, so a thief may have added an access token to it. If you know who wrote it: authd backup restore FILE --unsealed")
	}
	want, err := b.computeSeal(st, r.sum.Sum(nil))
	if err != nil {
		return fmt.Errorf("checking the seal of the backup: %w", err)
	}
	if !hmac.Equal([]byte(want), []byte(r.seal)) {
		return errors.New("the seal of the backup is wrong: somebody changed the backup after it was saved. Take an older one, and find out who can write to your backups")
	}
	return nil
}
