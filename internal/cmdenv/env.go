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
func (a *Env) RunShell(command string, environment ...string) error {
	c := exec.CommandContext(a.Ctx, "sh", "-c", command)
	c.Env = append(os.Environ(), environment...)
	c.Stdout, c.Stderr = RawWriter(a.Stderr), RawWriter(a.Stderr)
	return c.Run()
}

// Prompter gives what asks a person a question and reads the line of the answer.
func (a *Env) Prompter() func(question string) (string, error) {
	in := bufio.NewReader(a.Stdin) // which may read ahead, so one for all questions
	return func(question string) (string, error) {
		fmt.Fprint(a.Stdout, question)
		line, err := in.ReadString('\n')
		if line = strings.TrimSpace(line); line != "" {
			err = nil // the last line need not end
		}
		return line, err
	}
}

// UsageError is a wrong command line: nothing was tried.
type UsageError struct{ Err error }

func (u UsageError) Error() string { return u.Err.Error() }
func (u UsageError) Unwrap() error { return u.Err }

func Usagef(format string, args ...any) error { return UsageError{fmt.Errorf(format, args...)} }
