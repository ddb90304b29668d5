package node

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"

	"filippo.io/age"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/internal/cmdenv"
	"authd/internal/node/buildinfo"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// InitFlags holds the flags of "authd init" that describe the new cluster.
type InitFlags struct {
	Address      string `group:"node" placeholder:"HOST" help:"IP address or host name, with an optional port, at which other nodes will reach this one (default: its public address)."`
	Name         string `placeholder:"NAME" help:"Name of your platform, as customers see it on the setup page (default: asked for, or made from the brand label or the zone)."`
	BrandLabel   string `placeholder:"WORD" help:"Prefix of the record names that customers add to their DNS, such as mailer (default: the first label of the first platform zone)."`
	RecoveryFile string `default:"/root/authd-recovery.key" placeholder:"FILE" help:"File for the keys that a restore needs, or - for standard output (default: ${default}). If it exists, the new cluster uses its keys."`
	Restore      string `type:"existingfile" placeholder:"BACKUP" help:"Create the cluster from this backup. The recovery file decrypts it. Omit the zone."`
	Replace      bool   `help:"With --restore, set the data of this machine's stopped node aside, and keep the name servers' addresses."`
	Exact        bool   `help:"With --replace, also undo later revocations, emergencies and suspensions, as after an intruder's. The script still lists them."`
	WithoutKeys  bool   `help:"With --restore, give all domains new keys, because the key-encryption key is lost. A forged backup then goes unnoticed."`
	Yes          bool   `env:"AUTHD_YES" help:"Skip confirmation prompts."`
}

// Init writes the files of a new cluster whose only node is this machine, unless it is a node
// already and is not to be replaced. It checks any backup before it writes anything.
func (in *Installer) Init(env *cmdenv.Env, flags InitFlags) error {
	if in.IsNode() && !flags.Replace {
		return nil
	}
	wasNode := in.config != nil && fileExists(in.config.Peer.EncryptedCAFile)
	if wasNode && flags.Restore == "" {
		// An empty cluster would deny that the customers' records exist.
		return fmt.Errorf("nothing was changed: %s has lost its data. If other nodes remain, join them again. "+
			"If not, run authd init --restore BACKUP, or delete %s to start over",
			in.ID(), in.Config)
	}
	address, err := in.firstAddress(flags.Address)
	if err != nil {
		return err
	}
	now, err := newClock()
	if err != nil {
		return err
	}
	config := cluster.Config{
		ID:        "node-1",
		DataDir:   in.DataDir,
		Advertise: address,
		Release:   buildinfo.Release(),
		Now:       now,
	}
	var restore cluster.Restore
	var neededKEKs []uint16
	if flags.Restore != "" {
		defer debug.FreeOSMemory() // the backup uses as much memory as the node needs
		defer debug.SetGCPercent(debug.SetGCPercent(backupGCPercent))
		if restore, err = in.prepareRestore(env, flags, config); err != nil {
			return err
		}
		config.ID = restore.NodeID
		neededKEKs = kekVersionsInUse(restore.State)
	}
	lock, err := in.lock(flags.Replace)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := in.configure(config.ID, address); err != nil {
		return err
	}
	var id [8]byte
	rand.Read(id[:])
	settings := state.Settings{
		ClusterID:            hex.EncodeToString(id[:]),
		Brand:                flags.BrandLabel,
		Appearance:           state.Appearance{Name: flags.Name},
		VerificationDisabled: in.config.Demo.Enabled,
		AlwaysVerifyTenant:   in.config.Demo.Tenant,
	}
	if in.config.Demo.simulatesCustomers() {
		settings.KeyTiming = demoKeyTiming()
	}
	secrets, keks, err := in.ensureRecoveryFile(env, flags.RecoveryFile, settings.ClusterID, restore.CA, neededKEKs)
	if err != nil {
		return err
	}
	config.KEKs = keks
	install := func() error {
		if err := in.writeBackupEnv(secrets.backupKey.Recipient().String()); err != nil {
			return err
		}
		if flags.Restore != "" {
			if err := in.setOldNodeAside(env); err != nil {
				return err
			}
		}
		return errors.Join(
			in.setMarker(restoreFile, flags.Restore != "" && !flags.Replace),
			asNodeUser(in.Config, func() error { return in.writeFiles(env, secrets.ca, secrets.kek) }),
			replaceFile(filepath.Join(in.DataDir, unfinishedFile), backupStamp(flags), 0o600),
		)
	}
	return asNodeUser(in.Config, func() error {
		err := in.inDataDir(func() error {
			if flags.Restore != "" {
				return restore.Commit(config, secrets.ca, install)
			}
			return cluster.Create(config, settings, secrets.ca, install)
		})
		if err != nil && !wasNode {
			_ = os.Remove(in.config.Peer.EncryptedCAFile) // or the next attempt would suspect lost data
		}
		return err
	})
}

