// Package tomlfile reads configuration files. Each error names the file, the line and the key, and quotes what is
// there. An unknown key is an error, because a key with a typing mistake would otherwise do nothing.
//
// What the keys mean is known to the packages that have the types: internal/node, internal/agent and
// internal/connector.
package tomlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/pelletier/go-toml/v2"
)

// maxBytes bounds the size of a configuration file.
const maxBytes = 1 << 20

// Read returns the text of a configuration file. It fails if the file is larger than 1 MiB.
func Read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("reading configuration: %w", err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if err != nil {
		return nil, fmt.Errorf("reading configuration: %w", err)
	}
	if len(text) > maxBytes {
		return nil, fmt.Errorf("reading configuration: %s has more than %d bytes", path, maxBytes)
	}
	return text, nil
}

// Parse reads a text into a pointer to a struct. path is for messages alone.
// If the only errors are unknown keys, Parse still sets the fields of the known ones.
func Parse(path string, text []byte, v any) error {
	text = bytes.TrimPrefix(text, []byte("\ufeff")) // as some editors write it
	err := toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields().Decode(v)
	if err == nil {
		return nil
	}
	if unknown, ok := errors.AsType[*toml.StrictMissingError](err); ok {
		lines := make([]string, len(unknown.Errors))
		for i := range unknown.Errors {
			row, column := unknown.Errors[i].Position()
			lines[i] = fmt.Sprintf("%s:%d:%d: unknown key %q", path, row, column, strings.Join(unknown.Errors[i].Key(), "."))
		}
		return errors.New(strings.Join(lines, "\n"))
	}
	if decodeErr, ok := errors.AsType[*toml.DecodeError](err); ok {
		row, column := decodeErr.Position()
		key := ""
		if k := decodeErr.Key(); len(k) > 0 {
			key = strings.Join(k, ".") + ": "
		}
		reason := strings.TrimPrefix(decodeErr.Error(), "toml: ")
		if kind, ok := strings.CutPrefix(reason, "cannot decode TOML "); ok { // the rest is of our types
			kind, _, _ = strings.Cut(kind, " into ")
			reason = "cannot be a " + kind
		}
		return fmt.Errorf("%s:%d:%d: %s%s%s", path, row, column, key, reason, lineExcerpt(text, row))
	}
	return fmt.Errorf("%s: %w", path, err)
}

// quotedLine is a line of the file for a message; empty where it would not help.
func lineExcerpt(text []byte, row int) string {
	lines := strings.Split(string(text), "\n")
	if row < 1 || row > len(lines) {
		return ""
	}
	line := strings.TrimSpace(lines[row-1])
	if line == "" || strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return ""
	}
	return ", in: " + line[:min(len(line), 100)]
}

// Duration is a time.Duration written "10s" in TOML.
type Duration time.Duration

// UnmarshalText reads "10s", and "400d" for 400 times 24 hours. No text is 0.
func (d *Duration) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		*d = 0
		return nil
	}
	if days, ok := strings.CutSuffix(string(text), "d"); ok {
		const maxDays = 100 * 365
		n, err := strconv.ParseUint(days, 10, 32)
		if err != nil || n > maxDays {
			return fmt.Errorf("%q is not a number of days up to %d, such as 400d", text, maxDays)
		}
		*d = Duration(time.Duration(n) * 24 * time.Hour)
		return nil
	}
	parsed, err := time.ParseDuration(string(text))
	*d = Duration(parsed)
	return err
}

// MarshalText writes what UnmarshalText reads.
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }
