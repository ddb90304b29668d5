package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// goStandIn imitates how the go command selects a toolchain (https://go.dev/doc/toolchain), and
// downloads nothing. INSTALLED is its own version, and SAVED the setting of "go env -w". Any command
// that would compile prints the selected version.
const goStandIn = `#!/bin/sh
setting=${GOTOOLCHAIN:-$SAVED}
selected=${setting%+*}
case $selected in local | auto | path) selected=$INSTALLED ;; esac
case $* in
"env GOTOOLCHAIN") echo "$setting" ;;
"env GOVERSION") echo "$selected" ;;
"env GOROOT") echo "/nonexistent/$selected" ;;
build) echo "compiled by $selected." ;;
tool*govulncheck*) [ "${PATH%%/bin:*}" = "/nonexistent/$selected" ] && echo "compiled by $selected." ;;
*) exit 2 ;;
esac
`

func TestToolchainIsAMinimum(t *testing.T) {
	repo := t.TempDir()
	run(t, "../..", "cp", "--parents", "Makefile", ".ci/programs.mk", ".ci/toolchain",
		"test/integration/testbed/build.go", repo)
	run(t, repo, "mkdir", "-p", "bin", "deploy/release")
	for name, text := range map[string]string{
		"go.mod":             "module m\n\ngo 1.26.0\n\ntoolchain go1.27.3\n",
		"bin/go":             goStandIn,
		"deploy/release/run": "#!/bin/sh\ngo build\n",
	} {
		if err := os.WriteFile(filepath.Join(repo, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct{ installed, setting, want string }{
		{"go1.26.8", "auto", "go1.27.3"},
		{"go1.26.8", "local", "go1.27.3"},
		{"go1.27rc1", "local", "go1.27.3"},
		{"go1.27.2", "path", "go1.27.3"},
		{"go1.27.3", "local", "go1.27.3"},
		{"go1.27.4", "auto", "go1.27.4"},
		{"go1.27.10", "local", "go1.27.10"},
		{"go1.27.4 X:boringcrypto", "auto", "go1.27.4 X:boringcrypto"},
		{"go1.28.0", "local+auto", "go1.28.0"},
		{"go1.26.8", "go1.27.4", "go1.27.4"},
		{"go1.26.8", "go1.27.4+auto", "go1.27.4"},
		{"go1.26.8", "go1.27.2", "go1.27.3"},
		{"go1.27.4", "go1.26.8+auto", "go1.27.4"},
		{"go1.27.4", "go1.27.3", "go1.27.3"}, // to reproduce a build
	} {
		for _, command := range []string{
			`GOTOOLCHAIN=$0 make -s release`,
			`GOTOOLCHAIN=$0 make -s vuln`,
			`SAVED=$0 make -s release`,
			`make -s release GOTOOLCHAIN=$0`,
		} {
			c := exec.Command("sh", "-c", command, tt.setting)
			c.Dir = repo
			c.Env = []string{"PATH=" + repo + "/bin:" + os.Getenv("PATH"), "INSTALLED=" + tt.installed}
			out, err := c.CombinedOutput()
			isNamed := strings.HasPrefix(string(out), "Using "+tt.want+",")
			isUsed := strings.HasSuffix(string(out), "compiled by "+tt.want+".\n")
			if err != nil || !isNamed || !isUsed {
				t.Errorf("with %s installed, %s = %q, %v, want it to name and use %s",
					tt.installed, strings.ReplaceAll(command, "$0", tt.setting), out, err, tt.want)
			}
		}
	}
}
