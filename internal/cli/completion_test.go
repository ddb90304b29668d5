package cli

import (
	"slices"
	"strings"
	"testing"

	"authd/internal/cmdenv"
)

func TestCompletionCandidates(t *testing.T) {
	for line, want := range map[string][]string{
		"authd n":                  {"nameserver", "node"},
		"authd generate":           nil, // hidden
		"authd audit ":             {"list"},
		"authd node rec":           {"recover", "recover-compromised"},
		"authd pool add p --repl":  {"--reply-host"},
		"authd pool list --token":  {"--token-file"}, // inherited from the noun
		"authd status --output ":   {"json", "table"},
		"authd completion ":        {"bash", "fish", "zsh"},
		"authd tenant add acme zz": nil,
	} {
		t.Setenv("COMP_LINE", line)
		var out strings.Builder
		// Bash passes the command, the current word and the previous word, which must not be run.
		status := execute(&cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}, []string{"authd", "", "authd"})
		got := strings.Fields(out.String())
		slices.Sort(got)
		if status != ExitOK || !slices.Equal(got, want) {
			t.Errorf("completing %q = %q with exit status %d, want %q and %d", line, got, status, want, ExitOK)
		}
	}
}

func TestCompletionScripts(t *testing.T) {
	for shell, want := range map[string]string{"bash": " -C ", "zsh": "bashcompinit", "fish": "-c authd"} {
		var out strings.Builder
		status := execute(&cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}, []string{"completion", shell})
		if status != ExitOK || !strings.Contains(out.String(), want) {
			t.Errorf("authd completion %s = %d, %q, want %d and a script that contains %q",
				shell, status, &out, ExitOK, want)
		}
	}
}
