package node

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/state"
	"authd/state/accounts"
	"authd/test/testnet"
)

// newAgeKey generates an age key pair, and returns the public key and a file with the private key.
func newAgeKey(t *testing.T) (public, file string) {
	t.Helper()
	//lint:ignore SA1019 See recoveryFile.
	pair, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return pair.Recipient().String(), writeFile(t, "backup.key", "# of a test\n"+pair.String()+"\n")
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// saveEncrypted saves the test snapshot, encrypted to the given public keys.
func saveEncrypted(t *testing.T, public ...string) (path string, encrypted []byte) {
	t.Helper()
	recipients, err := ParseRecipients(public)
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "x.snapshot")
	size, summary, err := SaveSnapshot(bytes.NewReader(testSnapshot(t)), path, recipients)
	if err != nil || !strings.Contains(summary, "1 tenant") {
		t.Fatalf("SaveSnapshot() = %q, %v, want a summary with 1 tenant", summary, err)
	}
	encrypted, err = os.ReadFile(path)
	if err != nil || int64(len(encrypted)) != size {
		t.Fatalf("read %d bytes (error %v), want the reported %d", len(encrypted), err, size)
	}
	if bytes.Contains(encrypted, []byte("Acme")) {
		t.Fatalf("the backup contains plaintext:\n%q", encrypted)
	}
	return path, encrypted
}

// runInspect runs c and returns its output.
func runInspect(c VerifyBackupCmd) (string, error) {
	var out bytes.Buffer
	err := c.Run(&cmdenv.Env{Stdout: &out})
	return out.String(), err
}

func TestEachRecipientCanDecryptBackup(t *testing.T) {
	program := testnet.RequirePrograms(t, "age")[0]
	first, firstKey := newAgeKey(t)
	second, secondKey := newAgeKey(t)
	path, _ := saveEncrypted(t, first, second)
	for _, key := range []string{firstKey, secondKey} {
		out, err := runInspect(VerifyBackupCmd{File: path, AgeIdentityFlag: AgeIdentityFlag{key}})
		if err != nil || !strings.Contains(out, "intact, cluster test") {
			t.Errorf("backup verify = %s, %v, want a complete backup of cluster test", out, err)
		}
		if out, err := exec.Command(program, "--decrypt", "--identity", key, path).Output(); err != nil ||
			!bytes.Equal(out, testSnapshot(t)) {
			t.Errorf("age --decrypt = %d bytes, %v, want the test snapshot", len(out), err)
		}
	}
	hybrid, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	path, _ = saveEncrypted(t, hybrid.Recipient().String())
	if out, err := runInspect(VerifyBackupCmd{
		File:            path,
		AgeIdentityFlag: AgeIdentityFlag{writeFile(t, "hybrid.key", hybrid.String())},
	}); err != nil {
		t.Errorf("backup verify with a post-quantum key = %s, %v, want success", out, err)
	}
}

func TestBackupDecryptionErrors(t *testing.T) {
	public, key := newAgeKey(t)
	_, other := newAgeKey(t)
	_, encrypted := saveEncrypted(t, public)
	payload := bytes.Index(encrypted, []byte("\n---")) + 1
	huge := ageMagic + "v1\n-> X25519 " + strings.Repeat("a", 5<<20)
	for _, tt := range []struct{ name, file, key, wantErr string }{
		{"no key", string(encrypted), "", "--identity"},
		{"another key", string(encrypted), other, "does not decrypt this backup"},
		{"a public key as identity", string(encrypted), writeFile(t, "public", public), "contains no age private key"},
		{"an unterminated header", huge, key, "header is corrupt"},
		{"many recipients", ageMagic + "v1\n" + strings.Repeat("-> x y\n\n", 1<<20), key, "header is corrupt"},
		{"another version", ageMagic + "v9\n", key, "header is corrupt"},
		{"not encrypted, and no backup", "hello\n", key, "not a snapshot"},
		{"encrypted, and no backup", encryptText(t, public, "hello\n"), key, "not a snapshot"},
		{"trailing bytes", string(encrypted) + "x", key, "read snapshot"},
	} {
		path := writeFile(t, "x.snapshot", tt.file)
		out, err := runInspect(VerifyBackupCmd{File: path, AgeIdentityFlag: AgeIdentityFlag{tt.key}})
		if err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: backup check = %s, %v, want an error containing %q", tt.name, out, err, tt.wantErr)
		}
	}
	for n := range encrypted {
		out, err := runInspect(VerifyBackupCmd{
			File:            writeFile(t, "x.snapshot", string(encrypted[:n])),
			AgeIdentityFlag: AgeIdentityFlag{key},
		})
		if err == nil {
			t.Errorf("backup verify of a file truncated at %d of %d (payload at %d) = %s, want an error",
				n, len(encrypted), payload, out)
		}
	}
}

