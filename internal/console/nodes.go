package console

import (
	"cmp"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// How the console shows nodes, and what is wrong with them.

type nodeRow struct {
	api.Member
	DNS, Data badge
	Note      string
}

// farBehind is how many changes a node may lack without being behind: some are always under way.
const farBehind = 100

func nodeOf(n api.Member, c api.Cluster) nodeRow {
	row := nodeRow{Member: n, DNS: badge{"good", "Answers"}, Data: badge{"", "Up to date"}}
	newest := c.Index
	for _, other := range c.Nodes {
		newest = max(newest, other.Applied)
	}
	switch {
	case n.Off != nil:
		row.DNS, row.Data, row.Note = badge{"off", "Off"}, badge{"", "–"}, "No change waits for it: "+n.Off.Reason
	case n.Joining:
		row.DNS, row.Data = badge{"wait", "Joins"}, badge{"wait", "Copies the data"}
	case n.Applied == 0 && !n.Healthy:
		row.DNS, row.Data = badge{"bad", "No answer"}, badge{"", "Not known"}
	case !n.Serving:
		row.DNS = badge{"bad", "Does not answer"}
	}
	if n.Applied > 0 && newest > n.Applied+farBehind {
		row.Data, row.Note = badge{"warn", "Behind"}, i18n.Count(int(newest-n.Applied), "change")
	}
	return row
}

// wrongMarks say how urgent something is.
var wrongMarks = map[string]badge{api.Now: {"bad", "Mail fails"}, api.Soon: {"warn", "Soon"}, api.Later: {"wait", "Later"}}

// wrongPages are where staff see more of something, by its code.
var wrongPages = map[string]string{
	"emergency_waits": "/rotations/", "rotation_paused": "/rotations/", "compromised_keys": "/domains/", "webhook": "/webhooks/", "tenant_suspended": "/tenants/",
}

// wrong lists what is wrong with the platform.
func (v *visit) wrong() ([]api.Wrong, error) {
	list, err := v.Client.Wrong(v.ctx)
	for i := range list.Items {
		list.Items[i].Message = timed(v.now, list.Items[i].Message)
	}
	return list.Items, err
}

// todosOf is what is wrong with the platform, but for what it has never had.
func (v *visit) todosOf(wrong []api.Wrong) (list []todo) {
	for _, w := range wrong {
		if w.Urgency != api.Later {
			path := "/cluster"
			if page := wrongPages[w.Code]; page != "" && (w.Code != "webhook" || v.changes()) { // others may not see webhooks
				path = strings.TrimSuffix(page+w.Of, "/")
			}
			list = append(list, todo{Mark: wrongMarks[w.Urgency], Name: cmp.Or(w.Of, "The platform"), Path: path, Text: w.Message + " " + w.Do, Button: "See it", To: path})
		}
	}
	return list
}

// standing is how a row of a table stands, if the list of what is wrong has it.
func standing(wrong []api.Wrong, of string, mark badge, text string) (badge, string) {
	for _, w := range wrong {
		if w.Of == of && of != "" {
			return wrongMarks[w.Urgency], w.Message
		}
	}
	return mark, text
}
