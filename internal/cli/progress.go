package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"golang.org/x/term"

	"authd/internal/cmdenv"
)

// A progressBar reports the progress of a long operation. On a terminal it redraws a bar in place.
// Otherwise it prints a plain line at intervals.
type progressBar struct {
	w           io.Writer
	label       string
	total       int
	isTerminal  bool
	width       int
	startedAt   time.Time
	lastShownAt time.Time
	interval    time.Duration
}

// Progress is shown every progressRedrawInterval on a terminal, and every
// nonTerminalProgressInterval otherwise.
const (
	progressRedrawInterval      = 100 * time.Millisecond
	nonTerminalProgressInterval = 5 * time.Second
	defaultTerminalWidth        = 80
)

func newProgressBar(w io.Writer, label string, total int) *progressBar {
	p := &progressBar{w: cmdenv.RawWriter(w), label: label, total: total, startedAt: time.Now(), interval: nonTerminalProgressInterval, width: defaultTerminalWidth}
	if f, ok := cmdenv.UnderlyingFile(w); ok && term.IsTerminal(int(f.Fd())) {
		p.isTerminal = true
		p.interval = progressRedrawInterval
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			p.width = width
		}
	}
	return p
}

// update shows that done items are complete. It limits the rate of output, but always shows the
// final update.
func (p *progressBar) update(done int) {
	now := time.Now()
	if done < p.total && now.Sub(p.lastShownAt) < p.interval {
		return
	}
	p.lastShownAt = now
	text := p.formatLine(done, now.Sub(p.startedAt))
	if p.isTerminal {
		fmt.Fprintf(p.w, "\r%s\x1b[K", text)
	} else {
		fmt.Fprintln(p.w, text)
	}
}

// finish ends the bar's line, so that its last state stays on the screen.
func (p *progressBar) finish() {
	if p.isTerminal && !p.lastShownAt.IsZero() {
		fmt.Fprintln(p.w)
	}
}

func (p *progressBar) formatLine(done int, elapsed time.Duration) string {
	text := fmt.Sprintf("%s %d of %d", p.label, done, p.total)
	if done > 0 && done < p.total {
		remaining := time.Duration(float64(elapsed) / float64(done) * float64(p.total-done))
		text += fmt.Sprintf(", %s left", remaining.Round(time.Second))
	}
	if !p.isTerminal {
		return text
	}
	const frameWidth = 3 // the brackets and a space
	barWidth := min(40, p.width-len(text)-frameWidth-1)
	if barWidth < 10 || p.total == 0 {
		return text
	}
	filled := barWidth * done / p.total
	return "[" + strings.Repeat("#", filled) + strings.Repeat(".", barWidth-filled) + "] " + text
}
