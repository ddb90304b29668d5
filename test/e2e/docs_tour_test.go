package e2e

import (
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A tourSession simulates a new user who starts "authd dev" and tries the suggestions that it
// prints. Each suggestion has a section in docs/tutorial/tour.md.
type tourSession struct {
	*testing.T
	dir               string
	env               []string
	portReplacer      *strings.Replacer // replaces the default ports, which may be in use
	browser           *http.Client
	suggestionByTitle map[string]string // command or URL of each printed suggestion, by title
}

// A tourStep carries out one of the suggestions that "authd dev" prints, and checks the result.
type tourStep struct {
	name string
	run  func(s *tourSession, target string)
}

// tourSteps lists the steps in the order in which "authd dev" prints them.
var tourSteps = []tourStep{
	{"Rotate a key", func(s *tourSession, _ string) {
		s.runDocSection("Rotate a key")
		s.waitForDevOutputLine("acme.example: mail is signed with the new key … and verifies. The customer did not have to change any DNS record")
	}},
	{"Steal a key", func(s *tourSession, _ string) {
		out := s.runDocSection("Steal a key")
		_, command, _ := strings.Cut(out, "Replace the key:\n")
		s.runCommand(command)
		s.waitForDevOutputLine("hooli.example: receivers accept forged mail until the stolen key is revoked at …")
		s.waitForDevOutputLine("hooli.example: receivers now reject the forged mail")
	}},
	{"Kill the leader", func(s *tourSession, _ string) {
		s.runDocSection("Kill the leader")
		s.waitForDevOutputLine("… is now the leader")
		s.getPage(s.suggestionByTitle["Be a new customer"])
		s.runCommand(regexp.MustCompile(`authd serve .* &`).FindString(s.waitForDevOutputLine("… exited … To restart it, run:  authd serve … &")))
		s.waitForCommandOutput("authd status", "No issues found.")
	}},
	{"Delete a record", func(s *tourSession, target string) {
		page, _ := s.getPage(target)
		deleteCNAME := func(name string) {
			value := regexp.MustCompile(`name="name" value="` + regexp.QuoteMeta(name) +
				`"><input type="hidden" name="value" value="([^"]+)"`).FindStringSubmatch(page)
			if value == nil {
				s.Fatalf("page has no record %s to delete:\n%s", name, page)
			}
			s.submitForm("/delete", target,
				url.Values{"domain": {"globex.example"}, "type": {"CNAME"}, "name": {name}, "value": {value[1]}})
		}
		mailFails := func() bool {
			lines := regexp.MustCompile(`globex\.example: .*`).FindAllString(s.devOutput(), -1)
			return len(lines) > 0 && strings.Contains(lines[len(lines)-1], "receivers cannot verify the mail")
		}
		deleteCNAME("mailer1-iegg._domainkey")
		s.waitForDevOutputLine("globex.example: mail is signed with the new key … and verifies")
		deleteCNAME("mailer3-iegg._domainkey")
		deleteCNAME("mailer2-iegg._domainkey")
		s.waitUntil("mail fails", mailFails)
		s.runDocSection("Delete a record")
		s.submitForm("/all", target, url.Values{"domain": {"globex.example"}})
		s.waitUntil("mail verifies again", func() bool { return !mailFails() })
	}},
	{"Be a new customer", func(s *tourSession, target string) {
		page, setup := s.getPage(target)
		button := regexp.MustCompile(`href="([^"]+)">Set it up at Example DNS<`).FindStringSubmatch(page)
		if button == nil {
			s.Fatalf("%s has no one-click setup button:\n%s", setup, page)
		}
		provider := html.UnescapeString(button[1])
		s.getPage(provider)
		s.submitForm("", provider, url.Values{"agree": {"yes"}})
		s.waitUntil("the setup page reports success", func() bool {
			page, _ = s.getPage(setup)
			return strings.Contains(page, "All set")
		})
		s.waitForDevOutputLine("initech.example: mail is signed with key … and verifies")
		s.runDocSection("Be a new customer")
		s.waitForDevOutputLine("soylent.example: mail is signed with key … and verifies")
	}},
	{"Open the console", func(s *tourSession, target string) {
		if page, _ := s.getPage(target); !strings.Contains(page, "Signed in") {
			s.Errorf("login link %s did not sign in:\n%s", target, page)
		}
		s.browser = newCookieClient(s.T)
		if page, _ := s.getPage(target); !strings.Contains(page, "it works only once") {
			s.Errorf("login link %s was not rejected on second use:\n%s", target, page)
		}
	}},
}

// TestDevTourCommands runs the commands from "authd dev" and docs/tutorial/tour.md verbatim. It
// also runs the steps in reverse, because users may try them in any order.
func TestDevTourCommands(t *testing.T) {
	markLongParallel(t)
	bin := filepath.Dir(buildAuthd(t))
	installFakePrograms(t, bin)
	t.Run("in order", func(t *testing.T) {
		t.Parallel()
		s := startTourSession(t, bin)
		s.runDocSection("Ask a node")
		for _, step := range tourSteps {
			s.runStep(step)
		}
	})
	t.Run("in reverse", func(t *testing.T) {
		t.Parallel()
		s := startTourSession(t, bin)
		for _, step := range slices.Backward(tourSteps) {
			if step.name == "Delete a record" {
				// No earlier step has rotated a key.
				s.waitForDevOutputLine("umbrella.example: the demo rotated this customer's key automatically")
			}
			s.runStep(step)
		}
		s.runDocSection("Ask a node")
	})
}

// startTourSession starts "authd dev" with the first command in README.md, and checks its
// suggestions against docs/tutorial/tour.md. The directory bin must contain the authd binary.
func startTourSession(t *testing.T, bin string) *tourSession {
	t.Helper()
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	command := regexp.MustCompile(`(?m)^go run \./cmd/authd dev\b`).Find(readme)
	dns, api, err := testbed.AllocatePorts()
	if command == nil || err != nil {
		t.Fatalf("dev command in README.md = %q, port allocation error = %v; want a command and no error", command, err)
	}
	s := &tourSession{T: t, dir: t.TempDir(), browser: newCookieClient(t), suggestionByTitle: map[string]string{}}
	s.portReplacer = strings.NewReplacer(
		"127.0.0.1:8301", loopbackAddr(api), "127.0.0.1:8310", loopbackAddr(api+dnsPanelPortOffset),
		"-p 5301", fmt.Sprint("-p ", dns), "-p 5310", fmt.Sprint("-p ", dns+dnsPanelPortOffset),
	)
	fakeGo := fmt.Sprintf("#!/bin/sh\nshift 2\nexec authd \"$@\" --dns-port %d --api-port %d\n", dns, api)
	if err := writeProgram(filepath.Join(s.dir, "go"), []byte(fakeGo)); err != nil {
		t.Fatal(err)
	}
	s.env = append(os.Environ(), "PATH="+s.dir+":"+bin+":"+os.Getenv("PATH"))
	output, err := os.Create(filepath.Join(s.dir, "screen"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	dev := s.shellCommand("exec "+string(command), output)
	dev.SysProcAttr = testnet.EndWithParent(syscall.SIGTERM)
	if err := dev.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		err := dev.Process.Signal(os.Interrupt)
		if err == nil {
			err = dev.Wait()
		}
		if err != nil || t.Failed() {
			t.Errorf("authd dev: %v\n%s", err, s.devOutput())
		}
	})
	s.waitForDevOutputLine("acme.example: mail is signed with key … and verifies")
	for _, match := range regexp.MustCompile(`(?m)^  (\S.*?)  +(.+)$`).FindAllStringSubmatch(s.devOutput(), -1) {
		s.suggestionByTitle[match[1]] = match[2]
	}
	missing := firstMissingLine(s.devOutput(),
		readDocCommands(t, "../../docs/tutorial/tour.md", "A tour in the terminal")[0].wantOutput)
	if missing != "" || len(s.suggestionByTitle) != len(tourSteps)+1 {
		t.Fatalf("authd dev printed %d suggestions, want %d; first line of docs/tutorial/tour.md that is missing: %q",
			len(s.suggestionByTitle), len(tourSteps)+1, missing)
	}
	return s
}

func (s *tourSession) runStep(step tourStep) {
	s.Helper()
	start := time.Now()
	step.run(s, s.suggestionByTitle[step.name])
	s.Logf("%5.1f s: %s", time.Since(start).Seconds(), step.name)
}

func newCookieClient(t *testing.T) *http.Client {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Jar: jar, Timeout: scriptTimeout}
}

