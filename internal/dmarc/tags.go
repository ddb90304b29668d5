package dmarc

import (
	"bytes"
	"html"
	"strings"
)

// tags cuts a report into its tags and the text between them. encoding/xml refuses a whole report for one "<" in the name
// of a receiver. Here, what is no tag is text.
type tagScanner struct {
	in   *utf8Reader
	text []byte // before the last tag
	buf  []byte // what follows a "<"
}

// tag begins an element, ends it, or both.
type tag struct {
	name           string
	isStart, isEnd bool
}

// next reads up to the end of the next tag.
func (s *tagScanner) next() (tag, error) {
	s.in.tokenSize, s.text = 0, s.text[:0]
	for {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		if b != '<' {
			s.text = append(s.text, b)
			continue
		}
		if t, err := s.scanTag(); t.name != "" || err != nil {
			if bytes.IndexByte(s.text, '&') >= 0 {
				s.text = []byte(html.UnescapeString(string(s.text)))
			}
			return t, err
		}
	}
}

// opened reads what follows a "<". If it is no tag, the result has no name, and the text goes on.
func (s *tagScanner) scanTag() (tag, error) {
	for s.buf = s.buf[:0]; ; {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		comment, cdata := bytes.HasPrefix(s.buf, []byte("!--")), bytes.HasPrefix(s.buf, []byte("![CDATA["))
		switch {
		case b == '<' && !comment && !cdata: // so the one before began nothing
			s.text = append(append(s.text, '<'), s.buf...)
			s.buf = s.buf[:0]
			continue
		case b != '>', comment && !bytes.HasSuffix(s.buf, []byte("--")), cdata && !bytes.HasSuffix(s.buf, []byte("]]")):
			s.buf = append(s.buf, b)
			continue
		case cdata:
			inside := s.buf[len("![CDATA[") : len(s.buf)-len("]]")]
			s.text = append(s.text, html.EscapeString(string(inside))...) // next takes that back
			return tag{}, nil
		case len(s.buf) > 0 && (s.buf[0] == '!' || s.buf[0] == '?'):
			return tag{}, nil
		}
		t := parseTag(string(s.buf))
		if t.name == "" {
			s.text = append(append(append(s.text, '<'), s.buf...), '>')
		}
		return t, nil
	}
}

// tagOf reads what is between "<" and ">". Attributes don't matter. Without a name, it is no tag.
func parseTag(text string) (t tag) {
	text, isEndTag := strings.CutPrefix(text, "/")
	text, selfClosing := strings.CutSuffix(text, "/")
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
	return tag{name, !isEndTag, isEndTag || selfClosing}
}
