package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/goreleaser/nfpm/v2/files"
)

// chdirRoot changes to the root of the repository, where "make release" runs.
func chdirRoot(t *testing.T) {
	t.Helper()
	t.Chdir("../..")
}

// fakePrograms builds empty programs in place of authd, and returns their directory.
func fakePrograms(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	source := filepath.Join(dir, "main.go")
	if err := os.WriteFile(source, []byte("package main\n\nfunc main() {}\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	run(t, dir, "go", "build", "-trimpath", "-ldflags", "-s -w", "-o", "program", source)
	for _, system := range systems {
		run(t, dir, "install", "-D", "program", filepath.Join(system.program, "authd"))
	}
	return dir
}

func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	c := exec.Command(program, args...)
	c.Dir = dir
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

// Two builds of one commit, in different directories, must produce identical files.
func TestReleaseIsReproducible(t *testing.T) {
	chdirRoot(t)
	commit := time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)
	var sums []string
	for range 2 {
		r := release{
			version:  "1.2.0+5.g4c88482f0a1b",
			time:     commit,
			programs: fakePrograms(t),
			out:      filepath.Join(t.TempDir(), "dist"),
		}
		if err := r.build(); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(filepath.Join(r.out, "SHA256SUMS"))
		if err != nil {
			t.Fatal(err)
		}
		run(t, r.out, "sha256sum", "--check", "--strict", "SHA256SUMS")
		sums = append(sums, string(text))
	}
	if sums[0] != sums[1] {
		t.Errorf("two releases of one commit differ:\n%s\n%s", sums[0], sums[1])
	}
	if want := 3 + 2*(2+2) + 2; strings.Count(sums[0], "\n") != want {
		t.Errorf("want %d files:\n%s", want, sums[0])
	}
}

// The verification commands in docs/how-to/production.md must accept a signed release and reject a
// modified one.
func TestReleaseSignatureVerifies(t *testing.T) {
	page := string(mustRead(t, "../../docs/how-to/production.md"))
	dir := t.TempDir()
	t.Chdir(dir)
	run(t, dir, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "somebody", "-f", "key")
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("SECURITY.md", "No key.\n")
	if err := os.Mkdir("dist", 0o755); err != nil {
		t.Fatal(err)
	}
	write("dist/authd.deb", "a package")
	r := release{out: "dist", key: "key"}
	if err := r.writeChecksums(); err != nil {
		t.Fatal(err)
	}
	err := r.sign()
	if err == nil || !strings.Contains(err.Error(), "\nauthd ssh-ed25519 AAAA") {
		t.Fatalf("sign() with an unlisted key = %v, want an error that quotes the key", err)
	}
	_, line, _ := strings.Cut(err.Error(), "\n")
	write("SECURITY.md", "    "+line+"\n")
	if err := r.sign(); err != nil {
		t.Fatal(err)
	}
	write("dist/authd.signers", line+"\n")
	commands := regexp.MustCompile(`(?m)^    (ssh-keygen -Y verify .*|sha256sum .*)$`).FindAllStringSubmatch(page, -1)
	if len(commands) != 2 {
		t.Fatalf("docs/how-to/production.md has %d commands that check a release, want 2", len(commands))
	}
	for _, c := range commands {
		run(t, "dist", "sh", "-c", c[1])
	}
	write("dist/SHA256SUMS", strings.Repeat("0", 64)+"  authd.deb\n")
	for _, c := range commands {
		check := exec.Command("sh", "-c", c[1])
		check.Dir = "dist"
		if out, err := check.CombinedOutput(); err == nil {
			t.Errorf("%s accepts a changed file: %s", c[1], out)
		}
	}
}

// Users copy file names from the documents, so each must match a file of any release. A name with a
// fixed version would not.
func TestDocumentedFileNamesExist(t *testing.T) {
	chdirRoot(t)
	r := release{
		version:  "1.2.0+5.g4c88482f0a1b",
		time:     time.Unix(1766232000, 0),
		programs: fakePrograms(t),
		out:      filepath.Join(t.TempDir(), "dist"),
	}
	if err := r.build(); err != nil {
		t.Fatal(err)
	}
	documents, err := filepath.Glob("docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	numNames := 0
	for _, path := range append(documents, "docs/README.md", "README.md", "CONTRIBUTING.md") {
		for _, name := range regexp.MustCompile(`authd[a-z-]*[-_][\d*][\w.*+-]*\.(deb|rpm|tar\.gz|tar)\b`).FindAllString(string(mustRead(t, path)), -1) {
			numNames++
			if files, err := filepath.Glob(filepath.Join(r.out, name)); err != nil || len(files) != 1 {
				t.Errorf("%s names %s, and the release has %q (%v)", path, name, files, err)
			}
		}
	}
	if numNames < 4 {
		t.Errorf("found %d file names in the documents, want at least 4", numNames)
	}
}

// dpkg and rpm must be able to read the release, and lintian must find no errors.
func TestPackagingToolsAcceptRelease(t *testing.T) {
	for _, program := range []string{"dpkg-deb", "lintian", "rpm"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatalf("%v: make programs installs it", err)
		}
	}
	chdirRoot(t)
	r := release{
		version:  "1.2.0",
		time:     time.Unix(1766232000, 0),
		programs: fakePrograms(t),
		out:      filepath.Join(t.TempDir(), "dist"),
	}
	if err := os.Mkdir(r.out, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, step := range []func() error{r.writeSBOM, r.writeArchives, r.writePackages} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
	}
	got := run(t, r.out, "dpkg-deb", "--field", "authd-dns_1.2.0_arm64.deb", "Package", "Version", "Architecture")
	if got != "Package: authd-dns\nVersion: 1.2.0\nArchitecture: arm64" {
		t.Errorf("dpkg-deb --field = %q, want authd-dns 1.2.0 for arm64", got)
	}
	run(t, r.out, "lintian", "--allow-root", "--fail-on", "error",
		"authd-dns_1.2.0_amd64.deb", "authd-dns-agent_1.2.0_amd64.deb")
	for _, list := range []string{
		run(t, r.out, "dpkg-deb", "--contents", "authd-dns-agent_1.2.0_arm64.deb"),
		run(t, r.out, "rpm", "-qpl", "--nosignature", "authd-dns-agent-1.2.0-1.aarch64.rpm"),
	} {
		for _, want := range []string{"/usr/lib/systemd/system/authd-dns-agent.service",
			"/etc/authd-dns-agent/agent.toml"} {
			if !strings.Contains(list, want) {
				t.Errorf("authd-dns-agent lacks %s; it contains:\n%s", want, list)
			}
		}
	}
	for _, list := range []string{
		run(t, r.out, "dpkg-deb", "--contents", "authd-dns_1.2.0_arm64.deb"),
		run(t, r.out, "rpm", "-qpl", "--nosignature", "authd-dns-1.2.0-1.aarch64.rpm"),
		run(t, r.out, "tar", "-tf", "authd_1.2.0_linux_arm64.tar.gz"),
	} {
		for _, want := range []string{"/SECURITY.md", "/docs/reference/threat-model.md"} {
			if !strings.Contains(list, want) {
				t.Errorf("a package or archive lacks %s; it contains:\n%s", want, list)
			}
		}
	}
	if list := run(t, r.out, "tar", "-tf", "authd_1.2.0_linux_arm64.tar.gz"); !strings.Contains(list, "/authd\n") {
		t.Errorf("the archive lacks the program; it contains:\n%s", list)
	}
	if got := run(t, r.out, "rpm", "-qp", "--nosignature",
		"authd-dns-1.2.0-1.aarch64.rpm"); got != "authd-dns-1.2.0-1.aarch64" {
		t.Errorf("rpm -qp = %q, want authd-dns-1.2.0-1.aarch64", got)
	}
}

// ubuntuAuthdPaths lists the paths used by version 0.5.7 of Ubuntu's unrelated package authd, a
// login daemon. Both packages may be installed, and removing one must not harm the other.
var ubuntuAuthdPaths = []string{
	"/etc/authd", "/etc/pam.d/gdm-authd", "/run/authd.sock",
	"/usr/bin/authctl", "/usr/libexec/authd", "/usr/libexec/authd-pam",
	"/usr/lib/systemd/system/authd.service", "/usr/lib/systemd/system/authd.socket",
	"/usr/share/apport/package-hooks/authd.py",
	"/usr/share/bash-completion/completions/authctl", "/usr/share/doc/authd",
	"/usr/share/fish/vendor_completions.d/authctl.fish",
	"/usr/share/lintian/overrides/authd", "/usr/share/pam-configs/authd",
	"/usr/share/zsh/vendor-completions/_authctl", "/var/lib/authd",
}

func TestNoPathConflictsWithUbuntuAuthd(t *testing.T) {
	chdirRoot(t)
	r := release{version: "1.2.0", time: time.Unix(1766232000, 0), programs: fakePrograms(t)}
	for _, name := range []string{"authd-dns", "authd-dns-agent"} {
		changelog, err := r.writeDebianChangelog(name)
		if err != nil {
			t.Fatal(err)
		}
		for format := range packagers {
			info, err := r.packageInfo(name, "amd64", format, changelog)
			if err != nil {
				t.Fatal(err)
			}
			contents, err := files.PrepareForPackager(info.Contents,
				info.Umask, format, info.DisableGlobbing, info.MTime)
			if err != nil || len(contents) < 5 {
				t.Fatalf("%s has %d files, error %v; want at least 5 and no error", name, len(contents), err)
			}
			if info.Name != name {
				t.Errorf("package name = %s, want %s", info.Name, name)
			}
			for _, c := range contents {
				path := filepath.Clean(c.Destination)
				if slices.Contains(ubuntuAuthdPaths, path) {
					t.Errorf("%s.%s: %s belongs to Ubuntu's package authd", name, format, path)
				}
				// Ubuntu's package may gain files, so only the command itself may be named authd.
				base, _, _ := strings.Cut(filepath.Base(path), ".")
				if base == "authd" && path != "/usr/bin/authd" &&
					!strings.HasPrefix(path, "/usr/share/doc/authd-dns/") {
					t.Errorf("%s.%s: %s has the name of Ubuntu's package", name, format, path)
				}
			}
		}
	}
}

// The users, directories and services that the units and package scripts create must not collide
// with Ubuntu's either.
func TestNoUserDirectoryOrUnitNamedAuthd(t *testing.T) {
	chdirRoot(t)
	forbidden := regexp.MustCompile(`(?m)^(?:User|Group|[A-Za-z]+Directory)=authd$|(?:etc|run|var/lib|share/doc)/authd(?:[^-a-z]|$)` +
		`|(?:useradd|getent|systemctl|chown|install)\b.* authd(?:[ :;]|$)|\bauthd\.(?:service|timer|socket)|user\s+\W?authd[^-\w]`)
	for _, bad := range []string{"User=authd", "StateDirectory=authd", "rm -rf /etc/authd /x",
		"useradd --system authd", "systemctl enable --now authd", "authd.service"} {
		if !forbidden.MatchString(bad) {
			t.Fatalf("the pattern does not match %q", bad)
		}
	}
	numFiles := 0
	for _, pattern := range []string{"deploy/*.*", "deploy/package/*", "docs/*.md", "docs/*/*.md"} {
		paths, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range paths {
			numFiles++
			for _, found := range forbidden.FindAllString(string(mustRead(t, path)), -1) {
				t.Errorf("%s: %q is a name of Ubuntu's package authd. Ours is authd-dns", path, found)
			}
		}
	}
	if numFiles < 40 {
		t.Errorf("read %d files, want at least 40", numFiles)
	}
}

// newVersionedRepo returns a new git repository that has the script .ci/version. Each call of step
// adds a commit, which is the given release unless that is empty, and returns what the script prints.
func newVersionedRepo(t *testing.T) (repo string, step func(release string) string) {
	repo, changelog := t.TempDir(), "# Changelog\n"
	run(t, repo, "git", "init", "-q")
	run(t, "../..", "cp", "--parents", ".ci/version", repo)
	return repo, func(release string) string {
		if release != "" {
			changelog = strings.Replace(changelog, "\n", "\n\n## "+release+" (1 February 2027)\n", 1)
		}
		if err := os.WriteFile(filepath.Join(repo, "CHANGELOG.md"), []byte(changelog), 0o644); err != nil {
			t.Fatal(err)
		}
		run(t, repo, "git", "add", ".")
		run(t, repo, "git", "-c", "user.name=x", "-c", "user.email=x@x.test",
			"commit", "-q", "--allow-empty", "-m", "x")
		return run(t, repo, ".ci/version")
	}
}

// However little history a clone has, only the release may have the release's version.
func TestVersionInShallowClones(t *testing.T) {
	repo, step := newVersionedRepo(t)
	check := func(commit, wantPattern string, depths ...string) {
		t.Helper()
		for _, depth := range depths {
			clone := t.TempDir()
			run(t, clone, "git", "clone", "-q", "--depth", depth, "file://"+repo, ".")
			if got := run(t, clone, ".ci/version"); !regexp.MustCompile(wantPattern).MatchString(got) {
				t.Errorf("%s, at depth %s: .ci/version = %s, want %s", commit, depth, got, wantPattern)
			}
		}
	}
	const release, other = `^v1\.0\.0$`, `^v1\.0\.0\+\d\.g[0-9a-f]{12}$`
	step("")
	step("v1.0.0")
	check("the release", release, "2")
	run(t, repo, "git", "tag", "v1.0.0")
	check("the tagged release", release, "1", "2")
	step("")
	check("the next commit", other, "1", "2", "3")
	run(t, repo, "git", "tag", "v1.0.0-pilot")
	check("the next commit, with another tag", other, "1")
}

// The version of a commit must sort after the previous release and before the next one. The test
// uses dpkg; rpm orders these versions in the same way.
func TestVersionsSortInCommitOrder(t *testing.T) {
	repo, step := newVersionedRepo(t)
	var versions []string
	for _, release := range []string{"", "", "v1.0.0-rc.1", "", "v1.0.0", "", "", "v1.0.1", "v1.1.0"} {
		version := step(release)
		if release != "" && version != release {
			t.Errorf(".ci/version = %s, want %s", version, release)
		}
		versions = append(versions, version)
	}
	script := filepath.Join(repo, ".ci/version")
	if err := os.WriteFile(script, append([]byte("#!/bin/sh\n\n"), mustRead(t, script)...), 0o755); err != nil {
		t.Fatal(err)
	}
	versions = append(versions, run(t, repo, ".ci/version"))
	t.Log(versions)
	for i := range versions[1:] {
		older, newer := debianVersion(versions[i]), debianVersion(versions[i+1])
		run(t, repo, "dpkg", "--compare-versions", older, "lt", newer)
	}
}

// debianVersion returns version as it appears in a Debian package.
func debianVersion(version string) string {
	return strings.Replace(strings.TrimPrefix(version, "v"), "-", "~", 1)
}

func mustRead(t *testing.T, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestChangelogSection(t *testing.T) {
	const changelog = "# Changelog\n\n## Unreleased\n\n- New.\n\n## v1.2.0 (1 February 2027)\n\n### DNS\n\n- Old.\n"
	for version, want := range map[string]string{"1.2.0": "### DNS\n\n- Old.\n", "1.2.0+5.g4c88482f0a1b": "- New.\n"} {
		if got, err := changelogSection(changelog, version); err != nil || got != want {
			t.Errorf("changelogSection(%q) = %q, %v, want %q", version, got, err, want)
		}
	}
	if _, err := changelogSection(changelog, "1.3.0"); err == nil {
		t.Error("changelogSection of a missing version succeeded, want an error")
	}
}

// The test binary stands in for a program, because Go records its modules too.
func TestSBOMListsEachModuleOnce(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r := release{version: "1.2.0", time: time.Unix(1766232000, 0), programs: fakePrograms(t), out: t.TempDir()}
	if err := errors.Join(os.Remove(r.program("amd64")), os.Symlink(self, r.program("amd64"))); err != nil {
		t.Fatal(err)
	}
	if err := r.writeSBOM(); err != nil {
		t.Fatal(err)
	}
	text := mustRead(t, r.file("sbom.cdx.json"))
	if got := bytes.Count(text, []byte(`"pkg:golang/github.com/goreleaser/nfpm/v2@v2`)); got != 1 {
		t.Errorf("the SBOM lists nfpm %d times, want 1", got)
	}
}

func Example_withoutAKey() {
	if err := (release{}).sign(); err != nil {
		fmt.Println(err)
	}
	// Output: These files are not signed. To sign them: make release SIGNING_KEY=FILE, with an SSH key.
}
