package node

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"authd/keys"
)

// The recovery file holds the secrets that no backup contains: the backup decryption key, the KEKs
// and the cluster's CA. Operators thus have only one file to keep safe. Commands that read one of
// these keys from a file also accept the recovery file.

const recoveryFileHeader = `# Recovery file of your authd cluster. Store it securely and apart from your backups: anyone with both can send mail
# as any of your customers. If all nodes are lost, copy it to %s on a new machine, and run:
#   authd init --restore BACKUP

`

// writeRecoveryFile combines the key files in dir into a recovery file at path, unless that exists.
func writeRecoveryFile(dir, path string, withKEK bool) error {
	text := fmt.Appendf(nil, recoveryFileHeader, path)
	for _, name := range []string{"backup.key", "kek", "ca.pem", "ca.key"} {
		if name == "kek" && !withKEK {
			text = append(text, "# The key-encryption key is not in this file. Add --kek-command to the command above.\n"...)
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
func extractRecoveryFile(path, dir string, withKEK bool) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer clear(text)
	var certificate, private []byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			certificate = pem.EncodeToMemory(block)
		} else {
			private = pem.EncodeToMemory(block)
		}
	}
	parts := map[string][]byte{"backup.key": ageIdentityLines(text), "kek": keys.KEKsFromRecoveryFile(text), "ca.pem": certificate, "ca.key": private}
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
