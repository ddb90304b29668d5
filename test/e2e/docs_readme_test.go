package e2e

import (
	"path/filepath"
	"regexp"
	"testing"

	"authd/test/guidetest"
)

// TestREADMETranscript runs the transcript in README.md against authd dev, with fake versions of
// curl and dig. Package dig runs it with the real ones.
func TestREADMETranscript(t *testing.T) {
	t.Parallel()
	tools := t.TempDir()
	installFakePrograms(t, tools)
	s := startTourSession(t, filepath.Dir(buildAuthd(t)))
	terminal := guidetest.Terminal{Dir: s.dir, Tools: tools, Ports: s.portReplacer}
	terminal.FollowREADME(t, "../..", func(pattern string) {
		line := regexp.MustCompile(pattern)
		s.waitUntil("authd dev prints "+pattern, func() bool { return line.MatchString(s.devOutput()) })
	})
}
