package cmdenv

import (
	"bytes"
	"io"
	"os"
	"unicode"
	"unicode/utf8"
)

// A SanitizingWriter removes terminal control characters from the text that it writes to W. Much of
// authd's output comes from third-party DNS records and servers, and control characters in it could
// overwrite other lines or set the clipboard.
type SanitizingWriter struct{ W io.Writer }

// Write implements [io.Writer]. It replaces each control character other than newline and tab, and
// each invalid UTF-8 byte, with U+FFFD.
func (sw SanitizingWriter) Write(b []byte) (int, error) {
	text := bytes.Map(func(r rune) rune {
		if isTerminalControl(r) {
			return utf8.RuneError
		}
		return r
	}, b)
	if _, err := sw.W.Write(text); err != nil {
		return 0, err
	}
	return len(b), nil
}

// isTerminalControl reports whether r is a control character other than newline and tab. Characters
// that change the direction of text count as control characters.
func isTerminalControl(r rune) bool {
	return r != '\n' && r != '\t' && (unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r))
}

// RawWriter returns w without its [WrappingWriter] and [SanitizingWriter]. It is meant for the
// output of child processes and for progress displays that redraw a line.
func RawWriter(w io.Writer) io.Writer {
	w = Unwrapped(w)
	if sw, ok := w.(SanitizingWriter); ok {
		return sw.W
	}
	return w
}

// UnderlyingFile returns the file that w writes to, and reports whether w writes directly to a
// file.
func UnderlyingFile(w io.Writer) (*os.File, bool) {
	f, ok := RawWriter(w).(*os.File)
	return f, ok
}
