package main

import (
	"io/fs"
	"regexp"
	"strings"
)

// writeConfigReference formats the example files. Each program's own tests compare its example
// with the keys that it accepts.
func writeConfigReference(page *markdown, repo fs.FS) error {
	page.paragraph("# Configuration files")
	page.paragraph("The files configure [a node](#authdtoml) and [the agent](#agenttoml).")
	// An entry is an optional comment, followed by a section header or by keys that share it.
	entryPattern := regexp.MustCompile(`(?m)((?:^#.*\n)*)(?:^(\[.*\])\n|((?:^[\w \]].*\n)*))`)
	keyPattern := regexp.MustCompile(`(?m)^\w.*(?:\n[ \]].*)*`)
	oneLine := func(s string) string { return strings.Join(strings.Fields(s), " ") }
	for _, name := range []string{"authd.toml", "agent.toml"} {
		example, err := fs.ReadFile(repo, "deploy/"+name)
		if err != nil {
			return err
		}
		page.paragraph("## " + name)
		var rows [][]string
		flush := func() {
			page.table(rows, "Key, with its default or an example", "Description")
			rows = nil
		}
		for _, m := range entryPattern.FindAllStringSubmatch(string(example), -1) {
			comment := oneLine(strings.ReplaceAll("\n"+m[1], "\n#", " "))
			keys := keyPattern.FindAllString(m[3], -1)
			switch {
			case len(keys) > 0:
				for i, key := range keys {
					keys[i] = codeSpans(oneLine(key))
				}
				rows = append(rows, []string{strings.Join(keys, "<br>"), comment})
			case m[2] != "":
				flush()
				page.paragraph("### " + codeSpans(m[2]))
				page.paragraph(comment)
			case comment != "":
				flush()
				page.paragraph(comment)
			}
		}
		flush()
	}
	return nil
}
