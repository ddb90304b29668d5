package dmarc

import (
	"archive/zip"
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"net/mail"
	"net/textproto"
	"slices"
	"strings"

	"golang.org/x/text/encoding/unicode"

	"authd/api"
	"authd/internal/mail/dkimdiag"
)

// These limits bound the work of extracting a report from a hostile message.
const (
	maxFilesPerMessage = 128     // MIME parts, archive entries, gzip members and XML documents together
	maxNestingDepth    = 4       // for MIME parts, and separately for archives
	maxHeaderSize      = 1 << 20 // in bytes; parsed, short fields take 30 times as much
)

// A reportExtractor finds and parses the reports in a MIME message. All of them share one set of
// limits, because an attacker could attach many small files that each reach the limits.
type reportExtractor struct {
	maxSize                    int // limits numBytes
	numBytes                   int // read from files, before and after decompression
	numFiles, numTags, numRows int

	reports  []api.DMARCReport
	rejected []error
}

// reject records err as the reason why some content was not read. It does nothing if err is nil.
func (e *reportExtractor) reject(err error) {
	if err != nil {
		e.rejected = append(e.rejected, err)
	}
}

var errTooManyFiles = fmt.Errorf("message has more than %d parts, files and reports", maxFilesPerMessage)

// countFile counts one file toward maxFilesPerMessage, and returns an error if it exceeds that.
func (e *reportExtractor) countFile() error {
	e.numFiles++
	if e.numFiles > maxFilesPerMessage {
		return errTooManyFiles
	}
	return nil
}

func (e *reportExtractor) readMessage(raw []byte, depth int) error {
	raw = dkimdiag.StripMboxFromLine(raw)
	if len(dkimdiag.HeaderSection(raw)) > maxHeaderSize {
		return fmt.Errorf("message has more than %d KiB of headers", maxHeaderSize>>10)
	}
	message, err := mail.ReadMessage(bytes.NewReader(raw))
	if err != nil {
		return fmt.Errorf("parse message: %w", err)
	}
	return e.readPart(textproto.MIMEHeader(message.Header), message.Body, depth)
}

// readPart reads the reports in one MIME part. It sniffs the content, because receivers use many
// different media types and file names.
func (e *reportExtractor) readPart(header textproto.MIMEHeader, body io.Reader, depth int) error {
	if depth > maxNestingDepth {
		return fmt.Errorf("MIME parts are nested more than %d deep", maxNestingDepth)
	}
	mediaType, params, _ := mime.ParseMediaType(header.Get("Content-Type"))
	if strings.HasPrefix(mediaType, "multipart/") && params["boundary"] != "" {
		return e.readMultipart(body, params["boundary"], depth)
	}
	switch strings.ToLower(strings.TrimSpace(header.Get("Content-Transfer-Encoding"))) {
	case "base64":
		body = base64.NewDecoder(base64.RawStdEncoding, base64Filter{body})
	case "quoted-printable":
		body = quotedprintable.NewReader(body)
	}
	if mediaType == "message/rfc822" { // some mailboxes forward a message as an attachment
		raw, err := io.ReadAll(body)
		if err != nil {
			return fmt.Errorf("read attached message: %w", err)
		}
		return e.readMessage(raw, depth+1)
	}
	err := e.readFile(body, 0)
	isCoverNote := mediaType == "" || mediaType == "text/plain" || mediaType == "text/html" ||
		strings.HasPrefix(mediaType, "image/")
	if depth > 0 && isCoverNote && errors.Is(err, errNotReport) {
		return nil
	}
	return err
}

func (e *reportExtractor) readMultipart(body io.Reader, boundary string, depth int) error {
	raw, readErr := io.ReadAll(body) // the parts before an error are still valid
	parts := multipart.NewReader(bytes.NewReader(raw), boundary)
	for {
		part, err := parts.NextRawPart()
		if err == io.EOF {
			preamble, _, _ := bytes.Cut(raw, []byte("--"+boundary))
			_, epilogue, _ := bytes.Cut(raw, []byte("--"+boundary+"--"))
			return cmp.Or(checkNoReportIn(preamble), checkNoReportIn(epilogue), readErr)
		}
		if err != nil {
			return fmt.Errorf("read MIME part: %w", err)
		}
		if err := e.countFile(); err != nil {
			return err
		}
		e.reject(e.readPart(part.Header, part, depth+1))
	}
}

// A base64Filter removes padding and all characters outside the base64 alphabet (RFC 2045, section
// 6.8).
type base64Filter struct{ src io.Reader }

