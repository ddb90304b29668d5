package console

import (
	"cmp"
	"net/url"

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
	case r.Revoking:
		row.Badge = badge{"warn", "Revoking"}
	case r.FinishedAt != nil && r.PostponedDomains > 0:
		row.Badge = badge{"warn", "Ended, not all switched"}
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

// RefreshSeconds returns the interval between updates of the page. They go on after the rotation has
// finished, because customers may still repair the domains that it lists. The node examines all
// domains of an emergency for each update, so a large one gets fewer.
func (p *rotationPage) RefreshSeconds() int {
	const domainsPerSecond = 2000
	least := 3
	if p.FinishedAt != nil {
		least = 15
	}
	if !p.Emergency {
		return least
	}
	return max(least, (p.TotalDomains+p.SkippedDomains)/domainsPerSecond)
}

// LateDomainsURL returns the URL of a list that has the postponed domains.
func (p *rotationPage) LateDomainsURL() string {
	return urlWithQuery("/domains", url.Values{"rotation_due": {"1"}, "tenant": {p.Tenant}, "pool": {p.Pool}})
}

func (req *request) serveRotation() error {
	r, err := req.GetRotation(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	p := &rotationPage{
		rotationRow: newRotationRow(r),
		Risk:        "No mail is at risk: the old keys remain valid for mail in transit.",
		StartedBy:   actorName(r.Actor, r.ActorNote),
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
