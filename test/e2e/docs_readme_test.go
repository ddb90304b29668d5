package e2e

import (
	"net/url"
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
	guidetest.RunTranscript(t, "../..", s.dir, tools, s.portReplacer)

	// The demo's receiver confirms that the second key is the one that now signs.
	signed := regexp.MustCompile(`acme\.example: mail is signed with .* k2-\w+ and verifies`)
	s.waitUntil("mail is verified with the second key", func() bool { return signed.MatchString(s.devOutput()) })

	s.submitForm("/all", s.suggestionByTitle["Delete a record"], url.Values{"domain": {"wonka.example"}})
	s.waitForDevOutputLine("wonka.example: mail is signed with key … and verifies")
}
