package cli

import (
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// dashed are values that begin with a dash: challenges for a certificate as they are made
// up, two of which begin like flags that every command has.
var dashPrefixedValues = []string{"-KJ6lT5kz-tro2j4", "-hFHsHOWCADL7w", "-oFHsHOWCADL7w", "--kQd0vnv4sHDqVbHG", "-1", "-=x", "-"}

// Each positional value of text of every command, and each flag that takes text, may be one
// that begins with a dash. New commands are tested by being there.
func TestValuesMayBeginWithDash(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	t.Setenv("AUTHD_TOKEN", "x")
	env := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
	tested := 0
	parser := newParser(env, new(commands), func(int) { t.Error("it printed help") })
	checkValues := func(command *kong.Node, v *kong.Value, texts []string) {
		if !acceptsAnyString(v) {
			return
		}
		for _, f := range command.Flags {
			f.Set = false // the parser remembers which flags were given
		}
		for _, p := range command.Positional {
			p.Set = false
		}
		for _, text := range texts {
			checkValueParses(t, parser, command, v, text)
			tested++
		}
	}
	for _, command := range parser.Model.Leaves(false) {
		for _, p := range command.Positional {
			checkValues(command, p, dashPrefixedValues)
		}
		for _, f := range command.Flags {
			checkValues(command, f.Value, append(dashPrefixedValues, "-x", "--not-a-flag-of-it"))
		}
	}
	if tested < 500 {
		t.Errorf("%d values tried: the test looks for the wrong thing", tested)
	}
}

// takesText says whether any text is a value: not one of a few, a number, or a file, whose
// name is made absolute.
func acceptsAnyString(v *kong.Value) bool {
	typ := v.Target.Type()
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	return typ.Kind() == reflect.String && v.Tag.Enum == "" && v.Tag.Type == "" && v.Name != "token-file" // which is read at once
}

// readsAs parses a command line in which one value is a text, and the others are usual
// ones, and checks whether it arrives.
func checkValueParses(t *testing.T, parser *kong.Kong, command *kong.Node, target *kong.Value, text string) {
	t.Helper()
	args := strings.Fields(command.Path())
	for _, p := range command.Positional {
		switch {
		case p == target:
			args = append(args, text)
		case p.Required || target.Flag == nil && p.Position < target.Position:
			args = append(args, sampleValue(t, p))
		}
	}
	var xorGroups []string // of which one flag is given
	if target.Flag != nil {
		args, xorGroups = append(args, "--"+target.Name, text), target.Flag.Xor
	}
	for _, f := range command.Flags {
		if f.Value == target || !f.Required || slices.ContainsFunc(f.Xor, func(g string) bool { return slices.Contains(xorGroups, g) }) {
			continue
		}
		args, xorGroups = append(args, "--"+f.Name), append(xorGroups, f.Xor...)
		if !f.IsBool() {
			args = append(args, sampleValue(t, f.Value))
		}
	}
	if _, err := parser.Parse(reorderArgs(parser.Model.Node, args)); err != nil {
		t.Errorf("authd %s: %v", strings.Join(args, " "), err)
		return
	}
	got := target.Target
	for got.Kind() == reflect.Pointer {
		got = got.Elem()
	}
	if got.Kind() == reflect.Slice && got.Len() == 1 {
		got = got.Index(0)
	}
	if fmt.Sprint(got) != text {
		t.Errorf("authd %s: %s is %v", strings.Join(args, " "), target.Name, got)
	}
}

// usual is a value that a command takes.
func sampleValue(t *testing.T, v *kong.Value) string {
	t.Helper()
	switch {
	case v.Tag.Enum != "":
		return v.EnumSlice()[0]
	case v.Tag.Type == "existingfile":
		return os.Args[0]
	case v.Tag.Type == "existingdir":
		return t.TempDir()
	case v.IsMap():
		return "a=b"
	case acceptsAnyString(v):
		return "x"
	}
	return "1"
}

// Flags stay flags wherever they stand, and one that is mistyped is never a value.
func TestFlagsAreNotParsedAsValues(t *testing.T) {
	prefix := []string{"record", "set"}
	for _, tt := range []struct {
		args    []string
		wantErr string // part of the error; empty: the values and the TTL below are read
	}{
		{[]string{"x.acme.example", "TXT", "-a", "b", "--ttl", "60"}, "unknown flag -a"},
		{[]string{"x.acme.example", "TXT", "b", "--tll", "60"}, `did you mean "--ttl"`},
		{[]string{"x.acme.example", "TXT", "b", "--ttl"}, "--ttl"},
		{[]string{"x.acme.example", "TXT", "b", "--ttl", "--only"}, "--ttl"},
		{[]string{"x.acme.example", "TXT"}, "values"},
		{[]string{"--ttl", "60", "x.acme.example", "TXT", "-Ab", "--wait", "c", "-o", "json", "--", "--wait", "-h", "--"}, ""},
		{[]string{"x.acme.example", "--ttl=60", "TXT", "--output=json", "--wait", "--", "-Ab", "c", "--wait", "-h", "--"}, ""},
	} {
		env := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
		cli := new(commands)
		parser := newParser(env, cli, func(int) { t.Error("it printed help") })
		t.Setenv("AUTHD_TOKEN", "x")
		_, err := parser.Parse(reorderArgs(parser.Model.Node, append(slices.Clone(prefix), tt.args...)))
		got := cli.Record.Set
		switch {
		case tt.wantErr != "" && (err == nil || !strings.Contains(err.Error(), tt.wantErr)):
			t.Errorf("%q: %v, want %q", tt.args, err, tt.wantErr)
		case tt.wantErr == "" && (err != nil || got.TTL != 60 || !cli.Record.Wait || cli.Record.Output != "json" ||
			!slices.Equal(got.Values, []string{"-Ab", "c", "--wait", "-h", "--"})):
			t.Errorf("%q: %v, %+v", tt.args, err, got)
		}
	}
}
