package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// A node runs as its own user, while operators run commands as root. The node could not open files
// owned by root at its next start. Every file that a command writes is therefore given the owner of
// its directory, or of the file that it replaces.

// ownerOf returns the user and group that own a file.
func ownerOf(info fs.FileInfo) (uid, gid int) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return os.Geteuid(), os.Getegid()
	}
	return int(s.Uid), int(s.Gid)
}

// copyOwner gives path the owner of reference. It does nothing unless this process is root, the
// only case in which that is possible or needed.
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

// chownTreeToDirOwner gives everything below dir the owner of dir, including files left by earlier
// commands. It does nothing unless this process is root.
func chownTreeToDirOwner(dir string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	// The owner may replace paths with symbolic links during the walk. An os.Root keeps them from
	// escaping dir.
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("change owner of files in %s: %w", dir, err)
	}
	defer root.Close()
	dirInfo, err := root.Stat(".")
	if err != nil {
		return fmt.Errorf("change owner of files in %s: %w", dir, err)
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
			return fmt.Errorf("%s has multiple hard links, which may be outside this directory: change its owner manually", filepath.Join(dir, path))
		}
		return root.Lchown(path, uid, gid)
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = nil // a file was removed during the walk
	}
	if err != nil {
		return fmt.Errorf("change owner of files in %s: %w", dir, err)
	}
	return nil
}
