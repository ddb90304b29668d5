package main

import "strings"

// A markdown is a page that is being generated.
type markdown struct{ strings.Builder }

// paragraph appends a paragraph or heading, unless text is empty.
func (m *markdown) paragraph(text string) {
	if text != "" {
		m.WriteString("\n" + text + "\n")
	}
}

// list appends a list, unless it has no items.
func (m *markdown) list(items []string) {
	if len(items) > 0 {
		m.paragraph("- " + strings.Join(items, "\n- "))
	}
}

// table appends a table, unless it has no rows.
func (m *markdown) table(rows [][]string, header ...string) {
	if len(rows) == 0 {
		return
	}
	m.paragraph("| " + strings.Join(header, " | ") + " |\n" + strings.Repeat("|---", len(header)) + "|")
	for _, row := range rows {
		for _, cell := range row {
			m.WriteString("| " + escapeCell(cell) + " ")
		}
		m.WriteString("|\n")
	}
}

// escapeCell keeps text on one line of a table, and placeholders such as <id> from being read as
// HTML.
func escapeCell(text string) string {
	parts := strings.Split(text, "`")
	for i := 0; i < len(parts); i += 2 { // the odd parts are inline code
		if parts[i] != "<br>" {
			parts[i] = strings.ReplaceAll(parts[i], "<", "&lt;")
		}
	}
	return strings.NewReplacer("|", `\|`, "\n", " ").Replace(strings.Join(parts, "`"))
}

// codeSpans formats texts as a comma-separated list of inline code.
func codeSpans(texts ...string) string {
	if len(texts) == 0 {
		return ""
	}
	return "`" + strings.Join(texts, "`, `") + "`"
}
