package node

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"filippo.io/age"

	"authd/cluster"
	"authd/internal/textfile"
	"authd/keys"
	"authd/state/nodes"
)

// A recoveryFile holds all that a restore needs besides a backup, so that operators have only one
// file to keep safe. Commands that read one of these keys from a file also accept the recovery file.
//
// The age package deprecates X25519 keys, because they are not post-quantum. But operators have
// stored them, and Debian 12's age program cannot open a backup with a newer kind.
type recoveryFile struct {
	ca        nodes.CA
	backupKey *age.X25519Identity
	kek       []byte // the lines of a KEK file, or nil if a program prints them
}

const recoveryFileHeader = `# Recovery file of your authd cluster.
# Store it securely and apart from your backups: anyone with both can send mail as any of your customers.
# If all nodes are lost, copy it to /root/authd-recovery.key on a new machine, and run:
#   authd init --restore BACKUP

`

const noKEKComment = "# The key-encryption key is not in this file. Add --kek-command to the command above.\n"

func (r recoveryFile) encode() []byte {
	text := fmt.Appendf(nil, "%s%s# public key: %s\n%s\n%s",
		recoveryFileHeader, cluster.EncodeCA(r.ca), r.backupKey.Recipient(), r.backupKey, r.kek)
	if r.kek == nil {
		text = append(text, noKEKComment...)
	}
	return text
}

// readRecoveryFile reads the recovery file at path. Only the backup key is required.
func readRecoveryFile(path string) (r recoveryFile, err error) {
	text, err := textfile.ReadTrimmed(path)
	if err != nil {
		return r, err
	}
	defer clear(text)
	first, _, _ := strings.Cut(string(ageIdentityLines(text)), "\n")
	if r.backupKey, err = age.ParseX25519Identity(first); err != nil {
		return r, fmt.Errorf("%s is not a complete recovery file: copy it again, "+
			"or move it away to start with new keys", path)
	}
	r.ca, _ = cluster.ReadCA(path)
	r.kek = keys.KEKsFromRecoveryFile(text)
	return r, nil
}

// dropOldKEKs removes old versions of the key-encryption key from r, because they may have been
// stolen. It keeps the oldest version that either the CA or a backup needs, and all later ones.
// needed lists the backup's versions, and if it is empty, nothing is removed. Invalid lines stay,
// so that they are reported when the keys are parsed.
func (r *recoveryFile) dropOldKEKs(needed []uint16) {
	if len(needed) == 0 {
		return
	}
	oldest := slices.Min(needed)
	if r.ca.SealedKey != nil {
		oldest = min(oldest, keys.SealingKEKVersion(r.ca.SealedKey))
	}
	var kept []byte
	for line := range bytes.Lines(r.kek) {
		if kek, err := keys.ParseKEKs(line); err != nil || kek.Versions()[0] >= oldest {
			kept = append(kept, line...)
		}
	}
	r.kek = kept
}

// newKEKLine returns a new random key-encryption key with the given version, as a line of the file
// that holds those keys.
func newKEKLine(version uint16) []byte {
	var key [32]byte
	rand.Read(key[:])
	return fmt.Appendf(nil, "%d %s\n", version, base64.StdEncoding.EncodeToString(key[:]))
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
