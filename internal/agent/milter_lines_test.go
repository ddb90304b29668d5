package agent

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// FuzzBodyChecker checks that the verdict does not depend on how a body is divided into chunks.
func FuzzBodyChecker(f *testing.F) {
	longest := strings.Repeat("x", 998)
	for _, body := range []string{longest + "\r\n" + longest + "\n", longest + " \r\n", "a\rb\r\n", "a\r\r\n", "\r\n\n"} {
		for _, size := range []uint16{0, 1, 998, 5000} {
			f.Add([]byte(body), size)
		}
	}
	bareCR := regexp.MustCompile(`\r[^\n]`)
	f.Fuzz(func(t *testing.T, body []byte, size uint16) {
		lines := strings.FieldsFunc(string(body), func(r rune) bool { return r == '\r' || r == '\n' })
		want := bareCR.Match(body) || slices.ContainsFunc(lines, func(line string) bool { return len(line) > 998 })
		var c bodyChecker
		got := false
		for chunk := range slices.Chunk(body, int(size)+1) {
			got = got || c.check(chunk) != nil
		}
		if got != want {
			t.Errorf("check(%q) in chunks of %d bytes: rejected = %t, want %t", body, size+1, got, want)
		}
	})
}
