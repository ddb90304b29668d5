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

// These limits bound the work of extracting a report from a hostile message.
const (
	maxMIMEParts    = 32
	maxNestingDepth = 4 // for MIME parts, and separately for archives

	secondReportPeekSize = 4 << 10 // bytes read to recognize a second report
	maxHeaderSize        = 1 << 20 // in bytes; parsed, short fields take 30 times as much
)

// A reportExtractor finds and parses the report in a MIME message.
type reportExtractor struct {
	sender              api.DMARCReportSender // of the outermost message; nested ones are not verified
	maxDecompressedSize int                   // in bytes after decompression
}

func (e *reportExtractor) readMessage(raw []byte, depth int) (api.DMARCReport, error) {
	raw = dkimdiag.StripMboxFromLine(raw)
	if len(dkimdiag.HeaderSection(raw)) > maxHeaderSize {
		return api.DMARCReport{}, fmt.Errorf("message has more than %d KiB of headers", maxHeaderSize>>10)
	}
	message, err := mail.ReadMessage(bytes.NewReader(raw))
	if err != nil {
		return api.DMARCReport{}, fmt.Errorf("parse message: %w", err)
	}
	report, err := e.readPart(textproto.MIMEHeader(message.Header), message.Body, depth)
	report.Sender = e.sender
	return report, err
}

// readPart looks for a report in one MIME part. It sniffs the content, because receivers use many
// different media types and file names.
func (e *reportExtractor) readPart(header textproto.MIMEHeader, body io.Reader, depth int) (api.DMARCReport, error) {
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
	if mediaType == "message/rfc822" && depth < maxNestingDepth { // some mailboxes forward a message as an attachment
		raw, err := io.ReadAll(body)
		if err != nil {
			return api.DMARCReport{}, err
		}
		return e.readMessage(raw, depth+1)
	}
	return readReportFile(body, e.maxDecompressedSize)
}

// readMultipart parses the first part that is a report or is compressed. Only that one is
// decompressed in full, because an attacker could attach hundreds of small files that each expand
// to the size limit. Of later parts it reads just enough to reject a message with a second report,
// which would otherwise be dropped silently.
func (e *reportExtractor) readMultipart(parts *multipart.Reader, depth int) (api.DMARCReport, error) {
	var first *api.DMARCReport
	for range maxMIMEParts {
		part, err := parts.NextRawPart()
		if err != nil {
			break // the end of the message, or a malformed part
		}
		report, err := e.readPart(part.Header, part, depth+1)
		switch {
		case errors.Is(err, errNotReport):
		case first != nil && (err == nil || errors.Is(err, errTooLarge)):
			return api.DMARCReport{}, errors.New("message contains several reports: send each in its own message")
		case first != nil:
			return *first, nil // ignore other compressed attachments
		case err != nil:
			return api.DMARCReport{}, err
		default:
			first = &report
			e.maxDecompressedSize = secondReportPeekSize
		}
	}
	if first == nil {
		return api.DMARCReport{}, errNotReport
	}
	return *first, nil
}

// A base64Filter removes padding and all characters outside the base64 alphabet (RFC 2045, section
// 6.8).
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

// A fileFormat is the compression or text encoding of a file, as detected from its first bytes.
type fileFormat int

const (
	formatUnknown fileFormat = iota
	formatGzip
	formatZip
	formatXML
	formatUTF16LE
	formatUTF16BE
)

func detectFormat(start []byte) fileFormat {
	text := bytes.TrimLeft(bytes.TrimPrefix(start, []byte("\ufeff")), " \t\r\n")
	for _, magic := range []struct {
		prefix string
		format fileFormat
	}{
		{"\x1f\x8b", formatGzip}, {zipEntrySignature, formatZip},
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

// readReportFile decompresses and parses a report of at most maxSize bytes.
func readReportFile(src io.Reader, maxSize int) (api.DMARCReport, error) {
	compressed := false
	for range maxNestingDepth {
		in := bufio.NewReader(&sizeLimitReader{src: src, maxSize: maxSize, remaining: maxSize})
		start, err := in.Peek(512)
		if err != nil && err != io.EOF {
			return api.DMARCReport{}, fmt.Errorf("decompress report: %w", err)
		}
		switch format := detectFormat(start); format {
		case formatGzip:
			src, err = openGzip(in)
		case formatZip:
			src, err = openFirstZipEntry(in)
		case formatUnknown:
			if compressed {
				return api.DMARCReport{}, fmt.Errorf("decompressed file is not XML: it begins with %q", start[:min(len(start), 20)])
			}
			return api.DMARCReport{}, errNotReport
		default:
			report, err := parseXML(in, format)
			if compressed && errors.Is(err, errNotReport) {
				err = errors.New("decompressed file is not a DMARC aggregate report")
			}
			return report, err
		}
		if err != nil {
			return api.DMARCReport{}, fmt.Errorf("decompress report: %w", err)
		}
		compressed = true
	}
	return api.DMARCReport{}, fmt.Errorf("report is compressed more than %d times", maxNestingDepth-1)
}

func openGzip(in *bufio.Reader) (io.Reader, error) {
	zr, err := gzip.NewReader(in)
	if err != nil {
		return nil, err
	}
	zr.Multistream(false) // Mimecast appends a newline to the gzip stream
	return zr, nil
}

const (
	// zipEntrySignature starts the local header of each entry in a zip archive.
	zipEntrySignature = "PK\x03\x04"
	// maxZipDirectoryData limits the bytes that skipZipDirectoryData examines.
	maxZipDirectoryData = 64
)

// skipZipDirectoryData advances from the end of a directory's header to the next entry. Some
// writers, such as Java's, put an empty deflate stream and a data descriptor in between, and leave
// their size out of the header.
func skipZipDirectoryData(in *bufio.Reader) {
	data, _ := in.Peek(maxZipDirectoryData) // a later read reports any error
	if n := bytes.Index(data, []byte(zipEntrySignature)); n > 0 {
		_, _ = in.Discard(n) // cannot fail: the bytes are buffered
	}
}

// openFirstZipEntry returns a reader for the first file in a zip archive. It uses only the local
// file headers, because reading the central directory could take unbounded memory.
func openFirstZipEntry(in *bufio.Reader) (io.Reader, error) {
	for range maxMIMEParts {
		var header [30]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return nil, err
		}
		if string(header[:4]) != zipEntrySignature {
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
		case bytes.HasSuffix(name, []byte("/")):
			skipZipDirectoryData(in)
			continue
		case flags&1 != 0:
			return nil, errors.New("zip archive is password-protected")
		case method == 0:
			return in, nil // stored; the parser stops at the end of the report
		case method == 8:
			return flate.NewReader(in), nil
		}
		return nil, fmt.Errorf("unsupported zip compression method %d", method)
	}
	return nil, errors.New("zip archive contains no file")
}

var errTooLarge = errors.New("report too large")

// A sizeLimitReader returns an error that wraps errTooLarge once maxSize bytes have been read.
type sizeLimitReader struct {
	src                io.Reader
	maxSize, remaining int
}

func (b *sizeLimitReader) Read(p []byte) (int, error) {
	if b.remaining <= 0 {
		return 0, fmt.Errorf("%w: more than %d MiB after decompression", errTooLarge, b.maxSize>>20)
	}
	n, err := b.src.Read(p[:min(len(p), b.remaining)])
	b.remaining -= n
	return n, err
}
