package node

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"authd/internal/atomicfile"
	"authd/internal/cmdenv"
	"authd/internal/textfile"
)

// A node runs as its own user, while operators run commands as root. That user controls the node's
// directories and the paths in its configuration, so root must not follow them with its own rights.
// The node could also not open files that belong to root.

// asOwner calls f with the effective user ID of the owner of the first of paths that root does not
// own. If there is no such path, it calls f as root. The switch affects the whole process, and
// calls may be nested. If root did not start the program, asOwner calls f without a switch.
func asOwner(paths []string, f func() error) (err error) {
	if os.Getuid() != 0 {
		return f()
	}
	var uid, gid int
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && uid == 0 {
			uid, gid = ownerOf(info)
		}
	}
	gid = groupOf(uid, gid)
	oldUID, oldGID := os.Geteuid(), os.Getegid()
	if uid == oldUID {
		return f()
	}
	defer func() { err = errors.Join(err, setEffectiveUser(oldUID, oldGID)) }()
	if err := setEffectiveUser(uid, gid); err != nil {
		return fmt.Errorf("switch to user %d: %w", uid, err)
	}
	if err = f(); errors.Is(err, fs.ErrPermission) && uid != 0 {
		return fmt.Errorf("%v: user %d, who controls the configuration, needs access", err, uid)
	}
	return err
}

// groupOf returns the group ID with which to act as the user uid, which is normally that user's
// primary group. fileGID is the group of a file that the user owns. It is only a fallback for a
// user whom the system does not list, as in a container, because "chown USER" leaves a file in
// root's group.
func groupOf(uid, fileGID int) int {
	u, err := user.LookupId(strconv.Itoa(uid))
	if err != nil {
		return cmp.Or(fileGID, uid)
	}
	gid, _ := strconv.Atoi(u.Gid) // always a number on Unix
	return gid
}

// asRoot calls f as root again, inside a call of [asOwner] that has switched to the node's user. It
// is for the operator's own files and programs, which that user may be unable to access.
func asRoot(f func() error) error { return asOwner(nil, f) }

// asNodeUser calls f as the node's user, if root runs the program. It takes that to be the user
// other than root who controls the configuration file, or else the owner of one of dirs.
func asNodeUser(configPath string, f func() error, dirs ...string) error {
	return asOwner(append([]string{filepath.Dir(configPath), configPath}, dirs...), f)
}

// AsConfigOwner calls f as the user who controls the configuration file at path, if root runs the
// program. Otherwise that user could put paths into the configuration that make root read or write
// any file. It affects the whole process.
func AsConfigOwner(path string, f func() error) error { return asNodeUser(path, f) }

func setEffectiveUser(uid, gid int) error {
	return errors.Join(syscall.Seteuid(0), syscall.Setgroups(nil), syscall.Setegid(gid), syscall.Seteuid(uid))
}

// ownerOf returns the user and group that own a file.
func ownerOf(info fs.FileInfo) (uid, gid int) {
	s := info.Sys().(*syscall.Stat_t)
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
			return fmt.Errorf("%s has multiple hard links, which may be outside this directory: "+
				"change its owner manually", filepath.Join(dir, path))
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

// CreateSecretFile writes a new file that only its owner can read. If the file exists, it returns
// an error that wraps [fs.ErrExist].
func CreateSecretFile(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(fillFile(f, content, 0o600), f.Sync(), f.Close(), atomicfile.SyncDir(filepath.Dir(path)))
}

// fillFile writes content to the new file f. The file gets exactly the given mode, regardless of
// the umask, and belongs to the owner of its directory.
func fillFile(f *os.File, content []byte, mode fs.FileMode) error {
	if err := errors.Join(f.Chmod(mode), copyOwner(f.Name(), filepath.Dir(f.Name()))); err != nil {
		return err
	}
	_, err := f.Write(content)
	return err
}

// replaceFile atomically writes a file as [fillFile] does, but keeps the owner of an existing one.
func replaceFile(path string, content []byte, mode fs.FileMode) error {
	return atomicfile.Write(path, func(f *os.File) error {
		if err := fillFile(f, content, mode); err != nil {
			return err
		}
		if err := copyOwner(f.Name(), path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// renewSecretFile writes a file that only its owner can read. If a file exists at path, it first
// renames that with a timestamp, and prints the new path. name says in that message what the file
// is, such as "KEK file".
func renewSecretFile(env *cmdenv.Env, name, path string, content []byte) error {
	previous := path + time.Now().UTC().Format(".20060102T150405.000")
	if err := os.Rename(path, previous); err == nil {
		fmt.Fprintf(env.Stdout, "The previous %s is now %s.\n", name, previous)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return replaceFile(path, content, 0o600)
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// readRegularFile is like [textfile.Read], but rejects a FIFO or a device, which may block forever.
func readRegularFile(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return textfile.Read(path)
}
