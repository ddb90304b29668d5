package node

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
)

// prepareRestore checks the backup in flags, and says what restoring it does. It asks before it
// allows a node's data to be replaced. It writes no file before that.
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
	summary := summarizeSnapshot(backup)
	var moves []state.Command
	var undone string
	if flags.Replace {
		moves, undone, err = in.compareWithOldData(env, backup, cmp.Or(in.PublicIP, hostIP(c.Advertise)))
	}
	if err == nil {
		r, err = cluster.PrepareRestore(c, backup)
	}
	if err != nil {
		return r, fmt.Errorf("nothing was changed: %w", err)
	}
	r.NameServers = moves
	keysAdvice, warning := replacedKeysAdvice, ""
	if flags.WithoutKeys {
		r.CA = nodes.CA{}
		keysAdvice, warning = "", withoutKeysWarning
	}
	// Standard output may carry the recovery file.
	fmt.Fprintf(env.Stderr, restoreNotice, summary, listValidTokens(r.State), keysAdvice, warning)
	if flags.Replace && !flags.Yes {
		err = env.Confirm("this machine's data will be set aside, and a new cluster will start from the backup.", "yes")
	}
	if err == nil && undone != "" {
		// Root runs the file, so it must not be in a directory of the node's user.
		path := filepath.Join(filepath.Dir(flags.RecoveryFile), "undone-"+r.NodeID+".sh")
		if replaceFile(path, []byte(undone), 0o600) == nil {
			undone = "The commands that repeat the urgent changes are in " + path + ". Read them first.\n"
		}
		fmt.Fprint(env.Stderr, undone)
	}
	return r, err
}

// compareWithOldData returns the commands that keep the name servers where this machine last knew
// them, and the result of [listUndone]. Both are empty unless its data is newer than the backup. It
// fails if this machine would be no name server, because it will soon be the only one that runs.
func (in *Installer) compareWithOldData(env *cmdenv.Env, backup state.State, public netip.Addr) (
	moves []state.Command, undone string, err error,
) {
	var old state.State
	err = fs.ErrNotExist
	if in.IsNode() {
		err = in.inDataDir(func() error {
			lock, err := lockDataDir(in.DataDir)
			if err == nil {
				defer lock.Close()
				old, err = cluster.ReadStoppedNode(in.ID(), in.DataDir, backup)
			}
			return err
		})
	}
	if errors.Is(err, errDataDirLocked) {
		return nil, "", err
	}
	if err != nil || old.Settings().ClusterID != backup.Settings().ClusterID || old.Time() < backup.Time() {
		old = state.Empty()
	}
	seq, hash := backup.AuditLog().Head()
	if h, ok := old.AuditLog().HashAt(seq); ok && h == hash || old.AuditLog().LastEvicted() > seq {
		undone = listUndone(backup, old)
	} else {
		fmt.Fprintln(env.Stderr, "This machine has no data that continues the backup, so it cannot list later changes.")
	}
	var addrs []netip.Addr
	for s := range backup.PlatformConfig().NameServers() {
		if now, ok := old.PlatformConfig().NameServer(s.Label); ok && !slices.Equal(now.Addresses, s.Addresses) {
			fmt.Fprintf(env.Stderr, "%s stays at %s, although the backup has %s. If you did not move it, "+
				"correct that afterward with: authd nameserver set\n", s.Label, now.Addresses, s.Addresses)
			moves = append(moves, platform.PutNameServer{Label: s.Label, Addresses: now.Addresses})
			s = now
		}
		addrs = append(addrs, s.Addresses...)
	}
	if len(addrs) > 0 && !slices.Contains(addrs, public) {
		return nil, "", fmt.Errorf("the name servers would be at %s, so no resolver would ask this machine. "+
			"Restore on one of them. If one leads here, or you will move it here at once, name it with --public-ip. "+
			"On a new machine, omit --replace", addrs)
	}
	return moves, undone, nil
}

// backupStamp distinguishes the backup in flags from other files. It is empty if there is none.
func backupStamp(flags InitFlags) []byte {
	info, err := os.Stat(flags.Restore)
	if err != nil {
		return nil
	}
	return fmt.Appendln(nil, info.Size(), info.ModTime().UnixNano(), flags.WithoutKeys)
}

// IsRestoring reports whether the installation is an unfinished restore of the backup in flags.
func (in *Installer) IsRestoring(flags InitFlags) bool {
	stamp, _ := readRegularFile(filepath.Join(in.DataDir, unfinishedFile))
	return len(stamp) > 0 && bytes.Equal(stamp, backupStamp(flags))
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
