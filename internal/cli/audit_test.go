package cli

import (
	"strings"
	"testing"

	"authd/api"
)

// One long entry must not widen the others, and wrapping must lose nothing.
func TestAuditListFitsTerminal(t *testing.T) {
	var events []api.Event
	for i, reason := range []string{"", strings.Repeat("für später ", 30), strings.Repeat("x", 300)} {
		events = append(events, api.Event{Seq: uint64(i), Type: "tenant.added", Actor: "local", Reason: reason})
	}
	piped := formatEvents(events, 0)
	if lines := strings.Split(piped, "\n"); len(lines) != 5 || len(lines[0]) > 80 || len(lines[1]) > 80 {
		t.Errorf("formatEvents(width 0) = %q, want one line for each event, without padding", piped)
	}
	withoutSpace := strings.NewReplacer(" ", "", "\n", "").Replace
	for width := 20; width < 140; width++ {
		text := formatEvents(events, width)
		if withoutSpace(text) != withoutSpace(piped) {
			t.Fatalf("formatEvents(width %d) = %q, want the text of %q", width, text, piped)
		}
		for line := range strings.SplitSeq(text, "\n") {
			if len([]rune(line)) > width {
				t.Fatalf("formatEvents(width %d) has the line %q", width, line)
			}
		}
	}
}
