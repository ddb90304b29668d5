package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"authd/api/english"
	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/keys"
	"authd/state/apply"
	"authd/state/nodes"
)

// RecoverCmd implements "authd node recover", the last resort after a permanent loss of quorum. It
// turns one surviving node into a new single-node cluster.
type RecoverCmd struct {
	Config          string `type:"path" default:"/etc/authd-dns/authd.toml" placeholder:"FILE" help:"Path of the node's configuration file (default: ${default}). The node must be stopped."`
	Reason          string `help:"How the other nodes' disks were destroyed, for the audit log. The command prompts for it if omitted."`
	ConfirmDNSMoved bool   `help:"Confirm that servers other than the old nodes now answer at the name servers' addresses."`
	Yes             bool   `help:"Skip confirmation prompts."`
}

func (RecoverCmd) Help() string {
	return `Use this command if a majority of the nodes is permanently lost and one node survives. It creates a
new cluster from that node's disk. Committed changes that never reached this node are lost. The
command asks for confirmation before it makes changes.

First destroy the other nodes' disks, or stop and disable each node until you replace it with
"authd join --replace". If a majority of those nodes runs again with the old data, they form a
second cluster with different keys, and customers' mail will fail. You must therefore confirm that
this has been done. The command aborts if it can reach an old node, or if anything still
answers at the name servers' addresses. If only the network has failed, repair it instead.

Afterwards, add new nodes with "authd node add".

    systemctl stop authd-dns
    authd node recover --config /etc/authd-dns/authd.toml --reason "disks of node-1 and node-2 shredded"
    systemctl start authd-dns
`
}

// Run rewrites the node's data directory as a single-node cluster, after the operator confirms.
func (c *RecoverCmd) Run(env *cmdenv.Env) error {
	return withRecovery(env, c.Config, func(_ *nodeConfig, r *cluster.Recovery) error {
		if err := c.checkOldClusterIsGone(env, r); err != nil {
			return err
		}
		if err := c.confirm(env, r); err != nil {
			return err
		}
		setAside, err := r.Commit(c.Reason)
		if err != nil {
			return fmt.Errorf("recovering %s: %w", r.Survivor.ID, err)
		}
		_, err = fmt.Fprintf(env.Stdout, "The old data is in %s.\nRecovery is complete. "+
			"Start %s, and then add new nodes with: authd node add\n", setAside, r.Survivor.ID)
		return err
	})
}

// withRecovery locks the data directory of a stopped node, prints what a recovery from it would
// keep, and calls finish as the node's user.
func withRecovery(env *cmdenv.Env, configPath string, finish func(*nodeConfig, *cluster.Recovery) error) error {
	config, err := LoadConfig(configPath)
	if err != nil {
		return err
	}
	return asNodeUser(configPath, func() error { return runRecovery(env, config, finish) }, config.DataDir)
}

func runRecovery(env *cmdenv.Env, config *nodeConfig, finish func(*nodeConfig, *cluster.Recovery) error) error {
	if err := cluster.CheckDataDir(config.DataDir); err != nil {
		return err
	}
	lock, err := lockDataDir(config.DataDir)
	if err != nil {
		return err
	}
	defer lock.Close()
	logger, err := config.Log.newLogger(cmdenv.Unwrapped(env.Stderr))
	if err != nil {
		return err
	}
	r, err := cluster.OpenRecovery(config.ID, config.DataDir, config.peerAddress(), logger)
	if err != nil {
		return err
	}
	fmt.Fprintf(env.Stdout, "%s would become a single-node cluster at %s, with %s.\n",
		r.Survivor.ID, r.Survivor.Address, english.Count(r.NumDomains, "domain"))
	fmt.Fprintf(env.Stdout, "Its applied index is %d, and its log is kept up to index %d. "+
		"Changes that other nodes committed after index %d would be lost.\n", r.AppliedIndex, r.LastIndex, r.LastIndex)
	if r.IndexBeforeDataLoss > 0 {
		fmt.Fprintf(env.Stdout, "WARNING: This node's disk has lost changes. It had previously reached index %d. "+
			"Look for another surviving node first.\n", r.IndexBeforeDataLoss)
	}
	for _, e := range r.SkippedEntries {
		fmt.Fprintf(env.Stdout, "WARNING: Log entry %d is unreadable, so its changes would be lost. "+
			"They were made after %s. Cause: %v\n", e.Index, e.After.UTC().Format(time.RFC3339), e.Err)
	}
	for _, m := range r.LostMembers {
		fmt.Fprintf(env.Stdout, "Will be permanently deleted: %s at %s\n",
			m.ID, cmp.Or(m.Address, "an unknown address"))
	}
	return finish(config, r)
}

