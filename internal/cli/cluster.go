package cli

import (
	"time"

	"authd/api"
)

// clusterCmd implements "authd cluster".
type clusterCmd struct {
	clientFlags

	ConfirmTime clusterConfirmTimeCmd `cmd:"" help:"Confirm that the nodes' clocks are correct after a large jump."`
}

func (clusterCmd) Help() string {
	return "    authd cluster confirm-time 2027-03-30T14:05Z\n"
}

type clusterConfirmTimeCmd struct {
	Time time.Time `arg:"" format:"2006-01-02T15:04Z07:00" help:"Current time, such as 2027-03-30T14:05Z. It must be within an hour of the nodes' clocks."`
}

func (clusterConfirmTimeCmd) Help() string {
	return `The cluster keeps its own time, and does not follow a large jump of the nodes' clocks. If the jump is
real, because all nodes were off for more than a day or were suspended, "authd status" asks for this
command. It cannot be undone, because cluster time never moves back. Save a backup first, and take
the time from a source other than the nodes.

    authd cluster confirm-time 2027-03-30T14:05Z
`
}

func (c *clusterConfirmTimeCmd) Run(s *session) error {
	if err := s.api.ConfirmTime(s.Ctx, api.TimeConfirmation{CurrentTime: c.Time}); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "the nodes' clocks are confirmed")
}
