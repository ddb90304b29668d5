package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"authd/api"
	"authd/api/english"
	"authd/internal/cli/importfile"
	"authd/textfile"
	"authd/zone"
	"authd/zone/dnsdata"
)

// maxZoneFileSize leaves room for comments beside the records that fit into one request.
const maxZoneFileSize = 2 * api.MaxBodySize

type recordImportCmd struct {
	Name string `arg:"" help:"Platform zone, or the name or ID of a delegated domain."`
	File string `arg:"" help:"Zone file (RFC 1035), or - for standard input."`
}

func (recordImportCmd) Help() string {
	return `Each record set in the file replaces the existing set with the same name and type. Other records are
kept. The SOA record and the apex NS records are skipped, because authd manages them. If any other
record is rejected, nothing is imported.

    authd record import p-dns.test p-dns.test.zone
    authd record import send.customer.example - <customer.zone
`
}

func (c *recordImportCmd) Run(s *session) error {
	loc, err := s.locateRecord(c.Name)
	if err != nil {
		return err
	}
	if loc.relativeName != "@" {
		return fmt.Errorf("%s is not a platform zone or a domain: import into %s", importfile.Truncate(c.Name), loc.apex)
	}
	apex, err := dnsdata.ParseName(loc.apex)
	if err != nil {
		return err
	}
	in, source := s.Stdin, "standard input"
	if c.File != "-" {
		f, err := os.Open(c.File)
		if err != nil {
			return err
		}
		defer f.Close()
		in, source = f, c.File
	}
	file, err := readZoneFile(in, apex)
	if err != nil {
		return fmt.Errorf("nothing was imported: %s: %w", source, err)
	}
	changes := []api.RecordChange{}
	for _, set := range file.rrsets {
		changes = append(changes, api.RecordChange{Name: set.Name, Type: set.Type, TTL: set.TTL, Values: set.Values})
	}
	reply, err := s.api.UpdateRecords(s.Ctx, loc.zone, changes)
	if p, ok := errors.AsType[*api.Problem](err); ok {
		var i uint
		_, scanErr := fmt.Sscanf(p.Field, "items[%d]", &i)
		if scanErr == nil && i < uint(len(file.lineNumbersByRRset)) {
			p.Field = "" // The line numbers replace it.
			lines := strings.Join(slices.Compact(file.lineNumbersByRRset[i]), ", ")
			return fmt.Errorf("nothing was imported: %s: line %s: %w", source, lines, err)
		}
		if p.Status == http.StatusRequestEntityTooLarge {
			return fmt.Errorf("nothing was imported: %s has too many records, so import it in parts: %w", source, err)
		}
	}
	if err != nil {
		return err
	}
	for _, note := range file.skippedRecordNotes {
		fmt.Fprintf(s.Stderr, "note: %s: %s\n", source, note)
	}
	return s.printLineOrJSON(reply, "%s imported into %s", english.Count(len(file.rrsets), "record set"),
		apex.Host())
}

// A zoneFile holds the records of a zone file, grouped into RRsets.
type zoneFile struct {
	rrsets             []api.RRset
	lineNumbersByRRset [][]string // lines[i] lists the lines on which the records of sets[i] end
	skippedRecordNotes []string   // one for each skipped record
}

