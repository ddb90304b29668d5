package dev

import (
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/term"

	"authd/internal/cmdenv"
	"authd/internal/i18n"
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
		i18n.FormatNumber(c.sent), i18n.FormatNumber(c.verified), i18n.FormatNumber(c.sent-c.verified))
	if c.forgedAccepted+c.forgedRejected > 0 {
		text += fmt.Sprintf(" · forged: %s accepted, %s rejected",
			i18n.FormatNumber(c.forgedAccepted), i18n.FormatNumber(c.forgedRejected))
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
