package importfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"authd/api"
	"authd/api/english"
	"authd/internal/textfile"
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
	maxLines   = 2_000_000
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
// separators and line ends, blank rows, and rows without their trailing empty cells. A stray quote
// affects only its own line. Read calls readKey for each name in the column key_file.
//
// Invalid lines are reported in the result; an error means that the whole file is unusable.
func Read(in io.Reader, readKey func(file string) (string, error)) (list List, err error) {
	lines, err := readLines(in)
	if err != nil {
		return list, err
	}
	p := parser{readKey: readKey, lines: map[[2]string]int{}, tenants: map[string]string{}}
	for n := 1; n <= len(lines); {
		row := p.nextRow(lines[n-1:])
		if p.columns == nil {
			if err := p.parseHeaderLine(n, strings.Join(row, "\n")); err != nil {
				return list, err
			}
		} else if item, err := p.parseRow(n, row); err != nil {
			list.BadLines = append(list.BadLines, BadLine{n, err.Error()})
		} else if item != nil {
			list.Items = append(list.Items, *item)
		}
		n += len(row)
	}
	if p.columns == nil {
		return list, errors.New("file is empty: " + headerAdvice)
	}
	return list, nil
}

// parseRow returns the domain in the row that begins on line n, or nil if all its cells are empty.
func (p *parser) parseRow(n int, lines []string) (*api.ImportItem, error) {
	last := n + len(lines) - 1
	if slices.ContainsFunc(lines[1:], p.looksLikeRow) { // two stray quotes must not hide domains
		return nil, fmt.Errorf("a quoted cell spans the lines up to %d, which look like rows: "+
			"remove its quotes or its line breaks", last)
	}
	cells, err := p.splitLine(strings.Join(lines, "\n"))
	if err != nil || strings.TrimSpace(strings.Join(cells, "")) == "" {
		return nil, err
	}
	row := map[string]string{}
	for i, cell := range cells {
		cell = strings.TrimSpace(cell)
		switch {
		case i < len(p.columns) && p.columns[i] == "":
		case !utf8.ValidString(cell):
			return nil, textfile.ErrNotUTF8
		case i < len(p.columns) && p.columns[i] != "from_domains" && strings.Contains(cell, "\n"):
			return nil, fmt.Errorf("%s: has a line break, and ends on line %d: remove the break", p.columns[i], last)
		case i < len(p.columns):
			if err := checkEncodedOnce(cell); err != nil {
				return nil, fmt.Errorf("%s: %w", p.columns[i], err)
			}
			row[p.columns[i]] = cell
		case cell != "":
			const format = "%d fields, but the header has %d: quote any cell that contains %q"
			return nil, fmt.Errorf(format, len(cells), len(p.columns), p.separator)
		}
	}
	for _, column := range []string{"tenant", "selector"} { // the others have no such valid value
		if isNull(row[column]) {
			return nil, fmt.Errorf("%s: %s is how an export marks a missing value: fill in the %[1]s",
				column, row[column])
		}
	}
	item := &api.ImportItem{Line: n}
	item.Tenant = row["tenant"]
	item.Domain = row["domain"]
	item.Mode = api.DomainMode(strings.ToLower(row["mode"]))
	item.Pool = row["pool"]
	item.ID = row["id"]
	isSeparator := func(r rune) bool { return strings.ContainsRune(" ,;\n", r) }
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
	if item.ExistingKeys, err = p.readKeys(row["key_file"], row["selector"]); err != nil {
		return nil, err
	}
	return item, p.validate(item)
}

// readKeys returns the keys in the files that a row names. A row with two keys separates their files,
// and their selectors, with a semicolon.
func (p *parser) readKeys(fileCell, selectorCell string) (keys []api.ExistingPrivateKey, err error) {
	if fileCell == "" && selectorCell != "" {
		return nil, errors.New("selector: requires key_file: add a key file, or omit the selector")
	}
	if fileCell == "" {
		return nil, nil
	}
	selectors := strings.Split(selectorCell, ";")
	files := strings.SplitN(fileCell, ";", len(selectors)) // the name of a single file may have a semicolon
	if len(files) != len(selectors) {
		return nil, errors.New("key_file: name one file for each selector, as in rsa.pem;ed25519.pem")
	}
	for i, file := range files {
		key, err := p.readKey(strings.TrimSpace(file))
		if err != nil {
			return nil, fmt.Errorf("key_file: %w", err)
		}
		if key == "" {
			return nil, fmt.Errorf("key_file: %s is empty", Truncate(file))
		}
		selector := strings.TrimSpace(selectors[i])
		keys = append(keys, api.ExistingPrivateKey{Selector: selector, PrivateKey: api.SecretString(key)})
	}
	return keys, nil
}

// checkEncodedOnce returns an error if a spreadsheet has read the UTF-8 of cell in its system's old
// encoding, and saved that as UTF-8 again. The result, such as bÃ¼cher.example for bücher.example, can
// be a valid name, but not the customer's.
func checkEncodedOnce(cell string) error {
	if utf8.RuneCountInString(cell) == len(cell) {
		return nil
	}
	for _, encoding := range []*charmap.Charmap{charmap.Windows1252, charmap.ISO8859_1, charmap.Macintosh} {
		if original, err := encoding.NewEncoder().String(cell); err == nil && utf8.ValidString(original) {
			return fmt.Errorf("%q looks like %q, encoded twice: open the original file as UTF-8, "+
				"or write the name in its xn-- form", Truncate(cell), Truncate(original))
		}
	}
	return nil
}

// isNull reports whether cell is what databases and scripts write for a missing value.
func isNull(cell string) bool {
	return strings.EqualFold(cell, "NULL") || slices.Contains([]string{`\N`, "None", "NaN", "undefined"}, cell)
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
		name = strings.ToLower(name) // or "Bounce" would become a selector
		hasEmptyTarget := ok && target == ""
		switch to := byPurpose[name]; {
		case name == "" || hasEmptyTarget:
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
