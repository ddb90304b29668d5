package cmdenv

import (
	"io"
	"regexp"
	"strings"
	"unicode/utf8"
)

// A WrappingWriter breaks long lines of prose between words, so that they fit a terminal. It never
// breaks what people copy: commands, records, quoted text and the rows of tables. If those are too
// long, the terminal continues them without a newline.
//
// Each write must begin a line. Text for programs must bypass it: see [Unwrapped].
type WrappingWriter struct {
	W     io.Writer
	Width int // in columns; 0 disables wrapping
}

// Write implements [io.Writer].
func (ww WrappingWriter) Write(b []byte) (int, error) {
	if ww.Width == 0 {
		return ww.W.Write(b)
	}
	lines := strings.Split(string(b), "\n")
	for i, line := range lines {
		lines[i] = wrapLine(line, ww.Width)
	}
	if _, err := io.WriteString(ww.W, strings.Join(lines, "\n")); err != nil {
		return 0, err
	}
	return len(b), nil
}

// Unwrapped returns the writer that w wraps if w is a [WrappingWriter], and w otherwise. It is
// meant for JSON, logs, scripts and configuration files.
func Unwrapped(w io.Writer) io.Writer {
	if ww, ok := w.(WrappingWriter); ok {
		return ww.W
	}
	return w
}

var (
	// sentenceEnd matches the end of a sentence, and the start of the next.
	sentenceEnd = regexp.MustCompile(`\.( [A-Z][a-z]|$)`)

	// copiedText matches the start of a command or a record within a sentence. Nothing marks its
	// end, so it is taken to last until that of the sentence.
	copiedText = regexp.MustCompile(`^([Rr]un: |authd [a-z-]+ (--|(add|list|show|set|delete|check|start|rotate|` +
		`revoke|recover|restore|purge|verify|import|save|cancel|confirm|connect|replay|test|run)\b)|` +
		`authd (init|join|status|serve|export)\b|(systemctl|journalctl|chmod|chown|dig|curl) |v=|` +
		`\S+ (\d+ )?(IN )?(A|AAAA|CAA|CNAME|DS|MX|NS|TXT) (\d+ )?\S*[.:"=])`)

	// word matches a word, in which quoted text may contain spaces.
	word = regexp.MustCompile(`^("[^"]*"|[^ ])*`)
)

// wrapLine breaks a line of prose into lines of at most width characters, each with the original
// indentation. It returns other lines unchanged. It takes a line for a table's row if it contains a
// tab or two spaces in a row. It takes an indented line for a command or a record, unless the line
// has the end of a sentence or begins with "warning: ".
func wrapLine(line string, width int) string {
	rest := strings.TrimLeft(line, " ")
	indent := line[:len(line)-len(rest)]
	isTable := strings.Contains(rest, "  ") || strings.Contains(rest, "\t")
	isProse := indent == "" || sentenceEnd.MatchString(rest) || strings.HasPrefix(rest, "warning: ")
	isZoneComment := strings.HasPrefix(rest, "; ") // its second line would be read as a record
	if utf8.RuneCountInString(line) <= width || isTable || isZoneComment || !isProse {
		return line
	}
	var b strings.Builder
	separator, column := indent, 0
	for {
		end := len(word.FindString(rest))
		if copiedText.MatchString(rest) {
			end = len(rest)
			if at := sentenceEnd.FindStringIndex(rest); at != nil {
				end = at[0] + 1
			}
		}
		n := utf8.RuneCountInString(rest[:end])
		if column > 0 && column+1+n > width {
			b.WriteByte('\n')
			separator, column = indent, 0
		}
		b.WriteString(separator + rest[:end])
		if end == len(rest) {
			return b.String()
		}
		column += len(separator) + n
		separator, rest = " ", rest[end+1:]
	}
}
