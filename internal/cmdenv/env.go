// Package cmdenv provides a command with its context, standard streams and access token. It does
// not parse command lines. Start with [Env].
package cmdenv

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/term"
)

// An Env holds the context and the standard streams of a running command.
type Env struct {
	Ctx    context.Context // canceled by SIGINT and SIGTERM
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer

	answers  *bufio.Reader // shared by all prompts, because it reads ahead in Stdin
	logQueue *LogQueue     // nil before QueueStderr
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

// Prompt prints a question, and reads one line as the answer, which is empty at the end of input.
// It returns the context's error if the command is interrupted.
func (e *Env) Prompt(question string) (string, error) {
	if err := e.Ctx.Err(); err != nil {
		return "", err // an earlier prompt may still be reading
	}
	if e.answers == nil {
		e.answers = bufio.NewReader(e.Stdin)
	}
	fmt.Fprint(e.Stdout, question)
	var line string
	done := make(chan error, 1)
	go func() {
		var err error
		line, err = e.answers.ReadString('\n')
		done <- err
	}()
	var err error
	select {
	case err = <-done:
	case <-e.Ctx.Done():
		fmt.Fprintln(e.Stdout)
		return "", e.Ctx.Err()
	}
	if line = strings.TrimSpace(line); line != "" {
		return line, nil // the last line may lack a newline
	}
	if err == io.EOF {
		fmt.Fprintln(e.Stdout) // end the question's line
		return "", nil
	}
	return "", err
}

// Confirm describes the effect of a change, and returns an error unless the user types want. Only a
// terminal can answer, because piped input was written without seeing the question.
func (e *Env) Confirm(effect, want string) error {
	if !e.IsInteractive() {
		return fmt.Errorf("nothing was changed: %s\nTo confirm, repeat the command with --yes", effect)
	}
	if answer, err := e.Prompt(effect + "\nType " + want + " to continue: "); answer != want {
		return errors.Join(fmt.Errorf("nothing was changed: the answer was not %q", want), err)
	}
	return nil
}

// IsInteractive reports whether standard input is a terminal.
func (e *Env) IsInteractive() bool {
	f, ok := e.Stdin.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// PrintsToTerminal reports whether standard output is a terminal.
func (e *Env) PrintsToTerminal() bool {
	f, ok := UnderlyingFile(e.Stdout)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Sleep waits for d. It returns the context's error if the command is interrupted.
func (e *Env) Sleep(d time.Duration) error {
	select {
	case <-e.Ctx.Done():
	case <-time.After(d):
	}
	return e.Ctx.Err()
}

// A UsageError reports an invalid command line. The command has not attempted anything.
type UsageError struct{ Err error }

func (e UsageError) Error() string { return e.Err.Error() }
func (e UsageError) Unwrap() error { return e.Err }

// Usagef returns a [UsageError] with a message formatted by [fmt.Errorf].
func Usagef(format string, args ...any) error { return UsageError{fmt.Errorf(format, args...)} }
