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
const askFrom = 10

// careful asks before each change that concerns many customers, whichever command makes it.
func (s *session) careful(yes bool) *api.ConfirmOptions {
	c := &api.ConfirmOptions{Threshold: askFrom, Confirm: s.agree, Warn: func(text string) { fmt.Fprintf(s.Stderr, "warning: %s\n", text) }}
	if yes {
		c.Threshold = math.MaxInt32
	}
	return c
}

func (s *session) agree(does string) error {
	in, ok := s.Stdin.(*os.File)
	if !ok || !term.IsTerminal(int(in.Fd())) {
		return fmt.Errorf("nothing was changed: %s\nIf you mean that, repeat the command with --yes", does)
	}
	answer, err := s.Prompter()(does + "\nType yes to continue: ")
	if answer != "yes" {
		return errors.Join(errors.New("nothing was changed"), err)
	}
	return nil
}
