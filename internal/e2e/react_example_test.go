package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// schema is a part of an OpenAPI document.
type schema struct {
	Ref        string `json:"$ref"`
	Properties map[string]schema
	Items      *schema
	Enum       []any
}

// contract is the API's own document.
type contract struct {
	Paths      map[string]map[string]any
	Components struct{ Schemas map[string]schema }
}

func (c *contract) resolve(s schema) schema {
	if name, ok := strings.CutPrefix(s.Ref, "#/components/schemas/"); ok {
		return c.Components.Schemas[name]
	}
	return s
}

// variables of docs/react.md, with the schemas of what they hold.
var variables = map[string]string{"setup": "Setup", "record": "Record", "data": "Link", "error": "Problem"}

var (
	codeBlock = regexp.MustCompile("(?s)```tsx?\n(.*?)```")
	member    = regexp.MustCompile(`\b(setup|record|data|error)((?:\??\.\w+)+)(?: === "(\w+)")?`)
	called    = regexp.MustCompile(`authd\.([A-Z]+)\("([^"]+)"`)
	typeOf    = regexp.MustCompile(`\["schemas"\]\["(\w+)"\]`)
)

// misuses are the places where the code of a document uses what the API does not have. used counts all that was checked.
func (c *contract) misuses(document string) (list []string, used int) {
	for _, block := range codeBlock.FindAllStringSubmatch(document, -1) {
		for _, m := range called.FindAllStringSubmatch(block[1], -1) {
			if used++; c.Paths[m[2]][strings.ToLower(m[1])] == nil {
				list = append(list, m[1]+" "+m[2])
			}
		}
		for _, m := range typeOf.FindAllStringSubmatch(block[1], -1) {
			if used++; c.Components.Schemas[m[1]].Properties == nil {
				list = append(list, m[1])
			}
		}
		for _, m := range member.FindAllStringSubmatch(block[1], -1) {
			used++
			at := c.Components.Schemas[variables[m[1]]]
			for field := range strings.SplitSeq(strings.ReplaceAll(m[2], "?", "")[1:], ".") {
				if at.Properties == nil { // a method of a text or a list
					break
				}
				next, ok := at.Properties[field]
				if !ok {
					list = append(list, m[0])
				}
				at = c.resolve(next)
			}
			if m[3] != "" && !slices.Contains(at.Enum, any(m[3])) {
				list = append(list, m[0])
			}
		}
	}
	return list, used
}

// People copy this code. Nothing here compiles TypeScript, so its calls, fields and values are compared with the API's document.
func TestTheReactPageUsesWhatTheAPIHas(t *testing.T) {
	text, err := os.ReadFile("../../docs/react.md")
	if err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile("../../api/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	var c contract
	if err := json.Unmarshal(raw, &c); err != nil {
		t.Fatal(err)
	}
	wrong, used := c.misuses(string(text))
	if len(wrong) > 0 || used < 15 {
		t.Errorf("of %d uses, the API does not have %q", used, wrong)
	}
	for right, mistake := range map[string]string{
		`"/v1/setup"`: `"/v1/set-up"`, "setup.sends_as": "setup.sendsAs", "domain.records": "domain.customerRecords", `=== "found"`: `=== "ok"`, `"]["Setup"]`: `"]["SetUp"]`,
	} {
		if wrong, _ := c.misuses(strings.Replace(string(text), right, mistake, 1)); len(wrong) != 1 {
			t.Errorf("with %s in place of %s, the check finds %s", mistake, right, fmt.Sprint(wrong))
		}
	}
}
