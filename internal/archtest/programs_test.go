package archtest

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// dependencies returns the import paths of all packages that the program in cmd/name links.
func dependencies(t *testing.T, name string) []string {
	t.Helper()
	list := exec.Command("go", "list", "-deps", "../../cmd/"+name)
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list -deps ./cmd/%s: %v", name, err)
	}
	return strings.Fields(string(out))
}

func TestOnlyTheConnectorLinksTheAWSSDK(t *testing.T) {
	sources(t) // The test cache sees the files that this process reads, but not those of go list.
	awsPackages := func(program string) []string {
		return slices.DeleteFunc(dependencies(t, program), func(path string) bool {
			return !strings.HasPrefix(path, "github.com/aws/")
		})
	}
	if got := awsPackages("authd"); len(got) > 0 {
		t.Errorf("authd links %d AWS packages, such as %s, want none", len(got), got[0])
	}
	if len(awsPackages("authd-connector")) == 0 {
		t.Error("authd-connector links no AWS package, so this test would not notice one in authd")
	}
}