func encryptText(t *testing.T, public, text string) string {
	t.Helper()
	recipients, err := ParseRecipients([]string{public})
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if _, err := encryptBackup(&out, strings.NewReader(text), recipients); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// A private key given by mistake must not appear in the error, and an empty value must not result
// in an unencrypted backup.
func TestParseRecipientsRejectsInvalidKeys(t *testing.T) {
	//lint:ignore SA1019 See recoveryFile.
	pair, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{pair.String(), "", " ", "age1", "ssh-ed25519 AAAA"} {
		recipients, err := ParseRecipients([]string{text})
		if err == nil || strings.Contains(err.Error(), "AGE-SECRET-KEY-1") {
			t.Errorf("ParseRecipients(%q) = %v, %v, want an error without the private key", text, recipients, err)
		}
	}
}

func TestDamagedSnapshotIsNotSaved(t *testing.T) {
	public, _ := newAgeKey(t)
	dir := t.TempDir()
	for _, keys := range [][]string{nil, {public}} {
		recipients, err := ParseRecipients(keys)
		if err != nil {
			t.Fatal(err)
		}
		snapshot := testSnapshot(t)
		if _, _, err := SaveSnapshot(bytes.NewReader(snapshot[:len(snapshot)-1]), filepath.Join(dir, "x.snapshot"),
			recipients); err == nil || !strings.Contains(err.Error(), "received data is corrupt") {
			t.Errorf("SaveSnapshot(truncated snapshot) = %v, want an error about damaged data", err)
		}
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		t.Errorf("ReadDir() after failed saves = %v, %v, want no files", entries, err)
	}
}

// Given a directory, as in a cron job, the command checks the newest backup and fails if it is too
// old.
func TestInspectChoosesNewestBackupInDirectory(t *testing.T) {
	dir := t.TempDir()
	if _, err := runInspect(VerifyBackupCmd{File: dir}); err == nil ||
		!strings.Contains(err.Error(), "contains no backup") {
		t.Errorf("backup verify of an empty directory = %v, want an error about no backup", err)
	}
	now := time.Now()
	for i, name := range []string{"b.snapshot", "c.snapshot", "a.snapshot", "later.txt"} {
		path := filepath.Join(dir, name)
		text := testSnapshot(t)
		if name != "a.snapshot" {
			text = fmt.Append(nil, "no backup ", i)
		}
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, now, now.Add(time.Duration(i)*time.Minute)); err != nil {
			t.Fatal(err)
		}
	}
	out, err := runInspect(VerifyBackupCmd{File: dir})
	if err != nil || !strings.Contains(out, "a.snapshot: intact") || !strings.Contains(out, "\nsaved: ") {
		t.Errorf("backup verify = %s, %v, want a.snapshot and its age", out, err)
	}
	if out, err := runInspect(VerifyBackupCmd{File: dir, MaxAge: 30 * time.Hour}); err == nil ||
		!strings.Contains(err.Error(), "older than 30h") {
		t.Errorf("backup check --max-age 30h of a backup from 2023 = %s, %v, want an error", out, err)
	}
	backupAge := time.Since(time.Unix(1_700_000_000, 0))
	if out, err := runInspect(VerifyBackupCmd{File: dir, MaxAge: backupAge + time.Hour}); err != nil {
		t.Errorf("backup verify within --max-age = %s, %v, want success", out, err)
	}
}

