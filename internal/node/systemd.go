package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"authd/api"
	"authd/cluster"
)

// BackupDir is the directory of the nightly backups.
const BackupDir = defaultDataDir + "-backup"

// backupConfigDir holds the files of authd-dns-backup.service. systemd reads them as root, so the
// node's user must not control them. The package creates the directory.
const backupConfigDir = "/etc/authd-dns-backup"

// withBackupEnv calls f with the path of the backups' environment file, as the user who controls
// it. Unless root administers a packaged node, the file is beside the node's configuration.
func withBackupEnv(configPath string, f func(path string) error) error {
	isPackaged := configPath == defaultConfigPath && fileExists(backupConfigDir)
	if isPackaged && os.Getuid() == 0 {
		return asRoot(func() error { return f(backupConfigDir + "/backup.env") })
	}
	return asNodeUser(configPath, func() error { return f(filepath.Join(filepath.Dir(configPath), "backup.env")) })
}

// UsesSystemd reports whether the package's units run the node. If not, the operator runs "authd
// serve".
func (in *Installer) UsesSystemd() bool {
	return in.Config == defaultConfigPath && fileExists("/run/systemd/system") &&
		fileExists("/usr/lib/systemd/system/authd-dns.service")
}

// systemctl applies the commands, such as "enable --now", to a unit in order.
func systemctl(ctx context.Context, unit string, commands ...string) error {
	for _, command := range commands {
		out, err := exec.CommandContext(ctx, "systemctl", append(strings.Fields(command), unit)...).CombinedOutput()
		if err != nil {
			return fmt.Errorf("systemctl %s %s: %w\n%s\nFor details, run: journalctl -u %[2]s", command, unit, err, out)
		}
	}
	return nil
}

// StartService enables and starts the node's unit, and returns once the node answers DNS.
func (in *Installer) StartService(ctx context.Context) error {
	return systemctl(ctx, "authd-dns", "enable --now")
}

// EnableBackups enables the nightly backups on this machine, and saves the first one.
func (in *Installer) EnableBackups(ctx context.Context, admin *api.Client) error {
	token := api.AddTokenRequest{Role: "backup", Note: "nightly backup on the first node"}
	ca, err := cluster.ReadCA(in.config.Peer.EncryptedCAFile)
	if err != nil {
		return err
	}
	err = errors.Join(
		replaceFile(backupConfigDir+"/ca.pem", certificatePEM(ca), 0o644),
		in.ensureToken(ctx, admin, backupConfigDir+"/backup.token", token),
	)
	if err != nil {
		return err
	}
	if err := systemctl(ctx, "authd-dns-backup.timer", "enable --now"); err != nil {
		return err
	}
	return systemctl(ctx, "authd-dns-backup", "start")
}

// notifySystemd sends a state change to the service manager, if there is one, like sd_notify(3).
func (p *process) notifySystemd(state string) {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return
	}
	conn, err := net.Dial("unixgram", path)
	if err == nil {
		defer conn.Close()
		_, err = conn.Write([]byte(state))
	}
	if err != nil {
		p.logger.Warn("cannot notify the service manager", "error", err)
	}
}

// ensureToken creates a token and saves it at path, unless the node accepts the one that is there.
func (in *Installer) ensureToken(ctx context.Context, admin *api.Client, path string, r api.AddTokenRequest) error {
	saved, _ := os.ReadFile(path) // a new machine has none
	if token := strings.TrimSpace(string(saved)); token != "" {
		client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{in.Socket()}, Token: token})
		if err != nil {
			return err
		}
		defer client.Close()
		// A backup token is not allowed to read its own details. But the node gives that refusal only to
		// a valid token, so it shows that the token works.
		if _, err := client.GetCurrentToken(ctx); err == nil || api.HasStatus(err, http.StatusForbidden) {
			return nil
		}
	}
	created, err := admin.AddToken(ctx, r)
	if err != nil {
		return err
	}
	return replaceFile(path, []byte(string(created.Secret)+"\n"), 0o600)
}
