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
)

// newcomer is somebody who starts authd dev, and tries what it lists. docs/tour.md has a section for each item.
type newcomer struct {
	*testing.T
	dir     string
	env     []string
	ports   *strings.Replacer // the usual ports may be taken
	browser *http.Client
	list    map[string]string // what authd dev prints, by the name of the item
	killed  bool              // a node was, so nobody can say who has older keys
}

// item is one of the list, with what a newcomer does and sees.
type item struct {
	name string
	try  func(n *newcomer, at string)
}

// items are those of the list, in its order.
var items = []item{
	{"Change a key", func(n *newcomer, _ string) {
		n.follows("Change a key")
		n.reads("acme.example: mail is signed with a new key, …, and verified. The customer did nothing")
	}},
	{"Steal a key", func(n *newcomer, _ string) {
		said := n.follows("Steal a key")
		_, command, _ := strings.Cut(said, "Replace the key:\n")
		n.types(command)
		n.reads("hooli.example: receivers believe the thief until authd revokes the stolen key: … at the latest")
		if !n.killed {
			n.reads("hooli.example: receivers refuse the thief's mail from now on")
		}
	}},
	{"Kill the leader", func(n *newcomer, _ string) {
		n.follows("Kill the leader")
		n.killed = true
		n.reads("… leads now")
		n.opens(n.list["Be a new customer"])
		n.types(regexp.MustCompile(`authd serve .* &`).FindString(n.reads("… ended … Start it again:  authd serve … &")))
		n.awaits("authd status reports at most the stolen key, which caches may hold for an hour", func() bool {
			problems, _, _ := strings.Cut(n.types("authd status"), "\n\n")
			lines := strings.Split(problems, "\n")
			return problems == "Nothing is wrong." || len(lines) == 2 && strings.Contains(lines[1], "compromised keys of 1 domain")
		})
	}},
	{"Delete a record", func(n *newcomer, at string) {
		page, _ := n.opens(at)
		deleteCNAME := func(name string) {
			value := regexp.MustCompile(`name="name" value="` + regexp.QuoteMeta(name) + `"><input type="hidden" name="value" value="([^"]+)"`).FindStringSubmatch(page)
			if value == nil {
				n.Fatalf("there is no %s to delete on %s", name, page)
			}
			n.presses("/delete", at, url.Values{"domain": {"globex.example"}, "type": {"CNAME"}, "name": {name}, "value": {value[1]}})
		}
		mailFails := func() bool {
			news := regexp.MustCompile(`globex\.example: .*`).FindAllString(n.screen(), -1)
			return len(news) > 0 && strings.Contains(news[len(news)-1], "receivers cannot verify the mail")
		}
		deleteCNAME("mailer1-iegg._domainkey")
		n.reads("globex.example: mail is signed with a new key, …, and verified")
		deleteCNAME("mailer3-iegg._domainkey")
		deleteCNAME("mailer2-iegg._domainkey")
		n.awaits("mail fails", mailFails)
		n.follows("Delete a record")
		n.presses("/all", at, url.Values{"domain": {"globex.example"}})
		n.awaits("mail is verified again", func() bool { return !mailFails() })
	}},
	{"Be a new customer", func(n *newcomer, at string) {
		page, setup := n.opens(at)
		button := regexp.MustCompile(`href="([^"]+)">Set it up at Example DNS<`).FindStringSubmatch(page)
		if button == nil {
			n.Fatalf("%s has no such button:\n%s", setup, page)
		}
		provider := html.UnescapeString(button[1])
		n.opens(provider)
		n.presses("", provider, url.Values{"agree": {"yes"}})
		n.awaits("the page turns green", func() bool {
			page, _ = n.opens(setup)
			return strings.Contains(page, "All set")
		})
		n.reads("initech.example: mail is signed with the key …, and verified")
		n.follows("Be a new customer")
		n.reads("soylent.example: mail is signed with the key …, and verified")
	}},
	{"Open the console", func(n *newcomer, at string) {
		if page, _ := n.opens(at); !strings.Contains(page, "Signed in") {
			n.Errorf("%s does not log in:\n%s", at, page)
		}
		n.browser = newBrowser(n.T)
		if page, _ := n.opens(at); !strings.Contains(page, "it works only once") {
			n.Errorf("%s logs in twice:\n%s", at, page)
		}
	}},
}

// TestTheFirstTenMinutes types what "authd dev" and docs/tour.md say, word for word. People also begin at the end.
func TestTheFirstTenMinutes(t *testing.T) {
	long(t)
	bin := filepath.Dir(build(t))
	putPrograms(t, bin)
	t.Run("in order", func(t *testing.T) {
		t.Parallel()
		n := arrive(t, bin)
		n.follows("Ask a node")
		for _, i := range items {
			n.tries(i)
		}
	})
	t.Run("from the end", func(t *testing.T) {
		t.Parallel()
		n := arrive(t, bin)
		for _, i := range slices.Backward(items) {
			if i.name == "Delete a record" { // until now, no key has changed
				n.reads("umbrella.example: authd dev has changed this customer's key by itself")
			}
			n.tries(i)
		}
		n.follows("Ask a node")
	})
}

// arrive types the first command of README.md.
func arrive(t *testing.T, bin string) *newcomer {
	t.Helper()
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	command := regexp.MustCompile(`(?m)^go run \./cmd/authd dev\b`).Find(readme)
	dns, api, err := testPorts.take()
	if command == nil || err != nil {
		t.Fatalf("README.md says %q, %v", command, err)
	}
	n := &newcomer{T: t, dir: t.TempDir(), browser: newBrowser(t), list: map[string]string{}}
	n.ports = strings.NewReplacer(
		"127.0.0.1:8301", loopback(api), "127.0.0.1:8310", loopback(api+panelAbove),
		"-p 5301", fmt.Sprint("-p ", dns), "-p 5310", fmt.Sprint("-p ", dns+panelAbove),
	)
	compiled := fmt.Sprintf("#!/bin/sh\nshift 2\nexec authd \"$@\" --dns-port %d --api-port %d\n", dns, api)
	if err := os.WriteFile(filepath.Join(n.dir, "go"), []byte(compiled), 0o700); err != nil {
		t.Fatal(err)
	}
	n.env = append(os.Environ(), "PATH="+n.dir+":"+bin+":"+os.Getenv("PATH"))
	screen, err := os.Create(filepath.Join(n.dir, "screen"))
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	dev := n.shell("exec "+string(command), screen)
	dev.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := dev.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		err := dev.Process.Signal(os.Interrupt)
		if err == nil {
			err = dev.Wait()
		}
		if err != nil || t.Failed() {
			t.Errorf("authd dev: %v\n%s", err, n.screen())
		}
	})
	n.reads("acme.example: mail is signed with the key …, and verified")
	for _, item := range regexp.MustCompile(`(?m)^  (\S.*?)  +(.+)$`).FindAllStringSubmatch(n.screen(), -1) {
		n.list[item[1]] = item[2]
	}
	if missing := lacks(n.screen(), typedIn(t, "../../docs/tour.md", "A tour in the terminal")[0].prints); missing != "" || len(n.list) != len(items)+1 {
		t.Fatalf("docs/tour.md shows %q, and authd dev prints another list", missing)
	}
	return n
}

func (n *newcomer) tries(i item) {
	n.Helper()
	began := time.Now()
	i.try(n, n.list[i.name])
	n.Logf("%5.1f s: %s", time.Since(began).Seconds(), i.name)
}

func newBrowser(t *testing.T) *http.Client {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Jar: jar, Timeout: scriptWait}
}

// shell runs a command, which may leave a program behind.
func (n *newcomer) shell(command string, out *os.File) *exec.Cmd {
	c := exec.Command("sh", "-c", command)
	c.Dir, c.Env, c.Stdout, c.Stderr = n.dir, n.env, out, out
	return c
}

// types gives what a command prints in the second terminal.
func (n *newcomer) types(command string) string {
	n.Helper()
	out, err := os.Create(filepath.Join(n.dir, "printed"))
	if err != nil {
		n.Fatal(err)
	}
	defer out.Close()
	_ = n.shell(n.list["First"]+"\n"+n.ports.Replace(command), out).Run() // what it prints says more
	return n.file("printed")
}