func (f base64Filter) Read(b []byte) (int, error) {
	n, err := f.src.Read(b)
	kept := b[:0]
	for _, c := range b[:n] {
		isLetter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		isDigit := c >= '0' && c <= '9'
		if isLetter || isDigit || c == '+' || c == '/' {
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

// readFile reads the reports in a file that was found inside depth layers of compression.
func (e *reportExtractor) readFile(src io.Reader, depth int) error {
	if depth == maxNestingDepth {
		return fmt.Errorf("report is compressed more than %d times", maxNestingDepth-1)
	}
	in := bufio.NewReader(sizeLimitReader{src, e})
	start, err := in.Peek(512)
	if err != nil && err != io.EOF {
		return fmt.Errorf("read file: %w", err)
	}
	switch format := detectFormat(start); format {
	case formatGzip:
		return e.readDecompressed(&gzipReader{src: in, extractor: e}, depth+1)
	case formatZip:
		return e.readZip(in, depth)
	case formatUnknown:
		if depth > 0 {
			return fmt.Errorf("decompressed file is not XML: it begins with %q", start[:min(len(start), 20)])
		}
		return cmp.Or(checkNoReportFollows(in), errNotReport)
	default:
		var detector archiveDetector
		text := io.TeeReader(in, &detector)
		switch format {
		case formatUTF16LE:
			text = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder().Reader(text)
		case formatUTF16BE:
			text = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder().Reader(text)
		}
		err := e.readXML(bufio.NewReader(text))
		if detector.found {
			return errors.New("compressed or encoded data follows XML in the same file")
		}
		if depth > 0 && errors.Is(err, errNotReport) {
			return errors.New("decompressed file is not a DMARC aggregate report")
		}
		return err
	}
}

// readDecompressed is like readFile for the output of a decompressor. The checksum comes last, so
// it keeps the reports only if it can read src to the end.
func (e *reportExtractor) readDecompressed(src io.Reader, depth int) error {
	numBefore := len(e.reports)
	err := e.readFile(src, depth)
	if len(e.reports) == numBefore {
		return err
	}
	// The decompressors repeat an error that readFile has already received.
	if _, err := io.Copy(io.Discard, sizeLimitReader{src, e}); err != nil {
		e.reports = e.reports[:numBefore]
		return fmt.Errorf("verify compressed file: %w", err)
	}
	return err
}

// readXML reads one report, or several that were concatenated.
func (e *reportExtractor) readXML(in *bufio.Reader) error {
	for isFirst := true; ; isFirst = false {
		report, err := e.parseXML(in)
		switch {
		case errors.Is(err, errNotReport) && isFirst:
			return cmp.Or(checkNoReportFollows(in), err)
		case errors.Is(err, errNotReport):
			return checkNoReportFollows(in)
		case err != nil:
			return err
		}
		if err := e.countFile(); err != nil {
			return err
		}
		e.reports = append(e.reports, report)
	}
}

// checkNoReportFollows returns an error if ignoring the rest of in would lose a report.
func checkNoReportFollows(in io.Reader) error {
	rest, err := io.ReadAll(in)
	return cmp.Or(checkNoReportIn(rest), err)
}

// checkNoReportIn returns an error if ignoring text would lose a report.
func checkNoReportIn(text []byte) error {
	if containsEncodedFile(text) {
		return errors.New("compressed or encoded file is embedded in other content")
	}
	return checkNoXMLReportIn(text)
}

// checkNoXMLReportIn looks for a report in UTF-8, escaped for HTML, or in UTF-16.
func checkNoXMLReportIn(text []byte) error {
	const tag = "policy_published"
	if containsAny(text, tag+">", tag+"&gt;", strings.Join(strings.Split(tag+">", ""), "\x00")) {
		return errors.New("report is embedded in other text")
	}
	return nil
}

// maxSignatureSize is the length of the longest signature in containsEncodedFile.
const maxSignatureSize = 8

// containsEncodedFile reports whether b contains the first bytes of a compressed or encoded file,
// which may hold a DMARC report. A match by chance, as in an image, is harmless: the caller then
// only notes that it has skipped some content.
func containsEncodedFile(b []byte) bool {
	return containsAny(b, gzipSignature, zipEntrySignature,
		"H4sIA", "H4sIC", "UEsDB", // base64 of gzip without and with a file name, and of zip
		"PD94bWwg", "PGZlZWRi", // base64 of "<?xml " and "<feedb"
		"M'XL(", "M4$L#!", // uuencoded gzip and zip
	)
}

func containsAny(b []byte, substrings ...string) bool {
	return slices.ContainsFunc(substrings, func(s string) bool { return bytes.Contains(b, []byte(s)) })
}

// gzipSignature starts each member of a gzip file.
const gzipSignature = "\x1f\x8b\x08"

// An archiveDetector is a writer that applies containsEncodedFile to a stream.
type archiveDetector struct {
	tail  []byte // the end of the previous write, where a signature may begin
	found bool
}

func (d *archiveDetector) Write(p []byte) (int, error) {
	b := append(d.tail, p...)
	d.found = d.found || containsEncodedFile(b)
	d.tail = append(b[:0], b[max(0, len(b)-maxSignatureSize):]...)
	return len(p), nil
}

// A gzipReader decompresses all members of a gzip file. Unlike [gzip.Reader], it limits their
// number, and accepts the newline that Mimecast appends.
type gzipReader struct {
	src       *bufio.Reader
	extractor *reportExtractor
	member    gzip.Reader
	inMember  bool
}

func (g *gzipReader) Read(p []byte) (int, error) {
	if !g.inMember {
		if rest, err := g.src.Peek(512); err == io.EOF && len(bytes.TrimSpace(rest)) == 0 {
			return 0, io.EOF
		}
		if err := cmp.Or(g.extractor.countFile(), g.member.Reset(g.src)); err != nil {
			// The members that were already read remain valid.
			g.extractor.reject(fmt.Errorf("read gzip member: %w", err))
			g.src.Reset(strings.NewReader(""))
			return 0, io.EOF
		}
		g.member.Multistream(false)
		g.inMember = true
	}
	n, err := g.member.Read(p)
	if err == io.EOF {
		g.inMember = false
		return n, nil
	}
	return n, err
}

// These start the local header and the central directory header of each entry in a zip archive.
const (
	zipEntrySignature     = "PK\x03\x04"
	zipDirectorySignature = "PK\x01\x02"
)

func (e *reportExtractor) readZip(in io.Reader, depth int) error {
	data, err := io.ReadAll(in)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) { // the closing MIME boundary may be missing
		return fmt.Errorf("read zip archive: %w", err)
	}
	// Package zip loads the whole directory, regardless of the size that the archive declares.
	if bytes.Count(data, []byte(zipDirectorySignature)) > maxFilesPerMessage {
		return errTooManyFiles
	}
	archive, err := zip.NewReader(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		return fmt.Errorf("read zip archive: %w", err)
	}
	remaining := uint64(len(data))
	unread := bytes.Clone(data) // with the content of the entries zeroed
	for _, f := range archive.File {
		if err := e.countFile(); err != nil {
			return err
		}
		if f.CompressedSize64 > remaining { // the same bytes would be decompressed repeatedly
			return errors.New("zip archive has overlapping entries")
		}
		remaining -= f.CompressedSize64
		if start, err := f.DataOffset(); err == nil && start >= 0 && start < int64(len(data)) {
			clear(unread[start:min(start+int64(f.CompressedSize64), int64(len(data)))])
		}
		if !strings.HasSuffix(f.Name, "/") {
			e.reject(e.readZipEntry(f, depth))
		}
	}
	if bytes.Count(unread, []byte(zipEntrySignature)) > len(archive.File) ||
		bytes.Contains(unread, []byte(gzipSignature)) {
		return errors.New("zip archive has files that its directory does not list")
	}
	return checkNoXMLReportIn(unread)
}

func (e *reportExtractor) readZipEntry(f *zip.File, depth int) error {
	if f.Flags&1 != 0 {
		return errors.New("zip archive is password-protected")
	}
	in, err := f.Open()
	if err != nil {
		return fmt.Errorf("open zip entry: %w", err)
	}
	defer in.Close()
	return e.readDecompressed(in, depth+1)
}

// A sizeLimitReader counts the bytes that it reads toward the extractor's size limit.
type sizeLimitReader struct {
	src       io.Reader
	extractor *reportExtractor
}

func (r sizeLimitReader) Read(p []byte) (int, error) {
	e := r.extractor
	if e.numBytes >= e.maxSize {
		return 0, fmt.Errorf("message too large: more than %d MiB after decompression", e.maxSize>>20)
	}
	n, err := r.src.Read(p[:min(len(p), e.maxSize-e.numBytes)])
	e.numBytes += n
	return n, err
}
