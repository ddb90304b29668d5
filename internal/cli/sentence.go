package cli

import (
	"strings"

	"authd/api"
)

// sentence says what an event tells, for people. Programs read its type and data.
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
