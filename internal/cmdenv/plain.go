package cmdenv

import (
	"bytes"
	"io"
	"os"
	"unicode"
	"unicode/utf8"
)

// Plain is a terminal, or what takes its place, that shows text and nothing else. Much of what authd prints comes from other people's DNS and
// servers. With control characters, such text could write over other lines, or fill the clipboard.
type SanitizingWriter struct{ W io.Writer }

// Write implements io.Writer. Each character that a terminal would obey becomes U+FFFD.
func (sw SanitizingWriter) Write(b []byte) (int, error) {
	text := b
	if i := bytes.IndexFunc(b, isTerminalControl); i >= 0 || !utf8.Valid(b) {
		text = bytes.Map(func(r rune) rune {
			if isTerminalControl(r) {
				return utf8.RuneError
			}
			return r
		}, b)
	}
	if _, err := sw.W.Write(text); err != nil {
		return 0, err
	}
	return len(b), nil
}

// obeyed says whether a terminal does something else with a character than to show it. Some only change the direction of the text.
func isTerminalControl(r rune) bool {
	return r != '\n' && r != '\t' && (unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r))
}

// Raw is the writer behind a Plain one, for other programs and for progress that is drawn again.
func RawWriter(w io.Writer) io.Writer {
	if sw, ok := w.(SanitizingWriter); ok {
		return sw.W
	}
	return w
}

// Terminal is the file behind a writer, if it is one.
func UnderlyingFile(w io.Writer) (*os.File, bool) {
	f, ok := RawWriter(w).(*os.File)
	return f, ok
}
