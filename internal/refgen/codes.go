package main

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"

	"authd/internal/i18n"
)

const codeReferenceIntro = `# Problem codes and error codes

A domain, and the answer about a sender, can have [problems](#problems). A request that fails returns an [error](#errors).`

const problemReferenceIntro = "## Problems\n\n" +
	"More codes will be added, so branch on `severity` and `responsible`, and show `message` and `remedy`. Braces stand for values.\n\n" +
	"The headings say who usually acts. Nobody is responsible for a new mistake in a working domain's DNS until a second check\n" +
	"confirms it. An overdue `key_compromised` becomes the operator's, and `domain_not_found` is the customer's for an address\n" +
	"at a mail provider. The holder of a setup link sees each of the operator's problems as `platform_problem`.\n\n" +
	"If a customer has lost a DMARC policy of their own, the remedy of `dmarc_missing` is to restore it. The audit log may also list\n" +
	"`dmarc_offer_accepted`, which is no problem: it notes that the customer's policy is the record that authd offered."

func writeCodeReference(page *markdown, repo fs.FS) error {
	page.paragraph(codeReferenceIntro)
	page.paragraph(problemReferenceIntro)
	problems, err := codeConstants(repo, "state/health/problem.go")
	if err != nil {
		return err
	}
	messages, err := problemMessages(repo, problems)
	if err != nil {
		return err
	}
	headings, err := problemHeadings(repo, problems, messages)
	if err != nil {
		return err
	}
	rows := map[string][][]string{}
	for _, code := range slices.Sorted(maps.Keys(headings)) {
		if messages[code] == "" {
			return fmt.Errorf("problem %s has no message", code)
		}
		message, remedy, _ := strings.Cut(messages[code], "\n")
		rows[headings[code]] = append(rows[headings[code]], []string{codeSpans(i18n.ProblemCode(code)), message, remedy})
	}
	for _, heading := range slices.Sorted(maps.Keys(rows)) {
		page.paragraph("### " + heading)
		page.table(rows[heading], "Code", "Meaning", "Remedy")
	}
	// This finds a code that the source spells in a way that problemHeadings overlooks.
	isVariant := regexp.MustCompile(`^(many-|fixed-|dmarc-lost$|mailbox-provider$|mail-body$)`).MatchString
	for code, text := range messages {
		if strings.Contains(text, "\n") && headings[code] == "" && !isVariant(code) {
			return fmt.Errorf("message %s has a remedy, but is not listed as a problem", code)
		}
	}

	page.paragraph("## Errors")
	errorCodes, err := codeConstants(repo, "api/problem.go")
	if err != nil {
		return err
	}
	clear(rows)
	var order []string
	for _, c := range errorCodes {
		status, meaning, ok := strings.Cut(c.comment, ": ")
		if !ok {
			return fmt.Errorf("error code %s has the comment %q, want its status and meaning", c.code, c.comment)
		}
		order = append(order, c.heading)
		rows[c.heading] = append(rows[c.heading], []string{codeSpans(c.code), status, i18n.ToSentence(meaning)})
	}
	for _, heading := range slices.Compact(order) {
		page.paragraph("### " + heading)
		page.table(rows[heading], "Code", "Status", "Meaning")
	}
	return nil
}

// problemMessages returns the English templates by code, with the remedy on a second line.
func problemMessages(repo fs.FS, problems []codeConstant) (map[string]string, error) {
	english, err := fs.ReadFile(repo, "internal/i18n/en.json")
	if err != nil {
		return nil, err
	}
	var messages map[string]string
	if err := json.Unmarshal(english, &messages); err != nil {
		return nil, fmt.Errorf("parse en.json: %w", err)
	}
	messages["record-missing"] = messages["record-not-found"] + "\n" + messages["record-missing"]
	codes := map[string]string{}
	for _, c := range problems {
		codes[c.name] = c.code
	}
	s, err := parseFile(repo, "internal/apiserver/domains/problems.go")
	if err != nil {
		return nil, err
	}
	for n := range ast.Preorder(s.file) {
		if entry, ok := n.(*ast.KeyValueExpr); ok {
			key, isConstant := entry.Key.(*ast.SelectorExpr)
			if texts, ok := entry.Value.(*ast.CompositeLit); ok && isConstant && messages[codes[key.Sel.Name]] == "" {
				messages[codes[key.Sel.Name]] = constantText(texts.Elts[0]) + "\n" + constantText(texts.Elts[1])
			}
		}
	}
	return messages, nil
}

// problemHeadings returns the sentence that says who acts, by problem code.
func problemHeadings(repo fs.FS, problems []codeConstant, messages map[string]string) (map[string]string, error) {
	sources, err := parseTree(repo, "internal/dnscheck")
	if err != nil {
		return nil, err
	}
	headings := map[string]string{"platform-problem": "The operator must act"}
	for _, s := range sources {
		for _, text := range stringLiterals(s.file) {
			if strings.Contains(text, "-") && messages[text] != "" {
				headings[text] = "The customer must act"
			}
		}
	}
	for _, c := range problems {
		headings[c.code] = c.heading
	}
	return headings, nil
}

// A codeConstant is a constant whose name begins with Code. Its heading is the first sentence of
// the comment above its group.
type codeConstant struct{ name, code, heading, comment string }

func codeConstants(repo fs.FS, path string) ([]codeConstant, error) {
	s, err := parseFile(repo, path)
	if err != nil {
		return nil, err
	}
	var list []codeConstant
	heading := ""
	for n := range ast.Preorder(s.file) {
		if spec, ok := n.(*ast.ValueSpec); ok && strings.HasPrefix(spec.Names[0].Name, "Code") {
			if spec.Doc != nil {
				heading, _, _ = strings.Cut(spec.Doc.Text(), ".")
			}
			code := strings.Replace(constantText(spec.Values[0]), "conflictPrefix", "preflight-", 1)
			list = append(list, codeConstant{spec.Names[0].Name, code, heading, strings.TrimSpace(spec.Comment.Text())})
		}
	}
	return list, nil
}

// constantText is like [evalStringConcat], but puts the name of a constant in its place.
func constantText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return constantText(e.X) + constantText(e.Y)
	case *ast.Ident:
		return e.Name
	}
	text, _ := evalStringConcat(e)
	return text
}
