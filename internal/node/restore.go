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
	"strconv"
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
	var later laterChanges
	if flags.Replace {
		later, err = in.compareWithOldData(env, &backup, cmp.Or(in.PublicIP, hostIP(c.Advertise)), flags.Exact)
		if err != nil {
			return r, fmt.Errorf("nothing was changed: %w", err)
		}
	}
	summary := formatSummary(backup.Summary())
	// Any later use of backup would keep a second copy of every domain in memory.
	if r, err = cluster.PrepareRestore(c, backup); err != nil {
		return r, fmt.Errorf("nothing was changed: %w", err)
	}
	r.NameServerMoves = later.moves
	keysAdvice, warning := replacedKeysAdvice, ""
	if flags.WithoutKeys {
		r.CA = nodes.CA{}
		keysAdvice, warning = "", withoutKeysWarning
	}
	// Standard output may carry the recovery file.
	if later.kept != nil {
		r.State = r.State.WithEndings(*later.kept)
		fmt.Fprintf(env.Stderr, keptEndingsNotice, summary, listEndings(*later.kept), listValidTokens(r.State))
	} else {
		fmt.Fprintf(env.Stderr, restoreNotice, summary, listValidTokens(r.State), keysAdvice)
	}
	fmt.Fprint(env.Stderr, commonRestoreNotice, warning)
	if flags.Replace && !flags.Yes {
		err = env.Confirm("this machine's data would be set aside, and a new cluster would start from the backup.",
			"yes")
	}
	dir := filepath.Dir(flags.RecoveryFile)
	if earlier, _ := filepath.Glob(filepath.Join(dir, "undone-*.sh")); err == nil && len(earlier) > 0 {
		fmt.Fprintf(env.Stderr, "Earlier restores left %q. No new script includes their commands, unless you "+
			"have run them. Read them first.\n", earlier)
	}
	if err == nil && later.script != "" {
		path := filepath.Join(dir, "undone-"+r.NodeID+".sh")
		if err := in.saveScript(path, later.script); err != nil {
			fmt.Fprintf(cmdenv.Unwrapped(env.Stderr), "Copy this script, which could not be saved: %v\n%s",
				err, later.script)
		} else {
			fmt.Fprintf(env.Stderr, "The script %s does the urgent part of that list. Read it before you run it.\n", path)
		}
	}
	return r, err
}

// saveScript writes a file that root will run, and that the node's user must therefore not control.
func (in *Installer) saveScript(path, script string) error {
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return err
	}
	data, err := os.Stat(in.DataDir)
	if err != nil {
		return err
	}
	nodeUser, _ := ownerOf(data)
	if owner, _ := ownerOf(dir); owner == nodeUser && owner != os.Geteuid() {
		return fmt.Errorf("%s belongs to the node's user", filepath.Dir(path))
	}
	_ = os.Remove(path) // a failed attempt may have left it; if it stays, the next call fails
	return CreateSecretFile(path, []byte(script))
}

// laterChanges holds the changes that were made after a backup was saved. A restore finds them by
// comparing the backup with the data that this machine's old node left behind.
type laterChanges struct {
	moves  []state.Command // see [keepNameServers]
	kept   *state.Endings  // nil if they are unknown, or left to the script
	script string          // see [listUndone]
}

// compareWithOldData compares a backup with the data of this machine's old node, and returns the
// changes that were made after the backup. Normally the restore itself keeps later revocations of
// tokens, suspensions of tenants and thefts of keys. With isExact, those only go into the script
// that the operator may run afterward. The function also updates backup to remember the imported
// keys that were stolen since. If the old data is unusable, it finds no changes, but the restore
// can go on.
func (in *Installer) compareWithOldData(env *cmdenv.Env, backup *state.State, public netip.Addr, isExact bool) (
	later laterChanges, err error,
) {
	old, err := in.readOldData(env, *backup)
	switch {
	case errors.Is(err, errDataDirLocked):
		return later, err
	case err != nil:
		fmt.Fprintf(env.Stderr, "This machine's data is unusable: %v\n"+
			"The name servers get the backup's addresses, and no script lists later changes.\n", err)
		old = state.Empty()
	case continuesBackup(old, *backup):
		later.kept, later.script = listUndone(*backup, old, isExact)
	default:
		fmt.Fprintln(env.Stderr, "This machine's data does not continue the backup, so no script lists later changes.")
	}
	*backup = backup.WithStolenImportsOf(old)
	later.moves, err = keepNameServers(env.Stderr, *backup, old, public)
	return later, err
}

// readOldData returns the state of this machine's stopped node. It fails if that state belongs to
// another cluster than the backup, or is older than the backup.
func (in *Installer) readOldData(env *cmdenv.Env, backup state.State) (old state.State, err error) {
	if !in.IsNode() {
		return old, errors.New("there is none")
	}
	var isDamaged bool
	err = in.inDataDir(func() error {
		lock, err := lockDataDir(in.DataDir)
		if err != nil {
			return err
		}
		defer lock.Close()
		old, isDamaged, err = cluster.ReadStoppedNode(in.ID(), in.DataDir, backup)
		return err
	})
	if isDamaged {
		fmt.Fprintln(env.Stderr, "WARNING: this machine's data is damaged, so the name servers' addresses and "+
			"the script may miss later changes. If you can, restore on another name server.")
	}
	switch {
	case err != nil:
	case old.Settings().ClusterID != backup.Settings().ClusterID:
		err = errors.New("it is that of another cluster")
	case old.Time() < backup.Time():
		err = errors.New("it is older than the backup")
	}
	return old, err
}

// continuesBackup reports whether old, a later state of the same cluster, includes all of the
// backup's changes. It does not if the cluster was meanwhile restored from an even earlier backup.
// Comparing the two would then mislead: tokens that old never had would look revoked.
//
// The function looks for the backup's last audit event in old. If old has already dropped that
// event, it assumes true, unless the cluster was restored or recovered in between.
func continuesBackup(old, backup state.State) bool {
	seq, want := backup.AuditLog().Head()
	hash, ok := old.AuditLog().HashAt(seq)
	rewoundAt, _, _ := strings.Cut(backup.Version(), "-")
	wasRewound := !strings.HasPrefix(old.Version(), rewoundAt+"-")
	hasLastEvent := ok && hash == want
	mayHaveEvictedIt := !wasRewound && old.AuditLog().LastEvicted() > seq
	return hasLastEvent || mayHaveEvictedIt
}

// keepNameServers keeps a restore from moving name servers back to earlier addresses. It returns
// the commands that give the backup's name servers the addresses that they have in old, the later
// state, and describes them on w. After the restore, this machine is the only node. So the function
// fails if no name server would have this machine's address, public.
func keepNameServers(w io.Writer, backup, old state.State, public netip.Addr) (moves []state.Command, err error) {
	var addrs []netip.Addr
	for s := range backup.PlatformConfig().NameServers() {
		if now, ok := old.PlatformConfig().NameServer(s.Label); ok && !slices.Equal(now.Addresses, s.Addresses) {
			move := platform.PutNameServer{Label: s.Label, Addresses: now.Addresses}
			_, results, _ := backup.Apply(backup.Index()+1, []state.Entry{{Command: move}})
			if r := results[0].Rejection; r != nil {
				fmt.Fprintf(w, "WARNING: %s moves back to %s, because in the backup, %v\n", s.Label, s.Addresses, r)
			} else {
				fmt.Fprintf(w, "%s stays at %s, although the backup has %s. If you did not move it, "+
					"correct that afterward with: authd nameserver set\n", s.Label, now.Addresses, s.Addresses)
				moves = append(moves, move)
				s = now
			}
		}
		addrs = append(addrs, s.Addresses...)
	}
	if len(addrs) > 0 && !slices.Contains(addrs, public) {
		return nil, fmt.Errorf("the name servers would be at %s, so no resolver would ask this machine. "+
			"Restore on one of them. If one of those addresses leads here, as behind NAT, or you will move its "+
			"name server here at once, give it as --public-ip. On a new machine, omit --replace", addrs)
	}
	return moves, nil
}

// backupStamp returns a text by which a repeated command recognizes that it restores the same
// backup in the same way: the file's size and modification time, and whether its keys are dropped.
// It returns nil if flags name no existing backup.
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
`

const keptEndingsNotice = `The backup contains %s.
%sAdmin tokens end with a restore. These tokens will work:
%sEvery other change after the backup is lost. The old nodes' logs list them, in the lines "audit". If there were any:
- Import newer domains with their IDs, or their records lead nowhere:  authd domain import --help
- Delete domains again, and repeat changes to pools, records and the key-encryption key.
- Repeat any revocation, emergency or suspension that had not reached this machine.
`

const commonRestoreNotice = `Webhooks are disabled until you run:  authd webhook replay ID
See "Restore a backup" in docs/how-to/recovery.md.
`

const replacedKeysAdvice = `- Replaced keys sign again. If a key or an admin token was stolen:
    authd rotation start-emergency --all --all-keys --reason "stolen before the restore"
`

const withoutKeysWarning = `WARNING: --without-keys drops ALL private keys and secrets, so every domain needs new keys.
The integrity seal was not checked, so the backup may be forged. Revoke any token that you do not know.
`

// maxEndingsListed is how many tokens, tenants or domains [listEndings] prints in each of its
// lists. Without a limit, an emergency for all domains would print every one of them.
const maxEndingsListed = 50

// listEndings returns a text that tells the operator what a restore will not bring back to life:
// the tokens that were revoked, the tenants that were suspended or deleted, and the keys that were
// stolen after the backup. It quotes tenant IDs and notes, because customers or the node's user may
// have written them.
func listEndings(e state.Endings) string {
	var tokens, tenants, deleted, thefts []string
	for _, t := range e.Tokens {
		tokens = append(tokens, fmt.Sprintf("%s  %-7s  %q", t.ID, t.Role, t.Note))
	}
	for _, t := range e.Tenants {
		if t.Deleted {
			deleted = append(deleted, strconv.Quote(t.ID))
		} else {
			tenants = append(tenants, strconv.Quote(t.ID))
		}
	}
	for _, t := range e.Thefts {
		if len(t.Selectors) > 0 {
			thefts = append(thefts, t.Name.Host()+"  "+strings.Join(t.Selectors, " "))
		}
	}
	var b strings.Builder
	list := func(heading string, lines []string) {
		if len(lines) == 0 {
			return
		}
		shown := lines[:min(len(lines), maxEndingsListed)]
		fmt.Fprintf(&b, "%s:\n  %s\n", heading, strings.Join(shown, "\n  "))
		if n := len(lines) - len(shown); n > 0 {
			fmt.Fprintf(&b, "  and %d more\n", n)
		}
	}
	list("These tokens were revoked since, and stay revoked", tokens)
	list("These tenants were suspended since, and stay suspended", tenants)
	list("These tenants were deleted since, and come back suspended", deleted)
	list("These keys count as stolen since, and end as in an emergency", thefts)
	if b.Len() == 0 {
		return ""
	}
	return b.String() + "If a mistake or an intruder ended any of these, restore with --exact instead.\n"
}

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
// checks that they can be decrypted, and that the backup's HMAC is valid.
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
