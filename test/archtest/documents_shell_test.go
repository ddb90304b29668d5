package archtest

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Users paste whole blocks into a shell, which continues after a failed command. Every line before
// a destructive command must therefore end with &&.
func TestDocShellBlocksGuardDestructiveCommands(t *testing.T) {
	documents := handWrittenDocs(t)
	blocks := 0
	for _, path := range append(documents, "../../README.md") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range extractShellBlocks(string(text)) {
			blocks++
			if line := findUnguardedDestructiveCommand(block); line != "" {
				t.Errorf("%s: %q runs even if an earlier line failed; end the earlier lines with &&", path, line)
			}
		}
	}
	if blocks < 100 {
		t.Errorf("found %d shell blocks, want at least 100", blocks)
	}
}

var destructiveCommandPattern = regexp.MustCompile(`^(sudo )?(rm|shred|dd|truncate|wipefs|mkfs\S*|authd [a-z ]*(remove|revoke|forget|delete))\b`)

// findUnguardedDestructiveCommand returns the first destructive command in block that would run
// even if an earlier command failed, or "" if there is none.
func findUnguardedDestructiveCommand(block []string) string {
	for i, line := range block {
		if destructiveCommandPattern.MatchString(line) && slices.ContainsFunc(block[:i], func(prev string) bool {
			return !strings.HasSuffix(prev, "&&") && !strings.HasSuffix(prev, "\\")
		}) {
			return line
		}
	}
	return ""
}

func TestFindUnguardedDestructiveCommand(t *testing.T) {
	for block, want := range map[string]string{
		"backup\nrm key":                          "rm key",
		"backup &&\nrm key":                       "",
		"rm old\nbackup":                          "",
		"backup &&\ncheck\nauthd token revoke 1":  "authd token revoke 1",
		"backup --to x \\\n  --all &&\nshred key": "",
	} {
		if got := findUnguardedDestructiveCommand(strings.Split(block, "\n")); got != want {
			t.Errorf("findUnguardedDestructiveCommand(%q) = %q, want %q", block, got, want)
		}
	}
}

// extractShellBlocks returns the lines of each fenced or indented code block in Markdown text,
// without blank lines and comments.
func extractShellBlocks(text string) (blocks [][]string) {
	var block []string
	fenced := false
	flush := func() {
		if len(block) > 0 {
			blocks = append(blocks, block)
		}
		block = nil
	}
	for line := range strings.Lines(text) {
		code, indented := strings.CutPrefix(line, "    ")
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "```"):
			fenced = !fenced
			flush()
		case line == "" || strings.HasPrefix(line, "#") && (fenced || indented):
		case fenced:
			block = append(block, line)
		case indented:
			block = append(block, strings.TrimSpace(code))
		default:
			flush()
		}
	}
	flush()
	return blocks
}
