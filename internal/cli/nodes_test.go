package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/api"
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

func TestJoinCommandStatesValidity(t *testing.T) {
	for life, want := range map[time.Duration]string{
		30 * time.Second: "within 30 seconds",
		time.Minute:      "within 1 minute",
		time.Hour:        "within 1 hour",
	} {
		var out strings.Builder
		(&nodeAddCmd{TTL: life}).printJoinCommand(&out, &api.CreatedInvitation{}, "secret")
		if !strings.Contains(out.String(), want) {
			t.Errorf("printJoinCommand with --ttl %v printed %q, want %q in it", life, &out, want)
		}
	}
}
