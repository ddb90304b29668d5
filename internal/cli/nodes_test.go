package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
)

func TestNodeAddDoesNotPrintSavedToken(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, format := range []string{"table", "json"} {
		file := filepath.Join(t.TempDir(), "token")
		out := run(ExitOK, "node", "add", "192.0.2.19", "--save", file, "-o", format)
		saved, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if token := strings.TrimSpace(string(saved)); strings.Contains(out, token) {
			t.Errorf("authd node add --save -o %s printed %q, want no token %q", format, out, token)
		}
	}
}
