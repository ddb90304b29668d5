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
var dashed = []string{"-KJ6lT5kz-tro2j4", "-hFHsHOWCADL7w", "-oFHsHOWCADL7w", "--kQd0vnv4sHDqVbHG", "-1", "-=x", "-"}

// Each positional value of text of every command, and each flag that takes text, may be one
// that begins with a dash. New commands are tested by being there.
func TestValuesOfEveryCommandMayBeginWithADash(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	t.Setenv("AUTHD_TOKEN", "x")
	a := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
	tested := 0
	parser := newParser(a, new(commands), func(int) { t.Error("it printed help") })
	try := func(command *kong.Node, v *kong.Value, texts []string) {
		if !takesText(v) {
			return
		}
		for _, f := range command.Flags {
			f.Set = false // the parser remembers which flags were given
		}
		for _, p := range command.Positional {
			p.Set = false
		}
		for _, text := range texts {
			readsAs(t, parser, command, v, text)
			tested++
		}
	}
	for _, command := range parser.Model.Leaves(false) {
		for _, p := range command.Positional {
			try(command, p, dashed)
		}
		for _, f := range command.Flags {
			try(command, f.Value, append(dashed, "-x", "--not-a-flag-of-it"))
		}
	}
	if tested < 500 {
		t.Errorf("%d values tried: the test looks for the wrong thing", tested)
	}
}

// takesText says whether any text is a value: not one of a few, a number, or a file, whose
// name is made absolute.
func takesText(v *kong.Value) bool {
	kind := v.Target.Type()
	for kind.Kind() == reflect.Pointer || kind.Kind() == reflect.Slice {
		kind = kind.Elem()
	}
	return kind.Kind() == reflect.String && v.Tag.Enum == "" && v.Tag.Type == "" && v.Name != "token-file" // which is read at once
}

// readsAs parses a command line in which one value is a text, and the others are usual
// ones, and checks whether it arrives.
func readsAs(t *testing.T, parser *kong.Kong, command *kong.Node, wanted *kong.Value, text string) {
	t.Helper()
	args := strings.Fields(command.Path())
	for _, p := range command.Positional {
		switch {
		case p == wanted:
			args = append(args, text)
		case p.Required || wanted.Flag == nil && p.Position < wanted.Position:
			args = append(args, usual(t, p))
		}
	}
	var groups []string // of which one flag is given
	if wanted.Flag != nil {
		args, groups = append(args, "--"+wanted.Name, text), wanted.Flag.Xor
	}
	for _, f := range command.Flags {
		if f.Value == wanted || !f.Required || slices.ContainsFunc(f.Xor, func(g string) bool { return slices.Contains(groups, g) }) {
			continue
		}
		args, groups = append(args, "--"+f.Name), append(groups, f.Xor...)
		if !f.IsBool() {
			args = append(args, usual(t, f.Value))
		}
	}
	if _, err := parser.Parse(sortArguments(parser.Model.Node, args)); err != nil {
		t.Errorf("authd %s: %v", strings.Join(args, " "), err)
		return
	}
	got := wanted.Target
	for got.Kind() == reflect.Pointer {
		got = got.Elem()
	}
	if got.Kind() == reflect.Slice && got.Len() == 1 {
		got = got.Index(0)
	}
	if fmt.Sprint(got) != text {
		t.Errorf("authd %s: %s is %v", strings.Join(args, " "), wanted.Name, got)
	}
}

// usual is a value that a command takes.
func usual(t *testing.T, v *kong.Value) string {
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
	case takesText(v):
		return "x"
	}
	return "1"
}

// Flags stay flags wherever they stand, and one that is mistyped is never a value.
func TestFlagsAreNotTakenForValues(t *testing.T) {
	set := []string{"record", "set"}
	for _, c := range []struct {
		args []string
		want string // part of the error; empty: the values and the TTL below are read
	}{
		{[]string{"x.acme.example", "TXT", "-a", "b", "--ttl", "60"}, "unknown flag -a"},
		{[]string{"x.acme.example", "TXT", "b", "--tll", "60"}, `did you mean "--ttl"`},
		{[]string{"x.acme.example", "TXT", "b", "--ttl"}, "--ttl"},
		{[]string{"x.acme.example", "TXT", "b", "--ttl", "--only"}, "--ttl"},
		{[]string{"x.acme.example", "TXT"}, "values"},
		{[]string{"--ttl", "60", "x.acme.example", "TXT", "-Ab", "--wait", "c", "-o", "json", "--", "--wait", "-h", "--"}, ""},
		{[]string{"x.acme.example", "--ttl=60", "TXT", "--output=json", "--wait", "--", "-Ab", "c", "--wait", "-h", "--"}, ""},
	} {
		a := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
		cli := new(commands)
		parser := newParser(a, cli, func(int) { t.Error("it printed help") })
		t.Setenv("AUTHD_TOKEN", "x")
		_, err := parser.Parse(sortArguments(parser.Model.Node, append(slices.Clone(set), c.args...)))
		got := cli.Record.Set
		switch {
		case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%q: %v, want %q", c.args, err, c.want)
		case c.want == "" && (err != nil || got.TTL != 60 || !cli.Record.Wait || cli.Record.Output != "json" ||
			!slices.Equal(got.Values, []string{"-Ab", "c", "--wait", "-h", "--"})):
			t.Errorf("%q: %v, %+v", c.args, err, got)
		}
	}
}