// checkOldClusterIsGone returns an error if any node or name server of the old cluster is
// reachable.
func (c *RecoverCmd) checkOldClusterIsGone(env *cmdenv.Env, r *cluster.Recovery) error {
	if len(r.LostMembers) == 0 {
		return nil
	}
	if live := r.FindLiveMembers(env.Ctx); len(live) > 0 {
		return fmt.Errorf("nothing was changed: %s. If a majority is running, no data is lost: "+
			"restart this node, or replace it (authd join --replace). Otherwise, first stop and disable those nodes",
			strings.Join(live, "; "))
	}
	if c.ConfirmDNSMoved {
		return nil
	}
	if answering := r.FindLiveNameServers(env.Ctx); len(answering) > 0 {
		return fmt.Errorf("nothing was changed: "+
			"%s, so an old node is still running, although its peer address is unreachable from here: "+
			"stop and disable it. If a different server now uses that address, add --confirm-dns-moved",
			strings.Join(answering, "; "))
	}
	return nil
}

// confirm asks the operator to state that the other nodes' disks are destroyed, and to confirm the
// recovery.
func (c *RecoverCmd) confirm(env *cmdenv.Env, r *cluster.Recovery) error {
	if c.Reason == "" && len(r.LostMembers) > 0 {
		if c.Yes || !env.IsInteractive() {
			return errors.New("nothing was changed: --reason is missing: " +
				"describe how the other nodes' disks were destroyed, " +
				"because surviving nodes could form a second cluster")
		}
		var err error
		c.Reason, err = env.Prompt("Describe how the disks of those nodes were destroyed (recorded in the audit log): ")
		if c.Reason == "" {
			return errors.Join(errors.New("nothing was changed: you must confirm that the disks are destroyed, "+
				"because those nodes could otherwise form a second cluster"), err)
		}
	}
	if n := len(c.Reason); n > apply.MaxReasonLen {
		return fmt.Errorf("nothing was changed: the reason is %d bytes long, but the maximum is %d",
			n, apply.MaxReasonLen)
	}
	if c.Yes {
		return nil
	}
	return confirmSurvivor(env, r)
}

func confirmSurvivor(env *cmdenv.Env, r *cluster.Recovery) error {
	return env.Confirm("this node would become a cluster of its own, and its old data would be set aside.",
		r.Survivor.ID)
}

// RecoverCompromisedCmd implements "authd node recover-compromised".
type RecoverCompromisedCmd struct {
	Config       string `type:"path" default:"/etc/authd-dns/authd.toml" placeholder:"FILE" help:"Path of the node's configuration file (default: ${default}). The node must be stopped."`
	RecoveryFile string `type:"path" default:"/root/authd-recovery.key" placeholder:"FILE" help:"Path of the new recovery file (default: ${default}). An existing file is renamed."`
	KEKCommand   string `name:"kek-command" placeholder:"COMMAND" help:"Program that prints the key-encryption key, to which you have added a new version. Required unless the node keeps that key in a plain file."`
	Yes          bool   `help:"Skip the confirmation prompt."`
}

func (RecoverCompromisedCmd) Help() string {
	return `Use this command if an intruder had root access to a node, or has the key-encryption key and a copy
of the data. Stop all nodes, and run it on a name server that you trust. That node becomes a
single-node cluster. Customers' records stay the same.

The command replaces the key-encryption key, the CA, the backup key, webhook secrets and TSIG keys.
It ends all access tokens, sessions and setup links, and deletes the public certificate and the
Domain Connect key. If it is interrupted, run it again.

The intruder can sign mail until you have also rotated the DKIM keys. For all steps, see
docs/how-to/theft.md#a-node-was-stolen.

    systemctl stop authd-dns
    authd node recover-compromised
    systemctl start authd-dns
`
}

