package deploy

import (
	"os/exec"
	"path/filepath"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// makeRelease builds one part of a release in the lab's dist directory, as "make release" does, and
// returns the path of the authd binary that it packaged. The binary has the "lab" build tag, which
// makes key generation instantaneous.
func makeRelease(l *testnet.Lab, part string) (binary string) {
	l.Helper()
	return makeReleaseWithTags(l, part, "lab")
}

// makeReleaseWithTags is like makeRelease, but takes the build tags. Only a binary without the
// "lab" tag generates keys that can sign mail.
func makeReleaseWithTags(l *testnet.Lab, part, tags string) (binary string) {
	l.Helper()
	l.Setenv("CGO_ENABLED", "0") // releases are statically linked
	binary = testbed.Build(l, tags)
	packageProgram(l, part, binary)
	return binary
}

// labRelease is the version of the packages that tests build from the current source.
const labRelease = testbed.PreviousRelease + "+1.g0"

// packageProgram builds one part of a release of binary in the lab's dist directory.
func packageProgram(l *testnet.Lab, part, binary string) {
	l.Helper()
	programs := filepath.Join(l.Dir, "programs")
	l.Run("install", "-D", binary, filepath.Join(programs, "amd64/authd"))
	for _, platform := range []string{"arm64", "darwin-arm64"} {
		l.WriteFile("programs/"+platform+"/authd", "no test runs this")
	}
	l.Run("go", "-C", "../../../deploy/release", "build",
		"-buildvcs=false", "-o", filepath.Join(l.Dir, "release"), ".")
	cmd := exec.Command(filepath.Join(l.Dir, "release"), "-version", labRelease, "-time",
		"1", "-programs", programs, "-out", filepath.Join(l.Dir, "dist"), "-only", part)
	cmd.Dir = "../../.."
	if out, err := cmd.CombinedOutput(); err != nil {
		l.Fatalf("run release tool: %v\n%s", err, out)
	}
}
