package node

import (
	"cmp"
	"fmt"
	"runtime/debug"
	"strings"

	"authd/internal/cmdenv"
)

// "make build" has the linker set these: the version, the commit and its date. Nothing else
// writes them. Other builds leave them empty, and say what Go recorded.
var release, commit, date string

// Version prints what the build recorded.
type Version struct{}

func (Version) Help() string { return "    authd version\n" }

func (Version) Run(a *cmdenv.Env) error {
	_, err := fmt.Fprintln(a.Stdout, "authd", BuildVersion())
	return err
}

// BuildVersion is the release, the commit and its date, and the version of Go.
func BuildVersion() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	return describeBuild(info, release, commit, date)
}

// releaseName is how messages name this program: its release, or what else says which program it is.
func releaseName() string {
	if release != "" {
		return release
	}
	name, _, _ := strings.Cut(BuildVersion(), " of ")
	if version, _, _ := strings.Cut(name, " "); strings.HasPrefix(version, "v") {
		return version // Go's own version of a build has the commit in it
	}
	return name
}

// describeBuild takes from what Go recorded what make did not say.
func describeBuild(info *debug.BuildInfo, release, commit, date string) string {
	if commit == "" {
		recorded := map[string]string{}
		for _, s := range info.Settings {
			recorded[s.Key] = s.Value
		}
		commit, date = recorded["vcs.revision"], recorded["vcs.time"]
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
