package agent

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
)

func TestCheckRecognizesAgent(t *testing.T) {
	a := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	milter := a.startMilter(t)
	webServer := httptest.NewServer(http.NotFoundHandler())
	defer webServer.Close()
	other := webServer.Listener.Addr().String()
	dir, err := os.MkdirTemp("", "agent") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	socket, deleted := "unix:"+dir+"/keys.sock", "unix:"+dir+"/deleted.sock"
	for _, address := range []string{socket, deleted} {
		l, err := listen(address)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		a.serveReports(t.Context(), keyService, l.Addr())
	}
	if err := os.Remove(dir + "/deleted.sock"); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel() // do not wait for an agent that is starting
	for _, tt := range []struct {
		name         string
		keys, milter string // addresses, separated by spaces
		want         error
	}{
		{"the agent", socket, milter, nil},
		{"another spelling", "", strings.Replace(milter, "127.0.0.1", "[::ffff:127.0.0.1]", 1), nil},
		{"another program at the milter's address", socket, other, errNotAgent},
		{"another program at one of two addresses", "", other + " " + milter, errNotAgent},
		{"another program at the address for keys", other, milter, errNotAgent},
		{"the agent's other service", "", socket, errNotAgent},
		{"a deleted socket", deleted, milter, errNotRunning},
	} {
		c := config{Listen: strings.Fields(tt.keys), Milter: signer.Settings{Listen: strings.Fields(tt.milter)}}
		var got error
		problems, _ := c.checkRunning(ctx, "")
		for _, p := range problems {
			got = p.Err
			if !strings.Contains(tt.keys+tt.milter, strings.TrimPrefix(p.Subject, "listen ")) || p.Hint() == "" {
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

func TestCheckWarnsOfUnusableCache(t *testing.T) {
	dir := t.TempDir()
	a := newTestAgent(t, agenttest.NewCluster(), keystore.Options{Dir: dir + "/cache", KeyFile: dir})
	c := config{Milter: signer.Settings{Listen: []string{a.startMilter(t)}}}
	problems, warnings := c.checkRunning(t.Context(), a.settingsHash)
	if problems != nil || len(warnings) != 1 || !strings.Contains(warnings[0], "cache_key_file") {
		t.Errorf("checkRunning() = %v, %q, want one warning about cache_key_file", problems, warnings)
	}
}
