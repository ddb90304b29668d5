package agent

import (
	"bufio"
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

	"authd/internal/keyclient"
)

// The agent writes files, and another program reads them, often as another user. What follows finds out whether it can.

// openDKIMConfig is where OpenDKIM's packages have its configuration.
const openDKIMConfig = "/etc/opendkim.conf"

// reader is the mail server as the machine knows it.
type reader struct {
	name   string // of its user
	uid    int
	groups []int
	// careful says that it refuses keys that others could read or replace, as OpenDKIM does.
	careful bool
}

// troubles says why the mail server would not use the files. What is not there yet causes none.
func (o *output) troubles() (all []error) {
	names := map[string][]string{"opendkim": {"opendkim"}, "exim": {"Debian-exim", "exim"}}[o.Format]
	careful := o.Format == "opendkim"
	if careful {
		config, err := readOpenDKIMConfig(openDKIMConfig)
		if errors.Is(err, fs.ErrNotExist) {
			config = nil // OpenDKIM may be in another container
		} else if err != nil {
			return []error{err}
		} else {
			all = append(all, o.named(config)...)
		}
		if name, _, _ := strings.Cut(config["userid"], ":"); name != "" {
			names = []string{name}
		}
		careful = !slices.Contains([]string{"no", "false", "0"}, strings.ToLower(config["requiresafekeys"]))
	}
	for _, name := range names {
		if r, err := newReader(name); err == nil {
			r.careful = careful
			if err := r.reads(o.Dir); err != nil {
				all = append(all, err)
			}
			return all
		}
	}
	return all
}

// readOpenDKIMConfig reads names, in small letters, and their values. The last line of a name counts (opendkim.conf(5)).
func readOpenDKIMConfig(path string) (map[string]string, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	all := map[string]string{}
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		line, _, _ := strings.Cut(lines.Text(), "#")
		if words := strings.Fields(line); len(words) > 1 {
			all[strings.ToLower(words[0])] = strings.Join(words[1:], " ")
		}
	}
	return all, lines.Err()
}

// named says which tables OpenDKIM would read elsewhere, or in another way.
func (o *output) named(config map[string]string) (all []error) {
	if config["include"] != "" {
		return nil // they may be named there
	}
	for _, t := range [...]struct{ name, kind string }{{"KeyTable", "file:"}, {"SigningTable", "refile:"}} {
		want, have := t.kind+filepath.Join(o.Dir, t.name), config[strings.ToLower(t.name)]
		path, ok := strings.CutPrefix(have, t.kind)
		if !ok && t.kind == "file:" {
			path, ok = have, strings.HasPrefix(have, "/")
		}
		if !ok || !sameFile(path, filepath.Join(o.Dir, t.name)) {
			all = append(all, fmt.Errorf("%s has %q as %s: write %s %s", openDKIMConfig, have, t.name, t.name, want))
		}
	}
	return all
}

func sameFile(a, b string) bool {
	if filepath.Clean(a) == b {
		return true
	}
	one, err := os.Stat(a)
	other, failed := os.Stat(b)
	return err == nil && failed == nil && os.SameFile(one, other)
}

func newReader(name string) (r reader, err error) {
	u, err := user.Lookup(name)
	if err != nil {
		return r, err
	}
	r.name = name
	if r.uid, err = strconv.Atoi(u.Uid); err != nil {
		return r, err
	}
	groups, err := u.GroupIds()
	for _, text := range groups {
		if id, err := strconv.Atoi(text); err == nil {
			r.groups = append(r.groups, id)
		}
	}
	return r, err
}

// reads says what keeps the mail server from reading a directory with all its files.
func (r reader) reads(dir string) error {
	path, err := filepath.EvalSymlinks(dir)
	if err != nil {
		path = dir // it is not there yet, but what is above it may be
	}
	return r.readsBelow("/", path)
}

// readsBelow says it for the directories from one on, and for all files below the last.
func (r reader) readsBelow(above, path string) error {
	for above != path {
		rest := strings.TrimPrefix(path[len(above):], "/")
		part, _, _ := strings.Cut(rest, "/")
		if info, err := os.Lstat(above); err != nil {
			return known(err)
		} else if err := r.uses(above, info); err != nil {
			return err
		}
		above = filepath.Join(above, part)
	}
	return known(filepath.WalkDir(path, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		if !e.IsDir() && (e.Name() == stateName || strings.HasPrefix(e.Name(), keyclient.TempPrefix)) {
			return nil // these are the agent's own
		}
		return r.uses(path, info)
	}))
}

// known is an error that says something. A file may be missing, or vanish meanwhile.
func known(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// uses says why the mail server cannot use one file or directory, or does not want to.
func (r reader) uses(path string, info fs.FileInfo) error {
	s := info.Sys().(*syscall.Stat_t)
	need, verb := fs.FileMode(0o4), "read"
	if info.IsDir() {
		need, verb = 0o1, "enter"
	}
	mode := info.Mode().Perm()
	switch {
	case r.uid == 0:
		mode = 0o7
	case int(s.Uid) == r.uid:
		mode >>= 6
	case slices.Contains(r.groups, int(s.Gid)):
		mode >>= 3
	}
	if mode&need == 0 {
		return fmt.Errorf("%s: the mail server's user %s cannot %s it: run the agent as this user, or set owner or group", path, r.name, verb)
	}
	if !r.careful {
		return nil
	}
	if who := keyclient.DescribeOtherWriters(info, r.uid); who != "" {
		return fmt.Errorf("%s: %s can write to it, so OpenDKIM refuses the keys there: change that, or choose another dir", path, who)
	}
	if mode := info.Mode(); mode.IsRegular() && (mode&0o004 != 0 || mode&0o040 != 0 && !keyclient.IsPrivateGroup(int(s.Gid), r.uid)) {
		return fmt.Errorf("%s: others can read it, so OpenDKIM refuses this key: set mode to 0600, and owner to the mail server's user", path)
	}
	return nil
}
