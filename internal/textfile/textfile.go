// Package textfile reads the text files that people save. Editors, spreadsheets and PowerShell may
// begin such a file with a byte order mark, and encode it as UTF-16.
//
// The package guesses no other encoding. It passes invalid UTF-8 through, because that is harmless
// in a comment. The caller rejects it with [ErrNotUTF8] in the values that it uses.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNotUTF8 is the error for a value in another encoding, such as Windows-1252.
var ErrNotUTF8 = errors.New("not UTF-8: save the file as UTF-8")

// NewReader returns a reader of the text in r. If r begins with a byte order mark, the reader drops
// it, and converts the rest to UTF-8. Other input is unchanged.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// Read is like [os.ReadFile], but reads through [NewReader].
func Read(path string) ([]byte, error) { return ReadAtMost(path, math.MaxInt64) }

// ReadAtMost is like [Read], but stops after n bytes of text.
func ReadAtMost(path string, n int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(NewReader(f), n))
}

// ReadTrimmed is like [Read] followed by [TrimLines]. It is for files of keys and certificates.
func ReadTrimmed(path string) ([]byte, error) {
	text, err := Read(path)
	defer clear(text)
	return TrimLines(text), err
}

// TrimLines returns a copy of text without white space around its lines, each of which ends in a
// line feed. Keys gain such space in password managers, wikis and YAML files, and the parsers of
// PEM and age do not accept it.
func TrimLines(text []byte) []byte {
	trimmed := make([]byte, 0, len(text)+1) // growing would leave a copy of a key behind
	for line := range bytes.Lines(text) {
		trimmed = append(trimmed, bytes.TrimSpace(line)...)
		trimmed = append(trimmed, '\n')
	}
	return trimmed
}

// ReadSecret is like [Read], but returns the text without the white space around it, and rejects
// it with [ErrNotUTF8] if it has another encoding. The caller checks who can access the file.
func ReadSecret(path string) (string, error) {
	text, err := Read(path)
	if !utf8.Valid(text) {
		return "", fmt.Errorf("%s: %w", path, ErrNotUTF8)
	}
	return string(bytes.TrimSpace(text)), err
}
