package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/keys"
)

func summarizeSnapshot(st state.State) string {
	timestamp := time.Unix(st.Time(), 0).UTC().Format(time.RFC3339)
	return fmt.Sprintf("cluster %s at index %d (%s): %s, %s",
		st.Settings().ClusterID, st.Index(), timestamp, i18n.FormatCount(st.DomainCount(), "domain"),
		i18n.FormatCount(st.Accounts().TenantCount(), "tenant"))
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
		fmt.Fprintf(&b, ", %d %s", stages[stage], stage)
	}
	b.WriteString("\n")
	for p := range st.PlatformConfig().AllZones() {
		fmt.Fprintf(&b, "zone %s: serial %d, %s\n", p.Apex.Host(), p.Serial, i18n.FormatCount(len(p.Records), "RRset"))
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
	MaxAge     time.Duration `placeholder:"DURATION" help:"Fail if the backup is older than this, such as 30h."`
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

// Run prints a description of the backup. It fails if the backup is damaged, too old, or not
// decrypted by the given KEK.
func (c *VerifyBackupCmd) Run(env *cmdenv.Env) error {
	_, err := c.Verify(env)
	return err
}

// Verify is like [VerifyBackupCmd.Run], but also returns the KEK versions that the backup needs.
func (c *VerifyBackupCmd) Verify(env *cmdenv.Env) (needed []uint16, err error) {
	backup, err := c.FindBackup(c.File)
	if err != nil {
		return nil, err
	}
	st, r, err := backup.readState()
	if err != nil {
		return nil, err
	}
	needed = slices.Sorted(maps.Keys(st.SealedCountByKEK()))
	store, source, err := c.openKEKs(env.Ctx)
	if err != nil {
		return nil, err
	}
	kekResult := "The integrity seal was not checked. To detect a forgery, add --kek-file."
	if store != nil {
		result, err := verifyKEKs(st, needed, store, source)
		if err != nil {
			return nil, err
		}
		ca, err := cluster.ReadCA(c.Identity)
		if err != nil {
			ca, _ = cluster.ReadCA(c.KEKFile) // only a recovery file has a CA
		}
		if err := r.VerifySeal(keyring.New(keyring.Config{KEKs: store}), st, ca); err != nil {
			return nil, fmt.Errorf("%s: %w", backup.Path, err)
		}
		kekResult = source + " " + result
	}
	age := time.Since(time.Unix(st.Time(), 0)).Round(time.Second)
	fmt.Fprintf(env.Stdout, "%s: intact, %s\nsaved: %s ago\n%skey-encryption key: version %s\n",
		backup.Path, summarizeSnapshot(st), age, describeSnapshot(st), strings.Trim(fmt.Sprint(needed), "[]"))
	fmt.Fprintln(env.Stdout, kekResult)
	if c.MaxAge > 0 && age > c.MaxAge {
		return nil, fmt.Errorf("%s is older than %s", backup.Path, c.MaxAge)
	}
	return needed, nil
}

// openKEKs returns the KEKs to try and a name for their source. It returns a nil store if the
// command line names none.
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

// verifyKEKs checks that store has all needed KEK versions and decrypts the keys in st. It returns
// a phrase that describes what was verified.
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
