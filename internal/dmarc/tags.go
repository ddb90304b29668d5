package dmarc

import (
	"bytes"
	"html"
	"strings"
)

// tags cuts a report into its tags and the text between them. encoding/xml refuses a whole report for one "<" in the name
// of a receiver. Here, what is no tag is text.
type tags struct {
	in   *characters
	text []byte // before the last tag
	open []byte // what follows a "<"
}

// tag begins an element, ends it, or both.
type tag struct {
	name         string
	begins, ends bool
}

// next reads up to the end of the next tag.
func (s *tags) next() (tag, error) {
	s.in.token, s.text = 0, s.text[:0]
	for {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		if b != '<' {
			s.text = append(s.text, b)
			continue
		}
		if t, err := s.opened(); t.name != "" || err != nil {
			if bytes.IndexByte(s.text, '&') >= 0 {
				s.text = []byte(html.UnescapeString(string(s.text)))
			}
			return t, err
		}
	}
}

// opened reads what follows a "<". If it is no tag, the result has no name, and the text goes on.
func (s *tags) opened() (tag, error) {
	for s.open = s.open[:0]; ; {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		comment, data := bytes.HasPrefix(s.open, []byte("!--")), bytes.HasPrefix(s.open, []byte("![CDATA["))
		switch {
		case b == '<' && !comment && !data: // so the one before began nothing
			s.text = append(append(s.text, '<'), s.open...)
			s.open = s.open[:0]
			continue
		case b != '>', comment && !bytes.HasSuffix(s.open, []byte("--")), data && !bytes.HasSuffix(s.open, []byte("]]")):
			s.open = append(s.open, b)
			continue
		case data:
			inside := s.open[len("![CDATA[") : len(s.open)-len("]]")]
			s.text = append(s.text, html.EscapeString(string(inside))...) // next takes that back
			return tag{}, nil
		case len(s.open) > 0 && (s.open[0] == '!' || s.open[0] == '?'):
			return tag{}, nil
		}
		t := tagOf(string(s.open))
		if t.name == "" {
			s.text = append(append(append(s.text, '<'), s.open...), '>')
		}
		return t, nil
	}
}

// tagOf reads what is between "<" and ">". Attributes don't matter. Without a name, it is no tag.
func tagOf(text string) (t tag) {
	text, ended := strings.CutPrefix(text, "/")
	text, alone := strings.CutSuffix(text, "/")
	name, attributes, _ := strings.Cut(strings.NewReplacer("\t", " ", "\n", " ").Replace(text), " ")
	if attributes = strings.TrimSpace(attributes); attributes != "" && !strings.Contains(attributes, "=") {
		return t
	}
	name = strings.ToLower(name[strings.IndexByte(name, ':')+1:])
	for i, c := range []byte(name) {
		if letter := c >= 'a' && c <= 'z' || c == '_'; !letter && (i == 0 || !(c >= '0' && c <= '9') && c != '-' && c != '.') {
			return t
		}
	}
	return tag{name, !ended, ended || alone}
}
