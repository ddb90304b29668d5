package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A referenceDocument holds the parts of an OpenAPI document that the reference shows.
type referenceDocument struct {
	Tags       []struct{ Name, Description string }
	Paths      map[string]map[string]referenceOperation
	Components struct{ Schemas map[string]referenceSchema }
}

type referenceOperation struct {
	Summary, Description string
	Tags                 []string
	Roles                []string `json:"x-roles"`
	Parameters           []referenceParameter
	RequestBody          referenceBody
	Responses            map[string]referenceBody
}

type referenceBody struct {
	Description string
	Content     map[string]struct{ Schema referenceSchema }
}

type referenceSchema struct {
	Ref          string `json:"$ref"`
	Type         any    // a name or a list of names
	Description  string
	Enum         []any
	Items        *referenceSchema
	OneOf, AnyOf []referenceSchema
	Properties   map[string]referenceSchema
	Required     []string
}

// typeName describes the type, with links to named schemas.
func (s referenceSchema) typeName() string {
	var alternatives []string
	for _, value := range s.Enum {
		alternatives = append(alternatives, codeSpans(cmp.Or(fmt.Sprint(value), `""`)))
	}
	for _, schema := range slices.Concat(s.OneOf, s.AnyOf) {
		alternatives = append(alternatives, schema.typeName())
	}
	switch {
	case s.Ref != "":
		name := path.Base(s.Ref)
		return fmt.Sprintf("[%s](#%s-type)", name, strings.ToLower(name))
	case len(alternatives) > 0:
		return strings.Join(alternatives, " or ")
	case s.Items != nil:
		return "array of " + s.Items.typeName()
	case s.Type == nil:
		return "any"
	}
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(s.Type), "[]"), " ", " or ")
}

func (b referenceBody) typeName() string {
	var names []string
	for _, mediaType := range slices.Sorted(maps.Keys(b.Content)) {
		if strings.HasSuffix(mediaType, "json") {
			names = append(names, b.Content[mediaType].Schema.typeName())
		} else {
			names = append(names, codeSpans(mediaType))
		}
	}
	return strings.Join(slices.Compact(names), " or ")
}

func markRequired(name string, isRequired bool) string {
	if isRequired {
		return codeSpans(name) + `\*`
	}
	return codeSpans(name)
}

type referenceParameter struct {
	Name, In, Description string
	Required              bool
	Schema                referenceSchema
}

func (p referenceParameter) key() string { return p.Name + " " + p.Description }

// listItem describes a field or a parameter. It does not name the type of a plain string.
func listItem(name string, s referenceSchema, description string) string {
	if typeName := s.typeName(); typeName != "string" {
		name += " (" + typeName + ")"
	}
	return strings.TrimSuffix(name+": "+description, ": ")
}

func writeAPIReference(page *markdown, _ fs.FS) error {
	var doc referenceDocument
	if err := json.Unmarshal(servertest.MergedOpenAPIDocument(), &doc); err != nil {
		return fmt.Errorf("parse OpenAPI document: %w", err)
	}
	page.paragraph("# HTTP API")
	page.paragraph("This page lists all operations, [events](#events) and [types](#types). " +
		"Most readers need only one part:")
	page.list([]string{
		"[Applications](#applications) can generate a client from [openapi.json](../../api/openapi.json).\n" +
			"  Every node serves it at `/openapi.json`.",
		"[A setup page of your own](#setup-page) has its OpenAPI document at `/openapi.json?for=setup-page`.",
		"[Signers](#signers) have [openapi-signers.json](../../api/openapi-signers.json), at `/openapi.json?for=signers`.",
		"[Operators](#operators) use [the command line](commands.md). The operations that it calls are at\n" +
			"  `/openapi.json?for=operators`.",
	})
	page.paragraph("Send the token as `Authorization: Bearer TOKEN`. " +
		"Errors have the type [Problem](#problem-type) and [a code](codes.md).\n" +
		"An asterisk marks what is required, and values are strings unless a type is given.")

	var patterns, common []string
	operations := map[string]referenceOperation{}
	uses := map[string]int{}
	for _, route := range slices.Sorted(maps.Keys(doc.Paths)) {
		for _, method := range slices.Sorted(maps.Keys(doc.Paths[route])) {
			pattern := strings.ToUpper(method) + " " + route
			patterns = append(patterns, pattern)
			operations[pattern] = doc.Paths[route][method]
			for _, p := range operations[pattern].Parameters {
				uses[p.key()]++
				if uses[p.key()] == 2 && p.Description != "" {
					common = append(common, listItem(p.In+" "+codeSpans(p.Name), p.Schema, p.Description))
				}
			}
		}
	}
	page.paragraph("## Common parameters")
	slices.Sort(common)
	page.list(common)
	for _, tag := range doc.Tags {
		page.paragraph("## " + tag.Name)
		page.paragraph(tag.Description)
		for _, pattern := range patterns {
			if slices.Contains(operations[pattern].Tags, tag.Name) {
				writeOperation(page, pattern, operations[pattern], uses)
			}
		}
	}

	page.paragraph("## Events")
	var events []string
	for _, event := range api.EventTypes() {
		events = append(events, codeSpans(event.Name)+": "+event.Doc)
	}
	page.list(events)

	page.paragraph("## Types")
	for _, name := range slices.Sorted(maps.Keys(doc.Components.Schemas)) {
		writeType(page, name, doc.Components.Schemas)
	}
	return nil
}

