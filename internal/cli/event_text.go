package cli

import (
	"strings"

	"authd/api"
)

// describeEvent returns a human-readable description of e. Programs should use the event's type and
// data instead.
func describeEvent(e api.Event) string {
	var text strings.Builder
	if e.Domain != "" {
		text.WriteString(e.Domain + ": ")
	}
	for _, part := range e.MessageParts() {
		text.WriteString(part.Text)
	}
	return text.String()
}
