package guidetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var (
	// blockPattern matches a block of commands, and the block of their output if it follows directly.
	blockPattern = regexp.MustCompile("(?s)```sh\n(.*?)```\n+(?:```text\n(.*?)```)?")

	// postponedPattern matches the answer to a rotation that follows by itself, as it may on a busy
	// machine. The pages show the other answer, and explain this one.
	postponedPattern = regexp.MustCompile(`"rotated":false,"wait_reason":`)
)

const (
	blockTimeout  = 4 * time.Minute // allows for a busy machine
	retryInterval = 500 * time.Millisecond
)

// A Terminal is where a reader pastes commands while "authd dev" runs.
type Terminal struct {
	Dir   string            // in which "authd dev" was started
	Tools string            // a directory with curl and dig
	Ports *strings.Replacer // replaces the demo's default ports
}

// A Transcript pastes a page's blocks of commands into a [Terminal], in their order. The output
// must equal what the page shows, in which "…" stands for any text within a line.
type Transcript struct {
	t        *testing.T
	terminal Terminal
	home     string     // has the shell's state between blocks, and no settings for curl or dig
	blocks   [][]string // the remaining matches of blockPattern
}

// Open returns the transcript of the Markdown file, from the given heading on. The test fails
// unless it runs all those blocks.
func (terminal Terminal) Open(t *testing.T, file, heading string) *Transcript {
	t.Helper()
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "# "+heading+"\n")
	s := &Transcript{t, terminal, t.TempDir(), blockPattern.FindAllStringSubmatch(text, -1)}
	if err := os.WriteFile(filepath.Join(s.home, "state"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if len(s.blocks) > 0 && !t.Failed() {
			t.Errorf("the test did not run this block of %s:\n%s", file, s.blocks[0][1])
		}
	})
	return s
}

// Run pastes the next block once. The block must contain substr.
func (s *Transcript) Run(substr string) {
	s.t.Helper()
	if err := s.paste(s.next(substr)); err != nil {
		s.t.Fatal(err)
	}
}

// Await is like [Transcript.Run], but repeats the block until it prints what the page shows. It is
// for blocks that change nothing.
func (s *Transcript) Await(substr string) {
	s.t.Helper()
	commands, want := s.next(substr)
	for deadline := time.Now().Add(blockTimeout); ; time.Sleep(retryInterval) {
		err := s.paste(commands, want)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			s.t.Fatal(err)
		}
	}
}

func (s *Transcript) next(substr string) (commands, want string) {
	s.t.Helper()
	if len(s.blocks) == 0 || !strings.Contains(s.blocks[0][1], substr) {
		s.t.Fatalf("the next block does not contain %q; the remaining ones are %q", substr, s.blocks)
	}
	block := s.blocks[0]
	s.blocks = s.blocks[1:]
	return s.terminal.Ports.Replace(block[1]), block[2]
}

// paste gives commands to a shell, which has the variables and the directory that the previous
// block left, and compares their output with want. It does not compare the standard error, on
// which curl shows its progress unless it writes to a terminal.
func (s *Transcript) paste(commands, want string) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), blockTimeout)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "sh", "-ae")
	cmd.Dir = s.terminal.Dir
	cmd.Env = []string{"HOME=" + s.home, "PATH=" + s.terminal.Tools + ":" + os.Getenv("PATH")}
	cmd.Stdin = strings.NewReader(". ~/state; cd \"$PWD\"\n" + commands + "export PWD; export -p >~/state\n")
	cmd.Stderr = &stderr
	got, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("the block\n%sfailed: %w\n%s%s", commands, errors.Join(err, ctx.Err()), got, &stderr)
	}
	pattern := regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(want), "…", ".*") + "$")
	if !pattern.Match(postponedPattern.ReplaceAll(got, []byte(`"rotated":true,`))) {
		return fmt.Errorf("the block\n%sprinted\n%swant\n%s", commands, got, want)
	}
	return nil
}

// FollowREADME follows "Try it" in the README.md below root. The function awaitLine must wait until
// "authd dev" has printed a line that matches a regular expression.
func (terminal Terminal) FollowREADME(t *testing.T, root string, awaitLine func(pattern string)) {
	t.Helper()
	readme := terminal.Open(t, filepath.Join(root, "README.md"), "Try it")
	awaitLine(`mail is signed`)
	readme.Run("/v1/domains")
	awaitLine(`wonka\.example: mail is signed with key mailer1-ojoj and verifies`)
	readme.Run("/rotate")
	awaitLine(`wonka\.example: mail is signed with the new key mailer2-ojoj and verifies`)
	readme.Run("NS send.acme.example")
}
