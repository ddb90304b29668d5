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
	if s.Name != "a" || s.Count != 65535 {
		t.Errorf("decode(%s) = %+v, want the name a and the count 65535", text, s)
	}
	if len(s.Tags) != 2 {
		t.Errorf("decode(%s) = %+v, want 2 tags", text, s)
	}
	if s.Inner[0].Deep != "x" || s.More != "m" {
		t.Errorf("decode(%s) = %+v, want Deep x and More m", text, s)
	}
}

func TestDecodeStringEscapes(t *testing.T) {
	for text, want := range map[string]string{
		`"\ud83d\uDE00"`:   "😀",
		`"\u00fc\u0041"`:   "üA",
		`"\\ud800"`:        `\ud800`,
		`"\\\ud83d\ude00"`: `\😀`,
		`"\ufffd"`:         "\ufffd",
		`"\\"`:             `\`,
	} {
		var s testBody
		var untyped any
		if err := new(strictDecoder).decode([]byte(`{"name":`+text+`}`), &s); err != nil || s.Name != want {
			t.Errorf("decode(%s) into a field = %q, %v, want %q", text, s.Name, err, want)
		}
		if err := new(strictDecoder).decode([]byte(text), &untyped); err != nil || untyped != want {
			t.Errorf("decode(%s) into any = %q, %v, want %q", text, untyped, err, want)
		}
	}
}

func TestDecodeRejectsInvalidJSON(t *testing.T) {
	for name, c := range map[string]struct{ text, field, message string }{
		"empty body":                   {``, "", "ends in the middle"},
		"truncated value":              {`{"name":`, "", "ends in the middle"},
		"not valid JSON":               {`name=a`, "", "not valid JSON"},
		"a second value":               {`{} {}`, "", "after the JSON value"},
		"trailing garbage":             {`{}]`, "", "after the JSON value"},
		"a byte order mark":            {"\xef\xbb\xbf{}", "", "byte order mark"},
		"broken UTF-8":                 {"{\"name\":\"\xff\"}", "name", "UTF-8"},
		"lone high surrogate":          {`{"name":"\ud800"}`, "name", "surrogate pair"},
		"lone low surrogate":           {`{"name":"x\uDE00"}`, "name", "surrogate pair"},
		"two high surrogates":          {`{"name":"\ud83d\ud83d"}`, "name", "surrogate pair"},
		"high surrogate before text":   {`{"name":"\ud83dabcdef"}`, "name", "surrogate pair"},
		"lone surrogate in a name":     {`{"tags":{"\ud83d":""}}`, "tags", "surrogate pair"},
		"NUL":                          {`{"name":"a\u0000b"}`, "name", "NUL"},
		"unescaped NUL":                {"{\"name\":\"a\x00b\"}", "name", "not valid JSON"},
		"an unknown member":            {`{"nam":"a"}`, "nam", "not a field"},
		"a nested unknown member":      {`{"inner":[{},{"dep":""}]}`, "inner[1].dep", "not a field"},
		"a member in the wrong case":   {`{"Name":"a"}`, "Name", "not a field"},
		"a member twice":               {`{"name":"a","name":"b"}`, "name", "more than once"},
		"a member twice in a map":      {`{"tags":{"a":"1","a":"2"}}`, "tags.a", "more than once"},
		"a member twice, once escaped": {`{"name":"a","\u006eame":"b"}`, "name", "more than once"},
		"a wrong type":                 {`{"name":1}`, "name", "cannot be"},
		"a number that does not fit":   {`{"count":65536}`, "count", "cannot be"},
		"a negative number":            {`{"count":-1}`, "count", "cannot be"},
		"a fraction":                   {`{"count":1.5}`, "count", "cannot be"},
		"NaN":                          {`{"count":NaN}`, "count", "not valid JSON"},
		"a list for an object":         {`[]`, "", "cannot be an array"},
		"numbers in a list of objects": {`{"inner":[{},0,1]}`, "inner[1]", "cannot be a number"},
		"an object for a string":       {`{"tags":{"a":{}}}`, "tags.a", "cannot be an object"},
		"a boolean for a number":       {`{"count":true}`, "count", "cannot be true or false"},
		"a long list": {`{"inner":[` + strings.Repeat("{},", maxJSONElements) + `{}]}`,
			"inner", "the limit is 100000"},
		"a wide object": {`{"tags":{` + tooManyJSONMembers() + `}}`, "tags", "the limit is 100000"},
	} {
		t.Run(name, func(t *testing.T) {
			err := new(strictDecoder).decode([]byte(c.text), new(testBody))
			if err == nil {
				t.Fatal("decode succeeded, want error")
			}
			field, rest, _ := cutFieldError(err.Error())
			if field != c.field || !strings.Contains(rest, c.message) {
				t.Errorf("error = field %q, message %q, want field %q, message containing %q",
					field, rest, c.field, c.message)
			}
		})
	}
}

// tooManyJSONMembers returns the members of a JSON object that exceeds maxJSONElements by one.
func tooManyJSONMembers() string {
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
			t.Errorf("%s: decode() = %v, want an error about the nesting depth", name, err)
		}
	}
}

// Decoding stops at the first error, and small elements in a body must not become large in memory.
func TestDecodeInvalidBodyAllocatesLittle(t *testing.T) {
	for name, text := range map[string]string{
		"a list of numbers":      "[" + strings.Repeat("0,", 8<<20-2) + "0]",
		"items that are numbers": `{"items":[` + strings.Repeat("0,", 8<<20-8) + "0]}",
		"empty items":            `{"items":[` + strings.Repeat("{},", 5<<20) + "{}]}",
		"empty keys in items": `{"items":[` +
			strings.Repeat(`{"existing_keys":[`+strings.Repeat("{},", maxJSONElements-1)+`{}]},`, 30) + `{}]}`,
		"numbers for strings in items": `{"items":[` +
			strings.Repeat(`{"cname_targets":{"dkim":[`+strings.Repeat("0,", 80)+`0]}},`, 90_000) + `{}]}`,
	} {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		before := m.TotalAlloc
		if err := new(strictDecoder).decode([]byte(text), new(api.ImportRequest)); err == nil {
			t.Errorf("%s: decode succeeded, want error", name)
		}
		runtime.ReadMemStats(&m)
		if allocated := m.TotalAlloc - before; allocated > 32<<20 {
			t.Errorf("%s: decode allocated %d bytes for a body of %d, want at most 32 MiB", name, allocated, len(text))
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
		"a number":              {`{"count":` + digits + `}`, new(testBody)},
		"an untyped number":     {`{"count":` + digits + `}`, new(any)},
		"a number for a string": {`{"name":` + digits + `}`, new(testBody)},
		"an exponent":           {`{"count":1e` + digits + `}`, new(testBody)},
		"a field":               {`{"tags":{"` + digits + `":1}}`, new(testBody)},
	} {
		if err := new(strictDecoder).decode([]byte(c.text), c.into); err == nil || len(err.Error()) > 500 {
			t.Errorf("%s: error has %d bytes, want an error of at most 500", name, len(fmt.Sprint(err)))
		}
	}
}

// The cost of a long member name must not be paid again for each element of the list below it.
func TestDecodeCostIsLinearInBodySize(t *testing.T) {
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
		t.Errorf("decode allocated %d bytes for a body of %d, want at most 64 MiB", allocated, len(text))
	}
}

// FuzzDecode checks that decode never panics, and that encoding/json accepts and agrees on all
// input that decode accepts.
func FuzzDecode(f *testing.F) {
	for _, seed := range []string{
		`{}`, `[]`, `null`, `{"name":"a","count":1}`, `{"inner":[{"deep":"\u0000"}]}`, `{"tags":{"":""}}`,
		`{"name":"a","name":"b"}`, `{"a":{"b":[1,2,{"c":null}]}}`,
		"{\"name\":\"\xff\"}", `1e400`, `"\ud800"`, `{"more":"x"} `,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var stdUntyped, untyped any
		err := new(strictDecoder).decode(data, &untyped)
		if stdErr := json.Unmarshal(data, &stdUntyped); stdErr != nil && err == nil {
			t.Errorf("decode accepted input that encoding/json rejects: %v", stdErr)
		}
		var s testBody
		if new(strictDecoder).decode(data, &s) == nil {
			var stdBody testBody
			if err := json.Unmarshal(data, &stdBody); err != nil || stdBody.Name != s.Name {
				t.Errorf("decode() = %+v, but encoding/json returns %+v, %v", s, stdBody, err)
			}
		}
	})
}
