package agent

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// An outputConfig is an [[output]] section of the configuration file. It describes the key
// files and tables of one mail server. deploy/agent.toml documents each key.
type outputConfig struct {
	Format        string   `toml:"format"`
	Dir           string   `toml:"dir"`
	TokenFile     string   `toml:"token_file"`
	SignerName    string   `toml:"signer_name"`
	Owner         string   `toml:"owner"`
	Group         string   `toml:"group"`
	Mode          string   `toml:"mode"`
	ReloadCommand []string `toml:"reload_command"`
}

func (o *outputConfig) validate() error {
	if tableFormats[o.Format] == nil {
		known := slices.Sorted(maps.Keys(tableFormats))
		return fmt.Errorf("format: %q is not one of %s", o.Format, strings.Join(known, ", "))
	}
	if o.Dir == "" {
		return fmt.Errorf("dir: missing: set a directory used only for these files")
	}
	if o.SignerName == "" {
		host, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("signer_name: missing, and getting the host name failed: %w", err)
		}
		o.SignerName = host
	}
	if !isSafeFileName(o.SignerName) {
		return fmt.Errorf("signer_name: %q may contain only letters, digits, dots, hyphens and underscores",
			o.SignerName)
	}
	if len(o.ReloadCommand) > 0 && !filepath.IsAbs(o.ReloadCommand[0]) {
		return fmt.Errorf("reload_command: %q must be a program's absolute path, such as /usr/bin/systemctl, "+
			"with each argument as a separate string", o.ReloadCommand[0])
	}
	_, err := o.fileMode()
	return err
}

func (o *outputConfig) fileMode() (fs.FileMode, error) {
	if o.Mode == "" {
		return 0o600, nil
	}
	mode, err := strconv.ParseUint(o.Mode, 8, 32)
	if err != nil || mode > 0o777 || mode&0o600 != 0o600 {
		return 0, fmt.Errorf("mode: %q is not a mode such as 0600 or 0640", o.Mode)
	}
	if mode&0o007 != 0 {
		return 0, fmt.Errorf("mode: %s lets all users on this machine access the private keys: use 0600 or 0640",
			o.Mode)
	}
	return fs.FileMode(mode), nil
}

// newDir returns a durable [atomicDir] that writes files with the configured owner, group
// and mode.
func (o *outputConfig) newDir() (*atomicDir, error) {
	mode, err := o.fileMode()
	if err != nil {
		return nil, err
	}
	d := &atomicDir{Path: o.Dir, FileMode: mode, UID: -1, GID: -1, SyncWrites: true}
	if o.Owner != "" {
		u, err := user.Lookup(o.Owner)
		if err != nil {
			return nil, fmt.Errorf("owner: %w", err)
		}
		if d.UID, err = strconv.Atoi(u.Uid); err != nil {
			return nil, fmt.Errorf("owner: %w", err)
		}
	}
	if o.Group != "" {
		g, err := user.LookupGroup(o.Group)
		if err != nil {
			return nil, fmt.Errorf("group: %w", err)
		}
		if d.GID, err = strconv.Atoi(g.Gid); err != nil {
			return nil, fmt.Errorf("group: %w", err)
		}
	}
	return d, nil
}
