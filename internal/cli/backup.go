package cli

import (
	"fmt"
	"os"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// backupCmd implements "authd backup".
type backupCmd struct {
	Save   backupSaveCmd        `cmd:"" help:"Save a backup to a file."`
	Verify node.VerifyBackupCmd `cmd:"" help:"Verify a backup and summarize its contents."`
}

func (backupCmd) Help() string {
	return `To restore a backup, use "authd init --restore".

    authd backup save authd-2026-11-21.snapshot
    authd backup verify authd-2026-11-21.snapshot
`
}

type backupSaveCmd struct {
	clientFlags
	File        string   `arg:"" help:"Path of the backup file to create."`
	Recipient   []string `env:"AUTHD_BACKUP_RECIPIENT" placeholder:"KEY" help:"Encrypt the backup to these comma-separated age public keys. Each recipient can decrypt it."`
	CopyCommand string   `env:"AUTHD_BACKUP_COPY_COMMAND" placeholder:"COMMAND" help:"Shell command that copies $$FILE to another location after it is saved. If it fails, the status says so until a backup with the same token succeeds."`
}

func (backupSaveCmd) Help() string {
	return `Private keys in the backup are encrypted with the key-encryption key, so a restore requires both.
Store them separately: anyone who has both can sign as any of your customers.

With --recipient, the entire file is encrypted, including customers' names. Generate the key pair
with age-keygen, from the Debian package age.

A node that has no leader still saves the file. The command then fails, because other nodes may have
later changes. That is expected if you have stopped them for a restore. To restore a backup, see
"authd init --help".

    authd backup save authd-2026-11-21.snapshot
    authd backup save authd-2026-11-21.snapshot --recipient $(age-keygen -y backup.key)
`
}

func (c *backupSaveCmd) Run(s *session) error {
	if c.File == "-" {
		return cmdenv.Usagef("cannot write a backup to standard output: name a file, and pass it on with --copy-command")
	}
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
		// The copy matters most if the cluster has just failed, so no report may prevent it.
		_ = s.api.ReportBackupCopy(s.Ctx, false)
		if err := s.RunShell(c.CopyCommand, "FILE="+c.File); err != nil {
			_ = s.api.ReportBackupCopy(s.Ctx, true) // without it, the copy counts as one that never ended
			return fmt.Errorf("the backup was saved to %s, but the copy command failed: %w", c.File, err)
		}
	}
	err = s.api.ConfirmBackup(s.Ctx, snapshot.KEKVersion)
	if api.HasCode(err, api.CodeConflict) {
		// The node is stale, so the backup may lack changes. Fail, so that a nightly job does not delete
		// the older backups.
		return fmt.Errorf("%s was saved, but %w", c.File, err)
	}
	if err != nil { // the backup is valid even if this fails
		fmt.Fprintf(s.Stderr, "authd: warning: the backup was saved, "+
			"but the cluster did not record it and may report that backups are overdue: %v\n", err)
	}
	_, err = fmt.Fprintf(s.Stdout, "%s: %d bytes, %s\n", c.File, size, summary)
	return err
}
