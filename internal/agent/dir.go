package agent

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// An atomicDir changes the files of one directory in atomic steps, so that a reader can use them
// after any step. File names are relative to the directory.
//
// The process may run as root while the directory belongs to the mail server's user. It
// therefore never lets a name escape the directory, even through that user's symbolic links. It
// never changes the owner of an existing file, which could be a hard link.
type atomicDir struct {
	Path       string      // absolute
	FileMode   fs.FileMode // of new files
	UID, GID   int         // of new files; -1 means those of the process
	SyncWrites bool        // sync each write
	// BeforeStep, if not nil, is called before each step. Tests use it to simulate a crash.
	BeforeStep func(step string) error
}

// tempPrefix is the name prefix of files that are still being written.
const tempPrefix = ".new-"

// RunStep calls d.BeforeStep and, unless that fails, calls do.
func (d *atomicDir) RunStep(name string, do func() error) error {
	if d.BeforeStep != nil {
		if err := d.BeforeStep(name); err != nil {
			return err
		}
	}
	return do()
}

// Open opens the directory, creating it if necessary. The caller must close it.
func (d *atomicDir) Open() (*os.Root, error) {
	trusted, rest, err := resolveTrustedPrefix(d.Path)
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(trusted)
	if err != nil || rest == "." {
		return root, err
	}
	defer root.Close()
	if err := d.mkdirAll(root, rest); err != nil {
		return nil, err
	}
	return root.OpenRoot(rest)
}

// resolveTrustedPrefix splits path into a trusted prefix and the rest. The prefix is the longest
// one that exists and that only root and the process's user can change, with its symbolic links
// resolved. The caller must not follow links in the rest that lead out of the prefix.
func resolveTrustedPrefix(path string) (trusted, rest string, err error) {
	const maxLinks = 40 // the limit in Linux
	trusted = "/"
	remaining := splitPath(path)
	for links := 0; len(remaining) > 0; {
		parent, err := os.Lstat(trusted)
		if err != nil {
			return "", "", err
		}
		next := filepath.Join(trusted, remaining[0])
		info, err := os.Lstat(next)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return trusted, filepath.Join(remaining...), nil
		case err != nil:
			return "", "", err
		case othersCanReplace(parent, info):
			return trusted, filepath.Join(remaining...), nil
		case info.Mode().Type() != fs.ModeSymlink:
			trusted, remaining = next, remaining[1:]
			continue
		}
		target, err := os.Readlink(next)
		if err != nil {
			return "", "", err
		}
		links++
		if links > maxLinks {
			return "", "", fmt.Errorf("%s contains more than %d symbolic links", path, maxLinks)
		}
		if filepath.IsAbs(target) {
			trusted = "/"
		}
		remaining = append(splitPath(target), remaining[1:]...)
	}
	return trusted, ".", nil
}

// othersCanReplace reports whether a user other than root and the process's could replace an entry
// of dir. In a sticky directory such as /tmp, only the entry's owner can.
func othersCanReplace(dir, entry fs.FileInfo) bool {
	isProtected := dir.Mode()&fs.ModeSticky != 0 && isOwnedBy(entry, 0, os.Geteuid())
	return !isProtected && checkNoOtherWriters(dir, os.Geteuid()) != nil
}

