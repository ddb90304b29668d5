package dmarc

import (
	"bufio"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"net/mail"
	"net/textproto"
	"strings"

	"authd/api"
	"authd/internal/dkimdiag"
)

// Bounds of what a message may be made of.
const (
	maxParts  = 32
	maxNested = 4 // parts within parts, and archives within archives

	secondText = 4 << 10 // bytes that are read of a second report
	maxHeaders = 1 << 20 // bytes. In memory, short headers take thirty times as much
)

// reader finds the report in a message.
type reader struct {
	sender api.ReportSender // who sent all of it. No message within it is checked
	most   int              // bytes after unpacking
}

func (r *reader) message(raw []byte, nested int) (api.DMARCReport, error) {
	raw = dkimdiag.StripMboxFromLine(raw)
	if len(dkimdiag.HeaderSection(raw)) > maxHeaders {
		return api.DMARCReport{}, fmt.Errorf("a message with more than %d KiB of headers", maxHeaders>>10)
	}
	message, err := mail.ReadMessage(bytes.NewReader(raw))
	if err != nil {
		return api.DMARCReport{}, fmt.Errorf("neither a message nor a report: %w", err)
	}
	report, err := r.part(textproto.MIMEHeader(message.Header), message.Body, nested)
	report.Sender = r.sender
	return report, err
}

// part looks for the report in a part of a message. It goes by what is in a part: receivers give reports many
// types and names.
func (r *reader) part(header textproto.MIMEHeader, body io.Reader, nested int) (api.DMARCReport, error) {
	kind, params, _ := mime.ParseMediaType(header.Get("Content-Type"))
	if strings.HasPrefix(kind, "multipart/") && params["boundary"] != "" && nested < maxNested {
		return r.parts(multipart.NewReader(body, params["boundary"]), nested)
	}
	switch strings.ToLower(strings.TrimSpace(header.Get("Content-Transfer-Encoding"))) {
	case "base64":
		body = base64.NewDecoder(base64.RawStdEncoding, base64Letters{body})
	case "quoted-printable":
		body = quotedprintable.NewReader(body)
	}
	if kind == "message/rfc822" && nested < maxNested { // some mailboxes wrap a whole message into another one
		raw, err := io.ReadAll(body)
		if err != nil {
			return api.DMARCReport{}, err
		}
		return r.message(raw, nested+1)
	}
	return readFile(body, r.most)
}

// parts takes the first part that is a report, or that is packed. So one message has at most one file to unpack: a stranger may
// attach hundreds that are small and unpack to the largest size. Of a second one, only the beginning is read, to refuse the message. Otherwise,
// nobody would hear that a report does not count.
func (r *reader) parts(parts *multipart.Reader, nested int) (api.DMARCReport, error) {
	var first *api.DMARCReport
	for range maxParts {
		part, err := parts.NextRawPart()
		if err != nil {
			break // the end, or as much as can be read
		}
		report, err := r.part(part.Header, part, nested+1)
		switch {
		case errors.Is(err, errNoReport):
		case first != nil && (err == nil || errors.Is(err, errTooLong)):
			return api.DMARCReport{}, errors.New("the message has several reports: send each in a message of its own")
		case first != nil:
			return *first, nil // whatever else is packed
		case err != nil:
			return api.DMARCReport{}, err
		default:
			first = &report
			r.most = secondText
		}
	}
	if first == nil {
		return api.DMARCReport{}, errNoReport
	}
	return *first, nil
}

// base64Letters leaves out what base64 does not consist of (RFC 2045 section 6.8), and the padding.
type base64Letters struct{ from io.Reader }

func (l base64Letters) Read(b []byte) (int, error) {
	n, err := l.from.Read(b)
	kept := b[:0]
	for _, c := range b[:n] {
		if c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '+' || c == '/' {
			kept = append(kept, c)
		}
	}
	return len(kept), err
}

// form is how a file is written, by its first bytes.
type form int

