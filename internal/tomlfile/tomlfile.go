// Package tomlfile reads TOML configuration files strictly. Errors name the file, line and key, and
// quote the offending line. An unknown key is an error, because a misspelled key would otherwise be
// ignored.
//
// The package does not validate values. That is left to the packages that define the configuration
// types: internal/node and internal/agent. Start with [Read] and [Parse].
package tomlfile

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/pelletier/go-toml/v2"

	"authd/internal/textfile"
)

// maxBytes bounds the size of a configuration file.
const maxBytes = 1 << 20

// Read returns the text of a configuration file. It fails if the file is larger than 1 MiB.
func Read(path string) ([]byte, error) {
	text, err := textfile.ReadAtMost(path, maxBytes+1)
	if err != nil {
		return nil, fmt.Errorf("reading configuration: %w", err)
	}
	if len(text) > maxBytes {
		return nil, fmt.Errorf("reading configuration: %s has more than %d bytes", path, maxBytes)
	}
	return text, nil
}

// commentOnly is a text that is valid inside a TOML comment, and a syntax error anywhere else: its
// quotes end a literal string, and its escape is invalid in a basic string. [Parse] puts it in
// place of bytes that are not UTF-8, so that such bytes are accepted only in comments.
const commentOnly = `'''\q`

// Parse decodes text into v, which must point to a struct. The path appears only in error messages.
// Unlike TOML itself, it allows comments that are not UTF-8.
func Parse(path string, text []byte, v any) error {
	valid := bytes.ToValidUTF8(text, []byte(commentOnly))
	err := toml.NewDecoder(bytes.NewReader(valid)).DisallowUnknownFields().Decode(v)
	if err == nil {
		return nil
	}
	if unknown, ok := errors.AsType[*toml.StrictMissingError](err); ok {
		lines := make([]string, len(unknown.Errors))
		for i := range unknown.Errors {
			row, column := unknown.Errors[i].Position()
			lines[i] = fmt.Sprintf("%s:%d:%d: unknown key %q", path, row, column,
				strings.Join(unknown.Errors[i].Key(), "."))
		}
		return errors.New(strings.Join(lines, "\n"))
	}
	if decodeErr, ok := errors.AsType[*toml.DecodeError](err); ok {
		row, column := decodeErr.Position()
		line := lineAt(text, row)
		if !utf8.ValidString(line) && strings.Index(lineAt(valid, row), commentOnly) <= column {
			return fmt.Errorf("%s:%d: %w", path, row, textfile.ErrNotUTF8)
		}
		key := ""
		if k := decodeErr.Key(); len(k) > 0 {
			key = strings.Join(k, ".") + ": "
		}
		reason := strings.TrimPrefix(decodeErr.Error(), "toml: ")
		if kind, ok := strings.CutPrefix(reason, "cannot decode TOML "); ok {
			// The rest of the message names Go types, which mean nothing to the user.
			kind, _, _ = strings.Cut(kind, " into ")
			reason = "cannot be a " + kind
		}
		if r, ok := findUnexpectedRune(line, column); ok {
			reason = fmt.Sprintf("unexpected character %#U: TOML needs plain spaces and straight quotation marks", r)
		}
		return fmt.Errorf("%s:%d:%d: %s%s%s", path, row, column, key, reason, lineExcerpt(line))
	}
	return fmt.Errorf("%s: %w", path, err)
}

// findUnexpectedRune returns the non-ASCII character at the column of line at which the TOML
// library has reported a syntax error. The library's own message would show only that character's
// first byte, as if it were a letter.
//
// If the error is at the end of the line, a string may have been closed with a curly quotation
// mark, so findUnexpectedRune returns the last such mark.
func findUnexpectedRune(line string, column int) (r rune, ok bool) {
	line = strings.TrimSuffix(line, "\r")
	if column > len(line) {
		isCurlyQuote := func(r rune) bool { return r > unicode.MaxASCII && unicode.Is(unicode.Quotation_Mark, r) }
		column = 1 + strings.LastIndexFunc(line, isCurlyQuote)
	}
	if column == 0 {
		return 0, false
	}
	r, size := utf8.DecodeRuneInString(line[column-1:])
	return r, size > 1
}

// lineAt returns the given line of text, counting from 1, or "" if there is none.
func lineAt(text []byte, row int) string {
	lines := strings.Split(string(text), "\n")
	if row < 1 || row > len(lines) {
		return ""
	}
	return lines[row-1]
}

// lineExcerpt returns a suffix for an error message that quotes line. It returns "" if the line is
// empty or unprintable.
func lineExcerpt(line string) string {
	line = strings.TrimSpace(strings.ToValidUTF8(line, "?"))
	if line == "" || strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return ""
	}
	return ", in: " + line[:min(len(line), 100)]
}

// A Duration is a [time.Duration] that is written in TOML as a string such as "10s".
type Duration time.Duration

// UnmarshalText accepts the syntax of [time.ParseDuration], or a number of 24-hour days such as
// "7d". Empty text means zero.
func (d *Duration) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		*d = 0
		return nil
	}
	if days, ok := strings.CutSuffix(string(text), "d"); ok {
		const maxDays = 100 * 365
		n, err := strconv.ParseUint(days, 10, 32)
		if err != nil || n > maxDays {
			return fmt.Errorf("%q is not a number of days up to %d, such as 7d", text, maxDays)
		}
		*d = Duration(time.Duration(n) * 24 * time.Hour)
		return nil
	}
	parsed, err := time.ParseDuration(string(text))
	*d = Duration(parsed)
	return err
}

// MarshalText formats d like [time.Duration.String].
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }
