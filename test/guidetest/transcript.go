package guidetest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var (
	// transcriptBlocksPattern matches the commands below "Try it", and the output that follows them.
	transcriptBlocksPattern = regexp.MustCompile("(?s)\n## Try it\n.*?```sh\n(.*?)```.*?```text\n(.*?)```")

	// rotationPattern matches both answers to a rotation: it is done, or it follows by itself. The
	// table of keys may already have a new next key. A node that is too busy to respond causes a warning.
	rotationPattern = regexp.MustCompile(`send\.acme\.example (?:rotated|will rotate .*)\n\nSELECTOR .*\n(?:k\d-.*\n)+` +
		`(?:\nwarning: node-\d .*\n.*\n)*`)
)

// transcriptTimeout limits the transcript's commands. It allows for a busy machine.
const transcriptTimeout = 4 * time.Minute

// RunTranscript gives the transcript in the README.md below root to one shell, once, and checks its
// output. "authd dev" must be running in dir, and the directory tools must have curl and dig. It
// changes only what ports replaces, and does not put authd on the PATH.
func RunTranscript(t *testing.T, root, dir, tools string, ports *strings.Replacer) {
	t.Helper()
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks := transcriptBlocksPattern.FindStringSubmatch(string(readme))
	if blocks == nil {
		t.Fatal(`README.md has no commands and output below "Try it"`)
	}
	commands, want := blocks[1], blocks[2]
	got := pasteIntoShell(t, dir, tools, ports.Replace(commands))
	if !transcriptPattern(want).MatchString(got) {
		t.Fatalf("the transcript printed\n%s\nwant\n%s", got, want)
	}
}

// pasteIntoShell writes commands to the standard input of a shell in dir, with tools first on the
// PATH. It returns all that a terminal would show.
func pasteIntoShell(t *testing.T, dir, tools, commands string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), transcriptTimeout)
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
