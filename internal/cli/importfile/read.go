package importfile

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"authd/api"
	"authd/api/english"
	"authd/zone/dnsdata"
)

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

// A List is the parsed content of an import file.
type List struct {
	Items []api.ImportItem // in file order
	// BadLines lists the lines that are invalid or duplicate an earlier line.
	BadLines []BadLine
}

// A parser holds the state of [Read].
type parser struct {
	readKey   func(file string) (string, error)
	separator rune
	columns   []string          // from knownColumns; "" for an ignored column
	lines     map[[2]string]int // by tenant and domain
	tenants   map[string]string // by their lower-case form
}

// Read parses CSV (RFC 4180) with a header line. It accepts what spreadsheets write: other
// separators, blank rows, and rows without their trailing empty cells. Fields cannot span lines, so
// a stray quote affects only its own line. Read calls readKey for each name in the column key_file.
//
// Invalid lines are reported in the result; an error means that the whole file is unusable.
func Read(in io.Reader, readKey func(file string) (string, error)) (list List, err error) {
	if in, err = decodeToUTF8(bufio.NewReader(in)); err != nil {
		return list, err
	}
	p := parser{readKey: readKey, lines: map[[2]string]int{}, tenants: map[string]string{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxLineLen)
	n := 1
	for ; lines.Scan(); n++ {
		text := lines.Text()
		if strings.TrimSpace(text) == "" {
			continue
		}
		if p.columns == nil {
			if err := p.parseHeaderLine(n, text); err != nil {
				return list, err
			}
			continue
		}
		switch item, err := p.parseRow(n, text); {
		case err != nil:
			list.BadLines = append(list.BadLines, BadLine{n, err.Error()})
		case item == nil:
		case len(list.Items) == maxRows:
			return list, fmt.Errorf("more than %d lines: split the file", maxRows)
		default:
			list.Items = append(list.Items, *item)
		}
	}
	err = lines.Err()
	if errors.Is(err, bufio.ErrTooLong) {
		return list, fmt.Errorf("line %d: longer than %d bytes", n, maxLineLen)
	}
	if err == nil && p.columns == nil {
		err = errors.New("file is empty: " + headerAdvice)
	}
	return list, err
}

// parseRow returns the domain on line n, or nil if all its cells are empty.
func (p *parser) parseRow(n int, text string) (*api.ImportItem, error) {
	cells, err := p.splitLine(text)
	if err != nil || strings.TrimSpace(strings.Join(cells, "")) == "" {
		return nil, err
	}
	row := map[string]string{}
	for i, cell := range cells {
		cell = strings.TrimSpace(cell)
		switch {
		case i < len(p.columns) && p.columns[i] == "":
		case !utf8.ValidString(cell):
			return nil, errors.New("not UTF-8: save the file as UTF-8")
		case i < len(p.columns):
			row[p.columns[i]] = cell
		case cell != "":
			const format = "%d fields, but the header has %d: quote any cell that contains %q"
			return nil, fmt.Errorf(format, len(cells), len(p.columns), p.separator)
		}
	}
	item := &api.ImportItem{Line: n}
	item.Tenant = row["tenant"]
	item.Domain = row["domain"]
	item.Mode = api.DomainMode(strings.ToLower(row["mode"]))
	item.Pool = row["pool"]
	item.ID = row["id"]
	isSeparator := func(r rune) bool { return strings.ContainsRune(" ,;", r) }
	item.FromDomains = slices.Collect(strings.FieldsFuncSeq(row["from_domains"], isSeparator))
	item.SigningScope = row["signing_scope"]
	if item.AllowApexDelegation, err = strconv.ParseBool(cmp.Or(row["allow_apex_delegation"], "false")); err != nil {
		return nil, errors.New("allow_apex_delegation: must be true or false")
	}
	item.ReturnPathDomain = row["return_path_domain"]
	item.TrackingDomain = row["tracking_domain"]
	if err := parseTargets(item, row["cname_targets"]); err != nil {
		return nil, fmt.Errorf("cname_targets: %w", err)
	}
	if file := row["key_file"]; file != "" {
		key, err := p.readKey(file)
		if err != nil {
			return nil, fmt.Errorf("key_file: %w", err)
		}
		if key == "" {
			return nil, fmt.Errorf("key_file: %s is empty", Truncate(file))
		}
		item.ExistingKeys = []api.ExistingPrivateKey{{Selector: row["selector"], PrivateKey: api.SecretString(key)}}
	} else if row["selector"] != "" {
		return nil, errors.New("selector: requires key_file: add a key file, or omit the selector")
	}
	return item, p.validate(item)
}

// validate normalizes the name of item, and performs the checks that need no server. It also finds
// conflicts that a dry run would miss because the lines are sent in different requests.
func (p *parser) validate(item *api.ImportItem) error {
	switch {
	case item.Tenant == "":
		return errors.New("tenant: missing")
	case item.Domain == "":
		return errors.New("domain: missing")
	}
	name, err := dnsdata.ParseHostInput(item.Domain)
	if err == nil {
		err = dnsdata.CheckMailDomain(name)
	}
	if err != nil {
		return fmt.Errorf("domain: %w", err)
	}
	item.Domain = name.Host()
	if !slices.Contains([]api.DomainMode{"", api.ModeDelegated, api.ModeCNAME}, item.Mode) {
		return fmt.Errorf("mode: %q is neither delegated nor cname", Truncate(string(item.Mode)))
	}
	key := [2]string{item.Tenant, item.Domain}
	if first, ok := p.lines[key]; ok {
		return fmt.Errorf("domain: %s of tenant %s already appears on line %d", item.Domain, item.Tenant, first)
	}
	p.lines[key] = item.Line
	lower := strings.ToLower(item.Tenant)
	if first, ok := p.tenants[lower]; ok && first != item.Tenant {
		const format = "tenant: %q differs only in case from %q on an earlier line"
		return fmt.Errorf(format, Truncate(item.Tenant), Truncate(first))
	}
	p.tenants[lower] = item.Tenant
	return nil
}

// decodeToUTF8 returns a reader for the text of in as UTF-8 without a byte order mark. Spreadsheets
// write such a mark, and save "Unicode text" as UTF-16.
func decodeToUTF8(in *bufio.Reader) (io.Reader, error) {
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
	return strings.NewReader(string(utf16.Decode(units[1:]))), nil
}

// parseTargets stores the customer's existing CNAME records in item, from a cell such as
// "s1=…;s2=…;bounce=…;tracking=…". A name other than bounce, tracking or dmarc is a DKIM selector.
// A selector may omit its target, as in "s1=…;s2", and authd then chooses a new one.
func parseTargets(item *api.ImportItem, cell string) error {
	if cell == "" {
		return nil
	}
	targets := &api.CNAMETargets{}
	byPurpose := map[string]*string{"bounce": &targets.Bounce, "tracking": &targets.Tracking, "dmarc": &targets.DMARC}
	for part := range strings.SplitSeq(cell, ";") {
		name, target, ok := strings.Cut(strings.TrimSpace(part), "=")
		switch to := byPurpose[name]; {
		case name == "" || ok && target == "":
			return fmt.Errorf("%q is not in the format NAME=TARGET;NAME=TARGET", Truncate(part))
		case strings.Contains(name, ":"),
			ok && name == "bounce" && item.ReturnPathDomain == "",
			ok && name == "tracking" && item.TrackingDomain == "":
			return fmt.Errorf("%q: write bounce=TARGET or tracking=TARGET, "+
				"and name the host in the column return_path_domain or tracking_domain", Truncate(name))
		case slices.Contains(item.DKIMSelectors, name), to != nil && *to != "":
			return fmt.Errorf("%q appears twice", Truncate(name))
		case ok && to != nil:
			*to = target
		default:
			item.DKIMSelectors = append(item.DKIMSelectors, name)
			targets.DKIM = append(targets.DKIM, target)
		}
	}
	if len(item.DKIMSelectors) == 1 {
		return fmt.Errorf("%q is the only selector, but key rotation needs two: "+
			"add a second, even if the customer does not have its record yet", Truncate(item.DKIMSelectors[0]))
	}
	if strings.Join(targets.DKIM, "") == "" {
		targets.DKIM = nil
	}
	item.CNAMETargets = targets
	return nil
}

// Truncate shortens text for use in an error message.
func Truncate(text string) string { return english.Truncate(text, 100) }
