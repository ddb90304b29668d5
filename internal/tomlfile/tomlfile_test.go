package tomlfile

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestReadStopsAtSizeLimit(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	written := make(chan int)
	go func() {
		n, _ := w.Write(make([]byte, 8*maxBytes))
		w.Close()
		written <- n
	}()
	_, err = Read(fmt.Sprintf("/dev/fd/%d", r.Fd()))
	r.Close()
	if err == nil || !strings.Contains(err.Error(), "more than") {
		t.Errorf("Read(8 MiB) = %v, want an error about the size", err)
	}
	if n := <-written; n > 4*maxBytes {
		t.Errorf("Read consumed %d bytes, want about %d", n, maxBytes)
	}
}

func TestParseAllowsInvalidUTF8OnlyInComments(t *testing.T) {
	for text, want := range map[string]string{
		"# \xfc\nname = 'a#' # \xfc\nlist = [ # \xfc\n'b']": "<nil>",
		"# \xfc\nname = \"a # \xfc\"":                       "f:2: not UTF-8",
		"name = 'a\xfc'":                                    "f:1: not UTF-8",
		"name = \"a\\\xfc\"":                                "f:1: not UTF-8",
		"name = '''\n\xfc'''":                               "f:2: not UTF-8",
		"name = \"\"\"\n\xfc\"\"\"":                         "f:2: not UTF-8",
		"n\xe4me = 'a'":                                     "f:1: not UTF-8",
		"name = 5 # \xfc":                                   "cannot be a",
	} {
		var v struct {
			Name string
			List []string
		}
		if err := Parse("f", []byte(text), &v); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("Parse(%q) = %v, want %s", text, err, want)
		}
	}
}

// Web pages and word processors replace spaces, quotation marks and dashes.
func TestParseNamesTypographicCharacters(t *testing.T) {
	const plain = "[web]\n  name = \"a\" # é\n  list = [ \"b\" ]\n  max-size = 1\n"
	replacements := map[rune]string{' ': "\u00a0\u2009\u200b\u3000", '"': "“”„«", '-': "–"}
	comment := strings.Index(plain, "#")
	for i, c := range plain {
		for _, r := range replacements[c] {
			for _, newline := range []string{"\n", "\r\n"} {
				text := strings.ReplaceAll(plain[:i]+string(r)+plain[i+1:], "\n", newline)
				var v map[string]any
				err := Parse("f", []byte(text), &v)
				isInComment := i == comment+1
				if want := fmt.Sprintf("%#U", r); isInComment != (err == nil) || err != nil && !strings.Contains(err.Error(), want) {
					t.Errorf("Parse(%q) = %v, want an error with %s, except in a comment", text, err, want)
				}
			}
		}
	}
}
