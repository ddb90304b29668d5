package dmarc

import (
	"bytes"
	"html"
	"strings"
)

// A tagScanner splits a report into XML tags and the text between them. It treats anything that is
// not a valid tag as text, whereas encoding/xml would reject the whole report for one stray "<" in
// a receiver's name.
type tagScanner struct {
	in            *utf8Reader
	textBeforeTag []byte // the text before the most recent tag
	buf           []byte // the bytes read since the last "<"
}

// A tag is an XML start tag, end tag or self-closing tag, which is both.
type tag struct {
	name           string
	isStart, isEnd bool
}

// next returns the next tag and leaves the text that precedes it in s.textBeforeTag.
func (s *tagScanner) next() (tag, error) {
	s.in.bytesSinceLastTag, s.textBeforeTag = 0, s.textBeforeTag[:0]
	for {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		if b != '<' {
			s.textBeforeTag = append(s.textBeforeTag, b)
			continue
		}
		if t, err := s.scanTag(); t.name != "" || err != nil {
			if bytes.IndexByte(s.textBeforeTag, '&') >= 0 {
				s.textBeforeTag = []byte(html.UnescapeString(string(s.textBeforeTag)))
			}
			return t, err
		}
	}
}

// scanTag reads the input after a "<". It returns a tag without a name for a comment, a CDATA
// section, a declaration or plain text.
func (s *tagScanner) scanTag() (tag, error) {
	for s.buf = s.buf[:0]; ; {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		comment := bytes.HasPrefix(s.buf, []byte("!--"))
		cdata := bytes.HasPrefix(s.buf, []byte("![CDATA["))
		switch {
		case b == '<' && !comment && !cdata: // the previous "<" did not start a tag
			s.textBeforeTag = append(append(s.textBeforeTag, '<'), s.buf...)
			s.buf = s.buf[:0]
			continue
		case b != '>', comment && !bytes.HasSuffix(s.buf, []byte("--")), cdata && !bytes.HasSuffix(s.buf, []byte("]]")):
			s.buf = append(s.buf, b)
			continue
		case cdata:
			inside := s.buf[len("![CDATA[") : len(s.buf)-len("]]")]
			s.textBeforeTag = append(s.textBeforeTag, html.EscapeString(string(inside))...) // next unescapes it again
			return tag{}, nil
		case len(s.buf) > 0 && (s.buf[0] == '!' || s.buf[0] == '?'):
			return tag{}, nil
		}
		t := parseTag(string(s.buf))
		if t.name == "" {
			s.textBeforeTag = append(append(append(s.textBeforeTag, '<'), s.buf...), '>')
		}
		return t, nil
	}
}

// parseTag parses the text between "<" and ">", ignoring attributes. It returns a tag without a
// name if the text is not a valid tag.
func parseTag(text string) (t tag) {
	text, isEndTag := strings.CutPrefix(text, "/")
	text, selfClosing := strings.CutSuffix(text, "/")
	name, attributes, _ := strings.Cut(strings.NewReplacer("\t", " ", "\n", " ").Replace(text), " ")
	attributes = strings.TrimSpace(attributes)
	if attributes != "" && !strings.Contains(attributes, "=") {
		return t
	}
	name = strings.ToLower(name[strings.IndexByte(name, ':')+1:])
	for i, c := range []byte(name) {
		mayStart := c >= 'a' && c <= 'z' || c == '_'
		mayFollow := c >= '0' && c <= '9' || c == '-' || c == '.'
		if !mayStart && (i == 0 || !mayFollow) {
			return t
		}
	}
	return tag{name, !isEndTag, isEndTag || selfClosing}
}