func testSnapshot(t *testing.T) []byte {
	t.Helper()
	st, results, _ := state.Empty().Apply(7, []state.Entry{
		{At: 1_700_000_000, Actor: "test", Command: state.SetSettings{Settings: state.Settings{ClusterID: "test"}}},
		{At: 1_700_000_000, Actor: "test", Command: accounts.AddTenant{ID: "acme", Name: "Acme"}},
	})
	for _, r := range results {
		if r.Rejection != nil {
			t.Fatalf("Apply() rejected a command: %v", r.Rejection)
		}
	}
	var buf bytes.Buffer
	if err := st.WriteSnapshot(&buf); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

func TestDescribeSnapshot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "x.snapshot")
	if err := os.WriteFile(path, testSnapshot(t), 0o600); err != nil {
		t.Fatal(err)
	}
	st, _, err := (&Backup{Path: path}).readState()
	if err != nil {
		t.Fatal(err)
	}
	out := formatSummary(st.Summary()) + "\n" + describeSnapshot(st)
	for _, want := range []string{"cluster test at index 7 (2023-11-14T22:13:20Z): 0 domains, 1 tenant",
		"domains: 0 verified", "keys: 0", "audit log: last entry 2, hash ", "state checksum: "} {
		if !strings.Contains(out, want) {
			t.Errorf("description lacks %q:\n%s", want, out)
		}
	}
}

// A file that is truncated or corrupted at any byte, or is not a snapshot, is rejected with a
// useful error.
func TestDamagedSnapshotIsRejected(t *testing.T) {
	good := testSnapshot(t)
	dir := t.TempDir()
	read := func(content []byte) error {
		path := filepath.Join(dir, "x.snapshot")
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		_, _, err := (&Backup{Path: path}).readState()
		if err != nil && !strings.Contains(err.Error(), path) {
			t.Errorf("readState() error = %v, want it to name the file", err)
		}
		return err
	}
	if err := read(good); err != nil {
		t.Fatal(err)
	}
	for i := range good {
		if err := read(good[:i]); err == nil || !strings.Contains(err.Error(), "truncated") {
			t.Errorf("readState() truncated at %d of %d = %v, want an error about truncation", i, len(good), err)
		}
		flipped := bytes.Clone(good)
		flipped[i] ^= 0x10
		if err := read(flipped); err == nil {
			t.Errorf("readState() with a bit flipped at %d succeeded, want an error", i)
		}
	}
	if err := read([]byte("-----BEGIN CERTIFICATE-----\nMIIB")); err == nil ||
		!strings.Contains(err.Error(), "not a snapshot") {
		t.Errorf("readState() of a PEM file = %v, want an error that it is not a snapshot", err)
	}
	if err := read(append(bytes.Clone(good), 'x')); err == nil {
		t.Error("readState() with trailing bytes succeeded, want an error")
	}
}

func TestBackupJobsFile(t *testing.T) {
	m := lastBackupMarker{t.TempDir()}
	if got := m.BackupJobs(); got != nil {
		t.Errorf("BackupJobs() without a file = %v, want nil", got)
	}
	// v0.18.0 wrote this.
	const text = `{"t1":{"CopyStartedAt":1,"CopyFailedAt":2,"SucceededAt":3,"CopiedAt":4}}`
	path := filepath.Join(m.dir, "backup-jobs")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	want := map[string]cluster.BackupJob{"t1": {CopyStartedAt: 1, CopyFailedAt: 2, SucceededAt: 3, CopiedAt: 4}}
	if got := m.BackupJobs(); !maps.Equal(got, want) {
		t.Errorf("BackupJobs() = %v, want %v", got, want)
	}
	want["t2"] = cluster.BackupJob{SucceededAt: 5}
	if err := m.SetBackupJobs(want); err != nil || !maps.Equal(m.BackupJobs(), want) {
		t.Errorf("SetBackupJobs() = %v, and BackupJobs() = %v, want nil, %v", err, m.BackupJobs(), want)
	}
	if err := os.Truncate(path, 20); err != nil || m.BackupJobs() != nil {
		t.Errorf("BackupJobs() of a truncated file = %v, %v, want nil", m.BackupJobs(), err)
	}
}
