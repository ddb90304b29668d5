package request

import (
	"encoding/json"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"authd/api"
)

type testBody struct {
	Name  string            `json:"name"`
	Count uint16            `json:"count"`
	Tags  map[string]string `json:"tags"`
	Inner []struct {
		Deep string `json:"deep"`
	} `json:"inner"`
	Embedded
}

type Embedded struct {
	More string `json:"more"`
}

func TestDecodeValidBody(t *testing.T) {
	var s testBody
	text := `{"name":"a","count":65535,"tags":{"A":"1","a":"2"},"inner":[{"deep":"x"}],"more":"m"}`
	if err := new(strictDecoder).decode([]byte(text), &s); err != nil {
		t.Fatal(err)
	}
	if s.Name != "a" || s.Count != 65535 || len(s.Tags) != 2 || s.Inner[0].Deep != "x" || s.More != "m" {
		t.Errorf("decoded %+v", s)
	}
}

func TestDecodeStringEscapes(t *testing.T) {
	for text, want := range map[string]string{
		`"\ud83d\uDE00"`: "😀", `"\u00fc\u0041"`: "üA", `"\\ud800"`: `\ud800`, `"\\\ud83d\ude00"`: `\😀`, `"\ufffd"`: "\ufffd", `"\\"`: `\`,
	} {
		var s testBody
		var untyped any
		if err := new(strictDecoder).decode([]byte(`{"name":`+text+`}`), &s); err != nil || s.Name != want {
			t.Errorf("%s: %q, %v", text, s.Name, err)
		}
		if err := new(strictDecoder).decode([]byte(text), &untyped); err != nil || untyped != want {
			t.Errorf("%s: %q, %v", text, untyped, err)
		}
	}
}

func TestDecodeRejectsInvalidJSON(t *testing.T) {
	for name, c := range map[string]struct{ text, field, message string }{
		"nothing":                      {``, "", "ends in the middle"},
		"half a value":                 {`{"name":`, "", "ends in the middle"},
		"not JSON":                     {`name=a`, "", "not JSON"},
		"a second value":               {`{} {}`, "", "after the JSON value"},
		"trailing garbage":             {`{}]`, "", "after the JSON value"},
		"a byte order mark":            {"\xef\xbb\xbf{}", "", "byte order mark"},
		"broken UTF-8":                 {"{\"name\":\"\xff\"}", "", "UTF-8"},
		"half a surrogate pair":        {`{"name":"\ud800"}`, "", "surrogate pair"},
		"the other half":               {`{"name":"x\uDE00"}`, "", "surrogate pair"},
		"two first halves":             {`{"name":"\ud83d\ud83d"}`, "", "surrogate pair"},
		"half a pair before a text":    {`{"name":"\ud83dabcdef"}`, "", "surrogate pair"},
		"half a pair in a name":        {`{"tags":{"\ud83d":""}}`, "", "surrogate pair"},
		"NUL":                          {`{"name":"a\u0000b"}`, "", "NUL"},
		"NUL as it is":                 {"{\"name\":\"a\x00b\"}", "", "not JSON"},
		"an unknown member":            {`{"nam":"a"}`, "nam", "not a field"},
		"an unknown member inside":     {`{"inner":[{},{"dep":""}]}`, "inner[1].dep", "not a field"},
		"another case of a member":     {`{"Name":"a"}`, "Name", "not a field"},
		"a member twice":               {`{"name":"a","name":"b"}`, "name", "twice"},
		"a member twice in a map":      {`{"tags":{"a":"1","a":"2"}}`, "tags.a", "twice"},
		"a member twice, once escaped": {`{"name":"a","\u006eame":"b"}`, "name", "twice"},
		"a wrong type":                 {`{"name":1}`, "name", "cannot be"},
		"a number that does not fit":   {`{"count":65536}`, "count", "cannot be"},
		"a negative number":            {`{"count":-1}`, "count", "cannot be"},
		"a fraction":                   {`{"count":1.5}`, "count", "cannot be"},
		"NaN":                          {`{"count":NaN}`, "", "not JSON"},
		"a list for an object":         {`[]`, "", "cannot be an array"},
		"a list of what is no object":  {`{"inner":[{},0,1]}`, "inner[1]", "cannot be a number"},
		"an object for a text":         {`{"tags":{"a":{}}}`, "tags.a", "cannot be an object"},
		"a truth for a number":         {`{"count":true}`, "count", "cannot be true or false"},
		"a long list":                  {`{"inner":[` + strings.Repeat("{},", maxJSONElements) + `{}]}`, "inner", "at most 100000"},
		"a wide object":                {`{"tags":{` + tooManyMembers() + `}}`, "tags", "at most 100000"},
	} {
		t.Run(name, func(t *testing.T) {
			err := new(strictDecoder).decode([]byte(c.text), new(testBody))
			if err == nil {
				t.Fatal("taken")
			}
			field, rest, _ := cutFieldError(err.Error())
			if field != c.field || !strings.Contains(rest, c.message) {
				t.Errorf("field %q, %q; want %q, …%s…", field, rest, c.field, c.message)
			}
		})
	}
}

// tooManyMembers returns the members of a JSON object that exceeds maxJSONElements by one.
func tooManyMembers() string {
	var b strings.Builder
	for i := range maxJSONElements {
		fmt.Fprintf(&b, `"%d":"",`, i)
	}
	return b.String() + `"last":""`
}

func TestDecodeLimitsDepthOfUntypedValues(t *testing.T) {
	for name, text := range map[string]string{
		"arrays":  strings.Repeat("[", 10000) + strings.Repeat("]", 10000),
		"objects": strings.Repeat(`{"a":`, 40) + `1` + strings.Repeat("}", 40),
	} {
		var v any
		if err := new(strictDecoder).decode([]byte(text), &v); err == nil || !strings.Contains(err.Error(), "deeper") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Decoding stops at the first error, and small elements in a body must not become large in memory.
func TestDecodeInvalidBodyAllocatesLittle(t *testing.T) {
	for name, text := range map[string]string{
		"a list of numbers":           "[" + strings.Repeat("0,", 8<<20-2) + "0]",
		"items that are numbers":      `{"items":[` + strings.Repeat("0,", 8<<20-8) + "0]}",
		"items of nothing":            `{"items":[` + strings.Repeat("{},", 5<<20) + "{}]}",
		"numbers for texts in a item": `{"items":[` + strings.Repeat(`{"names":{"dkim":[`+strings.Repeat("0,", 80)+`0]}},`, 90_000) + `{}]}`,
	} {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		before := m.TotalAlloc
		if err := new(strictDecoder).decode([]byte(text), new(api.ImportRequest)); err == nil {
			t.Errorf("%s: taken", name)
		}
		runtime.ReadMemStats(&m)
		if allocated := m.TotalAlloc - before; allocated > 32<<20 {
			t.Errorf("%s: %d bytes allocated for a body of %d", name, allocated, len(text))
		}
	}
}

// An error quotes the offending input, but only a bounded part of it.
func TestDecodeErrorsAreShort(t *testing.T) {
	digits := strings.Repeat("9", 900_000)
	for name, c := range map[string]struct {
		text string
		into any
	}{
		"a number":         {`{"count":` + digits + `}`, new(testBody)},
		"one of anything":  {`{"count":` + digits + `}`, new(any)},
		"in place of text": {`{"name":` + digits + `}`, new(testBody)},
		"an exponent":      {`{"count":1e` + digits + `}`, new(testBody)},
		"a field":          {`{"tags":{"` + digits + `":1}}`, new(testBody)},
	} {
		if err := new(strictDecoder).decode([]byte(c.text), c.into); err == nil || len(err.Error()) > 500 {
			t.Errorf("%s: an error of %d bytes", name, len(fmt.Sprint(err)))
		}
	}
}

// The cost of a long member name must not be paid again for each element of the list below it.
func TestDecodeIsLinear(t *testing.T) {
	text := `{"tags":{"` + strings.Repeat("a", 1<<19) + `":[` + strings.Repeat("0,", 1<<16) + `0]}}`
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	before := m.TotalAlloc
	var v any
	if err := new(strictDecoder).decode([]byte(text), &v); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&m)
	if allocated := m.TotalAlloc - before; allocated > 64<<20 {
		t.Errorf("%d bytes allocated for a body of %d", allocated, len(text))
	}
}

// FuzzDecode checks that decode never panics, and that encoding/json accepts and agrees on all
// input that decode accepts.
func FuzzDecode(f *testing.F) {
	for _, seed := range []string{
		`{}`, `[]`, `null`, `{"name":"a","count":1}`, `{"inner":[{"deep":"\u0000"}]}`, `{"tags":{"":""}}`,
		`{"name":"a","name":"b"}`, `{"a":{"b":[1,2,{"c":null}]}}`, "{\"name\":\"\xff\"}", `1e400`, `"\ud800"`, `{"more":"x"} `,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var stdUntyped, untyped any
		err := new(strictDecoder).decode(data, &untyped)
		if stdErr := json.Unmarshal(data, &stdUntyped); stdErr != nil && err == nil {
			t.Errorf("taken, and encoding/json says %v", stdErr)
		}
		var s testBody
		if new(strictDecoder).decode(data, &s) == nil {
			var stdBody testBody
			if err := json.Unmarshal(data, &stdBody); err != nil || stdBody.Name != s.Name {
				t.Errorf("%+v, and encoding/json has %+v (%v)", s, stdBody, err)
			}
		}
	})
}
