package node

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"filippo.io/age"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/cmdenv"
	"authd/keys"
)

// Backups can be encrypted to an age public key whose private key is neither on a node nor on the
// machine that saves them. An attacker who steals that machine or the backup store then learns
// nothing, not even the customers' names. The age program can also decrypt the files.

// ageMagic is the prefix of every age-encrypted file.
const ageMagic = "age-encryption.org/"

// ParseRecipients parses age public keys.
func ParseRecipients(texts []string) (list []age.Recipient, err error) {
	for _, text := range texts {
		parsed, err := age.ParseRecipients(strings.NewReader(text))
		if err != nil {
			// Do not quote the text, which may be a private key.
			return nil, cmdenv.Usagef("--recipient is not an age public key (age1...): " +
				"to derive one from a private key, run: age-keygen -y FILE")
		}
		list = append(list, parsed...)
	}
	return list, nil
}

func readAgeIdentities(path string) ([]age.Identity, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	defer clear(text)
	list, err := age.ParseIdentities(bytes.NewReader(ageIdentityLines(text)))
	if err != nil {
		// Do not include err, which may contain part of the key.
		return nil, fmt.Errorf("%s contains no age private key (AGE-SECRET-KEY-...)", path)
	}
	return list, nil
}

// SaveSnapshot writes snapshot to path, encrypted to recipients if there are any. It reads the file
// back to verify it before renaming it to path, so a file under that name is always complete.
func SaveSnapshot(snapshot io.Reader, path string, recipients []age.Recipient) (size int64, summary string, err error) {
	f, err := os.CreateTemp(filepath.Dir(path), ".authd-snapshot-*")
	if err != nil {
		return 0, "", fmt.Errorf("saving snapshot: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
	}()
	written := &Backup{Path: f.Name()}
	if len(recipients) > 0 {
		written.identities, err = encryptBackup(f, snapshot, recipients)
	} else {
		_, err = io.Copy(f, snapshot)
	}
	if err == nil {
		err = f.Sync()
	}
	info, statErr := f.Stat()
	if err = errors.Join(err, statErr, f.Close()); err != nil {
		return 0, "", fmt.Errorf("saving snapshot: %w", err)
	}
	if summary, err = written.Summary(); err != nil {
		return 0, "", fmt.Errorf("saving snapshot: received data is corrupt: %w", err)
	}
	if err = os.Rename(f.Name(), path); err != nil {
		return 0, "", fmt.Errorf("saving snapshot: %w", err)
	}
	return info.Size(), summary, nil
}

// encryptBackup encrypts src to recipients. It returns an identity that decrypts only this file,
// without the recipients' private keys.
func encryptBackup(w io.Writer, src io.Reader, recipients []age.Recipient) ([]age.Identity, error) {
	var fileKey []byte
	var wrapped []age.Recipient
	for _, r := range recipients {
		wrapped = append(wrapped, fileKeyRecorder{r, &fileKey})
	}
	out, err := age.Encrypt(w, wrapped...)
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(out, src)
	return []age.Identity{age.NewInjectedFileKeyIdentity(fileKey)}, errors.Join(err, out.Close())
}

// A fileKeyRecorder is an [age.Recipient] that records the file key that it wraps.
type fileKeyRecorder struct {
	age.Recipient
	fileKey *[]byte
}

func (rec fileKeyRecorder) WrapWithLabels(fileKey []byte) (wrapped []*age.Stanza, labels []string, err error) {
	*rec.fileKey = bytes.Clone(fileKey)
	if r, ok := rec.Recipient.(age.RecipientWithLabels); ok {
		return r.WrapWithLabels(fileKey)
	}
	wrapped, err = rec.Wrap(fileKey)
	return wrapped, nil, err
}

// AgeIdentityFlag is the --identity flag of commands that read backups.
type AgeIdentityFlag struct {
	Identity string `type:"existingfile" placeholder:"FILE" help:"File with the age private key that decrypts the backup."`
}

// recoveryFilePath returns the flag's value if it names a recovery file, which also contains KEKs.
// Otherwise it returns "".
func (flag AgeIdentityFlag) recoveryFilePath() string {
	text, err := os.ReadFile(flag.Identity)
	defer clear(text)
	if err != nil || len(keys.KEKsFromRecoveryFile(text)) == 0 {
		return ""
	}
	return flag.Identity
}

// A Backup is a snapshot file, which may be encrypted.
type Backup struct {
	Path       string
	identities []age.Identity
}

// FindBackup returns the backup at path or, if path is a directory, the newest *.snapshot file in
// it. It also reads the private key if the flag is set.
func (flag AgeIdentityFlag) FindBackup(path string) (*Backup, error) {
	info, err := os.Stat(path)
	if err == nil && info.IsDir() {
		path, err = newestBackup(path)
	}
	if err != nil {
		return nil, err
	}
	b := &Backup{Path: path}
	if flag.Identity != "" {
		if b.identities, err = readAgeIdentities(flag.Identity); err != nil {
			return nil, fmt.Errorf("reading --identity: %w", err)
		}
	}
	return b, nil
}

// Open returns a reader of the snapshot, decrypting it if necessary.
func (b *Backup) Open() (io.ReadCloser, error) {
	f, err := os.Open(b.Path)
	if err != nil {
		return nil, fmt.Errorf("reading snapshot: %w", err)
	}
	in := bufio.NewReader(f)
	plain := io.Reader(in)
	if head, _ := in.Peek(len(ageMagic)); string(head) == ageMagic {
		plain, err = b.decrypt(in)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("reading snapshot %s: %w", b.Path, err), f.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{plain, f}, nil
}

func (b *Backup) decrypt(in io.Reader) (io.Reader, error) {
	if len(b.identities) == 0 {
		return nil, errors.New("the backup is encrypted: specify its private key file with --identity")
	}
	plain, err := age.Decrypt(in, b.identities...)
	if _, isMismatch := errors.AsType[*age.NoIdentityMatchError](err); isMismatch {
		return nil, errors.New("the private key in --identity does not decrypt this backup")
	}
	if err != nil {
		return nil, fmt.Errorf("the backup's encryption header is corrupt or truncated: %w", err)
	}
	return plain, nil
}

// readState reads and verifies the whole snapshot. The returned reader can verify the seal.
func (b *Backup) readState() (state.State, *cluster.SealStrippingReader, error) {
	in, err := b.Open()
	if err != nil {
		return state.State{}, nil, err
	}
	defer in.Close()
	r := cluster.NewSealStrippingReader(in)
	st, err := state.ReadUntrustedSnapshot(r)
	if err != nil {
		return state.State{}, nil, fmt.Errorf("reading snapshot %s: %w", b.Path, err)
	}
	return st, r, nil
}

// Summary reads the whole snapshot and returns a one-line description of it.
func (b *Backup) Summary() (string, error) {
	st, _, err := b.readState()
	if err != nil {
		return "", err
	}
	return summarizeSnapshot(st), nil
}

// newestBackup returns the path of the most recently modified *.snapshot file in dir.
func newestBackup(dir string) (newest string, err error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	var last time.Time
	for _, f := range files {
		if filepath.Ext(f.Name()) != ".snapshot" {
			continue
		}
		info, err := f.Info()
		if err != nil {
			return "", err
		}
		if modTime := info.ModTime(); !modTime.Before(last) {
			newest = filepath.Join(dir, f.Name())
			last = modTime
		}
	}
	if newest == "" {
		return "", fmt.Errorf("%s contains no backup (*.snapshot)", dir)
	}
	return newest, nil
}
