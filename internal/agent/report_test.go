package agent

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/d--j/go-milter"

	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
)

func TestCheckRecognizesAgent(t *testing.T) {
	startOtherMilter := func(skipped milter.OptProtocol) (address string) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		s := milter.NewServer(milter.WithProtocol(skipped),
			milter.WithMilter(func() milter.Milter { return milter.NoOpMilter{} }))
		go s.Serve(l)
		t.Cleanup(func() { s.Close() })
		return l.Addr().String()
	}
	webServer := httptest.NewUnstartedServer(nil)
	webServer.Config.ConnState = func(c net.Conn, _ http.ConnState) { c.Close() }
	webServer.Start()
	defer webServer.Close()

	// After an upgrade, the new program checks an agent that still runs the old one.
	const skippedByV018 = 0xc138a
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // do not wait for an agent that is starting
	for _, tt := range []struct {
		name, address string
		want          error
	}{
		{"the agent", newTestAgent(t, agenttest.NewCluster(), keystore.Options{}).startMilter(t), nil},
		{"an agent of v0.18.0", startOtherMilter(skippedByV018), nil},
		{"a milter that skips fewer steps", startOtherMilter(skippedByV018 &^ milter.OptNoHelo), errNotAgent},
		{"a milter that skips more steps", startOtherMilter(skippedByV018 | milter.OptNoBody), errNotAgent},
		{"a server that hangs up", webServer.Listener.Addr().String(), errNotAgent},
	} {
		c := config{Milter: signer.Settings{Listen: []string{tt.address}}}
		var got error
		problems, _ := c.checkRunning(ctx, "")
		for _, p := range problems {
			got = p.Err
			if !strings.Contains(p.Subject, tt.address) || p.Hint() == "" {
				t.Errorf("%s: the problem has the subject %q and the hint %q, want the address and a remedy",
					tt.name, p.Subject, p.Hint())
			}
		}
		if !errors.Is(got, tt.want) {
			t.Errorf("checkRunning(%s) found %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestCheckWarnsOfOlderSettingsAndUnsignedMail(t *testing.T) {
	address := newTestAgent(t, agenttest.NewCluster(), keystore.Options{}).startMilter(t)
	if _, err := signer.SignTestMessage("tcp", address, "other.example"); err == nil {
		t.Fatal("the agent signed for an unknown domain")
	}
	c := config{Milter: signer.Settings{Listen: []string{address}}}
	problems, warnings := c.checkRunning(t.Context(), "new")
	const want = `older settings.*\n.*has deferred 1 message .*other\.example`
	if problems != nil || !regexp.MustCompile(want).MatchString(strings.Join(warnings, "\n")) {
		t.Errorf("checkRunning() = %v, %q, want a match for %q", problems, warnings, want)
	}
}
