package api

import (
	"context"
	"time"
)

// Urgencies of what is wrong.
const (
	// Now: mail that worked fails, or will within a day. Only this wakes people.
	UrgencyNow = "now"
	// Soon: mail works. It will fail on a day that is known, or if one more thing breaks.
	UrgencySoon = "soon"
	// Later: it never worked yet, so nobody depends on it.
	UrgencyLater = "later"
)

// Wrong is one thing that is wrong with the platform. "authd status", the console, /ready, the metrics and the alerts show the same list.
type Issue struct {
	Diagnosis
	Subject string     `json:"of,omitempty" example:"node-3" doc:"The node, vendor, tenant, zone or other thing that it is about. Absent: the whole platform."`
	Urgency string     `json:"urgency" enum:"now,soon,later" doc:"now: mail that worked fails, or will within a day. soon: mail works, and will fail on a day that is known, or if one more thing breaks. later: it never worked yet, so nobody depends on it."`
	Since   *time.Time `json:"since,omitempty" doc:"Since when. If nobody knows when it began, this is when the node that answers first listed it. Only /health may lack it."`
}

// WrongList is all that is wrong.
type IssueList struct {
	Items []Issue `json:"items" nullable:"false" doc:"The most urgent first."`
}

// Wrong lists what is wrong with the platform.
func (c *Client) Issues(ctx context.Context) (IssueList, error) {
	return doGet[IssueList](ctx, c, v1Path("wrong"))
}
