package cmdenv

import (
	"strings"
	"testing"
)

func TestSanitizingWriterReplacesControlCharacters(t *testing.T) {
	for text, want := range map[string]string{
		"a table\twith ümläuts, 日本語 and ✓\n":      "a table\twith ümläuts, 日本語 and ✓\n",
		"\x1b]52;c;Y3VybA==\a":                    "�]52;c;Y3VybA==�", // sets the clipboard
		"ready\r\b\bwaiting\x7f":                  "ready���waiting�",
		"\u009b2J, and the same as one byte \x9b": "�2J, and the same as one byte �", // clears the screen
		"evil\u202egnp.exe":                       "evil�gnp.exe",
	} {
		var b strings.Builder
		if n, err := (SanitizingWriter{&b}).Write([]byte(text)); n != len(text) || err != nil || b.String() != want {
			t.Errorf("Write(%q) = %d, %v and wrote %q; want %d, nil and %q", text, n, err, b.String(), len(text), want)
		}
	}
}