func (n *newcomer) file(name string) string {
	n.Helper()
	text, err := os.ReadFile(filepath.Join(n.dir, name))
	if err != nil {
		n.Fatal(err)
	}
	return string(text)
}

// screen is what authd dev has printed.
func (n *newcomer) screen() string { return n.file("screen") }

// reads waits until authd dev has printed a line.
func (n *newcomer) reads(line string) (found string) {
	n.Helper()
	n.awaits(line, func() bool {
		found = asShown(line).FindString(n.screen())
		return found != ""
	})
	return found
}

// prints types a command that changes nothing, until it prints what a document shows.
func (n *newcomer) prints(command, shown string) {
	n.Helper()
	var text string
	defer func() {
		if n.Failed() {
			n.Logf("the last time, it printed:\n%s", text)
		}
	}()
	n.awaits(command+" prints\n"+shown, func() bool { text = n.types(command); return lacks(text, shown) == "" })
}

func (n *newcomer) awaits(what string, isTrue func() bool) {
	n.Helper()
	for until := time.Now().Add(scriptWait); !isTrue(); time.Sleep(scriptPoll) {
		if time.Now().After(until) {
			n.Fatalf("still not true after %v: %s", scriptWait, what)
		}
	}
}

// follows types the commands in a section of docs/tour.md, and compares what they print. It gives what the first one printed.
func (n *newcomer) follows(section string) (first string) {
	n.Helper()
	for i, step := range typedIn(n.T, "../../docs/tour.md", section) {
		if at, listed := n.list[section]; listed && i == 0 && !strings.HasPrefix(at, "http") && at != n.ports.Replace(step.command) {
			n.Errorf("authd dev lists %q, and docs/tour.md says %q", at, step.command)
		}
		if strings.HasPrefix(step.command, "authd status") || strings.HasPrefix(step.command, "authd check") {
			n.prints(step.command, step.prints)
			continue
		}
		text := n.types(step.command)
		if missing := lacks(text, step.prints); missing != "" {
			n.Errorf("%s does not print %q:\n%s", step.command, missing, text)
		}
		if i == 0 {
			first = text
		}
	}
	return first
}

// opens gives the text of a page, and where it is.
func (n *newcomer) opens(address string) (text, at string) {
	n.Helper()
	return n.page(n.browser.Get(address))
}

// presses sends a form of a page. An empty path is the page itself.
func (n *newcomer) presses(path, page string, form url.Values) {
	n.Helper()
	to, err := url.Parse(page)
	if err != nil {
		n.Fatal(err)
	}
	if path != "" {
		to = to.ResolveReference(&url.URL{Path: path})
	}
	n.page(n.browser.PostForm(to.String(), form))
}

func (n *newcomer) page(reply *http.Response, err error) (text, at string) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err != nil || reply.StatusCode != http.StatusOK {
		n.Fatalf("%s: %s, %v\n%s", reply.Request.URL, reply.Status, err, body)
	}
	return string(body), reply.Request.URL.String()
}

// typed is a command in a document, with what it prints there.
type typed struct{ command, prints string }

// typedIn are the commands that a document shows below a heading. What stands before the first one has an empty command.
func typedIn(t *testing.T, path, heading string) (all []typed) {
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
				all = append(all, typed{command, prints})
			}
		}
	}
	if len(all) == 0 {
		t.Fatalf("%s shows no command below %q", path, heading)
	}
	return all
}

// lacks gives a line that a document shows, and that was not printed. Empty: there is none.
func lacks(text, shown string) string {
	for line := range strings.Lines(shown) {
		if !asShown(line).MatchString(text) {
			return line
		}
	}
	return ""
}

// varies is what differs each time: whatever has a digit.
var varies = regexp.MustCompile(`\S*\d\S*|…`)

// asShown matches a line that a document shows. Only a zero that stands alone is the same each time.
func asShown(line string) *regexp.Regexp {
	words := strings.Fields(line)
	for i, word := range words {
		if word == "0" {
			continue
		}
		parts := varies.Split(word, -1)
		for j := range parts {
			parts[j] = regexp.QuoteMeta(parts[j])
		}
		words[i] = strings.Join(parts, ".*")
	}
	return regexp.MustCompile("(?m)^.*" + strings.Join(words, " +") + ".*$")
}