// shellCommand returns a shell command that writes to out. A file is used instead of a pipe,
// because the command may leave a background process running.
func (s *tourSession) shellCommand(command string, out *os.File) *exec.Cmd {
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir = s.dir
	cmd.Env = s.env
	cmd.Stdout = out
	cmd.Stderr = out
	return cmd
}

// runCommand runs a command as if in the user's second terminal, and returns its combined output.
func (s *tourSession) runCommand(command string) string {
	s.Helper()
	out, err := os.Create(filepath.Join(s.dir, "printed"))
	if err != nil {
		s.Fatal(err)
	}
	defer out.Close()
	// Callers check the output instead of the exit status.
	_ = s.shellCommand(s.suggestionByTitle["First"]+"\n"+s.portReplacer.Replace(command), out).Run()
	return s.readFile("printed")
}

func (s *tourSession) readFile(name string) string {
	s.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, name))
	if err != nil {
		s.Fatal(err)
	}
	return string(text)
}

// devOutput returns everything that "authd dev" has printed so far.
func (s *tourSession) devOutput() string { return s.readFile("screen") }

// waitForDevOutputLine waits until "authd dev" has printed a line that matches line (see
// docLinePattern), and returns it.
func (s *tourSession) waitForDevOutputLine(line string) (found string) {
	s.Helper()
	s.waitUntil(line, func() bool {
		found = docLinePattern(line).FindString(s.devOutput())
		return found != ""
	})
	return found
}

