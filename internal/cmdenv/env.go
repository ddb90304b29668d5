// Package cmdenv provides a command with its context, standard streams and access token. It does
// not parse command lines. Start with [Env].
package cmdenv

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
)

// An Env holds the context and the standard streams of a running command.
type Env struct {
	Ctx    context.Context // canceled by SIGINT and SIGTERM
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
}

// RunShell runs command with sh -c, adding the NAME=value pairs in extraEnv to its environment. All
// output of the command goes to e.Stderr, unsanitized.
func (e *Env) RunShell(command string, extraEnv ...string) error {
	cmd := exec.CommandContext(e.Ctx, "sh", "-c", command)
	cmd.Env = append(os.Environ(), extraEnv...)
	cmd.Stdout = RawWriter(e.Stderr)
	cmd.Stderr = RawWriter(e.Stderr)
	return cmd.Run()
}

// Prompter returns a function that prints a question and reads one line as the answer.
func (e *Env) Prompter() func(question string) (string, error) {
	in := bufio.NewReader(e.Stdin) // shared by all prompts, because it reads ahead
	return func(question string) (string, error) {
		fmt.Fprint(e.Stdout, question)
		line, err := in.ReadString('\n')
		line = strings.TrimSpace(line)
		if line != "" {
			err = nil // the last line may lack a newline
		}
		return line, err
	}
}

// A UsageError reports an invalid command line. The command has not attempted anything.
type UsageError struct{ Err error }

func (e UsageError) Error() string { return e.Err.Error() }
func (e UsageError) Unwrap() error { return e.Err }

// Usagef returns a [UsageError] with a message formatted by [fmt.Errorf].
func Usagef(format string, args ...any) error { return UsageError{fmt.Errorf(format, args...)} }
