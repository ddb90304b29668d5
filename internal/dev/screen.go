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

// screen shows what happened and, below it, one line that counts the mail. On a terminal, this line is written again and again.
// Elsewhere, it follows each event.
type statusDisplay struct {
	out        io.Writer
	isTerminal bool
	width      int

	mu     sync.Mutex // guards what follows
	counts mailCounts
	drawn  bool // the line is on the terminal
}

// mailCounts are messages.
type mailCounts struct {
	sent, verified int
	// believed and refused are those of a thief.
	forgedAccepted, forgedRejected int
}

func (c mailCounts) String() string {
	text := fmt.Sprintf("%s sent · %s verified · %s failed", i18n.FormatNumber(c.sent), i18n.FormatNumber(c.verified), i18n.FormatNumber(c.sent-c.verified))
	if c.forgedAccepted+c.forgedRejected > 0 {
		text += fmt.Sprintf(" · the thief's: %s believed, %s refused", i18n.FormatNumber(c.forgedAccepted), i18n.FormatNumber(c.forgedRejected))
	}
	return text
}

func newStatusDisplay(out io.Writer) *statusDisplay {
	s := &statusDisplay{out: out}
	if f, ok := cmdenv.UnderlyingFile(out); ok && term.IsTerminal(int(f.Fd())) {
		s.isTerminal = true
		s.width, _, _ = term.GetSize(int(f.Fd())) // 0: not known
	}
	return s
}

// count adds messages.
func (s *statusDisplay) addCounts(delta mailCounts) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.sent += delta.sent
	s.counts.verified += delta.verified
	s.counts.forgedAccepted += delta.forgedAccepted
	s.counts.forgedRejected += delta.forgedRejected
	s.drawStatusLine()
}

// print shows an event.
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

// end leaves the last counts on the terminal, and shows them elsewhere.
func (s *statusDisplay) finish() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clearStatusLine(); s.counts.sent > 0 {
		fmt.Fprintln(s.out, s.counts)
	}
}

// clear removes the line.
func (s *statusDisplay) clearStatusLine() {
	if s.drawn {
		fmt.Fprint(cmdenv.RawWriter(s.out), "\r\x1b[K")
	}
	s.drawn = false
}

// draw writes the line again.
func (s *statusDisplay) drawStatusLine() {
	if !s.isTerminal || s.counts.sent == 0 {
		return
	}
	line := []rune(s.counts.String())
	if s.width > 0 && len(line) >= s.width { // a line that is too long would fill the screen
		line = line[:s.width-1]
	}
	fmt.Fprintf(cmdenv.RawWriter(s.out), "\r%s\x1b[K", string(line))
	s.drawn = true
}
