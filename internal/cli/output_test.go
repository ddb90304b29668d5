package cli

import (
	"fmt"
	"strings"
	"testing"

	"authd/internal/cmdenv"
)

// Messages mention commands in the middle of sentences, and people copy them from there.
func TestNoCommandIsWrapped(t *testing.T) {
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(true) {
		command := c.FullPath() + " --flag value"
		var b strings.Builder
		fmt.Fprintf(cmdenv.WrappingWriter{W: &b, Width: 10}, "To repair this, use %s. Then wait.", command)
		if !strings.Contains(b.String(), "\n"+command+".\n") {
			t.Errorf("wrapping gave %q, want %q on one line", &b, command)
		}
	}
}
