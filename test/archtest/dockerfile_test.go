package archtest

import (
	"regexp"
	"testing"
)

// Debian 12's Docker uses the legacy builder, but podman, with which our tests build the image, also
// has most features of BuildKit.
func TestDockerfileNeedsNoBuildKit(t *testing.T) {
	features := regexp.MustCompile(`(BUILD|TARGET)(PLATFORM|OS|ARCH|VARIANT)|RUN --\w+|--(link|chmod)|<<|# syntax=`)
	if found := features.FindAllString(readText(t, "../../Dockerfile"), -1); found != nil {
		t.Errorf("the Dockerfile uses %q, which the legacy builder lacks", found)
	}
}
