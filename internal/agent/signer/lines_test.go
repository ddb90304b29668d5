package signer

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestFoldFieldSeparatesOnlyListItems(t *testing.T) {
	for _, tt := range []struct{ name, value, want string }{
		{"To", `"A,B"<a@b.test>,c@b.test,"d\",e"@b.test`, `"A,B"<a@b.test>, c@b.test, "d\",e"@b.test`},
		{"List-Unsubscribe", "<mailto:a@b.test>,<https://b.test/a,b>", "<mailto:a@b.test>, <https://b.test/a,b>"},
		{"References", "<a@b.test>,<b@b.test><c@b.test>", "<a@b.test>, <b@b.test> <c@b.test>"},
		{"To", "=?utf-8?Q?A,_B?= <a@b.test>,c@b.test", "=?utf-8?Q?A,_B?= <a@b.test>, c@b.test"},
		{"To", `a@b.test(5"),"c,d"@b.test`, `a@b.test(5"), "c,d"@b.test`},
		{"Subject", "a,b<c>", "a,b<c>"},
	} {
		if got := foldField(tt.name, tt.value); got != tt.want {
			t.Errorf("foldField(%q, %q) = %q, want %q", tt.name, tt.value, got, tt.want)
		}
	}
}

// FuzzSeparateListItems compares separateListItems with the grammar of a list, written as a regular
// expression. The expression is too slow for the milter, because each match may read the whole list.
func FuzzSeparateListItems(f *testing.F) {
	for _, list := range []string{`"a,\",b",c`, `<a,b>,(c,d),(e,f`, `=?a?q?b,c?=,=?d,e ?q?f?=,`, `"a,\`, `<a,b`} {
		f.Add(list)
	}
	token := regexp.MustCompile(`(?s)"(\\.|[^"\\])*"?|<[^>]*>?|\([^)]*\)|=\?([^?\s]*\?){3}=|.`)
	f.Fuzz(func(t *testing.T, list string) {
		want := token.ReplaceAllStringFunc(list, func(token string) string {
			if token == "," {
				return ", "
			}
			return token
		})
		if got := separateListItems(list); got != want {
			t.Errorf("separateListItems(%q) = %q, want %q", list, got, want)
		}
	})
}

func TestLongFieldNameIsRejected(t *testing.T) {
	for length, want := range map[int]bool{997: false, 998: true} {
		var h mailHeader
		h.add(strings.Repeat("X", length), "value")
		if _, rejection := h.newMessageSigner(nil, 0); (rejection != nil) != want {
			t.Errorf("name of %d bytes: rejection = %v, want one: %t", length, rejection, want)
		}
	}
}

func TestFormFeedAtEitherEndIsRejected(t *testing.T) {
	for field, want := range map[string]bool{
		"Subject:\fa":        true,
		"Subject:a\f":        true,
		"Subject:\r\n\t\va":  true,
		"Subject:a\v \n ":    true,
		"Subject:\f":         true,
		"Subject:a\f\n \vb ": false,
		"Subject:":           false,
		"X-Unsigned:\fa\v":   false,
	} {
		h := mailHeader{fieldCountByName: map[string]int{}}
		name, value, _ := strings.Cut(field, ":")
		h.add(name, value)
		_, rejection := h.newMessageSigner(nil, 0)
		if (rejection != nil) != want || want && !strings.Contains(rejection.text, "form feed") {
			t.Errorf("%q: rejection = %v, want one with the reason: %t", field, rejection, want)
		}
	}
}

// FuzzBodyChecker checks that the verdict does not depend on how a body is divided into chunks.
func FuzzBodyChecker(f *testing.F) {
	longest := strings.Repeat("x", 998)
	for _, body := range []string{longest + "\r\n" + longest + "\n",
		longest + " \r\n", "a\rb\r\n", "a\r\r\n", "\r\n\n"} {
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
