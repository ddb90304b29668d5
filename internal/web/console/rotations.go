package console

import (
	"cmp"

	"authd/api"
)

// A rotationRow is the table row for a rotation.
type rotationRow struct {
	api.Rotation
	Name  string
	Badge badge
}

func newRotationRow(r api.Rotation) rotationRow {
	row := rotationRow{Rotation: r, Name: cmp.Or(r.Reason, "Rotation of "+r.DescribeSelection())}
	switch {
	case r.Canceled:
		row.Badge = badge{"off", "Canceled"}
	case r.FinishedAt != nil && r.Emergency && r.PostponedDomains > 0:
		row.Badge = badge{"warn", "Ended, not all switched"}
	case r.Revoking:
		row.Badge = badge{"warn", "Revoking"}
	case r.FinishedAt != nil:
		row.Badge = badge{"good", "Done"}
	case r.Emergency:
		row.Badge = badge{"warn", "Emergency"}
	default:
		row.Badge = badge{"wait", "Running"}
	}
	return row
}

func (req *request) serveRotations() error {
	list, err := req.ListRotations(req.ctx)
	if err != nil {
		return err
	}
	var rows []rotationRow
	for _, r := range list {
		rows = append(rows, newRotationRow(r))
	}
	return req.render("/rotations", "rotations", rows)
}

// A rotationPage is the data of the page that shows the progress of a rotation.
type rotationPage struct {
	rotationRow
	Risk         string
	StillSigning []string
	StartedBy    string
	Commands     []command
}

func (req *request) serveRotation() error {
	r, err := req.GetRotation(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	p := &rotationPage{
		rotationRow: newRotationRow(r),
		Risk:        "No mail is at risk: the old keys remain valid for mail in transit.",
		StartedBy:   req.loadTokenNotes().actorName(r.Actor),
	}
	if r.Exposure != nil {
		p.Risk = localizeTimes(req.now, r.Exposure.Message)
		for _, paragraph := range r.Exposure.StillSigning {
			p.StillSigning = append(p.StillSigning, localizeTimes(req.now, paragraph))
		}
	} else if r.FinishedAt == nil {
		p.Commands = []command{{"Cancel the rotation", "authd rotation cancel " + r.ID}}
	}
	return req.render("/rotations", "rotation", p)
}