const (
	unknownForm form = iota
	gzipForm
	zipForm
	xmlForm
	xmlLittleEndian // UTF-16
	xmlBigEndian
)

func formOf(start []byte) form {
	text := bytes.TrimLeft(bytes.TrimPrefix(start, []byte("\ufeff")), " \t\r\n")
	for _, known := range []struct {
		begins string
		form   form
	}{
		{"\x1f\x8b", gzipForm}, {"PK\x03\x04", zipForm},
		{"\xff\xfe", xmlLittleEndian}, {"<\x00", xmlLittleEndian}, {"\xfe\xff", xmlBigEndian}, {"\x00<", xmlBigEndian},
	} {
		if bytes.HasPrefix(start, []byte(known.begins)) {
			return known.form
		}
	}
	if bytes.HasPrefix(text, []byte("<")) {
		return xmlForm
	}
	return unknownForm
}

// readFile reads a report, whatever it is packed with. most is how many bytes it may have then.
func readFile(from io.Reader, most int) (api.DMARCReport, error) {
	packed := false
	for range maxNested {
		in := bufio.NewReader(&bounded{from: from, most: most, left: most})
		start, err := in.Peek(512)
		if err != nil && err != io.EOF {
			return api.DMARCReport{}, fmt.Errorf("unpacking: %w", err)
		}
		switch form := formOf(start); form {
		case gzipForm:
			from, err = unzipGzip(in)
		case zipForm:
			from, err = unzipFirst(in)
		case unknownForm:
			if packed {
				return api.DMARCReport{}, fmt.Errorf("the packed file is no XML: it begins with %q", start[:min(len(start), 20)])
			}
			return api.DMARCReport{}, errNoReport
		default:
			report, err := parse(in, form)
			if packed && errors.Is(err, errNoReport) {
				err = errors.New("the packed file is no DMARC aggregate report")
			}
			return report, err
		}
		if err != nil {
			return api.DMARCReport{}, fmt.Errorf("unpacking: %w", err)
		}
		packed = true
	}
	return api.DMARCReport{}, fmt.Errorf("packed more than %d times", maxNested-1)
}

func unzipGzip(in *bufio.Reader) (io.Reader, error) {
	unpacked, err := gzip.NewReader(in)
	if err != nil {
		return nil, err
	}
	unpacked.Multistream(false) // Mimecast has a line end behind it
	return unpacked, nil
}

// unzipFirst unpacks the first file of a zip archive, without the directory at the archive's end. That would need as much
// memory as it likes.
func unzipFirst(in *bufio.Reader) (io.Reader, error) {
	for range maxParts {
		var header [30]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return nil, err
		}
		if string(header[:4]) != "PK\x03\x04" {
			break
		}
		number := func(at int) int { return int(binary.LittleEndian.Uint16(header[at:])) }
		name := make([]byte, number(26))
		if _, err := io.ReadFull(in, name); err != nil {
			return nil, err
		}
		if _, err := in.Discard(number(28)); err != nil {
			return nil, err
		}
		flags, method := number(6), number(8)
		switch {
		case bytes.HasSuffix(name, []byte("/")): // a directory, which has no content
			continue
		case flags&1 != 0:
			return nil, errors.New("the zip archive has a password")
		case method == 0:
			return in, nil // what follows the report is not read
		case method == 8:
			return flate.NewReader(in), nil
		}
		return nil, fmt.Errorf("the zip archive uses method %d, and no report does", method)
	}
	return nil, errors.New("the zip archive has no file")
}

var errTooLong = errors.New("after unpacking")

// bounded fails where a file is too long.
type bounded struct {
	from       io.Reader
	most, left int
}

func (b *bounded) Read(to []byte) (int, error) {
	if b.left <= 0 {
		return 0, fmt.Errorf("more than %d MiB %w", b.most>>20, errTooLong)
	}
	n, err := b.from.Read(to[:min(len(to), b.left)])
	b.left -= n
	return n, err
}
