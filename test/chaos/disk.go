//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A disk is a node's own file system, backed by an image file. It can be filled, frozen or shut
// down without affecting the host's file systems.
type disk struct {
	// If imagePath is empty, dir is an ordinary directory, which does not support faults.
	imagePath, dir string
	mounted        bool
	frozen         bool
}

// Half of diskSize must hold all that one trial writes, which has been seen to reach 80 MiB. The
// image file is sparse.
const diskSize = 512 << 20

// newDisk creates a file system in dir+".img" and mounts it at dir. If plainDir is set, it only
// creates the directory.
func newDisk(dir string, plainDir bool) (*disk, error) {
	d := &disk{imagePath: dir + ".img", dir: dir}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if plainDir {
		d.imagePath = ""
		return d, nil
	}
	f, err := os.Create(d.imagePath)
	if err != nil {
		return nil, err
	}
	err = errors.Join(f.Truncate(diskSize), f.Close())
	if err != nil {
		return nil, err
	}
	if err := runCommand("mkfs.ext4", "-q", "-m", "0", "-E",
		"lazy_itable_init=0,lazy_journal_init=0", d.imagePath); err != nil {
		return nil, err
	}
	return d, d.mount()
}

func (d *disk) mount() error {
	if err := runCommand("mount", "-o", "loop,noatime", d.imagePath, d.dir); err != nil {
		return err
	}
	d.mounted = true
	return nil
}

func (d *disk) unmount() error {
	if !d.mounted {
		return nil
	}
	if err := d.thaw(); err != nil {
		return err
	}
	if err := unix.Unmount(d.dir, 0); err != nil {
		return fmt.Errorf("unmount %s: %w", d.dir, err)
	}
	d.mounted = false
	return nil
}

// These are the ioctl requests FIFREEZE, FITHAW and EXT4_IOC_SHUTDOWN. File system tests use the
// last one to simulate a power loss.
const (
	ioctlFreezeFS   = 0xc0045877
	ioctlThawFS     = 0xc0045878
	ioctlShutdownFS = 0x8004587d

	// fsShutdownNoLogFlush makes ioctlShutdownFS discard all data that has not reached the disk.
	fsShutdownNoLogFlush = 2
)

func (d *disk) ioctl(request uintptr, argument uint32) error {
	if d.imagePath == "" {
		return errors.New("disk faults are not supported with -plain")
	}
	f, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	defer f.Close()
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(&argument)))
	if errno != 0 {
		return errno
	}
	return nil
}

// freeze makes every write and sync block until thaw is called.
func (d *disk) freeze() error {
	if err := d.ioctl(ioctlFreezeFS, 0); err != nil {
		return fmt.Errorf("freeze %s: %w", d.dir, err)
	}
	d.frozen = true
	return nil
}

func (d *disk) thaw() error {
	if !d.frozen {
		return nil
	}
	if err := d.ioctl(ioctlThawFS, 0); err != nil {
		return fmt.Errorf("thaw %s: %w", d.dir, err)
	}
	d.frozen = false
	return nil
}

// fail simulates a disk failure or power loss. It discards unsynced data, and makes all further
// writes and syncs return EIO.
func (d *disk) fail() error {
	if err := d.ioctl(ioctlShutdownFS, fsShutdownNoLogFlush); err != nil {
		return fmt.Errorf("shut down %s: %w", d.dir, err)
	}
	return nil
}

// remount makes a failed disk usable again. No process may be using it.
func (d *disk) remount() error {
	if err := d.unmount(); err != nil {
		return err
	}
	return d.mount()
}

// remove unmounts the disk and deletes its data.
func (d *disk) remove() error {
	if d.imagePath == "" {
		return os.RemoveAll(d.dir)
	}
	return errors.Join(d.unmount(), os.Remove(d.imagePath))
}

// isHalfFull reports whether the disk may lack the space for another trial.
func (d *disk) isHalfFull() bool {
	var fs unix.Statfs_t
	return d.imagePath != "" && unix.Statfs(d.dir, &fs) == nil && fs.Bavail < fs.Blocks/2
}

func (d *disk) fillerPath() string { return filepath.Join(d.dir, "filler") }

// fill allocates all free space to a filler file.
func (d *disk) fill() error {
	if d.imagePath == "" {
		return errors.New("filling a disk is not supported with -plain")
	}
	f, err := os.Create(d.fillerPath())
	if err != nil {
		return err
	}
	defer f.Close()
	for step := int64(16 << 20); step >= 4096; {
		end, err := f.Seek(0, 2)
		if err != nil {
			return err
		}
		switch err := unix.Fallocate(int(f.Fd()), 0, end, step); {
		case errors.Is(err, unix.ENOSPC):
			step /= 2
		case err != nil:
			return fmt.Errorf("fill %s: %w", d.dir, err)
		default:
			if _, err := f.Seek(0, 2); err != nil {
				return err
			}
		}
	}
	return nil
}

func (d *disk) removeFiller() error {
	if err := os.Remove(d.fillerPath()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
