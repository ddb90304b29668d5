package e2e

import (
	"context"
	"errors"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/test/testnet"
)

// TestREADMETranscript runs the transcript in README.md against authd dev, with fake versions of
// curl and dig.
func TestREADMETranscript(t *testing.T) {
	t.Parallel()
	tools := t.TempDir()
	installFakePrograms(t, tools)
	runREADMETranscript(t, tools)
}

// TestREADMETranscriptWithRealTools is TestREADMETranscript with the installed curl and dig.
func TestREADMETranscriptWithRealTools(t *testing.T) {
	tools := t.TempDir()
	for _, path := range testnet.RequirePrograms(t, "curl", "dig") {
		if err := os.Symlink(path, filepath.Join(tools, filepath.Base(path))); err != nil {
			t.Fatal(err)
		}
	}
	runREADMETranscript(t, tools)
}

var (
	// transcriptBlocksPattern matches the commands below "Try it", and the output that follows them.
	transcriptBlocksPattern = regexp.MustCompile("(?s)\n## Try it\n.*?```sh\n(.*?)```.*?```text\n(.*?)```")

	// rotationPattern matches both answers to a rotation: it is done, or it follows by itself. The
	// table of keys may already have the next standby key.
	rotationPattern = regexp.MustCompile(`globex\.example (?:rotated|will rotate .*)\n\nSELECTOR .*\n(?:mailer.*\n)+`)
)

// runREADMETranscript gives the transcript to one shell, once, with the curl and dig in the
// directory tools. It changes only the port numbers, and does not put authd on the PATH.
func runREADMETranscript(t *testing.T, tools string) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := transcriptBlocksPattern.FindStringSubmatch(string(readme))
	if blocks == nil {
		t.Fatal(`README.md has no commands and output below "Try it"`)
	}
	commands, want := blocks[1], blocks[2]

	s := startTourSession(t, filepath.Dir(buildAuthd(t)))
	got := pasteIntoShell(t, s.dir, tools, s.portReplacer.Replace(commands))
	if !transcriptPattern(want).MatchString(got) {
		t.Fatalf("the transcript printed\n%s\nwant\n%s", got, want)
	}

	// The demo's receiver confirms that the second key is the one that now signs.
	signed := regexp.MustCompile(`globex\.example: mail is signed with .* mailer2-iegg and verifies`)
	s.waitUntil("mail is verified with the second key", func() bool { return signed.MatchString(s.devOutput()) })

	s.submitForm("/all", s.suggestionByTitle["Delete a record"], url.Values{"domain": {"wonka.example"}})
	s.waitForDevOutputLine("wonka.example: mail is signed with key … and verifies")
}

// pasteIntoShell writes commands to the standard input of a shell in dir, with tools first on the
// PATH. It returns all that a terminal would show.
func pasteIntoShell(t *testing.T, dir, tools, commands string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), scriptTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh")
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + tools + ":" + os.Getenv("PATH")}
	cmd.Stdin = strings.NewReader(commands)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the transcript failed: %v\n%s", errors.Join(err, ctx.Err()), out)
	}
	return string(out)
}

// transcriptPattern returns a pattern for the whole output of the transcript. The output must equal
// shown, except that "…" stands for any text within a line, and for the parts that vary by run.
func transcriptPattern(shown string) *regexp.Regexp {
	parts := rotationPattern.Split(shown, -1)
	for i, part := range parts {
		parts[i] = strings.ReplaceAll(regexp.QuoteMeta(part), "…", ".*")
	}
	return regexp.MustCompile("^" + strings.Join(parts, rotationPattern.String()) + "$")
}
