package cli

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
)

func TestCommandsReportCompromisedKey(t *testing.T) {
	h := servertest.New(t)
	d := h.AddDelegatedDomain("acme", "send.a.example")
	h.AddDelegatedDomain("acme", "send.b.example")
	h.ConfirmStandbys(d.ID)
	h.AdvanceTime(2 * time.Hour)
	h.AddMailServers()
	h.EmergencyRotate(d.ID, `{"emergency":true,"old":"revoke","reason":"stolen"}`)
	warning := "Forged mail may verify until " + h.Now.Add(time.Hour).UTC().Format(time.RFC3339)
	server := httptest.NewServer(h.Handler)
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", h.Tokens["admin"])

	for _, tt := range []struct {
		command string
		fails   bool
	}{
		{"status", true},
		{"check orders@send.a.example", true},
		{"show send.a.example", false},
		{"list --compromised", false},
	} {
		var out strings.Builder
		env := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out}
		code := execute(env, append(strings.Fields(tt.command), "--addr", server.URL))
		got := out.String()
		if fails := code != ExitOK; fails != tt.fails {
			t.Errorf("authd %s: exit status %d, want failure = %t\n%s", tt.command, code, tt.fails, got)
		}
		if !strings.Contains(got, warning) || strings.Contains(got, "send.b.example") {
			t.Errorf("authd %s printed\n%s\nwant %q for send.a.example alone", tt.command, got, warning)
		}
	}
}
