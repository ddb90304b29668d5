package importfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf16"

	"authd/api"
	"authd/zone"
)

// A row is a line of the file and the domain parsed from it.
type row struct {
	line int
	item api.ImportItem
}

// A BadLine is a line that cannot be imported, with the reason.
type BadLine struct {
	Line   int
	Reason string
}

// These are the limits for a file. The server accepts less per request, so a file is sent in
// batches.
const (
	maxLineLen = 1 << 20
	maxRows    = 2_000_000
)

// columnParsers maps each column name to the function that stores a cell of that column in a row.
var columnParsers = map[string]func(r *row, cell string, readKey func(file string) (string, error)) error{
	"tenant":        stringColumn(func(r *row) *string { return &r.item.Tenant }),
	"domain":        stringColumn(func(r *row) *string { return &r.item.Domain }),
	"mode":          stringColumn(func(r *row) *string { return (*string)(&r.item.Mode) }),
	"pool":          stringColumn(func(r *row) *string { return &r.item.Pool }),
	"signing_scope": stringColumn(func(r *row) *string { return &r.item.SigningScope }),
	"cname_targets": func(r *row, cell string, _ func(string) (string, error)) (err error) {
		r.item.CNAMELabels, r.item.CNAMETargets, err = parseTargets(cell)
		return err
	},
	"key_file": func(r *row, cell string, readKey func(string) (string, error)) error {
		if cell == "" {
			return nil
		}
		text, err := readKey(cell)
		if err != nil {
			return err
		}
		r.ensureImportedKey().PrivateKey = api.SecretString(text)
		return nil
	},
	"selector": func(r *row, cell string, _ func(string) (string, error)) error {
		if cell != "" {
			r.ensureImportedKey().Selector = cell
		}
		return nil
	},
}

// stringColumn returns a column parser that stores the cell unchanged in the given field.
func stringColumn(field func(*row) *string) func(*row, string, func(string) (string, error)) error {
	return func(r *row, cell string, _ func(string) (string, error)) error {
		*field(r) = cell
		return nil
	}
}

// ensureImportedKey returns the row's only key, adding it if necessary.
func (r *row) ensureImportedKey() *api.ExistingPrivateKey {
	if len(r.item.ExistingKeys) == 0 {
		r.item.ExistingKeys = make([]api.ExistingPrivateKey, 1)
	}
	return &r.item.ExistingKeys[0]
}

// Options configures [Read].
type Options struct {
	// ReadKeyFile returns the contents of a file named in the key_file column. It is required if
	// that column is used.
	ReadKeyFile func(file string) (string, error)
}

// A List is the parsed content of an import file.
type List struct {
	Items []api.ImportItem // in file order
	// BadLines lists the lines that are invalid or duplicate an earlier line.
	BadLines []BadLine
}

// Read parses a whole import file. Invalid lines are reported in the result; an error means that
// the file as a whole is unusable.
func Read(in io.Reader, o Options) (list List, err error) {
	buffered, err := decodeToUTF8(bufio.NewReaderSize(in, 1<<16))
	if err != nil {
		return list, err
	}
	seen := map[string]int{}
	tenants := tenantSpellings{}
	handle := func(r row, rowErr error) error {
		if rowErr == nil {
			rowErr = r.validate(seen)
		}
		if rowErr == nil {
			rowErr = tenants.Add(r.item.Tenant)
		}
		if rowErr != nil {
			list.BadLines = append(list.BadLines, BadLine{r.line, rowErr.Error()})
			return nil
		}
		if len(list.Items) == maxRows {
			return fmt.Errorf("more than %d lines: split the file", maxRows)
		}
		list.Items = append(list.Items, r.item)
		return nil
	}
	err = readCSV(buffered, o.ReadKeyFile, handle)
	return list, err
}

// tenantSpellings holds the tenant IDs of a file by their lower-case form. It finds conflicts that
// a dry run would miss because the lines are sent in different requests.
type tenantSpellings map[string]string

// Add records id, or returns an error if an earlier ID differs from it only in case.
func (s tenantSpellings) Add(id string) error {
	lower := strings.ToLower(id)
	if first, ok := s[lower]; ok && first != id {
		return fmt.Errorf("tenant: %q differs only in case from %q on an earlier line", truncate(id), truncate(first))
	}
	s[lower] = id
	return nil
}

// decodeToUTF8 returns a reader for the text of in as UTF-8 without a byte order mark. Spreadsheets
// write such a mark, and save "Unicode text" as UTF-16.
func decodeToUTF8(in *bufio.Reader) (*bufio.Reader, error) {
	head, _ := in.Peek(3) // a later read reports any error
	var order binary.ByteOrder = binary.LittleEndian
	switch {
	case bytes.HasPrefix(head, []byte("PK\x03")): // .xlsx and .ods files are zip archives
		return nil, errors.New("file is a spreadsheet or an archive: save the list as CSV, and use that file")
	case string(head) == "\ufeff":
		_, err := in.Discard(len(head))
		return in, err
	case bytes.HasPrefix(head, []byte("\xfe\xff")):
		order = binary.BigEndian
	case !bytes.HasPrefix(head, []byte("\xff\xfe")):
		return in, nil
	}
	raw, err := io.ReadAll(in)
	if err != nil {
		return nil, err
	}
	units := make([]uint16, len(raw)/2)
	for i := range units {
		units[i] = order.Uint16(raw[2*i:])
	}
	return bufio.NewReader(strings.NewReader(string(utf16.Decode(units[1:])))), nil
}

