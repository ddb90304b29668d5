package request

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json" // encoding/json/v2 from Go 1.27 on
	"github.com/go-json-experiment/json/jsontext"
)

const (
	maxDepth    = 16      // no request needs more than six levels
	maxElements = 100_000 // of one array or object: two bytes of a body can become an element of hundreds
	largeBody   = 64 << 10
)

// strict decodes the bodies of requests, large ones in turn: behind hundreds of them, Raft's elections would wait too.
type strict struct{ turns chan struct{} }

func (s *strict) decodeInTurn(data []byte, v any) error {
	if len(data) > largeBody {
		s.turns <- struct{}{}
		defer func() { <-s.turns }()
	}
	return s.decode(data, v)
}

// decode reads one JSON document, and refuses what another program could understand differently: invalid UTF-8, a member twice, an unknown
// member or one in other letter case, and data behind the value. An error about one field begins with that field: see cutField.
func (s *strict) decode(data []byte, v any) error {
	if bytes.HasPrefix(data, []byte("\xef\xbb\xbf")) {
		return errors.New("the body begins with a byte order mark; send JSON without it")
	}
	err := bounds(data)
	if err == nil {
		err = json.Unmarshal(data, v, json.RejectUnknownMembers(true))
	}
	if wrong, ok := errors.AsType[*json.SemanticError](err); ok {
		if errors.Is(err, json.ErrUnknownName) {
			return fault(wrong.JSONPointer, "is not a field of this request")
		}
		return fault(wrong.JSONPointer, "cannot be %s", kinds[wrong.JSONKind])
	}
	if wrong, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		switch {
		case errors.Is(err, jsontext.ErrDuplicateName):
			return fault(wrong.JSONPointer, "is there twice")
		case errors.Is(err, io.ErrUnexpectedEOF):
			return errors.New("the body ends in the middle of a JSON value")
		}
		return fmt.Errorf("the body is not JSON: %s", Truncate(wrong.Error()))
	}
	return err
}

// bounds refuses what is nested too deep, has too many elements, or has the character NUL, which ends a text in other programs.
func bounds(data []byte) error {
	null := bytes.Contains(data, []byte(`\u0000`))
	for d := jsontext.NewDecoder(bytes.NewReader(data)); ; {
		token, err := d.ReadToken()
		switch {
		case err == io.EOF && d.InputOffset() > 0:
			return nil
		case err == io.EOF:
			return errors.New("the body ends in the middle of a JSON value")
		case err != nil:
			return err
		case null && token.Kind() == '"' && strings.Contains(token.String(), "\x00"):
			return errors.New(`the body has the character NUL (\u0000), which no field takes`)
		}
		depth := d.StackDepth()
		if depth == 0 {
			if rest := bytes.TrimLeft(data[d.InputOffset():], " \t\r\n"); len(rest) > 0 {
				return errors.New("the body has data after the JSON value; send one value only")
			}
			return nil
		}
		kind, count := d.StackIndex(depth)
		if depth > maxDepth {
			return fmt.Errorf("the body is nested deeper than %d levels", maxDepth)
		}
		if kind == '{' && count > 2*maxElements || kind == '[' && count > maxElements {
			return fault(d.StackPointer().Parent(), "has too many elements: at most %d are taken at once", maxElements)
		}
	}
}

var kinds = map[jsontext.Kind]string{'{': "an object", '[': "an array", '"': "a string", 't': "true or false", 'f': "true or false", 'n': "null", '0': "a number"}

// fieldPrefix begins an error that concerns one field. huma passes on the text of an error alone, so the field travels in it.
const fieldPrefix = "\x00field "

// fault writes the place as callers do: mx[0].host.
func fault(at jsontext.Pointer, format string, args ...any) error {
	var path strings.Builder
	for name := range at.Tokens() {
		if _, err := strconv.ParseUint(name, 10, 32); err == nil {
			path.WriteString("[" + name + "]")
			continue
		}
		if path.Len() > 0 {
			path.WriteByte('.')
		}
		path.WriteString(Truncate(name))
	}
	if path.Len() == 0 {
		return fmt.Errorf("the body "+format, args...)
	}
	return errors.New(fieldPrefix + strconv.Quote(Truncate(path.String())) + " " + fmt.Sprintf(format, args...))
}

// cutField takes the field off the text of such an error.
func cutField(text string) (field, rest string, ok bool) {
	text, ok = strings.CutPrefix(text, fieldPrefix)
	quoted, err := strconv.QuotedPrefix(text)
	if !ok || err != nil {
		return "", text, false
	}
	field, err = strconv.Unquote(quoted)
	return field, strings.TrimPrefix(text[len(quoted):], " "), err == nil
}