// writeType describes a schema. It refers to other schemas whose fields this one includes.
func writeType(page *markdown, name string, schemas map[string]referenceSchema) {
	const minIncludedFields = 4
	schema := schemas[name]
	page.paragraph("### " + name + " type")
	page.paragraph(schema.Description)
	if len(schema.Properties) == 0 {
		page.paragraph("Value: " + schema.typeName() + ".")
	}
	fields := maps.Clone(schema.Properties)
	var items, undescribed []string
	for _, other := range slices.Sorted(maps.Keys(schemas)) {
		part := schemas[other].Properties
		rest := maps.Clone(fields)
		maps.DeleteFunc(rest, func(field string, s referenceSchema) bool { return reflect.DeepEqual(s, part[field]) })
		isIncluded := len(rest) > 0 && len(rest)+len(part) == len(fields)
		if isIncluded && len(part) >= minIncludedFields {
			items = append(items, "The fields of "+referenceSchema{Ref: other}.typeName())
			fields = rest
		}
	}
	for _, field := range slices.Sorted(maps.Keys(fields)) {
		p := fields[field]
		item := listItem(markRequired(field, slices.Contains(schema.Required, field)), p, p.Description)
		if p.Description == "" {
			undescribed = append(undescribed, item)
		} else {
			items = append(items, item)
		}
	}
	if len(undescribed) > 0 {
		items = slices.Insert(items, 0, strings.Join(undescribed, ", "))
	}
	page.list(items)
}

// writeOperation describes op. uses counts the operations that have each parameter.
func writeOperation(page *markdown, pattern string, op referenceOperation, uses map[string]int) {
	page.paragraph("### " + codeSpans(pattern))
	if len(op.Roles) > 0 {
		op.Summary += " (" + strings.Join(op.Roles, ", ") + ")"
	}
	page.paragraph(strings.TrimSpace(op.Summary + ". " + op.Description))
	var items, common []string
	for _, p := range op.Parameters {
		isCommon := uses[p.key()] > 1 && p.Description != ""
		switch {
		case p.In == "path" && (isCommon || p.Description == ""):
		case isCommon:
			common = append(common, markRequired(p.Name, p.Required))
		default:
			items = append(items, listItem(p.In+" "+markRequired(p.Name, p.Required), p.Schema, p.Description))
		}
	}
	if len(common) > 0 {
		items = append(items, strings.Join(common, ", "))
	}
	if len(op.RequestBody.Content) > 0 {
		items = append(items, strings.TrimSpace("Body: "+op.RequestBody.typeName()+" "+op.RequestBody.Description))
	}
	for _, status := range slices.Sorted(maps.Keys(op.Responses)) {
		if r := op.Responses[status]; r.Description != "" { // the others refer to the shared error response
			items = append(items, strings.TrimSuffix(status+" "+r.Description+": "+r.typeName(), ": "))
		}
	}
	page.list(items)
}
