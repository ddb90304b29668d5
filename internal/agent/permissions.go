package agent

import (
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

// The mail server often runs as a different user than the agent. This file checks that it can read
// the files that the agent writes.

// openDKIMConfigPath is where OpenDKIM's packages install its configuration.
const openDKIMConfigPath = "/etc/opendkim.conf"

// A mailServerUser is the system account under which a mail server runs.
type mailServerUser struct {
	name   string
	uid    int
	groups []int
	// requiresSafeKeys is set if the mail server rejects keys that other users could read or
	// replace, as OpenDKIM does.
	requiresSafeKeys bool
}

// checkMailServerAccess returns the reasons why the mail server would not use the output files.
// Files that do not exist yet cause no error.
func (o *outputConfig) checkMailServerAccess() (errs []error) {
	userNames := map[string][]string{"opendkim": {"opendkim"}, "exim": {"Debian-exim", "exim"}}[o.Format]
	requiresSafeKeys := o.Format == "opendkim"
	if requiresSafeKeys {
		config, err := readOpenDKIMConfig(openDKIMConfigPath)
		if err == nil {
			errs = o.checkOpenDKIMConfig(config)
		} else if !errors.Is(err, fs.ErrNotExist) { // OpenDKIM may run in another container
			return []error{err}
		}
		if name, _, _ := strings.Cut(config["userid"], ":"); name != "" {
			userNames = []string{name}
		}
		requiresSafeKeys = !slices.Contains([]string{"no", "false", "0"}, strings.ToLower(config["requiresafekeys"]))
	}
	for _, name := range userNames {
		if u, err := lookupMailServerUser(name); err == nil {
			u.requiresSafeKeys = requiresSafeKeys
			if err := u.checkReadable(o.Dir); err != nil {
				errs = append(errs, err)
			}
			return errs
		}
	}
	return errs
}

// readOpenDKIMConfig returns the settings in an OpenDKIM configuration file, by lower-case name. If
// a name is repeated, the last value wins (opendkim.conf(5)).
func readOpenDKIMConfig(path string) (map[string]string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	settings := map[string]string{}
	for line := range strings.Lines(string(text)) {
		line, _, _ := strings.Cut(line, "#")
		if words := strings.Fields(line); len(words) > 1 {
			settings[strings.ToLower(words[0])] = strings.Join(words[1:], " ")
		}
	}
	return settings, nil
}

// checkOpenDKIMConfig returns an error for each setting with which OpenDKIM cannot use the tables.
func (o *outputConfig) checkOpenDKIMConfig(config map[string]string) (errs []error) {
	// Only the first byte of a Boolean value counts (opendkim.conf(5)).
	if strings.IndexAny(config["multiplesignatures"], "TtYy1") == 0 {
		errs = append(errs, fmt.Errorf("%s sets MultipleSignatures, which can defer all mail: remove that line",
			openDKIMConfigPath))
	}
	if config["include"] != "" {
		return errs // the included file may configure the tables
	}
	checkTable := func(setting, name string) {
		got, want := config[strings.ToLower(setting)], filepath.Join(o.Dir, name)
		if !sameFile(strings.TrimPrefix(got, "file:"), want) {
			errs = append(errs,
				fmt.Errorf("%s has %q as %s: change it to %s file:%s", openDKIMConfigPath, got, setting, setting, want))
		}
	}
	checkTable("KeyTable", "KeyTable")
	path, hasPatterns := strings.CutPrefix(config["signingtable"], "refile:")
	if !hasPatterns || !sameFile(path, filepath.Join(o.Dir, patternSigningTable)) {
		checkTable("SigningTable", plainSigningTable)
	}
	return errs
}

func sameFile(a, b string) bool {
	if filepath.Clean(a) == b {
		return true
	}
	infoA, err := os.Stat(a)
	infoB, errB := os.Stat(b)
	return err == nil && errB == nil && os.SameFile(infoA, infoB)
}

func lookupMailServerUser(name string) (u mailServerUser, err error) {
	account, err := user.Lookup(name)
	if err != nil {
		return u, err
	}
	u.name = name
	if u.uid, err = strconv.Atoi(account.Uid); err != nil {
		return u, err
	}
	groups, err := account.GroupIds()
	for _, text := range groups {
		if id, err := strconv.Atoi(text); err == nil {
			u.groups = append(u.groups, id)
		}
	}
	return u, err
}

// checkReadable returns an error if the mail server cannot use dir and all files in it.
func (u mailServerUser) checkReadable(dir string) error {
	path, err := filepath.EvalSymlinks(dir)
	if err != nil {
		path = dir // dir does not exist yet, but its parents may
	}
	return u.checkPathAndTreeReadable("/", path)
}

// checkPathAndTreeReadable checks each directory from dir down to path, and then everything below
// path.
func (u mailServerUser) checkPathAndTreeReadable(dir, path string) error {
	for dir != path {
		rest := strings.TrimPrefix(path[len(dir):], "/")
		part, _, _ := strings.Cut(rest, "/")
		if info, err := os.Lstat(dir); err != nil {
			return ignoreNotExist(err)
		} else if err := u.checkAccess(dir, info); err != nil {
			return err
		}
		dir = filepath.Join(dir, part)
	}
	return ignoreNotExist(filepath.WalkDir(path, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		if !e.IsDir() && (e.Name() == stateFile || strings.HasPrefix(e.Name(), tempPrefix)) {
			return nil // only the agent reads these
		}
		return u.checkAccess(path, info)
	}))
}

// ignoreNotExist returns err unless it means that a file is missing. Files may not exist yet, or
// may vanish during the check.
func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// checkAccess returns an error if the mail server cannot use a file or directory, or would reject
// it as unsafe.
func (u mailServerUser) checkAccess(path string, info fs.FileInfo) error {
	stat := info.Sys().(*syscall.Stat_t)
	need, verb := fs.FileMode(0o4), "read"
	if info.IsDir() {
		need, verb = 0o1, "enter"
	}
	mode := info.Mode().Perm()
	switch {
	case u.uid == 0:
		mode = 0o7
	case int(stat.Uid) == u.uid:
		mode >>= 6
	case slices.Contains(u.groups, int(stat.Gid)):
		mode >>= 3
	}
	if mode&need == 0 {
		return fmt.Errorf("%s: the mail server's user %s cannot %s it: "+
			"run the agent as this user, or set owner or group", path, u.name, verb)
	}
	if !u.requiresSafeKeys {
		return nil
	}
	if err := checkNoOtherWriters(info, u.uid); err != nil {
		return fmt.Errorf("%s: %w, so OpenDKIM rejects keys below it: fix the permissions, or use a different dir",
			path, err)
	}
	othersCanRead := info.Mode()&0o004 != 0 || info.Mode()&0o040 != 0 && !isPrivateGroup(int(stat.Gid), u.uid)
	if info.Mode().IsRegular() && othersCanRead {
		return fmt.Errorf("%s: other users can read it, so OpenDKIM rejects this key: "+
			"set mode to 0600, and owner to the mail server's user", path)
	}
	return nil
}
