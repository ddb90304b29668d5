package cli

import (
	"fmt"
	"os"
	"runtime/debug"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// backupCmd implements "authd backup".
type backupCmd struct {
	Save    backupSaveCmd        `cmd:"" help:"Save a backup to a file."`
	Restore backupRestoreCmd     `cmd:"" help:"Replace all of the cluster's data with a backup."`
	Verify  node.VerifyBackupCmd `cmd:"" help:"Verify a backup and summarize its contents."`
}

func (backupCmd) Help() string {
	return `    authd backup save authd-2026-11-21.snapshot
    authd backup verify authd-2026-11-21.snapshot
    authd backup restore authd-2026-11-21.snapshot
`
}

type backupSaveCmd struct {
	clientFlags
	File        string   `arg:"" help:"Path of the backup file to create."`
	Recipient   []string `env:"AUTHD_BACKUP_RECIPIENT" placeholder:"KEY" help:"Encrypt the backup to these comma-separated age public keys. Each recipient can decrypt it."`
	CopyCommand string   `env:"AUTHD_BACKUP_COPY_COMMAND" placeholder:"COMMAND" help:"Shell command that copies $$FILE to another location after it is saved. If the command fails, the backup is not recorded as saved."`
}

func (backupSaveCmd) Help() string {
	return `Private keys in the backup are encrypted with the key-encryption key, so a restore requires both.
Store them separately: anyone who has both can sign as any of your customers.

With --recipient, the entire file is encrypted, including customers' names. Generate the key pair
with age-keygen, from the Debian package age.

    authd backup save authd-2026-11-21.snapshot
    authd backup save authd-2026-11-21.snapshot --recipient $(age-keygen -y backup.key)
`
}

func (c *backupSaveCmd) Run(s *session) error {
	if text, set := os.LookupEnv("AUTHD_BACKUP_RECIPIENT"); set && text == "" && len(c.Recipient) == 0 {
		return cmdenv.Usagef("AUTHD_BACKUP_RECIPIENT is empty, so the backup would not be encrypted: " +
			"set it to an age public key, or unset it")
	}
	recipients, err := node.ParseRecipients(c.Recipient)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(c.File); err == nil {
		return fmt.Errorf("%s already exists: choose another file name", c.File)
	}
	snapshot, err := s.api.GetBackup(s.Ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	size, summary, err := node.SaveSnapshot(snapshot, c.File, recipients)
	if err != nil {
		return err
	}
	if c.CopyCommand != "" {
		if err := s.RunShell(c.CopyCommand, "FILE="+c.File); err != nil {
			return fmt.Errorf("the backup was saved to %s, but the copy command failed: %w", c.File, err)
		}
	}
	err = s.api.ConfirmBackup(s.Ctx, snapshot.KEKVersion)
	if api.HasCode(err, api.CodeConflict) {
		// The node's data is stale. Fail, so that a nightly job does not delete the older backups.
		return fmt.Errorf("%s was saved, but %w", c.File, err)
	}
	if err != nil { // the backup is valid even if this fails
		fmt.Fprintf(s.Stderr, "authd: warning: the backup was saved, "+
			"but the cluster did not record it and may report that backups are overdue: %v\n", err)
	}
	_, err = fmt.Fprintf(s.Stdout, "%s: %d bytes, %s\n", c.File, size, summary)
	return err
}

type backupRestoreCmd struct {
	clientFlags
	node.AgeIdentityFlag
	File               string `arg:"" help:"Backup file, or a directory from which to take the newest *.snapshot file."`
	WithoutKeys        bool   `help:"Restore only DNS data, if the key-encryption key is lost. Domains get new keys. Requires root on a node."`
	SkipIntegrityCheck bool   `help:"Restore a backup even if its cluster seal is missing or invalid. Requires root on a node."`
}

func (backupRestoreCmd) Help() string {
	return `All changes made after the backup was saved are lost, including those made during the restore. If
the command fails, nothing has changed, unless it reports that the outcome is unknown. Every node
must already have the backup's key-encryption key. On a terminal, the command asks for confirmation.

    authd backup restore authd-2026-11-21.snapshot
    authd backup restore authd-2026-11-21.snapshot --identity backup.key
`
}

func (c *backupRestoreCmd) Run(s *session) error {
	backup, err := c.FindBackup(c.File)
	if err != nil {
		return err
	}
	summary, err := backup.Summary()
	if err != nil {
		return err
	}
	// Summary loaded the whole state, and a node on this host may need the memory.
	debug.FreeOSMemory()
	f, err := backup.Open()
	if err != nil {
		return err
	}
	defer f.Close()
	if !c.Yes && s.IsInteractive() {
		if err := c.confirmRestore(s, summary); err != nil {
			return err
		}
	}
	if err := s.api.RestoreBackup(s.Ctx, f, c.WithoutKeys, c.SkipIntegrityCheck); err != nil {
		return err
	}
	_, err = fmt.Fprintf(s.Stdout, `restored %s
In a new cluster, tenants that you suspended or deleted after this backup can send: suspend them.
There, compromised keys that you replaced since are active again. If there are any, run:
  authd rotation start-emergency --all --all-keys --reason "stolen before the restore"
Later record changes were also reverted. Revoke each stolen token again:
  authd token revoke-compromised ID
A new cluster rejects old admin tokens, and may not find their IDs. If one was stolen, also run the first command.
`, summary)
	return err
}

// confirmRestore asks the user to confirm the restore. The prompt includes the API address, because
// it is easy to address the wrong cluster.
func (c *backupRestoreCmd) confirmRestore(s *session, summary string) error {
	const format = "The backup contains %s.\nAll later changes to the cluster at %s will be lost."
	return s.requireYes(fmt.Sprintf(format, summary, s.addr))
}
