package e2e

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/zone/zonetest"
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
	for _, path := range zonetest.RequirePrograms(t, "curl", "dig") {
		if err := os.Symlink(path, filepath.Join(tools, filepath.Base(path))); err != nil {
			t.Fatal(err)
		}
	}
	runREADMETranscript(t, tools)
}

var (
	// transcriptBlocksPattern matches the commands below "Try it", and the output that follows them.
	transcriptBlocksPattern = regexp.MustCompile("(?s)\n## Try it\n.*?```sh\n(.*?)```.*?```text\n(.*?)```")

	// rsaModulusPrefixPattern matches the first random digits of an RSA-2048 key in a DKIM record.
	// The text before them is the same in every key.
	rsaModulusPrefixPattern = regexp.MustCompile(`CAQEA[A-Za-z0-9+/]+`)

	// selectorPattern matches any selector of the transcript's domain. The first key is not always
	// at the first one: a check that runs while the records are added may find only the later ones.
	selectorPattern = regexp.MustCompile(`mailer[123]-ojoj`)

	// rotatedPattern matches both answers to a rotation: it is done, or it follows by itself.
	rotatedPattern = regexp.MustCompile(`"rotated":(?:true|false)`)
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
	for name, text := range map[string]string{"README.md shows": want, "the transcript printed": got} {
		for _, pattern := range []*regexp.Regexp{rsaModulusPrefixPattern, selectorPattern} {
			if found := pattern.FindAllString(text, -1); len(found) != 2 || found[0] == found[1] {
				t.Fatalf("%s %q before and after the rotation, want two that differ", name, found)
			}
		}
	}

	// The demo's receiver confirms that the second key is the one that now signs.
	second := selectorPattern.FindAllString(got, -1)[1]
	signed := regexp.MustCompile(`wonka\.example: mail is signed with .* ` + second + ` and verifies`)
	s.waitUntil("mail is verified with "+second, func() bool { return signed.MatchString(s.devOutput()) })
}

// pasteIntoShell writes commands to the standard input of a shell in dir, with tools first on the
// PATH. It returns all that a terminal would show.
func pasteIntoShell(t *testing.T, dir, tools, commands string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*scriptTimeout) // the transcript has two loops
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
	parts := rsaModulusPrefixPattern.Split(shown, -1)
	for i, part := range parts {
		parts[i] = strings.ReplaceAll(regexp.QuoteMeta(part), "…", ".*")
	}
	pattern := strings.Join(parts, rsaModulusPrefixPattern.String())
	for _, varying := range []*regexp.Regexp{selectorPattern, rotatedPattern} {
		pattern = varying.ReplaceAllLiteralString(pattern, varying.String())
	}
	return regexp.MustCompile("^" + pattern + "$")
}
