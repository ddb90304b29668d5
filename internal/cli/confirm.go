package cli

import (
	"errors"
	"fmt"

	"authd/api"
)

// minDomainsToConfirm is the number of affected domains from which a change needs confirmation.
const minDomainsToConfirm = 10

// newConfirmOptions returns client options that make every command prompt before a change that
// affects many domains, unless skipPrompt is set.
func (s *session) newConfirmOptions(skipPrompt bool) *api.ConfirmOptions {
	opts := &api.ConfirmOptions{
		DomainThreshold: minDomainsToConfirm,
		Confirm:         s.confirmChange,
		Warn:            func(text string) { fmt.Fprintln(s.Stderr, "warning:", text) },
	}
	if skipPrompt {
		opts.DomainThreshold = api.NeverConfirm
	}
	return opts
}

// confirmChange asks the user to confirm the described change. It returns an error if the user
// declines or standard input is not a terminal.
func (s *session) confirmChange(description string) error {
	if !s.IsInteractive() {
		return fmt.Errorf("nothing was changed: %s\nTo confirm, repeat the command with --yes", description)
	}
	return s.requireYes(description)
}

func (s *session) requireYes(description string) error {
	answer, err := s.Prompt(description + "\nType yes to continue: ")
	if answer != "yes" {
		return errors.Join(errors.New("nothing was changed: type yes to continue, or use --yes"), err)
	}
	return nil
}
