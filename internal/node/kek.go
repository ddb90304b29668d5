package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"authd/internal/cmdenv"
	"authd/keys"
)

// AddKEKCmd implements "authd kek add", which appends a new version to a KEK file.
type AddKEKCmd struct {
	File string `arg:"" type:"path" help:"Path of a node's key-encryption key file (keys.kek_file)."`
}

func (AddKEKCmd) Help() string {
	return `Appends a new key to the file, which you must then copy to every node. Running nodes reload the file
automatically. The new key is not used until you run "authd kek rotate".

    authd kek add /etc/authd-dns/kek
`
}

// Run appends the new version and keeps the file's owner.
func (c *AddKEKCmd) Run(env *cmdenv.Env) error {
	info, err := os.Stat(c.File)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: if the nodes use keys.kek_command, "+
			"add the new version at that command's source (see docs/how-to/kek.md)", err)
	}
	if err != nil {
		return err
	}
	var version uint16
	err = asOwner([]string{filepath.Dir(c.File)}, func() error {
		if version, err = keys.AddKEKVersion(c.File); err != nil || os.Geteuid() != 0 {
			return err
		}
		uid, gid := ownerOf(info)
		if err := os.Lchown(c.File, uid, gid); err != nil {
			return fmt.Errorf("the new key was added, but the node cannot read the file: %w", err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(env.Stdout, "Updated %s with KEK version %d. "+
		"Copy the file to every node, and then run: authd kek rotate --target-version %d\n", c.File, version, version)
	return err
}
