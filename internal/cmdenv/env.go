// Package cmdenv gives a command its context, standard streams and access token.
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

// Env is what a command has of whoever runs it.
type Env struct {
	Ctx    context.Context // cancelled by SIGINT and SIGTERM
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
}

// Shell runs a shell command of the operator's, with more in its environment.
func (e *Env) RunShell(command string, extraEnv ...string) error {
	cmd := exec.CommandContext(e.Ctx, "sh", "-c", command)
	cmd.Env = append(os.Environ(), extraEnv...)
	cmd.Stdout, cmd.Stderr = RawWriter(e.Stderr), RawWriter(e.Stderr)
	return cmd.Run()
}

// Prompter gives what asks a person a question and reads the line of the answer.
func (e *Env) Prompter() func(question string) (string, error) {
	in := bufio.NewReader(e.Stdin) // which may read ahead, so one for all questions
	return func(question string) (string, error) {
		fmt.Fprint(e.Stdout, question)
		line, err := in.ReadString('\n')
		if line = strings.TrimSpace(line); line != "" {
			err = nil // the last line need not end
		}
		return line, err
	}
}

// UsageError is a wrong command line: nothing was tried.
type UsageError struct{ Err error }

func (e UsageError) Error() string { return e.Err.Error() }
func (e UsageError) Unwrap() error { return e.Err }

func Usagef(format string, args ...any) error { return UsageError{fmt.Errorf(format, args...)} }
