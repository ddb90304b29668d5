package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// A node runs as a user of its own, and root types commands beside it. If root's files stayed root's, the node
// could not open them at its next start. So whatever a command writes belongs to the owner of its directory, or
// of the file that it replaces.

// ownerOf is who a file or directory belongs to.
func ownerOf(info fs.FileInfo) (uid, gid int) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return os.Geteuid(), os.Getegid()
	}
	return int(s.Uid), int(s.Gid)
}

// giveLike gives a file to the owner of another file or directory. Only root can do that, and only root has to.
func copyOwner(path, reference string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	info, err := os.Stat(reference)
	if err != nil {
		return err
	}
	uid, gid := ownerOf(info)
	return os.Lchown(path, uid, gid)
}

// giveToOwner gives everything in a node's data directory to the directory's owner, also what an earlier
// command left there.
func chownTreeToDirOwner(dir string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	// The owner may change names meanwhile. No path leads out of a Root.
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("giving files to the owner of %s: %w", dir, err)
	}
	defer root.Close()
	dirInfo, err := root.Stat(".")
	if err != nil {
		return fmt.Errorf("giving files to the owner of %s: %w", dir, err)
	}
	uid, gid := ownerOf(dirInfo)
	err = fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if u, g := ownerOf(info); u == uid && g == gid {
			return nil
		}
		if s, ok := info.Sys().(*syscall.Stat_t); ok && !info.IsDir() && s.Nlink > 1 {
			return fmt.Errorf("%s has another hard link, which may be elsewhere: chown it yourself", filepath.Join(dir, path))
		}
		return root.Lchown(path, uid, gid)
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = nil // a file that was removed meanwhile
	}
	if err != nil {
		return fmt.Errorf("giving files to the owner of %s: %w", dir, err)
	}
	return nil
}