// waitForCommandOutput repeats a read-only command until its output contains all lines of shown.
func (s *tourSession) waitForCommandOutput(command, shown string) {
	s.Helper()
	var text string
	defer func() {
		if s.Failed() {
			s.Logf("last output:\n%s", text)
		}
	}()
	s.waitUntil(command+" prints\n"+shown, func() bool {
		text = s.runCommand(command)
		return firstMissingLine(text, shown) == ""
	})
}

func (s *tourSession) waitUntil(description string, condition func() bool) {
	s.Helper()
	for deadline := time.Now().Add(scriptTimeout); !condition(); time.Sleep(scriptPollInterval) {
		if time.Now().After(deadline) {
			s.Fatalf("still not true after %v: %s", scriptTimeout, description)
		}
	}
}

// runDocSection runs the commands in a section of docs/tutorial/tour.md and compares their output
// with the document. It returns the output of the first command.
func (s *tourSession) runDocSection(section string) (first string) {
	s.Helper()
	for i, step := range readDocCommands(s.T, "../../docs/tutorial/tour.md", section) {
		entry, listed := s.suggestionByTitle[section]
		suggestsCommand := listed && !strings.HasPrefix(entry, "http")
		if i == 0 && suggestsCommand && entry != s.portReplacer.Replace(step.command) {
			s.Errorf("authd dev suggests %q, but docs/tutorial/tour.md shows %q", entry, step.command)
		}
		if strings.HasPrefix(step.command, "authd status") || strings.HasPrefix(step.command, "authd mail") {
			s.waitForCommandOutput(step.command, step.wantOutput)
			continue
		}
		text := s.runCommand(step.command)
		if missing := firstMissingLine(text, step.wantOutput); missing != "" {
			s.Errorf("output of %s does not contain %q:\n%s", step.command, missing, text)
		}
		if i == 0 {
			first = text
		}
	}
	return first
}

// getPage fetches a page and returns its body and its URL after any redirects.
func (s *tourSession) getPage(address string) (text, finalURL string) {
	s.Helper()
	return s.readPage(s.browser.Get(address))
}

// submitForm posts form to path on the host of pageURL, or to pageURL itself if path is empty.
func (s *tourSession) submitForm(path, pageURL string, form url.Values) {
	s.Helper()
	target, err := url.Parse(pageURL)
	if err != nil {
		s.Fatal(err)
	}
	if path != "" {
		target = target.ResolveReference(&url.URL{Path: path})
	}
	s.readPage(s.browser.PostForm(target.String(), form))
}

func (s *tourSession) readPage(resp *http.Response, err error) (text, finalURL string) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		s.Fatalf("request for %s: status %s, error %v; want 200:\n%s", resp.Request.URL, resp.Status, err, body)
	}
	return string(body), resp.Request.URL.String()
}

// A docCommand is a command shown in a document, with its expected output.
type docCommand struct{ command, wantOutput string }

// readDocCommands returns the commands in the console blocks below a heading. Output that precedes
// the first prompt of a block is returned with an empty command.
func readDocCommands(t *testing.T, path, heading string) (commands []docCommand) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut("\n"+string(text), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(section, -1) {
		for i, step := range strings.Split("\n"+block[1], "\n$ ") {
			command, prints := "", step
			if i > 0 {
				command, prints, _ = strings.Cut(step, "\n")
			}
			if command+strings.TrimSpace(prints) != "" {
				commands = append(commands, docCommand{command, prints})
			}
		}
	}
	if len(commands) == 0 {
		t.Fatalf("%s shows no command below %q", path, heading)
	}
	return commands
}

// firstMissingLine returns the first line of shown that has no match in text, or "" if all lines
// match.
func firstMissingLine(text, shown string) string {
	for line := range strings.Lines(shown) {
		if !docLinePattern(line).MatchString(text) {
			return line
		}
	}
	return ""
}

// variableTextPattern matches the parts of documented output that vary between runs: an ellipsis,
// or any word that contains a digit.
var variableTextPattern = regexp.MustCompile(`\S*\d\S*|…`)

// docLinePattern returns a pattern for a line of documented output. Words with digits match any
// text, except for a lone 0, which must match exactly.
func docLinePattern(line string) *regexp.Regexp {
	words := strings.Fields(line)
	for i, word := range words {
		if word == "0" {
			continue
		}
		parts := variableTextPattern.Split(word, -1)
		for j := range parts {
			parts[j] = regexp.QuoteMeta(parts[j])
		}
		words[i] = strings.Join(parts, ".*")
	}
	return regexp.MustCompile("(?m)^.*" + strings.Join(words, " +") + ".*$")
}
