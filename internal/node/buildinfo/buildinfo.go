// Package buildinfo reports which release and commit a program was built from.
package buildinfo

import (
	"cmp"
	"runtime/debug"
	"strings"
)

// The Makefile sets these with the linker's -X flag. Other builds leave them empty and report what
// the go command recorded.
var release, commit, date string

// String returns the release, the commit and its date, and the version of Go.
func String() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	return describeBuild(info, release, commit, date)
}

// Release returns a short name for this build: its release or, if it has none, its commit.
func Release() string {
	if release != "" {
		return release
	}
	name, _, _ := strings.Cut(String(), " of ")
	if version, _, _ := strings.Cut(name, " "); strings.HasPrefix(version, "v") {
		return version // a pseudo-version already contains the commit
	}
	return name
}

// describeBuild formats the version string. It takes values that the Makefile did not set from
// info.
func describeBuild(info *debug.BuildInfo, release, commit, date string) string {
	if commit == "" {
		recorded := map[string]string{}
		for _, s := range info.Settings {
			recorded[s.Key] = s.Value
		}
		commit = recorded["vcs.revision"]
		date = recorded["vcs.time"]
		if recorded["vcs.modified"] == "true" {
			commit += "+changes"
		}
	}
	text := cmp.Or(release, info.Main.Version, "(devel)")
	if commit != "" {
		day, _, _ := strings.Cut(date, "T")
		text += " commit " + commit + " of " + day
	}
	return strings.TrimSpace(text + " " + info.GoVersion)
}
