package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"authd/internal/cmdenv"
)

// A progressBar reports the progress of a long operation. On a terminal it redraws a bar in place.
// Otherwise it prints a plain line at intervals.
type progressBar struct {
	w         io.Writer
	label     string
	total     int
	width     int // of the terminal, or 0 if w is not one
	startedAt time.Time
	shownAt   time.Time
}

func newProgressBar(w io.Writer, label string, total int) *progressBar {
	return &progressBar{
		w:         cmdenv.RawWriter(w),
		width:     terminalWidth(w),
		label:     label,
		total:     total,
		startedAt: time.Now(),
	}
}

// update shows that done items are complete. It limits the rate of output, but always shows the
// final update.
func (p *progressBar) update(done int) {
	format, interval := "%s\n", 5*time.Second
	if p.width > 0 {
		format, interval = "\r%s\x1b[K", 100*time.Millisecond
	}
	if done >= p.total || time.Since(p.shownAt) >= interval {
		p.shownAt = time.Now()
		fmt.Fprintf(p.w, format, p.formatLine(done, time.Since(p.startedAt)))
	}
}

// finish ends the bar's line, so that its last state stays on the screen.
func (p *progressBar) finish() {
	if p.width > 0 && !p.shownAt.IsZero() {
		fmt.Fprintln(p.w)
	}
}

func (p *progressBar) formatLine(done int, elapsed time.Duration) string {
	text := fmt.Sprintf("%s %d of %d", p.label, done, p.total)
	if done > 0 && done < p.total {
		remaining := time.Duration(float64(elapsed) / float64(done) * float64(p.total-done))
		text += fmt.Sprintf(", %s left", remaining.Round(time.Second))
	}
	const frameWidth = 3 // the brackets and a space
	barWidth := min(40, p.width-len(text)-frameWidth-1)
	if barWidth < 10 || p.total == 0 {
		return text
	}
	filled := barWidth * done / p.total
	return "[" + strings.Repeat("#", filled) + strings.Repeat(".", barWidth-filled) + "] " + text
}
