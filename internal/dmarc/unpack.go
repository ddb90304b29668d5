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
	maxParts        = 32
	maxNestingDepth = 4 // parts within parts, and archives within archives

	secondReportPeekSize = 4 << 10 // bytes that are read of a second report
	maxHeaderSize        = 1 << 20 // bytes. In memory, short headers take thirty times as much
)

// reader finds the report in a message.
type extractor struct {
	sender  api.ReportSender // who sent all of it. No message within it is checked
	maxSize int              // bytes after unpacking
}

func (e *extractor) readMessage(raw []byte, depth int) (api.DMARCReport, error) {
	raw = dkimdiag.StripMboxFromLine(raw)
	if len(dkimdiag.HeaderSection(raw)) > maxHeaderSize {
		return api.DMARCReport{}, fmt.Errorf("a message with more than %d KiB of headers", maxHeaderSize>>10)
	}
	message, err := mail.ReadMessage(bytes.NewReader(raw))
	if err != nil {
		return api.DMARCReport{}, fmt.Errorf("neither a message nor a report: %w", err)
	}
	report, err := e.readPart(textproto.MIMEHeader(message.Header), message.Body, depth)
	report.Sender = e.sender
	return report, err
}

// part looks for the report in a part of a message. It goes by what is in a part: receivers give reports many
// types and names.
func (e *extractor) readPart(header textproto.MIMEHeader, body io.Reader, depth int) (api.DMARCReport, error) {
	mediaType, params, _ := mime.ParseMediaType(header.Get("Content-Type"))
	if strings.HasPrefix(mediaType, "multipart/") && params["boundary"] != "" && depth < maxNestingDepth {
		return e.readMultipart(multipart.NewReader(body, params["boundary"]), depth)
	}
	switch strings.ToLower(strings.TrimSpace(header.Get("Content-Transfer-Encoding"))) {
	case "base64":
		body = base64.NewDecoder(base64.RawStdEncoding, base64Filter{body})
	case "quoted-printable":
		body = quotedprintable.NewReader(body)
	}
	if mediaType == "message/rfc822" && depth < maxNestingDepth { // some mailboxes wrap a whole message into another one
		raw, err := io.ReadAll(body)
		if err != nil {
			return api.DMARCReport{}, err
		}
		return e.readMessage(raw, depth+1)
	}
	return readReportFile(body, e.maxSize)
}

// parts takes the first part that is a report, or that is packed. So one message has at most one file to unpack: a stranger may
// attach hundreds that are small and unpack to the largest size. Of a second one, only the beginning is read, to refuse the message. Otherwise,
// nobody would hear that a report does not count.
func (e *extractor) readMultipart(readMultipart *multipart.Reader, depth int) (api.DMARCReport, error) {
	var first *api.DMARCReport
	for range maxParts {
		part, err := readMultipart.NextRawPart()
		if err != nil {
			break // the end, or as much as can be read
		}
		report, err := e.readPart(part.Header, part, depth+1)
		switch {
		case errors.Is(err, errNotReport):
		case first != nil && (err == nil || errors.Is(err, errTooLarge)):
			return api.DMARCReport{}, errors.New("the message has several reports: send each in a message of its own")
		case first != nil:
			return *first, nil // whatever else is packed
		case err != nil:
			return api.DMARCReport{}, err
		default:
			first = &report
			e.maxSize = secondReportPeekSize
		}
	}
	if first == nil {
		return api.DMARCReport{}, errNotReport
	}
	return *first, nil
}

// base64Letters leaves out what base64 does not consist of (RFC 2045 section 6.8), and the padding.
type base64Filter struct{ src io.Reader }

func (f base64Filter) Read(b []byte) (int, error) {
	n, err := f.src.Read(b)
	kept := b[:0]
	for _, c := range b[:n] {
		if c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '+' || c == '/' {
			kept = append(kept, c)
		}
	}
	return len(kept), err
}

// form is how a file is written, by its first bytes.
type fileFormat int

const (
	formatUnknown fileFormat = iota
	formatGzip
	formatZip
	formatXML
	formatUTF16LE // UTF-16
	formatUTF16BE
)

func detectFormat(start []byte) fileFormat {
	text := bytes.TrimLeft(bytes.TrimPrefix(start, []byte("\ufeff")), " \t\r\n")
	for _, magic := range []struct {
		prefix string
		format fileFormat
	}{
		{"\x1f\x8b", formatGzip}, {"PK\x03\x04", formatZip},
		{"\xff\xfe", formatUTF16LE}, {"<\x00", formatUTF16LE}, {"\xfe\xff", formatUTF16BE}, {"\x00<", formatUTF16BE},
	} {
		if bytes.HasPrefix(start, []byte(magic.prefix)) {
			return magic.format
		}
	}
	if bytes.HasPrefix(text, []byte("<")) {
		return formatXML
	}
	return formatUnknown
}

// readFile reads a report, whatever it is packed with. most is how many bytes it may have then.
func readReportFile(src io.Reader, maxSize int) (api.DMARCReport, error) {
	compressed := false
	for range maxNestingDepth {
		in := bufio.NewReader(&sizeLimitReader{src: src, maxSize: maxSize, remaining: maxSize})
		start, err := in.Peek(512)
		if err != nil && err != io.EOF {
			return api.DMARCReport{}, fmt.Errorf("unpacking: %w", err)
		}
		switch format := detectFormat(start); format {
		case formatGzip:
			src, err = openGzip(in)
		case formatZip:
			src, err = openFirstZipEntry(in)
		case formatUnknown:
			if compressed {
				return api.DMARCReport{}, fmt.Errorf("the packed file is no XML: it begins with %q", start[:min(len(start), 20)])
			}
			return api.DMARCReport{}, errNotReport
		default:
			report, err := parseXML(in, format)
			if compressed && errors.Is(err, errNotReport) {
				err = errors.New("the packed file is no DMARC aggregate report")
			}
			return report, err
		}
		if err != nil {
			return api.DMARCReport{}, fmt.Errorf("unpacking: %w", err)
		}
		compressed = true
	}
	return api.DMARCReport{}, fmt.Errorf("packed more than %d times", maxNestingDepth-1)
}

func openGzip(in *bufio.Reader) (io.Reader, error) {
	zr, err := gzip.NewReader(in)
	if err != nil {
		return nil, err
	}
	zr.Multistream(false) // Mimecast has a line end behind it
	return zr, nil
}

// unzipFirst unpacks the first file of a zip archive, without the directory at the archive's end. That would need as much
// memory as it likes.
func openFirstZipEntry(in *bufio.Reader) (io.Reader, error) {
	for range maxParts {
		var header [30]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return nil, err
		}
		if string(header[:4]) != "PK\x03\x04" {
			break
		}
		uint16At := func(offset int) int { return int(binary.LittleEndian.Uint16(header[offset:])) }
		name := make([]byte, uint16At(26))
		if _, err := io.ReadFull(in, name); err != nil {
			return nil, err
		}
		if _, err := in.Discard(uint16At(28)); err != nil {
			return nil, err
		}
		flags, method := uint16At(6), uint16At(8)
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

var errTooLarge = errors.New("after unpacking")

// bounded fails where a file is too long.
type sizeLimitReader struct {
	src                io.Reader
	maxSize, remaining int
}

func (b *sizeLimitReader) Read(p []byte) (int, error) {
	if b.remaining <= 0 {
		return 0, fmt.Errorf("more than %d MiB %w", b.maxSize>>20, errTooLarge)
	}
	n, err := b.src.Read(p[:min(len(p), b.remaining)])
	b.remaining -= n
	return n, err
}
