package postfix

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// These are placeholders, in the value of a setting, for the user ID and group ID of
// [Plan.BounceUser]. The plan's script may have to create that user, so the IDs are known only when
// it runs.
const (
	bounceUID = "$uid"
	bounceGID = "$gid"
)

// Script returns a shell script that makes the changes, with their reasons as comments. It is empty
// if there are none. The script stops at the first command that fails.
//
// The order matters. Postfix reads main.cf whenever it starts a process, but master.cf only on a
// reload. If the signing milter left main.cf before a service had it as its own option, that
// service would pass mail unchecked for a moment. So the script changes master.cf, reloads, and
// only then changes main.cf. It changes main.cf with a single command, because we have seen a
// reload hang after several writes in a row.
func (p *Plan) Script() string {
	if len(p.Changes) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString("#!/bin/sh\nset -e\n")
	var parameters, others []Change
	for _, c := range p.Changes {
		if c.Kind == SetParameter {
			parameters = append(parameters, c)
		} else {
			others = append(others, c)
		}
	}

	for _, reason := range reasons(others) {
		fmt.Fprintf(&b, "\n# %s\n", reason)
		var options []string
		for _, c := range others {
			if c.Reason != reason {
				continue
			}
			switch c.Kind {
			case AddUser:
				fmt.Fprintf(&b, "getent passwd %s >/dev/null ||\n"+
					"  useradd --system --user-group --create-home --home-dir %s --shell /usr/sbin/nologin %[1]s\n"+
					"uid=$(id -u %[1]s) gid=$(id -g %[1]s)\n", c.Name, c.Value)
			case WriteTable:
				fmt.Fprintf(&b, "cat >%s <<'END'\n%s\nEND\n", Quote(c.Name), c.Value)
			case AddService:
				fmt.Fprintf(&b, "postconf -M %s\n", c.argument())
			case SetOption:
				options = append(options, c.argument())
			}
		}
		writeCommand(&b, "postconf -P", options)
	}
	if len(others) > 0 {
		b.WriteString("\npostfix reload\n")
	}
	if len(parameters) == 0 {
		return b.String()
	}
	changesMilters := slices.ContainsFunc(parameters, func(c Change) bool { return c.Name == "smtpd_milters" })
	if len(others) > 0 && changesMilters {
		b.WriteString("sleep 2 # a process that began before the reload must still find the old main.cf\n")
	}
	b.WriteString("\n")
	var arguments []string
	for _, reason := range reasons(parameters) {
		fmt.Fprintf(&b, "# %s\n", reason)
		for _, c := range parameters {
			if c.Reason == reason {
				arguments = append(arguments, c.argument())
			}
		}
	}
	writeCommand(&b, "postconf -e", arguments)
	b.WriteString("\npostfix reload\n")
	return b.String()
}

// reasons returns the distinct reasons of changes, in the order of their first use.
func reasons(changes []Change) (reasons []string) {
	for _, c := range changes {
		if !slices.Contains(reasons, c.Reason) {
			reasons = append(reasons, c.Reason)
		}
	}
	return reasons
}

// writeCommand writes a command with each argument on a line of its own. Without arguments, it
// writes nothing.
func writeCommand(b *strings.Builder, command string, arguments []string) {
	if len(arguments) > 0 {
		fmt.Fprintf(b, "%s %s\n", command, strings.Join(arguments, " \\\n  "))
	}
}

// argument returns c as one argument for postconf.
func (c Change) argument() string {
	text := c.Name + "=" + c.Value
	if c.Value == "static:"+bounceUID || c.Value == "static:"+bounceGID {
		return `"` + text + `"`
	}
	return Quote(text)
}

var plainWordPattern = regexp.MustCompile(`^[\w/=:,.@+-]+$`)

// Quote returns text as one word for the shell.
func Quote(text string) string {
	if plainWordPattern.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
