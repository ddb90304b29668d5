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
type screen struct {
	out      io.Writer
	terminal bool
	width    int

	mu    sync.Mutex // guards what follows
	mail  mailCounts
	drawn bool // the line is on the terminal
}

// mailCounts are messages.
type mailCounts struct {
	sent, verified int
	// believed and refused are those of a thief.
	believed, refused int
}

func (c mailCounts) String() string {
	text := fmt.Sprintf("%s sent · %s verified · %s failed", i18n.FormatNumber(c.sent), i18n.FormatNumber(c.verified), i18n.FormatNumber(c.sent-c.verified))
	if c.believed+c.refused > 0 {
		text += fmt.Sprintf(" · the thief's: %s believed, %s refused", i18n.FormatNumber(c.believed), i18n.FormatNumber(c.refused))
	}
	return text
}

func newScreen(out io.Writer) *screen {
	s := &screen{out: out}
	if f, ok := cmdenv.UnderlyingFile(out); ok && term.IsTerminal(int(f.Fd())) {
		s.terminal = true
		s.width, _, _ = term.GetSize(int(f.Fd())) // 0: not known
	}
	return s
}

// count adds messages.
func (s *screen) count(more mailCounts) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mail.sent += more.sent
	s.mail.verified += more.verified
	s.mail.believed += more.believed
	s.mail.refused += more.refused
	s.draw()
}

// print shows an event.
func (s *screen) print(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clear()
	text := time.Now().Format(time.TimeOnly) + "  " + fmt.Sprintf(format, args...)
	if !s.terminal && s.mail.sent > 0 {
		text += " (" + s.mail.String() + ")"
	}
	fmt.Fprintln(s.out, text)
	s.draw()
}

// end leaves the last counts on the terminal, and shows them elsewhere.
func (s *screen) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clear(); s.mail.sent > 0 {
		fmt.Fprintln(s.out, s.mail)
	}
}

// clear removes the line.
func (s *screen) clear() {
	if s.drawn {
		fmt.Fprint(cmdenv.RawWriter(s.out), "\r\x1b[K")
	}
	s.drawn = false
}

// draw writes the line again.
func (s *screen) draw() {
	if !s.terminal || s.mail.sent == 0 {
		return
	}
	line := []rune(s.mail.String())
	if s.width > 0 && len(line) >= s.width { // a line that is too long would fill the screen
		line = line[:s.width-1]
	}
	fmt.Fprintf(cmdenv.RawWriter(s.out), "\r%s\x1b[K", string(line))
	s.drawn = true
}
