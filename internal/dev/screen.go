package dev

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/term"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// A statusDisplay prints events and running message counts. On a terminal, the counts are a status
// line below the events that is redrawn in place. Otherwise they are appended to each event.
type statusDisplay struct {
	out        io.Writer
	isTerminal bool
	width      int

	mu                sync.Mutex // guards the fields below
	counts            mailCounts
	statusLineVisible bool // the status line is on the screen
}

// mailCounts counts simulated messages by outcome.
type mailCounts struct {
	sent, verified int
	// forgedAccepted and forgedRejected count the messages signed with a stolen key.
	forgedAccepted, forgedRejected int
}

func (c mailCounts) String() string {
	text := fmt.Sprintf("%s sent · %s verified · %s failed",
		english.Number(c.sent), english.Number(c.verified), english.Number(c.sent-c.verified))
	if c.forgedAccepted+c.forgedRejected > 0 {
		text += fmt.Sprintf(" · forged: %s accepted, %s rejected",
			english.Number(c.forgedAccepted), english.Number(c.forgedRejected))
	}
	return text
}

func newStatusDisplay(out io.Writer) *statusDisplay {
	s := &statusDisplay{out: out}
	if f, ok := cmdenv.UnderlyingFile(out); ok && term.IsTerminal(int(f.Fd())) {
		s.isTerminal = true
		s.width, _, _ = term.GetSize(int(f.Fd())) // width stays 0 if it is unknown
	}
	return s
}

// addCounts adds delta to the message counts and redraws the status line.
func (s *statusDisplay) addCounts(delta mailCounts) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.sent += delta.sent
	s.counts.verified += delta.verified
	s.counts.forgedAccepted += delta.forgedAccepted
	s.counts.forgedRejected += delta.forgedRejected
	s.drawStatusLine()
}

// printEvent prints a line with the current time and the formatted text.
func (s *statusDisplay) printEvent(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clearStatusLine()
	text := time.Now().Format(time.TimeOnly) + "  " + fmt.Sprintf(format, args...)
	if !s.isTerminal && s.counts.sent > 0 {
		text += " (" + s.counts.String() + ")"
	}
	fmt.Fprintln(s.out, text)
	s.drawStatusLine()
}

// finish prints the final message counts as an ordinary line.
func (s *statusDisplay) finish() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clearStatusLine()
	if s.counts.sent > 0 {
		fmt.Fprintln(s.out, s.counts)
	}
}

// clearStatusLine erases the status line. The caller must hold s.mu.
func (s *statusDisplay) clearStatusLine() {
	if s.statusLineVisible {
		fmt.Fprint(cmdenv.RawWriter(s.out), "\r\x1b[K")
	}
	s.statusLineVisible = false
}

// drawStatusLine redraws the status line if the output is a terminal. The caller must hold s.mu.
func (s *statusDisplay) drawStatusLine() {
	if !s.isTerminal || s.counts.sent == 0 {
		return
	}
	line := []rune(s.counts.String())
	if s.width > 0 && len(line) >= s.width { // a line that wraps cannot be redrawn in place
		line = line[:s.width-1]
	}
	fmt.Fprintf(cmdenv.RawWriter(s.out), "\r%s\x1b[K", string(line))
	s.statusLineVisible = true
}

// rotateCommand is the command for rotating a key that the demo suggests to the user.
var rotateCommand = "authd domain rotate " + defaultCustomers[0].domain

func emergencyRotateCommand(domain string) string {
	return fmt.Sprintf("authd rotation start-emergency %s --reason stolen", domain)
}

// demoGuideText is the format string for the list of things that the user can try. It must fit on
// one screen.
const demoGuideText = `
A simulated platform sends mail for four customers. authd manages their DKIM keys and serves their DNS. A receiver
verifies each message, and the last line shows the totals. One key rotates automatically soon. Things to try:

In a second terminal, in the same directory
  First                 %s
  Rotate a key          %s
  Steal a key           curl -X POST http://%s/steal
  Kill the leader       curl -X POST http://%s/kill
In a browser
  Delete a record       http://%s/?domain=%s
  Be a new customer     http://%s/customer
  Open the console      %s

Keys follow the production rules, but wait seconds instead of an hour, and minutes instead of weeks.
` + applicationHint + "\n"

// applicationHint is the format string for the line that names the app token.
const applicationHint = "To test your application, use the token %s and the tenants in docs/how-to/application.md.\n"

// printGuide prints how to connect to the cluster and what to try.
func (lc *localCluster) printGuide(ctx context.Context) error {
	// Setup links begin with this address. Update it, because the ports may have changed since the
	// last start.
	address := lc.scheme() + lc.pagesProxyAddr()
	if appearance, err := lc.admin.GetSettings(ctx); err != nil {
		return err
	} else if appearance.SetupBaseURL != address {
		if _, err := lc.admin.UpdateSettings(ctx, api.SettingsChange{SetupBaseURL: &address}); err != nil {
			return err
		}
	}
	code, err := node.CreateLoginCode(lc.dir, lc.adminToken)
	if err != nil {
		return err
	}
	consoleURL := address + "/login/" + code
	appToken := "in " + lc.displayPath(appTokenFile)
	if lc.containerID != "" && lc.simulateDNS { // the image has no program that prints a file
		text, err := os.ReadFile(lc.path(appTokenFile))
		if err == nil {
			appToken, err = cmdenv.ParseTokenFile(string(text))
		}
		if err != nil {
			return err
		}
	}
	if lc.simulateDNS && !lc.hasExamples {
		_, err := fmt.Fprintf(lc.Stdout, demoGuideText, lc.connectCommand(),
			rotateCommand, lc.controlPanelAddr(),
			lc.controlPanelAddr(), lc.controlPanelAddr(), defaultCustomers[1].domain, lc.controlPanelAddr(),
			consoleURL, appToken)
		return err
	}
	fmt.Fprintf(lc.Stdout, "\nIn a second terminal, first run:  %s\nConsole (single-use link):  %s\n",
		lc.connectCommand(), consoleURL)
	if lc.simulateDNS {
		fmt.Fprintf(lc.Stdout, "Be a customer:  http://%s/customer\nTheir DNS provider:  http://%[1]s\n",
			lc.controlPanelAddr())
		fmt.Fprintf(lc.Stdout, applicationHint, appToken)
	}
	for i := 1; i <= lc.numNodes; i++ {
		fmt.Fprintf(lc.Stdout, "%s  DNS %s  API %s\n", nodeID(i), lc.dnsAddr(i), lc.apiURL(i))
	}
	_, err = fmt.Fprintln(lc.Stdout, "ready")
	return err
}

// autoRotationDelay is the time that the user has to read the guide before the demo rotates a key.
const autoRotationDelay = 15 * time.Second

// rotateKeyAfterDelay rotates one customer's key after autoRotationDelay, so that a user who only
// watches also sees a rotation. It does nothing if a key has changed already.
func (lc *localCluster) rotateKeyAfterDelay() {
	if lc.Sleep(autoRotationDelay) != nil || lc.mailServer.sawKeyChange.Load() {
		return
	}
	// An error means that the user has removed the domain or stopped the nodes.
	if r, err := lc.admin.RotateKey(lc.Ctx, autoRotatedCustomer.domain); err == nil && r.Rotated {
		lc.display.printEvent("%s: the demo rotated this customer's key automatically. To rotate another:  %s",
			autoRotatedCustomer.fromDomain(), rotateCommand)
	}
}
