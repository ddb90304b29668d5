package node

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"authd/api/english"
	"authd/cluster"
	"authd/cluster/keyring"
	"authd/internal/atomicfile"
	"authd/internal/cmdenv"
	"authd/internal/textfile"
	"authd/keys"
	"authd/state"
)

// Backups can be encrypted to an age public key whose private key is neither on a node nor on the
// machine that saves them. An attacker who steals that machine or the backup store then learns
// nothing, not even the customers' names. The age program can also decrypt the files.

// ageMagic is the prefix of every age-encrypted file.
const ageMagic = "age-encryption.org/"

// ParseRecipients parses age public keys.
func ParseRecipients(texts []string) (list []age.Recipient, err error) {
	for _, text := range texts {
		//lint:ignore SA1019 Recovery files have X25519 keys.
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
	text, err := textfile.ReadTrimmed(path)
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
	err = atomicfile.Write(path, func(f *os.File) (err error) {
		written := &Backup{Path: f.Name()}
		if len(recipients) > 0 {
			written.identities, err = encryptBackup(f, snapshot, recipients)
		} else {
			_, err = io.Copy(f, snapshot)
		}
		if err != nil {
			return err
		}
		if summary, err = written.Summary(); err != nil {
			return fmt.Errorf("received data is corrupt: %w", err)
		}
		size, err = f.Seek(0, io.SeekEnd)
		return err
	})
	if err != nil {
		return 0, "", fmt.Errorf("saving snapshot: %w", err)
	}
	return size, summary, nil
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

// AgeIdentityFlag is the --identity flag, which names the key of a backup.
type AgeIdentityFlag struct {
	Identity string `type:"existingfile" placeholder:"FILE" help:"Recovery file, or another file with the age private key that decrypts the backup."`
}

// recoveryFilePath returns the flag's value if it names a recovery file, which also contains the
// key-encryption keys. Otherwise it returns "".
func (flag AgeIdentityFlag) recoveryFilePath() string {
	text, err := textfile.Read(flag.Identity)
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
		return nil, errors.New("the backup is encrypted: specify the recovery file, or its own key, with --identity")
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

// readState reads and verifies the whole snapshot. The returned reader can then verify the HMAC at
// the end of the backup, which detects a forgery.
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

// Summary verifies the checksums of the whole snapshot, and returns a one-line description of it. It
// does not load the state, because a node that has the same state usually runs on the same machine.
func (b *Backup) Summary() (string, error) {
	in, err := b.Open()
	if err != nil {
		return "", err
	}
	defer in.Close()
	s, err := state.SummarizeSnapshot(cluster.NewSealStrippingReader(in))
	if err != nil {
		return "", fmt.Errorf("reading snapshot %s: %w", b.Path, err)
	}
	return formatSummary(s), nil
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

func formatSummary(s state.Summary) string {
	timestamp := time.Unix(s.Time, 0).UTC().Format(time.RFC3339)
	return fmt.Sprintf("cluster %s at index %d (%s): %s, %s",
		s.ClusterID, s.Index, timestamp, english.Count(s.NumDomains, "domain"), english.Count(s.NumTenants, "tenant"))
}

// describeSnapshot returns the details that an operator compares before a restore: object counts,
// serials, the hash of the last audit event, and the state's checksum.
func describeSnapshot(st state.State) string {
	var b strings.Builder
	states := map[state.DomainState]int{}
	stages := map[string]int{}
	numKeys, serial := 0, uint32(0)
	for d := range st.Domains(state.ID{}) {
		states[d.State]++
		serial = max(serial, d.Serial)
		for k := range d.Slots() {
			numKeys++
			stages[k.Stage.String()]++
		}
	}
	b.WriteString("domains:")
	for s := state.DomainPending; s <= state.DomainLost; s++ {
		if states[s] > 0 || s == state.DomainVerified {
			fmt.Fprintf(&b, " %d %s,", states[s], s)
		}
	}
	fmt.Fprintf(&b, " highest serial %d\n", serial)
	fmt.Fprintf(&b, "keys: %d", numKeys)
	for _, stage := range slices.Sorted(maps.Keys(stages)) {
		fmt.Fprintf(&b, ", %d %s", stages[stage], strings.Replace(stage, "standby", "next", 1))
	}
	b.WriteString("\n")
	for p := range st.PlatformConfig().AllZones() {
		fmt.Fprintf(&b, "zone %s: serial %d, %s\n", p.Apex.Host(), p.Serial, english.Count(len(p.Records), "RRset"))
	}
	for p := range st.PlatformConfig().Pools() {
		fmt.Fprintf(&b, "pool %s: serial %d\n", p.ID, p.Serial)
	}
	seq, head := st.AuditLog().Head()
	fmt.Fprintf(&b, "audit log: last entry %d, hash %s\nstate checksum: %016x\n", seq, head, uint64(st.Checksum()))
	return b.String()
}

// VerifyBackupCmd implements "authd backup verify", which verifies a backup and describes its
// contents.
type VerifyBackupCmd struct {
	AgeIdentityFlag
	File       string        `arg:"" help:"Backup file, or a directory from which to take the newest *.snapshot file."`
	KEKFile    string        `xor:"kek-file" type:"existingfile" placeholder:"FILE" help:"Verify that the key-encryption key in this file decrypts the backup's private keys (default: the key in the recovery file, if --identity names one)."`
	KEKCommand string        `name:"kek-command" xor:"kek-file" placeholder:"COMMAND" help:"Like --kek-file, but read the key from this program's output."`
	MaxAge     time.Duration `placeholder:"DURATION" help:"Fail if the backup is older than this, such as 30h. An idle cluster's backups look up to an hour older than they are."`
}

func (VerifyBackupCmd) Help() string {
	return `Reads and verifies the entire file, without access to a node. The exit status is 1 if the backup
cannot be decrypted, is corrupt or is too old, so you can monitor backups with a cron job on the
machine that holds the private key. Given the key-encryption key, it also verifies the integrity
seal, which detects a forged backup:

    authd backup verify authd-2026-11-21.snapshot
    authd backup verify /srv/authd-backups --identity backup.key --kek-file kek --max-age 30h
`
}

// Run prints a description of the backup. It fails if the backup is damaged, too old, or has
// private keys that the given key-encryption key cannot decrypt.
func (c *VerifyBackupCmd) Run(env *cmdenv.Env) error {
	defer debug.SetGCPercent(debug.SetGCPercent(backupGCPercent))
	_, err := c.Verify(env)
	return err
}

// Verify is like [VerifyBackupCmd.Run], but also returns the state in the backup.
func (c *VerifyBackupCmd) Verify(env *cmdenv.Env) (none state.State, err error) {
	backup, err := c.FindBackup(c.File)
	if err != nil {
		return none, err
	}
	st, r, err := backup.readState()
	if err != nil {
		return none, err
	}
	needed := kekVersionsInUse(st)
	store, source, err := c.openKEKs(env.Ctx)
	if err != nil {
		return none, err
	}
	ca, err := cluster.ReadCA(c.Identity)
	if err != nil {
		ca, _ = cluster.ReadCA(c.KEKFile) // only a recovery file has a CA
	}
	kekResult := "The integrity seal was not checked. To detect a forgery, add --kek-file."
	if store != nil {
		result, err := verifyKEKs(st, needed, store, source)
		if err != nil {
			return none, err
		}
		if err := r.VerifySeal(keyring.New(keyring.Config{KEKs: store}), st, ca); err != nil {
			return none, fmt.Errorf("%s: %w", backup.Path, err)
		}
		kekResult = source + " " + result
	}
	if own := st.Nodes().CA().Certificate; own != nil && ca.Certificate != nil && !bytes.Equal(own, ca.Certificate) {
		return none, fmt.Errorf("the recovery file has another CA than %s, so its keys may be stolen ones. "+
			"Use the recovery file that was current when the backup was saved", backup.Path)
	}
	age := time.Since(time.Unix(st.Time(), 0)).Round(time.Second)
	fmt.Fprintf(env.Stdout, "%s: intact, %s\nsaved: %s ago\n%skey-encryption key: version %s\n",
		backup.Path, formatSummary(st.Summary()), age, describeSnapshot(st), strings.Trim(fmt.Sprint(needed), "[]"))
	fmt.Fprintln(env.Stdout, kekResult)
	if c.MaxAge > 0 && age > c.MaxAge {
		return none, fmt.Errorf("%s is older than %s", backup.Path, c.MaxAge)
	}
	return st, nil
}

// openKEKs returns the key-encryption keys with which to test the backup, and a name for their
// source. It returns a nil store if the command line names none.
func (c *VerifyBackupCmd) openKEKs(ctx context.Context) (store keys.KEKStore, source string, err error) {
	if c.KEKCommand != "" {
		store, err = runKEKCommandFlag(ctx, c.KEKCommand)
		return store, "the output of --kek-command", err
	}
	file := cmp.Or(c.KEKFile, c.recoveryFilePath())
	if file == "" {
		return nil, "", nil
	}
	if store, err = keys.OpenKEKFile(file); err != nil {
		return nil, "", fmt.Errorf("reading --kek-file: %w", err)
	}
	return store, file, nil
}

// verifyKEKs checks that store has all needed versions of the key-encryption key, and that it can
// decrypt the private keys in st. It returns a phrase that describes what was verified.
func verifyKEKs(st state.State, needed []uint16, store keys.KEKStore, source string) (string, error) {
	for _, v := range needed {
		if !slices.Contains(store.Versions(), v) {
			return "", fmt.Errorf("%s lacks version %d of the key-encryption key: "+
				"copy that line from a node's KEK file or from the recovery file", source, v)
		}
	}
	found, err := keyring.TryOpenKey(st, store)
	if err != nil {
		return "", fmt.Errorf("%s is the key-encryption key of another cluster: %w", source, err)
	}
	_, err = keyring.CheckKEK(st, store)
	switch {
	case err != nil:
		return "", fmt.Errorf("%s is the key-encryption key of another cluster: "+
			"it does not decrypt the backup's secrets", source)
	case found:
		return "decrypts the private keys", nil
	}
	return "decrypts the backup's secrets; no domain has a private key yet", nil
}

// A lastBackupMarker records the last backup saved through this node, in a file in the data
// directory. The file's only line holds the Unix time and the oldest version of the key-encryption
// key that the backup needs.
type lastBackupMarker struct{ dir string }

const backupMarkerFile = "backup-saved"

// RecordBackup records a backup that was saved at the given time and needs version kek of the
// key-encryption key.
func (m lastBackupMarker) RecordBackup(at time.Time, kek uint16) error {
	return replaceFile(filepath.Join(m.dir, backupMarkerFile), fmt.Appendln(nil, at.Unix(), kek), 0o600)
}

// LastBackup returns the values last passed to [lastBackupMarker.RecordBackup], or zero values if
// there are none.
func (m lastBackupMarker) LastBackup() (at time.Time, kek uint16) {
	var seconds int64
	text, _ := os.ReadFile(filepath.Join(m.dir, backupMarkerFile)) // a missing file makes Sscan fail
	if _, err := fmt.Sscan(string(text), &seconds, &kek); err != nil {
		return time.Time{}, 0
	}
	return time.Unix(seconds, 0), kek
}

// backupJobsFile holds the outcomes of the jobs that save backups through this node, in JSON.
const backupJobsFile = "backup-jobs"

// SetBackupJobs stores jobs.
func (m lastBackupMarker) SetBackupJobs(jobs map[string]cluster.BackupJob) error {
	text, err := json.Marshal(jobs)
	if err != nil {
		return err
	}
	return replaceFile(filepath.Join(m.dir, backupJobsFile), text, 0o600)
}

// BackupJobs returns the jobs last passed to [lastBackupMarker.SetBackupJobs], or nil.
func (m lastBackupMarker) BackupJobs() (jobs map[string]cluster.BackupJob) {
	text, _ := os.ReadFile(filepath.Join(m.dir, backupJobsFile)) // a missing file makes Unmarshal fail
	if json.Unmarshal(text, &jobs) != nil {
		return nil
	}
	return jobs
}
