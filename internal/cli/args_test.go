package cli

import (
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
	"authd/internal/testenv"
)

// dashPrefixedValues are values that begin with a dash, as random ACME challenges can. Two of them
// begin like the global flags -h and -o.
var dashPrefixedValues = []string{"-KJ6lT5kz-tro2j4", "-hFHsHOWCADL7w",
	"-oFHsHOWCADL7w", "--kQd0vnv4sHDqVbHG", "-1", "-=x", "-"}

// Every positional argument and flag that takes a string must accept a value that begins with a
// dash. The test enumerates the commands, so it covers new ones automatically.
func TestValuesMayBeginWithDash(t *testing.T) {
	testenv.MarkSlow(t)
	t.Setenv("AUTHD_TOKEN", "x")
	env := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
	tested := 0
	parser := newParser(env, new(rootCmd), func(int) { t.Error("parser printed help, want it to parse the command") })
	checkValues := func(command *kong.Node, v *kong.Value, texts []string) {
		if !acceptsAnyString(v) {
			return
		}
		for _, f := range command.Flags {
			f.Set = false // the parser remembers which flags were set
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
		t.Errorf("tested %d values, want at least 500", tested)
	}
}

// acceptsAnyString reports whether v stores an arbitrary string unchanged. Enums and numbers do
// not, nor do file names, which kong makes absolute.
func acceptsAnyString(v *kong.Value) bool {
	typ := v.Target.Type()
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	return typ.Kind() == reflect.String && v.Tag.Enum == "" && v.Tag.Type == "" && v.Name != "token-file" // --token-file is opened during parsing
}

// checkValueParses parses a command line in which target is set to text and all other required
// values are samples. It checks that target receives text unchanged.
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
	var xorGroups []string // mutually exclusive groups that already have a flag
	if target.Flag != nil {
		args = append(args, "--"+target.Name, text)
		xorGroups = target.Flag.Xor
	}
	for _, f := range command.Flags {
		if f.Value == target || !f.Required ||
			slices.ContainsFunc(f.Xor, func(g string) bool { return slices.Contains(xorGroups, g) }) {
			continue
		}
		args = append(args, "--"+f.Name)
		xorGroups = append(xorGroups, f.Xor...)
		if !f.IsBool() {
			args = append(args, sampleValue(t, f.Value))
		}
	}
	if _, err := parser.Parse(escapeDashPrefixedValues(parser.Model.Node, args)); err != nil {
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
		t.Errorf("authd %s: %s = %v, want %s", strings.Join(args, " "), target.Name, got, text)
	}
}

// sampleValue returns a valid value for the argument or flag v.
func sampleValue(t *testing.T, v *kong.Value) string {
	t.Helper()
	switch {
	case v.Tag.Enum != "":
		return v.EnumSlice()[0]
	case v.Tag.Type == "existingfile":
		return os.Args[0]
	case v.Tag.Type == "existingdir":
		return t.TempDir()
	case v.Format != "":
		return time.Now().Format(v.Format)
	case v.IsMap():
		return "a=b"
	case acceptsAnyString(v):
		return "x"
	}
	return "1"
}

// Flags must be recognized in any position, and a mistyped flag must never be accepted as a value.
func TestFlagsAreNotParsedAsValues(t *testing.T) {
	prefix := []string{"record", "set"}
	for _, tt := range []struct {
		args    []string
		wantErr string // substring of the error, or "" if parsing must succeed
	}{
		{[]string{"x.acme.example", "TXT", "-a", "b", "--ttl", "60"}, "unknown flag -a"},
		{[]string{"x.acme.example", "TXT", "b", "--tll", "60"}, `did you mean "--ttl"`},
		{[]string{"x.acme.example", "TXT", "b", "--ttl"}, "--ttl"},
		{[]string{"x.acme.example", "TXT", "b", "--ttl", "--replace-all-types"}, "--ttl"},
		{[]string{"x.acme.example", "TXT"}, "values"},
		{[]string{"--ttl", "60", "x.acme.example", "TXT", "-Ab",
			"--wait", "c", "-o", "json", "--", "--wait", "-h", "--"}, ""},
		{[]string{"x.acme.example", "--ttl=60", "TXT", "--output=json",
			"--wait", "--", "-Ab", "c", "--wait", "-h", "--"}, ""},
	} {
		env := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
		cli := new(rootCmd)
		parser := newParser(env, cli, func(int) { t.Error("parser printed help, want it to parse the command") })
		t.Setenv("AUTHD_TOKEN", "x")
		_, err := parser.Parse(escapeDashPrefixedValues(parser.Model.Node, append(slices.Clone(prefix), tt.args...)))
		got := cli.Record.Set
		switch {
		case tt.wantErr != "" && (err == nil || !strings.Contains(err.Error(), tt.wantErr)):
			t.Errorf("Parse(%q) = %v, want an error with %q", tt.args, err, tt.wantErr)
		case tt.wantErr == "" && (err != nil || got.TTL != 60 || !cli.Record.Wait || cli.Record.Output != "json" ||
			!slices.Equal(got.Values, []string{"-Ab", "c", "--wait", "-h", "--"})):
			t.Errorf("Parse(%q) = %v, %+v, want no error, TTL 60, --wait, JSON output and the values [-Ab c --wait -h --]", tt.args, err, got)
		}
	}
}
