package importfile

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"authd/internal/i18n"
)

// A csvParser holds the state for parsing one CSV file.
type csvParser struct {
	separator   rune
	columns     []string // keys of columnParsers; "" for an ignored column
	readKeyFile func(file string) (string, error)
}

// readCSV parses RFC 4180 with a header line, and calls handle for each row. It accepts what
// spreadsheets write: other separators, blank rows, and rows without their trailing empty cells.
// Fields cannot span lines, so a stray quote affects only its own line.
func readCSV(in io.Reader, readKey func(file string) (string, error), handle func(row, error) error) error {
	p := csvParser{readKeyFile: readKey}
	err := forEachLine(in, func(n int, text string) error {
		if p.columns == nil {
			return p.parseHeaderLine(n, text)
		}
		cells, rowErr := p.splitLine(text)
		if rowErr == nil && strings.TrimSpace(strings.Join(cells, "")) == "" {
			return nil
		}
		r := row{line: n}
		if rowErr == nil {
			rowErr = p.fillRow(&r, cells)
		}
		return handle(r, rowErr)
	})
	if err == nil && p.columns == nil {
		err = errors.New("file is empty: the first line must name the columns, such as tenant,domain")
	}
	return err
}

// parseHeaderLine parses the header, or skips the "sep=" line that Excel writes before it.
func (p *csvParser) parseHeaderLine(n int, text string) error {
	if sep, ok := strings.CutPrefix(strings.ToLower(strings.Trim(strings.TrimRight(text, ",;\t "), `"`)), "sep="); ok && len(sep) <= 1 {
		return nil // the separator is detected from the header
	}
	p.separator = ','
	quoted := false
	if i := strings.IndexFunc(text, func(c rune) bool {
		quoted = quoted != (c == '"')
		return !quoted && strings.ContainsRune(",;\t|", c)
	}); i >= 0 {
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

// splitLine splits one line into cells.
func (p *csvParser) splitLine(text string) ([]string, error) {
	if !strings.Contains(text, `"`) {
		return strings.Split(text, string(p.separator)), nil
	}
	c := csv.NewReader(strings.NewReader(text))
	c.Comma, c.FieldsPerRecord = p.separator, -1
	cells, err := c.Read()
	if parseErr, ok := errors.AsType[*csv.ParseError](err); ok {
		return nil, fmt.Errorf("not CSV: %w", parseErr.Err)
	}
	return cells, err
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
	seen := map[string]bool{}
	for i, cell := range cells {
		names[i] = strings.NewReplacer(" ", "_", "-", "_").Replace(strings.ToLower(strings.TrimSpace(cell)))
	}
	columns = make([]string, len(cells))
	for i, name := range names {
		if canonical := columnAliases[name]; canonical != "" && !slices.Contains(names, canonical) {
			name = canonical
		}
		switch {
		case columnParsers[name] == nil:
			continue
		case seen[name]:
			return nil, fmt.Errorf("line %d: column %q appears twice, the second time as %q: rename one of them", line, name, truncate(cells[i]))
		}
		columns[i], seen[name] = name, true
	}
	var unknown []string
	for i, cell := range cells {
		cell = strings.TrimSpace(strings.ToValidUTF8(cell, "?"))
		if columns[i] != "" || strings.HasPrefix(cell, "#") {
			continue
		}
		for name := range columnParsers {
			if !seen[name] && isMisspelling(names[i], name) {
				return nil, fmt.Errorf("line %d: unknown column %q: if it is %q, correct it; otherwise, rename or remove it", line, truncate(cell), name)
			}
		}
		unknown = append(unknown, cmp.Or(truncate(cell), fmt.Sprintf("number %d", i+1)))
	}
	for _, required := range []string{"tenant", "domain"} {
		if !seen[required] {
			return nil, fmt.Errorf("line %d: column %q is missing: the first line must name the columns, such as tenant,domain", line, required)
		}
	}
	if len(unknown) > 0 { // the user may expect these columns to have an effect
		return nil, fmt.Errorf("unknown columns: %s. To ignore a column, prefix its name with #", strings.Join(unknown, ", "))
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
	return word[1:] == name[1:] || len(word) > 1 && word[0] == name[1] && word[1] == name[0] && word[2:] == name[2:]
}

// fillRow parses the cells of one line into r. Missing trailing cells are treated as empty.
func (p *csvParser) fillRow(r *row, cells []string) error {
	for i, cell := range cells {
		cell = strings.TrimSpace(cell)
		switch {
		case i < len(p.columns) && p.columns[i] == "":
		case !utf8.ValidString(cell):
			return errNotUTF8
		case i < len(p.columns):
			if err := columnParsers[p.columns[i]](r, cell, p.readKeyFile); err != nil {
				return fmt.Errorf("%s: %w", p.columns[i], err)
			}
		case cell != "":
			return fmt.Errorf("%s, but the header has %d: quote any cell that contains %q", i18n.FormatCount(len(cells), "field"), len(p.columns), p.separator)
		}
	}
	return nil
}
