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
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// A backup ends with a seal, an HMAC of its snapshot that only a node with the KEK can compute.
// Without it, an attacker who controls the host that saves backups, or their storage, could add an
// access token to a backup and wait for a restore.

const (
	backupSealPrefix = "authd-seal "
	backupSealLength = len(backupSealPrefix) + 2*sha256.Size + 1 // including the final newline
)

// Backups saves the cluster's whole state. A [Restore] builds a new cluster from the result.
type Backups struct{ node *Node }

// A contextWriter is a writer that fails once its context is done.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c contextWriter) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.w.Write(b)
}

// A SealStrippingReader reads the snapshot in a backup and strips the trailing seal.
type SealStrippingReader struct {
	r    *bufio.Reader
	sum  hash.Hash
	seal string // set at EOF; empty if the backup has no seal
}

// NewSealStrippingReader returns a SealStrippingReader for the backup in r, which need not have a
// seal.
func NewSealStrippingReader(r io.Reader) *SealStrippingReader {
	return &SealStrippingReader{r: bufio.NewReaderSize(r, 64<<10), sum: sha256.New()}
}

// Read implements [io.Reader]. It withholds the last backupSealLength bytes until it knows whether
// they are the seal.
func (s *SealStrippingReader) Read(b []byte) (n int, err error) {
	peeked, err := s.r.Peek(backupSealLength + 1)
	limit := s.r.Buffered() - backupSealLength
	if err == io.EOF {
		limit = len(peeked)
		if limit == backupSealLength && strings.HasPrefix(string(peeked), backupSealPrefix) {
			s.seal = string(peeked)
			_, _ = s.r.Discard(limit) // cannot fail, because the bytes are buffered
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

// Save writes a consistent snapshot of the state that this node has applied, followed by a seal,
// and returns the snapshot's index. If the cluster has no root secret yet, the seal is omitted.
func (b *Backups) Save(ctx context.Context, w io.Writer) (index uint64, err error) {
	st, sum := b.node.State(), sha256.New()
	// Check the KEK first, because the API cannot report an error to its client after the first
	// byte.
	if _, err := b.node.Keyring.SealingKEKVersion(); err != nil {
		return 0, fmt.Errorf("sealing snapshot: %w", err)
	}
	if err := st.WriteSnapshot(contextWriter{ctx, io.MultiWriter(w, sum)}); err != nil {
		return 0, fmt.Errorf("saving snapshot: %w", err)
	}
	seal, err := computeSeal(b.node.Keyring, st, sum.Sum(nil))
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

// computeSeal returns the seal for a snapshot of st whose SHA-256 hash is sum. The HMAC key is
// derived from the root secret in st, which can be decrypted only with the KEK.
func computeSeal(kr *keyring.Keyring, st state.State, sum []byte) (string, error) {
	key, err := kr.DerivedKeyFromState(st, "backups")
	if err != nil {
		return "", err
	}
	mac := hmac.New(sha256.New, key[:])
	mac.Write(sum)
	return backupSealPrefix + hex.EncodeToString(mac.Sum(nil)) + "\n", nil
}

// VerifySeal returns an error if the seal is missing or invalid, in which case an attacker without
// the KEK may have written the backup. st is the state that was read from s.
//
// It also rejects a seal under a KEK version that was stolen according to ca, which must come from
// the recovery file, never from the backup. ca may be zero.
func (s *SealStrippingReader) VerifySeal(kr *keyring.Keyring, st state.State, ca nodes.CA) error {
	if s.seal == "" {
		return errors.New("the backup has no integrity seal, so an attacker may have added an access token to it. " +
			"Use another backup")
	}
	oldest, err := oldestTrustedKEKVersion(ca)
	if err != nil {
		return fmt.Errorf("parsing CA certificate: %w", err)
	}
	root, _ := st.Nodes().Secret(nodes.RootSecretName)
	if version := keys.SealingKEKVersion(root.Sealed); int(version) < oldest {
		return fmt.Errorf("the backup is sealed under KEK version %d, which was stolen, so the thief may have "+
			"forged it. Use a later backup. If you trust this one, restore it on a new machine with the previous "+
			"recovery file, and then run: authd node recover-compromised", version)
	}
	want, err := computeSeal(kr, st, s.sum.Sum(nil))
	if err != nil {
		return fmt.Errorf("verifying the backup's integrity seal: %w", err)
	}
	if !hmac.Equal([]byte(want), []byte(s.seal)) {
		return errors.New("the backup's integrity seal is invalid: the file was modified after it was saved. " +
			"Use an older backup, and find out who can write to your backups")
	}
	return nil
}
