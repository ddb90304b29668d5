package main

import (
	"fmt"
	"os"
	"strings"
)

// writeNotes writes the release notes, which are the section of CHANGELOG.md for this version.
func (r release) writeNotes() error {
	changelog, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		return err
	}
	text, err := changelogSection(string(changelog), r.version)
	if err != nil {
		return err
	}
	return os.WriteFile(r.file("notes.md"), []byte(text), 0o644)
}

// changelogSection returns the section for version, without its heading. For a commit between
// releases, it returns the section "Unreleased".
func changelogSection(changelog, version string) (string, error) {
	heading := "v" + version
	if strings.Contains(version, "+") {
		heading = "Unreleased"
	}
	for section := range strings.SplitSeq("\n"+changelog, "\n## ") {
		title, text, _ := strings.Cut(section, "\n")
		if name, _, _ := strings.Cut(title, " "); name == heading {
			return strings.TrimSpace(text) + "\n", nil
		}
	}
	return "", fmt.Errorf("CHANGELOG.md has no section %q", "## "+heading)
}
