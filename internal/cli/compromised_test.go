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
	fixture := servertest.New(t)
	d := fixture.AddDelegatedDomain("acme", "send.a.example")
	fixture.AddDelegatedDomain("acme", "send.b.example")
	fixture.ConfirmStandbys(d.ID)
	fixture.AdvanceTime(2 * time.Hour)
	fixture.AddMailServers()
	fixture.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","reason":"stolen"}`)
	warning := "Forged mail may pass DKIM until " + fixture.Now.Add(time.Hour).UTC().Format(time.RFC3339)
	server := httptest.NewServer(fixture.Handler)
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", fixture.TokensByScope["admin"])

	for _, tt := range []struct {
		command     string
		wantFailure bool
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
		if failed := code != ExitOK; failed != tt.wantFailure {
			t.Errorf("authd %s: exit status %d, want failure = %t\n%s", tt.command, code, tt.wantFailure, got)
		}
		if !strings.Contains(got, warning) || strings.Contains(got, "send.b.example") {
			t.Errorf("authd %s printed\n%s\nwant %q for send.a.example alone", tt.command, got, warning)
		}
	}
}
