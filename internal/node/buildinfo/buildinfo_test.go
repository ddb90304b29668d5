package buildinfo

import (
	"go/version"
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

func TestVersionIncludesReleaseCommitAndDate(t *testing.T) {
	buildInfo := func(version string, settings ...string) *debug.BuildInfo {
		info := &debug.BuildInfo{GoVersion: "go1.26.8"}
		info.Main.Version = version
		for i := 0; i < len(settings); i += 2 {
			info.Settings = append(info.Settings, debug.BuildSetting{Key: settings[i], Value: settings[i+1]})
		}
		return info
	}
	for name, tt := range map[string]struct {
		info                  *debug.BuildInfo
		release, commit, date string
		want                  string
	}{
		"make build": {buildInfo("(devel)"), "v1.2.0", "4c88482f",
			"2026-12-19", "v1.2.0 commit 4c88482f of 2026-12-19 go1.26.8"},
		"make build before a tag": {buildInfo("(devel)"), "v0.0.0+7.g4c88482f", "4c88482f+changes",
			"2026-12-19", "v0.0.0+7.g4c88482f commit 4c88482f+changes of 2026-12-19 go1.26.8"},
		"go install of a release": {buildInfo("v1.2.0"), "", "", "", "v1.2.0 go1.26.8"},
		"go build in a repository": {buildInfo("v1.2.1-0.20261219", "vcs.revision", "4c88482f", "vcs.time",
			"2026-12-19T20:00:00Z", "vcs.modified", "true"), "", "", "",
			"v1.2.1-0.20261219 commit 4c88482f+changes of 2026-12-19 go1.26.8"},
		"go run without git": {buildInfo("(devel)"), "", "", "", "(devel) go1.26.8"},
		"nothing recorded":   {&debug.BuildInfo{}, "", "", "", "(devel)"},
	} {
		if got := describeBuild(tt.info, tt.release, tt.commit, tt.date); got != tt.want {
			t.Errorf("%s: describeBuild() = %q, want %q", name, got, tt.want)
		}
	}
}

func TestToolchainMatchesGoModAndDockerfile(t *testing.T) {
	for name, want := range map[string]string{
		"go.mod":     "\ntoolchain " + Toolchain + "\n",
		"Dockerfile": "/golang:" + strings.TrimPrefix(version.Lang(Toolchain), "go") + " ",
	} {
		text, err := os.ReadFile("../../../" + name)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), want) {
			t.Errorf("Toolchain = %s, but %s lacks %q", Toolchain, name, want)
		}
	}
}

func TestIsOlderThanToolchain(t *testing.T) {
	for v, want := range map[string]bool{
		"go1.26.8":                    true,
		"go1.26.8-X:jsonv2":           true,
		"go1.26.8 (Example 1.26.8-1)": true,
		"go1.27rc1":                   true,
		"go1.27.2":                    true,
		Toolchain:                     false,
		Toolchain + " X:boringcrypto": false,
		"go1.100.0":                   false,
		"devel +4c88482f":             false,
	} {
		if got := IsOlderThanToolchain(v); got != want {
			t.Errorf("IsOlderThanToolchain(%q) = %t, want %t", v, got, want)
		}
	}
}
