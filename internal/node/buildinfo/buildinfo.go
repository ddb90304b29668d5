// Package buildinfo reports which release and commit a program was built from.
package buildinfo

import (
	"cmp"
	"go/version"
	"runtime/debug"
	"strings"
)

// The script .ci/build sets these with the linker's -X flag. Other builds leave them empty and
// report what the go command recorded.
var release, commit, date string

// Toolchain is the oldest version of Go that may build a release. It repeats the toolchain line of
// go.mod, which the go command does not record in a program.
const Toolchain = "go1.27.5"

// IsOlderThanToolchain reports whether goVersion, a result of [runtime.Version], precedes
// [Toolchain]. It returns false for a version that it cannot parse.
func IsOlderThanToolchain(goVersion string) bool {
	v, _, _ := strings.Cut(goVersion, " ") // a vendor or a date may follow
	return version.IsValid(v) && version.Compare(v, Toolchain) < 0
}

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
	if v, _, _ := strings.Cut(name, " "); strings.HasPrefix(v, "v") {
		return v // a pseudo-version already contains the commit
	}
	return name
}

// describeBuild formats the version string. It takes values that the linker did not set from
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