// validate performs the checks that need no server, and records the row in seen to detect
// duplicates.
func (r *row) validate(seen map[string]int) error {
	if r.item.Tenant == "" {
		return errors.New("tenant: missing")
	}
	name, err := r.parseDomain()
	if err != nil {
		return err
	}
	r.item.Mode = api.DomainMode(strings.ToLower(strings.TrimSpace(string(r.item.Mode))))
	switch r.item.Mode {
	case "", api.ModeDelegated, api.ModeCNAME:
	default:
		return fmt.Errorf("mode: %q is neither delegated nor cname", truncate(string(r.item.Mode)))
	}
	if len(r.item.ExistingKeys) > 0 && r.item.ExistingKeys[0].PrivateKey == "" {
		return errors.New("selector: requires key_file: add a key file, or omit the selector")
	}
	key := r.item.Tenant + "\x00" + string(name)
	if first, repeated := seen[key]; repeated {
		return fmt.Errorf("domain: %s of tenant %s already appears on line %d", name.Host(), r.item.Tenant, first)
	}
	seen[key] = r.line
	r.item.Line = r.line
	return nil
}

// parseDomain validates and normalizes the row's domain name.
func (r *row) parseDomain() (zone.Name, error) {
	if r.item.Domain == "" {
		return "", errors.New("domain: missing")
	}
	name, err := zone.ParseHostInput(r.item.Domain)
	if err == nil {
		err = zone.CheckMailDomain(name)
	}
	if err != nil {
		return "", fmt.Errorf("domain: %w", err)
	}
	r.item.Domain = name.Host()
	return name, nil
}

var errNotUTF8 = errors.New("not UTF-8: save the file as UTF-8")

// forEachLine calls handle with the number and text of each non-blank line.
func forEachLine(in io.Reader, handle func(n int, text string) error) error {
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 1<<16), maxLineLen)
	n := 0
	for lines.Scan() {
		n++
		if len(bytes.TrimSpace(lines.Bytes())) == 0 {
			continue
		}
		if err := handle(n, lines.Text()); err != nil {
			return err
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("line %d: longer than %d bytes", n+1, maxLineLen)
	}
	return lines.Err()
}

// parseTargets parses the customer's existing CNAME records from a cell such as
// "s1=…;s2=…;bounce:em42=…;tracking:url42=…". A name other than bounce, tracking or dmarc is a DKIM
// selector. A selector may omit its target, as in "s1=…;s2", and authd then chooses a new one.
func parseTargets(cell string) (*api.CNAMELabels, *api.CNAMETargets, error) {
	if cell == "" {
		return nil, nil, nil
	}
	names := &api.CNAMELabels{}
	targets := &api.CNAMETargets{}
	for part := range strings.SplitSeq(cell, ";") {
		name, target, ok := strings.Cut(strings.TrimSpace(part), "=")
		if name == "" || ok && target == "" || !ok && strings.Contains(name, ":") {
			return nil, nil, fmt.Errorf("%q is not in the format NAME=TARGET;NAME=TARGET", truncate(part))
		}
		purpose, label, hasPrefix := strings.Cut(name, ":")
		if !hasPrefix {
			label = purpose
		}
		setHost := func(name, to *string) error {
			if *to != "" {
				return fmt.Errorf("more than one %s host", purpose)
			}
			*name, *to = label, target
			return nil
		}
		var err error
		switch {
		case !ok && !slices.Contains(names.DKIM, label):
			names.DKIM = append(names.DKIM, label)
			targets.DKIM = append(targets.DKIM, "")
		case purpose == "bounce":
			err = setHost(&names.Bounce, &targets.Bounce)
		case purpose == "tracking":
			err = setHost(&names.Tracking, &targets.Tracking)
		case purpose == "dmarc" && !hasPrefix:
			targets.DMARC = target
		case hasPrefix:
			err = fmt.Errorf(`%q: the only valid prefixes are "bounce:" and "tracking:"`, truncate(name))
		case slices.Contains(names.DKIM, label):
			err = fmt.Errorf("%q appears twice", truncate(label))
		default:
			names.DKIM = append(names.DKIM, label)
			targets.DKIM = append(targets.DKIM, target)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	if len(names.DKIM) == 1 {
		return nil, nil, fmt.Errorf("%q is the only selector, but key rotation needs two: add a second, even if the customer does not have its record yet", truncate(names.DKIM[0]))
	}
	if strings.Join(targets.DKIM, "") == "" {
		targets.DKIM = nil
	}
	return names, targets, nil
}

// truncate shortens text for use in an error message.
func truncate(text string) string {
	const maxLen = 100
	if len(text) > maxLen {
		return text[:maxLen] + "…"
	}
	return text
}