// writeBackupEnv writes the environment file of the nightly backups, so that they are encrypted to
// recipient, an age public key. If the file exists, its other settings stay.
func (in *Installer) writeBackupEnv(recipient string) error {
	return withBackupEnv(in.Config, func(path string) error {
		if fileExists(path) {
			return setBackupRecipient(path, recipient)
		}
		return CreateSecretFile(path, fmt.Appendf(nil, backupEnvTemplate, in.config.localAPIAddr(), recipient))
	})
}

// firstAddress returns the peer address of a cluster's first node, given the value of --address.
func (in *Installer) firstAddress(address string) (string, error) {
	if in.config != nil {
		return in.PeerAddress(), nil
	}
	if address == "" {
		ip := cmp.Or(in.PublicIP, primaryAddress())
		if !ip.IsValid() {
			return "", errors.New("this machine has no network address: connect it to a network first")
		}
		if ip.IsPrivate() && ip != in.PublicIP {
			return "", fmt.Errorf("this machine has the private address %s, which is unreachable from the Internet: "+
				"specify its public address with --public-ip", ip)
		}
		address = ip.String()
	}
	return parsePeerAddress("--address", address)
}

// existingKEKFile returns the path of the node's file of key-encryption keys, or "" if there is
// none yet.
func (in *Installer) existingKEKFile() string {
	path := cmp.Or(in.KEKFile, filepath.Join(filepath.Dir(in.Config), defaultKEKFile))
	if in.config != nil {
		path = in.config.Keys.KEKFile
	}
	if !fileExists(path) {
		return ""
	}
	return path
}

// ensureRecoveryFile returns the keys of a new cluster: its backup key, its key-encryption keys
// (KEKs) and its CA. If the recovery file at path exists, they come from there, so that old backups
// can be restored. Otherwise the function generates them, and creates the file.
//
// Two sources take precedence over the file: a KEK that the machine already has, and ca, the CA of
// a backup that is being restored. neededKEKs lists the KEK versions that this backup needs.
// Without a backup, both arguments are zero.
func (in *Installer) ensureRecoveryFile(env *cmdenv.Env, path, clusterID string, ca nodes.CA, neededKEKs []uint16) (
	r recoveryFile, keks keys.KEKStore, err error,
) {
	r, err = readRecoveryFile(path)
	isNew := errors.Is(err, fs.ErrNotExist)
	if isNew {
		r.kek = newKEKLine(1)
		//lint:ignore SA1019 See recoveryFile.
		r.backupKey, err = age.GenerateX25519Identity()
	}
	if err != nil {
		return r, nil, err
	}
	if ca.SealedKey != nil {
		r.ca = ca // a KEK rotation does not reseal the file's copy
	}
	r.dropOldKEKs(neededKEKs)

	kekFile := in.existingKEKFile()
	switch {
	case in.KEKCommand != "":
		r.kek = nil
		keks, err = runKEKCommandFlag(env.Ctx, in.KEKCommand)
	case kekFile != "":
		err = asNodeUser(in.Config, func() error {
			if r.kek, err = readRegularFile(kekFile); err == nil {
				keks, err = keys.OpenKEKFile(kekFile)
			}
			return err
		})
	case in.config.Keys.KEKFile == "":
		err = errKEKCommandFlagMissing
	case r.kek == nil:
		err = fmt.Errorf(noKEKInRecoveryFile, path)
	default:
		keks, err = keys.ParseKEKs(r.kek)
	}
	if err == nil && r.ca.Certificate == nil {
		r.ca, err = cluster.NewCA(keks, clusterID)
	}
	if err != nil {
		return r, nil, err
	}
	if _, err := keyring.CheckKEKOpensCA(r.ca, keks); err != nil {
		return r, nil, fmt.Errorf("the CA in %s needs version %d of its cluster's key-encryption key. "+
			"Supply that version, or move the file away to start with new keys",
			path, keys.SealingKEKVersion(r.ca.SealedKey))
	}

	if path == "-" {
		_, err = cmdenv.Unwrapped(env.Stdout).Write(r.encode())
	} else if isNew {
		err = CreateSecretFile(path, r.encode())
	}
	return r, keks, err
}

// backupEnvTemplate is the environment file of authd-dns-backup.service. It also configures rclone.
const backupEnvTemplate = `AUTHD_ADDR=https://%s
AUTHD_BACKUP_RECIPIENT=%s
# To copy each backup to the bucket authd-backups of an S3-compatible store, set the last three variables to the store's
# endpoint and your access key, and uncomment the next line. The access key needs no delete permission: use the
# store's lifecycle rules to expire old files.
#AUTHD_BACKUP_COPY_COMMAND='rclone copy "$FILE" store:authd-backups'
RCLONE_CONFIG=/dev/null
RCLONE_CONFIG_STORE_TYPE=s3
RCLONE_CONFIG_STORE_PROVIDER=Other
RCLONE_CONFIG_STORE_NO_CHECK_BUCKET=true
RCLONE_CONFIG_STORE_ENDPOINT=
RCLONE_CONFIG_STORE_ACCESS_KEY_ID=
RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY=
`