// Run rewrites the node's data and files, after the operator confirms.
func (c *RecoverCompromisedCmd) Run(env *cmdenv.Env) error {
	return withRecovery(env, c.Config, func(config *nodeConfig, r *cluster.Recovery) error {
		// Unlike "authd node recover", this only warns, so that the intruder cannot block it.
		for _, live := range r.FindLiveMembers(env.Ctx) {
			fmt.Fprintf(env.Stdout, "WARNING: %s. Stop it, or it will keep serving the stolen keys.\n", live)
		}
		keks, allLines, newLine, err := c.loadKEKs(env.Ctx, config)
		if err != nil {
			return fmt.Errorf("nothing was changed: %w", err)
		}
		ca, err := r.ReplaceCredentials(keks)
		if err != nil {
			return fmt.Errorf("nothing was changed: %w", err)
		}
		fmt.Fprintln(env.Stdout, "All access tokens, webhook secrets, TSIG keys, "+
			"setup links and copies of ca.pem would stop working.")
		if c.KEKCommand != "" {
			fmt.Fprintf(env.Stdout, "WARNING: KEK version %d would protect all keys. You must have added it after the "+
				"theft: the intruder has every version that a node had loaded.\n", slices.Max(keks.Versions()))
		}
		if !c.Yes {
			if err := confirmSurvivor(env, r); err != nil {
				return err
			}
		}
		if err := c.commit(env, config, r, ca, allLines, newLine); err != nil {
			return fmt.Errorf("the recovery is incomplete, so run this command again: %w", err)
		}
		if c.KEKCommand != "" {
			fmt.Fprintf(env.Stdout, "Move all KEK versions below %d from the node's source to your secure storage.\n",
				slices.Max(keks.Versions()))
		}
		_, err = fmt.Fprintf(env.Stdout, `Copy %s to a safe place. Keep all previous recovery files permanently: only
they may have the keys that decrypt older backups.
The stolen DKIM keys still work. Start %s, and continue with docs/how-to/theft.md#a-node-was-stolen.
`, c.RecoveryFile, config.ID)
		return err
	})
}

// loadKEKs returns the node's key-encryption keys (KEKs), including a new version that the thief
// does not have. With --kek-command, the operator must have added that version at its source, and
// allLines and newLine are nil. Otherwise loadKEKs generates the version. allLines is then the text
// of a KEK file with all versions, and newLine the line of the new one.
func (c *RecoverCompromisedCmd) loadKEKs(
	ctx context.Context, config *nodeConfig,
) (keks keys.KEKStore, allLines, newLine []byte, err error) {
	if c.KEKCommand != "" {
		err = asRoot(func() error {
			keks, err = runKEKCommandFlag(ctx, c.KEKCommand)
			return err
		})
		return keks, nil, nil, err
	}
	if config.Keys.KEKFile == "" {
		return nil, nil, nil, errors.New("this node uses keys.kek_command: add a new version at its source, " +
			"and pass the program as --kek-command")
	}
	old, err := readRegularFile(config.Keys.KEKFile)
	if err == nil {
		keks, err = keys.ParseKEKs(old)
	}
	if err != nil {
		return nil, nil, nil, fmt.Errorf("reading keys.kek_file: %w", err)
	}
	newLine = newKEKLine(slices.Max(keks.Versions()) + 1)
	allLines = append(keys.KEKsFromRecoveryFile(old), newLine...)
	keks, err = keys.ParseKEKs(allLines)
	return keks, allLines, newLine, err
}

// commit writes the recovered data, and the files with the new keys. It orders the steps so that,
// if it is interrupted after any of them, the node's file of key-encryption keys can still decrypt
// the node's data.
func (c *RecoverCompromisedCmd) commit(
	env *cmdenv.Env, config *nodeConfig, r *cluster.Recovery, ca nodes.CA, allLines, newLine []byte,
) error {
	writeKEKFile := func(lines []byte) error {
		if c.KEKCommand != "" {
			return nil
		}
		path := config.Keys.KEKFile
		return asNodeUser(c.Config, func() error { return replaceFile(path, lines, 0o600) }, filepath.Dir(path))
	}
	//lint:ignore SA1019 See recoveryFile.
	backupKey, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	text := recoveryFile{ca, backupKey, allLines}.encode()
	err = asRoot(func() error { return renewSecretFile(env, "recovery file", c.RecoveryFile, text) })
	if err != nil {
		return err
	}
	if err := writeKEKFile(allLines); err != nil {
		return err
	}
	setAside, err := r.Commit("the cluster's credentials were stolen")
	if err != nil {
		return err
	}
	recipient := backupKey.Recipient().String()
	fmt.Fprintf(env.Stdout, "The old data is in %s.\nEncrypt new backups to %s.\n", setAside, recipient)
	return errors.Join(
		writeKEKFile(newLine), // the thief can forge backups under the old versions
		asNodeUser(c.Config, func() error { return config.writeCA(c.Config, ca) }),
		replaceFile(filepath.Join(config.DataDir, cluster.CAFileName), cluster.EncodeCA(ca), 0o600),
		withBackupEnv(c.Config, func(path string) error { return setBackupRecipient(path, recipient) }),
	)
}

// setBackupRecipient updates the environment file of the nightly backups, if it exists.
func setBackupRecipient(path, recipient string) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	line := regexp.MustCompile(`(?m)^AUTHD_BACKUP_RECIPIENT=.*`)
	text = line.ReplaceAllLiteral(text, []byte("AUTHD_BACKUP_RECIPIENT="+recipient))
	return replaceFile(path, text, 0o600)
}
