package agent

import (
	"strings"
	"testing"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
)

func TestRefusedTokenIsInMetrics(t *testing.T) {
	c := agenttest.NewCluster()
	s := newTestAgent(t, c, keystore.Options{})
	for i, step := range []struct {
		rejection string
		isDown    bool
		want      string
	}{
		{"", true, "0"},
		{"permission denied", false, "1"},
		{"", true, "1"},
		{"", false, "0"},
		{api.CodeTokenRevoked + ": gone", false, "1"},
		{"", false, "1"}, // a lagging node has not seen the revocation
	} {
		c.RejectToken, c.TokenRejectionText = step.rejection != "", step.rejection
		c.SetDown(step.isDown, "one", "two")
		_, err := s.nodes.NextChanges(t.Context(), "1", 0)
		if got, want := s.metrics(), "\nauthd_agent_token_refused "+step.want; !strings.Contains(got, want) {
			t.Errorf("step %d (%v): metrics = %s, want %q", i, err, got, want)
		}
	}
}

func TestMessagesAreInMetrics(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	address := s.startMilter(t)
	send := func(n int, from string) {
		for range n {
			_, _ = signer.SignTestMessage("tcp", address, from) // the metrics show the result
		}
	}
	send(3, sampleFromDomain)
	send(2, "other.example")
	s.cluster.SetDown(true, "one", "two")
	send(1, "new.example")
	for _, want := range []string{
		"messages_signed_total 3",
		"messages_unverifiable_total 0",
		`messages_deferred_total{reason="unknown_domain"} 2`,
		`messages_deferred_total{reason="untrusted_client"} 0`,
		"key_unavailable_total 1",
	} {
		if got := s.metrics(); !strings.Contains(got, "\nauthd_agent_"+want+"\n") {
			t.Errorf("metrics = %s, want %s", got, want)
		}
	}
}
