package agent

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// disk changes the files of one directory, in steps after each of which a reader can use them. Names are relative to the
// directory.
//
// The agent may be root, while the directory belongs to the mail server's user. So no name leads out of the directory, also
// if that user puts links there. What is there already is never given to another owner: it could be a hard link.
type disk struct {
	dir      string // its whole path
	mode     fs.FileMode
	uid, gid int  // -1: those of the agent
	durable  bool // also after a power failure
	// before is called before each step. Tests end the agent there.
	before func(step string) error
}

// newPrefix begins the names of files that are not complete yet.
const newPrefix = ".new-"

func (d *disk) step(name string, do func() error) error {
	if d.before != nil {
		if err := d.before(name); err != nil {
			return err
		}
	}
	return do()
}

// open opens the directory, and makes it if it is not there. The caller closes it.
func (d *disk) open() (*os.Root, error) {
	above, below, err := settled(d.dir)
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(above)
	if err != nil || below == "." {
		return root, err
	}
	defer root.Close()
	if err := d.directory(root, below); err != nil {
		return nil, err
	}
	return root.OpenRoot(below)
}

// settled follows a path as far as only root and the agent's user can change it, and as far as it is there. Below that, no
// link is followed out of it.
func settled(path string) (above, below string, err error) {
	const maxLinks = 40 // as Linux has it
	split := func(path string) []string {
		return slices.DeleteFunc(strings.Split(path, "/"), func(part string) bool { return part == "" })
	}
	above = "/"
	todo := split(path)
	for links := 0; len(todo) > 0; {
		here, err := os.Lstat(above)
		if err != nil {
			return "", "", err
		}
		next := filepath.Join(above, todo[0])
		info, err := os.Lstat(next)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return above, filepath.Join(todo...), nil
		case err != nil:
			return "", "", err
		case writers(here, os.Geteuid()) != "" && !(here.Mode()&fs.ModeSticky != 0 && ownedBy(info, 0, os.Geteuid())):
			return above, filepath.Join(todo...), nil // somebody could replace what is next; in /tmp, only its owner can
		case info.Mode().Type() != fs.ModeSymlink:
			above, todo = next, todo[1:]
			continue
		}
		target, err := os.Readlink(next)
		if links++; err != nil || links > maxLinks {
			return "", "", errors.Join(err, fmt.Errorf("%s has more than %d links", path, maxLinks))
		}
		if filepath.IsAbs(target) {
			above = "/"
		}
		todo = append(split(target), todo[1:]...)
	}
	return above, ".", nil
}

// directory makes a directory that only those can enter who may read the files.
func (d *disk) directory(root *os.Root, name string) error {
	if info, err := root.Stat(name); err == nil && info.IsDir() {
		return nil
	}
	if err := d.directory(root, filepath.Dir(name)); err != nil {
		return err
	}
	return d.step("mkdir", func() error {
		if err := root.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		made, err := root.OpenFile(name, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
		if err != nil {
			return err
		}
		mode := d.mode | d.mode>>2&0o111 | 0o700 // who may read may enter
		return errors.Join(made.Chmod(mode), d.own(made), made.Close())
	})
}

func (d *disk) own(f *os.File) error {
	if d.uid < 0 && d.gid < 0 {
		return nil
	}
	return f.Chown(d.uid, d.gid)
}

// read reads a file that replace wrote. It is an error if somebody has changed its mode or owner since.
func (d *disk) read(root *os.Root, name string) ([]byte, error) {
	info, err := root.Lstat(name)
	if err != nil {
		return nil, err
	}
	group := info.Sys().(*syscall.Stat_t).Gid
	if !info.Mode().IsRegular() || info.Mode().Perm() != d.mode || d.uid >= 0 && !ownedBy(info, d.uid) || d.gid >= 0 && int(group) != d.gid {
		return nil, fmt.Errorf("%s has another mode or owner: %s", name, info.Mode())
	}
	return root.ReadFile(name)
}

// replace writes a file and renames it, so readers see the old or the new content. It makes the directory for it.
func (d *disk) replace(name string, text []byte) error {
	root, err := d.open()
	if err != nil {
		return err
	}
	defer root.Close()
	if err := d.directory(root, filepath.Dir(name)); err != nil {
		return err
	}
	var f *os.File
	whole := filepath.Join(filepath.Dir(name), newPrefix+rand.Text())
	err = d.step("create", func() (err error) {
		f, err = root.OpenFile(whole, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		return err
	})
	if err != nil {
		return err
	}
	err = d.step("write", func() error {
		_, err := f.Write(text)
		if err == nil && d.durable {
			err = f.Sync()
		}
		return errors.Join(err, f.Chmod(d.mode), d.own(f))
	})
	if err = errors.Join(err, f.Close()); err == nil {
		err = d.step("rename", func() error { return root.Rename(whole, name) })
	}
	if err != nil {
		return errors.Join(err, d.step("remove", func() error { return root.Remove(whole) }))
	}
	if d.durable {
		return syncDirectory(root, filepath.Dir(name))
	}
	return nil
}

// remove deletes a file.
func (d *disk) remove(name string) error {
	root, err := d.open()
	if err != nil {
		return err
	}
	defer root.Close()
	return d.step("remove", func() error { return root.Remove(name) })
}

// ownedBy says whether a file belongs to one of some users.
func ownedBy(info fs.FileInfo, users ...int) bool {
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