// mkdirAll creates a directory and its missing parents. Only users who may read the files can enter
// them.
func (d *atomicDir) mkdirAll(root *os.Root, name string) error {
	if info, err := root.Stat(name); err == nil && info.IsDir() {
		return nil
	}
	if err := d.mkdirAll(root, filepath.Dir(name)); err != nil {
		return err
	}
	return d.RunStep("mkdir", func() error {
		if err := root.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		dir, err := root.OpenFile(name, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
		if err != nil {
			return err
		}
		mode := d.FileMode | d.FileMode>>2&0o111 | 0o700 // read permission implies search permission
		return errors.Join(dir.Chmod(mode), d.chown(dir), dir.Close())
	})
}

func (d *atomicDir) chown(f *os.File) error {
	if d.UID < 0 && d.GID < 0 {
		return nil
	}
	return f.Chown(d.UID, d.GID)
}

// ReadFile reads a file that [atomicDir.WriteFile] wrote. It fails if the mode or owner has changed
// since.
func (d *atomicDir) ReadFile(root *os.Root, name string) ([]byte, error) {
	info, err := root.Lstat(name)
	if err != nil {
		return nil, err
	}
	group := info.Sys().(*syscall.Stat_t).Gid
	hasOtherOwner := d.UID >= 0 && !isOwnedBy(info, d.UID) || d.GID >= 0 && int(group) != d.GID
	if !info.Mode().IsRegular() || info.Mode().Perm() != d.FileMode || hasOtherOwner {
		return nil, fmt.Errorf("%s has an unexpected mode or owner: %s", name, info.Mode())
	}
	return root.ReadFile(name)
}

// WriteFile creates or replaces a file atomically, creating its directory if necessary.
func (d *atomicDir) WriteFile(name string, data []byte) error {
	root, err := d.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	if err := d.mkdirAll(root, filepath.Dir(name)); err != nil {
		return err
	}
	var f *os.File
	tempName := filepath.Join(filepath.Dir(name), tempPrefix+rand.Text())
	err = d.RunStep("create", func() (err error) {
		f, err = root.OpenFile(tempName, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		return err
	})
	if err != nil {
		return err
	}
	err = d.RunStep("write", func() error {
		_, err := f.Write(data)
		if err == nil && d.SyncWrites {
			err = f.Sync()
		}
		return errors.Join(err, f.Chmod(d.FileMode), d.chown(f))
	})
	if err = errors.Join(err, f.Close()); err == nil {
		err = d.RunStep("rename", func() error { return root.Rename(tempName, name) })
	}
	if err != nil {
		return errors.Join(err, d.RunStep("remove", func() error { return root.Remove(tempName) }))
	}
	if d.SyncWrites {
		return syncDirectory(root, filepath.Dir(name))
	}
	return nil
}

// Remove deletes a file.
func (d *atomicDir) Remove(name string) error {
	root, err := d.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	return d.RunStep("remove", func() error { return root.Remove(name) })
}

// RemoveEmptyParents deletes the empty directories between d and the deleted file name. No write may
// be in progress. Errors are ignored, because an empty directory does no harm.
func (d *atomicDir) RemoveEmptyParents(name string) {
	root, err := d.Open()
	if err != nil {
		return
	}
	defer root.Close()
	for dir := filepath.Dir(name); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if info, err := root.Lstat(dir); err == nil && info.IsDir() { // a symbolic link must stay
			_ = root.Remove(dir)
		}
	}
}

// RemoveTempFiles deletes the temporary files that a killed process left in d and below it. No
// write may be in progress. Errors are ignored, because nothing reads the files.
func (d *atomicDir) RemoveTempFiles() {
	_ = fs.WalkDir(os.DirFS(d.Path), ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && isTempFile(e.Name()) {
			_ = d.Remove(name)
		}
		return nil
	})
}

// isTempFile reports whether [atomicDir.WriteFile] could have chosen name for a temporary file.
func isTempFile(name string) bool {
	const alphabet, minLength = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", 26 // of rand.Text
	random, ok := strings.CutPrefix(name, tempPrefix)
	return ok && len(random) >= minLength && strings.Trim(random, alphabet) == ""
}

// isOwnedBy reports whether the file belongs to one of the given user IDs.
func isOwnedBy(info fs.FileInfo, users ...int) bool {
	return slices.Contains(users, int(info.Sys().(*syscall.Stat_t).Uid))
}

func syncDirectory(root *os.Root, name string) error {
	f, err := root.Open(name)
	if err != nil {
		return err
	}
	if err = errors.Join(f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("syncing %s: %w", filepath.Join(root.Name(), name), err)
	}
	return nil
}

// checkNoOtherWriters returns an error if anyone but root and the user uid can write to a file.
func checkNoOtherWriters(info fs.FileInfo, uid int) error {
	stat := info.Sys().(*syscall.Stat_t)
	switch {
	case info.Mode().Perm()&0o002 != 0:
		return errors.New("it is world-writable")
	case int(stat.Uid) != 0 && int(stat.Uid) != uid:
		return fmt.Errorf("user %d can write to it", stat.Uid)
	case info.Mode().Perm()&0o020 != 0 && !isPrivateGroup(int(stat.Gid), uid):
		return fmt.Errorf("group %d can write to it", stat.Gid)
	}
	return nil
}

// isPrivateGroup reports whether a group has no members but root and one user.
func isPrivateGroup(gid, uid int) bool {
	name := ""
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		// In a container, the user may have no name.
		name = u.Username
	}
	isOther := func(member string) bool { return member != "" && member != "root" && member != name }
	for _, path := range [...]string{"/etc/passwd", "/etc/group"} {
		text, err := os.ReadFile(path)
		if err != nil {
			return false
		}
		for line := range strings.Lines(string(text)) {
			// passwd(5): name, password, UID, GID. group(5): name, password, GID, members.
			fields := strings.Split(strings.TrimSpace(line), ":")
			const minFields = 4
			switch id := strconv.Itoa(gid); {
			case len(fields) < minFields:
			case path == "/etc/passwd" && fields[3] == id && fields[2] != "0" && fields[2] != strconv.Itoa(uid):
				return false
			case path == "/etc/group" && fields[2] == id && slices.ContainsFunc(strings.Split(fields[3], ","), isOther):
				return false
			}
		}
	}
	return true
}

// isSafeFileName reports whether s can neither escape a directory nor break a line of a key table.
func isSafeFileName(s string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
	return s != "" && s[0] != '.' && strings.Trim(s, allowed) == ""
}

// privateDir returns a directory whose files only the process's user can read. It is not durable.
func privateDir(dir string) *atomicDir {
	return &atomicDir{Path: dir, FileMode: 0o600, UID: -1, GID: -1}
}

// splitPath returns the non-empty elements of a slash-separated path.
func splitPath(path string) []string {
	return strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
}
