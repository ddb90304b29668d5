package main

import (
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/internal/cli"
)

func writeCommandReference(page *markdown, _ fs.FS) error {
	root := cli.NewCommandParser(context.Background()).Model.Node
	page.paragraph("# Commands")
	page.paragraph("`authd COMMAND --help` prints the same information. Subcommands accept the flags of their parents.")
	var index, apiFlags [][]string
	for _, n := range root.Children {
		index = append(index, []string{fmt.Sprintf("[`%s`](#authd-%[1]s)", n.Name), n.Help})
		for _, f := range n.Flags {
			if n.Name == "domain" && isAPIFlag(f) {
				apiFlags = append(apiFlags, flagRow(f))
			}
		}
	}
	page.table(index, "Command", "Purpose")
	page.paragraph("## API flags")
	page.table(apiFlags, "Flag", "Description")
	for _, n := range root.Children {
		writeCommand(page, n, "##")
	}
	return nil
}

// isAPIFlag reports whether f is one of the flags that all clients of the API share.
func isAPIFlag(f *kong.Flag) bool { return f.Group != nil && f.Group.Key == "api" }

func writeCommand(page *markdown, n *kong.Node, heading string) {
	if n.Hidden {
		return
	}
	page.paragraph(heading + " " + n.FullPath())
	page.paragraph(n.Help)
	if n.Detail != "" {
		page.paragraph("```text\n" + strings.Trim(n.Detail, "\n") + "\n```")
	}
	var rows [][]string
	for _, arg := range n.Positional {
		rows = append(rows, []string{codeSpans(arg.Summary()), arg.Help})
	}
	for _, f := range n.Flags {
		if !f.Hidden && f.Name != "help" && !isAPIFlag(f) {
			rows = append(rows, flagRow(f))
		}
	}
	page.table(rows, "Argument or flag", "Description")
	if slices.ContainsFunc(n.Flags, isAPIFlag) {
		page.paragraph("This command accepts the [API flags](#api-flags).")
	}
	for _, child := range n.Children {
		writeCommand(page, child, heading+"#")
	}
}

func flagRow(f *kong.Flag) []string {
	names := []string{f.String()}
	if f.Tag.Negatable != "" {
		names = append(names, "--no-"+f.Name)
	}
	for _, env := range f.Envs {
		names = append(names, "$"+env)
	}
	if f.Required {
		return []string{codeSpans(names...) + " (required)", f.Help}
	}
	return []string{codeSpans(names...), f.Help}
}
