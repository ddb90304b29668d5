package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"filippo.io/age"

	"authd/cluster"
	"authd/cluster/state/nodes"
	"authd/internal/cmdenv"
	"authd/keys"
)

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

The intruder can sign mail until you have also rotated the DKIM keys. For all steps, see "A node was
compromised" in docs/how-to/runbook.md.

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
			"setup links and copies of ca.pem will stop working.")
		if c.KEKCommand != "" {
			fmt.Fprintf(env.Stdout, "WARNING: KEK version %d will protect all keys. You must have added it after the "+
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
they may have the keys that decrypt older backups and prove who owns each domain.
The stolen DKIM keys still work. Start %s, and continue with "A node was compromised" in docs/how-to/runbook.md.
`, c.RecoveryFile, config.ID)
		return err
	})
}

// loadKEKs returns the node's KEKs with a new version. Unless the operator has added that version,
// it also returns the lines of a KEK file for all versions, and for the new one.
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

// commit writes the data and the files. After each step, the node's KEK file can decrypt its data.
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
	setAside, err := r.Commit("the cluster's credentials were compromised")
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