// readZoneFile parses a zone file. It leaves it to the API to validate names, types and values.
func readZoneFile(in io.Reader, apex dnsdata.Name) (*zoneFile, error) {
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(in), maxZoneFileSize+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxZoneFileSize {
		return nil, fmt.Errorf("larger than %d MiB: import it in parts", maxZoneFileSize>>20)
	}
	text, ends, err := normalizeZoneFile(text)
	if err != nil {
		return nil, err
	}
	// Without a blank last line, the parser accepts or drops an incomplete last record.
	r := &lineCountingReader{Reader: bytes.NewReader(append(text, '\n')), nextByteLine: 1}
	parser := dns.NewZoneParser(r, apex.String(), "")
	file := new(zoneFile)
	index := make(map[zone.Question]int)
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		// The parser takes missing fields from the next line.
		if len(ends) > 0 {
			if r.lastByteLine > ends[0] {
				return nil, fmt.Errorf("line %d: incomplete record: put it on one line, or in parentheses", ends[0])
			}
			ends = ends[1:]
		}
		h := rr.Header()
		owner, err := dnsdata.ParseName(h.Name)
		key := zone.Question{Name: owner, Type: dnsdata.Type(h.Rrtype)}
		i, seen := index[key]
		value := strings.TrimPrefix(rr.String(), h.String())
		switch {
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", r.lastByteLine, err)
		case h.Class != dns.ClassINET:
			return nil, fmt.Errorf("line %d: class %s is not supported, only IN", r.lastByteLine, dns.Class(h.Class))
		case owner == apex && (key.Type == dnsdata.TypeSOA || key.Type == dnsdata.TypeNS):
			file.skippedRecordNotes = append(file.skippedRecordNotes, fmt.Sprintf(
				"line %d: skipped %s %s, which authd manages", r.lastByteLine, owner, key.Type))
			continue
		case repeatsApex(h.Name, apex.String()):
			return nil, fmt.Errorf("line %d: %w", r.lastByteLine, newRepeatedApexError(h.Name, apex.String()))
		case repeatsApex(value, apex.String()): // a target is the last field
			target := value[strings.LastIndex(value, " ")+1:]
			return nil, fmt.Errorf("line %d: %w", r.lastByteLine, newRepeatedApexError(target, apex.String()))
		case h.Ttl == 0: // The API would substitute its default.
			return nil, fmt.Errorf("line %d: the TTL is missing or 0: use a value from %d to %d",
				r.lastByteLine, dnsdata.MinTTL, dnsdata.MaxTTL)
		case seen && h.Ttl != file.rrsets[i].TTL:
			return nil, fmt.Errorf("line %d: TTL %d differs from TTL %d on line %s: "+
				"records with the same name and type must have the same TTL",
				r.lastByteLine, h.Ttl, file.rrsets[i].TTL, file.lineNumbersByRRset[i][0])
		case !seen:
			i = len(file.rrsets)
			index[key] = i
			name := strings.ReplaceAll(owner.String(), "*", `\*`) // The API takes a bare * only as a wildcard.
			file.rrsets = append(file.rrsets, api.RRset{Name: name, Type: key.Type.String(), TTL: h.Ttl})
			file.lineNumbersByRRset = append(file.lineNumbersByRRset, nil)
		}
		file.rrsets[i].Values = append(file.rrsets[i].Values, value)
		file.lineNumbersByRRset[i] = append(file.lineNumbersByRRset[i], strconv.Itoa(r.lastByteLine))
	}
	switch {
	case parser.Err() != nil:
		return nil, parser.Err()
	case r.Len() > 0: // Some syntax errors stop the parser without an error.
		return nil, fmt.Errorf("line %d: syntax error", r.lastByteLine)
	case len(file.rrsets) == 0:
		return nil, errors.New("found no records to import")
	}
	return file, nil
}

// repeatsApex reports whether text ends in a name that ends in apex twice. That is what becomes of a
// full name without its final dot.
func repeatsApex(text, apex string) bool {
	before, ok := strings.CutSuffix(strings.ToLower(text), strings.ToLower(apex+apex))
	return ok && (before == "" || strings.HasSuffix(before, ".") || strings.HasSuffix(before, " "))
}

func newRepeatedApexError(name, apex string) error {
	return fmt.Errorf("%s has the zone's name twice: write %q, with the final dot", name, name[:len(name)-len(apex)])
}

// A lineCountingReader tracks the position of a [dns.ZoneParser], which reports it only for syntax
// errors. The parser does not read ahead in an [io.ByteReader].
type lineCountingReader struct {
	*bytes.Reader
	lastByteLine, nextByteLine int // line numbers of the last byte read and of the next one
}

func (r *lineCountingReader) ReadByte() (byte, error) {
	c, err := r.Reader.ReadByte()
	r.lastByteLine = r.nextByteLine
	if c == '\n' {
		r.nextByteLine++
	}
	return c, err
}
