package node

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/state"
	"authd/state/nodes"
)

// prepareRestore checks the backup in flags, and says what restoring it does. It asks before it
// allows a node's data to be replaced. It writes no file.
func (in *Installer) prepareRestore(env *cmdenv.Env, flags InitFlags, c cluster.Config) (r cluster.Restore, err error) {
	if err := in.checkListenAddrs(); err != nil {
		return r, err
	}
	backup, err := in.readBackup(env, flags)
	if err != nil {
		return r, fmt.Errorf("nothing was changed: %w", err)
	}
	isDemo := in.config != nil && in.config.Demo.Enabled
	if backup.Settings().VerificationDisabled && !isDemo && !isLabBuild {
		return r, errors.New("nothing was changed: the backup comes from authd dev, which does not verify domains. " +
			"Add its domains to a new cluster with: authd domain import")
	}
	if in.config != nil {
		c.ID = in.ID()
	}
	if r, err = cluster.PrepareRestore(c, backup); err != nil {
		return r, fmt.Errorf("nothing was changed: %w", err)
	}
	keysAdvice, warning := replacedKeysAdvice, ""
	if flags.WithoutKeys {
		r.CA = nodes.CA{}
		keysAdvice, warning = "", withoutKeysWarning
	}
	// Standard output may carry the recovery file.
	fmt.Fprintf(env.Stderr, restoreNotice, summarizeSnapshot(backup), listValidTokens(r.State), keysAdvice, warning)
	if flags.Replace && !flags.Yes {
		err = env.Confirm("this machine's data will be set aside, and a new cluster will start from the backup.", "yes")
	}
	return r, err
}

const restoreNotice = `The backup contains %s.
Admin tokens end with a restore. These tokens will work, even if you have revoked them since:
%sEvery change after the backup is lost. The old nodes' logs list them, in the lines "audit". If there were any:
- Revoke tokens again:  authd token revoke ID, or if one was stolen, authd token revoke-compromised ID
%s- Import newer domains with their IDs, or their records lead nowhere:  authd domain import --help
- Suspend tenants and delete domains again, and repeat changes to pools, records and the key-encryption key.
Webhooks are disabled until you run:  authd webhook replay ID
See "Restore a backup" in docs/how-to/recovery.md.
%s`

const replacedKeysAdvice = `- Replaced keys sign again. If a key or an admin token was stolen:
    authd rotation start-emergency --all --all-keys --reason "stolen before the restore"
`

const withoutKeysWarning = `WARNING: --without-keys drops ALL private keys and secrets, so every domain needs new keys.
The integrity seal was not checked, so the backup may be forged. Revoke any token that you do not know.
`

// listValidTokens returns a line for each access token in st that has not expired.
func listValidTokens(st state.State) string {
	var b strings.Builder
	for t := range st.Accounts().Tokens() {
		if !t.IsExpired(st.Time()) {
			fmt.Fprintf(&b, "  %s  %-7s  %q\n", t.ID, t.Role, t.Note)
		}
	}
	if b.Len() == 0 {
		return "  none\n"
	}
	return b.String()
}

// readBackup returns the state in the backup that flags name. Unless its keys are to be dropped, it
// checks them and the seal.
func (in *Installer) readBackup(env *cmdenv.Env, flags InitFlags) (st state.State, err error) {
	check := VerifyBackupCmd{File: flags.Restore, KEKFile: in.existingKEKFile(), KEKCommand: in.KEKCommand}
	switch _, err := readRecoveryFile(flags.RecoveryFile); {
	case err == nil:
		check.Identity = flags.RecoveryFile
	case !errors.Is(err, fs.ErrNotExist):
		return st, err
	case !flags.WithoutKeys:
		return st, fmt.Errorf("the recovery file is required to decrypt the backup: copy it to %s", flags.RecoveryFile)
	}
	if flags.WithoutKeys {
		backup, err := check.FindBackup(flags.Restore)
		if err == nil {
			st, _, err = backup.readState()
		}
		if err != nil {
			return st, err
		}
		return st.WithoutSecrets().WithoutPrivateKeys(), nil
	}
	if check.KEKCommand == "" && in.config != nil && in.config.Keys.KEKFile == "" {
		return st, errKEKCommandFlagMissing
	}
	if check.KEKCommand == "" && check.KEKFile == "" && check.recoveryFilePath() == "" {
		return st, fmt.Errorf(noKEKInRecoveryFile, flags.RecoveryFile)
	}
	return check.Verify(&cmdenv.Env{Ctx: env.Ctx, Stdout: io.Discard})
}

const noKEKInRecoveryFile = "%s has no key-encryption key: copy the file again, or use --kek-command"
