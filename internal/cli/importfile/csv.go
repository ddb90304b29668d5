package importfile

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/internal/textfile"
	"authd/zone/dnsdata"
)

// readLines returns the lines of a file, without their ends.
func readLines(in io.Reader) (lines []string, err error) {
	text := bufio.NewReaderSize(textfile.NewReader(in), maxLineLen)
	head, _ := text.Peek(maxLineLen)             // enough for the first line
	if bytes.HasPrefix(head, []byte("PK\x03")) { // .xlsx and .ods files are zip archives
		return nil, errors.New("file is a spreadsheet or an archive: save the list as CSV, and use that file")
	}
	scanner := bufio.NewScanner(text)
	scanner.Buffer(nil, maxLineLen)
	// If line feeds end the lines, a lone carriage return is white space, as when awk or paste has
	// appended a column to a file from Windows.
	if indexUnquoted(strings.TrimRight(string(head), "\r\n"), "\n") < 0 { // an editor may have added a final one
		scanner.Split(scanCRLines)
	}
	for scanner.Scan() {
		if len(lines) > maxLines { // the header does not count
			return nil, fmt.Errorf("more than %d lines: split the file", maxLines)
		}
		lines = append(lines, scanner.Text())
	}
	if errors.Is(scanner.Err(), bufio.ErrTooLong) {
		return nil, fmt.Errorf("line %d: longer than %d bytes", len(lines)+1, maxLineLen)
	}
	return lines, scanner.Err()
}

// indexUnquoted returns the index of the first of chars in text that is outside quotation marks, or -1.
func indexUnquoted(text, chars string) int {
	quoted := false
	return strings.IndexFunc(text, func(c rune) bool {
		quoted = quoted != (c == '"')
		return !quoted && strings.ContainsRune(chars, c)
	})
}

// scanCRLines is like [bufio.ScanLines], but a lone carriage return ends a line too, as in Excel's
// "CSV (Macintosh)".
func scanCRLines(data []byte, atEOF bool) (advance int, line []byte, err error) {
	if i := bytes.IndexAny(data, "\r\n"); i >= 0 && i+1 < len(data) && data[i] == '\r' && data[i+1] != '\n' {
		return i + 1, data[:i], nil
	}
	return bufio.ScanLines(data, atEOF)
}

// nextRow returns the lines of the first row. It has several if a quoted cell has line breaks. If a
// quote is not properly closed, the row is only its own line.
func (p *parser) nextRow(lines []string) []string {
	hasOpenQuote := func(line string) bool { return strings.Count(line, `"`)%2 == 1 }
	if !hasOpenQuote(lines[0]) {
		return lines[:1]
	}
	row := lines[:2+slices.IndexFunc(lines[1:], hasOpenQuote)]
	if p.columns == nil { // the separator is still unknown, and an invalid header ends the file
		return row
	}
	if _, err := p.splitLine(strings.Join(row, "\n")); err != nil {
		return lines[:1]
	}
	return row
}

// looksLikeRow reports whether a line that seems to continue a quoted cell is more likely a row of
// its own, after a stray quotation mark. That is so if the text before the line's first quotation
// mark has several cells, with a domain name in the column "domain".
func (p *parser) looksLikeRow(line string) bool {
	quoted, _, _ := strings.Cut(line, `"`)
	cells := strings.Split(quoted, string(p.separator))
	i := slices.Index(p.columns, "domain")
	if i >= len(cells) || len(cells) < 2 {
		return false
	}
	name, err := dnsdata.ParseHostInput(strings.TrimSpace(cells[i]))
	return err == nil && dnsdata.CheckMailDomain(name) == nil
}

// parseHeaderLine parses the header. It skips what spreadsheets write before it: empty rows, and
// Excel's "sep=" line.
func (p *parser) parseHeaderLine(n int, text string) error {
	if strings.TrimSpace(strings.Trim(text, "\",;\t| ")) == "" {
		return nil
	}
	bare := strings.Trim(strings.TrimRight(text, ",;\t "), `"`)
	if sep, ok := strings.CutPrefix(strings.ToLower(bare), "sep="); ok && len(sep) <= 1 {
		return nil // the separator is detected from the header
	}
	p.separator = ','
	if i := indexUnquoted(text, ",;\t|"); i >= 0 {
		p.separator = rune(text[i])
	}
	cells, err := p.splitLine(text)
	if err != nil {
		return fmt.Errorf("line %d: the header is %w", n, err)
	}
	for len(cells) > 1 && strings.TrimSpace(cells[len(cells)-1]) == "" {
		cells = cells[:len(cells)-1]
	}
	p.columns, err = mapColumns(n, cells)
	return err
}

