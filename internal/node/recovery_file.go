package node

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"authd/cluster"
	"authd/keys"
)

// The recovery file holds all that a restore needs besides a backup: the sealed CA, the backup
// decryption key and the KEKs. Operators thus have only one file to keep safe. Commands that read
// one of these keys from a file also accept the recovery file.

const recoveryFileHeader = `# Recovery file of your authd cluster. Store it securely and apart from your backups: anyone with both can send mail
# as any of your customers. If all nodes are lost, copy it to %s on a new machine, and run:
#   authd init --restore BACKUP

`

const noKEKComment = "# The key-encryption key is not in this file. Add --kek-command to the command above.\n"

// writeRecoveryFile combines the key files in dir into a recovery file at path, unless that exists.
func writeRecoveryFile(dir, path string, withKEK bool) error {
	text := fmt.Appendf(nil, recoveryFileHeader, path)
	for _, name := range []string{cluster.CAFileName, "backup.key", "kek"} {
		if name == "kek" && !withKEK {
			text = append(text, noKEKComment...)
			continue
		}
		part, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		text = append(text, part...)
	}
	defer clear(text)
	if err := CreateSecretFile(path, text); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("writing the recovery file: %w", err)
	}
	return nil
}

// extractRecoveryFile splits the recovery file at path into key files in dir. It first empties dir,
// because an earlier attempt may have used a bad recovery file. It does nothing if path does not
// exist.
//
// Given the KEK versions of a backup, it omits those that are older than the backup and the CA
// need, because they may have been stolen. Without a backup, all versions are needed to prove who
// owns each domain.
func extractRecoveryFile(path, dir string, withKEK bool, backupVersions []uint16) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer clear(text)
	parts := map[string][]byte{"backup.key": ageIdentityLines(text), "kek": keys.KEKsFromRecoveryFile(text)}
	var oldest uint16
	if len(backupVersions) > 0 {
		oldest = slices.Min(backupVersions)
	}
	if ca, err := cluster.ReadCA(path); err == nil {
		parts[cluster.CAFileName] = cluster.EncodeCA(ca) // without it, the cluster gets a new CA
		oldest = min(oldest, keys.SealingKEKVersion(ca.SealedKey))
	}
	parts["kek"] = dropKEKsBelow(parts["kek"], oldest)
	if !withKEK {
		delete(parts, "kek")
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	for name, part := range parts {
		if len(part) == 0 {
			return fmt.Errorf("%s is not a complete recovery file: copy it again, or move it away to start with new keys. "+
				"If a program prints the cluster's key-encryption key, use --kek-command", path)
		}
		if err := CreateSecretFile(filepath.Join(dir, name), part); err != nil {
			return err
		}
	}
	return nil
}

// dropKEKsBelow returns a KEK file without the versions below oldest. It keeps invalid lines, which
// are reported when the file is opened.
func dropKEKsBelow(file []byte, oldest uint16) (lines []byte) {
	for line := range bytes.Lines(file) {
		if kek, err := keys.ParseKEKs(line); err != nil || kek.Versions()[0] >= oldest {
			lines = append(lines, line...)
		}
	}
	return lines
}

// ageIdentityLines returns the lines of text that hold age private keys, omitting the other keys in
// a recovery file.
func ageIdentityLines(text []byte) (lines []byte) {
	for line := range bytes.Lines(text) {
		if bytes.HasPrefix(line, []byte("AGE-SECRET-KEY-")) {
			lines = append(lines, line...)
		}
	}
	return lines
}
