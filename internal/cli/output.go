package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"golang.org/x/term"

	"authd/internal/cmdenv"
)

// trailingSpaces matches the padding that tabwriter leaves at the end of a line.
var trailingSpaces = regexp.MustCompile(`(?m) +$`)

// printTableOrJSON prints reply as JSON if the user requested that. Otherwise it calls writeTable
// with a writer that aligns tab-separated columns.
func (s *session) printTableOrJSON(reply any, writeTable func(w io.Writer)) error {
	if s.outputJSON {
		return printJSON(s.Stdout, reply)
	}
	_, err := io.WriteString(s.Stdout, formatTable(writeTable))
	return err
}

// formatTable returns what writeTable writes, with its tab-separated columns aligned.
func formatTable(writeTable func(w io.Writer)) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	writeTable(w)
	w.Flush() // writing to memory cannot fail
	return trailingSpaces.ReplaceAllString(b.String(), "")
}

// printLongTable prints rows from [formatRow] with aligned columns. [formatTable] needs several
// times the memory of its rows, so printLongTable formats a thousand at a time. To give all parts
// the same column widths, it adds a row with the widest cells to each part, and omits that row from
// the output.
func printLongTable(w io.Writer, rows []string) error {
	var widest []string
	for _, row := range rows {
		for i, cell := range strings.Split(row, "\t") {
			if i == len(widest) {
				widest = append(widest, "")
			}
			if n := utf8.RuneCountInString(cell); n > len(widest[i]) {
				widest[i] = strings.Repeat("x", n)
			}
		}
	}
	for part := range slices.Chunk(rows, 1000) {
		_, text, _ := strings.Cut(formatTable(func(w io.Writer) {
			fmt.Fprintf(w, "%s\n%s\n", strings.Join(widest, "\t"), strings.Join(part, "\n"))
		}), "\n")
		if _, err := io.WriteString(w, text); err != nil {
			return err
		}
	}
	return nil
}

// terminalWidth returns the number of columns of w, or 0 if w is not a terminal.
func terminalWidth(w io.Writer) (width int) {
	if f, ok := cmdenv.UnderlyingFile(w); ok {
		width, _, _ = term.GetSize(int(f.Fd()))
	}
	return width
}

// wrapLines breaks the lines of text that have more than width characters, at a space if possible,
// and indents their remainders. It changes nothing if width leaves no room beside the indentation.
func wrapLines(text string, width int) string {
	const indent = "        "
	if width <= len(indent) {
		return text
	}
	var b strings.Builder
	for line := range strings.Lines(text) {
		rest := []rune(strings.TrimSuffix(line, "\n"))
		for room := width; len(rest) > room; room = width - len(indent) {
			end := room
			for end > 0 && rest[end] != ' ' {
				end--
			}
			next := end + 1
			if end == 0 {
				end, next = room, room
			}
			b.WriteString(string(rest[:end]) + "\n" + indent)
			rest = rest[next:]
		}
		b.WriteString(string(rest) + "\n")
	}
	return b.String()
}

// printLineOrJSON prints reply as JSON if the user requested that, and a formatted line otherwise.
// A nil reply is printed as an empty JSON object.
func (s *session) printLineOrJSON(reply any, format string, args ...any) error {
	if s.outputJSON {
		return printJSON(s.Stdout, reply)
	}
	_, err := fmt.Fprintf(s.Stdout, format+"\n", args...)
	return err
}

func printJSON(w io.Writer, reply any) error {
	if reply == nil {
		reply = struct{}{}
	}
	return encodeJSON(cmdenv.Unwrapped(w), reply, "")
}

// encodeJSON writes v and a newline. All lines but the first begin with prefix.
func encodeJSON(w io.Writer, v any, prefix string) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	e.SetIndent(prefix, "  ")
	return e.Encode(v)
}

// printJSONArray is like [printJSON] for the items of seq, but holds only one at a time. After an
// error, the array lacks its end, so no parser takes it for the whole list.
func printJSONArray[T any](w io.Writer, seq iter.Seq2[T, error]) error {
	w = cmdenv.Unwrapped(w)
	var b bytes.Buffer
	separator, end := "[\n  ", "[]\n"
	for item, err := range seq {
		if err != nil {
			return err
		}
		b.Reset()
		b.WriteString(separator)
		if err := encodeJSON(&b, item, "  "); err != nil {
			return err
		}
		if _, err := w.Write(bytes.TrimSuffix(b.Bytes(), []byte("\n"))); err != nil {
			return err
		}
		separator, end = ",\n  ", "\n]\n"
	}
	_, err := io.WriteString(w, end)
	return err
}

// collectAll returns all items of seq, or its first error. On success the slice is never nil, so
// that it encodes as a JSON array.
func collectAll[T any](seq iter.Seq2[T, error]) ([]T, error) {
	all := []T{}
	for item, err := range seq {
		if err != nil {
			return nil, err
		}
		all = append(all, item)
	}
	return all, nil
}

// writeRow writes the result of [formatRow] as a line.
func writeRow(w io.Writer, cells ...any) { fmt.Fprintln(w, formatRow(cells...)) }

// formatRow returns one tab-separated table row. An empty cell becomes "-".
func formatRow(cells ...any) string {
	var row []string
	for _, c := range cells {
		row = append(row, cmp.Or(fmt.Sprint(c), "-"))
	}
	return strings.Join(row, "\t")
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// formatTime formats t in UTC as RFC 3339. It returns "" if t is nil or zero.
func formatTime(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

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
