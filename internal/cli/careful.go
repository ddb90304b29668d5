package cli

import (
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/term"

	"authd/api"
)

// askFrom is how many domains a change concerns at least, so that authd asks first.
const confirmThreshold = 10

// careful asks before each change that concerns many customers, whichever command makes it.
func (s *session) newConfirmOptions(skipPrompt bool) *api.ConfirmOptions {
	opts := &api.ConfirmOptions{Threshold: confirmThreshold, Confirm: s.confirmChange, Warn: func(text string) { fmt.Fprintf(s.Stderr, "warning: %s\n", text) }}
	if skipPrompt {
		opts.Threshold = math.MaxInt32
	}
	return opts
}

func (s *session) confirmChange(description string) error {
	in, ok := s.Stdin.(*os.File)
	if !ok || !term.IsTerminal(int(in.Fd())) {
		return fmt.Errorf("nothing was changed: %s\nIf you mean that, repeat the command with --yes", description)
	}
	answer, err := s.Prompter()(description + "\nType yes to continue: ")
	if answer != "yes" {
		return errors.Join(errors.New("nothing was changed"), err)
	}
	return nil
}
