// Package guidetest reads the steps and examples in the guides, so that tests can follow them in a
// simulation and with real servers. It runs only a [Transcript] itself.
package guidetest

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// A Step is one item of a numbered list.
type Step struct {
	// Action is the bold text with which the step begins, without its period, and with _ for each
	// name in backquotes. For a fixed time to wait, it is "Wait".
	Action   string
	Names    []string      // the names that Action omits
	Wait     time.Duration // if Action is "Wait"
	Commands [][]string    // the arguments of each authd command
	Text     string        // the whole item
}

// A Guide holds the text of each section, by its heading.
type Guide map[string]string

var (
	stepPattern     = regexp.MustCompile(`(?m)^\d+\. (?:\*\*(.+?)\.?\*\*)?.*(?:\n+   .*)*`)
	namePattern     = regexp.MustCompile("`[^`]+`")
	waitPattern     = regexp.MustCompile(`^Wait (\d{1,4}) (minutes|days)$`)
	commandPattern  = regexp.MustCompile(`(?m)^ {4,}authd (.+)`)
	argumentPattern = regexp.MustCompile(`'[^']*'|\S+`)
)

// Read reads docs/how-to/everyday-changes.md from the repository at root. It replaces the examples'
// names, which oldnew lists as for [strings.NewReplacer].
func Read(t testing.TB, root string, oldnew ...string) Guide {
	t.Helper()
	return ReadSections(t, root+"/docs/how-to/everyday-changes.md", "##", oldnew...)
}

// ReadSections is like [Read] for the page in any file. A section begins at each heading with the
// given level, such as "###", and ends at the next one of the same or a higher level.
func ReadSections(t testing.TB, file, level string, oldnew ...string) Guide {
	t.Helper()
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	g := Guide{}
	for _, section := range strings.Split(string(page), "\n"+level+" ")[1:] {
		section, _, _ = strings.Cut(section, "\n## ")
		heading, text, _ := strings.Cut(section, "\n")
		g[heading] = strings.NewReplacer(oldnew...).Replace(text)
	}
	return g
}

// Preparations returns the commands that all sequences assume.
func (g Guide) Preparations() [][]string { return parseCommands(g["Before you start"]) }

// Steps returns the steps of a section, or nil if it has none.
func (g Guide) Steps(heading string) (steps []Step) {
	for _, item := range stepPattern.FindAllStringSubmatch(g[heading], -1) {
		s := Step{Text: item[0], Commands: parseCommands(item[0])}
		s.Action = namePattern.ReplaceAllStringFunc(item[1], func(name string) string {
			s.Names = append(s.Names, strings.Trim(name, "`"))
			return "_"
		})
		if wait := waitPattern.FindStringSubmatch(s.Action); wait != nil {
			n, _ := strconv.Atoi(wait[1]) // the pattern admits only numbers
			s.Action = "Wait"
			s.Wait = time.Duration(n) * time.Minute
			if wait[2] == "days" {
				s.Wait *= 24 * 60
			}
		}
		steps = append(steps, s)
	}
	return steps
}

func parseCommands(text string) (commands [][]string) {
	for _, line := range commandPattern.FindAllStringSubmatch(text, -1) {
		args := argumentPattern.FindAllString(line[1], -1)
		for i := range args {
			args[i] = strings.Trim(args[i], "'")
		}
		commands = append(commands, args)
	}
	return commands
}
