package cli

import (
	"encoding/json"
	"fmt"
	"io"

	"authd/api"
)

// followEvents prints audit events as they occur, one per line, until the command is interrupted.
func (c *auditListCmd) followEvents(s *session) error {
	for e, err := range s.api.Events(s.Ctx, c.After) {
		if s.Ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if err := s.printEvent(s.Stdout, e); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) printEvent(w io.Writer, e api.Event) error {
	if s.outputJSON {
		return json.NewEncoder(w).Encode(e)
	}
	line := fmt.Sprintf("%d %s %s: %s", e.Seq, formatTime(&e.Time), e.Actor, e.Describe())
	if e.Reason != "" {
		line += " (" + e.Reason + ")"
	}
	_, err := fmt.Fprintln(w, line)
	return err
}