// splitLine splits one row into cells.
func (p *parser) splitLine(text string) ([]string, error) {
	if !strings.Contains(text, `"`) {
		return strings.Split(text, string(p.separator)), nil
	}
	c := csv.NewReader(strings.NewReader(text))
	c.Comma = p.separator
	cells, err := c.Read()
	if parseErr, ok := errors.AsType[*csv.ParseError](err); ok {
		return nil, fmt.Errorf("not CSV: %w", parseErr.Err)
	}
	return cells, err
}

const headerAdvice = "the first line must name the columns, such as tenant,domain"

var knownColumns = []string{
	"tenant", "domain", "id", "mode", "pool", "signing_scope", "cname_targets", "key_file", "selector",
	"allow_apex_delegation", "return_path_domain", "tracking_domain", "from_domains",
}

// columnAliases maps alternative header names to the canonical ones.
var columnAliases = map[string]string{
	"customer": "tenant", "customer_id": "tenant", "account": "tenant", "account_id": "tenant", "tenant_id": "tenant",
	"domain_name": "domain", "sending_domain": "domain",
}

// mapColumns returns the canonical column for each header cell, or "" for a cell that begins with
// #. An unknown cell is an error.
func mapColumns(line int, cells []string) (columns []string, err error) {
	names := make([]string, len(cells))
	for i, cell := range cells {
		names[i] = strings.NewReplacer(" ", "_", "\n", "_", "-", "_").Replace(strings.ToLower(strings.TrimSpace(cell)))
	}
	columns = make([]string, len(cells))
	for i, name := range names {
		if canonical := columnAliases[name]; canonical != "" && !slices.Contains(names, canonical) {
			name = canonical
		}
		switch {
		case !slices.Contains(knownColumns, name):
			continue
		case slices.Contains(columns, name):
			return nil, fmt.Errorf("line %d: column %q appears twice, the second time as %q: rename one of them",
				line, name, Truncate(cells[i]))
		}
		columns[i] = name
	}
	var unknown []string
	for i, cell := range cells {
		cell = strings.TrimSpace(strings.ToValidUTF8(cell, "?"))
		if columns[i] != "" || strings.HasPrefix(cell, "#") {
			continue
		}
		for _, name := range knownColumns {
			if !slices.Contains(columns, name) && isMisspelling(names[i], name) {
				return nil, fmt.Errorf("line %d: unknown column %q: if it is %q, correct it; "+
					"otherwise, rename or remove it",
					line, Truncate(cell), name)
			}
		}
		unknown = append(unknown, cmp.Or(Truncate(cell), fmt.Sprintf("number %d", i+1)))
	}
	for _, required := range []string{"tenant", "domain"} {
		if !slices.Contains(columns, required) {
			return nil, fmt.Errorf("line %d: column %q is missing: %s", line, required, headerAdvice)
		}
	}
	if len(unknown) > 0 { // the user may expect these columns to have an effect
		return nil, fmt.Errorf("unknown columns: %s. To ignore a column, prefix its name with #",
			strings.Join(unknown, ", "))
	}
	return columns, nil
}

// isMisspelling reports whether word differs from name by one insertion, deletion, substitution or
// transposition. The first letter must match, so that "code" is not taken for "mode".
func isMisspelling(word, name string) bool {
	if word == "" || word[0] != name[0] {
		return false
	}
	start := 0
	for start < min(len(word), len(name)) && word[start] == name[start] {
		start++
	}
	word, name = word[start:], name[start:]
	switch {
	case len(word) == len(name)+1:
		return word[1:] == name
	case len(name) == len(word)+1:
		return name[1:] == word
	case len(word) != len(name) || word == "":
		return false
	}
	swapped := len(word) > 1 && word[1:2]+word[:1]+word[2:] == name
	return swapped || word[1:] == name[1:]
}
