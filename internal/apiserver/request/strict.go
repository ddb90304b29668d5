package request

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

const (
	maxJSONDepth       = 16      // no request needs more than six levels
	maxJSONElements    = 100_000 // per array or object; a two-byte element can take hundreds in memory
	largeBodyThreshold = 64 << 10
	// maxTotalJSONElements limits all arrays of a body together. An import's item counts up to 25.
	maxTotalJSONElements = 25 * maxJSONElements
)

// A strictDecoder decodes JSON request bodies. It limits how many large bodies are decoded
// concurrently, because hundreds of them would starve Raft's goroutines and cause elections.
type strictDecoder struct{ largeBodySlots chan struct{} }

// decodeLimited is like decode, but waits for a free slot if data is large.
func (s *strictDecoder) decodeLimited(data []byte, v any) error {
	if len(data) > largeBodyThreshold {
		s.largeBodySlots <- struct{}{}
		defer func() { <-s.largeBodySlots }()
	}
	return s.decode(data, v)
}

// decode parses one JSON value. It rejects input that another parser could interpret differently:
// invalid UTF-8, duplicate members, unknown members, members in a different letter case, and
// trailing data. An error about a single field can be split with [cutFieldError].
func (s *strictDecoder) decode(data []byte, v any) error {
	if bytes.HasPrefix(data, []byte("\xef\xbb\xbf")) {
		return errors.New("the body begins with a byte order mark; send JSON without it")
	}
	err := checkJSONLimits(data)
	if err == nil {
		err = json.Unmarshal(data, v, json.RejectUnknownMembers(true))
	}
	if jsonErr, ok := errors.AsType[*json.SemanticError](err); ok {
		if errors.Is(err, json.ErrUnknownName) {
			return fieldErrorf(jsonErr.JSONPointer, "is not a field of this request")
		}
		return fieldErrorf(jsonErr.JSONPointer, "cannot be %s", jsonKindNames[jsonErr.JSONKind])
	}
	if jsonErr, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		switch {
		case errors.Is(err, jsontext.ErrDuplicateName):
			return fieldErrorf(jsonErr.JSONPointer, "appears more than once")
		case errors.Is(err, io.ErrUnexpectedEOF):
			return errors.New("the body ends in the middle of a JSON value")
		}
		return fieldErrorf(jsonErr.JSONPointer, "is not valid JSON: %s", TruncateInput(jsonErr.Error()))
	}
	return err
}

// checkJSONLimits rejects JSON that is nested too deeply, has too many elements, or contains NUL,
// which terminates strings in other programs.
func checkJSONLimits(data []byte) error {
	hasNUL := bytes.Contains(data, []byte(`\u0000`))
	numElements := 0
	for d := jsontext.NewDecoder(bytes.NewReader(data)); ; {
		parent, _ := d.StackIndex(d.StackDepth())
		token, err := d.ReadToken()
		switch {
		case err == io.EOF && d.InputOffset() > 0:
			return nil
		case err == io.EOF:
			return errors.New("the body ends in the middle of a JSON value")
		case err != nil:
			return err
		case hasNUL && token.Kind() == '"' && strings.Contains(token.String(), "\x00"):
			return fieldErrorf(d.StackPointer(), `contains a NUL character (\u0000), which is not allowed`)
		}
		depth := d.StackDepth()
		if depth == 0 {
			if rest := bytes.TrimLeft(data[d.InputOffset():], " \t\r\n"); len(rest) > 0 {
				return errors.New("the body has data after the JSON value; send one value only")
			}
			return nil
		}
		kind, count := d.StackIndex(depth)
		if depth > maxJSONDepth {
			return fmt.Errorf("the body is nested deeper than %d levels", maxJSONDepth)
		}
		isObjectTooLarge := kind == '{' && count > 2*maxJSONElements
		isArrayTooLarge := kind == '[' && count > maxJSONElements
		if isObjectTooLarge || isArrayTooLarge {
			return fieldErrorf(d.StackPointer().Parent(), "has too many elements: the limit is %d", maxJSONElements)
		}
		if parent == '[' && token.Kind() != ']' {
			numElements++
		}
		if numElements > maxTotalJSONElements {
			return fmt.Errorf("the body's arrays have more than %d elements in all: divide the request",
				maxTotalJSONElements)
		}
	}
}

var jsonKindNames = map[jsontext.Kind]string{'{': "an object", '[': "an array", '"': "a string",
	't': "true or false", 'f': "true or false", 'n': "null", '0': "a number"}

// fieldErrorPrefix marks an error about a single field. huma passes on only the text of an error,
// so the field's name is encoded in it.
const fieldErrorPrefix = "\x00field "

// fieldErrorf returns an error about the value at pointer. It names the field as callers do, such
// as "mx[0]".
func fieldErrorf(pointer jsontext.Pointer, format string, args ...any) error {
	var path strings.Builder
	for name := range pointer.Tokens() {
		if _, err := strconv.ParseUint(name, 10, 32); err == nil {
			path.WriteString("[" + name + "]")
			continue
		}
		if path.Len() > 0 {
			path.WriteByte('.')
		}
		path.WriteString(TruncateInput(name))
	}
	if path.Len() == 0 {
		return fmt.Errorf("the body "+format, args...)
	}
	field := strconv.Quote(TruncateInput(path.String()))
	return errors.New(fieldErrorPrefix + field + " " + fmt.Sprintf(format, args...))
}

// cutFieldError splits the text of an error from [fieldErrorf] into the field's name and the
// message.
func cutFieldError(text string) (field, rest string, ok bool) {
	text, ok = strings.CutPrefix(text, fieldErrorPrefix)
	quoted, err := strconv.QuotedPrefix(text)
	if !ok || err != nil {
		return "", text, false
	}
	field, err = strconv.Unquote(quoted)
	return field, strings.TrimPrefix(text[len(quoted):], " "), err == nil
}
